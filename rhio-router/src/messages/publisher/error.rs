//! Why sealing stopped, and what that makes doubtful.

use rhio_nats::state::StateError;
use thiserror::Error;

use crate::status::diagnostic::ErrorCode;

use rhio_nats::source::SourceError;

/// What a subscriber's word has made doubtful.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// Nothing.
    None,
    /// It holds more than this node.
    Behind,
    /// It holds something else.
    Diverged,
    /// Nothing; but the log tells of far more than the stream holds, so that another one is to take its place.
    Outgrown,
}

/// Why sealing stopped.
#[derive(Debug, Error)]
pub enum PublishError {
    /// The source's stream.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The state stream.
    #[error(transparent)]
    State(StateError),
    /// Another process with this key.
    #[error("another process with the same private key is writing this log; backing off")]
    OtherWriter,
    /// NATS takes nothing.
    #[error("timeout sending an acknowledgement to NATS")]
    Stuck,
    /// Something happened that makes it necessary to look where the log ends.
    #[error("{0}")]
    Recover(&'static str, Doubt),
}

impl From<&PublishError> for ErrorCode {
    fn from(error: &PublishError) -> Self {
        match error {
            PublishError::Source(error) => error.into(),
            PublishError::State(error) => error.into(),
            PublishError::OtherWriter => Self::SameKey,
            PublishError::Stuck => Self::NatsSilent,
            PublishError::Recover(..) => Self::StateFailed,
        }
    }
}

impl From<StateError> for PublishError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Refused { .. } => Self::OtherWriter,
            error => Self::State(error),
        }
    }
}
