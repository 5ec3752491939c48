//! The state stream, the JetStream stream that holds all of a node's durable state: logs, checkpoints and small
//! records. The *reserve* is padding that is purged to free storage when the server is full.
//!
//! [`subject`] lists what is stored under which subject. Every append to a log is a compare-and-set on its subject's
//! last sequence, so of two processes that append to one log, one fails.
//!
//! | methods of [`StateStore`] | job |
//! | --- | --- |
//! | this file | opening the stream, its storage reserve and its ingest limit |
//! | `logs` | appending, reading, searching and pruning one log's commits: messages with one or more operations |
//! | `descriptors` | which logs exist, and deleting them |
//! | `inventory` | queries across logs and subjects |
//! | `records` | generic records, of which only the last version counts |
//! | `metadata` | the records that have a type or format of their own |
//! | `migration` | what a migration needs to read, move and purge the messages of other formats |
//!
//! They build subjects and decode payloads. `stream` sends the requests.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::settings::nats;

use crate::client::Client;

pub mod catalog_sizes;
pub mod contents;
mod descriptors;
mod error;
mod ingest_limit;
mod inventory;
mod logs;
mod metadata;
mod migration;
mod records;
mod reserve;
mod shared_read;
mod stream;
pub mod stream_replicas;
pub mod subject;

pub use error::StateError;
pub use ingest_limit::IngestLimit;
use ingest_limit::IngestProbe;
pub use inventory::Checkpoint;
pub use logs::{LogSubject, StateReader, StoredCommit};
pub use records::{RecordGuard, RecordHandle, SharedRecord};
use reserve::Reserve;
pub use rhio_core::settings::overlap::SubscriptionScope;
use shared_read::SharedReads;
use stream::StateStream;
pub use stream::{FirstStored, StateMessage};

/// One node's view of the state stream. Clones share their caches.
#[derive(Clone, Debug)]
pub struct StateStore {
    pub(crate) stream: StateStream,
    pub(crate) node: PublicKey,
    /// Whether a log in an unsupported format was reported.
    has_warned_of_format: Arc<AtomicBool>,
    /// Every entry reads its author's descriptors when it starts.
    descriptor_reads: Arc<SharedReads<Vec<LogDescriptor>>>,
    ingest_probe: Arc<IngestProbe>,
    reserve: Arc<Reserve>,
}

impl StateStore {
    /// Opens the stream. Creates it if it is missing, and adds this node's subjects if it does not capture them.
    pub async fn open(client: &Client, config: &nats::State, node: PublicKey) -> Result<Self, StateError> {
        Ok(Self {
            stream: StateStream::open(client, config, node).await?,
            node,
            has_warned_of_format: Arc::default(),
            descriptor_reads: Arc::default(),
            ingest_probe: Arc::default(),
            reserve: Arc::default(),
        })
    }

    /// Recreates the stream if it was deleted.
    pub async fn ensure(&self) -> Result<(), StateError> {
        self.stream.ensure().await
    }

    pub async fn check_available(&self) -> Result<(), StateError> {
        self.stream.check_available().await
    }

    pub fn name(&self) -> &str {
        self.stream.name()
    }

    /// Whether both were opened on the same stream, and not on one of the same name in another account or server.
    pub fn is_same_stream(&self, other: &Self) -> bool {
        self.stream.is_same(&other.stream)
    }

    /// Identifies what stores the acknowledged writes: `server`, the id of the current server, or the stream's replicas.
    pub fn storage_id(&self, server: String) -> String {
        storage_id(self.stream.replicas(), || server)
    }

    /// The limit of a standalone server's ingest queues, probed once per server start. `None` if the probe fails. Cancel-safe.
    pub async fn ingest_limit(&self) -> Option<IngestLimit> {
        self.ingest_probe.limit(&self.stream.client, self.node).await
    }

    /// Stores the missing part of the storage reserve. Replication works without it, so a failure is only logged.
    pub async fn fill_reserve(&self) {
        self.reserve.invalidate().await;
        self.refill_reserve().await;
    }

    /// Like [`Self::fill_reserve`], but sends no request while the reserve is known to be complete.
    pub async fn refill_reserve(&self) {
        self.reserve.fill(&self.stream, self.node).await;
    }

    /// Frees the reserve's storage. A failure is only logged: the write that needs the storage reports it.
    pub async fn release_reserve(&self) {
        self.reserve.release(&self.stream, self.node).await;
    }
}

/// Identifies what stores a stream's acknowledged writes. A single server can lose the latest ones in a power cut, and has a
/// new id after every start. A replica that restarts catches up from the others, so a replicated stream has a fixed id.
pub(crate) fn storage_id(replicas: usize, server_id: impl FnOnce() -> String) -> String {
    if replicas > 1 { "replicas".to_owned() } else { server_id() }
}
