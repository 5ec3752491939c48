//! Why following a bucket stopped.

use std::time::Duration;

use rhio_blobs::bucket::BucketError;
use rhio_core::log::operation::OperationError;
use rhio_net::stream::StreamError;
use thiserror::Error;

use crate::objects::writer::error::WriteError;
use crate::runtime::timeouts::PeerTimeout;
use crate::status::Rejection;
use crate::status::diagnostic::ErrorCode;

use rhio_nats::state::StateError;

/// Without an operation for this long, while the author has more, the connection is closed and made anew.
pub(crate) const STALL: Duration = Duration::from_secs(20);

/// Why following stopped.
#[derive(Debug, Error)]
pub enum SubscribeError {
    /// The local bucket.
    #[error("cannot use the destination bucket: {0}")]
    Bucket(#[from] BucketError),
    /// The state stream.
    #[error(transparent)]
    State(#[from] StateError),
    /// The author's stream.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The author sent what can't be accepted.
    #[error("rejected invalid data from the peer: {1}")]
    Violation(Rejection, String),
    /// Something that concerns more than one object.
    #[error(transparent)]
    Land(WriteError),
    /// The author does not answer, or does not read.
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    /// There is no catalog at present.
    #[error("the author is not serving the bucket's catalog: its publication is still starting or waiting")]
    Nothing,
    /// Nothing moves.
    #[error("replication stalled for {} s although the peer has more catalog entries; reconnecting", STALL.as_secs())]
    Stalled,
}

impl From<&SubscribeError> for ErrorCode {
    fn from(error: &SubscribeError) -> Self {
        match error {
            SubscribeError::Bucket(error) => error.into(),
            SubscribeError::State(error) => error.into(),
            SubscribeError::Stream(error) => error.into(),
            SubscribeError::Violation(..) => Self::Violation,
            SubscribeError::Land(error) => error.into(),
            SubscribeError::Nothing => Self::PeerUnavailable,
            SubscribeError::Stalled | SubscribeError::PeerTimeout(PeerTimeout) => Self::NoProgress,
        }
    }
}

impl From<OperationError> for SubscribeError {
    fn from(error: OperationError) -> Self {
        Self::Violation((&error).into(), error.to_string())
    }
}
