//! Puts entries into the order in which they are logged.
//!
//! Most entries are ready at once. In a table, a marker waits for its data ([`barriers`]), a delete for the commits before it
//! ([`deletes`]), and a change below a `_SUCCESS` for a check of that marker ([`withdrawals`]). The caller runs the listings
//! and the [checks](Check) that those waits need.

mod awaited;
mod barriers;
mod deletes;
mod known_tables;
pub(super) mod overflow;
mod table_listings;
mod table_sweeps;
mod withdrawals;

use std::collections::VecDeque;

pub(super) use awaited::Check;
use barriers::Barriers;
use deletes::BufferedDeletes;
use overflow::Overflow;
use rhio_core::log::catalog::{Catalog, CatalogEntry};
use rhio_core::object::ObjectKey;
use table_listings::TableListings;
use table_sweeps::{SweptFolder, TableSweeps};
use withdrawals::Withdrawals;

use super::request::{ScanResult, ScannedObject};
use crate::markers::{self, COMPLETION, CommitMarkers};
use crate::publisher::inventory::Inventory;

/// A delete that has passed a table.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PassedDelete {
    /// The next table around that one buffers it now.
    Buffered(ObjectKey),
    /// It has passed all its tables.
    Free(ObjectKey),
}

#[derive(Debug, Default)]
pub(super) struct EntryOrder {
    markers: CommitMarkers,
    /// The entries that wait only to be signed, in log order.
    ready: VecDeque<CatalogEntry>,
    barriers: Barriers,
    deletes: BufferedDeletes,
    withdrawals: Withdrawals,
    listings: TableListings,
    sweeps: TableSweeps,
    /// The new and rewritten markers that the running listing has found during congestion.
    overflow: Overflow,
    /// Those that an ended listing has kept. They are awaited, but not scheduled yet.
    admitted: Vec<ScannedObject>,
}

/// Entries on their way to the log.
impl EntryOrder {
    pub fn set_markers(&mut self, markers: CommitMarkers) {
        self.markers = markers;
    }

    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    pub fn buffered_markers(&self) -> usize {
        self.barriers.len()
    }

    pub fn buffers_marker(&self, key: &ObjectKey) -> bool {
        self.barriers.contains(key)
    }

    /// Queues an entry that waits for nothing.
    pub fn push(&mut self, entry: CatalogEntry) {
        self.ready.push_back(entry);
    }

    /// Queues an entry, or buffers it until what must precede it is queued. `is_complete` describes the epoch.
    #[must_use]
    pub fn submit(&mut self, inventory: &Inventory, entry: CatalogEntry, is_complete: bool) -> Vec<Check> {
        let is_delete = matches!(entry, CatalogEntry::Delete(_));
        if let Some(marker) = entry.key().filter(|key| !is_delete && self.markers.contains(key.as_str())).cloned() {
            return self.buffer_marker(inventory, marker, entry);
        }
        if !is_complete {
            // The end of an epoch's first scan must not overtake an entry.
            self.push(entry);
            return Vec::new();
        }
        self.guard(inventory, entry, usize::MAX)
    }

    fn buffer_marker(&mut self, inventory: &Inventory, key: ObjectKey, entry: CatalogEntry) -> Vec<Check> {
        let checks = if self.withdrawals.is_awaited(&key) { self.withdraw(inventory, &key) } else { Vec::new() };
        let table = markers::table(key.as_str());
        if self.barriers.buffer(key.clone(), entry) {
            self.listings.request(table);
        }
        self.overflow.on_buffered(&key);
        self.release_round(table);
        checks
    }

    /// Drops the buffered entries of a key, because a newer one overtakes them.
    pub fn discard(&mut self, key: &ObjectKey) {
        self.withdrawals.discard(key);
        self.deletes.cancel(key);
    }

    /// Takes the entries for the next operation, if any.
    pub fn take(&mut self) -> Option<Catalog> {
        Catalog::take(&mut self.ready)
    }

