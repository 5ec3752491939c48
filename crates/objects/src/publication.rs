//! A bucket that this node publishes: its settings, and the state that its worker shares with the tasks that serve it.
//!
//! The worker lists the bucket and signs the changes into the catalog, a log that is kept in rhio's JetStream state
//! stream. An epoch is one generation of that log. The inventory is the set of objects that results from it. An import
//! is a write by rhio itself into the bucket, as for `rhio put` or a request to `rhio.import`.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use emptiness::Emptiness;
use listing_request::{ListingResponse, ListingState, Ticket};
use moves::Moves;
use notified::NotifiedKeys;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use read_failures::ReadFailures;
use recent::RecentOperations;
use rhio_blobs::bucket::{Bucket, Etag};
use rhio_core::id::{BlobHash, LogId, PublicKey};
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::log::total::Total;
use rhio_core::object::ObjectKey;
use rhio_core::object::keys::{KeyFilter, KeyPatterns};
use rhio_core::peers::access::AllowedPeers;
use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;
use rhio_core::wire::LogState;
use rhio_nats::state::LogSubject;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_replication::forwarding::redirect::Redirector;
use rhio_replication::notices::store::ForeignAuthors;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::Diagnostic;
use source_folder::SourceFolder;
use stamp::Stamp;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::error_span;

use super::failures::ObjectFailures;
use super::index::blocking;
use super::validation::Candidate;

pub(crate) mod emptiness;
pub mod listing_request;
pub mod moves;
pub(crate) mod notified;
pub(crate) mod read_failures;
pub(crate) mod recent;
pub(crate) mod source_folder;
pub mod stamp;
pub mod tags_request;

const QUEUE_LEN: usize = 64;
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(600);
const PUBLISH_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an import waits for its catalog entry to be durable.
pub const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The durable end of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogEnd {
    pub descriptor: LogDescriptor,
    pub log: LogId,
    /// The subject of its operations in the state stream.
    pub subject: LogSubject,
    pub head: Option<Head>,
    /// The number of its entries, and their bytes.
    pub total: Total,
    /// Detected changes that are not signed yet; `None` while the bucket has not been listed, or cannot be.
    pub pending: Option<u64>,
}

impl CatalogEnd {
    /// The state that is sent to subscribers.
    pub fn state(&self) -> LogState {
        LogState {
            descriptor: self.descriptor.clone(),
            closed: false,
            head: self.head,
            through: Position::default(),
            total: self.total,
            pending: self.pending,
            consumed: false,
            settled: None,
        }
    }
}

#[derive(Debug)]
pub enum Request {
    /// Add an imported object to the catalog, and signal when its entry is durable.
    Announce(Put, oneshot::Sender<()>),
    /// Mark these versions as moved, if the catalog still has them.
    Release(Vec<Put>, oneshot::Sender<Release>),
    List,
    /// Report on the listing that a subscriber has requested, or start one.
    PollListing(Option<Ticket>, oneshot::Sender<ListingResponse>),
    /// Check these objects for changes now.
    Check(Vec<ObjectKey>),
    /// Hash an object again, because its content does not match the catalog.
    Rehash(ObjectKey),
}

/// The versions whose marks are queued, and the signal that those are durable.
pub type Release = (Vec<Put>, oneshot::Receiver<()>);

/// A version of an object in a local bucket.
#[derive(Clone, Debug)]
pub struct Location {
    pub bucket: Arc<dyn Bucket>,
    pub key: ObjectKey,
    pub etag: Etag,
    pub size: u64,
}

