//! Applies catalog entries to the plan.

use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::Deletes;

use super::state::{Certainty, Change, ChangeKind, Object, unknown_version};
use super::{DELETE_DEBOUNCE_MS, TransferPlan};
use crate::index::KeyCursor;
use crate::{ObjectVersion, moves};

impl TransferPlan {
    /// Receives consecutive entries, starting at index `first`. Entries that were already received are skipped. The
    /// caller must leave no gap.
    pub fn receive(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        self.recent_deletes.signed_at = now_ms / 1000;
        self.receive_entries(first, entries, now_ms);
    }

    /// Like [`TransferPlan::receive`], with the author's time for the mass delete guard.
    pub(crate) fn receive_operation(&mut self, operation: &Operation, now_ms: u64) {
        self.recent_deletes.signed_at = operation.signed_at() / 1_000_000;
        self.receive_entries(operation.before().items, operation.entries(), now_ms);
    }

    fn receive_entries(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        debug_assert!(first <= self.next, "entries are consecutive");
        self.now = now_ms;
        for (index, entry) in (first..).zip(entries) {
            if index < self.next {
                continue;
            }
            self.next = index.saturating_add(1);
            self.progress.receive(self.next);
            if let Some((superseded, _)) = entry.key().and_then(|key| self.withdrawals.take_successor(key)) {
                self.progress.insert(superseded);
            }
            if let Some(key) = moves::marked(entry) {
                self.receive_moved(index, key);
                continue;
            }
            self.forget_if_moved(entry);
            if self.receive_selection(index, entry) {
                continue;
            }
            match entry {
                CatalogEntry::Put(put) if !self.wants(&put.key) => self.progress.insert(index),
                CatalogEntry::Put(put) => self.receive_put(index, put),
                CatalogEntry::Delete(key) => self.receive_delete(index, key, now_ms),
                CatalogEntry::Unread(unread) => match ScopeMark::of(entry) {
                    Some(ScopeMark::Begin(scope)) => {
                        self.scopes.insert(self.epoch, scope.into());
                        self.progress.insert(index);
                    }
                    Some(ScopeMark::End(scope)) => self.receive_complete(index, Some(scope), now_ms),
                    None if self.wants(&unread.key) => self.receive_unread(index, unread),
                    None => {
                        self.hidden.extend(unread.place().map(str::to_owned));
                        self.progress.insert(index);
                    }
                },
                CatalogEntry::Complete => self.receive_complete(index, None, now_ms),
            }
        }
    }

    /// Whether the entry was settled before the restart.
    pub(super) fn was_settled(&self, index: u64) -> bool {
        self.replaying && self.progress.contains(index)
    }

    pub(super) fn receive_put(&mut self, index: u64, put: &Put) {
        if self.defer(index, put) {
            return;
        }
        let wanted = ObjectVersion::new(put);
        let (slot, change) = self.replace_change(&put.key, index, ChangeKind::Put(wanted.clone()));
        let is_marker = self.order.markers.contains(put.key.as_str());
        let was_settled = self.was_settled(index);
        let replaying = self.replaying;
        let epoch = self.epoch;
        // An older epoch's checkpoint does not know what was found missing or evicted since.
        let was_pending = replaying && !was_settled && index < self.restored_end;
        let Some(object) = self.objects.get_mut(slot) else { return };
        object.enter(epoch);
        object.entry = Some(index);
        // During a replay, a presumed state may have been changed by a task from before the restart.
        let certain = object.certainty == Certainty::Certain || (object.certainty == Certainty::Presumed && !replaying);
        let is_like = |stored: &ObjectVersion| stored.is_like(&wanted);
        // A new epoch repeats the stored version, which needs no task. An identical rewrite is a new version and gets
        // one, to restore a copy that was deleted locally.
        if certain && !was_pending && object.stored.as_ref() == Some(&wanted) {
            self.progress.insert(index);
            return self.prune(slot);
        }
        if was_settled {
            self.replay_overwrite(slot, &wanted);
            self.set_stored(slot, Some(wanted), Certainty::Presumed);
            return self.prune(slot);
        }
        // The transfer in flight has this content, so it continues. A marker may stand for newer data.
        if is_marker || !object.in_flight().is_some_and(|in_flight| in_flight.version.as_ref().is_some_and(is_like)) {
            object.supersede_task();
        }
        // If an identical copy is known to exist, a task from before the restart cannot have changed it. An entry that only
        // repeats that copy is pending because the copy was lost.
        let is_intact = certain && object.stored.as_ref().is_some_and(|stored| is_like(stored) && *stored != wanted);
        if self.restored && !is_intact {
            self.mark_uncertain(slot, Some(wanted));
        }
        self.add_change(slot, change);
    }

