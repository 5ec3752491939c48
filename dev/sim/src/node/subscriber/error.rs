//! Why a subscriber's session ends.

use rhio_core::jetstream::capabilities::SessionEnd;
use rhio_core::sources::providers::Gap;
use rhio_messages_proto::subscriber::burst::OutOfOrder;
use rhio_messages_proto::subscriber::dedup::DedupError;
use rhio_messages_proto::subscriber::writer::{DestinationError, WriteError};

use crate::model::publish::Rejection;
use crate::nats::Lost;
use crate::network::Closed;

/// Why a session ended. The next one recovers from what is stored.
#[derive(Debug)]
pub enum SessionError {
    /// The connection to NATS is lost, or a request timed out.
    Nats,
    /// A checkpoint was not acknowledged.
    Checkpoint,
    /// Another process with this key is running.
    Conflict,
    /// The stream writer has detected a failure.
    Write(WriteError),
    /// The destination has rejected a message.
    Rejected(Rejection),
    /// The destination has dropped a message and stored a later one.
    OutOfOrder,
    /// A message exceeds the destination's limit.
    Oversized,
    /// A comparison with the destination is undecided, or has to be repeated.
    Dedup(DedupError),
    Network,
    Stalled,
    /// The provider does not serve the log.
    Refused,
    /// The author recovers its log from this node.
    Recalled,
    /// A replica lacks the next operation.
    Lacking(Gap),
    /// A replica has nothing newer.
    Exhausted,
    /// A replica sent unsigned data, or withheld a requested record.
    Lied,
    /// The author is reachable again.
    AuthorReturned,
}

impl SessionError {
    /// What it means for the messages that the destination has acknowledged.
    pub fn session_end(&self, has_uncommitted: bool) -> SessionEnd {
        match self {
            Self::Rejected(_) | Self::Oversized => SessionEnd::Rejected,
            Self::Write(WriteError::Changed) => SessionEnd::Interrupted { has_uncommitted },
            Self::Nats | Self::Write(_) | Self::OutOfOrder => SessionEnd::DestinationLost,
            _ => SessionEnd::Interrupted { has_uncommitted },
        }
    }

    /// Whether the writes in flight can still be completed and checkpointed.
    pub fn allows_flush(&self) -> bool {
        let is_interrupted = matches!(self.session_end(false), SessionEnd::Interrupted { .. });
        is_interrupted && !matches!(self, Self::Checkpoint | Self::Conflict)
    }
}

impl DestinationError for SessionError {
    fn is_rejection(&self) -> bool {
        matches!(self, Self::Rejected(_) | Self::OutOfOrder)
    }

    fn is_no_responders(&self) -> bool {
        matches!(self, Self::Rejected(Rejection::NoResponders))
    }
}

impl From<Lost> for SessionError {
    fn from(_: Lost) -> Self {
        Self::Nats
    }
}

impl From<WriteError> for SessionError {
    fn from(error: WriteError) -> Self {
        Self::Write(error)
    }
}

impl From<DedupError> for SessionError {
    fn from(error: DedupError) -> Self {
        Self::Dedup(error)
    }
}

impl From<OutOfOrder> for SessionError {
    fn from(_: OutOfOrder) -> Self {
        Self::OutOfOrder
    }
}

impl From<Closed> for SessionError {
    fn from(_: Closed) -> Self {
        Self::Network
    }
}
