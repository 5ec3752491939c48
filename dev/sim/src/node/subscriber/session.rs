//! What the parts of a subscriber's session share, and the state that outlives it.

use std::cell::RefCell;

use rhio_core::id::{LocalSeq, LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;
use rhio_messages_proto::subscriber::acknowledged::Acknowledged;
use rhio_messages_proto::subscriber::applier::FoundRecords;
use rhio_messages_proto::subscriber::dedup::Recheck;
use rhio_messages_proto::subscriber::intent::Intents;
use rhio_messages_proto::subscriber::write_strategy::OversizePolicy;
use rhio_messages_proto::subscriber::writer::WriteHistory;

use crate::base::ProcId;
use crate::broken::Broken;
use crate::config::Destination;
use crate::exec::Cx;
use crate::nats::{Lost, Nats, Request, Which};
use crate::node::store::{copy_subject, position_of, source, stored_message};

/// One subscription on one connection to NATS.
#[derive(Clone, Copy)]
pub struct Session<'a> {
    pub cx: &'a Cx,
    pub nats: &'a Nats,
    pub author: PublicKey,
    pub filter: &'a Filter,
    pub destination: Destination,
    /// The destination's `Created` time.
    pub created: u64,
    /// Its id. A stream with another one is filled from the beginning.
    pub id: u64,
    pub broken: Option<Broken>,
    pub retry: &'a RefCell<RetryState>,
}

/// What a session leaves to the process's next one.
#[derive(Default)]
pub struct RetryState {
    pub history: WriteHistory,
    pub oversize: OversizePolicy,
    pub acknowledged: Option<(StoreId, Acknowledged)>,
    /// A queue's last rejection and its state subject, until it is stored.
    pub rejection: Option<(String, RejectedRange)>,
    pub intents: IntentLog,
    /// The comparison that a log's guard has requested.
    pub recheck: Option<(LogId, Recheck)>,
}

/// Acknowledgements hold while this stays the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StoreId {
    /// The run of the server; `None` for a replicated stream.
    server: Option<u64>,
    created: u64,
}

/// A queue has rejected a write after `acknowledged`, among those up to `sent`.
#[derive(Clone, Copy)]
pub struct RejectedRange {
    pub acknowledged: Position,
    pub sent: Position,
}

/// The intents of an exclusive stream.
#[derive(Default)]
pub struct IntentLog {
    /// The stream's id.
    pub stream: u64,
    pub intents: Intents,
    /// The stream's last sequence and when it was seen. `None` during a write, and after one that failed.
    pub end: Option<(LocalSeq, u64)>,
    /// The stored record's sequence. `None` until it is read, and after a write with an unknown outcome.
    pub state_seq: Option<u64>,
    /// The stored record has an open intent.
    pub is_stored_open: bool,
    /// The last record that was taken over from another process.
    pub adopted: Option<(ProcId, Intents)>,
    pub has_foreign_write: bool,
    /// Another client has written twice. The daemon forgets that after ten minutes, which is longer than any run.
    pub is_shared: bool,
}

impl Session<'_> {
    /// Whether the run breaks this rule.
    pub fn breaks(&self, rule: Broken) -> bool {
        self.broken == Some(rule)
    }

    /// The state subject of a log's checkpoints.
    pub fn subject(&self, log: LogId) -> String {
        let id = if self.breaks(Broken::SkipCreated) { 0 } else { self.id };
        copy_subject(self.author, log, id)
    }

    pub fn store_id(&self) -> StoreId {
        let is_replicated = self.cx.with(|w| w.config.cluster.is_some());
        StoreId { server: (!is_replicated).then_some(self.nats.server), created: self.created }
    }

    /// What earlier sessions have seen acknowledged of a log, if that still holds for a stream that ends at `end`.
    pub fn acknowledged(&self, log: &LogDescriptor, end: LocalSeq) -> Option<Acknowledged> {
        let (store, kept) = self.retry.borrow().acknowledged.clone()?;
        let holds = store == self.store_id() && kept.local <= end || self.breaks(Broken::TrustLostAcks);
        (kept.applies_to(log) && holds).then_some(kept)
    }

    /// Forgets those acks if another client's message has taken the sequence of the last one.
    pub async fn forget_refuted_acks(&self, log: &LogDescriptor, end: LocalSeq) -> Result<(), Lost> {
        if let Some(kept) = self.acknowledged(log, end).filter(|_| !self.breaks(Broken::TrustLostAcks))
            && let Some(last) = kept.last_ack
            && let Some(message) = self.nats.messages(Request::Get(Which::Data, last.0)).await?.pop()
            && kept.is_refuted_by(&stored_message(message))
        {
            self.retry.borrow_mut().acknowledged = None;
        }
        Ok(())
    }

    /// Scans the destination for a log's records after `after`, except those that `watermarks` cover. Also returns the first
    /// record's source position.
    pub async fn scan(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        watermarks: &[Watermark],
    ) -> Result<(FoundRecords, Option<Position>), Lost> {
        let mut found = FoundRecords::default();
        let mut first = None;
        if self.breaks(Broken::SkipScan) || self.nats.info(Which::Data).await?.last <= after.0 {
            return Ok((found, first));
        }
        let request = Request::Read { which: Which::Data, from: after.0 + 1, max: usize::MAX, subject: None };
        for message in self.nats.messages(request).await? {
            let subject = message.subject.as_bytes();
            let is_wanted = self.filter.matches(subject) && source(log).filter.matches(subject);
            let Some(position) = position_of(log, &message).filter(|_| is_wanted) else { continue };
            if watermarks.iter().any(|watermark| watermark.holds(position, subject)) {
                continue;
            }
            first = first.or(Some(position));
            if self.breaks(Broken::NumbersOnly) {
                found.push(position.seq, LocalSeq(message.seq));
            } else {
                found.push_at(subject, position, LocalSeq(message.seq));
            }
        }
        Ok((found, first))
    }
}
