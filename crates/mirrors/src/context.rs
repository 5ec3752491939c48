//! What all of a node's mirrors and their publications share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::settings::nats::Leaf;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::mirror::leaf::Connector;
use rhio_replication::runtime::start_limit::StartLimit;
use tokio::sync::Semaphore;

use crate::mirror::Mirror;
use crate::origin::Origin;
use crate::publication::Publication;

/// The most listings of streams at once. Each may take a few megabytes.
const MAX_LISTINGS: usize = 4;
/// The bounds of the interval at which an idle stream is checked. A change must follow within 10 s.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(4);

pub struct Context {
    pub client: Client,
    /// The right to lead among this node's instances.
    pub lease: Lease,
    pub replication: Arc<rhio_replication::context::Context>,
    pub origin: Arc<Origin>,
    pub registry: Registry,
    pub(crate) starts: StartLimit,
    pub(crate) listings: Semaphore,
    /// The bytes of all spans that were sent, and not taken yet.
    pub(crate) in_flight: AtomicUsize,
}

impl Context {
    pub fn new(
        client: Client,
        lease: Lease,
        replication: Arc<rhio_replication::context::Context>,
        leaf: Option<&Leaf>,
    ) -> Self {
        let origin = Arc::new(Origin::new(leaf.map(|settings| Connector::new(&client, settings))));
        Self {
            client,
            lease,
            replication,
            origin,
            registry: Registry::default(),
            starts: StartLimit::default(),
            listings: Semaphore::new(MAX_LISTINGS),
            in_flight: AtomicUsize::new(0),
        }
    }

    /// It grows with the number of streams.
    pub(crate) fn check_interval(&self) -> Duration {
        self.client.idle_interval().clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
    }
}

/// What is running, by the stream's name.
#[derive(Default)]
pub struct Registry {
    publications: Mutex<Vec<Arc<Publication>>>,
    mirrors: Mutex<Vec<Arc<Mirror>>>,
}

impl Registry {
    pub fn publications(&self) -> Vec<Arc<Publication>> {
        self.publications.lock().clone()
    }

    pub fn set_publications(&self, publications: Vec<Arc<Publication>>) {
        *self.publications.lock() = publications;
    }

    pub fn publication(&self, stream: &str) -> Option<Arc<Publication>> {
        self.publications.lock().iter().find(|publication| publication.stream == stream).cloned()
    }

    pub fn readable(&self, stream: &str, peer: &PublicKey) -> Option<Arc<Publication>> {
        self.publication(stream).filter(|publication| publication.readership.admits(peer))
    }

    pub fn mirrors(&self) -> Vec<Arc<Mirror>> {
        self.mirrors.lock().clone()
    }

    pub fn set_mirrors(&self, mirrors: Vec<Arc<Mirror>>) {
        *self.mirrors.lock() = mirrors;
    }
}
