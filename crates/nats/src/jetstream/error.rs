//! The error of every JetStream request, and how each operation classifies and describes its failures. No IO.
//!
//! A request uses either a [raw or the reconnecting connection](crate::client). On the latter, a denied request only
//! times out, so the timeout is attributed to the server's most recent permission or authentication error.

use std::fmt;

use super::types::{ApiError, ErrorCode};
use super::wire::ResponseError;
use crate::connection::raw::connect::ConnectError;
use crate::connection::reconnecting::RequestError;
use crate::connection::reconnecting::server_errors::ServerErrors;
use crate::connection::{AskError, Lost, WriteError};
use crate::fault::{Limit, NoLeader, ServerFault};

/// A failed JetStream request. Unless the server rejected it, it may have taken effect.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(Box<Kind>);

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Kind {
    /// A raw connection delivered no response.
    #[error("{0}")]
    Transport(AskError),
    /// The response on a raw connection is an error.
    #[error("{0}")]
    Response(ResponseError),
    /// A request on the reconnecting connection failed. `api` is the server's error, if it sent one.
    #[error("{message}")]
    Request { fault: ServerFault, api: Option<ApiError>, message: String },
    /// Such a request got no response, and the server has denied something or rejected the credentials.
    #[error("{message}")]
    Denied { fault: ServerFault, message: String, original: Error },
}

impl Error {
    pub(crate) fn new(fault: ServerFault, message: impl Into<String>) -> Self {
        Kind::Request { fault, api: None, message: message.into() }.into()
    }

    pub(crate) fn other(message: impl fmt::Display) -> Self {
        Self::new(ServerFault::Other, message.to_string())
    }

    pub(crate) fn denied(message: &str) -> Self {
        Self::new(ServerFault::Forbidden, format!("NATS permission denied: {message}"))
    }

    pub(super) fn rejected(error: ApiError, message: String) -> Self {
        let fault = ServerFault::from_api_error(error.error_code().0, &error.to_string());
        Kind::Request { fault, api: Some(error), message }.into()
    }

    /// The class of the failure, for callers to branch on.
    pub fn fault(&self) -> ServerFault {
        match &*self.0 {
            Kind::Request { fault, .. } | Kind::Denied { fault, .. } => *fault,
            Kind::Transport(AskError::Connect(ConnectError::Unauthorized { .. })) => ServerFault::Credentials,
            Kind::Transport(AskError::Lost(lost)) if lost.is_refusal() => ServerFault::Credentials,
            Kind::Transport(AskError::Connect(_) | AskError::Lost(_)) => ServerFault::Lost,
            Kind::Transport(AskError::Denied(_)) => ServerFault::Forbidden,
            Kind::Transport(AskError::TimedOut(_)) | Kind::Response(ResponseError::NoResponders) => {
                ServerFault::NoResponse
            }
            Kind::Transport(AskError::Write(_)) | Kind::Response(ResponseError::Unreadable) => ServerFault::Other,
            Kind::Response(ResponseError::Server { err_code, description, .. }) => {
                ServerFault::from_api_error((*err_code).into(), description)
            }
        }
    }

    /// Whether the stream does not exist.
    pub fn is_missing(&self) -> bool {
        self.fault() == ServerFault::Missing
    }

    pub(crate) fn has_code(&self, code: ErrorCode) -> bool {
        match &*self.0 {
            Kind::Response(ResponseError::Server { err_code, .. }) => u64::from(*err_code) == code.0,
            _ => self.api_error().is_some_and(|error| error.error_code() == code),
        }
    }

