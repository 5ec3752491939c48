//! Why a bucket subscription's session ended. A session follows the catalog, the signed log of the bucket's changes,
//! from one provider: the author or another subscriber.

use std::time::Duration;

use rhio_blobs::bucket::BucketError;
use rhio_core::log::operation::OperationError;
use rhio_nats::state::StateError;
use rhio_net::stream::StreamError;
use rhio_objects_proto::index::StoreError;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use rhio_replication::runtime::timeouts::PeerTimeout;
use rhio_replication::status::Rejection;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use thiserror::Error;

use crate::index;
use crate::index::EntryIndex;
use crate::transfer::error::TransferError;

/// How long the provider may send no operation although it has more, before the connection is replaced.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Error)]
pub enum SubscribeError {
    #[error("cannot use the destination bucket: {0}")]
    Bucket(#[from] BucketError),
    /// The destination bucket is missing despite `create`.
    #[error("{0}")]
    NotCreated(Diagnostic),
    #[error(transparent)]
    State(#[from] StateError),
    /// The index of the plan has failed. The next attempt loads the catalog again.
    #[error(transparent)]
    Index(#[from] StoreError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("rejected invalid data from the peer: {1}")]
    Violation(Rejection, String),
    /// A write failed for a reason that affects every object.
    #[error(transparent)]
    Write(TransferError),
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
    #[error("the author is not serving the bucket's catalog: its publication is still starting or waiting")]
    NoCatalog,
    /// Another process with this node's key, such as a new leader, has written the journal of bucket writes in flight.
    #[error("another instance has written to the destination bucket; reloading the subscription's state")]
    Reload,
    /// The pins, the key prefixes that an on-demand subscription stores, have changed.
    #[error("the pins have changed; reloading the subscription's state")]
    Reselected,
    #[error("the destination bucket has lost its objects; replicating them again")]
    Wiped,
    #[error("replication stalled for {} s although the peer has more catalog entries; reconnecting", STALL_TIMEOUT.as_secs())]
    Stalled,
}

impl From<TransferError> for SubscribeError {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::Bucket(error) => Self::Bucket(error),
            TransferError::State(error) => Self::State(error),
            error => Self::Write(error),
        }
    }
}

impl SubscribeError {
    /// Has a corrupt index removed, so that the next load does not open it again.
    pub fn report_to(&self, index: &EntryIndex) {
        if let Self::Index(error) = self {
            index.report(error);
        }
    }
}

/// Fails if the plan's index has. Call it after reading the plan, and before acting on the result.
pub fn check_index(plan: &TransferPlan) -> Result<(), SubscribeError> {
    plan.failure().map_or(Ok(()), |error| Err(error.into()))
}

impl From<&SubscribeError> for ErrorCode {
    fn from(error: &SubscribeError) -> Self {
        match error {
            SubscribeError::Bucket(error) => error.into(),
            SubscribeError::NotCreated(cause) => cause.error_code(),
            SubscribeError::State(error) => error.into(),
            SubscribeError::Index(error) => index::error_code(error),
            SubscribeError::Stream(error) => error.into(),
            SubscribeError::Violation(..) => Self::Violation,
            SubscribeError::Write(error) => error.into(),
            SubscribeError::Reload => Self::PrivateKeyInUse,
            SubscribeError::Wiped => Self::BucketMissing,
            SubscribeError::NoCatalog => Self::PeerUnavailable,
            SubscribeError::Reselected | SubscribeError::Stalled | SubscribeError::PeerTimeout(PeerTimeout) => {
                Self::NoProgress
            }
        }
    }
}

impl From<OperationError> for SubscribeError {
    fn from(error: OperationError) -> Self {
        Self::Violation((&error).into(), error.to_string())
    }
}
