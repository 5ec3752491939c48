//! The record of what one pull of a queue is sent: the IO around [`rhio_messages_proto::queue::sent`].

use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::wire::select::Selected;
use rhio_messages_proto::queue::sent::{RequestedPayloads, Sent};
use rhio_messages_proto::queue::{LogOffset, SubscriberAck};

use crate::base::NodeId;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::nats::{Lost, Nats};

pub struct SentStore {
    nats: Nats,
    wanted: RequestedPayloads,
    subject: String,
    /// The record's sequence in the state stream.
    seq: u64,
    current: Sent,
    /// The pull's acknowledgement, with the records of other logs.
    template: SubscriberAck,
}

impl SentStore {
    /// Loads a reader's records for a pull from `next`. `None` if the source is no queue.
    pub async fn open(
        cx: &Cx,
        nats: &Nats,
        reader: NodeId,
        log: &LogDescriptor,
        next: OpSeq,
        wanted: Option<RequestedPayloads>,
    ) -> Result<Option<Self>, Lost> {
        let (is_queue, broken) = cx.with(|w| (w.config.queue.is_some(), w.config.broken));
        let Some((wanted, empty)) = wanted.zip(Sent::new(log)).filter(|_| is_queue) else { return Ok(None) };
        let prefix = format!("sent.{reader}.");
        let mut stored = BTreeMap::new();
        for message in nats.state(None).await?.iter().filter(|message| message.subject.starts_with(&prefix)) {
            let sent: Sent = serde_json::from_slice(&message.payload).expect("a record");
            stored.insert(message.subject.clone(), (message.seq, sent));
        }
        let subject = format!("{prefix}{}", log.id());
        let (seq, current) = stored.remove(subject.as_str()).unwrap_or((0, empty));
        let template = SubscriberAck {
            peer: cx.with(|w| w.public_key(reader)),
            subjects: wanted.subjects.clone(),
            offset: LogOffset { epoch: log.epoch, operation: next },
            // The network model has no extension frames, so the notice is read where the subscriber stores it.
            skipped: match broken {
                Some(Broken::IgnoreSkips | Broken::TrustPosition) => Position::default(),
                _ => cx.with(|w| w.sites[reader].skipped()),
            },
            sent: stored.into_values().map(|(_, sent)| Arc::new(sent)).collect(),
        };
        let mut store = Self { nats: nats.clone(), wanted, subject, seq, current, template };
        store.update(|sent, wanted| sent.resume(next, wanted, broken == Some(Broken::TrustPosition))).await?;
        Ok(Some(store))
    }

    /// Records a batch before it is sent.
    pub async fn add(&mut self, operation: &Operation, selected: &[Selected]) -> Result<(), Lost> {
        let first = SourceSeq(0);
        self.update(|sent, wanted| sent.add(operation, &wanted.payloads(operation, selected, first), first)).await
    }

    async fn update(&mut self, change: impl FnOnce(&mut Sent, &RequestedPayloads)) -> Result<(), Lost> {
        let before = self.current.clone();
        change(&mut self.current, &self.wanted);
        if self.current != before {
            let payload = serde_json::to_vec(&self.current).expect("JSON").into();
            self.seq = self.nats.put(&self.subject, payload, Some(self.seq)).await?.ok_or(Lost)?;
        }
        Ok(())
    }

    pub fn acknowledged(&self, operation: OpSeq) -> SubscriberAck {
        let mut commit = self.template.clone();
        commit.offset.operation = operation;
        commit.sent.push(Arc::new(self.current.clone()));
        commit
    }
}
