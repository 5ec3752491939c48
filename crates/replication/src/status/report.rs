//! The state and counters that a publication or subscription records, before they are formatted for the API.
//!
//! A publication signs messages or objects in batches, the operations of its log. A subscription verifies and applies
//! them.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

pub use rhio_api::model::Totals as Count;
use rhio_core::id::LogId;
use rhio_core::log::losses::Lost;
use rhio_core::log::operation::{Head, OperationError};
use rhio_core::wire::violation::Violation;

use super::diagnostic::{Diagnostic, ErrorCode};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The first attempt is in progress.
    #[default]
    Starting,
    Active,
    /// Blocked by this error, and retrying.
    Waiting(Diagnostic),
    /// An operator has paused it.
    Paused,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Messages, or changes of objects, that the author has and this node has not applied; `None` while unknown.
    pub messages: Option<u64>,
    /// The size of the signed part of those, in bytes of messages or objects; `None` while none of them is signed.
    pub bytes: Option<u64>,
}

impl Lag {
    /// The sum over several logs; unknown if there is no log, or if any lag is unknown.
    pub fn sum(lags: impl Iterator<Item = Self>) -> Self {
        let add = |one: Option<u64>, other: Option<u64>| Some(one?.saturating_add(other?));
        lags.reduce(|sum, lag| Self { messages: add(sum.messages, lag.messages), bytes: add(sum.bytes, lag.bytes) })
            .unwrap_or_default()
    }

    /// `messages` and `bytes` are signed and not applied; `pending` messages are not signed yet, so their size is unknown.
    pub fn new(messages: u64, bytes: u64, pending: Option<u64>) -> Self {
        let Some(pending) = pending else { return Self::default() };
        Self { messages: Some(messages + pending), bytes: (bytes > 0 || pending == 0).then_some(bytes) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Protocol,
    /// An operation that its author did not sign.
    Signature,
    /// A record or an object that does not match its signed digest.
    Digest,
    /// An operation that is not the next one of its log.
    Order,
    Other,
}

impl From<&OperationError> for Rejection {
    fn from(error: &OperationError) -> Self {
        match error {
            OperationError::Invalid(_) => Self::Signature,
            OperationError::Sequence { .. } | OperationError::Backlink(_) | OperationError::Backwards(_) => Self::Order,
            _ => Self::Protocol,
        }
    }
}

impl From<&Violation> for Rejection {
    fn from(violation: &Violation) -> Self {
        match violation {
            Violation::Operation(error) => error.into(),
            Violation::Digest { .. } => Self::Digest,
            Violation::Pruned { .. } => Self::Order,
            _ => Self::Protocol,
        }
    }
}

impl Rejection {
    /// Every reason in the order of declaration, with its label in metrics.
    pub const ALL: [(Self, &'static str); 5] = [
        (Self::Protocol, "protocol"),
        (Self::Signature, "signature"),
        (Self::Digest, "digest"),
        (Self::Order, "order"),
        (Self::Other, "other"),
    ];
}

/// The durable end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    pub log: LogId,
    pub head: Option<Head>,
    /// The totals up to that operation.
    pub total: Count,
    /// Sequence number of its last message in the author's stream; `None` for a bucket.
    pub source: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastError {
    pub diagnostic: Diagnostic,
    pub at: SystemTime,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub state: State,
    /// Items that a publication has signed, or a subscription has applied.
    pub done: Count,
    /// Signed operations.
    pub operations: u64,
    /// Passed signature and digest verification.
    pub verified: Count,
    /// Sent to peers.
    pub sent: Count,
    /// Lost records, by cause. An author counts a loss once for each subscriber that it notifies.
    pub lost: Lost,
    /// An upper bound of further losses: it is unknown whether these matched the filter.
    pub possibly_lost: Lost,
    pub lag: Lag,
    /// An upper bound of the age of the oldest missing item; zero without lag, `None` while unknown.
    pub lag_age: Option<Duration>,
    /// When the lag was last known to be zero.
    pub caught_up_at: Option<SystemTime>,
    /// How far the newest log of a subscription is applied.
    pub end: Option<LogEnd>,
    /// When a record was last signed or applied.
    pub last_progress: Option<SystemTime>,
    pub last_error: Option<LastError>,
    /// Errors by code; a persistent one counts once.
    pub errors: BTreeMap<ErrorCode, u64>,
    /// Rejections, in the order of [`Rejection::ALL`].
    pub rejections: [u64; Rejection::ALL.len()],
    /// Restarts after a stall.
    pub restarts: u64,
    /// Object versions that the author has announced to a subscription.
    pub announced: u64,
    /// Objects that it has written.
    pub writes: u64,
    /// Its failed attempts to fetch and write one.
    pub failed_writes: u64,
    /// Catalog entries that a bucket has replayed into its index; `None` unless it is loading.
    pub replayed: Option<u64>,
    /// Why its index is kept in memory, and since when.
    pub index_notice: Option<LastError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsigned_lag_has_unknown_bytes() {
        assert_eq!(Lag::new(0, 0, Some(5)), Lag { messages: Some(5), bytes: None });
        assert_eq!(Lag::new(2, 70, Some(5)), Lag { messages: Some(7), bytes: Some(70) });
        assert_eq!(Lag::new(0, 0, Some(0)), Lag { messages: Some(0), bytes: Some(0) });
        assert_eq!(Lag::new(2, 70, None), Lag::default());
    }
}
