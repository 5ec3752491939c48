//! The errors that end the replication of a signed log into a destination stream, their classification, and the
//! timeouts that their messages name.

use std::time::Duration;

use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::jetstream::capabilities::SessionEnd;
use rhio_core::sources::providers::Gap;
use rhio_core::subject::Filter;
use rhio_core::wire::violation::Violation;
use rhio_messages_proto::subscriber::burst::OutOfOrder;
use rhio_messages_proto::subscriber::dedup::Recheck;
use rhio_messages_proto::subscriber::writer::{ACK_TIMEOUT, DestinationError, ELECTION_TIMEOUT, WriteError};
use rhio_nats::fault::ServerFault;
use rhio_nats::sink::SinkError;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use rhio_replication::runtime::timeouts::PeerTimeout;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use thiserror::Error;

/// After this long without progress, while the author has more, the subscriber reconnects.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How far a replica may lag behind an author that is able to serve.
pub(super) const MAX_REPLICA_LAG: Duration = Duration::from_secs(15);
/// How long the servers of a cluster may take to forward messages that they have received.
pub(super) const SETTLE_DELAY: Duration = Duration::from_millis(150);

#[derive(Debug, Error)]
pub enum ApplyError {
    #[error(transparent)]
    Sink(#[from] SinkError),
    /// The destination is missing although `create` is set.
    #[error("{0}")]
    NotCreated(Diagnostic),
    /// NATS refused a write of an earlier attempt, and would refuse it again.
    #[error("{0}")]
    Refused(Diagnostic),
    /// The source is a work-queue or interest stream, which deletes what is replicated.
    #[error(
        "destination stream '{0}' has interest retention and no consumer, so it would discard the queue's messages"
    )]
    NoInterest(String),
    #[error(transparent)]
    State(#[from] StateError),
    /// The QUIC stream failed.
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("rejected invalid data from the peer: {0}")]
    Violation(#[from] Violation),
    /// The provider does not respond, or does not read.
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    #[error("replication stalled for {} s although the peer has more messages; reconnecting", STALL_TIMEOUT.as_secs())]
    Stalled,
    #[error(
        "the author has no active publication for this subject: none is configured, or it is still starting or \
         waiting (for example for its NATS server or source stream)"
    )]
    NothingPublished,
    /// A replica lacks the next operation, or some of its records.
    #[error(
        "no reachable replica has the messages after source sequence {after} ({} operations), and the author has not \
         reported them as deleted",
        .gap.until.0.saturating_sub(.gap.from.0)
    )]
    ReplicaGap {
        gap: Gap,
        /// The last source sequence that is applied.
        after: SourceSeq,
    },
    /// A replica has nothing more, although the author may.
    #[error("replica {0} has no newer messages from the author")]
    ReplicaExhausted(PublicKey),
    #[error("timeout waiting for messages that replica {0} advertises; trying another peer")]
    ReplicaSlow(PublicKey),
    /// A replica lags behind the author, or lacks one of its logs.
    #[error("replica {0} is falling behind the author; trying another peer")]
    ReplicaBehind(PublicKey),
    #[error("timeout: the destination stream did not acknowledge a message within {} s", ACK_TIMEOUT.as_secs())]
    Unacknowledged,
    #[error("the destination stream has had no leader for {} s", ELECTION_TIMEOUT.as_secs())]
    Leaderless,
    /// The destination stored a record and not its predecessor.
    #[error(transparent)]
    OutOfOrder(#[from] OutOfOrder),
    /// The destination has acknowledged fewer records than it was sent.
    #[error(
        "the NATS server dropped messages for the destination stream because its ingest queue overflowed; retrying \
         at a lower rate"
    )]
    IngestOverflow,
    /// This replication attempt must stop writing, usually because the author is recovering its log from this node.
    #[error("replication is paused while the author recovers lost log entries from this node")]
    Halted,
    /// The destination's configuration or leader has changed, which may change the write strategy.
    #[error("the destination stream was reconfigured or replaced; restarting the subscription")]
    DestinationChanged,
    #[error("the destination stream was deleted and recreated; restarting the subscription")]
    Recreated,
    /// Another message has taken the sequence of a checkpointed one.
    #[error("the destination stream was restored from an older backup; replicating the missing messages again")]
    Overwritten(LocalSeq),
    #[error("the subscription was paused, resumed or resynced")]
    ControlChanged,
    /// The subscription that writes a part of this one's messages has not committed the next operation.
    #[error(
        "the overlapping subscription to '{0}' writes the messages that both match, and has not reached the next ones"
    )]
    PrimaryBehind(Filter),
    /// An earlier author's checkpoint covers the next messages, if both authors read the same stream.
    #[error(
        "another author has delivered '{filter}' up to source sequence {through} from a stream that may be this \
         one, and no message is left to confirm that; if it is, set 'start: {}' on a \
         subscription to no other subjects, otherwise set 'start: 1'",
        .through.0.saturating_add(1)
    )]
    HistoryUnverified { filter: Filter, through: SourceSeq },
    /// A subscription has found messages that no checkpoint explains, and that cannot stand for all of its subjects.
    #[error(
        "the destination stream has messages of only some subjects up to source sequence {0}, from subscribers that \
         this state stream does not know, so messages could be skipped or repeated; subscribe to each such \
         subscriber's subjects alone until they are synced, then widen the subscription; or set 'start: 1' to accept \
         duplicates; or, if one subscriber wrote them all, set 'start: {next}'",
        next = .0.0.saturating_add(1)
    )]
    HistoryUnrecorded(SourceSeq),
    /// The log has to be compared with the destination again.
    #[error("the destination stream may already contain the next messages; checking for duplicates")]
    Recheck(Recheck),
}

