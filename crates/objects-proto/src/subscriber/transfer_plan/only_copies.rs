//! Stops tracking a version that the author may have [moved](crate::moves), and thus keeps it from being replaced.
//!
//! The plan tracks a version only as long as the log shows that it has not moved. So a task may discard the
//! [tracked](TransferPlan::tracked) version, and no other. A plan that is lost or behind tracks less, which discards nothing.

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::TransferPlan;
use crate::{ObjectVersion, moves};

impl TransferPlan {
    pub(super) fn is_move_epoch(&self, epoch: u32) -> bool {
        self.scopes.get(&epoch).is_some_and(|scope| moves::is_move_scope(scope))
    }

    /// Forgets the version that this entry supersedes, if that may have moved without a mark in this epoch.
    pub(super) fn forget_if_moved(&mut self, entry: &CatalogEntry) {
        let Some(key) = entry.key().filter(|_| !self.scopes.is_empty()) else { return };
        let Some(slot) = self.objects.slot(key) else { return };
        let Some((_, object)) = self.objects.get(slot) else { return };
        let Some(stored) = &object.stored else { return };
        if !self.is_move_epoch(self.epoch) && !self.is_move_epoch(object.epoch) {
            return;
        }
        let hash = stored.hash();
        // The end of the earlier epoch, with the mark, may be missing.
        let is_inherited = object.epoch != self.epoch;
        let has_moved = match entry {
            CatalogEntry::Put(put) if ObjectVersion::new(put) == *stored => {
                if is_inherited {
                    self.renames.keep(key, &hash);
                }
                false
            }
            // A version that is published again after its mark can still be hit by a late DELETE.
            CatalogEntry::Put(_) | CatalogEntry::Unread(_) => is_inherited || self.renames.kept(key) == Some(hash),
            CatalogEntry::Delete(_) | CatalogEntry::Complete => is_inherited,
        };
        if has_moved {
            self.forget_moved(slot);
        }
    }

    /// Unlike [`Self::forget`], it also disregards what a task in flight stores.
    pub(super) fn forget_moved(&mut self, slot: usize) {
        if self.objects.get(slot).is_some_and(|(_, object)| object.in_flight().is_some()) {
            self.untracked_tasks.insert(slot);
        }
        self.forget(slot);
    }
}

impl TransferPlan {
    /// Whether the author has `move`, or had it in an epoch that the plan knows.
    pub fn has_moves(&self) -> bool {
        self.scopes.values().any(|scope| moves::is_move_scope(scope))
    }

    /// The version that was last stored under this key, unless the author may have moved it.
    pub fn tracked(&self, key: &ObjectKey) -> Option<ObjectVersion> {
        self.objects.view(key)?.value.counted().cloned()
    }
}
