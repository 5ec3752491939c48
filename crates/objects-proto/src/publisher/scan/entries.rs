//! Queues entries for the log, and applies them once they are durable.

use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::object::ObjectKey;

use super::ScanScheduler;
use crate::publisher::inventory::Inventory;

impl ScanScheduler {
    /// An object was read, and is logged unless the log has it.
    pub(super) fn accept(&mut self, inventory: &Inventory, put: Put) {
        let key = put.key.clone();
        let was_unresolved = self.unresolved.contains(&put.key);
        self.resolve(&key);
        if !inventory.has_put(&put) {
            self.queue_entry(inventory, CatalogEntry::Put(put));
        }
        // `Complete` must not overtake a held marker: subscribers would delete it.
        if was_unresolved && self.barriers.holds(&key) {
            self.unresolved.insert(key);
        }
    }

    pub(super) fn queue_entry(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        if let Some(key) = entry.key() {
            self.deletes.cancel(key);
            self.mark_busy(key.clone());
        }
        self.submit(inventory, entry);
    }

    /// Queues a delete if the catalog has the key.
    pub(super) fn queue_delete(&mut self, inventory: &Inventory, key: ObjectKey) {
        self.end_debounce(&key);
        self.mismatches.clear(&key);
        let is_idle = !self.busy.contains(&key);
        if inventory.holds(&key) {
            if is_idle && !self.hold_delete(&key, usize::MAX) {
                self.queue_entry(inventory, CatalogEntry::Delete(key));
            }
        } else if is_idle && !self.complete && self.previous.holds(&key) && self.hold_delete(&key, usize::MAX) {
            // `Complete` is this key's delete, so it waits in its place.
            self.unresolved.insert(key);
        } else {
            self.unresolved.remove(&key);
        }
    }

    /// Queues the entry for an object that this node wrote itself. Returns the number of queued entries.
    pub fn announce(&mut self, put: Put) -> usize {
        if self.busy.contains(&put.key) {
            self.withdrawals.discard(&put.key);
            self.deletes.cancel(&put.key);
        }
        self.mark_busy(put.key.clone());
        self.waiting.push_back(CatalogEntry::Put(put));
        self.waiting.len()
    }

    /// Queues the mark of a version that is about to move, unless its key is busy or has another version. Returns the number
    /// of queued entries.
    pub fn release(&mut self, inventory: &Inventory, put: &Put) -> Option<usize> {
        if !self.complete || self.busy.contains(&put.key) || !inventory.has_put(put) {
            return None;
        }
        self.mark_busy(put.key.clone());
        self.rechecking.insert(put.key.clone());
        self.waiting.push_back(crate::moves::mark(put.key.clone()));
        Some(self.waiting.len())
    }

    /// Takes the entries for the next operation, if any. Must not be called while an earlier operation is being stored.
    pub fn take(&mut self) -> Option<Catalog> {
        if !self.complete && self.listed && self.unresolved.is_empty() && self.sweeps.allows_complete() {
            self.complete = true;
            self.waiting.push_back(CatalogEntry::Complete);
        }
        Catalog::take(&mut self.waiting)
    }

    /// Applies entries that have become durable. Returns whether they include [`CatalogEntry::Complete`].
    pub fn on_committed(&mut self, inventory: &mut Inventory, entries: &[CatalogEntry]) -> bool {
        for entry in entries {
            // A table's listing may have passed a new key. It must still find one that was logged before.
            let is_new = entry.key().is_some_and(|key| !inventory.holds(key));
            inventory.apply(entry);
            if self.withdrawals.confirm(entry) {
                continue;
            }
            if let Some(key) = entry.key() {
                if is_new {
                    self.barriers.on_logged(inventory, key);
                    self.sweeps.on_logged(inventory, key);
                }
                self.mark_idle(key);
                self.unresolved.remove(key);
                if matches!(entry, CatalogEntry::Put(_)) && self.previous.holds(key) {
                    // Otherwise a new epoch would hold every object twice.
                    self.previous.apply(&CatalogEntry::Delete(key.clone()));
                }
                self.flush_hint(key);
                self.review(inventory, key, true);
                {
                    self.unreported.on_logged(key);
                    self.catch_up_logged(key);
                }
            }
        }
        let complete = entries.contains(&CatalogEntry::Complete);
        if complete {
            let previous = std::mem::take(&mut self.previous);
            self.previous_failure = self.previous_failure.take().or(previous.index_failure());
        }
        complete
    }
}
