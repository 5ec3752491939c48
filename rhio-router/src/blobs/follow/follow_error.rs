//! Why following a bucket stopped.

use std::time::Duration;

use rhio_blobs::bucket::BucketError;
use rhio_core::log::operation::OperationError;
use thiserror::Error;

use crate::deadlines::Silent;
use crate::status::Rejection;
use crate::trouble::Cause;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;

use crate::blobs::land::land_error::LandError;

/// Without an operation for this long, while the author has more, the connection is closed and made anew.
pub(crate) const STALL: Duration = Duration::from_secs(20);

/// Why following stopped.
#[derive(Debug, Error)]
pub enum FollowError {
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
    Land(LandError),
    /// The author does not answer, or does not read.
    #[error(transparent)]
    Silent(#[from] Silent),
    /// There is no catalog at present.
    #[error("the author is not serving the bucket's catalog: its publication is still starting or waiting")]
    Nothing,
    /// Nothing moves.
    #[error("replication stalled for {} s although the peer has more catalog entries; reconnecting", STALL.as_secs())]
    Stalled,
}

impl From<&FollowError> for Cause {
    fn from(error: &FollowError) -> Self {
        match error {
            FollowError::Bucket(error) => error.into(),
            FollowError::State(error) => error.into(),
            FollowError::Stream(error) => error.into(),
            FollowError::Violation(..) => Self::Violation,
            FollowError::Land(error) => error.into(),
            FollowError::Nothing => Self::PeerUnavailable,
            FollowError::Stalled | FollowError::Silent(Silent) => Self::NoProgress,
        }
    }
}

impl From<OperationError> for FollowError {
    fn from(error: OperationError) -> Self {
        Self::Violation((&error).into(), error.to_string())
    }
}
