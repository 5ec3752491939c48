//! Persists which messages of a queue go to a subscriber, before they are sent.
//!
//! A subscriber acknowledges only a position in the signed log, and may have passed messages without storing them. It
//! may have skipped them, or its pull may have had a watermark, for example because an earlier log listed the same
//! messages. So only messages that were [sent](rhio_messages_proto::queue::sent) are acknowledged at the queue. Others
//! need a receipt. There is one record for each log and subscription (a peer and its subjects).

use std::sync::Arc;

use rhio_core::id::{OpSeq, PublicKey, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_messages_proto::queue::sent::{PayloadStatus, RequestedPayloads, Sent};
use rhio_messages_proto::queue::{LogOffset, SubscriberAck};
use rhio_nats::source::SourceStream;
use rhio_nats::state::subject::{StatePattern, StateSubject};
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use rhio_replication::server::PreparedBatch;
use tokio::sync::{Mutex, watch};
use tracing::debug;

use super::error::is_full;
use crate::{Context, Publication, records};

/// The number of write conflicts after which the pull ends. Another pull of the same subscriber causes them.
const MAX_CONFLICTS: u32 = 8;

pub(super) struct SentStore {
    state: Arc<StateStore>,
    source: SourceStream,
    peer: PublicKey,
    wanted: RequestedPayloads,
    /// No other node can have forwarded the log, so the subscriber got all that it has of it from this node.
    is_only_subscriber: bool,
    subject: StateSubject,
    handle: Mutex<RecordHandle>,
    current: watch::Sender<Arc<Sent>>,
    /// The subscription's records of earlier logs, whose messages this one may list again.
    earlier: Vec<Arc<Sent>>,
}

impl SentStore {
    /// Loads the subscription's records, and deletes obsolete ones. `None` if the source is not a queue.
    pub async fn open(
        cx: &Context,
        publication: &Publication,
        log: &LogDescriptor,
        source: &SourceStream,
        peer: PublicKey,
        wanted: Option<RequestedPayloads>,
    ) -> Result<Option<Self>, StateError> {
        let Some((wanted, empty)) = wanted.zip(Sent::new(log)).filter(|_| source.is_queue()) else { return Ok(None) };
        let subject = records::sent(log, peer, &wanted.subjects);
        let mut has_other_subscribers = false;
        let mut earlier = Vec::new();
        for other in cx.state.subjects(&StatePattern::Sent(log.incarnation())).await? {
            let StateSubject::Sent { log: other_log, peer: other_peer, subjects, .. } = &other else { continue };
            has_other_subscribers |= *other_log == log.id() && *other_peer != peer;
            let is_same =
                *other_peer == peer && matches!(&subject, StateSubject::Sent { subjects: own, .. } if own == subjects);
            let is_served = cx.registry.publisher_of(*other_log).is_some();
            // This pull's own record is loaded below. The record of a log that any publication still serves is never
            // deleted, and is inherited only if both the subscription (`is_same`) and the publication are this pull's.
            if other == subject || is_served && !(is_same && publication.has(*other_log)) {
                continue;
            }
            match cx.state.record::<Sent>(&other).await? {
                // A newer log has replaced the record's log, and all of its messages have left the queue.
                (mut handle, Some(sent)) if !is_served && sent.is_superseded(log, source.range().0) => {
                    cx.state.drop_record(&mut handle).await?;
                }
                // A record under this node's own key applies to every subscriber. Of the messages that it lists,
                // this one was sent those up to its watermarks.
                (_, Some(listed)) if *other_peer == cx.me => earlier.push(Arc::new(listed.below_watermarks(&wanted))),
                // What this subscription was sent from another log still counts: a watermark may withhold it now.
                (_, sent) => earlier.extend(sent.filter(|_| is_same).map(Arc::new)),
            }
        }
        let (handle, current) = cx.state.record(&subject).await?;
        Ok(Some(Self {
            state: Arc::clone(&cx.state),
            source: source.clone(),
            peer,
            wanted,
            is_only_subscriber: !has_other_subscribers && !publication.is_shared(),
            subject,
            handle: Mutex::new(handle),
            current: watch::Sender::new(Arc::new(current.unwrap_or(empty))),
            earlier,
        }))
    }

    /// Records that a pull starts at `next`. With `is_only_subscriber`, unrecorded earlier operations count as sent.
    pub async fn resume(&self, next: OpSeq) -> Result<(), StateError> {
        self.update(|sent| sent.resume(next, &self.wanted, self.is_only_subscriber)).await
    }

    /// Records consecutive batches. None may be sent before this succeeds. The queue holds nothing before `first`.
    pub async fn add(&self, group: &[PreparedBatch]) -> Result<(), StateError> {
        let first = self.source.polled_first().unwrap_or(SourceSeq(0));
        let mut batches = Vec::new();
        let mut is_urgent = false;
        for (operation, batch) in group {
            let payloads = self.wanted.payloads(operation, &batch.selected, first);
            is_urgent |= operation.seq().0 == 0 || payloads.iter().any(|payload| *payload != PayloadStatus::Unwanted);
            batches.push((operation, payloads));
        }
        let add =
            |sent: &mut Sent| batches.iter().for_each(|(operation, payloads)| sent.add(operation, payloads, first));
        if !is_urgent {
            // Batches of only unsubscribed subjects can wait for the next write. Operation 0 never waits, because its
            // record shows that this peer reads the log.
            self.current.send_modify(|sent| add(Arc::make_mut(sent)));
            return Ok(());
        }
        self.update(add).await
    }

    async fn update(&self, change: impl Fn(&mut Sent)) -> Result<(), StateError> {
        let mut handle = self.handle.lock().await;
        let mut conflicts = 0;
        loop {
            let before = Arc::clone(&self.current.borrow());
            let mut sent = Sent::clone(&before);
            change(&mut sent);
            if sent == *before {
                return Ok(());
            }
            match self.state.update_record(&mut handle, &sent).await {
                Ok(()) => {}
                Err(StateError::Conflict { .. }) if conflicts < MAX_CONFLICTS => {
                    conflicts += 1;
                    let (reloaded, stored) = self.state.record(&self.subject).await?;
                    *handle = reloaded;
                    self.current.send_replace(stored.map_or(before, Arc::new));
                    continue;
                }
                // Only draining the queue frees storage. Without the record, a crash leaves these messages to receipts.
                Err(error) if is_full(&error) => {
                    debug!(%error, "failed to record which queued messages are sent");
                }
                Err(error) => return Err(error),
            }
            self.current.send_replace(Arc::new(sent));
            return Ok(());
        }
    }

    /// The subscriber's acknowledgement, with what it was sent.
    pub fn acknowledged(&self, offset: LogOffset, skipped: Position) -> SubscriberAck {
        let sent = std::iter::once(&*self.current.borrow()).chain(&self.earlier).cloned().collect();
        let subjects = self.wanted.subjects.clone();
        SubscriberAck { peer: self.peer, subjects, offset, skipped, sent }
    }
}
