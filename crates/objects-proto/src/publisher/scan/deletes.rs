//! Keeps a table's deletes out of the log until the commits written before them are in it.
//!
//! A listing may pass the commit log just before a compaction, and then miss the vacuumed files. So only a listing that
//! starts after a delete was confirmed shows the commits before it. Deletes go in batches: the table is listed, and the
//! batch is logged once the commits in that listing are. Later commits do not delay it. In nested tables, a delete passes
//! each one from the inside out.
//!
//! A commit may wait for a `_SUCCESS` in its table, so the deletes that such a marker waits for are not held.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::barriers::Awaited;
use super::known_tables::KnownTables;
use super::{ScanScheduler, ScannedObject};
use crate::markers;
use crate::publisher::inventory::Inventory;

#[derive(Debug, Default)]
struct Batch {
    keys: BTreeSet<ObjectKey>,
    /// The listed commits that are not logged yet.
    commits: BTreeMap<ObjectKey, Awaited>,
    is_listed: bool,
    /// A listed commit was skipped, or deleted before it was read. Another listing must find it or its successor.
    is_stale: bool,
}

#[derive(Debug, Default)]
struct Table {
    /// The keys of the next batch.
    next: BTreeSet<ObjectKey>,
    batch: Option<Batch>,
}

#[derive(Debug, Default)]
pub(super) struct HeldDeletes {
    pub known: KnownTables,
    tables: BTreeMap<Box<str>, Table>,
    /// Deletes that have passed a table, each with the length of its name.
    released: BTreeMap<ObjectKey, usize>,
}

impl HeldDeletes {
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.released.is_empty()
    }

    /// Starts a table's next batch, unless it has one. Its listing must follow.
    pub fn begin_batch(&mut self, table: &str) {
        if let Some(table) = self.tables.get_mut(table).filter(|table| table.batch.is_none()) {
            table.batch = Some(Batch { keys: std::mem::take(&mut table.next), ..Batch::default() });
        }
    }

    /// Whether a batch would wait for this commit, if the log lacks it.
    pub fn needs_commit(&self, key: &ObjectKey) -> bool {
        let batch = self.tables.get(markers::table(key.as_str())).and_then(|table| table.batch.as_ref());
        batch.is_some_and(|batch| !batch.is_listed)
    }

    /// Records a listed commit that the log lacks.
    pub fn await_commit(&mut self, seen: &ScannedObject) {
        if let Some(batch) = self.batch(markers::table(seen.key.as_str())).filter(|batch| !batch.is_listed) {
            batch.commits.insert(seen.key.clone(), Awaited::version(seen));
        }
    }

    /// Records a listed commit that is left to a later listing.
    pub fn skip_commit(&mut self, key: &ObjectKey) {
        if let Some(batch) = self.batch(markers::table(key.as_str())).filter(|batch| !batch.is_listed) {
            batch.is_stale = true;
        }
    }

    pub fn awaited_commits(&self) -> impl Iterator<Item = &ObjectKey> {
        self.tables.values().filter_map(|table| table.batch.as_ref()).flat_map(|batch| batch.commits.keys())
    }

    /// Drops a key's delete. Returns whether one was held.
    pub fn cancel(&mut self, key: &ObjectKey) -> bool {
        !self.is_empty() && (self.released.remove(key).is_some() || self.remove(key, key.as_str()))
    }

    /// Releases a delete that the `_SUCCESS` of `folder` waits for, unless a table inside that folder holds it.
    pub fn expedite(&mut self, key: &ObjectKey, folder: &str) {
        if self.remove(key, folder) {
            self.released.insert(key.clone(), 0);
        }
    }

    /// Removes a delete from the tables that contain `path`. Returns whether one had it.
    fn remove(&mut self, key: &ObjectKey, path: &str) -> bool {
        markers::folders(path).any(|folder| {
            let Some(Table { next, batch }) = self.tables.get_mut(folder) else { return false };
            next.remove(key) || batch.as_mut().is_some_and(|batch| batch.keys.remove(key))
        })
    }

    fn batch(&mut self, table: &str) -> Option<&mut Batch> {
        self.tables.get_mut(table)?.batch.as_mut()
    }
}

