//! A disk that keeps every commit, and can fail one call.

use std::cell::{Ref, RefCell};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use rhio_objects_proto::index::{Index, MemoryStore, Record, Store, StoreError, TableId};

use crate::random::Random;

pub struct Disk {
    pub cache_rows: usize,
    /// The number of the call that fails, counted across all stores.
    failing_call: Option<u64>,
    calls: Arc<AtomicU64>,
    sender: Sender<MemoryStore>,
    receiver: Receiver<MemoryStore>,
    commits: RefCell<Vec<MemoryStore>>,
}

impl Disk {
    pub fn new(cache_rows: usize, failing_call: Option<u64>) -> Self {
        let (sender, receiver) = channel();
        Self { cache_rows, failing_call, calls: Arc::default(), sender, receiver, commits: RefCell::default() }
    }

    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    pub fn has_failed(&self) -> bool {
        self.failing_call.is_some_and(|call| call < self.calls())
    }

    fn all_commits(&self) -> Ref<'_, Vec<MemoryStore>> {
        self.commits.borrow_mut().extend(self.receiver.try_iter());
        self.commits.borrow()
    }

    pub fn commits(&self) -> usize {
        self.all_commits().len()
    }

    pub fn last(&self) -> Option<MemoryStore> {
        self.all_commits().last().cloned()
    }

    /// The last commit, or any earlier one. Also returns its number.
    pub fn pick(&self, random: &mut Random) -> Option<(usize, MemoryStore)> {
        let back = [1, 3, 1000][random.below(3) as usize];
        let back = random.below(back) as usize;
        let commits = self.all_commits();
        let number = commits.len().checked_sub(1)? - back % commits.len();
        Some((number, commits[number].clone()))
    }

    pub fn open(&self, records: MemoryStore) -> Index {
        let calls = Arc::clone(&self.calls);
        let commits = self.sender.clone();
        let store = DiskStore { records, failing_call: self.failing_call, calls, commits, has_failed: false };
        Index::with_cache_rows(Box::new(store), self.cache_rows)
    }
}

struct DiskStore {
    records: MemoryStore,
    failing_call: Option<u64>,
    calls: Arc<AtomicU64>,
    commits: Sender<MemoryStore>,
    has_failed: bool,
}

impl DiskStore {
    fn call(&mut self) -> Result<&mut MemoryStore, StoreError> {
        let is_failing = self.failing_call == Some(self.calls.fetch_add(1, Ordering::Relaxed));
        self.has_failed |= is_failing;
        if is_failing { Err(StoreError::Corrupt("wrong checksum".to_owned())) } else { Ok(&mut self.records) }
    }
}

impl Store for DiskStore {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.call()?.get(table, key)
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        self.call()?.put(table, key, value)
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        self.call()?.remove(table, key)
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        self.call()?.scan(table, from, max)
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        self.call()?.clear(tables)
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        assert!(!self.has_failed, "a commit after an error");
        let records = self.call()?.clone();
        self.commits.send(records).unwrap();
        Ok(())
    }
}
