//! Compacts a catalog: writes an inventory as a new epoch, without a listing and without a copy of it.
//!
//! A subscriber may lack any of the objects, so commit markers follow all data. The other objects are in key order, which
//! keeps the receipt for a prefix small.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Bound;

use super::{COMPACTION_SLACK, Inventory};
use crate::log::catalog::{Catalog, CatalogEntry, MAX_ENTRIES, Unread};
use crate::log::total::Total;
use crate::object::ObjectKey;
use crate::objects::ObjectVersion;
use crate::objects::markers::{self, CommitMarkers};

impl Inventory {
    /// Whether this epoch is complete and [worth replacing](Self::worth_new_epoch). `slack` overrides the number of
    /// obsolete entries that any log may have.
    pub fn needs_compaction(&self, logged: &Total, slack: Option<u64>) -> bool {
        self.complete && self.excess_entries(logged) > slack.unwrap_or(COMPACTION_SLACK)
    }

    fn current_entry(&self, key: ObjectKey) -> Option<CatalogEntry> {
        if let Some(known) = self.get(&key) {
            return Some(CatalogEntry::Put(known.put(key)));
        }
        let unread = self.unread.get(&key)?;
        Some(CatalogEntry::Unread(Unread::new(key, unread.size, &unread.reason)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Unreadable,
    Objects,
    Markers,
    Done,
}

/// The entries that a compacted epoch begins with. No entry may be applied to the inventory until the last is taken.
#[derive(Debug)]
pub struct Snapshot {
    phase: Phase,
    /// The last key that was visited in this phase.
    cursor: Option<ObjectKey>,
    markers: CommitMarkers,
    /// The markers among the visited keys.
    held: VecDeque<ObjectKey>,
    end: Vec<CatalogEntry>,
    queue: VecDeque<CatalogEntry>,
}

impl Snapshot {
    /// A snapshot that ends with [`CatalogEntry::Complete`].
    pub fn new(markers: CommitMarkers) -> Self {
        Self::between(markers, None, vec![CatalogEntry::Complete])
    }

    /// A snapshot between the given entries, for a catalog with [scope marks](crate::log::catalog::scope).
    pub fn between(markers: CommitMarkers, begin: Option<CatalogEntry>, end: Vec<CatalogEntry>) -> Self {
        let queue = begin.into_iter().collect();
        Self { phase: Phase::Unreadable, cursor: None, markers, held: VecDeque::new(), end, queue }
    }

    /// The entries of the next operation; `None` after the last.
    pub fn take(&mut self, inventory: &Inventory) -> Option<Catalog> {
        while self.queue.len() < MAX_ENTRIES && self.phase != Phase::Done {
            match self.next_key(inventory) {
                Some(key) if self.phase != Phase::Markers && self.markers.contains(key.as_str()) => {
                    self.held.push_back(key);
                }
                Some(key) => self.queue.extend(inventory.current_entry(key)),
                None => self.end_phase(inventory),
            }
        }
        Catalog::take(&mut self.queue)
    }

    /// Whether all entries have been taken.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done && self.queue.is_empty()
    }

    fn next_key(&mut self, inventory: &Inventory) -> Option<ObjectKey> {
        let cursor = self.cursor.as_ref();
        let next = match self.phase {
            Phase::Unreadable => {
                let rest = (cursor.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
                inventory.unread.range::<ObjectKey, _>(rest).next().map(|(key, _)| key.clone())
            }
            Phase::Objects => {
                let rest = inventory.objects.iter_from_key(cursor.map_or("", ObjectKey::as_str));
                rest.map(|(key, _)| key).find(|key| Some(*key) != cursor).cloned()
            }
            Phase::Markers | Phase::Done => return self.held.pop_front(),
        };
        self.cursor.clone_from(&next);
        next
    }

    fn end_phase(&mut self, inventory: &Inventory) {
        self.phase = match self.phase {
            Phase::Unreadable => Phase::Objects,
            Phase::Objects => {
                // A table's markers are data for the tables around it, so inner tables go first.
                self.held.make_contiguous().sort_by_cached_key(|key| {
                    let modified = inventory.get(key).map_or(u64::MAX, ObjectVersion::modified);
                    (Reverse(markers::table(key.as_str()).len()), markers::rank(key.as_str()), modified)
                });
                Phase::Markers
            }
            Phase::Markers | Phase::Done => {
                self.queue.extend(std::mem::take(&mut self.end));
                Phase::Done
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::LogId;
    use crate::log::catalog::tests::{put_entry, signer};
    use crate::log::writer::Writer;

    fn unread(name: &str) -> CatalogEntry {
        CatalogEntry::Unread(Unread::new(ObjectKey::new(name).unwrap(), 7, "archived"))
    }

    fn inventory(entries: &[CatalogEntry]) -> Inventory {
        let mut inventory = Inventory::new();
        entries.iter().chain(&[CatalogEntry::Complete]).for_each(|entry| inventory.apply(entry));
        inventory
    }

    /// Returns the new epoch's entries and totals.
    fn compact(inventory: &mut Inventory, mut snapshot: Snapshot) -> (Vec<CatalogEntry>, Total) {
        let mut writer = Writer::new(signer(), LogId::from_bytes([1; 32]), None, Total::default());
        let mut logged = Vec::new();
        while !snapshot.is_done() {
            writer.stage(snapshot.take(inventory).unwrap(), 0);
            let operation = writer.appended().unwrap();
            inventory.renumber(&operation, 1);
            logged.extend_from_slice(operation.entries());
        }
        (logged, writer.total())
    }

    #[test]
    fn markers_follow_all_data_in_their_order() {
        let expected = [
            unread("t/ice"),
            put_entry("t/inner/part"),
            put_entry("t/part"),
            put_entry("t/inner/_SUCCESS"),
            put_entry("t/_delta_log/9.json"),
            unread("t/_delta_log/10.json"),
            put_entry("t/_delta_log/10.checkpoint.parquet"),
            put_entry("t/_delta_log/_last_checkpoint"),
        ];
        let mut inventory = inventory(&expected.iter().rev().cloned().collect::<Vec<_>>());
        let (mut logged, _) = compact(&mut inventory, Snapshot::new(CommitMarkers::standard()));
        assert_eq!(logged.pop(), Some(CatalogEntry::Complete));
        assert_eq!(logged, expected);
    }

    #[test]
    fn a_compacted_catalog_is_renumbered_and_needs_no_compaction() {
        let puts: Vec<_> = (0..2_500).map(|number| put_entry(&format!("put-{number:04}"))).collect();
        let unreadable: Vec<_> = (0..3_000).map(|number| unread(&format!("unread-{number:04}"))).collect();
        let deleted = |number| CatalogEntry::Delete(ObjectKey::new(format!("gone-{number}")).unwrap());
        let end: Vec<_> = (0..6_000).map(deleted).collect();
        let mut inventory = inventory(&[&puts[..], &puts[..], &unreadable[..]].concat());
        assert!(inventory.needs_compaction(&Total { items: 11_001, bytes: 0 }, Some(0)));

        let (logged, total) = compact(&mut inventory, Snapshot::between(CommitMarkers::default(), None, end.clone()));
        assert_eq!(logged, [&unreadable[..], &puts[..], &end[..]].concat());
        assert!(!inventory.needs_compaction(&total, Some(0)));
        assert_eq!(inventory.current_entries(), [std::ops::Range { start: 3_000, end: 5_500 }]);
        assert_eq!(inventory.entry(puts[7].key().unwrap()), Some(3_007));
    }
}
