//! The method names of earlier releases, for the types in [`crate::objects`].

use std::time::Duration;

use crate::log::catalog::{CatalogEntry, Put};
use crate::object::ObjectKey;
use crate::objects::publisher::inventory::Inventory;
use crate::objects::publisher::scan::{ScanRequest, ScanResult, ScanScheduler};
use crate::objects::subscriber::concurrency::ConcurrencyLimit;

impl Inventory {
    #[deprecated(note = "use `has_put`")]
    pub fn says(&self, put: &Put) -> bool {
        self.has_put(put)
    }

    #[deprecated(note = "use `foreign_count`")]
    pub fn others(&self) -> usize {
        self.foreign_count()
    }
}

impl ScanScheduler {
    #[deprecated(note = "use `rehash`")]
    pub fn doubt(&mut self, inventory: &Inventory, key: &ObjectKey) {
        self.rehash(inventory, key);
    }

    #[deprecated(note = "use `on_result`")]
    pub fn found(&mut self, inventory: &mut Inventory, request: ScanRequest, result: ScanResult, times: (u64, u64)) {
        self.on_result(inventory, request, result, times);
    }

    #[deprecated(note = "use `version_mismatches`")]
    pub fn odd(&self) -> Option<(&ObjectKey, usize)> {
        self.version_mismatches()
    }

    #[deprecated(note = "use `on_committed`")]
    pub fn said(&mut self, inventory: &mut Inventory, entries: &[CatalogEntry]) -> bool {
        self.on_committed(inventory, entries)
    }
}

impl ConcurrencyLimit {
    #[deprecated(note = "use `limit`")]
    pub fn most(&self) -> usize {
        self.limit()
    }

    #[deprecated(note = "use `on_stored`")]
    pub fn landed(&mut self, round_trip: Duration, now: Duration) {
        self.on_stored(round_trip, now);
    }
}
