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
use rhio_replication::status::EntryStatus;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::error::Error;
use crate::mirror::Mirror;
use crate::origin::Origin;
use crate::publication::Publication;
use crate::roles::Roles;

/// The most listings of streams at once. Each may take a few megabytes.
const MAX_LISTINGS: usize = 4;
/// The most streams that are copied within the site at once.
const MAX_COPIES: usize = 8;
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
    pub roles: Roles,
    /// A stream was promoted, demoted or replaced, so the streams should be listed again.
    pub streams_changed: Notify,
    /// Held while a command changes streams.
    pub(crate) moves: tokio::sync::Mutex<()>,
    /// Shared by handovers, and exclusive to a promotion, so that a move is either handed over or cancelled.
    pub(crate) handovers: tokio::sync::RwLock<()>,
    copies: Semaphore,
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
            roles: Roles::new(Arc::clone(&replication.state)),
            replication,
            origin,
            streams_changed: Notify::new(),
            moves: Default::default(),
            handovers: Default::default(),
            copies: Semaphore::new(MAX_COPIES),
            registry: Registry::default(),
            starts: StartLimit::default(),
            listings: Semaphore::new(MAX_LISTINGS),
            in_flight: AtomicUsize::new(0),
        }
    }

    /// A former leader that has been frozen must not undo what its successor has done.
    pub(crate) fn require_lease(&self) -> Result<(), Error> {
        if self.lease.is_held() { Ok(()) } else { Err(Error::Restart("this instance no longer leads")) }
    }

    /// The time in the queue counts as the entry's progress.
    pub(crate) async fn await_copy_slot(&self, status: &EntryStatus) -> Option<SemaphorePermit<'_>> {
        let mut acquiring = std::pin::pin!(self.copies.acquire());
        loop {
            match timeout(MAX_CHECK_INTERVAL, &mut acquiring).await {
                Ok(permit) => return permit.ok(),
                Err(_) => status.record_start_progress(),
            }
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
        self.publication(stream).filter(|publication| publication.access_list.admits(peer))
    }

    pub fn mirrors(&self) -> Vec<Arc<Mirror>> {
        self.mirrors.lock().clone()
    }

    pub fn set_mirrors(&self, mirrors: Vec<Arc<Mirror>>) {
        *self.mirrors.lock() = mirrors;
    }
}
