//! A failed request.

use rhio_crdt::{Invalid, WriteError};

use crate::store::StoreError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub status: u16,
    /// One sentence.
    pub message: String,
    /// The JSON pointer to the offending part of the request.
    pub path: Option<String>,
    /// Whether a write may have taken effect despite the error.
    pub maybe_applied: bool,
}

impl Error {
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), path: None, maybe_applied: false }
    }

    /// 400.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    /// 404.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, message)
    }

    /// 503.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, message)
    }

    /// A write that had no effect and can be retried.
    pub(crate) fn not_applied(cause: impl std::fmt::Display) -> Self {
        Self::unavailable(format!("{cause}; the write was not applied"))
    }

    /// A write whose outcome is unknown.
    pub(crate) fn unknown_outcome(cause: impl std::fmt::Display) -> Self {
        let message = format!("{cause}; the write may have been applied, and an idempotency key makes a retry safe");
        Self { maybe_applied: true, ..Self::unavailable(message) }
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        Self { path: error.path().map(str::to_owned), ..Self::new(error.status(), error.to_string()) }
    }
}

impl From<Invalid> for Error {
    fn from(error: Invalid) -> Self {
        WriteError::from(error).into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::unavailable(error.to_string())
    }
}
