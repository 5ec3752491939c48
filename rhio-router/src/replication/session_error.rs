//! Why a session with a node that reads ended.

use rhio_core::record::Position;
use rhio_core::wire::CloseCode;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use thiserror::Error;

use crate::runtime::timeouts::PeerTimeout;
use crate::status::diagnostic::ErrorCode;

use rhio_nats::source::SourceError;

/// Why a session ended.
#[derive(Debug, Error)]
pub enum SessionError {
    /// The stream broke.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The state stream can't be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The source's stream can't be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The peer does not read what it is sent.
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    /// The source's stream has another message where a signed one was.
    #[error(
        "message {} in stream '{stream}' changed after it was signed; replication is blocked at this message until \
         it is restored or deleted",
        .position.seq
    )]
    Altered {
        /// The stream.
        stream: String,
        /// Which message.
        position: Position,
    },
    /// The peer is not served, with the code that it is told.
    #[error("request refused: {}", .0.reason())]
    Refused(CloseCode),
}

impl SessionError {
    /// How the stream is closed.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Stream(error) => error.code(),
            Self::PeerTimeout(PeerTimeout) => CloseCode::Stalled,
            Self::State(_) | Self::Source(_) | Self::Altered { .. } => CloseCode::Unavailable,
            Self::Refused(code) => *code,
        }
    }
}

impl From<&SessionError> for ErrorCode {
    fn from(error: &SessionError) -> Self {
        match error {
            SessionError::Stream(error) => error.into(),
            SessionError::State(error) => error.into(),
            SessionError::Source(error) => error.into(),
            SessionError::PeerTimeout(PeerTimeout) => Self::NoProgress,
            SessionError::Altered { .. } => Self::StreamAltered,
            SessionError::Refused(code) => (*code).into(),
        }
    }
}
