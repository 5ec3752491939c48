//! Tells each part of the plan when a key's change begins, advances or ends.

use rhio_core::id::BlobHash;

use super::TransferPlan;
use super::object::{Certainty, Change, ChangeKind};
use super::rollbacks::Rollbacks;
use crate::ObjectVersion;

/// The slots that one step of a pass reads.
const PASS_LEN: usize = 1024;

impl TransferPlan {
    /// Visits the slots with a change or a task.
    pub(super) fn for_each_busy(&mut self, mut visit: impl FnMut(&mut Self, usize)) {
        let mut from = 0;
        loop {
            let slots: Vec<_> = self.objects.busy().iter_from(from).take(PASS_LEN).collect();
            let Some(last) = slots.last() else { return };
            from = last + 1;
            for slot in slots {
                self.objects.trim();
                visit(self, slot);
            }
        }
    }

    /// Adds a change to a key that has none.
    pub(super) fn add_change(&mut self, slot: usize, mut change: Change) {
        self.order.add(&self.objects, slot, &mut change, self.now);
        self.commits.add(&mut self.objects, &mut self.queues, &self.catalog, slot, &change);
        self.screening.add(slot, &mut change);
        if change.version().is_some_and(|wanted| self.is_overwrite(slot, wanted)) {
            self.count_overwrite(slot, self.now);
            if change.version().is_some_and(|wanted| self.is_reverted(slot, wanted)) {
                self.overwrite_guard.add_rollback(slot);
            }
        }
        self.withdrawals.add(&self.objects, slot, &change);
        self.delete_guard.add(&change);
        self.objects.set_change(slot, change);
        self.queues.enqueue(&self.objects, slot);
        self.pair(slot);
        self.find_renames_for(slot);
    }

    /// An earlier version of a key has arrived, so only the entries after that one are outstanding.
    pub(super) fn advance_change(&mut self, slot: usize) {
        self.commits.advance(&mut self.objects, &mut self.queues, slot);
        self.objects.advance(slot);
        self.order.advance(&mut self.objects, slot);
    }

    /// Removes a key's change without settling its entry.
    pub(super) fn clear_change(&mut self, slot: usize) -> Option<Change> {
        self.objects.change(slot)?;
        self.clear_refusal(slot);
        let change = self.objects.take_change(slot)?;
        self.queues.remove(slot, &change);
        self.order.remove(&self.objects, slot, &change);
        self.commits.remove(&mut self.objects, &mut self.queues, slot, &change);
        self.screening.remove(slot, &change);
        self.overwrite_guard.remove(slot);
        self.withdrawals.remove(&mut self.objects, &mut self.queues, slot, &change);
        self.delete_guard.remove(slot, &change);
        if let Some(version) = change.version() {
            self.unpair(slot, &version.hash());
        }
        Some(change)
    }

    /// Removes and returns a change that was applied or superseded, and settles its entry.
    pub(super) fn settle_change(&mut self, slot: usize) -> Option<Change> {
        let change = self.clear_change(slot)?;
        self.catalog.settle_change(&change);
        Some(change)
    }

    /// Requeues a lost copy. `may_exist` means that another object may have the key, so the write needs a HEAD first.
    pub(super) fn requeue_lost(&mut self, slot: usize, may_exist: bool) {
        let Some((key, object)) = self.objects.get(slot) else { return };
        let stored = object.stored.clone();
        let entry = object.entry.filter(|_| object.epoch == self.catalog.epoch());
        self.losses.add(key, entry.is_some());
        if may_exist {
            self.objects.set_certainty(slot, Certainty::MaybeChanged);
        } else {
            self.objects.set_absent(slot);
        }
        // A key from an older epoch is either repeated later or was deleted by the author.
        if let Some((version, entry)) = stored.zip(entry) {
            self.catalog.unsettle(entry);
            self.add_change(slot, Change::new(entry, ChangeKind::Put(version)));
        }
        self.objects.prune(slot);
    }

    pub(super) fn clear_refusal(&mut self, slot: usize) {
        self.refusals.remove(&mut self.objects, &mut self.queues, slot);
    }

    pub(super) fn is_overwrite(&self, slot: usize, wanted: &ObjectVersion) -> bool {
        self.objects.object(slot).is_some_and(|object| self.overwrite_guard.is_overwrite(object, wanted))
    }

    /// `None` if rollbacks are not held.
    pub(super) fn rollbacks(&self) -> Option<Rollbacks<'_>> {
        self.holds_rollbacks.then_some(Rollbacks { objects: &self.objects, kept: &self.kept })
    }

    fn is_reverted(&self, slot: usize, wanted: &ObjectVersion) -> bool {
        self.rollbacks().zip(self.objects.key(slot)).is_some_and(|(signs, key)| signs.is_reverted(key, wanted))
    }

    pub(super) fn count_overwrite(&mut self, slot: usize, now_ms: u64) {
        self.overwrite_guard.add(slot, self.stored_objects(), self.delete_guard.signed_at(), now_ms);
    }

    /// Leaves a slot's delete out of the count for a mass delete.
    pub(super) fn confirm_delete(&mut self, slot: usize) {
        if let Some(delete) = self.objects.change_mut(slot) {
            self.delete_guard.confirm(slot, delete);
        }
    }

    pub(super) fn pair(&mut self, slot: usize) {
        self.renames.pair(&mut self.objects, &mut self.queues, self.order.markers(), slot);
    }

    pub(super) fn unpair(&mut self, slot: usize, content: &BlobHash) {
        if self.renames.unpair(&mut self.objects, &mut self.queues, slot, content) {
            self.find_renames(content);
        }
    }

    /// Repeats [`find_renames`](Self::find_renames) for every pending delete.
    pub(super) fn find_all_renames(&mut self) {
        if !self.delete_guard.has_unconfirmed() {
            return;
        }
        self.for_each_busy(|plan, slot| {
            if plan.objects.change(slot).is_some_and(Change::is_delete) {
                plan.find_renames_for(slot);
            }
        });
    }

    /// Repeats [`find_renames`](Self::find_renames) for the content that a slot has, and for the content that it is to get.
    pub(super) fn find_renames_for(&mut self, slot: usize) {
        let Some(object) = self.objects.object(slot) else { return };
        let wanted = object.change().and_then(Change::version);
        let hashes = [object.counted(), wanted].map(|version| version.map(ObjectVersion::hash));
        hashes.iter().flatten().for_each(|hash| self.find_renames(hash));
    }

    /// Tells the guard which of the deletes of this content are renames.
    fn find_renames(&mut self, hash: &BlobHash) {
        if !self.delete_guard.has_unconfirmed() || self.catalog.is_replaying() {
            return;
        }
        for (slot, is_renamed) in self.renames.classify(&self.objects, self.catalog.epoch(), hash) {
            self.delete_guard.set_renamed(slot, is_renamed);
        }
    }
}