    /// Ends a key's change, and makes its successor, which takes over what is still outstanding.
    fn replace_change(&mut self, key: &ObjectKey, index: u64, kind: ChangeKind) -> (usize, Change) {
        let known = self.objects.slot(key);
        let is_repeated = known.and_then(|slot| self.objects.get(slot)).is_some_and(|(_, old)| old.epoch == self.epoch);
        let slot = known.unwrap_or_else(|| {
            self.nesting.add(key);
            self.objects.insert(key.clone(), Object::new(self.epoch))
        });
        let mut change = Change::new(index, kind);
        let before = self.settle_change(slot);
        change.tried = change.is_put() && before.as_ref().is_some_and(|before| before.tried);
        let replaced = before.filter(|before| !before.is_delete());
        change.position = self.position(key, index, replaced.as_ref(), is_repeated);
        if let Some(replaced) = replaced {
            let in_flight = self.objects.get(slot).and_then(|(_, object)| object.in_flight());
            change.since = replaced.since;
            if in_flight.is_some_and(|in_flight| in_flight.entry != replaced.entry) {
                change.newer = replaced.newer;
            }
        }
        (slot, change)
    }

    /// Whether the log has had a key above or below this one, as `d` is above `d/e`. That key may have been deleted
    /// since.
    pub fn is_nested(&self, key: &ObjectKey) -> bool {
        self.nesting.may_collide(key, |name| self.objects.contains(name))
    }

    /// Handles an object that the author cannot read. A copy of an earlier version is kept.
    fn receive_unread(&mut self, index: u64, unread: &Unread) {
        if let Some(place) = unread.place()
            && !self.objects.contains(&unread.key)
        {
            self.hidden.insert(place.to_owned());
            return self.progress.insert(index);
        }
        let (slot, change) =
            self.replace_change(&unread.key, index, ChangeKind::Unread(unread.size, unread.reason.as_str().into()));
        if self.replaying && self.complete.is_none() {
            self.assume_copy(slot, &unread.key);
        }
        let was_settled = self.was_settled(index);
        let epoch = self.epoch;
        let Some(object) = self.objects.get_mut(slot) else { return };
        object.enter(epoch);
        if was_settled {
            // A later entry superseded this one.
            self.order.replay_unread(&unread.key, index);
            return self.prune(slot);
        }
        object.supersede_task();
        // An earlier put or delete may be settled only because this entry superseded it, and a loss may precede it.
        if self.replaying {
            self.mark_uncertain(slot, None);
        }
        self.add_change(slot, change);
    }

    /// A replayed key may have a copy from an epoch that was dropped. A delete must remove it.
    fn assume_copy(&mut self, slot: usize, key: &ObjectKey) {
        if self.objects.get(slot).is_some_and(|(_, object)| object.stored.is_none()) {
            self.set_stored(slot, Some(unknown_version(key)), Certainty::MaybeWritten);
        }
    }

    /// Whether the checkpoint has this delete as outstanding, which means that its key had a copy.
    fn was_removing(&self, index: u64, key: &ObjectKey) -> bool {
        self.replaying
            && index < self.exact_end
            && !self.progress.contains(index)
            && self.deletes == Deletes::Follow
            && self.wants(key)
            && (self.selection.selects(key) || self.removes_unselected())
    }

    fn receive_delete(&mut self, index: u64, key: &ObjectKey, now_ms: u64) {
        if self.was_removing(index, key) {
            let slot = self.objects.slot(key).unwrap_or_else(|| {
                self.nesting.add(key);
                self.objects.insert(key.clone(), Object::new(self.epoch))
            });
            self.assume_copy(slot, key);
        }
        let Some(slot) = self.objects.slot(key) else { return self.progress.insert(index) };
        let was_settled = self.was_settled(index);
        let superseded = self.supersede(slot, key);
        let mut change = Change::new(index, ChangeKind::Delete);
        change.confirmed = superseded.is_some_and(|old| !old.is_put() && old.confirmed);
        if !self.delete(slot, change, was_settled, now_ms) {
            self.progress.insert(index);
        }
    }

    /// The author no longer has the object, and its copy stays whatever `deletes` says.
    fn receive_moved(&mut self, index: u64, key: &ObjectKey) {
        self.unlist_moved(key);
        if let Some(slot) = self.objects.slot(key) {
            self.supersede(slot, key);
            self.forget_moved(slot);
        }
        self.progress.insert(index);
    }

