//! Remembers which catalog entry put each object, so that a wait need not replay the catalog.
//!
//! A wrong number would match the receipt for another object. So numbers are copied from signed operations and never
//! counted: an inventory is not given every entry of a filtered catalog.

use std::ops::Range;

use rhio_core::id::LogId;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;

use super::{Inventory, REPEATED, UNNUMBERED};
use crate::index::LogEnd;

/// The end of a commit in a catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogPosition {
    pub log: LogId,
    /// The number of entries up to here.
    pub entries: u64,
    /// The commit's sequence number in the state stream.
    pub state_seq: u64,
}

impl Inventory {
    /// Numbers the objects of an operation whose entries were just applied. All operations must belong to one log.
    pub fn number(&mut self, operation: &Operation, state_seq: u64) {
        self.set_numbers(operation, state_seq, REPEATED);
    }

    /// Numbers the objects of a durable operation of a [`Snapshot`](super::Snapshot), whose entries are not applied.
    pub fn renumber(&mut self, operation: &Operation, state_seq: u64) {
        if operation.before().items == 0 {
            self.tombstones = 0;
            self.compactions = self.compactions.wrapping_add(1);
            self.objects.begin_epoch(self.compactions);
        }
        let is_end =
            |entry| matches!(ScopeMark::of(entry), Some(ScopeMark::End(_))) || *entry == CatalogEntry::Complete;
        self.is_compacting = !operation.entries().iter().any(is_end);
        let deletes = operation.entries().iter().filter(|entry| matches!(entry, CatalogEntry::Delete(_)));
        self.tombstones += deletes.count() as u64;
        // A snapshot has one entry per key, so none is repeated.
        self.set_numbers(operation, state_seq, 0);
    }

    fn set_numbers(&mut self, operation: &Operation, state_seq: u64, kept_flags: u32) {
        for (number, entry) in (operation.before().items..).zip(operation.entries()) {
            if let CatalogEntry::Put(put) = entry
                && let Some(object) = self.objects.slot(&put.key).and_then(|slot| self.objects.get_mut(slot))
            {
                object.entry = (object.entry & kept_flags) | number.min(UNNUMBERED.into()) as u32;
                object.compactions = self.compactions;
            }
        }
        let log = operation.log();
        let earlier = self.end.filter(|end| end.log == log);
        let commits = earlier.map_or(1, |end| end.commits + u64::from(end.state_seq != state_seq));
        self.end = Some(LogEnd { log, head: Some(operation.head()), total: operation.after(), state_seq, commits });
        self.is_numbered = true;
    }

    /// How far the catalog is applied. `None` unless the last entry was [numbered](Self::number).
    pub fn position(&self) -> Option<CatalogPosition> {
        let end = self.end.filter(|_| self.is_numbered)?;
        Some(CatalogPosition { log: end.log, entries: end.total.items, state_seq: end.state_seq })
    }

    /// The number of the entry that put a readable object. `None` if it is unknown, or if the key's previous entry had
    /// the same size and ETag.
    pub fn entry(&self, key: &ObjectKey) -> Option<u64> {
        let entry = self.objects.view(key)?.value.entry;
        (entry < UNNUMBERED).then_some(u64::from(entry))
    }

    /// Like [`entry`](Self::entry), whatever the key's previous entry was.
    pub fn latest_entry(&self, key: &ObjectKey) -> Option<u64> {
        let entry = self.objects.view(key)?.value.entry & !REPEATED;
        (entry < UNNUMBERED).then_some(u64::from(entry))
    }

    /// The numbers of the entries that put the readable objects, as ascending ranges.
    pub fn current_entries(&self) -> Vec<Range<u64>> {
        self.objects.copy_numbers().iter().collect()
    }
}
