//! Removes a folder's deleted `_SUCCESS` before anything else in that folder changes.
//!
//! A new version of the marker does not supersede that delete: it is received once the delete is settled. So the checkpoint
//! has both as outstanding, and a replay restores the order.

use std::collections::BTreeMap;

use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::state::{Change, Object};
use crate::index::Set;
use crate::markers;

#[derive(Debug, Default)]
pub struct Withdrawals {
    /// By the folder of each marker that is to be removed: the slots that wait for it. A slot may have another change by now.
    blocked: BTreeMap<Box<str>, Set<usize>>,
    /// The next version of such a marker, with its entry.
    successors: BTreeMap<ObjectKey, (u64, Put)>,
    /// One has ended since this epoch was started or loaded.
    pub has_ended: bool,
}

impl Withdrawals {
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

impl TransferPlan {
    /// The folder whose marker this change removes.
    pub(super) fn withdrawn_folder(&self, slot: usize, change: &Change) -> Option<&str> {
        let key = self.objects.get(slot)?.0.as_str();
        (change.is_delete() && self.order.markers.is_completion(key)).then(|| markers::split(key).0)
    }

    pub(super) fn begin_withdrawal(&mut self, slot: usize, change: &Change) {
        if let Some(folder) = self.withdrawn_folder(slot, change).map(Box::from) {
            self.withdrawals.blocked.entry(folder).or_insert_with(|| Set::scratch(&self.index));
        }
    }

    pub(super) fn end_withdrawal(&mut self, slot: usize, change: &Change) {
        let Some(folder) = self.withdrawn_folder(slot, change).map(Box::<str>::from) else { return };
        self.withdrawals.has_ended = true;
        let Some(mut slots) = self.withdrawals.blocked.remove(&folder) else { return };
        while let Some(slot) = slots.pop_first() {
            if let Some(change) =
                self.objects.get_mut(slot).and_then(Object::change_mut).filter(|change| change.is_blocked)
            {
                change.is_blocked = false;
                self.enqueue(slot);
            }
        }
    }

    /// At the end of a replay, drops the deletes of markers that were written again. A snapshot's deletes share one entry,
    /// so the checkpoint can have a marker's new version as settled and its delete as outstanding.
    pub(super) fn skip_applied_withdrawals(&mut self) {
        let settled = self.withdrawals.successors.iter().filter(|(_, (entry, _))| self.was_settled(*entry));
        for key in settled.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            if let Some((slot, (entry, put))) = self.objects.slot(&key).zip(self.withdrawals.take_successor(&key)) {
                self.settle_change(slot);
                self.receive_put(entry, &put);
            }
        }
    }

    /// Takes a change out of its queue, if a marker above it is to be removed. Returns whether it did.
    pub(super) fn block(&mut self, slot: usize) -> bool {
        let blocked = &mut self.withdrawals.blocked;
        let Some((key, _)) = self.objects.get(slot).filter(|_| !blocked.is_empty()) else { return false };
        let own = usize::from(self.order.markers.is_completion(key.as_str()));
        let folder = markers::folders(key.as_str()).skip(own).find(|folder| blocked.contains_key(*folder));
        let Some(slots) = folder.and_then(|folder| blocked.get_mut(folder)) else { return false };
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return false };
        let Some(queue) = self.queues.of(&change.kind) else { return false };
        queue.remove(change.due, (change.entry, slot));
        change.is_blocked = true;
        slots.insert(slot);
        self.track(slot);
        true
    }

    /// Sets a put aside, if its key is a marker that is to be removed. Returns whether it did.
    pub(super) fn defer(&mut self, index: u64, put: &Put) -> bool {
        let slot = self.order.markers.is_completion(put.key.as_str()).then(|| self.objects.slot(&put.key)).flatten();
        let change = slot.and_then(|slot| self.objects.get_mut(slot)).and_then(Object::change_mut);
        let Some(change) = change.filter(|change| change.is_delete()) else { return false };
        // The marker returns, so its delete is no part of a mass delete.
        self.unconfirmed -= usize::from(!std::mem::replace(&mut change.confirmed, true));
        if let Some(slot) = slot {
            self.renames.moved.remove(&slot);
        }
        self.withdrawals.successors.insert(put.key.clone(), (index, put.clone()));
        true
    }
}
