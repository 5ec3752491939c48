//! Why applying a log stopped.

use std::time::Duration;

use rhio_core::apply::Violation;
use rhio_core::apply::burst::OutOfPlace;
use rhio_core::id::{LocalSeq, OpSeq, PublicKey, SourceSeq};
use rhio_core::providers::Gap;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use rhio_policy::stream::SessionEnd;
use thiserror::Error;

use crate::runtime::timeouts::PeerTimeout;
use crate::status::diagnostic::ErrorCode;

use rhio_nats::sink::SinkError;

/// Without progress for this long, while the author has more, the connection is closed and made anew.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long after its author a holder must have something, while the author could serve it.
pub(super) const MAX_REPLICA_LAG: Duration = Duration::from_secs(15);
/// How long the local stream may take to acknowledge a message.
pub(super) const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the local stream may be without a leader. An election takes up to 9 s, and the first may fail.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Why applying stopped.
#[derive(Debug, Error)]
pub enum ApplyError {
    /// The local stream.
    #[error(transparent)]
    Sink(#[from] SinkError),
    /// The state stream.
    #[error(transparent)]
    State(#[from] StateError),
    /// The provider's stream.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The provider sent what can't be accepted.
    #[error("rejected invalid data from the peer: {0}")]
    Violation(#[from] Violation),
    /// The provider does not answer, or does not read.
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    /// Nothing moves.
    #[error("replication stalled for {} s although the peer has more messages; reconnecting", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// There is no log.
    #[error(
        "the author has no active publication for this subject: none is configured, or it is still starting or \
         waiting (for example for its NATS server or source stream)"
    )]
    NothingPublished,
    /// A holder does not have what comes next, or not whole.
    #[error(
        "no reachable replica has the messages after source sequence {after} ({} operations), and the author has not \
         reported them as deleted",
        .gap.until.0.saturating_sub(.gap.from.0)
    )]
    Lacking {
        /// What is missing.
        gap: Gap,
        /// The last message of the author's stream that is here.
        after: SourceSeq,
    },
    /// A holder has nothing more.
    #[error("replica {0} has no newer messages from the author")]
    Exhausted(PublicKey),
    /// A holder says to have more, and does not bring it.
    #[error("timeout waiting for messages that replica {0} advertises; trying another peer")]
    Slow(PublicKey),
    /// A holder does not keep up with the author, or lacks one of its logs.
    #[error("replica {0} is falling behind the author; trying another peer")]
    Behind(PublicKey),
    /// The local stream does not answer.
    #[error("timeout: the destination stream did not acknowledge a message within {} s", ACK_TIMEOUT.as_secs())]
    Unacknowledged,
    /// The local stream has nobody who takes anything.
    #[error("the destination stream has had no leader for {} s", ELECTION_TIMEOUT.as_secs())]
    Leaderless,
    /// The local stream took a record and not the one before it.
    #[error(transparent)]
    OutOfPlace(#[from] OutOfPlace),
    /// The sequence numbers do not tell whether every record was stored.
    #[error("another client also writes to the destination stream; switching to per-message acknowledgements")]
    Shared,
    /// The sequence numbers tell that the local stream did not store every record.
    #[error(
        "the NATS server dropped messages for the destination stream because its ingest queue overflowed; retrying \
         at a lower rate"
    )]
    Dropped,
    /// The author wants back what it forgot, and nothing may be under way while it reads.
    #[error("replication is paused while the author recovers lost log entries from this node")]
    Recalled,
    /// The local stream has other settings, or is led by another server, so that it may have to be written to in another
    /// way.
    #[error("the destination stream was reconfigured or replaced; restarting the subscription")]
    Changed,
    /// The local stream is another one now.
    #[error("the destination stream was deleted and recreated; restarting the subscription")]
    Recreated,
    /// Another message has taken the sequence of a committed one.
    #[error("the destination stream was restored from an older backup; replicating the missing messages again")]
    Overwritten(LocalSeq),
    /// An operator has paused, resumed or resynced the subscription.
    #[error("the subscription was paused, resumed or resynced")]
    Command,
    /// The log has to be compared with the local stream again.
    #[error("the destination stream may already contain the next messages; checking for duplicates")]
    Recheck(Recheck),
}

/// How the next attempt compares a log with the local stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recheck {
    /// No other subscription may write to the stream meanwhile.
    pub exclusive: bool,
    /// The whole stream is scanned, not only what follows the checkpoint.
    pub full_scan: bool,
    /// An operation that the provider is known to have.
    pub seen: Option<OpSeq>,
}

impl ApplyError {
    /// Whether it is about a stream that is written to here, so that what is under way there may not come to its end. One
    /// with other settings has what was sent before.
    pub(super) fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Sink(_)
                | Self::State(_)
                | Self::Unacknowledged
                | Self::Leaderless
                | Self::OutOfPlace(_)
                | Self::Shared
                | Self::Dropped
                | Self::Recreated
                | Self::Overwritten(_)
        )
    }

    /// What it means for the messages that the destination has acknowledged.
    pub(super) fn session_end(&self, has_uncommitted: bool) -> SessionEnd {
        use SinkError::{Denied, Overlap, Refused, TooLarge, TooLong};
        match self {
            Self::Sink(Refused { .. } | TooLarge { .. } | TooLong(_) | Denied(_) | Overlap(_)) => SessionEnd::Rejected,
            _ if self.is_local() => SessionEnd::DestinationLost,
            _ => SessionEnd::Interrupted { has_uncommitted },
        }
    }
}

impl From<&ApplyError> for ErrorCode {
    fn from(error: &ApplyError) -> Self {
        match error {
            ApplyError::Sink(error) => error.into(),
            ApplyError::State(error) => error.into(),
            ApplyError::Stream(error) => error.into(),
            ApplyError::Violation(_) => Self::Violation,
            ApplyError::Stalled | ApplyError::PeerTimeout(PeerTimeout) | ApplyError::Slow(_) => Self::NoProgress,
            ApplyError::NothingPublished => Self::NothingPublished,
            ApplyError::Lacking { .. } => Self::HeldByNobody,
            ApplyError::Exhausted(_) | ApplyError::Behind(_) => Self::PeerUnavailable,
            ApplyError::Unacknowledged => Self::NatsSilent,
            ApplyError::Leaderless => Self::StreamLeaderless,
            ApplyError::Dropped => Self::NatsOverrun,
            ApplyError::Shared
            | ApplyError::Changed
            | ApplyError::Command
            | ApplyError::Recheck(_)
            | ApplyError::Overwritten(_)
            | ApplyError::Recreated
            | ApplyError::OutOfPlace(_) => Self::StreamChanged,
            ApplyError::Recalled => Self::PeerUnavailable,
        }
    }
}
