//! The IO for publishing a queue. [`rhio_messages_proto::queue`] decides.
//!
//! rhio acknowledges a queued message once a subscriber has stored it; the queue is then *drained* up to there. A
//! stranded message stays queued until a receipt covers it, or an operator deletes it.

use std::sync::Arc;

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::receipts::format::{Receipt, ReceiptScope};
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::queue::drained::Drained;
use rhio_messages_proto::queue::lookup::LookupReads;
use rhio_messages_proto::queue::{AckLedger, QueueStall};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateReader, StateStore};
use rhio_replication::receipts::chain::{ChainCheck, LogState};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tracing::debug;

use super::error::PublishError;
use crate::publication::live_log::LiveLog;
use crate::{Context, Publication, records};

/// Looks up a redelivered message in the signed logs, which are in rhio's state stream, and in the queue.
pub(super) struct QueueLookup {
    pub state: Arc<StateStore>,
    pub live: Arc<LiveLog>,
}

impl LookupReads for QueueLookup {
    type Error = PublishError;
    type Cursor = StateReader;

    /// Loads the record of which messages rhio has already acknowledged at the queue. It is empty if none is stored.
    async fn drained(&self) -> Result<Drained, PublishError> {
        let Some(subject) = drained_subject(&self.live.descriptor) else { return Ok(Drained::default()) };
        Ok(self.state.record(&subject).await?.1.unwrap_or_default())
    }

    /// Opens a log at the first commit (a stored group of log entries) that reaches the queue's sequence `seq`.
    async fn seek(&self, log: LogId, seq: SourceSeq) -> Result<StateReader, PublishError> {
        let subject = self.state.own_subject(log);
        let start = self.state.find_by(&subject, |last| last.through().seq >= seq).await?;
        Ok(self.state.read(&subject, start.ok_or(RecoveryCause::LogTruncated)?.seq).await?)
    }

    /// The log entries of the next commit. The caller knows that there is one, so its absence means a truncated log.
    async fn next(&self, reader: &mut StateReader) -> Result<Vec<Operation>, PublishError> {
        Ok(reader.next().await?.ok_or(RecoveryCause::LogTruncated)?.operations(&self.state)?)
    }

    /// The timestamp of the queue's message at `seq`; `None` if the queue has none there.
    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, PublishError> {
        Ok(self.live.source.time_of(seq).await?)
    }
}

fn drained_subject(log: &LogDescriptor) -> Option<StateSubject> {
    log.source().map(|source| records::drained(&source.stream, source.created, &source.filter))
}

/// Records how far the queue is drained, before the log is pruned.
///
/// A failure must not stop the pruning that frees a full state stream, so it is only logged.
pub(super) async fn store_drained(state: &StateStore, log: &LogDescriptor, seen: &Drained) {
    let Some(subject) = drained_subject(log) else { return };
    let storing = async {
        let (handle, stored) = state.record::<Drained>(&subject).await?;
        match stored.unwrap_or_default().extended(seen) {
            Some(drained) => state.write_record(handle, &drained).await,
            None => Ok(()),
        }
    };
    if let Err(error) = storing.await {
        debug!("failed to record how far the queue is drained: {error}");
    }
}

pub(super) fn diagnose(stall: QueueStall<'_>) -> Diagnostic {
    let QueueStall { count, oldest, subject } = stall;
    let subject = String::from_utf8_lossy(subject);
    let message = format!(
        "{count} queued messages are waiting for a subscriber and block the messages after them; the oldest is \
         message {oldest} ('{subject}')"
    );
    Diagnostic::new(ErrorCode::QueueBlocked, message)
}

pub(super) fn diagnose_stranded(stall: QueueStall<'_>) -> Diagnostic {
    let QueueStall { count, oldest, subject } = stall;
    let subject = String::from_utf8_lossy(subject);
    let message = format!(
        "messages stay queued ({count} in all) because subscribers have passed them and none is known to have stored \
         them; the oldest is message {oldest} ('{subject}'); later messages are replicated"
    );
    Diagnostic::new(ErrorCode::QueueStranded, message)
}

/// The evidence that can clear stranded messages.
#[derive(Default)]
pub(super) struct StrandedCheck {
    /// The subscribers' receipts, each with its log's epoch, which distinguishes the successive logs of one stream.
    receipts: Vec<(u64, Receipt)>,
    /// Messages that an operator has deleted.
    deleted: Vec<Position>,
}

impl StrandedCheck {
    /// Collects the permitted subscribers' receipts for the current (`live`) and closed logs of this stream, and finds
    /// which of `oldest`, the first stranded messages, have left the queue. Reads nothing if `oldest` is empty, unless a
    /// message [waits in a closed log](AckLedger::waits_in_closed_log).
    pub async fn run(
        cx: &Context,
        publication: &Publication,
        live: &LiveLog,
        oldest: Vec<Position>,
        waits_in_closed_log: bool,
    ) -> Result<Self, PublishError> {
        let mut check = Self::default();
        if oldest.is_empty() && !waits_in_closed_log {
            return Ok(check);
        }
        let closed = publication.logs().borrow().closed.clone();
        let head = live.progress().borrow().tail.head;
        let mut logs: Vec<_> = closed.iter().map(|log| (&log.descriptor, log.head)).collect();
        logs.retain(|(log, _)| log.same_origin(&live.descriptor));
        logs.push((&live.descriptor, head));
        for (log, head) in logs {
            let is_admitted = |receipt: &Receipt| publication.access_list.admits(&receipt.signer());
            // A receipt must match the log. One beyond its `head` counts only for a closed log: any but `live`.
            let state = if log.id() == live.log { LogState::Live } else { LogState::Closed };
            let receipts = ChainCheck::default().receipts(&cx.replication, log.id(), head, state, is_admitted).await?;
            check.receipts.extend(receipts.into_iter().map(|receipt| (log.epoch, receipt)));
        }
        for position in oldest {
            if live.source.time_of(position.seq).await? == Some(position.time) {
                break;
            }
            check.deleted.push(position);
        }
        Ok(check)
    }

    /// Releases the deleted messages, and confirms each message whose log entry, sequence and subject a receipt covers.
    pub fn apply<A>(self, ledger: &mut AckLedger<A>) {
        self.deleted.into_iter().for_each(|position| ledger.deleted(position));
        for (epoch, receipt) in self.receipts {
            let (ReceiptScope::Messages(filter), Some(head)) = (&receipt.claim().scope, receipt.claim().head) else {
                continue;
            };
            ledger.confirm(|offset, seq, subject| {
                offset.epoch == epoch
                    && offset.operation <= head.seq
                    && receipt.numbers().contains(seq.0)
                    && filter.matches(subject)
            });
        }
    }
}
