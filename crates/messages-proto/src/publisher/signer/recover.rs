//! Decides, before signing starts, whether a log can be continued.
//!
//! A JetStream acknowledgement does not imply fsync, so a power cut can truncate the state stream, the source stream,
//! or both. In the first case, signing a sequence number that a subscriber already has would fork the log. In the
//! second, the source reuses sequence numbers that the log already covers, and the new messages would be skipped.

use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;

/// Whether the source stream still holds the log's last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TailRecord {
    /// It does, or the log is empty.
    Stored,
    /// The record was removed normally; the stream has reached at least its sequence.
    Expired,
    /// The stream was truncated: it ends before the record, or has reused its sequence. It matches the log up to this
    /// position.
    Forgotten(Position),
}

/// The inputs of [`recover`].
#[derive(Clone, Copy, Debug)]
pub struct Evidence {
    /// The log's tail in the state stream, including reclaimed operations.
    pub tail: Option<Tail>,
    /// The NATS server is the one that acknowledged the end of the log, and has run ever since.
    pub same_server: bool,
    /// Every node that may hold more of the log than the state stream does has answered.
    pub all_answered: bool,
    /// The state of the log's last record in the source stream.
    pub record: TailRecord,
}

/// Why a new log is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloverReason {
    /// The stream incarnation has no log yet.
    First,
    /// The source's stream lost messages that the log covers.
    SourceForgot,
    /// The server restarted, and a subscriber that may have later operations did not respond.
    ReaderSilent,
    /// The log listed far more records than the source stream retains.
    Outgrown,
}

/// Whether to continue a log or roll over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// Continue after this tail.
    Continue(Tail),
    /// Start a log with a new epoch.
    Begin {
        /// The new log starts after this source position.
        after: Position,
        /// The reason, for the operator.
        reason: RolloverReason,
    },
}

/// Continues the log only if that can neither fork it nor skip messages.
pub fn recover(evidence: Evidence) -> Continuity {
    let Some(tail) = evidence.tail else {
        return Continuity::Begin { after: Position::default(), reason: RolloverReason::First };
    };
    if let TailRecord::Forgotten(stored) = evidence.record {
        return Continuity::Begin { after: stored, reason: RolloverReason::SourceForgot };
    }
    if evidence.same_server || evidence.all_answered {
        return Continuity::Continue(tail);
    }
    // A subscriber may have operations that this node signed and lost. A new log cannot fork the old one, and
    // subscribers skip duplicates by source position.
    Continuity::Begin { after: tail.through, reason: RolloverReason::ReaderSilent }
}

impl Continuity {
    /// The first sequence number that the consumer asks for.
    pub fn start(&self) -> SourceSeq {
        match self {
            Self::Continue(tail) => tail.through.seq.next(),
            Self::Begin { after, .. } => after.seq.next(),
        }
    }
}
