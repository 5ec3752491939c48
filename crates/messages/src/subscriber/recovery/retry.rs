//! The state that a failed replication session passes to the next one: why the destination stream rejected writes, the
//! reduced write limits, and the messages that were acknowledged but not checkpointed.
//!
//! All of it is in memory, except for [`Rejections`]: where a work queue or interest stream has rejected a write, for
//! example because it was full. Recovery presumes that the messages (jobs) before the first one that it finds in the
//! stream were consumed. If that one overtook a rejected job, only this record distinguishes the rejected job from the
//! consumed ones.

use std::time::Duration;

use rhio_core::id::{LocalSeq, LogId};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::acknowledged::Acknowledged;
use rhio_messages_proto::subscriber::applier::PartialOperations;
use rhio_messages_proto::subscriber::write_strategy::OversizePolicy;
use rhio_messages_proto::subscriber::writer::WriteHistory;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::sink::{Overlap, Sink, SinkError};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tokio::time::Instant;
use tracing::debug;

use super::original::OriginalDeliveries;
use super::readers::stored_message;
use super::refusal::RefusalBackoff;
use crate::records::{self, Rejection};
use crate::subscriber::error::ApplyError;

/// Backoff after the account has mapped a subject: each attempt leaves a stray message.
const MAPPED_BACKOFF: Duration = Duration::from_secs(300);
/// How long a replica that advertises more may deliver nothing, at first.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(60);

/// Why writes would reach the wrong stream or subject. The next session checks it before it pulls.
#[derive(Debug)]
enum Blocked {
    /// The account maps `subject` to `other`.
    Mapped { subject: String, other: String },
    /// A second stream captures the subjects.
    Overlap(Box<Overlap>),
}

/// Acknowledged writes, and where they are stored.
#[derive(Debug)]
pub struct KeptAcks {
    pub writes: Acknowledged,
    /// Changes when the stream is re-created, or when its only server restarts and so may have lost the messages.
    server: String,
    /// The source sequences that were stored. They go into the signed receipts for the author.
    pub stored: Ranges,
}

