//! What anti-entropy needs from the collection and from the network.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, Seen};

use crate::store::Store;

/// This node's copy of a collection.
pub trait Local: Send + Sync {
    fn definition(&self) -> Arc<Definition>;
    /// Names and keys of the members, without this node and former members. Only these keys have access.
    fn other_members(&self) -> Vec<(String, Option<PublicKey>)>;
    /// The last keys of members whose names no longer resolve.
    fn revoked(&self) -> Vec<PublicKey>;
    /// Whether this is the current key of another member.
    fn is_member(&self, peer: &PublicKey) -> bool {
        self.other_members().iter().any(|(_, key)| key.as_ref() == Some(peer))
    }
    fn store(&self) -> &Store;
    /// How far the fold is. It does no IO.
    fn progress(&self) -> Progress;
    /// Whether the first comparison with a member is over. It does no IO.
    fn is_compared(&self, member: &PublicKey) -> bool;
    /// Records that it is, and that both sides have stored each other's delta format.
    fn note_compared(&self, member: PublicKey);
    /// Records the newest delta format that a member reads. It is stored before the next [`seen`](Self::seen) returns.
    fn note_format(&self, member: PublicKey, format: u64);
    /// Notifies a recovery that deltas are in flight.
    fn note_refill(&self);
    /// Notifies a recovery that the fold of this generation has all that a member can supply.
    fn note_caught_up(&self, generation: u64, member: PublicKey, source: Source);
    /// The ids of all deltas that were stored before the call.
    fn seen(&self) -> impl Future<Output = Result<Seen, String>> + Send;
}

/// Changes whenever [`Local::seen`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What can be compared.
    pub phase: Phase,
    /// Changes when the fold is reloaded or starts over.
    pub generation: u64,
    /// The number of ids.
    pub deltas: u64,
    /// Whether it lost deltas and has not caught up.
    pub is_recovering: bool,
    /// Whether requests wait for that.
    pub is_holding: bool,
}

/// A member that a recovery has caught up with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It knows of no loss.
    Intact,
    /// It is recovering too.
    Recovering,
}

/// What can be compared with other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Nothing: the collection is starting or has failed.
    Unavailable,
    /// The definition.
    Rebuilding,
    /// The definition and the deltas.
    Ready,
}

pub trait Peers: Send + Sync {
    /// Whether there is a connection. It does no IO.
    fn is_connected(&self, peer: &PublicKey) -> bool;
    /// The state of the subscription that replicates an author's deltas into a stream. It does no IO.
    fn replication(&self, stream: &str, author: &PublicKey) -> Replication;
    /// Sends a request to the peer's [`serve`](super::serve), with a timeout.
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
    /// An operator has paused it.
    Paused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerError {
    NotConnected,
    /// Its release has no collections.
    Unsupported,
    /// The request failed, and may be retried.
    Failed(String),
}
