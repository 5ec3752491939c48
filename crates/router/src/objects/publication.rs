//! A publication of a bucket: what it is about, and what its tasks share.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rhio_blobs::bucket::{Bucket, Etag};
use rhio_core::id::{BlobHash, LogId, PublicKey};
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::log::total::Total;
use rhio_core::object::ObjectKey;
use rhio_core::objects::keys::{KeyFilter, KeyPatterns};
use rhio_core::objects::publisher::inventory::Inventory;
use rhio_core::peers::access::Readers;
use rhio_core::sources::fan_out::DEFAULT_MAX_DIRECT;
use rhio_core::wire::LogState;
use rhio_nats::state::LogSubject;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error_span, warn};

use super::failures::ObjectFailures;
use super::validation::Candidate;
use crate::replication::notices::foreign::ForeignAuthors;
use crate::replication::readership::Readership;
use crate::replication::redirect::Redirector;
use crate::runtime::supervisor::Supervised;
use crate::status::EntryStatus;
use crate::status::diagnostic::Diagnostic;
use source_folder::SourceFolder;
use unserved::Unserved;

pub mod source_folder;
pub mod unserved;

/// Requests that wait for the task that writes a catalog.
const BACKLOG: usize = 64;
/// Most objects that are remembered of which something tells that they have changed. Of more only listings tell.
const MAX_HINTS: usize = 10_000;
/// How long an object that this node put itself may wait to be in the catalog, before whoever put it is told.
pub const ANNOUNCE: Duration = Duration::from_secs(30);

/// A catalog as far as it is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// What it is about.
    pub descriptor: LogDescriptor,
    /// Its name.
    pub log: LogId,
    /// Where its operations are.
    pub subject: LogSubject,
    /// Its last operation.
    pub head: Option<Head>,
    /// How much it says.
    pub total: Total,
    /// Changes that are known and not said yet; `None` while the bucket has not been listed, or cannot be.
    pub pending: Option<u64>,
}

impl View {
    /// What subscribers are told.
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

/// What the writing task is asked.
#[derive(Debug)]
pub enum Request {
    /// Say that an object was put by this node itself; answered when that is durable.
    Announce(Put, oneshot::Sender<()>),
    /// Look at the bucket now.
    Look,
    /// Check these objects for changes now.
    Check(Vec<ObjectKey>),
    /// Read an object again: its content is not what the catalog says.
    Doubt(ObjectKey),
}

/// Where an object with a certain content is.
#[derive(Clone, Debug)]
pub struct Location {
    /// The bucket.
    pub bucket: Arc<dyn Bucket>,
    /// The object.
    pub key: ObjectKey,
    /// Its version.
    pub etag: Etag,
    /// Its size.
    pub size: u64,
}

/// A bucket that this node publishes.
#[derive(Debug)]
pub struct BucketPublication {
    /// The bucket.
    pub bucket: Arc<dyn Bucket>,
    /// Whether a missing file may count as deleted.
    pub folder: Arc<SourceFolder>,
    /// The keys that are published. Changing it takes a new publication.
    pub filter: KeyFilter,
    /// The keys that are published after the data written before them. `None`: the defaults.
    pub commit_markers: Option<KeyPatterns>,
    /// The oldest epoch that was written under this filter, once the catalog is recovered.
    pub oldest_epoch: OnceLock<u64>,
    inventory: RwLock<Inventory>,
    view: watch::Sender<Option<View>>,
    complete: AtomicBool,
    requests: mpsc::Sender<Request>,
    held: Mutex<HashSet<ObjectKey>>,
    hints: Mutex<BTreeSet<ObjectKey>>,
    /// There are [hints](Self::take_hints).
    pub hinted: Notify,
    /// A subscriber holds operations that this node does not know: a new epoch must begin.
    pub doubted: Notify,
    /// Who may read it, and who does now.
    pub readership: Readership,
    pub redirects: Redirector,
    pub foreign_authors: Arc<ForeignAuthors>,
    max_direct: AtomicU32,
    /// Objects that can't be read, and what is there that can't be an object.
    pub failures: ObjectFailures,
    /// Those of them that only readers miss.
    pub unserved: Unserved,
    /// What an operator sees of it.
    pub status: EntryStatus,
    /// Ends its task.
    pub stop: CancellationToken,
}

impl BucketPublication {
    /// A publication whose task has not begun, and what that task is asked.
    pub fn new(bucket: Arc<dyn Bucket>, readers: Readers, stop: CancellationToken) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(BACKLOG);
        let name = bucket.name();
        let id = format!("publication:bucket:{name}");
        let span = error_span!(parent: None, "publication", publication = %id, bucket = %name);
        let status = EntryStatus::new(id, format!("publication of bucket '{name}'"), span);
        let publication = Self {
            bucket,
            folder: Arc::default(),
            filter: KeyFilter::default(),
            commit_markers: None,
            oldest_epoch: OnceLock::new(),
            inventory: RwLock::default(),
            view: watch::Sender::default(),
            complete: AtomicBool::new(false),
            requests,
            held: Mutex::default(),
            hints: Mutex::default(),
            hinted: Notify::new(),
            doubted: Notify::new(),
            readership: Readership::new(readers),
            redirects: Redirector::default(),
            foreign_authors: Arc::default(),
            max_direct: AtomicU32::new(DEFAULT_MAX_DIRECT),
            failures: ObjectFailures::default(),
            unserved: Unserved::default(),
            status,
            stop,
        };
        (publication, receiver)
    }

