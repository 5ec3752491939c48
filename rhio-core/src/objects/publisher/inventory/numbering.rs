//! Remembers which catalog entry put each object, so that a wait need not replay the catalog.
//!
//! A wrong number would match the receipt for another object. So numbers are copied from signed operations and never
//! counted: an inventory is not given every entry of a filtered catalog.

use std::ops::Range;

use super::{Inventory, REPEATED, UNNUMBERED};
use crate::id::LogId;
use crate::log::catalog::CatalogEntry;
use crate::log::operation::Operation;
use crate::object::ObjectKey;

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
        }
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
            }
        }
        self.position = Some(CatalogPosition { log: operation.log(), entries: operation.after().items, state_seq });
    }

    /// How far the catalog is applied. `None` unless the last entry was [numbered](Self::number).
    pub fn position(&self) -> Option<CatalogPosition> {
        self.position
    }

    /// The number of the entry that put a readable object. `None` if it is unknown, or if the key's previous entry had
    /// the same size and ETag.
    pub fn entry(&self, key: &ObjectKey) -> Option<u64> {
        let (_, object) = self.objects.get(self.objects.slot(key)?)?;
        (object.entry < UNNUMBERED).then_some(u64::from(object.entry))
    }

    /// The numbers of the entries that put the readable objects, as ascending ranges. Visits every object.
    pub fn current_entries(&self) -> Vec<Range<u64>> {
        let logged = self.position.map_or(0, |position| position.entries);
        let mut is_current = vec![false; logged.min(UNNUMBERED.into()) as usize];
        for (_, _, object) in self.objects.iter_from(0) {
            if let Some(flag) = is_current.get_mut((object.entry & !REPEATED) as usize) {
                *flag = true;
            }
        }
        let mut ranges = Vec::new();
        let mut start = 0;
        for run in is_current.chunk_by(|a, b| a == b) {
            let end = start + run.len() as u64;
            if run.first() == Some(&true) {
                ranges.push(start..end);
            }
            start = end;
        }
        ranges
    }
}
