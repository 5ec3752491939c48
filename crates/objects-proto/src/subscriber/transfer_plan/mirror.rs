//! What a subscription with `mirror` needs of its plan: the copies that applications may have changed, and the deletes
//! that only follow from such a change.

use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::state::{Change, Object};
use crate::ObjectVersion;

/// An object that was stored, and that replication has not touched since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettledCopy {
    pub key: ObjectKey,
    pub version: ObjectVersion,
    /// The number of its entry in the current catalog.
    pub entry: u64,
}

impl TransferPlan {
    fn settled(&self, key: &ObjectKey, object: &Object) -> Option<SettledCopy> {
        let is_settled = object.is_idle() && object.is_certain(self.replaying) && object.epoch == self.epoch;
        let version = object.counted().filter(|_| is_settled)?.clone();
        Some(SettledCopy { key: key.clone(), version, entry: object.entry? })
    }

    pub fn settled_copy(&self, key: &ObjectKey) -> Option<SettledCopy> {
        self.objects.view(key).and_then(|row| self.settled(key, &row.value))
    }

    /// The settled copies among the next `max` keys, and the next cursor. The first cursor is 0.
    pub fn settled_copies(&self, from: usize, max: usize) -> (Vec<SettledCopy>, Option<usize>) {
        let mut copies = Vec::new();
        let mut next = None;
        for row in self.objects.scan_slots(from).take(max) {
            copies.extend(self.settled(&row.key, &row.value));
            next = Some(row.slot + 1);
        }
        (copies, next)
    }

    /// The unconfirmed deletes among the next `max` keys with work, each with its entry, and the next cursor.
    pub fn unconfirmed_deletes(&self, from: usize, max: usize) -> (Vec<(ObjectKey, u64)>, Option<usize>) {
        let slots: Vec<usize> = self.busy.iter_from(from).take(max).filter(|_| self.unconfirmed > 0).collect();
        let unconfirmed = |slot: &usize| {
            let row = self.objects.view_slot(*slot)?;
            let change = row.value.change().filter(|change| change.is_delete() && !change.confirmed)?;
            Some((row.key.clone(), change.entry))
        };
        (slots.iter().filter_map(unconfirmed).collect(), slots.last().map(|last| last + 1))
    }

    /// Leaves a delete out of the count for a mass delete, because the bucket has no copy that it would remove.
    pub fn excuse_delete(&mut self, key: &ObjectKey, entry: u64) {
        let Some(slot) = self.objects.slot(key) else { return };
        let is_meant = |change: &Change| change.is_delete() && !change.confirmed && change.entry == entry;
        if self.change(slot).is_some_and(is_meant)
            && let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut)
        {
            change.confirmed = true;
            self.unconfirmed -= 1;
            self.renames.moved.remove(&slot);
        }
    }

    /// Ends the backoff of all transfers, so that conflicts are examined again.
    pub fn retry_conflicts(&mut self) {
        if !self.conflicts.is_empty() {
            self.queues.wake_puts();
        }
    }
}
