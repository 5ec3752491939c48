//! What ends an attempt to feed a mirror.

use rhio_core::mirrors::feed::Rewind;
use rhio_core::statement::StatementError;
use rhio_nats::consumers::ConsumerError;
use rhio_nats::jetstream;
use rhio_nats::mirror::leaf::LeafError;
use rhio_nats::mirror::reader::ReaderError;
use rhio_nats::read::ReadError;
use rhio_nats::state::StateError;
use rhio_net::StreamError;
use rhio_replication::status::{Diagnostic, ErrorCode};
use thiserror::Error;

#[derive(Debug, Error)]
pub enum Error {
    #[error("{0}")]
    Failed(Diagnostic),
    /// Something has changed that the start of a session decides.
    #[error("{0}")]
    Restart(&'static str),
    #[error(transparent)]
    Rewind(#[from] Rewind),
    /// The mirror cannot become equal to its source, for this reason.
    #[error("{0}")]
    Rebuild(String),
}

impl Error {
    pub fn failed(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Failed(Diagnostic::new(code, message))
    }

    pub fn violation(what: impl std::fmt::Display) -> Self {
        Self::failed(ErrorCode::Violation, format!("the author sent invalid data for a mirror: {what}"))
    }

    /// Says what was being done when it failed.
    #[must_use]
    pub fn context(self, what: &str) -> Self {
        match self {
            Self::Failed(cause) => Self::failed(cause.error_code(), format!("{what}: {cause}")),
            other => other,
        }
    }
}

macro_rules! with_own_code {
    ($($source:ty),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Self {
                Self::Failed(Diagnostic::from(&error))
            }
        }
    )*};
}

with_own_code!(jetstream::Error, LeafError, ReadError, StateError, StreamError);

impl From<ReaderError> for Error {
    fn from(error: ReaderError) -> Self {
        match error {
            ReaderError::Read(error) => error.into(),
            ReaderError::Interrupted(_) => Self::failed(ErrorCode::StreamChanged, error.to_string()),
        }
    }
}

impl From<ConsumerError> for Error {
    fn from(error: ConsumerError) -> Self {
        Self::failed(ErrorCode::StreamFailed, format!("failed to read or move a consumer: {error}"))
    }
}

impl From<StatementError> for Error {
    fn from(error: StatementError) -> Self {
        Self::violation(error)
    }
}