#[derive(Debug)]
pub struct BucketPublication {
    pub bucket: Arc<dyn Bucket>,
    /// For a bucket that is a directory: decides whether a missing file was deleted, or its drive is unmounted.
    pub folder: SourceFolder,
    pub emptiness: Emptiness,
    /// For a bucket with `mirror`: shows that it was restored from a backup.
    pub stamp: Stamp,
    /// The keys that are published. Changing it takes a new publication.
    pub filter: KeyFilter,
    /// Patterns of commit markers: objects, such as `_SUCCESS`, that are published after the data written before them.
    /// `None`: the defaults.
    pub commit_markers: Option<KeyPatterns>,
    pub moves: Moves,
    /// The oldest epoch that was written under this filter, once the catalog is recovered.
    pub oldest_epoch: OnceLock<u64>,
    inventory: RwLock<Inventory>,
    /// Queues the lookups of content. Each that waited for `inventory` would take a thread, and each thread's allocator
    /// arena keeps its own peak of memory.
    lookups: tokio::sync::Mutex<()>,
    /// The worker has dropped the inventory, and has not loaded another.
    is_inventory_lost: AtomicBool,
    /// A reader has found the index failed, so the worker must load the catalog again.
    pub index_failed: Notify,
    view: watch::Sender<Option<CatalogEnd>>,
    pub recent: RecentOperations,
    complete: AtomicBool,
    requests: mpsc::Sender<Request>,
    importing: Mutex<HashSet<ObjectKey>>,
    /// The keys that bucket notifications have reported, until the scanner takes them.
    pub notified: NotifiedKeys,
    /// A subscriber has operations that this node has lost, so a new epoch must start.
    pub log_lost: Notify,
    /// A subscriber follows a newer epoch that another process has stored, so the catalog must be loaded again.
    pub log_superseded: Notify,
    /// The allowed and the connected subscribers.
    pub access_list: AccessList,
    pub redirects: Redirector,
    /// The authors of replicated objects in this bucket, which this node does not publish.
    pub foreign_authors: Arc<ForeignAuthors>,
    max_direct: AtomicU32,
    /// Unreadable objects, and listing entries that cannot be objects.
    pub failures: ObjectFailures,
    /// The failures that only subscribers' requests reveal.
    pub read_failures: ReadFailures,
    pub status: EntryStatus,
    pub stop: CancellationToken,
}

impl BucketPublication {
    /// The id of a bucket's publication, in the status and as the name of its index.
    pub fn id(bucket: &str) -> String {
        format!("publication:bucket:{bucket}")
    }

