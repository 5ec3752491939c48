//! The disks that hold the indexes of buckets.
//!
//! A file is its last commit, so a crash loses everything after that. Faults are drawn when a file is opened or created.
//! Damage is always detected, as the real store detects it by checksum.

use std::collections::BTreeMap;
use std::ops::{AddAssign, RangeInclusive};
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_objects_proto::index::{Index, MemoryStore, Record, Store, StoreError, TableId};

use crate::base::NodeId;
use crate::config::Indexes;
use crate::rng::Rng;

/// Whose index a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum Role {
    Author,
    Subscriber,
}

/// Where a file is. Each node has two volumes, one for its leader and one for its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct Path {
    pub node: NodeId,
    pub volume: bool,
    pub role: Role,
}

/// How a file's content came to be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A leader has committed it.
    Leader,
    /// A standby has committed it.
    Standby,
    /// A fault has put an earlier commit back.
    Rollback,
}

/// What became of indexes, so that a test can tell that it exercises them.
#[derive(Clone, Copy, Debug, Default)]
pub struct IndexCounts {
    /// Authors that continued from a saved index.
    pub reused_by_author: u64,
    /// Subscribers that did.
    pub reused_by_subscriber: u64,
    /// Of both, those whose index a standby had saved.
    pub reused_from_standby: u64,
    /// Of both, those whose index was rolled back.
    pub reused_after_rollback: u64,
    /// Saved indexes that were replaced when they were loaded.
    pub rejected: u64,
    /// Errors that stores have returned.
    pub errors: u64,
}

impl AddAssign for IndexCounts {
    fn add_assign(&mut self, other: Self) {
        self.reused_by_author += other.reused_by_author;
        self.reused_by_subscriber += other.reused_by_subscriber;
        self.reused_from_standby += other.reused_from_standby;
        self.reused_after_rollback += other.reused_after_rollback;
        self.rejected += other.rejected;
        self.errors += other.errors;
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Every call reports corruption.
    Corrupt,
    /// A quarter of the records are corrupt. The number selects them.
    Damaged(u64),
    /// Writes and commits fail.
    Full,
    /// Commits fail, perhaps after they have taken effect.
    Commit { is_durable: bool },
}

struct File {
    /// The only store whose commits reach this file.
    store: u64,
    committed: Option<(Arc<MemoryStore>, Origin)>,
}

struct State {
    rng: Rng,
    config: Indexes,
    files: BTreeMap<Path, File>,
    /// Every commit of the run, by node and role.
    commits: BTreeMap<(NodeId, Role), Vec<Arc<MemoryStore>>>,
    last_store: u64,
    counts: IndexCounts,
}

impl State {
    /// A fault, and the number of calls that precede it.
    fn draw_fault(&mut self) -> Option<(Fault, u64)> {
        if !self.rng.chance(self.config.failing) {
            return None;
        }
        let fault = match self.rng.below(4) {
            0 => Fault::Corrupt,
            1 => Fault::Damaged(self.rng.bits()),
            2 => Fault::Full,
            _ => Fault::Commit { is_durable: self.rng.chance(500) },
        };
        let bound = 1 << self.rng.between(2, 11);
        Some((fault, self.rng.below(bound)))
    }

