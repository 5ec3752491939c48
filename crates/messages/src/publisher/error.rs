//! The errors that stop the task which signs a source stream into a log, and their error codes. The task then restarts.

use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_nats::source::SourceError;
use rhio_nats::state::StateError;
use rhio_replication::status::diagnostic::ErrorCode;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum PublishError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    State(StateError),
    #[error("another process with the same private key is writing this log; backing off")]
    OtherWriter,
    /// The NATS connection is blocked.
    #[error("timeout sending an acknowledgement to NATS")]
    AckTimeout,
    /// The publication has `consumers`, so local workers use the source and may fail over to another site. But the
    /// source is a work queue, which gives each job to only one consumer: publishing it would take the workers' jobs.
    #[error("{0}")]
    ConsumersOnQueue(String),
    /// The end of the log has to be determined again, for example after a NATS restart.
    #[error(transparent)]
    Recover(#[from] RecoveryCause),
}

impl From<&PublishError> for ErrorCode {
    fn from(error: &PublishError) -> Self {
        match error {
            PublishError::Source(error) => error.into(),
            PublishError::State(error) => error.into(),
            PublishError::OtherWriter => Self::PrivateKeyInUse,
            PublishError::AckTimeout => Self::NatsTimeout,
            PublishError::ConsumersOnQueue(_) => Self::ConsumersOnQueue,
            PublishError::Recover(..) => Self::StateFailed,
        }
    }
}

impl From<StateError> for PublishError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Conflict { .. } => Self::OtherWriter,
            error => Self::State(error),
        }
    }
}

/// Whether a write was rejected because the state stream, the account or the server is full.
pub(super) fn is_full(error: &StateError) -> bool {
    matches!(ErrorCode::from(error), ErrorCode::StateFull | ErrorCode::NatsStorageFull)
}
