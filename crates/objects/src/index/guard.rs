//! Wraps a store on disk or in memory. It keeps long calls off the async threads. At the first error it drops the store,
//! which frees its space at once, and reports the error. It also reports commits.

use std::ops::RangeInclusive;

use rhio_objects_proto::index::{Record, Store, StoreError, TableId};

use super::blocking::{Pacer, blocking};

/// A scan for more records than this may take long.
const MAX_SHORT_SCAN: usize = 10_000;

pub(super) trait Observer: Send {
    fn failed(&self, error: &StoreError);
    fn committed(&self);
}

pub(super) struct Guard<O> {
    store: Result<Box<dyn Store>, StoreError>,
    pacer: Pacer,
    observer: O,
}

impl<O: Observer> Guard<O> {
    pub fn new(store: Box<dyn Store>, observer: O) -> Self {
        Self { store: Ok(store), pacer: Pacer::default(), observer }
    }

    fn call<T>(&mut self, call: impl FnOnce(&mut dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let store = self.store.as_mut().map_err(|error| error.clone())?;
        self.pacer.run(|| call(&mut **store)).inspect_err(|error| {
            blocking(|| {
                self.store = Err(error.clone());
                self.observer.failed(error);
            });
        })
    }
}

impl<O: Observer> Store for Guard<O> {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(|store| store.get(table, key))
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        self.call(|store| store.put(table, key, value))
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        self.call(|store| store.remove(table, key))
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        let scan = |store: &mut dyn Store| store.scan(table, from, max);
        if max > MAX_SHORT_SCAN { blocking(|| self.call(scan)) } else { self.call(scan) }
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        blocking(|| self.call(|store| store.clear(tables)))
    }

    /// Only the store knows whether this blocks.
    fn commit(&mut self) -> Result<(), StoreError> {
        self.call(|store| store.commit()).inspect(|()| self.observer.committed())
    }
}

impl<O> Drop for Guard<O> {
    /// Closing an unlinked file of gigabytes can take seconds.
    fn drop(&mut self) {
        blocking(|| self.store = Err(StoreError::Unavailable(String::new())));
    }
}
