//! Removes a folder's deleted `_SUCCESS` before anything else in that folder changes.
//!
//! A new version of the marker does not supersede that delete: it is received once the delete is settled. So the checkpoint
//! has both as outstanding, and a replay restores the order.

use std::collections::BTreeMap;

use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;

use super::object::{Change, Wait};
use super::objects::Objects;
use super::queue::Queues;
use crate::index::{Index, Set};
use crate::markers;
use crate::markers::CommitMarkers;

#[derive(Debug)]
pub struct Withdrawals {
    index: Index,
    markers: CommitMarkers,
    /// By the folder of each marker that is to be removed: the slots that wait for it. A slot may have another change by now.
    blocked: BTreeMap<Box<str>, Set<usize>>,
    /// The next version of such a marker, with its entry.
    successors: BTreeMap<ObjectKey, (u64, Put)>,
    /// One has ended since this epoch was started or loaded.
    has_ended: bool,
}

impl Withdrawals {
    pub fn new(index: &Index, markers: CommitMarkers) -> Self {
        Self { index: index.clone(), markers, blocked: BTreeMap::new(), successors: BTreeMap::new(), has_ended: false }
    }

    /// No change is left.
    pub fn begin_epoch(&mut self) {
        *self = Self::new(&self.index, self.markers.clone());
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The folder whose marker this change removes.
    fn withdrawn_folder<'a>(&self, objects: &'a Objects, slot: usize, change: &Change) -> Option<&'a str> {
        let key = objects.key(slot)?.as_str();
        (change.is_delete() && self.markers.is_completion(key)).then(|| markers::split(key).0)
    }

    pub fn is_withdrawal(&self, objects: &Objects, slot: usize, change: &Change) -> bool {
        self.withdrawn_folder(objects, slot, change).is_some()
    }

    /// Registers a new change, if it removes a marker.
    pub fn add(&mut self, objects: &Objects, slot: usize, change: &Change) {
        if let Some(folder) = self.withdrawn_folder(objects, slot, change) {
            self.blocked.entry(folder.into()).or_insert_with(|| Set::scratch(&self.index));
        }
    }

    /// Requeues what has waited for a change that has ended.
    pub fn remove(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize, change: &Change) {
        let Some(folder) = self.withdrawn_folder(objects, slot, change) else { return };
        self.has_ended = true;
        let Some(mut slots) = self.blocked.remove(folder) else { return };
        while let Some(slot) = slots.pop_first() {
            queues.release(objects, slot, Wait::Withdrawal);
        }
    }

    /// Takes a change out of its queue, if a marker above it is to be removed. Returns whether it did.
    pub fn block(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize) -> bool {
        let Some(key) = objects.key(slot).filter(|_| !self.blocked.is_empty()) else { return false };
        let own = usize::from(self.markers.is_completion(key.as_str()));
        let folder = markers::folders(key.as_str()).skip(own).find(|folder| self.blocked.contains_key(*folder));
        let Some(slots) = folder.and_then(|folder| self.blocked.get_mut(folder)) else { return false };
        let is_parked = queues.park(objects, slot, Wait::Withdrawal);
        slots.extend(is_parked.then_some(slot));
        is_parked
    }

    /// Sets a put aside, if its key is a marker that is to be removed. Returns the slot if it did.
    pub fn defer(&mut self, objects: &Objects, entry: u64, put: &Put) -> Option<usize> {
        let slot = self.markers.is_completion(put.key.as_str()).then(|| objects.slot(&put.key))??;
        objects.change(slot).filter(|change| change.is_delete())?;
        self.successors.insert(put.key.clone(), (entry, put.clone()));
        Some(slot)
    }

    pub fn has_successor(&self, key: &ObjectKey) -> bool {
        self.successors.contains_key(key)
    }

    pub fn successors(&self) -> impl Iterator<Item = &(u64, Put)> {
        self.successors.values()
    }

    pub fn take_successor(&mut self, key: &ObjectKey) -> Option<(u64, Put)> {
        self.successors.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, delete_change, key, put, put_change};
    use super::*;

    /// A pending delete of `a/_SUCCESS`, which has slot 0.
    fn withdrawing() -> (Rows, Withdrawals) {
        let mut rows = Rows::empty();
        let mut withdrawals = Withdrawals::new(&rows.index, CommitMarkers::standard());
        let slot = rows.queue("a/_SUCCESS", delete_change(0));
        withdrawals.add(&rows.objects, slot, &delete_change(0));
        (rows, withdrawals)
    }

    #[test]
    fn a_folder_waits_for_the_delete_of_its_marker() {
        let (mut rows, mut withdrawals) = withdrawing();
        let inside = rows.queue("a/b/part", put_change(1, 1));
        let outside = rows.queue("b/part", put_change(2, 1));
        let blocked = [0, inside, outside].map(|slot| withdrawals.block(&mut rows.objects, &mut rows.queues, slot));
        assert_eq!((blocked, rows.take_due(0)), ([false, true, false], vec![0, outside]));
        withdrawals.remove(&mut rows.objects, &mut rows.queues, 0, &delete_change(0));
        assert_eq!((rows.take_due(0), withdrawals.has_ended()), (vec![inside], true));
    }

    #[test]
    fn only_the_next_version_of_a_withdrawn_marker_is_deferred() {
        let (rows, mut withdrawals) = withdrawing();
        assert_eq!(withdrawals.defer(&rows.objects, 1, &put("b/_SUCCESS", 1)), None);
        assert_eq!(withdrawals.defer(&rows.objects, 2, &put("a/_SUCCESS", 1)), Some(0));
        assert_eq!(withdrawals.take_successor(&key("a/_SUCCESS")), Some((2, put("a/_SUCCESS", 1))));
    }
}