    /// A key that the catalog lacked has been logged. A table's listing may have passed it.
    pub fn on_first_logged(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if self.listings.covers(key) {
            self.sweeps.exempt_from_next(inventory, key);
        }
        self.sweeps.exempt_from_started(inventory, key);
    }

    fn release_round(&mut self, table: &str) {
        let Some(released) = self.barriers.release(table) else { return };
        self.ready.extend(released.entries);
        if released.needs_listing {
            self.listings.request(table);
        }
    }

    fn release_batch(&mut self, table: &str) {
        if self.deletes.release(table) {
            self.listings.request(table);
        }
    }
}

/// Deletes, which wait for commits.
impl EntryOrder {
    pub fn is_commit(&self, key: &ObjectKey) -> bool {
        self.markers.is_commit(key.as_str())
    }

    /// Records the table of a key, if it is a commit.
    pub fn record_table(&mut self, key: &ObjectKey) {
        if self.is_commit(key) {
            self.deletes.record_table(key);
        }
    }

    /// Forgets the tables in which a complete listing of the bucket found no commit.
    pub fn prune_tables(&mut self) {
        self.deletes.prune_tables();
    }

    /// Buffers a delete in its innermost table. Returns whether it did.
    pub fn buffer_delete(&mut self, key: &ObjectKey) -> bool {
        self.buffer_delete_outside(key, usize::MAX)
    }

    /// Like [`buffer_delete`](Self::buffer_delete), for the tables whose name is shorter than `passed` bytes.
    fn buffer_delete_outside(&mut self, key: &ObjectKey, passed: usize) -> bool {
        let Some(table) = self.deletes.next_table(key, passed) else { return false };
        if self.markers.is_completion(key.as_str()) || self.barriers.awaits_delete(table, key) {
            return false;
        }
        // The commits that it is about to wait for must not wait for it.
        for awaiting in self.barriers.awaiting(key) {
            if !self.barriers.has_completion(&awaiting) {
                self.barriers.dismiss(&awaiting, key);
                self.release_round(&awaiting);
            }
        }
        self.dismiss_commit(key, true);
        if self.deletes.buffer(table, key.clone()) {
            self.listings.request(table);
        }
        true
    }

    /// Drops a key's delete. Returns whether one was buffered.
    pub fn cancel_delete(&mut self, key: &ObjectKey) -> bool {
        self.deletes.cancel(key)
    }

    pub fn pop_passed_delete(&mut self) -> Option<PassedDelete> {
        let (key, passed) = self.deletes.pop_released()?;
        let is_buffered = self.buffer_delete_outside(&key, passed);
        Some(if is_buffered { PassedDelete::Buffered(key) } else { PassedDelete::Free(key) })
    }

    fn dismiss_commit(&mut self, key: &ObjectKey, is_gone: bool) {
        if self.deletes.dismiss_commit(key, is_gone) {
            self.release_batch(markers::table(key.as_str()));
        }
    }
}

/// Changes below a logged `_SUCCESS`, which wait for a check of it.
impl EntryOrder {
    /// Queues an entry, once the markers above it are checked. Those of folders whose name has at least `checked` bytes
    /// already are.
    fn guard(&mut self, inventory: &Inventory, entry: CatalogEntry, checked: usize) -> Vec<Check> {
        let key = entry.key().filter(|key| !self.markers.is_off() && !self.markers.is_completion(key.as_str()));
        let logged: Vec<_> = key
            .into_iter()
            .flat_map(|key| markers::folders(key.as_str()))
            .filter(|folder| folder.len() < checked)
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(|marker| inventory.get(marker).is_some() && self.markers.contains(marker.as_str()))
            .collect();
        let mut checks = Vec::new();
        for marker in logged {
            if self.barriers.contains(&marker) {
                checks.extend(self.withdraw(inventory, &marker));
            } else if !self.withdrawals.is_withdrawing(&marker) {
                if self.withdrawals.wait(marker.clone(), entry) {
                    checks.push(Check::Hint(marker));
                }
                return checks;
            }
        }
        self.push(entry);
        checks
    }

