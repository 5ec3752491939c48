//! Why the download, write or deletion of an object failed.

use std::time::Duration;

use rhio_blobs::bucket::BucketError;
use rhio_blobs::fetch::FetchError;
use rhio_core::wire::CloseCode;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use rhio_replication::runtime::timeouts::PeerTimeout;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use thiserror::Error;

/// A download fails after its connection has been idle for this long. A provider may need most of it to rebuild the
/// hash tree of a large object; the rebuild continues, and the retry finds it.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn stall_timeout() -> Duration {
    failpoint::setting("RHIO_TEST_STALL_SECONDS").map_or(STALL_TIMEOUT, Duration::from_secs)
}

#[derive(Debug, Error)]
pub enum TransferError {
    #[error("{0}")]
    Bucket(#[from] BucketError),
    /// The stored version could not be backed up, so it is not replaced or deleted.
    #[error("cannot back up the stored version: {0}")]
    Backup(BucketError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The content did not arrive, or failed verification.
    #[error(transparent)]
    Fetch(FetchError),
    #[error("the author cannot read the object (run 'rhio status' on the author)")]
    Unreadable,
    /// The bucket is expected to reject the object, so it was not downloaded.
    #[error("{0}")]
    NotAttempted(Diagnostic),
    #[error("no reachable peer has the object's content")]
    NoSource,
    #[error("timeout: no object data received for {} s", stall_timeout().as_secs())]
    Stalled,
    /// A race that a retry resolves.
    #[error("{0}")]
    Retry(&'static str),
    /// The plan has not counted it towards a mass overwrite.
    #[error("it would replace other content")]
    UncountedOverwrite,
    #[error("rhio is shutting down")]
    Stopped,
    #[error("superseded by a newer change to the object")]
    Superseded,
}

impl From<&TransferError> for ErrorCode {
    fn from(error: &TransferError) -> Self {
        match error {
            TransferError::Bucket(error) => error.into(),
            TransferError::Backup(_) => Self::BackupFailed,
            TransferError::State(error) => error.into(),
            TransferError::Stream(error) => error.into(),
            TransferError::Fetch(error) => match error {
                FetchError::Reset { code } => CloseCode::from_code(*code).into(),
                FetchError::Lost { .. } => Self::ConnectionLost,
                FetchError::Ended { .. } => Self::PeerUnavailable,
                FetchError::Violation { .. } | FetchError::Size { .. } | FetchError::Excess => Self::Violation,
                FetchError::Range { .. } => Self::Internal,
            },
            TransferError::NotAttempted(diagnostic) => diagnostic.error_code(),
            TransferError::Unreadable => Self::ObjectUnreadable,
            TransferError::NoSource => Self::NoReplicaHasData,
            TransferError::Stalled => Self::NoProgress,
            TransferError::Retry(_) | TransferError::Superseded | TransferError::UncountedOverwrite => {
                Self::ObjectChanging
            }
            TransferError::Stopped => Self::Internal,
        }
    }
}

impl From<FetchError> for TransferError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Reset { code } if CloseCode::from_code(code) == CloseCode::Unread => Self::Unreadable,
            error => Self::Fetch(error),
        }
    }
}

impl From<PeerTimeout> for TransferError {
    fn from(_: PeerTimeout) -> Self {
        Self::Stalled
    }
}

impl TransferError {
    pub const CONCURRENT: Self = Self::Retry("the destination object was modified concurrently");

    /// Whether the connection to the provider is gone, or the node stops.
    pub fn is_connection(&self) -> bool {
        matches!(self, Self::Stream(_) | Self::Stopped | Self::Fetch(FetchError::Lost { .. }))
    }

    /// Whether the bucket has lost or corrupted what it acknowledged.
    pub fn is_lost_by_bucket(&self) -> bool {
        matches!(self, Self::Bucket(BucketError::NotKept(_)))
    }

    fn reset_code(&self) -> Option<CloseCode> {
        let Self::Fetch(FetchError::Reset { code }) = self else { return None };
        Some(CloseCode::from_code(*code))
    }

    /// Whether no peer can send the content now.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::NoSource | Self::Unreadable)
            || matches!(self.reset_code(), Some(CloseCode::Unavailable | CloseCode::Refused | CloseCode::Crowded))
    }

    /// Whether the peer does not have this content for this node.
    pub fn is_not_found(&self) -> bool {
        self.reset_code() == Some(CloseCode::Refused)
    }

    /// Whether the author is at its limit of direct subscribers (`max_direct`), so that this one has to use a replica.
    pub fn is_fan_out_limit(&self) -> bool {
        self.reset_code() == Some(CloseCode::Crowded)
    }

    /// Whether the response ended early, as it does when the peer shuts down.
    pub fn is_truncated(&self) -> bool {
        matches!(self, Self::Fetch(FetchError::Ended { .. }))
    }

    /// Whether the peer sent invalid data.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Fetch(error) if error.is_violation())
    }
}
