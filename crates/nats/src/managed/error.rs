//! The error of every operation on a managed stream: one that rhio creates for its own data, such as a collection's.

use crate::connection::raw::exchange::AskError;
use crate::fault::{Limit, ServerFault, Setting};
use crate::jetstream::wire::ResponseError;
use crate::jetstream::{self, ErrorKind};
use crate::read::ReadError;

/// A failed operation. Part of a failed write may have been stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    fault: ServerFault,
    message: String,
}

impl Error {
    pub fn new(fault: ServerFault, message: impl Into<String>) -> Self {
        Self { fault, message: message.into() }
    }

    pub fn fault(&self) -> ServerFault {
        self.fault
    }

    pub fn is_missing(&self) -> bool {
        self.fault == ServerFault::Missing
    }

    /// Whether a stream, the account or the server is out of storage.
    pub fn is_full(&self) -> bool {
        matches!(self.fault, ServerFault::Full(Limit::Bytes | Limit::Messages | Limit::Storage))
    }

    /// Prefixes the message with the stream's name.
    pub(super) fn on(self, stream: &str) -> Self {
        Self::new(self.fault, format!("stream {stream}: {}", self.message))
    }

    /// The error of a management request, whose message includes the server's codes.
    pub(super) fn with_codes(error: jetstream::Error) -> Self {
        let fault = error.fault();
        match error.into_kind() {
            ErrorKind::Response(ResponseError::Server { code, err_code, description }) => {
                Self::new(fault, format!("{description} (code {code}, error code {err_code})"))
            }
            kind => Self::new(fault, kind.to_string()),
        }
    }

    pub(super) fn of_creation(stream: &str, error: &jetstream::Error) -> Self {
        let fault = error.fault();
        let remedy = match fault {
            ServerFault::InvalidSetting(Setting::Subjects) => "; remove its subjects from the other stream",
            ServerFault::InvalidSetting(Setting::Replicas) => "; it takes the replicas configured for the state stream",
            ServerFault::InvalidSetting(Setting::MaxBytes) | ServerFault::Full(Limit::Storage | Limit::Streams) => {
                "; raise the JetStream limits of the account or server"
            }
            _ => "",
        };
        Self::new(fault, format!("failed to create stream {stream}: {error}{remedy}"))
    }
}

impl From<jetstream::Error> for Error {
    fn from(error: jetstream::Error) -> Self {
        Self::new(error.fault(), error.to_string())
    }
}

impl From<AskError> for Error {
    fn from(error: AskError) -> Self {
        jetstream::Error::from(error).into()
    }
}

impl From<ResponseError> for Error {
    fn from(error: ResponseError) -> Self {
        jetstream::Error::from(error).into()
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Request(error) => error.into(),
            ReadError::Response(error) => error.into(),
            ReadError::Nats(ref source) => Self::new(source.fault(), error.to_string()),
            ReadError::Stalled => Self::new(ServerFault::NoResponse, error.to_string()),
            error => Self::new(ServerFault::Other, error.to_string()),
        }
    }
}
