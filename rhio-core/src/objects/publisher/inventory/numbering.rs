//! Remembers which catalog entry put each object, so that a wait need not replay the catalog.
//!
//! A wrong number would match the receipt for another object. So numbers are copied from signed operations and never
//! counted: an inventory is not given every entry of a filtered catalog.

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
        for (number, entry) in (operation.before().items..).zip(operation.entries()) {
            if let CatalogEntry::Put(put) = entry
                && let Some(object) = self.objects.slot(&put.key).and_then(|slot| self.objects.get_mut(slot))
                && object.entry != REPEATED
            {
                object.entry = u32::try_from(number).unwrap_or(UNNUMBERED);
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
        (!matches!(object.entry, REPEATED | UNNUMBERED)).then_some(u64::from(object.entry))
    }
}
