//! What anti-entropy needs from the network.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;

pub trait Peers: Send + Sync {
    /// Whether there is a connection. It does no IO.
    fn is_connected(&self, peer: &PublicKey) -> bool;
    /// Whether the connection is billed by the byte. It does no IO.
    fn is_metered(&self, _peer: &PublicKey) -> bool {
        false
    }
    /// The state of the subscription that replicates an author's deltas into a stream. It does no IO.
    fn replication(&self, stream: &str, author: &PublicKey) -> Replication;
    /// Sends a request to the peer's [`serve`](crate::Collections::serve), with a timeout.
    fn request(&self, peer: PublicKey, body: Bytes) -> BoxFuture<'_, Result<Bytes, PeerError>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// It is active and has no lag.
    CaughtUp,
    /// It is active, and its lag is not known to be zero.
    Behind,
    /// It is starting or retrying.
    Waiting,
    Paused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    NotConnected,
    /// Its release lacks the request.
    Unsupported,
    /// The request failed, and may be retried.
    Failed(String),
}