    /// The server's error response to a request on the reconnecting connection.
    pub(crate) fn api_error(&self) -> Option<&ApiError> {
        match &*self.0 {
            Kind::Request { api, .. } => api.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn into_kind(self) -> Kind {
        *self.0
    }

    /// The timeout or lost connection itself, for callers that diagnose it in another way. A recent denial may have
    /// been about another request.
    pub(crate) fn without_denial(self) -> Self {
        match *self.0 {
            Kind::Denied { original, .. } => original,
            kind => kind.into(),
        }
    }

    /// Attributes a timeout or a lost connection to rejected credentials, or else a timeout to a recent denial.
    pub(super) fn explained_by(self, server_errors: &ServerErrors) -> Self {
        let Kind::Request { fault: fault @ (ServerFault::NoResponse | ServerFault::Lost), .. } = *self.0 else {
            return self;
        };
        let cause = if let Some(message) = server_errors.auth_error() {
            Self::new(ServerFault::Credentials, format!("NATS authentication failed: {message}"))
        } else if let Some(message) = server_errors.recent_denial().filter(|_| fault == ServerFault::NoResponse) {
            Self::denied(&message)
        } else {
            return self;
        };
        Kind::Denied { fault: cause.fault(), message: cause.to_string(), original: self }.into()
    }
}

impl From<Kind> for Error {
    fn from(kind: Kind) -> Self {
        Self(Box::new(kind))
    }
}

impl From<AskError> for Error {
    fn from(error: AskError) -> Self {
        Kind::Transport(error).into()
    }
}

impl From<Lost> for Error {
    fn from(lost: Lost) -> Self {
        AskError::from(lost).into()
    }
}

impl From<ResponseError> for Error {
    fn from(error: ResponseError) -> Self {
        Kind::Response(error).into()
    }
}

impl From<NoLeader> for Error {
    fn from(error: NoLeader) -> Self {
        Self::new(ServerFault::NoResponse, error.to_string())
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::other(error)
    }
}

/// A kind of request on the reconnecting connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Account,
    OpenStream,
    /// Creates or updates a stream.
    PutStream,
    StreamInfo,
    ConsumerInfo,
    /// Creates or deletes one of rhio's consumers, or purges a stream.
    Modify,
    GetMessage,
    Other,
}

impl Operation {
    /// The server responded with an error. `unclassified` errors get the class `Other`, so `is_missing` is false.
    pub fn rejected(self, error: ApiError) -> Error {
        let unclassified = match (self, error.error_code()) {
            (Self::PutStream | Self::ConsumerInfo, ErrorCode::STREAM_NOT_FOUND) => Some("stream not found"),
            (Self::ConsumerInfo, ErrorCode::CONSUMER_NOT_FOUND) => Some("consumer not found"),
            (Self::ConsumerInfo, ErrorCode::CONSUMER_OFFLINE) => Some("consumer is offline"),
            _ => None,
        };
        if let Some(message) = unclassified {
            return Kind::Request { fault: ServerFault::Other, api: Some(error), message: message.to_owned() }.into();
        }
        let prefix = match self {
            Self::OpenStream | Self::PutStream | Self::ConsumerInfo => "jetstream error: ",
            Self::Account | Self::Modify | Self::GetMessage => "JetStream error: ",
            Self::StreamInfo => "request failed: ",
            Self::Other => "",
        };
        let message = format!("{prefix}{error}");
        Error::rejected(error, message)
    }

    /// No response arrived.
    pub fn unanswered(self, error: &RequestError) -> Error {
        use RequestError::{NoResponders, TimedOut, Write};
        match (self, error) {
            (Self::Account | Self::PutStream, NoResponders) => {
                Error::new(ServerFault::Disabled, "jetstream unavailable")
            }
            (Self::ConsumerInfo, NoResponders) => Error::other("no responders"),
            (_, NoResponders) => self.failed(ServerFault::NoResponse, "requested JetStream resource does not exist"),
            (Self::PutStream, TimedOut) => Error::new(ServerFault::NoResponse, "jetstream request timed out"),
            (Self::Account | Self::ConsumerInfo | Self::Modify, TimedOut) => {
                Error::new(ServerFault::NoResponse, "timed out")
            }
            (_, TimedOut) => self.failed(ServerFault::NoResponse, &format!("timed out: {error}")),
            (_, Write(WriteError::TooLarge { .. })) => {
                self.failed(ServerFault::Full(Limit::MessageSize), &format!("request failed: {error}"))
            }
            (_, Write(_)) => self.failed(ServerFault::Other, &format!("request failed: {error}")),
        }
    }

    /// The response is an error, or unreadable.
    pub fn unusable(self, error: ResponseError) -> Error {
        match error {
            ResponseError::Server { code, err_code, description } => {
                self.rejected(ApiError { code, err_code, description })
            }
            ResponseError::NoResponders => self.unanswered(&RequestError::NoResponders),
            ResponseError::Unreadable => self.failed(ServerFault::Other, &error.to_string()),
        }
    }

    /// The request or the response is not the expected JSON.
    pub fn malformed(self, error: &serde_json::Error) -> Error {
        self.failed(ServerFault::Other, &format!("request failed: {error}"))
    }

    fn failed(self, fault: ServerFault, cause: &str) -> Error {
        let prefix = match self {
            Self::OpenStream | Self::ConsumerInfo => "request error: ",
            Self::PutStream => "response error: ",
            Self::Modify => "request failed: ",
            Self::GetMessage => "failed to get last raw message: ",
            Self::Account | Self::StreamInfo | Self::Other => "",
        };
        Error::new(fault, format!("{prefix}{cause}"))
    }

