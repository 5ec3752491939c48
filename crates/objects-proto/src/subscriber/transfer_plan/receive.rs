//! Applies catalog entries to the plan.

use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;

use super::backlog::Backlog;
use super::object::{Certainty, Change, ChangeKind};
use super::rollbacks::Rollbacks;
use super::{TransferPlan, only_copies};
use crate::index::KeyCursor;
use crate::{ObjectVersion, moves};

impl TransferPlan {
    /// Receives consecutive entries, starting at index `first`. Entries that were already received are skipped. The
    /// caller must leave no gap.
    pub fn receive(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        self.delete_guard.set_signed_at(now_ms / 1000);
        self.receive_entries(first, entries, now_ms);
    }

    /// Like [`TransferPlan::receive`], with the author's time for the mass delete guard.
    pub(crate) fn receive_operation(&mut self, operation: &Operation, now_ms: u64) {
        self.delete_guard.set_signed_at(operation.signed_at() / 1_000_000);
        self.receive_entries(operation.before().items, operation.entries(), now_ms);
    }

    /// Reports what the received entries lack. Deletes wait for further entries, which may copy their objects.
    pub fn set_backlog(&mut self, backlog: Backlog) {
        self.backlog = backlog;
        self.missed.set_backlog(backlog, self.catalog.received());
    }

    fn receive_entries(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        debug_assert!(first <= self.catalog.received(), "entries are consecutive");
        self.now = now_ms;
        for (index, entry) in (first..).zip(entries) {
            if self.catalog.receive(index) {
                self.receive_entry(index, entry);
            }
        }
    }

    fn receive_entry(&mut self, index: u64, entry: &CatalogEntry) {
        if let Some((superseded, _)) = entry.key().and_then(|key| self.withdrawals.take_successor(key)) {
            self.catalog.settle(superseded);
        }
        if let Some(key) = moves::marked(entry) {
            return self.receive_moved(index, key);
        }
        if let Some(slot) = only_copies::find_moved(&self.objects, &self.catalog, &mut self.kept, entry) {
            self.forget_moved(slot);
        }
        if self.selection.receive(&mut self.objects, &mut self.catalog, index, entry) {
            return;
        }
        match entry {
            CatalogEntry::Put(put) if !self.selection.wants(&put.key) => self.catalog.settle(index),
            CatalogEntry::Put(put) => self.receive_put(index, put),
            CatalogEntry::Delete(key) => self.receive_delete(index, key),
            CatalogEntry::Unread(unread) => match ScopeMark::of(entry) {
                Some(ScopeMark::Begin(scope)) => {
                    self.catalog.set_scope(scope);
                    self.catalog.settle(index);
                }
                Some(ScopeMark::End(scope)) => self.receive_complete(index, Some(scope)),
                None if self.selection.wants(&unread.key) => self.receive_unread(index, unread),
                None => {
                    if let Some(place) = unread.place() {
                        self.catalog.hide(place);
                    }
                    self.catalog.settle(index);
                }
            },
            CatalogEntry::Complete => self.receive_complete(index, None),
        }
    }

    pub(super) fn receive_put(&mut self, index: u64, put: &Put) {
        if let Some(slot) = self.withdrawals.defer(&self.objects, index, put) {
            // The marker returns, so its delete is no part of a mass delete.
            return self.confirm_delete(slot);
        }
        let wanted = ObjectVersion::new(put);
        let shows_rollback =
            |signs: Rollbacks<'_>| signs.is_reverted(&put.key, &wanted) || signs.has_returned(&put.key, &wanted);
        if self.rollbacks().is_some_and(shows_rollback) {
            self.delete_guard.receive_rollback(self.stored_objects(), self.catalog.is_replaying());
            self.kept.forget_delete(&put.key, &wanted);
        }
        let (slot, change) = self.replace_change(&put.key, index, ChangeKind::Put(wanted.clone()));
        let is_marker = self.is_marker(&put.key);
        let Some(object) = self.objects.enter_put(slot, self.catalog.epoch(), index) else { return };
        // During a replay, a presumed state may have been changed by a task from before the restart.
        let certain = object.is_certain(self.catalog.is_replaying());
        let is_like = |stored: &ObjectVersion| stored.is_like(&wanted);
        // An older epoch's checkpoint does not know what was found missing or evicted since.
        let was_pending = self.catalog.may_have_been_pending(index);
        // A new epoch repeats the stored version, which needs no task. An identical rewrite is a new version and gets
        // one, to restore a copy that was deleted locally.
        if certain && !was_pending && object.stored.as_ref() == Some(&wanted) {
            self.catalog.settle(index);
            return self.objects.prune(slot);
        }
        if self.catalog.was_settled(index) {
            if self.is_overwrite(slot, &wanted) {
                self.count_overwrite(slot, self.now);
                self.overwrite_guard.apply(slot);
            }
            self.objects.set_stored(slot, Some(wanted), Certainty::Presumed);
            return self.objects.prune(slot);
        }
        // If an identical copy is known to exist, a task from before the restart cannot have changed it. An entry that only
        // repeats that copy is pending because the copy was lost.
        let is_intact = certain && object.stored.as_ref().is_some_and(|stored| is_like(stored) && *stored != wanted);
        // A transfer in flight that has this content continues. A marker may stand for newer data.
        if object.in_flight().is_some_and(|in_flight| is_marker || !in_flight.version.as_ref().is_some_and(is_like)) {
            self.objects.supersede_task(slot);
        }
        if self.catalog.is_restored() && !is_intact {
            self.objects.mark_uncertain(slot, Some(wanted));
        }
        self.add_change(slot, change);
    }

