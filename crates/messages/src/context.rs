//! What all of a node's stream publications and subscriptions share: connections, memory [`Budgets`], and the
//! [`Registry`] of those that are running. The router creates one [`Context`] when it starts.
//!
//! A publication signs local messages into logs and serves them. A subscription keeps replicas of a peer's logs, and
//! writes their messages.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use p2panda_core::SigningKey;
use rhio_core::budget::Budget;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::source::SharedReaders;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::runtime::barrier::Barrier;
use rhio_replication::runtime::start_limit::StartLimit;
use rhio_replication::status::metrics::Metrics;
use rhio_replication::status::traces::Traces;
use tokio::sync::watch;

use super::consumer_state::ConsumerState;
use super::future_values::FutureValues;
use super::intent_log::IntentLogs;
use super::publication::Publication;
use super::subscription::Subscription;

/// Bytes of messages that wait to be signed.
const UNSIGNED: usize = 8 << 20;
/// Bytes of the ring buffers from which recently signed batches are sent.
const RINGS: usize = 12 << 20;
/// Bytes of messages in flight to destination streams.
const STAGED: usize = 8 << 20;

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
    pub replication: Arc<rhio_replication::context::Context>,
    pub registry: Arc<Registry>,
    pub budgets: Budgets,
    /// The NATS consumers that several publications of one stream share.
    pub readers: SharedReaders,
    /// A read-write lock per destination stream. A subscription takes it exclusively while it writes messages that
    /// another author's subscription could write too.
    pub writers: Barrier<String>,
    /// The write-ahead records of the destination streams to which only rhio writes (the setting `exclusive`).
    pub intent_logs: IntentLogs,
    pub consumers: ConsumerState,
    /// The values in KV buckets and object stores whose timestamp is in the future.
    pub future_values: Arc<FutureValues>,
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

/// Both lists, in the order of the configuration.
#[derive(Debug, Default)]
pub struct Registry {
    publications: watch::Sender<Vec<Arc<Publication>>>,
    subscriptions: watch::Sender<Vec<Arc<Subscription>>>,
}

impl Registry {
    pub fn publications(&self) -> Vec<Arc<Publication>> {
        self.publications.borrow().clone()
    }

    pub fn publications_of(&self, stream: &str) -> Vec<Arc<Publication>> {
        self.publications.borrow().iter().filter(|publication| publication.stream == stream).cloned().collect()
    }

    pub fn watch_publications(&self) -> watch::Receiver<Vec<Arc<Publication>>> {
        self.publications.subscribe()
    }

    pub fn set_publications(&self, publications: Vec<Arc<Publication>>) {
        self.publications.send_replace(publications);
    }

    pub fn subscriptions(&self) -> Vec<Arc<Subscription>> {
        self.subscriptions.borrow().clone()
    }

    pub fn set_subscriptions(&self, subscriptions: Vec<Arc<Subscription>>) {
        self.subscriptions.send_replace(subscriptions);
    }

    /// Whether a subscription's keys can have several writers: local applications, or other authors.
    pub fn is_contested(&self, ours: &Subscription) -> bool {
        let is_rival = |other: &Arc<Subscription>| {
            other.author != ours.author && ours.writes_to(&other.stream, &other.local_filter)
        };
        let is_published = self.publications.borrow().iter().any(|own| ours.writes_to(&own.stream, &own.filter));
        is_published || self.subscriptions.borrow().iter().any(is_rival)
    }

    pub fn publisher_of(&self, log: LogId) -> Option<Arc<Publication>> {
        self.publications.borrow().iter().find(|publication| publication.has(log)).cloned()
    }

    /// The replicas of another author's log: one for each subscription that has any of it.
    pub fn replicas_of(&self, log: LogId) -> Vec<(Arc<Subscription>, Arc<LogReplica>)> {
        self.subscriptions.borrow().iter().filter_map(|of| Some((Arc::clone(of), of.replicas.find(log)?))).collect()
    }

    /// The publications that overlap a filter: those that this subscriber may read, and those that it may not. A
    /// readable one is omitted if a wider one on the same stream covers it. With `stream`, only its own count.
    pub fn matching(
        &self,
        filter: &Filter,
        stream: Option<&str>,
        subscriber: &PublicKey,
    ) -> (Vec<Arc<Publication>>, Vec<Arc<Publication>>) {
        let list = self.publications.borrow();
        let matching =
            list.iter().filter(|p| stream.is_none_or(|only| only == p.stream) && p.filter.overlaps(filter)).cloned();
        let (admitted, refused): (Vec<_>, Vec<_>) = matching.partition(|p| p.access_list.admits(subscriber));
        let wider = |p: &Publication| {
            p.filter.as_str() != ">"
                && admitted
                    .iter()
                    .any(|other| other.stream == p.stream && other.filter != p.filter && other.filter.covers(&p.filter))
        };
        (admitted.iter().filter(|p| !wider(p)).cloned().collect(), refused)
    }
}

#[derive(Debug)]
pub struct Budgets {
    pub(crate) unsigned: Arc<Budget>,
    pub(crate) rings: Arc<Budget>,
    pub(crate) staged: Arc<Budget>,
    pub(crate) starts: StartLimit,
}

impl Default for Budgets {
    fn default() -> Self {
        Self {
            unsigned: Budget::new(UNSIGNED),
            rings: Budget::new(RINGS),
            staged: Budget::new(STAGED),
            starts: StartLimit::default(),
        }
    }
}
