//! The scheduler's handling of entries: it queues them for the log, and applies them once they are durable.

use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::object::ObjectKey;

use super::ScanScheduler;
use super::failures::Failure;
use super::ordering::PassedDelete;
use crate::publisher::inventory::Inventory;

impl ScanScheduler {
    /// An object was read, and is logged unless the log has it.
    pub(super) fn accept(&mut self, inventory: &Inventory, put: Put) {
        let key = put.key.clone();
        let was_unresolved = self.epoch.unresolved().contains(&put.key);
        self.resolve(&key);
        if !inventory.has_put(&put) {
            self.queue_entry(inventory, CatalogEntry::Put(put));
        }
        // `Complete` must not overtake a buffered marker: subscribers would delete it.
        if was_unresolved && self.order.buffers_marker(&key) {
            self.epoch.wait_for(key);
        }
    }

    pub(super) fn queue_entry(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        if let Some(key) = entry.key() {
            self.order.cancel_delete(key);
            self.mark_busy(key.clone());
        }
        self.submit(inventory, entry);
    }

    /// Like [`queue_entry`](Self::queue_entry), but leaves the state of the key as it is.
    pub(super) fn submit(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        let checks = self.order.submit(inventory, entry, self.epoch.is_complete());
        self.schedule(checks);
    }

    /// Queues a delete if the catalog has the key.
    pub(super) fn queue_delete(&mut self, inventory: &Inventory, key: ObjectKey) {
        self.quiet.cancel(&key);
        self.mismatches.clear(&key);
        let is_idle = !self.work.is_busy(&key);
        if inventory.holds(&key) {
            if is_idle && !self.buffer_delete(&key) {
                self.queue_entry(inventory, CatalogEntry::Delete(key));
            }
        } else if is_idle && !self.epoch.is_complete() && self.epoch.previous().holds(&key) && self.buffer_delete(&key)
        {
            // `Complete` is this key's delete, so it waits in its place.
            self.epoch.wait_for(key);
        } else {
            self.epoch.resolve(&key);
        }
    }

    /// Returns whether a table buffers the key's delete.
    fn buffer_delete(&mut self, key: &ObjectKey) -> bool {
        let is_buffered = self.order.buffer_delete(key);
        if is_buffered {
            self.mark_busy(key.clone());
        }
        is_buffered
    }

    /// Queues the deletes that have passed all their tables.
    pub(super) fn flush_deletes(&mut self, inventory: &Inventory) {
        while let Some(passed) = self.order.pop_passed_delete() {
            match passed {
                PassedDelete::Buffered(key) => self.mark_busy(key),
                PassedDelete::Free(key) if inventory.holds(&key) => self.submit(inventory, CatalogEntry::Delete(key)),
                PassedDelete::Free(key) => {
                    // Only an older epoch has the key, so `Complete` deletes it.
                    self.epoch.resolve(&key);
                    self.work.end(&key);
                    self.flush_hint(&key);
                    self.review_if_settled(inventory, &key);
                }
            }
        }
    }

    /// Queues the entry for an object that this node wrote itself. Returns the number of queued entries.
    pub fn announce(&mut self, put: Put) -> usize {
        if self.work.is_busy(&put.key) {
            self.order.discard(&put.key);
        }
        self.mark_busy(put.key.clone());
        self.order.push(CatalogEntry::Put(put));
        self.order.ready()
    }

    /// Queues the mark of a version that is about to move, unless its key is busy or has another version. Returns the number
    /// of queued entries.
    pub fn release(&mut self, inventory: &Inventory, put: &Put) -> Option<usize> {
        if !self.epoch.is_complete() || self.work.is_busy(&put.key) || !inventory.has_put(put) {
            return None;
        }
        self.mark_busy(put.key.clone());
        self.work.begin_recheck(put.key.clone());
        self.order.push(crate::moves::mark(put.key.clone()));
        Some(self.order.ready())
    }

    /// Takes the entries for the next operation, if any. Must not be called while an earlier operation is being stored.
    pub fn take(&mut self) -> Option<Catalog> {
        if !self.sweeps.blocks_complete() && self.epoch.try_complete() {
            self.order.push(CatalogEntry::Complete);
        }
        self.order.take()
    }

    /// Applies entries that have become durable. Returns whether they include [`CatalogEntry::Complete`].
    pub fn on_committed(&mut self, inventory: &mut Inventory, entries: &[CatalogEntry]) -> bool {
        for entry in entries {
            // A table's listing may have passed a new key. It must still find one that was logged before.
            let is_new = entry.key().is_some_and(|key| !inventory.holds(key));
            inventory.apply(entry);
            if self.order.confirm_withdrawal(entry) {
                continue;
            }
            let Some(key) = entry.key() else { continue };
            if is_new {
                self.order.on_first_logged(inventory, key);
            }
            self.work.end(key);
            self.epoch.on_logged(entry);
            self.flush_hint(key);
            self.review(inventory, key);
            self.unreported.on_logged(key);
            if self.catch_up.on_logged(key) {
                self.find(key.clone());
            }
        }
        let complete = entries.contains(&CatalogEntry::Complete);
        if complete {
            self.epoch.forget_previous();
        }
        complete
    }

    /// Tells the markers and deletes that wait for a key that its work has ended.
    fn review(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if self.order.has_tables() {
            let is_gone = self.failures.get(key).is_some_and(Failure::is_vanished);
            let checks = self.order.review(inventory, key, is_gone);
            self.schedule(checks);
        }
    }

    /// Reviews a key, unless it may still get an entry.
    pub(super) fn review_if_settled(&mut self, inventory: &Inventory, key: &ObjectKey) {
        let is_pending = self.is_in_progress(key) || self.failures.get(key).is_some_and(Failure::is_pending);
        if !is_pending {
            self.review(inventory, key);
        }
    }

    /// Reviews all awaited keys, because a listing can dismiss a failed one without a request.
    pub(super) fn review_all(&mut self, inventory: &Inventory) {
        for key in self.order.awaited_keys() {
            self.review_if_settled(inventory, &key);
        }
    }
}
