//! Compacts a catalog: writes an inventory as a new epoch, without a listing and without a copy of it.
//!
//! A subscriber may lack any of the objects, so commit markers follow all data. The other objects are in key order, which
//! keeps the receipt for a prefix small.

use std::collections::VecDeque;

use rhio_core::log::catalog::{Catalog, CatalogEntry, MAX_ENTRIES, Unread};
use rhio_core::log::total::Total;
use rhio_core::object::ObjectKey;

use super::{COMPACTION_SLACK, Inventory};
use crate::index::Set;
use crate::markers;
use crate::markers::CommitMarkers;

impl Inventory {
    /// Whether this epoch is complete and [worth replacing](Self::worth_new_epoch). `slack` overrides the number of
    /// obsolete entries that any log may have.
    pub fn needs_compaction(&self, logged: &Total, slack: Option<u64>) -> bool {
        self.complete && self.excess_entries(logged) > slack.unwrap_or(COMPACTION_SLACK)
    }

    fn current_entry(&self, key: ObjectKey) -> Option<CatalogEntry> {
        if let Some(object) = self.objects.view(&key) {
            return Some(CatalogEntry::Put(object.value.known.put(key)));
        }
        let unread = self.unread.view(&key)?;
        Some(CatalogEntry::Unread(Unread::new(key, unread.value.size, &unread.value.reason)))
    }

    /// A table's markers are data for the tables around it, so inner tables go first.
    fn marker_order(&self, key: &ObjectKey) -> Option<MarkerOrder> {
        let readable = self.objects.view(key).map(|row| (row.value.known.modified(), 2 * row.slot));
        let row = readable.or_else(|| self.unread.view(key).map(|row| (u64::MAX, 2 * row.slot + 1)))?;
        let (version, is_checkpoint) = markers::rank(key.as_str());
        let depth = markers::table(key.as_str()).len() as u64;
        Some((u64::MAX - depth, ((version, is_checkpoint.into()), row)))
    }

    fn marker_key(&self, order: MarkerOrder) -> Option<ObjectKey> {
        let (_, (_, (_, number))) = order;
        match number % 2 {
            0 => self.objects.view_slot(number / 2).map(|row| row.key.clone()),
            _ => self.unread.view_slot(number / 2).map(|row| row.key.clone()),
        }
    }
}

/// A marker's inverted table depth, rank and modification time, and then twice its slot, plus 1 if it is unreadable.
type MarkerOrder = (u64, ((u64, u64), (u64, usize)));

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
    /// The markers among the visited keys. Many are kept in the inventory's index.
    held: Option<Set<MarkerOrder>>,
    end: Vec<CatalogEntry>,
    queue: VecDeque<CatalogEntry>,
}

impl Snapshot {
    /// A snapshot that ends with [`CatalogEntry::Complete`].
    pub fn new(markers: CommitMarkers) -> Self {
        Self::between(markers, None, vec![CatalogEntry::Complete])
    }

    /// A snapshot between the given entries, for a catalog with [scope marks](rhio_core::log::catalog::scope).
    pub fn between(markers: CommitMarkers, begin: Option<CatalogEntry>, end: Vec<CatalogEntry>) -> Self {
        let queue = begin.into_iter().collect();
        Self { phase: Phase::Unreadable, cursor: None, markers, held: None, end, queue }
    }

    /// The entries of the next operation; `None` after the last.
    pub fn take(&mut self, inventory: &Inventory) -> Option<Catalog> {
        while self.queue.len() < MAX_ENTRIES && self.phase != Phase::Done {
            match self.next_key(inventory) {
                Some(key) if self.phase != Phase::Markers && self.markers.contains(key.as_str()) => {
                    self.held
                        .get_or_insert_with(|| Set::scratch(&inventory.index))
                        .extend(inventory.marker_order(&key));
                }
                Some(key) => self.queue.extend(inventory.current_entry(key)),
                None => self.end_phase(),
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
            Phase::Unreadable => inventory.unread.scan_after(cursor).next().map(|row| row.key.clone()),
            Phase::Objects => inventory.objects.scan_after(cursor).next().map(|row| row.key.clone()),
            Phase::Markers | Phase::Done => return inventory.marker_key(self.held.as_mut()?.pop_first()?),
        };
        self.cursor.clone_from(&next);
        next
    }

    fn end_phase(&mut self) {
        self.phase = match self.phase {
            Phase::Unreadable => Phase::Objects,
            Phase::Objects => Phase::Markers,
            Phase::Markers | Phase::Done => {
                self.queue.extend(std::mem::take(&mut self.end));
                Phase::Done
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::LogId;
    use rhio_core::log::writer::Writer;

    use super::*;
    use crate::fixtures::{put_entry, signer};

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