impl ApplyError {
    /// Whether the destination or the state stream failed, so that writes in flight may never complete. A reconfigured
    /// stream still stores what was sent.
    pub(super) fn is_local(&self) -> bool {
        matches!(
            self,
            Self::Sink(_)
                | Self::State(_)
                | Self::Unacknowledged
                | Self::Leaderless
                | Self::OutOfOrder(_)
                | Self::IngestOverflow
                | Self::Recreated
                | Self::Overwritten(_)
        )
    }

    /// Whether the destination is known not to accept messages, which the next attempt can check before it pulls.
    pub(super) fn awaits_destination(&self) -> bool {
        use SinkError::{Mapped, Overlap};
        matches!(self, Self::Refused(_) | Self::NoInterest(_) | Self::Sink(Mapped { .. } | Overlap(_)))
    }

    /// Whether the state stream has refused a write. Unlike a timeout, that casts no doubt on the destination.
    pub(super) fn is_checkpoint_refused(&self) -> bool {
        use ServerFault::{Forbidden, Full, IngestQueueFull, ReadOnly};
        let Self::State(StateError::Nats { source, .. }) = self else { return false };
        matches!(source.fault(), Full(_) | Forbidden | IngestQueueFull | ReadOnly)
    }

    /// Whether the destination keeps what it has acknowledged. It does after `Rejected`, and may have lost it after
    /// `DestinationLost`. `Interrupted` means that the cause was elsewhere.
    pub(super) fn session_end(&self, has_uncommitted: bool) -> SessionEnd {
        use SinkError::{Denied, NotCaptured, Overlap, Rejected, SubjectTooLong, TooLarge};
        match self {
            Self::Sink(
                Rejected { .. } | TooLarge { .. } | SubjectTooLong(_) | Denied(_) | NotCaptured { .. } | Overlap(_),
            ) => SessionEnd::Rejected,
            _ if self.is_checkpoint_refused() => SessionEnd::Rejected,
            // The state stream has its own leader elections, so its failure says nothing about the destination.
            Self::State(_) => SessionEnd::Interrupted { has_uncommitted },
            _ if self.is_local() => SessionEnd::DestinationLost,
            _ => SessionEnd::Interrupted { has_uncommitted },
        }
    }
}

impl DestinationError for ApplyError {
    /// Whether one write failed on a working connection, so that the others in flight may have been stored.
    fn is_rejection(&self) -> bool {
        use SinkError::{Denied, NotCaptured, Rejected, SubjectTooLong, TooLarge};
        matches!(
            self,
            Self::Sink(Rejected { .. } | Denied(_) | NotCaptured { .. } | TooLarge { .. } | SubjectTooLong(_))
                | Self::OutOfOrder(_)
        )
    }

    /// Whether no stream received the write, as during a leader election.
    fn is_no_responders(&self) -> bool {
        matches!(self, Self::Sink(SinkError::Rejected { fault: ServerFault::Missing, .. }))
    }
}

impl From<WriteError> for ApplyError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Unacknowledged => Self::Unacknowledged,
            WriteError::Leaderless => Self::Leaderless,
            WriteError::Dropped => Self::IngestOverflow,
            WriteError::Changed => Self::DestinationChanged,
            WriteError::Recreated => Self::Recreated,
        }
    }
}

impl From<&ApplyError> for ErrorCode {
    fn from(error: &ApplyError) -> Self {
        match error {
            ApplyError::Sink(error) => error.into(),
            ApplyError::NotCreated(diagnostic) | ApplyError::Refused(diagnostic) => diagnostic.error_code(),
            ApplyError::NoInterest(_) => Self::StreamWithoutConsumers,
            ApplyError::State(error) => error.into(),
            ApplyError::Stream(error) => error.into(),
            ApplyError::Violation(_) => Self::Violation,
            ApplyError::Stalled | ApplyError::PeerTimeout(PeerTimeout) | ApplyError::ReplicaSlow(_) => Self::NoProgress,
            ApplyError::NothingPublished => Self::NothingPublished,
            ApplyError::ReplicaGap { .. } => Self::NoReplicaHasData,
            ApplyError::ReplicaExhausted(_) | ApplyError::ReplicaBehind(_) | ApplyError::Halted => {
                Self::PeerUnavailable
            }
            ApplyError::Unacknowledged => Self::NatsTimeout,
            ApplyError::Leaderless => Self::StreamLeaderless,
            ApplyError::IngestOverflow => Self::NatsOverrun,
            ApplyError::PrimaryBehind(_) => Self::OverlapBehind,
            ApplyError::HistoryUnverified { .. } | ApplyError::HistoryUnrecorded(_) => Self::HistoryUnverified,
            ApplyError::DestinationChanged
            | ApplyError::ControlChanged
            | ApplyError::Recheck(_)
            | ApplyError::Overwritten(_)
            | ApplyError::Recreated
            | ApplyError::OutOfOrder(_) => Self::StreamChanged,
        }
    }
}
