//! This process's folder of index files, `<blobs_dir>/index/<owner>-<number>/`. The process holds a lock on the file
//! `lock` in it, and takes the next number if another process has that lock.
//!
//! An entry's file is `<name>.draft` until its first commit, and `<name>.redb` from then on. A draft is never opened
//! again. A replaced file is unlinked, and counts against the budget until its last handle is dropped.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Metadata, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_objects_proto::index::StoreError;

use super::budget::{Budget, Share};

const LOCK: &str = "lock";
const DRAFT: &str = "draft";
const SAVED: &str = "redb";
/// Processes with one owner name that may share a `blobs_dir`.
const MAX_PROCESSES: u32 = 64;
/// How long an unused file or folder is kept, in case its entry or process returns.
pub(super) const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug)]
pub(super) struct Folder {
    root: PathBuf,
    owner: String,
    budget: Arc<Budget>,
    claim: Mutex<Option<Claim>>,
    /// A write has found the file system full.
    was_full: AtomicBool,
}

/// A locked folder.
#[derive(Debug)]
struct Claim {
    dir: PathBuf,
    lock: File,
    /// The current file of each name. An [`IndexFile`] holds the only other reference.
    files: HashMap<String, Arc<Share>>,
}

impl Claim {
    /// `None` if another process has it.
    fn lock(dir: PathBuf) -> io::Result<Option<Self>> {
        let lock = File::options().write(true).create(true).truncate(false).open(dir.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => Ok(Some(Self { dir, lock, files: HashMap::new() }).filter(Self::is_intact)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// `false` once the folder was removed, which is how an operator clears a cache.
    fn is_intact(&self) -> bool {
        let inode = |metadata: io::Result<Metadata>| metadata.ok().map(|metadata| metadata.ino());
        inode(fs::metadata(self.dir.join(LOCK))).is_some_and(|found| Some(found) == inode(self.lock.metadata()))
    }

    /// Counts the saved files of an earlier process, and removes its drafts.
    fn adopt_files(&mut self, budget: &Arc<Budget>) -> io::Result<()> {
        self.lock.set_modified(SystemTime::now()).ok();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            match entry.file_name().to_str().and_then(|name| name.split_once('.')) {
                Some((_, DRAFT)) => remove_file(&entry.path())?,
                Some((name, SAVED)) => {
                    let share = Share::new(budget);
                    share.set(disk_usage(&entry.metadata()?));
                    self.files.insert(name.to_owned(), Arc::new(share));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.join(name).with_extension(extension)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.files.remove(name);
        remove_file(&self.path(name, DRAFT)).and(remove_file(&self.path(name, SAVED)))
    }

    fn is_open(&self, name: &str) -> bool {
        self.files.get(name).is_some_and(|share| Arc::strong_count(share) > 1)
    }
}

impl Folder {
    pub fn new(root: PathBuf, owner: String, budget: Arc<Budget>) -> Self {
        Self { root, owner, budget, claim: Mutex::default(), was_full: AtomicBool::new(false) }
    }

    pub fn unavailable(&self, error: &io::Error) -> StoreError {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        self.was_full.fetch_or(is_full, Ordering::Relaxed);
        StoreError::Unavailable(format!("cannot use {}: {error}", self.root.display()))
    }

    /// Whether the file system was full since the last call.
    pub fn take_was_full(&self) -> bool {
        self.was_full.swap(false, Ordering::Relaxed)
    }

    fn with_claim<T>(&self, action: impl FnOnce(&mut Claim) -> io::Result<T>) -> Result<T, StoreError> {
        let mut slot = self.claim.lock();
        let claim = slot.take().filter(Claim::is_intact).map_or_else(|| self.claim_free_folder(), Ok);
        claim.and_then(|claim| action(slot.insert(claim))).map_err(|error| self.unavailable(&error))
    }

    fn claim_free_folder(&self) -> io::Result<Claim> {
        for number in 0..MAX_PROCESSES {
            let dir = self.root.join(format!("{}-{number}", self.owner));
            fs::create_dir_all(&dir)?;
            if let Some(mut claim) = Claim::lock(dir)? {
                claim.adopt_files(&self.budget)?;
                return Ok(claim);
            }
        }
        Err(io::Error::other("other processes have locked all of its folders"))
    }

    pub fn is_open(&self, name: &str) -> bool {
        self.claim.lock().as_ref().is_some_and(|claim| claim.is_open(name))
    }

    pub fn has_saved(&self, name: &str) -> bool {
        self.claim.lock().as_ref().is_some_and(|claim| claim.path(name, SAVED).exists())
    }

    /// The saved file, unless it is still open.
    pub fn open(self: &Arc<Self>, name: &str) -> Result<Option<IndexFile>, StoreError> {
        self.with_claim(|claim| {
            let Some(share) = claim.files.get(name).filter(|_| !claim.is_open(name)).cloned() else { return Ok(None) };
            match File::options().read(true).write(true).open(claim.path(name, SAVED)) {
                Ok(file) => Ok(Some(self.handle(name, file, share))),
                Err(error) => {
                    claim.remove(name).ok();
                    if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) }
                }
            }
        })
    }

    /// An empty draft, which replaces any file of that name.
    pub fn create(self: &Arc<Self>, name: &str) -> Result<IndexFile, StoreError> {
        self.with_claim(|claim| {
            claim.remove(name)?;
            let file = File::create_new(claim.path(name, DRAFT))?;
            let share = Arc::new(Share::new(&self.budget));
            claim.files.insert(name.to_owned(), Arc::clone(&share));
            Ok(self.handle(name, file, share))
        })
    }

    fn handle(self: &Arc<Self>, name: &str, file: File, share: Arc<Share>) -> IndexFile {
        IndexFile { folder: Arc::clone(self), name: name.to_owned(), file, share }
    }

    /// A file that cannot be removed is not opened again by this process.
    pub fn remove(&self, name: &str) {
        if let Some(claim) = self.claim.lock().as_mut().filter(|claim| claim.is_intact()) {
            claim.remove(name).ok();
        }
    }

    /// Removes the files that were last used at least `age` ago, except those in `used`. Returns whether it removed any.
    pub fn remove_unused(&self, used: &HashSet<String>, age: Duration) -> bool {
        let mut slot = self.claim.lock();
        let Some(claim) = slot.as_mut().filter(|claim| claim.is_intact()) else { return false };
        let mut has_removed = false;
        for name in Vec::from_iter(claim.files.keys().cloned()) {
            let path = claim.path(&name, SAVED);
            if used.contains(&name) || claim.is_open(&name) {
                File::open(path).and_then(|file| file.set_modified(SystemTime::now())).ok();
            } else if is_older(&path, age) {
                has_removed |= claim.remove(&name).is_ok();
            }
        }
        has_removed
    }

    /// Removes the folders that no process has locked for at least `age`. Returns whether it removed any.
    pub fn remove_abandoned(&self, age: Duration) -> bool {
        if let Some(claim) = &*self.claim.lock() {
            claim.lock.set_modified(SystemTime::now()).ok();
        }
        let mut has_removed = false;
        for entry in fs::read_dir(&self.root).into_iter().flatten().flatten() {
            if is_older(&entry.path().join(LOCK), age)
                && let Ok(Some(claim)) = Claim::lock(entry.path())
            {
                has_removed |= fs::remove_dir_all(&claim.dir).is_ok();
            }
        }
        has_removed
    }
}

/// An open file of a [`Folder`].
#[derive(Debug)]
pub(super) struct IndexFile {
    folder: Arc<Folder>,
    name: String,
    pub file: File,
    share: Arc<Share>,
}

impl IndexFile {
    /// `None` if the file was replaced or removed.
    fn if_current<T>(&self, action: impl FnOnce(&mut Claim) -> T) -> Option<T> {
        let is_current = |claim: &Claim| claim.files.get(&self.name).is_some_and(|it| Arc::ptr_eq(it, &self.share));
        self.folder.claim.lock().as_mut().filter(|claim| is_current(claim) && claim.is_intact()).map(action)
    }

    /// Makes a draft the entry's saved file, durably. Returns `false` if it was replaced or removed.
    pub fn publish(&self) -> Result<bool, StoreError> {
        let publish = || {
            let Some(dir) = self.if_current(|claim| claim.dir.clone()) else { return Ok(false) };
            self.file.sync_data()?;
            let rename = |claim: &mut Claim| fs::rename(claim.path(&self.name, DRAFT), claim.path(&self.name, SAVED));
            let is_renamed = self.if_current(rename).transpose()?.is_some();
            File::open(dir)?.sync_all().map(|()| is_renamed)
        };
        match publish() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            published => published.map_err(|error| self.unavailable(&error)),
        }
    }

    /// Unlinks the file, which stays usable.
    pub fn unlink(&self) {
        self.if_current(|claim| claim.remove(&self.name));
    }

    /// Its disk usage as of the last [`measure`](Self::measure).
    pub fn size(&self) -> u64 {
        self.share.bytes()
    }

    /// Fails if the file has grown and all files together exceed the budget.
    pub fn measure(&self) -> Result<(), StoreError> {
        let metadata = self.file.metadata().map_err(|error| self.unavailable(&error))?;
        if self.share.set(disk_usage(&metadata)) { Ok(()) } else { self.check_budget() }
    }

    pub fn is_largest(&self) -> bool {
        self.if_current(|claim| claim.files.values().all(|other| other.bytes() <= self.size())).unwrap_or(false)
    }

    /// Fails if all files together exceed the budget.
    pub fn check_budget(&self) -> Result<(), StoreError> {
        if !self.share.budget().is_exceeded() {
            return Ok(());
        }
        let root = self.folder.root.display();
        let max = self.share.budget().max();
        Err(StoreError::Unavailable(format!("the indexes in {root} exceed 'index_max_size' of {max} bytes")))
    }

    pub fn unavailable(&self, error: &io::Error) -> StoreError {
        self.folder.unavailable(error)
    }

    pub fn corrupt(&self, what: &str) -> StoreError {
        StoreError::Corrupt(format!("{what} in file {} below {}", self.name, self.folder.root.display()))
    }
}

/// Files are sparse, so this is less than their length.
fn disk_usage(metadata: &Metadata) -> u64 {
    metadata.blocks().saturating_mul(512)
}

fn is_older(path: &Path, age: Duration) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    modified.is_ok_and(|at| at.elapsed().unwrap_or_default() >= age)
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
