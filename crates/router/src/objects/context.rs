//! The node's identity, connections and settings, shared by all tasks that work on buckets.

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

pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    /// For events and bucket notifications.
    pub client: Client,
    /// The JetStream stream that holds rhio's logs and checkpoints.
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
    /// Identifies the server run or replica set that stores the state stream. If it changes, acknowledged writes may be
    /// lost.
    pub fn state_server(&self) -> String {
        self.state.storage_id(self.client.server_id())
    }
}