/// The monotonic clock for logic that takes the time as an argument, such as the write throttle.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Default for Clock {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Clock {
    /// Milliseconds since it was created.
    pub fn now(self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The state that outlives the sessions of one of the author's publications. The running session owns it.
#[derive(Debug, Default)]
pub struct RetryState {
    pub clock: Clock,
    blocked: Option<(Blocked, Instant)>,
    pub refusals: RefusalBackoff,
    acknowledged: Option<KeptAcks>,
    /// The last message that was reported as skipped.
    skipped: Position,
    replica_timeout: Option<Duration>,
    pub rejections: Rejections,
    pub writes: WriteHistory,
    pub large_payloads: OversizePolicy,
    pub long_subjects: OversizePolicy,
    /// A committed message that a restore has replaced, until recovery has rewound to before it.
    pub overwritten: Option<(LogId, LocalSeq)>,
    /// The received parts of batches that no single replica has completely.
    pub partial_batches: Option<(LogId, PartialOperations)>,
    /// Recognises the messages that the earlier rhio implementation has delivered.
    pub delivered: OriginalDeliveries,
    /// The checkpoint is past those of the subscriptions that had these subjects before, so they are not read again.
    pub has_passed_predecessors: bool,
}

fn server_id(sink: &Sink) -> String {
    format!("{} {}", sink.storage_id(), sink.created())
}

impl RetryState {
    /// Whether NATS has recently denied a publish.
    pub fn is_denied(&self) -> bool {
        self.writes.throttle.is_denied(self.clock.now())
    }

    /// Repeats the last error while its cause lasts. Otherwise returns the overlapping stream that has to be checked again.
    pub fn check_blocked(&self, stream: &str) -> Result<Option<Overlap>, SinkError> {
        match &self.blocked {
            Some((Blocked::Mapped { subject, other }, at)) if at.elapsed() < MAPPED_BACKOFF => {
                Err(SinkError::Mapped { stream: stream.to_owned(), subject: subject.clone(), other: other.clone() })
            }
            Some((Blocked::Overlap(overlap), _)) => Ok(Some((**overlap).clone())),
            _ => Ok(None),
        }
    }

    pub fn unblock(&mut self) {
        self.blocked = None;
    }

    fn overrun(&mut self, in_flight: u64) {
        debug!(code = "write_window_reduced", in_flight, "reducing the number of messages in flight");
        self.writes.throttle.overrun(in_flight, self.clock.now());
    }

    /// Records why a write failed, with `in_flight` messages unacknowledged.
    pub fn failed(&mut self, error: &ApplyError, in_flight: u64) {
        use Limit::{Bytes, Messages, Storage};
        let now = self.clock.now();
        let is_overrun =
            |fault| matches!(fault, ServerFault::IngestQueueFull | ServerFault::Full(Storage | Messages | Bytes));
        match error {
            ApplyError::IngestOverflow => self.overrun(in_flight),
            ApplyError::Sink(SinkError::Rejected { fault, .. }) if is_overrun(*fault) => self.overrun(in_flight),
            ApplyError::Sink(SinkError::Denied(_)) => self.writes.throttle.denied(now),
            ApplyError::Recreated | ApplyError::Overwritten(_) => self.acknowledged = None,
            _ => {}
        }
        let blocked = match error {
            ApplyError::Sink(SinkError::Mapped { subject, other, .. }) => {
                Blocked::Mapped { subject: subject.clone(), other: other.clone() }
            }
            ApplyError::Sink(SinkError::Overlap(overlap)) => Blocked::Overlap(overlap.clone()),
            _ => return,
        };
        self.blocked = Some((blocked, Instant::now()));
    }

    /// Keeps a session's acks, unless an earlier session has passed them.
    pub fn keep_acknowledged(&mut self, writes: Acknowledged, sink: &Sink, stored: Ranges) {
        let earlier = self.acknowledged(&writes.log, sink);
        if earlier.is_none_or(|earlier| earlier.writes.is_covered_by(&writes.log, writes.through)) {
            self.acknowledged = Some(KeptAcks { writes, server: server_id(sink), stored });
        }
    }

    /// Forgets the kept acks if another client's message has taken the sequence of the last one.
    pub async fn forget_refuted_acks(&mut self, log: &LogDescriptor, sink: &Sink) -> Result<(), SinkError> {
        if let Some(kept) = self.acknowledged(log, sink)
            && let Some(last) = kept.writes.last_ack
            && let Some(message) = sink.message(last).await?
            && kept.writes.is_refuted_by(&stored_message(message))
        {
            self.acknowledged = None;
        }
        Ok(())
    }

    /// Forgets the acknowledgements that a checkpoint covers. They would keep recovery from rewinding.
    pub fn committed(&mut self, log: &LogDescriptor, through: Position) {
        self.refusals.reset();
        self.acknowledged.take_if(|kept| kept.writes.is_covered_by(log, through));
    }

    /// The [kept](Self::keep_acknowledged) acks, if they apply to this log and the stream cannot have lost them.
    pub fn acknowledged(&self, log: &LogDescriptor, sink: &Sink) -> Option<&KeptAcks> {
        let is_stored =
            |kept: &KeptAcks| kept.server == server_id(sink) && kept.writes.local <= sink.last_seq_at_open();
        self.acknowledged.as_ref().filter(|kept| kept.writes.applies_to(log) && is_stored(kept))
    }

    /// Records a skipped message. Returns `false` for one that an earlier session has reported.
    pub fn skip(&mut self, position: Position) -> bool {
        let is_new = (position.time, position.seq) > (self.skipped.time, self.skipped.seq);
        if is_new {
            self.skipped = position;
        }
        is_new
    }

    pub fn replica_delivered(&mut self) {
        self.replica_timeout = None;
    }

    /// Whether a replica has delivered nothing for too long. The next one gets twice the time, so that a large operation gets
    /// through a slow link in the end.
    pub fn is_replica_overdue(&mut self, waited: Duration) -> bool {
        let first = || failpoint::setting("RHIO_TEST_HOLDER_SECONDS").map_or(REPLICA_TIMEOUT, Duration::from_secs);
        let timeout = self.replica_timeout.get_or_insert_with(first);
        let is_overdue = waited > *timeout;
        if is_overdue {
            *timeout = timeout.saturating_mul(2);
        }
        is_overdue
    }
}

/// The rejection that is not in rhio's state stream yet. Full storage rejects both the job and this record.
#[derive(Debug, Default)]
pub struct Rejections(Option<(StateSubject, Rejection)>);

impl Rejections {
    /// Records a rejection after `acknowledged`, among the writes up to `sent`.
    pub fn add(&mut self, log: &LogDescriptor, subscription: &str, acknowledged: Position, sent: Position) {
        let rejection = Rejection { acknowledged: acknowledged.into(), sent: sent.into() };
        self.0 = Some((records::rejected(log, subscription), rejection));
    }

    /// Stores the pending rejection. After a failure, the next session retries.
    pub async fn flush(&mut self, state: &StateStore) {
        let Some((subject, rejection)) = &self.0 else { return };
        let storing = async {
            match state.record::<Rejection>(subject).await? {
                (_, Some(stored)) if stored == *rejection => Ok(()),
                (record, _) => state.write_record(record, rejection).await,
            }
        };
        match storing.await {
            Ok(()) => self.0 = None,
            Err(error) => debug!(%error, "failed to record a rejected write"),
        }
    }

    /// If `found` may have overtaken a rejected job: the last job that was acknowledged before that one.
    pub async fn gap_before(
        &self,
        state: &StateStore,
        log: &LogDescriptor,
        subscription: &str,
        found: Position,
    ) -> Result<Option<Position>, StateError> {
        let subject = records::rejected(log, subscription);
        let rejection = match &self.0 {
            Some((of, rejection)) if *of == subject => Some(*rejection),
            _ => state.record::<Rejection>(&subject).await?.1,
        };
        let was_in_flight =
            |it: &Rejection| precedes(found, it.sent.into()) && !precedes(found, it.acknowledged.into());
        Ok(rejection.filter(was_in_flight).map(|it| it.acknowledged.into()))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;

    #[test]
    fn each_slow_replica_doubles_the_timeout_until_one_delivers() {
        let (mut retry, waited) = (RetryState::default(), REPLICA_TIMEOUT + Duration::from_secs(1));
        assert!(retry.is_replica_overdue(waited) && !retry.is_replica_overdue(waited));
        retry.replica_delivered();
        assert!(retry.is_replica_overdue(waited));
    }

    #[test]
    fn a_skipped_message_is_reported_once() {
        let mut retry = RetryState::default();
        let reported =
            [(5, 50), (5, 50), (4, 40), (1, 60)].map(|(seq, time)| retry.skip(Position { seq: SourceSeq(seq), time }));
        assert_eq!(reported, [true, false, false, true]);
    }
}
