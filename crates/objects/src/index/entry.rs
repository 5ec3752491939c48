//! Opens and creates the index of one publication or subscription: on disk, or in memory after the disk has failed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::IntCounter;
use rhio_objects_proto::index::{Index, Store, StoreError};
use rhio_replication::status::EntryStatus;

use super::blocking::blocking;
use super::budget::{Budget, Share};
use super::disk::DiskStore;
use super::folder::{Folder, IndexFile, RETENTION};
use super::guard::{Guard, Observer};
use super::memory::BoundedStore;
use super::state::{EntryState, Loading};

/// The name that a scratch file has until it is unlinked.
const SCRATCH: &str = "scratch";
/// How long a worker waits for its predecessor to close the file, before it rebuilds the index instead. The last
/// commit of a large rebuild syncs gigabytes.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(45);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What the entries of a process share.
#[derive(Debug)]
pub(super) struct Shared {
    pub folder: Arc<Folder>,
    pub caches: Arc<Budget>,
    pub memory: Arc<Budget>,
    pub rebuilds: IntCounter,
    /// By file name. Each [`EntryIndex`] holds another reference.
    pub entries: Mutex<HashMap<String, Arc<Mutex<EntryState>>>>,
}

impl Shared {
    /// The file names of the entries that have a handle.
    fn used(&self) -> HashSet<String> {
        let mut entries = self.entries.lock();
        entries.retain(|_, state| Arc::strong_count(state) > 1);
        entries.keys().cloned().collect()
    }

    pub fn sweep(&self) {
        self.folder.remove_unused(&self.used(), RETENTION);
        self.folder.remove_abandoned(RETENTION);
    }

    /// Removes the files of removed entries, and on a full disk those of stopped processes. Returns whether it removed any.
    fn free_space(&self) -> bool {
        let has_removed_files = self.folder.remove_unused(&self.used(), Duration::ZERO);
        (self.folder.take_was_full() && self.folder.remove_abandoned(Duration::ZERO)) || has_removed_files
    }

    /// The budget may have been lowered since the files were saved. Unused files go first, and then the largest.
    fn enforce_budget(&self, file: IndexFile) -> Result<IndexFile, StoreError> {
        if file.check_budget().is_err() {
            self.free_space();
        }
        if file.is_largest() {
            file.check_budget().inspect_err(|_| file.unlink())?;
        }
        Ok(file)
    }
}

/// The index of one entry. Cheap to clone. All handles of one name share its failures and progress.
#[derive(Clone, Debug)]
pub struct EntryIndex {
    shared: Arc<Shared>,
    name: Arc<str>,
    state: Arc<Mutex<EntryState>>,
    /// Identifies this handle and its clones.
    user: u64,
}

impl EntryIndex {
    pub(super) fn new(shared: &Arc<Shared>, name: &str) -> Self {
        let name = format!("{:.32}", blake3::hash(name.as_bytes()).to_hex().as_str());
        let state = Arc::clone(shared.entries.lock().entry(name.clone()).or_default());
        Self { shared: Arc::clone(shared), name: name.into(), state, user: fastrand::u64(..) }
    }

    /// Shows the progress of loads and the failures of the disk in this status.
    #[must_use]
    pub fn with_status(self, status: &EntryStatus) -> Self {
        self.state.lock().set_status(status);
        self
    }

    /// Call it before each load, and keep the result until that ends. Fails during the backoff after
    /// [`StoreError::TooLarge`].
    pub fn begin_load(&self) -> Result<Loading, StoreError> {
        Loading::begin(&self.state)
    }

    /// Adds catalog entries to the progress of the current load.
    pub fn count_replayed(&self, entries: u64) {
        if self.state.lock().count_replayed(entries) {
            self.shared.rebuilds.inc();
        }
    }

    /// Call it with the failure of an index, before the next load. A store handles its own errors, but does not see a
    /// record that the core cannot decode, and the next load would open the same file.
    pub fn report(&self, error: &StoreError) {
        if matches!(error, StoreError::Corrupt(_)) && !self.state.lock().is_handled(error) {
            blocking(|| self.shared.folder.remove(&self.name));
            self.state.lock().on_failure(error);
        }
    }