    /// Whether entries wait for a request for this key.
    pub fn awaits_check(&self, key: &ObjectKey) -> bool {
        self.withdrawals.is_awaited(key)
    }

    /// A request for this key starts.
    pub fn begin_check(&mut self, key: &ObjectKey) {
        self.withdrawals.begin_check(key);
    }

    /// A request that entries [wait for](Self::awaits_check) has ended. With a known mismatch, the mtime is ignored.
    #[must_use]
    pub fn end_check(
        &mut self,
        inventory: &Inventory,
        marker: &ObjectKey,
        result: &ScanResult,
        has_mismatch: bool,
    ) -> Vec<Check> {
        if !withdrawals::is_unchanged(inventory, marker, result, has_mismatch) {
            return self.withdraw(inventory, marker);
        }
        let entries = self.withdrawals.take_covered(marker);
        self.resume(inventory, marker, entries)
    }

    /// Whether a marker's delete is queued, but not durable yet.
    pub fn is_withdrawing(&self, marker: &ObjectKey) -> bool {
        self.withdrawals.is_withdrawing(marker)
    }

    /// An entry is durable. Returns whether it is a withdrawal, which leaves the work on the marker's next version as it is.
    pub fn confirm_withdrawal(&mut self, entry: &CatalogEntry) -> bool {
        self.withdrawals.confirm(entry)
    }

    /// Queues a marker's delete, and then the entries that wait for it.
    fn withdraw(&mut self, inventory: &Inventory, marker: &ObjectKey) -> Vec<Check> {
        if inventory.get(marker).is_some() && self.withdrawals.withdraw(marker) {
            self.push(CatalogEntry::Delete(marker.clone()));
        }
        let entries = self.withdrawals.take_all(marker);
        self.resume(inventory, marker, entries)
    }

    fn resume(&mut self, inventory: &Inventory, marker: &ObjectKey, entries: Vec<CatalogEntry>) -> Vec<Check> {
        let (folder, _) = markers::split(marker.as_str());
        entries.into_iter().flat_map(|entry| self.guard(inventory, entry, folder.len())).collect()
    }
}

/// The listings of tables, which show what markers and deletes wait for.
impl EntryOrder {
    /// Starts the next listing, if one is due and none runs. Returns its prefix.
    pub fn begin_listing(&mut self, inventory: &Inventory, is_complete: bool) -> Option<String> {
        let prefix = self.listings.begin(inventory.len())?;
        for table in self.listings.running() {
            self.deletes.begin_batch(table);
            if self.barriers.begin_round(table, &self.markers, is_complete) {
                self.sweeps.add_folder(table);
            }
        }
        Some(prefix)
    }

    /// The listing has found a key. Returns whether that is in one of its tables.
    pub fn on_listed(&mut self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let is_covered = self.listings.covers(key);
        if is_covered {
            self.sweeps.exempt_from_next(inventory, key);
        }
        is_covered
    }

    /// Whether a listed key is a marker that no round or batch would wait for.
    pub fn is_later_marker(&self, key: &ObjectKey) -> bool {
        self.markers.contains(key.as_str()) && self.barriers.follows_round(key) && !self.deletes.needs_commit(key)
    }

    /// Makes the listed tables wait for a version that the log lacks.
    pub fn await_listed(&mut self, seen: &ScannedObject) {
        if self.is_commit(&seen.key) {
            self.deletes.await_commit(seen);
        }
        self.barriers.await_listed(seen, self.markers.contains(seen.key.as_str()));
    }

    /// Whether a listed key is a marker that, during congestion, must be [offered](Self::offer_marker) instead.
    pub fn needs_admission(&self, key: &ObjectKey) -> bool {
        self.markers.contains(key.as_str()) && !self.overflow.is_exempt(key)
    }