    /// Ends the change of a key that has left the catalog, and returns it.
    fn supersede(&mut self, slot: usize, key: &ObjectKey) -> Option<Change> {
        // A refused or conflicting put does not count as missed: the delete is not why it failed to arrive.
        let is_blocked = self.change(slot).is_some_and(|change| change.conflict || change.refused.is_some());
        let superseded = self.settle_change(slot);
        if superseded.as_ref().is_some_and(|change| !change.is_delete()) {
            self.skip_commit(slot);
        }
        if let Some(object) = self.objects.get_mut(slot) {
            object.enter(self.epoch);
            if let Some(Change { kind: ChangeKind::Put(wanted), .. }) = &superseded
                && self.is_following == Some(true)
                && !is_blocked
                && object.counted().is_none_or(|stored| stored.hash() != wanted.hash())
            {
                let has_content = |stored: &ObjectVersion| stored.hash() == wanted.hash();
                match object.in_flight_mut().filter(|in_flight| in_flight.version.as_ref().is_some_and(has_content)) {
                    Some(in_flight) => in_flight.is_deleted = true,
                    None => self.missed.push(key.clone()),
                }
            }
        }
        superseded
    }

    fn receive_complete(&mut self, index: u64, scope: Option<&str>, now_ms: u64) {
        // Only a log's first `Complete` has an effect.
        if self.complete.is_some() {
            return self.progress.insert(index);
        }
        let was_settled = self.was_settled(index);
        self.unlist_omitted(was_settled);
        let mut removals = 0;
        let mut cursor = KeyCursor::default();
        // The first epoch omits nothing.
        while self.epoch > 0
            && let Some(omitted) = self.objects.select(&mut cursor, |row| self.omits(&row.key, row.value.epoch))
        {
            for slot in omitted {
                let Some(object) = self.objects.get_mut(slot) else { continue };
                if !moves::is_deleted_by_omission(self.scopes.get(&object.epoch).map(|its| &**its), scope) {
                    self.forget_moved(slot);
                    continue;
                }
                object.enter(self.epoch);
                let change = Change { implied: true, ..Change::new(index, ChangeKind::Delete) };
                removals += usize::from(self.delete(slot, change, was_settled, now_ms));
            }
        }
        self.complete = Some((index, removals));
        self.recent_deletes.inherits_hold = false;
        if removals == 0 {
            self.progress.insert(index);
        }
    }

    /// Whether a complete epoch implies the delete of a key whose last entry is in `epoch`.
    pub(super) fn omits(&self, key: &ObjectKey, epoch: u32) -> bool {
        epoch != self.epoch && !self.is_hidden(key)
    }

    /// Whether the key is at or below a path that the author cannot inspect.
    pub(super) fn is_hidden(&self, key: &ObjectKey) -> bool {
        let key = key.as_str();
        let mut above = key.match_indices('/').map(|(end, _)| key.get(..end).unwrap_or(key));
        !self.hidden.is_empty() && (self.hidden.contains(key) || above.any(|name| self.hidden.contains(name)))
    }

    /// The object stays in the bucket, and leaves the plan.
    pub(super) fn forget(&mut self, slot: usize) {
        if let Some((key, object)) = self.objects.get(slot) {
            self.nesting.keep(key);
            if self.order.markers.is_completion(key.as_str()) {
                self.renames.keep_marker(key);
            } else if let Some(stored) = object.counted().filter(|stored| stored.size() > 0) {
                self.renames.keep(key, &stored.hash());
            }
        }
        if let Some(object) = self.objects.get_mut(slot) {
            object.supersede_task();
        }
        self.set_stored(slot, None, Certainty::Certain);
        self.prune(slot);
    }

    /// Handles an explicit or implied delete. Returns whether it needs a task.
    fn delete(&mut self, slot: usize, change: Change, was_settled: bool, now_ms: u64) -> bool {
        if self.deletes == Deletes::Keep {
            self.forget(slot);
            return false;
        }
        let Some(object) = self.objects.get_mut(slot) else { return false };
        let in_flight = object.in_flight();
        if object.stored.is_none() && (in_flight.is_none() || self.untracked_tasks.contains(&slot)) {
            self.set_stored(slot, None, Certainty::Certain);
            self.prune(slot);
            return false;
        }
        if was_settled {
            // Only presumed: if a later delete superseded this one, the copy may still exist.
            self.set_certainty(slot, Certainty::PresumedGone);
            self.presumed_gone.insert(slot);
            self.count_delete(true);
            return false;
        }
        if in_flight.is_none_or(|in_flight| in_flight.version.is_some()) {
            object.supersede_task();
        }
        if self.restored {
            self.mark_uncertain(slot, None);
        }
        self.count_delete(false);
        self.delete_burst = match self.delete_burst {
            Some((first, last)) if now_ms < last.saturating_add(DELETE_DEBOUNCE_MS) => Some((first, now_ms)),
            _ => Some((now_ms, now_ms)),
        };
        self.add_change(slot, change);
        true
    }
}