    /// Ends a key's change, and makes its successor, which takes over what is still outstanding.
    fn replace_change(&mut self, key: &ObjectKey, index: u64, kind: ChangeKind) -> (usize, Change) {
        let epoch = self.catalog.epoch();
        let existing = self.objects.slot(key);
        let is_repeated = existing.and_then(|slot| self.objects.object(slot)).is_some_and(|old| old.epoch == epoch);
        let slot = existing.unwrap_or_else(|| self.objects.insert(key, epoch));
        let mut change = Change::new(index, kind);
        let before = self.settle_change(slot);
        change.tried = change.is_put() && before.as_ref().is_some_and(|before| before.tried);
        let replaced = before.filter(|before| !before.is_delete());
        change.position =
            self.order.position(key, index, replaced.as_ref(), is_repeated && self.catalog.is_replaying());
        if let Some(replaced) = replaced {
            change.since = replaced.since;
            if self.objects.in_flight(slot).is_some_and(|in_flight| in_flight.entry != replaced.entry) {
                change.newer = replaced.newer;
            }
        }
        (slot, change)
    }

    /// Handles an object that the author cannot read. A copy of an earlier version is kept.
    fn receive_unread(&mut self, index: u64, unread: &Unread) {
        if let Some(place) = unread.place()
            && !self.objects.rows().contains(&unread.key)
        {
            self.catalog.hide(place);
            return self.catalog.settle(index);
        }
        let (slot, change) =
            self.replace_change(&unread.key, index, ChangeKind::Unread(unread.size, unread.reason.as_str().into()));
        if self.catalog.is_replaying() && !self.catalog.is_complete() {
            self.objects.assume_copy(slot, &unread.key);
        }
        if self.objects.enter(slot, self.catalog.epoch()).is_none() {
            return;
        }
        if self.catalog.was_settled(index) {
            // A later entry superseded this one.
            self.order.replay_unread(&unread.key, index);
            return self.objects.prune(slot);
        }
        self.objects.supersede_task(slot);
        // An earlier put or delete may be settled only because this entry superseded it, and a loss may precede it.
        if self.catalog.is_replaying() {
            self.objects.mark_uncertain(slot, None);
        }
        self.add_change(slot, change);
    }

    fn receive_delete(&mut self, index: u64, key: &ObjectKey) {
        // A delete that the checkpoint has as outstanding means that its key had a copy.
        if self.catalog.was_pending(index) && self.selection.removes(key) {
            let slot = self.objects.slot_or_insert(key, self.catalog.epoch());
            self.objects.assume_copy(slot, key);
        }
        let Some(slot) = self.objects.slot(key) else { return self.catalog.settle(index) };
        self.record_delete(slot);
        let was_settled = self.catalog.was_settled(index);
        let superseded = self.supersede(slot);
        let mut change = Change::new(index, ChangeKind::Delete);
        change.confirmed = superseded.is_some_and(|old| !old.is_put() && old.confirmed);
        if !self.delete(slot, change, was_settled) {
            self.catalog.settle(index);
        }
    }

