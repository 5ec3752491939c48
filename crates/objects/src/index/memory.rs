//! The store of an entry whose disk is unusable. It fails before the kernel would kill the process.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rhio_objects_proto::index::{MemoryStore, Record, Store, StoreError, TableId};

use super::budget::{ObjectLimit, Share};

/// A store up to this size never fails, so that a large one does not stop the small ones beside it.
const ALWAYS_ALLOWED: u64 = 1 << 20;

pub(super) struct BoundedStore {
    store: MemoryStore,
    share: Share,
    limit: ObjectLimit,
    records: BTreeMap<TableId, u64>,
    /// Why the index is not on disk.
    disk_failure: String,
}

impl BoundedStore {
    pub fn new(share: Share, disk_failure: String) -> Self {
        let records = BTreeMap::new();
        Self { store: MemoryStore::default(), share, limit: ObjectLimit::default(), records, disk_failure }
    }

    fn measure(&self) -> Result<(), StoreError> {
        let bytes = self.store.allocated_bytes() as u64;
        if self.share.set(bytes) || bytes <= ALWAYS_ALLOWED {
            return Ok(());
        }
        let objects = self.records.values().max().copied().unwrap_or(0).max(1);
        Err(StoreError::TooLarge(format!(
            "the index needs a usable disk ({}) or more memory: it takes {} bytes per object and reached {} MiB at {objects} \
             objects, and the process's memory limit leaves {} MiB for all indexes",
            self.disk_failure,
            bytes / objects,
            bytes >> 20,
            self.share.budget().max() >> 20,
        )))
    }
}

impl Store for BoundedStore {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(table, key)
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let is_new = self.store.put(table, key, value)?;
        if is_new {
            let records = self.records.entry(table).or_default();
            *records += 1;
            self.limit.check(*records)?;
        }
        self.measure().map(|()| is_new)
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        let existed = self.store.remove(table, key)?;
        if let Some(records) = self.records.get_mut(&table).filter(|_| existed) {
            *records -= 1;
        }
        self.measure().map(|()| existed)
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        self.store.scan(table, from, max)
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        self.records.retain(|table, _| !tables.contains(table));
        self.store.clear(tables)?;
        self.measure()
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        self.store.commit()
    }
}
