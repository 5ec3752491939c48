//! What is told of a publication or subscription.

use std::ops::AddAssign;
use std::time::{Duration, SystemTime};

use rhio_core::apply::{Lost, Violation};
use rhio_core::id::LogId;
use rhio_core::log::operation::{Head, OperationError};

use super::diagnostic::{Diagnostic, ErrorCounts};

/// The state of a publication or subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Not begun yet.
    Starting,
    /// At work.
    Active,
    /// It can't go on by itself; what must happen is said. It is tried again all the time.
    Waiting(Diagnostic),
    /// An operator has paused it.
    Paused,
}

/// What is known of a subscription's lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Records, or a catalog's entries, that the author has and this node has not applied; `None` while unknown.
    pub messages: Option<u64>,
    /// Canonical bytes, or bytes of objects, of what the author has signed of that; `None` while it has signed nothing
    /// of it.
    pub bytes: Option<u64>,
}

impl Lag {
    /// The lag of several logs; unknown if there is none, or if that of any is.
    pub fn sum(lags: impl Iterator<Item = Self>) -> Self {
        let add = |one: Option<u64>, other: Option<u64>| Some(one?.saturating_add(other?));
        lags.reduce(|sum, lag| Self { messages: add(sum.messages, lag.messages), bytes: add(sum.bytes, lag.bytes) })
            .unwrap_or_default()
    }

    /// What is missing of what the author has signed, and how many it has still to sign, whose bytes nobody knows.
    pub fn new(messages: u64, bytes: u64, pending: Option<u64>) -> Self {
        let Some(pending) = pending else { return Self::default() };
        Self { messages: Some(messages + pending), bytes: (bytes > 0 || pending == 0).then_some(bytes) }
    }
}

/// Messages, or objects, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// How many.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl AddAssign for Count {
    fn add_assign(&mut self, more: Self) {
        self.messages += more.messages;
        self.bytes += more.bytes;
    }
}

/// Why something that a peer sent was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Frames or operations that break the rules.
    Protocol,
    /// An operation that its author did not sign.
    Signature,
    /// A record or an object that is not what was signed.
    Digest,
    /// An operation that is not the next one of its log.
    Order,
    /// Anything else.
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
    /// All of them, with their names in metrics.
    pub const ALL: [(Self, &'static str); 5] = [
        (Self::Protocol, "protocol"),
        (Self::Signature, "signature"),
        (Self::Digest, "digest"),
        (Self::Order, "order"),
        (Self::Other, "other"),
    ];
}

/// The end of what is durable of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The log.
    pub log: LogId,
    /// Its last operation.
    pub head: Option<Head>,
    /// What it describes up to there.
    pub total: Count,
    /// Sequence number of its last message in the author's stream; `None` for catalogs.
    pub source: Option<u64>,
}

/// The last thing that went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastError {
    /// What it was.
    pub diagnostic: Diagnostic,
    /// When.
    pub at: SystemTime,
}

/// Counters and state of one entry.
#[derive(Clone, Debug)]
pub struct Report {
    /// Its state.
    pub state: State,
    /// Sealed, or applied.
    pub done: Count,
    /// Operations that were sealed.
    pub operations: u64,
    /// Whose signature and digest were right.
    pub verified: Count,
    /// Sent to other nodes.
    pub sent: Count,
    /// Records that do not come, and why. An author counts what it could not send once for each subscriber that it tells.
    pub lost: Lost,
    /// So many more may not come, at most: nobody can say whether they were wanted.
    pub unclear: Lost,
    /// How far behind.
    pub lag: Lag,
    /// What is missing is at most this old; zero when nothing is missing, `None` while that is not known.
    pub lag_age: Option<Duration>,
    /// How far the newest log of a subscription is applied.
    pub end: Option<LogEnd>,
    /// When a record was last sealed or applied.
    pub last_progress: Option<SystemTime>,
    /// The last trouble.
    pub last_error: Option<LastError>,
    /// How often each cause of a trouble was met; one that lasts counts once.
    pub troubles: ErrorCounts,
    /// What peers sent that was refused, by reason as in [`Rejection::ALL`].
    pub refused: [u64; Rejection::ALL.len()],
    /// Times that it was begun anew because nothing moved.
    pub restarts: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_what_is_not_signed_yet_are_unknown_and_not_0() {
        assert_eq!(Lag::new(0, 0, Some(5)), Lag { messages: Some(5), bytes: None });
        assert_eq!(Lag::new(2, 70, Some(5)), Lag { messages: Some(7), bytes: Some(70) });
        assert_eq!(Lag::new(0, 0, Some(0)), Lag { messages: Some(0), bytes: Some(0) });
        assert_eq!(Lag::new(2, 70, None), Lag::default());
    }
}