    /// Any commit that this node has made in this role, on either volume.
    fn draw_commit(&mut self, path: Path) -> Option<Arc<MemoryStore>> {
        let commits = self.commits.get(&(path.node, path.role))?;
        // Recent ones are the most likely to pass for current.
        let depth = if self.rng.chance(500) { commits.len().min(4) } else { commits.len() };
        commits.iter().rev().nth(self.rng.below(depth as u64) as usize).cloned()
    }
}

/// The disks of all nodes.
#[derive(Clone)]
pub struct Disks(Arc<Mutex<State>>);

impl Disks {
    /// Empty disks.
    pub fn new(config: Indexes) -> Self {
        let rng = Rng::new(config.seed);
        let counts = IndexCounts::default();
        let state = State { rng, config, files: BTreeMap::new(), commits: BTreeMap::new(), last_store: 0, counts };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Draws no more faults. Those of open files still strike.
    pub fn heal(&self) {
        let config = &mut self.0.lock().config;
        *config = Indexes { deleted: 0, rolled_back: 0, failing: 0, ..*config };
    }

    /// Reads or changes the counts.
    pub fn with_counts<R>(&self, f: impl FnOnce(&mut IndexCounts) -> R) -> R {
        f(&mut self.0.lock().counts)
    }

    /// Opens a file, unless it is missing or was never committed. `writer` is the origin of its next commits.
    pub fn open(&self, path: Path, writer: Origin) -> Option<(Index, Origin)> {
        let mut state = self.0.lock();
        let Indexes { deleted, rolled_back, .. } = state.config;
        let committed = if state.rng.chance(deleted) {
            state.files.remove(&path);
            None
        } else if state.rng.chance(rolled_back) {
            state.draw_commit(path).map(|content| (content, Origin::Rollback))
        } else {
            state.files.get(&path).and_then(|file| file.committed.clone())
        };
        drop(state);
        let (content, origin) = committed?;
        Some((self.index(Some((path, writer)), Some((content, origin))), origin))
    }

    /// Replaces a file with an empty one.
    pub fn create(&self, path: Path, writer: Origin) -> Index {
        self.index(Some((path, writer)), None)
    }

    /// An empty index in a file without a name.
    pub fn scratch(&self) -> Index {
        self.index(None, None)
    }

    fn index(&self, file: Option<(Path, Origin)>, committed: Option<(Arc<MemoryStore>, Origin)>) -> Index {
        let mut state = self.0.lock();
        state.last_store += 1;
        let id = state.last_store;
        let records = committed.as_ref().map(|(content, _)| MemoryStore::clone(content)).unwrap_or_default();
        if let Some((path, _)) = file {
            state.files.insert(path, File { store: id, committed });
        }
        let fault = state.draw_fault();
        let rows = state.config.cache_rows;
        drop(state);
        let store = DiskStore { disks: self.clone(), id, file, records, fault, has_failed: false };
        Index::with_cache_rows(Box::new(store), rows)
    }
}

/// An open file.
struct DiskStore {
    disks: Disks,
    id: u64,
    file: Option<(Path, Origin)>,
    records: MemoryStore,
    /// Its fault, and the number of calls until that begins.
    fault: Option<(Fault, u64)>,
    has_failed: bool,
}

impl DiskStore {
    /// Counts a call. Returns the fault, once it has begun.
    fn call(&mut self) -> Option<Fault> {
        let (fault, calls) = self.fault.as_mut()?;
        *calls = calls.saturating_sub(1);
        (*calls == 0).then_some(*fault)
    }

    fn fail<T>(&mut self, fault: Fault) -> Result<T, StoreError> {
        self.has_failed = true;
        self.disks.with_counts(|counts| counts.errors += 1);
        Err(match fault {
            Fault::Corrupt | Fault::Damaged(_) => StoreError::Corrupt(format!("{fault:?}")),
            Fault::Full | Fault::Commit { .. } => StoreError::Unavailable(format!("{fault:?}")),
        })
    }

    fn check_read<'a>(&mut self, table: TableId, mut keys: impl Iterator<Item = &'a [u8]>) -> Result<(), StoreError> {
        let is_damaged = |salt: u64, key: &[u8]| {
            let seed = key.iter().fold(salt ^ u64::from(table), |seed, byte| seed.rotate_left(7) ^ u64::from(*byte));
            Rng::new(seed).chance(250)
        };
        match self.call() {
            Some(fault @ Fault::Corrupt) => self.fail(fault),
            Some(fault @ Fault::Damaged(salt)) if keys.any(|key| is_damaged(salt, key)) => self.fail(fault),
            _ => Ok(()),
        }
    }

    fn check_write(&mut self) -> Result<(), StoreError> {
        match self.call() {
            Some(fault @ (Fault::Corrupt | Fault::Full)) => self.fail(fault),
            _ => Ok(()),
        }
    }

    fn persist(&self) {
        let Some((path, writer)) = self.file else { return };
        let content = Arc::new(self.records.clone());
        let mut state = self.disks.0.lock();
        state.commits.entry((path.node, path.role)).or_default().push(Arc::clone(&content));
        if let Some(file) = state.files.get_mut(&path).filter(|file| file.store == self.id) {
            file.committed = Some((content, writer));
        }
    }
}

impl Store for DiskStore {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_read(table, [key].into_iter())?;
        self.records.get(table, key)
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        self.check_write()?;
        self.records.put(table, key, value)
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        self.check_write()?;
        self.records.remove(table, key)
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        let records = self.records.scan(table, from, max)?;
        self.check_read(table, records.iter().map(|(key, _)| key.as_slice()))?;
        Ok(records)
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        self.check_write()?;
        self.records.clear(tables)
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        assert!(!self.has_failed, "an index was committed after its store had failed");
        let fault = self.call().filter(|fault| !matches!(fault, Fault::Damaged(_)));
        if matches!(fault, None | Some(Fault::Commit { is_durable: true })) {
            self.persist();
        }
        fault.map_or(Ok(()), |fault| self.fail(fault))
    }
}
