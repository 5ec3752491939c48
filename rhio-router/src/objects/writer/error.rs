//! Why an object did not land.

use std::time::Duration;

use rhio_blobs::bucket::BucketError;
use rhio_blobs::fetch::FetchError;
use rhio_core::wire::CloseCode;
use rhio_net::stream::StreamError;
use thiserror::Error;

use crate::runtime::timeouts::PeerTimeout;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

use rhio_nats::state::StateError;

/// A fetch is given up when nothing arrives for this long, neither for it nor for anything else. Longer than a provider may
/// take to read a large object again whose outboard it has lost, within reason: the reading goes on, and the next attempt
/// finds it.
const STALL: Duration = Duration::from_secs(60);

/// The same, as tests may set it.
pub(crate) fn stall() -> Duration {
    failpoint::setting("RHIO_TEST_STALL_SECONDS").map_or(STALL, Duration::from_secs)
}

/// Why an object did not land.
#[derive(Debug, Error)]
pub enum WriteError {
    /// The local bucket.
    #[error("{0}")]
    Bucket(#[from] BucketError),
    /// The state stream.
    #[error(transparent)]
    State(#[from] StateError),
    /// The connection.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The content did not come, or was not what was signed.
    #[error(transparent)]
    Fetch(FetchError),
    /// The bucket that has it does not give it.
    #[error("the author cannot read the object (run 'rhio status' on the author)")]
    Unread,
    /// The bucket would refuse it: its content was not asked for.
    #[error("{0}")]
    Refused(Diagnostic),
    /// Nobody has it who can be asked.
    #[error("no reachable peer has the object's content")]
    Nowhere,
    /// Nothing came.
    #[error("timeout: no object data received for {} s", stall().as_secs())]
    Stalled,
    /// It must be tried again from the beginning.
    #[error("{0}")]
    Again(&'static str),
    /// The node stops.
    #[error("rhio is shutting down")]
    Stopped,
    /// The author said something newer of it.
    #[error("superseded by a newer change to the object")]
    Superseded,
}

impl From<&WriteError> for ErrorCode {
    fn from(error: &WriteError) -> Self {
        match error {
            WriteError::Bucket(error) => error.into(),
            WriteError::State(error) => error.into(),
            WriteError::Stream(error) => error.into(),
            WriteError::Fetch(error) => match error {
                FetchError::Reset { code } => CloseCode::from_code(*code).into(),
                FetchError::Lost { .. } => Self::ConnectionLost,
                FetchError::Ended { .. } => Self::PeerUnavailable,
                FetchError::Violation { .. } | FetchError::Size { .. } | FetchError::Excess => Self::Violation,
                FetchError::Range { .. } => Self::Internal,
            },
            WriteError::Refused(diagnostic) => diagnostic.cause(),
            WriteError::Unread => Self::ObjectUnread,
            WriteError::Nowhere => Self::HeldByNobody,
            WriteError::Stalled => Self::NoProgress,
            WriteError::Again(_) | WriteError::Superseded => Self::ObjectChanging,
            WriteError::Stopped => Self::Internal,
        }
    }
}

impl From<FetchError> for WriteError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Reset { code } if CloseCode::from_code(code) == CloseCode::Unread => Self::Unread,
            error => Self::Fetch(error),
        }
    }
}

impl From<PeerTimeout> for WriteError {
    fn from(_: PeerTimeout) -> Self {
        Self::Stalled
    }
}

impl WriteError {
    /// Whether the connection to the provider is gone, or the node stops.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Stream(_) | Self::Stopped | Self::Fetch(FetchError::Lost { .. }))
    }

    /// Whether the bucket does not have what it confirmed.
    pub fn is_not_kept(&self) -> bool {
        matches!(self, Self::Bucket(BucketError::NotKept(_)))
    }

    /// Whether nobody can send it now.
    pub fn is_unavailable(&self) -> bool {
        match self {
            Self::Nowhere | Self::Unread => true,
            Self::Fetch(FetchError::Reset { code }) => {
                matches!(CloseCode::from_code(*code), CloseCode::Unavailable | CloseCode::Refused)
            }
            _ => self.is_crowded(),
        }
    }

    /// Whether the author serves enough others, who can be asked.
    pub fn is_crowded(&self) -> bool {
        matches!(self, Self::Fetch(FetchError::Reset { code }) if CloseCode::from_code(*code) == CloseCode::Crowded)
    }

    /// Whether the peer sent what can't be accepted.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Fetch(error) if error.is_violation())
    }
}