    /// Leaves a marker to the choice at the listing's end. What follows one that is left out must wait for a later listing.
    pub fn offer_marker(&mut self, seen: ScannedObject) {
        let Some(skipped) = self.overflow.offer(seen) else { return };
        if self.is_commit(&skipped) {
            self.deletes.skip_commit(&skipped);
        }
        self.barriers.skip(&skipped);
    }

    pub fn end_listing(&mut self, is_congested: bool) {
        let admitted = self.overflow.take();
        if admitted.is_empty() && !is_congested {
            self.overflow.clear_exemptions();
        }
        for seen in admitted {
            self.await_listed(&seen);
            self.admitted.push(seen);
        }
        self.sweeps.end_listing();
        for table in self.listings.end() {
            self.deletes.end_listing(&table);
            self.release_batch(&table);
            self.barriers.end_listing(&table);
            self.release_round(&table);
        }
    }

    /// The markers that listings have admitted at their end. The caller must schedule them.
    pub fn take_admitted(&mut self) -> Vec<ScannedObject> {
        std::mem::take(&mut self.admitted)
    }

    /// An admitted marker is about to be read. If it is logged, it does not take part in the next choice.
    pub fn exempt_admitted(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if inventory.holds(key) && !self.barriers.contains(key) {
            self.overflow.exempt(inventory.index(), key);
        }
    }

    pub fn can_sweep(&self) -> bool {
        self.sweeps.can_step(|folder| self.barriers.can_await(folder))
    }

    /// Compares up to `max` logged keys with their table's listing. The caller must pass the result to
    /// [`await_delete`](Self::await_delete) and [`end_sweep`](Self::end_sweep).
    pub fn sweep(&mut self, inventory: &Inventory, max: usize) -> Vec<SweptFolder> {
        self.sweeps.step(inventory, max, |folder| self.barriers.can_await(folder))
    }

    /// Makes a folder's `_SUCCESS` wait for the check of a logged key that its listing lacked.
    #[must_use]
    pub fn await_delete(&mut self, folder: &str, key: ObjectKey, is_busy: bool) -> Option<Check> {
        if self.markers.contains(key.as_str()) {
            return None;
        }
        if self.barriers.await_delete(folder, &key, is_busy) {
            self.deletes.expedite(&key, folder);
        }
        Some(Check::Find(key))
    }

    pub fn end_sweep(&mut self, folder: &str) {
        self.barriers.end_sweep(folder);
        self.release_round(folder);
    }

    /// Whether any marker or delete is buffered.
    pub fn has_tables(&self) -> bool {
        self.barriers.has_tables() || !self.deletes.is_empty()
    }

    /// Whether a marker waits for this key.
    pub fn is_awaited_by_marker(&self, key: &ObjectKey) -> bool {
        !self.barriers.awaiting(key).is_empty()
    }

    /// The keys that markers and deletes wait for.
    pub fn awaited_keys(&self) -> Vec<ObjectKey> {
        self.barriers.awaited_keys().chain(self.deletes.awaited_commits()).cloned().collect()
    }

    /// Stops waiting for a key whose work has ended, if the log has the listed version or will not get it. `is_gone` means that
    /// the object was absent when read.
    #[must_use]
    pub fn review(&mut self, inventory: &Inventory, key: &ObjectKey, is_gone: bool) -> Vec<Check> {
        let mut checks = Vec::new();
        if let Some(awaited) = self.deletes.awaited_commit(key) {
            match awaited.review(inventory, key) {
                Some(check) => checks.push(check),
                None => self.dismiss_commit(key, is_gone),
            }
        }
        for table in self.barriers.awaiting(key) {
            let Some(awaited) = self.barriers.awaited(&table, key) else { continue };
            match awaited.review(inventory, key) {
                Some(check) => checks.push(check),
                None => {
                    self.barriers.dismiss(&table, key);
                    self.release_round(&table);
                }
            }
        }
        checks
    }
}

#[cfg(test)]
mod tests;
