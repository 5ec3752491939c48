//! Timeouts for peers. Both writes, which wait for the peer's flow control, and responses need one.

use std::time::Duration;

pub use rhio_net::rpc::{FRAME_TIMEOUT, IdleTimeout, RESPONSE_TIMEOUT};
use rhio_net::stream::StreamError;
use thiserror::Error;

/// A peer did not respond, or did not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timeout: the peer is not responding or not reading")]
pub struct PeerTimeout;

/// Any error type that can hold both ways in which a request to a peer fails.
pub trait PeerError: From<StreamError> + From<PeerTimeout> {}

impl<E: From<StreamError> + From<PeerTimeout>> PeerError for E {}

/// Runs a read or write on a QUIC stream with a timeout.
pub async fn within<T, E: PeerError>(
    limit: Duration,
    operation: impl Future<Output = Result<T, StreamError>>,
) -> Result<T, E> {
    match tokio::time::timeout(limit, operation).await {
        Ok(outcome) => outcome.map_err(E::from),
        Err(_) => Err(PeerTimeout.into()),
    }
}