    /// Checks that the name of a stream or consumer is one token of a subject.
    pub fn check_name(self, name: &str) -> Result<(), Error> {
        let is_special = |byte: u8| byte.is_ascii_whitespace() || matches!(byte, b'.' | b'*' | b'>');
        if !name.is_empty() && !name.bytes().any(is_special) {
            return Ok(());
        }
        Err(Error::other(match (self, name) {
            (Self::ConsumerInfo, _) => "invalid consumer name",
            (Self::PutStream, "") => "stream name cannot be empty",
            (Self::PutStream, _) => "stream name cannot contain `.`, `_`",
            (_, "") => "empty name cannot be empty",
            _ => "invalid stream name",
        }))
    }
}

/// Checks that a subject in a request has no empty token and no whitespace.
pub(super) fn check_subject(subject: &str) -> Result<(), Error> {
    let is_invalid = subject.split('.').any(str::is_empty) || subject.contains([' ', '\t', '\r', '\n']);
    if is_invalid { Err(Error::other("invalid subject")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use async_nats::RequestErrorKind;
    use async_nats::jetstream::context::{
        self, ConsumerInfoError, CreateStreamError, GetStreamError, GetStreamErrorKind,
    };
    use async_nats::jetstream::stream::ConsumerError;
    use serde_json::json;

    use super::*;
    use crate::connection::protocol::denied::Denied;

    fn timeout() -> Error {
        Operation::OpenStream.unanswered(&RequestError::TimedOut)
    }

    #[test]
    fn a_timeout_is_classified_as_silent() {
        assert_eq!(timeout().fault(), ServerFault::NoResponse);
        assert_eq!(Error::other("something else").fault(), ServerFault::Other);
    }

    #[test]
    fn a_recent_denial_explains_a_timeout() {
        let server_errors = ServerErrors::default();
        assert_eq!(timeout().explained_by(&server_errors).fault(), ServerFault::NoResponse);
        server_errors.record_denial(&Denied::read(b"Permissions Violation for Publish to \"a\"").unwrap(), "_INBOX");
        let denied = timeout().explained_by(&server_errors);
        assert_eq!(denied.fault(), ServerFault::Forbidden);
        assert_eq!(denied.without_denial().to_string(), timeout().to_string());
        server_errors.set_auth_error(Some("authorization violation"));
        assert_eq!(timeout().explained_by(&server_errors).fault(), ServerFault::Credentials);
        assert_eq!(Error::other("x").explained_by(&server_errors).fault(), ServerFault::Other);
    }

    #[test]
    fn messages_match_those_of_async_nats() {
        for (ours, kind) in [
            (RequestError::TimedOut, RequestErrorKind::TimedOut),
            (RequestError::NoResponders, RequestErrorKind::NoResponders),
        ] {
            let cause = || context::RequestError::from(async_nats::RequestError::new(kind));
            for (operation, expected) in [
                (Operation::OpenStream, GetStreamError::with_source(GetStreamErrorKind::Request, cause()).to_string()),
                (Operation::PutStream, CreateStreamError::from(cause()).to_string()),
                (Operation::StreamInfo, cause().to_string()),
                (Operation::ConsumerInfo, ConsumerInfoError::from(cause()).to_string()),
                (Operation::Modify, ConsumerError::from(cause()).to_string()),
            ] {
                assert_eq!(operation.unanswered(&ours).to_string(), expected, "{operation:?}");
            }
        }
        for code in [10014, 10026, 10059, ErrorCode::CONSUMER_OFFLINE.0] {
            let json = json!({"code": 400, "err_code": code, "description": "x"});
            let ours: ApiError = serde_json::from_value(json.clone()).unwrap();
            let cause: async_nats::jetstream::Error = serde_json::from_value(json).unwrap();
            for (operation, expected) in [
                (Operation::PutStream, CreateStreamError::from(cause.clone()).to_string()),
                (Operation::StreamInfo, context::RequestError::from(cause.clone()).to_string()),
                (Operation::ConsumerInfo, ConsumerInfoError::from(cause.clone()).to_string()),
                (Operation::Modify, ConsumerError::from(cause.clone()).to_string()),
            ] {
                assert_eq!(operation.rejected(ours.clone()).to_string(), expected, "{operation:?}");
            }
        }
    }
}
