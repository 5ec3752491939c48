//! Keeps a table's deletes out of the log until the commits written before them are in it.
//!
//! A listing may pass the commit log just before a compaction, and then miss the vacuumed files. So only a listing that
//! starts after a delete was confirmed shows the commits before it. Deletes go in batches: the table is listed, and the
//! batch is logged once the commits in that listing are. Later commits do not delay it. In nested tables, a delete passes
//! each one from the inside out.
//!
//! A commit may wait for a `_SUCCESS` in its table, so the deletes that such a marker waits for are not buffered.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::object::ObjectKey;

use super::awaited::Awaited;
use super::known_tables::KnownTables;
use crate::markers;
use crate::publisher::scan::request::ScannedObject;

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
pub(super) struct BufferedDeletes {
    known: KnownTables,
    tables: BTreeMap<Box<str>, Table>,
    /// Deletes that have passed a table, each with the length of its name.
    released: BTreeMap<ObjectKey, usize>,
}

impl BufferedDeletes {
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && self.released.is_empty()
    }

    /// Records that the table of this commit exists.
    pub fn record_table(&mut self, commit: &ObjectKey) {
        self.known.insert(markers::table(commit.as_str()));
    }

    /// Forgets the tables in which a complete listing of the bucket found no commit.
    pub fn prune_tables(&mut self) {
        self.known.prune();
    }

    /// The innermost table of a key whose name is shorter than `passed` bytes.
    pub fn next_table<'a>(&self, key: &'a ObjectKey, passed: usize) -> Option<&'a str> {
        markers::folders(key.as_str()).find(|folder| folder.len() < passed && self.known.contains(folder))
    }

    /// Buffers a delete for a table's next batch. Returns whether the table now needs a listing.
    pub fn buffer(&mut self, table: &str, key: ObjectKey) -> bool {
        let needs_listing = !self.tables.contains_key(table);
        self.tables.entry(table.into()).or_default().next.insert(key);
        needs_listing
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

    pub fn awaited_commit(&mut self, key: &ObjectKey) -> Option<&mut Awaited> {
        self.batch(markers::table(key.as_str()))?.commits.get_mut(key)
    }

    /// Stops waiting for a commit. Returns whether a batch did.
    pub fn dismiss_commit(&mut self, key: &ObjectKey, is_gone: bool) -> bool {
        let Some(batch) = self.batch(markers::table(key.as_str())) else { return false };
        let was_awaited = batch.commits.remove(key).is_some();
        batch.is_stale |= was_awaited && is_gone;
        was_awaited
    }

    pub fn end_listing(&mut self, table: &str) {
        if let Some(batch) = self.batch(table) {
            batch.is_listed = true;
        }
    }

    /// Ends a table's batch, if it waits for nothing. Returns whether the table then needs another listing.
    pub fn release(&mut self, name: &str) -> bool {
        let Some(table) = self.tables.get_mut(name) else { return false };
        let is_done = |batch: &mut Batch| batch.is_listed && batch.commits.is_empty();
        let Some(batch) = table.batch.take_if(is_done) else { return false };
        if batch.is_stale {
            table.next.extend(batch.keys);
        } else {
            self.released.extend(batch.keys.into_iter().map(|key| (key, name.len())));
        }
        let needs_listing = !table.next.is_empty();
        if !needs_listing {
            self.tables.remove(name);
        }
        needs_listing
    }

    /// Pops a delete that has passed a table, with the length of that table's name.
    pub fn pop_released(&mut self) -> Option<(ObjectKey, usize)> {
        self.released.pop_first()
    }

    /// Drops a key's delete. Returns whether one was buffered.
    pub fn cancel(&mut self, key: &ObjectKey) -> bool {
        !self.is_empty() && (self.released.remove(key).is_some() || self.remove(key, key.as_str()))
    }

    /// Releases a delete that the `_SUCCESS` of `folder` waits for, unless a table inside that folder buffers it.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{key, seen};

    const COMMIT: &str = "t/_delta_log/1.json";

    /// A delete whose table's listing has found a commit that the log lacks.
    fn listed() -> BufferedDeletes {
        let mut deletes = BufferedDeletes::default();
        assert!(deletes.buffer("t/", key("t/old")));
        deletes.begin_batch("t/");
        deletes.await_commit(&seen(COMMIT, 1));
        deletes.end_listing("t/");
        deletes
    }

    #[test]
    fn delete_follows_the_listed_commits() {
        let mut deletes = listed();
        assert!(!deletes.release("t/"));
        assert_eq!(deletes.pop_released(), None);
        assert!(deletes.dismiss_commit(&key(COMMIT), false));
        assert!(!deletes.release("t/"));
        assert_eq!(deletes.pop_released(), Some((key("t/old"), "t/".len())));
        assert!(deletes.is_empty());
    }

    #[test]
    fn vanished_commit_calls_for_another_listing() {
        let mut deletes = listed();
        deletes.dismiss_commit(&key(COMMIT), true);
        assert!(deletes.release("t/"));
        assert_eq!(deletes.pop_released(), None);
    }

    #[test]
    fn nested_tables_are_passed_from_the_inside_out() {
        let mut deletes = BufferedDeletes::default();
        deletes.record_table(&key(COMMIT));
        deletes.record_table(&key("t/inner/_delta_log/1.json"));
        let old = key("t/inner/part/old");
        assert_eq!(deletes.next_table(&old, usize::MAX), Some("t/inner/"));
        assert_eq!(deletes.next_table(&old, "t/inner/".len()), Some("t/"));
        assert_eq!(deletes.next_table(&old, "t/".len()), None);
    }
}
