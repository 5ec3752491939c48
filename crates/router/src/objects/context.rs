//! What the workers for buckets use.

use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::state::StateStore;

use super::blob_requests::BlobRequests;
use super::registry::Registry;
use super::store::ObjectStore;
use super::validation::Validation;
use crate::replication;

/// The local object store, and what publications and subscriptions of buckets share.
pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    /// For events and bucket notifications.
    pub client: Client,
    pub state: Arc<StateStore>,
    pub lease: Lease,
    pub replication: Arc<replication::context::Context>,
    pub registry: Arc<Registry>,
    pub store: Arc<ObjectStore>,
    pub blob_requests: Arc<BlobRequests>,
    pub validation: Validation,
    /// The time between two listings of a bucket. `None`: it adapts.
    pub poll_interval: Option<Duration>,
    /// Whether `s3.events` is set.
    pub has_notifications: bool,
    /// The minimum age of an object before it is read.
    pub settle: Duration,
    /// When the router started, in milliseconds since the Unix epoch.
    pub started: u64,
}

impl Context {
    /// Identifies what holds the state stream's acknowledged writes: one run of a server, or a replica set.
    pub fn keeper(&self) -> String {
        self.state.keeper(self.client.server_id())
    }
}
