//! What ends an attempt to publish a bucket.

use rhio_nats::state::StateError;
use rhio_objects_proto::index::StoreError;
use rhio_replication::status::diagnostic::ErrorCode;
use thiserror::Error;

use crate::index;

#[derive(Debug, Error)]
pub enum PublishError {
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Index(#[from] StoreError),
    #[error("{0}; starting a new catalog epoch")]
    LogUncertain(&'static str),
    #[error("another process has written to the catalog; loading it again")]
    Superseded,
}

impl From<&PublishError> for ErrorCode {
    fn from(error: &PublishError) -> Self {
        match error {
            PublishError::State(error) => error.into(),
            PublishError::Index(error) => index::error_code(error),
            PublishError::LogUncertain(_) => Self::StateFailed,
            PublishError::Superseded => Self::PrivateKeyInUse,
        }
    }
}