impl ScanScheduler {
    /// Records the table of a key, if it is a commit.
    pub(super) fn record_table(&mut self, key: &ObjectKey) {
        if self.barriers.markers.is_commit(key.as_str()) {
            self.deletes.known.insert(markers::table(key.as_str()));
        }
    }

    /// Holds a delete in the innermost table whose name is shorter than `passed` bytes. Returns whether it did.
    pub(super) fn hold_delete(&mut self, key: &ObjectKey, passed: usize) -> bool {
        let is_next = |folder: &&str| folder.len() < passed && self.deletes.known.contains(folder);
        let Some(name) = markers::folders(key.as_str()).find(is_next) else { return false };
        if self.barriers.markers.is_completion(key.as_str()) || self.barriers.awaits_delete(name, key) {
            return false;
        }
        // The commits that it is about to wait for must not wait for it.
        self.waiting.extend(self.barriers.dismiss(key));
        self.dismiss_commit(key, true);
        if !self.deletes.tables.contains_key(name) {
            self.barriers.request_listing(name);
        }
        self.deletes.tables.entry(name.into()).or_default().next.insert(key.clone());
        self.mark_busy(key.clone());
        true
    }

    pub(super) fn end_batch_listing(&mut self, table: &str) {
        if let Some(batch) = self.deletes.batch(table) {
            batch.is_listed = true;
        }
        self.release_batch(table);
    }

    /// Stops waiting for a commit, if the log has the listed version or will not get it.
    pub(super) fn review_commit(&mut self, inventory: &Inventory, key: &ObjectKey) {
        let batch = self.deletes.batch(markers::table(key.as_str()));
        let Some(awaited) = batch.and_then(|batch| batch.commits.get_mut(key)) else { return };
        if awaited.resolve(inventory, key) {
            let is_gone = self.failing.get(key).is_some_and(|failure| failure.vanished.is_some());
            self.dismiss_commit(key, is_gone);
        } else {
            self.hint(key.clone());
        }
    }

    fn dismiss_commit(&mut self, key: &ObjectKey, is_gone: bool) {
        let table = markers::table(key.as_str());
        if let Some(batch) = self.deletes.batch(table)
            && batch.commits.remove(key).is_some()
        {
            batch.is_stale |= is_gone;
            self.release_batch(table);
        }
    }

    /// Ends a table's batch, if it waits for nothing.
    fn release_batch(&mut self, name: &str) {
        let HeldDeletes { tables, released, .. } = &mut self.deletes;
        let Some(table) = tables.get_mut(name) else { return };
        let Some(batch) = table.batch.take_if(|batch| batch.is_listed && batch.commits.is_empty()) else { return };
        if batch.is_stale {
            table.next.extend(batch.keys);
        } else {
            released.extend(batch.keys.into_iter().map(|key| (key, name.len())));
        }
        if table.next.is_empty() {
            tables.remove(name);
        } else {
            self.barriers.request_listing(name);
        }
    }

    /// Passes each released delete to the next table around it, or else to the log.
    pub(super) fn flush_deletes(&mut self, inventory: &Inventory) {
        while let Some((key, passed)) = self.deletes.released.pop_first() {
            if self.hold_delete(&key, passed) {
                continue;
            }
            if inventory.holds(&key) {
                self.submit(inventory, CatalogEntry::Delete(key));
            } else {
                // Only an older epoch has the key, so `Complete` deletes it.
                self.unresolved.remove(&key);
                self.mark_idle(&key);
                self.flush_hint(&key);
                self.review(inventory, &key, false);
            }
        }
    }
}