    /// Also returns the receiver of requests, for the worker.
    pub fn new(
        bucket: Arc<dyn Bucket>,
        readers: AllowedPeers,
        stop: CancellationToken,
    ) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(QUEUE_LEN);
        let name = bucket.name();
        let id = Self::id(name);
        let span = error_span!(parent: None, "publication", publication = %id, bucket = %name);
        let status = EntryStatus::new(id, format!("publication of bucket '{name}'"), span);
        let publication = Self {
            bucket,
            folder: SourceFolder::default(),
            emptiness: Emptiness::default(),
            stamp: Stamp::default(),
            filter: KeyFilter::default(),
            commit_markers: None,
            moves: Moves::default(),
            oldest_epoch: OnceLock::new(),
            inventory: RwLock::default(),
            lookups: Default::default(),
            is_inventory_lost: AtomicBool::new(false),
            index_failed: Notify::new(),
            view: watch::Sender::default(),
            recent: RecentOperations::default(),
            complete: AtomicBool::new(false),
            requests,
            importing: Mutex::default(),
            notified: NotifiedKeys::default(),
            log_lost: Notify::new(),
            log_superseded: Notify::new(),
            access_list: AccessList::new(readers),
            redirects: Redirector::default(),
            foreign_authors: Arc::default(),
            max_direct: AtomicU32::new(DEFAULT_MAX_DIRECT),
            failures: ObjectFailures::default(),
            read_failures: ReadFailures::default(),
            status,
            stop,
        };
        (publication, receiver)
    }

    /// Sets how many subscribers fetch content from this node. Further ones are redirected to those.
    pub fn set_max_direct(&self, max: u32) {
        self.max_direct.store(max, Ordering::Relaxed);
    }

    pub fn max_direct(&self) -> u32 {
        self.max_direct.load(Ordering::Relaxed)
    }

    pub fn set_readers(&self, readers: AllowedPeers) {
        self.access_list.set_allowed(readers);
        // Wakes the sessions, which check access again.
        self.view.send_modify(|_| ());
    }

    /// Reads the bucket's objects according to the catalog. `None` after a failure of the index, and while the catalog is
    /// loaded again. Before the first load, the inventory is empty and incomplete.
    pub fn read_inventory<T>(&self, read: impl FnOnce(&Inventory) -> T) -> Option<T> {
        let inventory = self.inventory();
        let result = read(&inventory);
        let is_valid = self.is_valid(&inventory);
        drop(inventory);
        self.trim_inventory();
        is_valid.then_some(result)
    }

    /// Like [`read_inventory`](Self::read_inventory), with exclusive access.
    pub fn update_inventory<T>(&self, update: impl FnOnce(&mut Inventory) -> T) -> Option<T> {
        let mut inventory = self.inventory_mut();
        let result = update(&mut inventory);
        inventory.trim();
        self.is_valid(&inventory).then_some(result)
    }

    /// Whether a read of the inventory would wait, perhaps for its disk.
    pub fn is_busy(&self) -> bool {
        self.inventory.is_locked_exclusive()
    }

    /// Whether [`read_inventory`](Self::read_inventory) succeeds.
    pub fn has_inventory(&self) -> bool {
        self.is_valid(&self.inventory())
    }

    fn is_valid(&self, inventory: &Inventory) -> bool {
        let is_failed = inventory.failure().is_some();
        if is_failed {
            self.index_failed.notify_one();
        }
        !is_failed && !self.is_inventory_lost.load(Ordering::Relaxed)
    }

    /// For the worker, which checks [`Inventory::failure`] itself before it acts on a result.
    pub(super) fn inventory(&self) -> RwLockReadGuard<'_, Inventory> {
        // The lock may be held for a commit to disk.
        self.inventory.try_read().unwrap_or_else(|| blocking(|| self.inventory.read()))
    }

    /// For the worker, and for changes without a result.
    pub(super) fn inventory_mut(&self) -> RwLockWriteGuard<'_, Inventory> {
        self.inventory.try_write().unwrap_or_else(|| blocking(|| self.inventory.write()))
    }

    /// Frees the rows that reads have cached.
    pub(super) fn trim_inventory(&self) {
        let needs_trim = self.inventory().needs_trim();
        if needs_trim {
            self.inventory_mut().trim();
        }
    }

    /// Closes the index. Reads fail until [`set_inventory`](Self::set_inventory).
    pub(super) fn drop_inventory(&self) {
        let mut inventory = self.inventory_mut();
        self.is_inventory_lost.store(true, Ordering::Relaxed);
        let dropped = std::mem::take(&mut *inventory);
        // Closing a large file takes long, so the lock is released first.
        drop(inventory);
        drop(dropped);
    }

    pub(super) fn set_inventory(&self, loaded: Inventory) {
        let mut inventory = self.inventory_mut();
        *inventory = loaded;
        self.is_inventory_lost.store(false, Ordering::Relaxed);
    }

    /// Watches the catalog's end; `None` while the catalog cannot be written.
    pub fn view(&self) -> watch::Receiver<Option<CatalogEnd>> {
        self.view.subscribe()
    }

    /// Describes a put entry for content validation, in which nodes vote on whether an object's content is valid.
    pub fn candidate(&self, me: PublicKey, entry: &CatalogEntry) -> Option<Candidate> {
        let CatalogEntry::Put(put) = entry else { return None };
        let bucket = self.bucket.name();
        // At the author, the local bucket and key are the published ones.
        let local = (bucket.to_owned(), put.key.to_string());
        Some(Candidate::of(me, bucket, put, Some(local)))
    }

    pub fn has_log(&self, log: LogId) -> bool {
        self.view.borrow().as_ref().is_some_and(|view| view.log == log)
    }

    /// Stops serving the catalog while it cannot be written.
    pub fn clear_view(&self) {
        self.recent.clear();
        self.complete.store(false, Ordering::Relaxed);
        self.view.send_if_modified(|view| view.take().is_some());
    }

    /// Whether it waits for a complete listing, so that its catalog may be outdated.
    pub fn is_stalled(&self) -> bool {
        self.status.is_waiting() || self.status.has_outage()
    }

    /// Publishes the catalog's end. While the publication waits for a complete listing, its backlog is unknown.
    pub fn set_view(&self, now: &CatalogEnd) {
        let unknown = self.is_stalled().then(|| CatalogEnd { pending: None, ..now.clone() });
        let now = unknown.as_ref().unwrap_or(now);
        self.view.send_if_modified(|view| {
            let same = view.as_ref() == Some(now);
            if !same {
                *view = Some(now.clone());
            }
            !same
        });
    }

    pub fn set_complete(&self) {
        self.complete.store(true, Ordering::Relaxed);
    }

    /// Whether the inventory covers the whole bucket.
    pub fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Relaxed)
    }

    /// Adds an imported object to the catalog. Returns whether its entry became durable within [`ANNOUNCE_TIMEOUT`].
    pub async fn announce(&self, put: Put) -> bool {
        let (done, durable) = oneshot::channel();
        let announced =
            async { self.requests.send(Request::Announce(put, done)).await.is_ok() && durable.await.is_ok() };
        tokio::time::timeout(ANNOUNCE_TIMEOUT, announced).await.unwrap_or(false)
    }

    /// Takes versions out of the catalog as moved. Returns those whose marks are durable; `None` after [`ANNOUNCE_TIMEOUT`].
    pub async fn release(&self, puts: Vec<Put>) -> Option<Vec<Put>> {
        let (respond, response) = oneshot::channel();
        let releasing = async {
            self.requests.send(Request::Release(puts, respond)).await.ok()?;
            let (released, durable) = response.await.ok()?;
            (released.is_empty() || durable.await.is_ok()).then_some(released)
        };
        tokio::time::timeout(ANNOUNCE_TIMEOUT, releasing).await.ok()?
    }

    /// Whether changes wait for `rhio confirm-deletes`.
    pub fn holds_deletes(&self) -> bool {
        self.folder.holds_deletes() || self.emptiness.is_held() || self.stamp.rollback().is_some()
    }

    pub fn confirm_deletes(&self) {
        self.folder.confirm();
        self.emptiness.confirm();
        self.stamp.confirmed.notify_waiters();
        self.request_listing();
    }

    pub fn request_listing(&self) {
        // With a full queue, the worker is about to run anyway.
        let _ = self.requests.try_send(Request::List);
    }

    /// The progress of a subscriber's listing. `None` while the catalog cannot be written. The caller adds a timeout.
    pub async fn poll_listing(&self, ticket: Option<Ticket>) -> Option<ListingResponse> {
        if self.view.borrow().is_none() {
            return None;
        }
        let (respond, response) = oneshot::channel();
        self.requests.send(Request::PollListing(ticket, respond)).await.ok()?;
        response.await.ok()
    }

    /// Lists the bucket, and returns the catalog's end once that has every change from before the call.
    pub async fn await_published(&self) -> Option<CatalogEnd> {
        let polling = async {
            let mut ticket = None;
            loop {
                let response = self.poll_listing(ticket).await?;
                match response.state {
                    ListingState::Published { .. } => return self.view.borrow().clone(),
                    ListingState::Failed => return None,
                    ListingState::Listing { .. } | ListingState::Publishing { .. } => ticket = Some(response.ticket),
                }
                tokio::time::sleep(PUBLISH_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(PUBLISH_TIMEOUT, polling).await.ok()?
    }

    /// Schedules a check of these objects, without a listing. Returns `false` if the request queue is full.
    pub fn check(&self, keys: Vec<ObjectKey>) -> bool {
        keys.is_empty() || self.requests.try_send(Request::Check(keys)).is_ok()
    }

    /// Schedules hashing an object whose content does not match the catalog, although its ETag does.
    pub fn request_rehash(&self, key: &ObjectKey) {
        // If the queue is full, the subscriber's retry requests it again.
        let _ = self.requests.try_send(Request::Rehash(key.clone()));
    }

    /// An object that exists could not be read for a subscriber. It is reported if that persists.
    pub fn on_read_failed(&self, key: &ObjectKey, diagnostic: &Diagnostic) {
        if self.read_failures.add(key.as_str(), Instant::now()) && self.failures.record(key.as_str(), diagnostic) {
            self.status.report_error(diagnostic);
        }
    }

    /// An object was served or replaced, which clears its read failure.
    pub fn clear_read_failure(&self, key: &ObjectKey) {
        if self.read_failures.remove(key.as_str()) {
            self.failures.clear(key.as_str());
        }
    }

    /// Keeps the worker from reading a key that is being imported. `None` if another import has the key.
    pub fn begin_import(self: &Arc<Self>, key: &ObjectKey) -> Option<ImportGuard> {
        let new = self.importing.lock().insert(key.clone());
        new.then(|| ImportGuard { publication: Arc::clone(self), key: key.clone() })
    }

    pub fn is_importing(&self, key: &ObjectKey) -> bool {
        self.importing.lock().contains(key)
    }

    /// An object with this content, preferably one without a recent read failure.
    pub async fn locate(&self, hash: &BlobHash) -> Option<Location> {
        let _turn = self.lookups.lock().await;
        self.read_inventory(|inventory| {
            let readable = inventory.find(hash).find(|(key, _)| !self.read_failures.has(key.as_str()));
            let (key, known) = readable.or_else(|| inventory.find(hash).next())?;
            let etag = Etag(known.etag().into_owned());
            Some(Location { bucket: Arc::clone(&self.bucket), key: key.clone(), etag, size: known.size() })
        })?
    }
}

/// Marks a key as being imported until it is dropped.
#[derive(Debug)]
pub struct ImportGuard {
    publication: Arc<BucketPublication>,
    key: ObjectKey,
}

impl Drop for ImportGuard {
    fn drop(&mut self) {
        self.publication.importing.lock().remove(&self.key);
    }
}

impl Supervised for BucketPublication {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
