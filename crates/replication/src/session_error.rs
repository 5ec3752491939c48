//! Why this node stopped serving a peer's QUIC stream. Each error has a close code for the peer, and an error code for
//! the operator.

use rhio_core::log::record::Position;
use rhio_core::wire::CloseCode;
use rhio_nats::source::SourceError;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use thiserror::Error;

use crate::runtime::timeouts::PeerTimeout;
use crate::status::diagnostic::ErrorCode;

#[derive(Debug, Error)]
pub enum SessionError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    /// The source stream has another message in place of a signed one.
    #[error(
        "message {} in stream '{stream}' changed after it was signed; replication is blocked at this message until \
         it is restored or deleted",
        .position.seq
    )]
    Altered { stream: String, position: Position },
    #[error("request refused: {}", .0.reason())]
    Refused(CloseCode),
}

impl SessionError {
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