    /// `false` while the next load would keep the index in memory.
    pub fn is_on_disk(&self) -> bool {
        self.state.lock().is_disk_due()
    }

    /// Whether a saved index exists. An operator may remove it at any time.
    pub fn is_saved(&self) -> bool {
        blocking(|| self.shared.folder.has_saved(&self.name))
    }

    /// Whether the index was opened or committed since the last call. If so, and it is not saved, its file was removed.
    pub fn take_was_saved(&self) -> bool {
        std::mem::take(&mut self.state.lock().was_saved)
    }

    /// The saved index, as of its last commit. `None` if there is none, it is unusable, or it is still open. If another
    /// worker has it open, this first waits for that one to stop.
    pub fn open(&self) -> Option<Index> {
        self.open_store().map(index_of)
    }

    /// An empty index, which replaces the saved one. Handles to that one keep working.
    pub fn create(&self) -> Index {
        index_of(self.create_store())
    }

    /// An empty index that is never opened again.
    pub fn scratch(&self) -> Index {
        index_of(self.scratch_store())
    }

    pub(super) fn open_store(&self) -> Option<Box<dyn Store>> {
        blocking(|| {
            let folder = &self.shared.folder;
            let is_handover = self.state.lock().user != self.user;
            let started = Instant::now();
            while is_handover && folder.is_open(&self.name) && started.elapsed() < HANDOVER_TIMEOUT {
                std::thread::sleep(HANDOVER_POLL_INTERVAL);
            }
            let file = folder.open(&self.name).transpose()?.and_then(|file| self.shared.enforce_budget(file));
            let opened = file.and_then(|file| DiskStore::open(file, self.cache()));
            let store = opened.inspect_err(|error| self.on_failure(error)).ok()?;
            let mut state = self.state.lock();
            state.user = self.user;
            state.was_saved = true;
            Some(self.guard(Box::new(store)))
        })
    }

    pub(super) fn create_store(&self) -> Box<dyn Store> {
        let mut state = self.state.lock();
        state.user = self.user;
        state.was_saved = false;
        state.on_create();
        drop(state);
        blocking(|| {
            self.shared.folder.remove(&self.name);
            self.empty_store(|| DiskStore::create(self.shared.folder.create(&self.name)?, self.cache()))
        })
    }

    pub(super) fn scratch_store(&self) -> Box<dyn Store> {
        blocking(|| {
            self.empty_store(|| {
                let file = self.shared.folder.create(SCRATCH)?;
                file.unlink();
                DiskStore::create(file, self.cache())
            })
        })
    }

    /// Each failure removes a file or leads to memory, so the loop ends.
    fn empty_store(&self, on_disk: impl Fn() -> Result<DiskStore, StoreError>) -> Box<dyn Store> {
        loop {
            let failure = self.state.lock().disk_failure();
            if let Some(failure) = failure {
                return self.guard(Box::new(BoundedStore::new(Share::new(&self.shared.memory), failure)));
            }
            match on_disk() {
                Ok(store) => return self.guard(Box::new(store)),
                Err(error) => self.on_failure(&error),
            }
        }
    }

    fn cache(&self) -> Share {
        Share::new(&self.shared.caches)
    }

    fn guard(&self, store: Box<dyn Store>) -> Box<dyn Store> {
        Box::new(Guard::new(store, self.clone()))
    }

    pub(super) fn on_failure(&self, error: &StoreError) {
        // Stale files may have taken the space. If so, the disk gets another try.
        let has_freed_space = matches!(error, StoreError::Unavailable(_)) && self.shared.free_space();
        if !has_freed_space {
            self.state.lock().on_failure(error);
        }
    }
}

fn index_of(store: Box<dyn Store>) -> Index {
    Index::on_disk(store, |wait| blocking(wait))
}

impl Observer for EntryIndex {
    fn failed(&self, error: &StoreError) {
        self.on_failure(error);
    }

    fn committed(&self) {
        self.state.lock().was_saved = true;
    }
}