    /// Remembers the deleted version, whose return would show a rollback. Moved objects and withdrawn markers return for
    /// other reasons.
    fn record_delete(&mut self, slot: usize) {
        if self.holds_rollbacks
            && !self.selection.keeps_deleted()
            && !self.catalog.has_moves()
            && let Some((key, object)) = self.objects.get(slot)
            && !self.order.markers().is_completion(key.as_str())
            && let Some(stored) = object.counted()
        {
            self.kept.record_delete(key, stored);
        }
    }

    /// The author no longer has the object, and its copy stays whatever `deletes` says.
    fn receive_moved(&mut self, index: u64, key: &ObjectKey) {
        self.selection.unlist_moved(key);
        if let Some(slot) = self.objects.slot(key) {
            self.supersede(slot);
            self.forget_moved(slot);
        }
        self.catalog.settle(index);
    }

    /// Ends the change of a key that has left the catalog, and returns it.
    fn supersede(&mut self, slot: usize) -> Option<Change> {
        // A refused or conflicting put does not count as missed: the delete is not why it failed to arrive.
        let is_blocked = self.objects.change(slot).is_some_and(|change| change.conflict || change.refused.is_some());
        let superseded = self.settle_change(slot);
        if superseded.as_ref().is_some_and(|change| !change.is_delete()) {
            self.commits.skip(&self.objects, slot, self.catalog.received());
        }
        self.objects.enter(slot, self.catalog.epoch());
        if let Some(wanted) = superseded.as_ref().and_then(Change::version).filter(|_| !is_blocked) {
            self.missed.abandon(&mut self.objects, slot, wanted);
        }
        superseded
    }

    fn receive_complete(&mut self, index: u64, scope: Option<&str>) {
        // Only a log's first `Complete` has an effect.
        if self.catalog.is_complete() {
            return self.catalog.settle(index);
        }
        let epoch = self.catalog.epoch();
        let was_settled = self.catalog.was_settled(index);
        self.selection.unlist_omitted(&mut self.objects, &self.catalog, was_settled);
        let mut deletes = 0;
        let mut cursor = KeyCursor::default();
        // The first epoch omits nothing.
        while epoch > 0
            && let Some(omitted) =
                self.objects.rows().select(&mut cursor, |row| self.catalog.omits(&row.key, row.value.epoch))
        {
            for slot in omitted {
                let Some(object) = self.objects.object(slot) else { continue };
                if !moves::is_deleted_by_omission(self.catalog.scope_of(object.epoch), scope) {
                    self.forget_moved(slot);
                    continue;
                }
                self.objects.enter(slot, epoch);
                let change = Change { implied: true, ..Change::new(index, ChangeKind::Delete) };
                deletes += usize::from(self.delete(slot, change, was_settled));
            }
        }
        self.delete_guard.end_snapshot();
        self.catalog.end_snapshot(index, deletes);
    }

    /// The object stays in the bucket, and leaves the plan.
    fn forget(&mut self, slot: usize) {
        if let Some((key, object)) = self.objects.get(slot) {
            if self.order.markers().is_completion(key.as_str()) {
                self.kept.keep_marker(key);
            } else if let Some(stored) = object.counted().filter(|stored| stored.size() > 0) {
                self.kept.keep(key, &stored.hash());
            }
        }
        self.objects.forget(slot);
    }

    /// Unlike [`Self::forget`], it also disregards what a task in flight stores.
    fn forget_moved(&mut self, slot: usize) {
        self.objects.untrack_task(slot);
        self.forget(slot);
    }

    /// Handles an explicit or implied delete. Returns whether it needs a task.
    fn delete(&mut self, slot: usize, change: Change, was_settled: bool) -> bool {
        if self.selection.keeps_deleted() {
            self.forget(slot);
            return false;
        }
        let Some(object) = self.objects.object(slot) else { return false };
        let in_flight = object.in_flight();
        if object.stored.is_none() && (in_flight.is_none() || self.objects.has_untracked_task(slot)) {
            self.objects.set_absent(slot);
            self.objects.prune(slot);
            return false;
        }
        if was_settled {
            self.objects.presume_gone(slot);
            self.delete_guard.receive_applied();
            return false;
        }
        if in_flight.is_some_and(|in_flight| in_flight.version.is_some()) {
            self.objects.supersede_task(slot);
        }
        if self.catalog.is_restored() {
            self.objects.mark_uncertain(slot, None);
        }
        self.delete_guard.receive(self.stored_objects(), self.catalog.is_replaying(), self.now);
        self.add_change(slot, change);
        true
    }
}