    /// Changes how many readers get content from here; further ones are sent to those.
    pub fn set_max_direct(&self, max: u32) {
        self.max_direct.store(max, Ordering::Relaxed);
    }

    /// How many do.
    pub fn max_direct(&self) -> u32 {
        self.max_direct.load(Ordering::Relaxed)
    }

    /// Changes who may read it.
    pub fn set_readers(&self, readers: Readers) {
        self.readership.allow(readers);
        // Sessions look again.
        self.view.send_modify(|_| ());
    }

    /// What the catalog knows of the bucket.
    pub fn inventory(&self) -> RwLockReadGuard<'_, Inventory> {
        self.inventory.read()
    }

    /// The same, to change it.
    pub fn inventory_mut(&self) -> RwLockWriteGuard<'_, Inventory> {
        self.inventory.write()
    }

    /// The catalog, now and whenever it changes; `None` while it can't be written.
    pub fn view(&self) -> watch::Receiver<Option<View>> {
        self.view.subscribe()
    }

    /// The object that an entry of its catalog puts.
    pub fn candidate(&self, me: PublicKey, entry: &CatalogEntry) -> Option<Candidate> {
        let (CatalogEntry::Put(put), bucket) = (entry, self.bucket.name()) else { return None };
        Some(Candidate::of(me, bucket, put, Some((bucket.to_owned(), put.key.to_string()))))
    }

    /// Whether this is its log now.
    pub fn is_of(&self, log: LogId) -> bool {
        self.view.borrow().as_ref().is_some_and(|view| view.log == log)
    }

    /// The catalog can't be written for now.
    pub fn hide(&self) {
        self.complete.store(false, Ordering::Relaxed);
        self.view.send_if_modified(|view| view.take().is_some());
    }

    /// Shows how far the catalog is. While the publication waits for a complete listing, its backlog is unknown.
    pub fn show(&self, now: &View) {
        let is_stalled = self.status.is_waiting() || self.status.has_outage();
        let unknown = is_stalled.then(|| View { pending: None, ..now.clone() });
        let now = unknown.as_ref().unwrap_or(now);
        self.view.send_if_modified(|view| {
            let same = view.as_ref() == Some(now);
            if !same {
                *view = Some(now.clone());
            }
            !same
        });
    }

    /// Everything that the bucket holds is in the inventory.
    pub fn set_complete(&self) {
        self.complete.store(true, Ordering::Relaxed);
    }

    /// Whether everything that the bucket holds is in the inventory.
    pub fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Relaxed)
    }

    /// Says that an object was put by this node itself. Returns when that is durable, `false` when it can't be said now,
    /// or not within [`ANNOUNCE`].
    pub async fn announce(&self, put: Put) -> bool {
        let (done, said) = oneshot::channel();
        let announced = async { self.requests.send(Request::Announce(put, done)).await.is_ok() && said.await.is_ok() };
        tokio::time::timeout(ANNOUNCE, announced).await.unwrap_or(false)
    }

    /// Has the bucket looked at soon.
    pub fn look(&self) {
        // A full queue means that something is about to happen anyway.
        let _ = self.requests.try_send(Request::Look);
    }

    /// Schedules a check of these objects, without a listing. Returns `false` if the request queue is full.
    pub fn check(&self, keys: Vec<ObjectKey>) -> bool {
        keys.is_empty() || self.requests.try_send(Request::Check(keys)).is_ok()
    }

    /// Has an object read again whose content is not what the catalog says of its version.
    pub fn doubt(&self, key: &ObjectKey) {
        // Whoever wants the content asks again, and it is doubted again.
        let _ = self.requests.try_send(Request::Doubt(key.clone()));
    }

    /// A reader has asked for an object that the bucket has, and does not give.
    pub fn withheld(&self, key: &ObjectKey, diagnostic: &Diagnostic) {
        if self.unserved.add(key.as_str(), Instant::now()) && self.failures.meet(key.as_str(), diagnostic) {
            self.status.diagnostic(diagnostic);
        }
    }

    /// A reader has asked for an object while the bucket itself is away. What has the same content is asked for first.
    pub fn pass_over(&self, key: &ObjectKey) {
        self.unserved.pass_over(key.as_str(), Instant::now());
    }

    /// An object was given, or is another one by now.
    pub fn given(&self, key: &ObjectKey) {
        if self.unserved.remove(key.as_str()) {
            self.failures.clear(key.as_str());
        }
    }

    /// Has one of these objects looked at soon, also when its version is the same: that which is known, if there is one.
    pub fn hint(&self, mut keys: Vec<ObjectKey>) {
        keys.retain(|key| self.filter.admits(key.as_str()));
        let known = keys.iter().find(|key| self.inventory().holds(key)).cloned();
        keys = known.map_or(keys, |known| vec![known]);
        let mut hints = self.hints.lock();
        if hints.len() + keys.len() > MAX_HINTS {
            return warn!(
                parent: self.status.span(),
                code = "s3_events_overflow",
                ?keys,
                "too many tag change notifications are pending; the new tags of these keys may not be replicated \
                 until the objects are next written"
            );
        }
        hints.extend(keys);
        self.hinted.notify_one();
    }

    /// What is to be looked at.
    pub fn take_hints(&self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut *self.hints.lock())
    }

    /// Keeps listings from having an object read that this node is writing itself. `None` when it is held already.
    pub fn hold(self: &Arc<Self>, key: &ObjectKey) -> Option<Hold> {
        let new = self.held.lock().insert(key.clone());
        new.then(|| Hold { publication: Arc::clone(self), key: key.clone() })
    }

    /// Whether this node is writing an object itself.
    pub fn is_held(&self, key: &ObjectKey) -> bool {
        self.held.lock().contains(key)
    }

    /// An object that has this content, if one is known: if there are several, one that nobody has asked for in vain.
    pub fn locate(&self, hash: &BlobHash) -> Option<Location> {
        let inventory = self.inventory();
        let given = inventory.find(hash).find(|(key, _)| !self.unserved.has(key.as_str()));
        let (key, known) = given.or_else(|| inventory.find(hash).next())?;
        Some(Location {
            bucket: Arc::clone(&self.bucket),
            key: key.clone(),
            etag: Etag(known.etag().into_owned()),
            size: known.size(),
        })
    }
}

/// An object that this node is writing itself.
#[derive(Debug)]
pub struct Hold {
    publication: Arc<BucketPublication>,
    key: ObjectKey,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.publication.held.lock().remove(&self.key);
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
