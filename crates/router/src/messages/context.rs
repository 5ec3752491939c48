//! The resources that all of a node's stream publications (which sign and serve local messages) and subscriptions (which
//! write other nodes' messages) share. The router creates one [`Context`] when it starts.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::messages::subscriber::applier::Outgoing;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::source::SharedReaders;
use rhio_nats::state::{StateError, StateStore};

use super::consumer_state::ConsumerState;
use super::intent_log::IntentLogs;
use super::registry::Registry;
use crate::replication;
use crate::runtime::barrier::Barrier;
use crate::runtime::budgets::Budgets;
use crate::status::metrics::Metrics;
use crate::status::traces::Traces;

/// Fetches the blobs (objects, named by their hash) that replicated messages reference.
pub trait BlobQueue: Send + Sync {
    /// Durably records the blobs that these messages reference. Call it before the messages are written.
    fn enqueue<'a>(&'a self, author: PublicKey, records: &'a [Outgoing]) -> BoxFuture<'a, Result<(), StateError>>;
}

pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    /// The connection for everything but writes to destination streams.
    pub client: Client,
    /// The JetStream stream that holds rhio's signed logs and checkpoints.
    pub state: Arc<StateStore>,
    /// The right to lead among this node's instances.
    pub lease: Lease,
    pub replication: Arc<replication::context::Context>,
    pub registry: Arc<Registry>,
    pub budgets: Budgets,
    /// The NATS consumers that several publications of one stream share.
    pub readers: SharedReaders,
    /// A read-write lock per destination stream. A subscription takes it exclusively while it writes messages that
    /// another author's subscription could write too.
    pub writers: Barrier<String>,
    /// The write-ahead records of destination streams with `exclusive`.
    pub intent_logs: IntentLogs,
    pub consumers: ConsumerState,
    pub blob_requests: Arc<dyn BlobQueue>,
    pub metrics: Arc<Metrics>,
    pub traces: Traces,
    /// When the router started, in milliseconds since the Unix epoch.
    pub started: u64,
}

impl Context {
    /// The NATS server's id. It changes when the server restarts.
    pub fn server_id(&self) -> String {
        self.client.server_id()
    }

    /// Identifies what stores the state stream's acknowledged writes: one run of a server, or a replica set.
    pub fn state_host_id(&self) -> String {
        self.state.storage_id(self.server_id())
    }
}
