//! The method names of earlier releases, for the types in [`crate::objects`].

use std::time::Duration;

use bytes::Bytes;

use crate::log::catalog::{CatalogEntry, Put};
use crate::log::descriptor::LogDescriptor;
use crate::object::ObjectKey;
use crate::objects::publisher::inventory::Inventory;
use crate::objects::publisher::scan::{ScanRequest, ScanResult, ScanScheduler};
use crate::objects::subscriber::concurrency::ConcurrencyLimit;
use crate::objects::subscriber::replica::{CatalogAction, CatalogCopies, CatalogReplica};
use crate::objects::subscriber::transfer_plan::TransferPlan;
use crate::wire::LogState;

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

impl<N> CatalogReplica<N> {
    #[deprecated(note = "use `on_log_state`")]
    pub async fn hear<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        state: Option<LogState>,
        is_replica: bool,
    ) -> Result<CatalogAction, C::Error> {
        self.on_log_state(copies, state, is_replica).await
    }

    #[deprecated(note = "use `mark_dirty`")]
    pub fn has_changed(&mut self) {
        self.mark_dirty();
    }

    #[deprecated(note = "use `begin_checkpoint`")]
    pub fn note(&mut self) -> Option<(N, Bytes)> {
        self.begin_checkpoint()
    }

    #[deprecated(note = "use `end_checkpoint`")]
    pub fn noted(&mut self, handle: N) {
        self.end_checkpoint(handle);
    }

    #[deprecated(note = "use `retire_old_epochs`")]
    pub fn give_up(&mut self, is_needed: impl Fn(&LogDescriptor) -> bool) -> Vec<LogDescriptor> {
        self.retire_old_epochs(is_needed)
    }
}

impl TransferPlan {
    #[deprecated(note = "use `next_epoch`")]
    #[must_use]
    pub fn succeed(old: Self) -> Self {
        Self::next_epoch(old)
    }

    #[deprecated(note = "use `postpone`")]
    pub fn put_off(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        self.postpone(key, entry, now_ms);
    }

    #[deprecated(note = "use `stored_objects`")]
    pub fn landed(&self) -> usize {
        self.stored_objects()
    }

    #[deprecated(note = "use `stored_bytes`")]
    pub fn landed_bytes(&self) -> u64 {
        self.stored_bytes()
    }
}
