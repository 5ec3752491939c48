//! Shares one store among the tables and sets of an inventory or a plan, and keeps its first error.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::memory::MemoryStore;
use super::store::{Record, Store, StoreError, TableId};
use super::tables;

/// The layout of the tables and the encoding of their records. An index in another format is rebuilt, so any change to
/// a stored type, or to what it means, must increment this.
const FORMAT: u8 = 2;
const STATE_KEY: &[u8] = b"state";
/// The rows that a table caches, and the elements that a set keeps in memory.
const CACHE_ROWS: usize = 4096;
/// A scan reads batches of growing size, because most callers want only the first record.
const MAX_BATCH: usize = 256;

/// Runs a closure that may block its thread for long.
pub type RunBlocking = fn(&mut dyn FnMut());

struct Shared {
    store: Mutex<Box<dyn Store>>,
    run_blocking: RunBlocking,
    failure: OnceLock<StoreError>,
    cache_rows: usize,
    next_spilled: AtomicU32,
    /// There are writes since the last commit.
    is_changed: AtomicBool,
}

/// A handle to a store. The default one is in memory.
#[derive(Clone)]
pub struct Index(Arc<Shared>);

impl Default for Index {
    fn default() -> Self {
        Self::new(Box::new(MemoryStore::default()))
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("failure", &self.0.failure.get()).finish_non_exhaustive()
    }
}

impl Index {
    pub fn new(store: Box<dyn Store>) -> Self {
        Self::with_cache_rows(store, CACHE_ROWS)
    }

    /// For a store that may wait for a disk. Other threads wait for their turn within `run_blocking`.
    pub fn on_disk(store: Box<dyn Store>, run_blocking: RunBlocking) -> Self {
        Self::with_settings(store, CACHE_ROWS, run_blocking)
    }

    /// With a small cache, a test reaches the store with few objects.
    pub fn with_cache_rows(store: Box<dyn Store>, cache_rows: usize) -> Self {
        Self::with_settings(store, cache_rows, |wait| wait())
    }

    fn with_settings(store: Box<dyn Store>, cache_rows: usize, run_blocking: RunBlocking) -> Self {
        Self(Arc::new(Shared {
            store: Mutex::new(store),
            run_blocking,
            failure: OnceLock::new(),
            cache_rows,
            next_spilled: AtomicU32::new(tables::FIRST_SPILLED),
            is_changed: AtomicBool::new(false),
        }))
    }

    /// The first error. Nothing that was computed since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.0.failure.get().cloned()
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.0.failure.get().is_some()
    }

    pub(super) fn fail(&self, error: StoreError) {
        self.0.failure.get_or_init(|| error);
    }

    /// Fails the index if a record could not be decoded, or one that must exist is missing.
    pub(super) fn require<T>(&self, value: Option<T>) -> Option<T> {
        if value.is_none() {
            self.fail(StoreError::Corrupt("a record is missing or malformed".to_owned()));
        }
        value
    }

    pub(super) fn cache_rows(&self) -> usize {
        self.0.cache_rows
    }

    /// The first of `count` unused table ids.
    pub(super) fn new_scratch_tables(&self, count: TableId) -> TableId {
        self.0.next_spilled.fetch_add(count, Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, Box<dyn Store>> {
        let lock = || self.0.store.lock();
        let mut store = self.0.store.try_lock();
        if store.is_none() {
            (self.0.run_blocking)(&mut || store = Some(lock()));
        }
        store.unwrap_or_else(lock)
    }

    fn call<T: Default>(&self, call: impl FnOnce(&mut dyn Store) -> Result<T, StoreError>) -> T {
        let mut store = self.lock();
        if self.is_failed() {
            return T::default();
        }
        call(&mut **store).unwrap_or_else(|error| {
            self.fail(error);
            T::default()
        })
    }

    fn write<T: Default>(&self, write: impl FnOnce(&mut dyn Store) -> Result<T, StoreError>) -> T {
        self.0.is_changed.store(true, Ordering::Relaxed);
        self.call(write)
    }

    pub(super) fn get(&self, table: TableId, key: &[u8]) -> Option<Vec<u8>> {
        self.call(|store| store.get(table, key))
    }

    pub(super) fn put(&self, table: TableId, key: &[u8], value: &[u8]) -> bool {
        self.write(|store| store.put(table, key, value))
    }

    pub(super) fn remove(&self, table: TableId, key: &[u8]) -> bool {
        self.write(|store| store.remove(table, key))
    }

    pub(super) fn clear(&self, tables: RangeInclusive<TableId>) {
        self.call(|store| store.clear(tables));
    }

    /// The records whose keys are not less than `from`, in order.
    pub(super) fn scan(&self, table: TableId, from: Vec<u8>) -> impl Iterator<Item = Record> + use<'_> {
        let mut next = Some((from, 1));
        let batches = std::iter::from_fn(move || {
            let (from, max) = next.take()?;
            let records: Vec<Record> = self.call(|store| store.scan(table, &from, max));
            let last = records.last().filter(|_| records.len() == max);
            next = last.map(|(key, _)| ([key, &[0][..]].concat(), (max * 4).min(MAX_BATCH)));
            Some(records)
        });
        batches.flatten()
    }

    pub(super) fn encode(&self, value: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        self.require(postcard::to_extend(value, &mut bytes).ok()).map_or_default(|()| bytes)
    }

    /// Commits the tables with their owner's state. Returns `false` if nothing has changed, or if the index has failed.
    pub(crate) fn save(&self, state: &impl Serialize) -> bool {
        let record = self.encode(&(FORMAT, state));
        let is_changed = self.0.is_changed.load(Ordering::Relaxed);
        if !is_changed && self.get(tables::STATE, STATE_KEY).as_ref() == Some(&record) {
            return false;
        }
        self.put(tables::STATE, STATE_KEY, &record);
        self.call(|store| store.commit());
        self.0.is_changed.store(false, Ordering::Relaxed);
        !self.is_failed()
    }

    /// The state of the last [`save`](Self::save), if it is in this format. Clears the scratch tables.
    pub(crate) fn restore<T: DeserializeOwned>(&self) -> Option<T> {
        let record = self.get(tables::STATE, STATE_KEY)?;
        let state = postcard::from_bytes(record.strip_prefix(&[FORMAT])?).ok()?;
        self.clear(tables::FIRST_SCRATCH..=TableId::MAX);
        Some(state)
    }
}
