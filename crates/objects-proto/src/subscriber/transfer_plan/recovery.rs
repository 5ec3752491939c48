//! Carries a plan over to the next epoch, process or connection.

use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::backlog::Backlog;
use super::kept::KeptObjects;
use super::object::{Certainty, Change, ChangeKind};
use super::objects::Objects;
use super::saved::{SavedParts, SavedPlan};
use super::{TransferPlan, losses};

impl TransferPlan {
    /// Starts a new epoch, keeping the known copies and dropping the pending changes. Keys that the new snapshot omits
    /// count as deleted when it ends.
    ///
    /// A resync in progress continues. So do tasks in flight; the new epoch's entries decide whether they stay current.
    #[must_use]
    pub fn next_epoch(mut plan: Self) -> Self {
        plan.start();
        plan.delete_guard.end_epoch(plan.stored_objects());
        plan.for_each_busy(|plan, slot| {
            plan.clear_change(slot);
            plan.objects.prune(slot);
        });
        plan.catalog.begin_epoch();
        plan.order.begin_epoch(&plan.index, &mut plan.objects);
        plan.commits.begin_epoch(&plan.index);
        plan.objects.begin_epoch(plan.catalog.epoch());
        plan.selection.begin_epoch();
        plan.losses.begin_epoch();
        plan.withdrawals.begin_epoch();
        plan
    }

    /// Restores checkpointed progress and starts a replay. Must be called before any entry is received. No task is
    /// issued until [`TransferPlan::start`].
    pub fn restore(&mut self, progress: Progress) {
        self.catalog.restore(progress);
    }

    /// Takes a checkpoint's selection. Returns `false` if it cannot be read, so that its progress means nothing.
    pub(crate) fn restore_selection(&mut self, encoded: &[u8], stored: Progress) -> bool {
        self.selection.restore(encoded, stored)
    }

    /// Takes a checkpoint's groups.
    pub(crate) fn restore_losses(&mut self, groups: &Ranges) {
        self.losses.restore(groups);
        self.distrust_lost();
    }

    /// The groups that a checkpoint has to record. None once every key is repeated or omitted.
    pub(crate) fn lost_groups(&self) -> Ranges {
        if self.catalog.covers_older_keys() { Ranges::default() } else { self.losses.older().clone() }
    }

    /// Marks the unrepeated copies of the lost groups as uncertain.
    fn distrust_lost(&mut self) {
        let groups = self.lost_groups();
        let current = self.catalog.epoch();
        // The first epoch has no older rows. Nor has a plan that is yet to take over its saved index.
        if groups.is_empty() || current == 0 {
            return;
        }
        let is_lost = |key: &ObjectKey, epoch: u32| epoch != current && groups.contains(losses::group(key));
        self.objects.distrust(is_lost);
        self.selection.distrust(is_lost);
    }

    /// Whether it has received entries, or found unselected copies, that the restored checkpoint lacks.
    pub(in crate::subscriber) fn is_past_restored(&self) -> bool {
        self.catalog.is_past_restored() || self.selection.is_past_restored()
    }

    /// Ends the replay. Entries received from now on are new.
    pub fn start(&mut self) {
        let is_truncated = self.catalog.is_truncated();
        if !is_truncated {
            self.skip_applied_withdrawals();
        }
        self.catalog.end_replay();
        self.order.end_replay();
        self.selection.end_replay();
        // An entry may count as settled only because a lost one superseded it.
        if is_truncated {
            self.objects.drop_presumptions(self.catalog.epoch());
        }
        self.objects.end_replay();
        self.find_all_renames();
    }

    /// At the end of a replay, drops the deletes of markers that were written again. A snapshot's deletes share one entry,
    /// so the checkpoint can have a marker's new version as settled and its delete as outstanding.
    fn skip_applied_withdrawals(&mut self) {
        let settled = self.withdrawals.successors().filter(|(entry, _)| self.catalog.was_settled(*entry));
        for key in settled.map(|(_, put)| put.key.clone()).collect::<Vec<_>>() {
            if let Some((slot, (entry, put))) = self.objects.slot(&key).zip(self.withdrawals.take_successor(&key)) {
                self.settle_change(slot);
                self.receive_put(entry, &put);
            }
        }
    }

    /// Writes all rows to the index, and returns the rest of the state. No replay may be in progress.
    pub(crate) fn saved(&mut self) -> SavedPlan {
        SavedPlan::from(SavedParts {
            settings: self.selection.settings(),
            catalog: self.catalog.save(),
            objects: self.objects.save(),
            selection: self.selection.save(),
            kept: self.kept.save(),
            lost_groups: self.lost_groups(),
            recent_deletes: self.delete_guard.save(),
            successors: self.withdrawals.successors().cloned().collect(),
        })
    }

    /// Continues a replay at the end of a saved plan. This plan must be empty, in the saved plan's index, and
    /// [restored](Self::restore) with a checkpoint that [confirms](SavedPlan::is_confirmed) it. `None` if its settings
    /// differ.
    pub(crate) fn skip_to(mut self, saved: SavedPlan, now_ms: u64) -> Option<Self> {
        let saved = SavedParts::from(saved);
        if saved.settings != self.selection.settings() {
            return None;
        }
        self.objects = Objects::restore(&self.index, saved.objects);
        self.selection.skip_to(&self.index, saved.selection);
        self.kept = KeptObjects::restore(&self.index, saved.kept);
        self.catalog.skip_to(saved.catalog);
        self.delete_guard.begin_restore(saved.recent_deletes);
        self.now = now_ms;
        self.losses.extend(&saved.lost_groups);
        self.distrust_lost();
        self.for_each_busy(Self::restore_work);
        for (entry, put) in saved.successors {
            self.receive_put(entry, &put);
        }
        self.catalog.settle_snapshot_if_applied();
        self.delete_guard.end_restore(self.lag().removals > 0, now_ms);
        Some(self)
    }

    fn restore_work(&mut self, slot: usize) {
        match self.objects.take_saved_change(slot) {
            Some(change) if self.catalog.was_settled(change.entry) => self.presume_applied(slot, change),
            Some(change) => self.restore_change(slot, change),
            None => {}
        }
        self.objects.prune(slot);
    }

    /// The change was applied after the plan was saved, or a later entry has superseded it.
    fn presume_applied(&mut self, slot: usize, change: Change) {
        match change.kind {
            ChangeKind::Put(wanted) => self.objects.set_stored(slot, Some(wanted), Certainty::Presumed),
            ChangeKind::Delete => {
                self.objects.presume_gone(slot);
                self.delete_guard.count_applied();
            }
            ChangeKind::Unread(..) => {
                let Some(key) = self.objects.key(slot) else { return };
                self.order.replay_unread(key, change.since);
            }
        }
    }

    /// Adds a change as a first attempt. The process that saved the plan, or another, may have made one since.
    fn restore_change(&mut self, slot: usize, saved: Change) {
        let Some(key) = self.objects.key(slot) else { return };
        let position = self.order.restored_position(key, &saved);
        let Change { entry, since, implied, is_held, kind, .. } = saved;
        if implied {
            self.catalog.add_implied_delete();
        }
        self.objects.assume_attempted(slot, &kind);
        self.add_change(slot, Change { since, position, implied, ..Change::new(entry, kind) });
        if is_held {
            self.overwrite_guard.inherit(slot);
        }
    }

    /// Prepares the plan for the next connection, in place of a replay of the stored log.
    ///
    /// Resets what a replay would not restore: tasks in flight, backoffs, refusals, confirmations, timeouts and a resync
    /// in progress. The caller must have stopped all tasks, and must not report their ends.
    pub fn resume(&mut self, now_ms: u64) {
        self.catalog.resume();
        self.now = now_ms;
        self.resync = None;
        self.backlog = Backlog::default();
        self.missed.forget_backlog();
        self.refusals.clear();
        self.objects.clear_conflicts();
        // Deletes and custom markers wait for the entries that the next provider has.
        self.delete_guard.restart_burst(self.lag().removals > 0, now_ms);
        self.order.restart_timeouts(now_ms);
        let mut aborted = Vec::new();
        self.for_each_busy(|plan, slot| aborted.extend(plan.abort_task(slot).then_some(slot)));
        self.for_each_busy(|plan, slot| {
            if plan.objects.change(slot).is_some_and(|change| change.tried || change.failures > 0) {
                plan.queues.requeue(&mut plan.objects, slot);
            }
            if let Some(kind) = plan.objects.change(slot).map(|change| change.kind.clone()) {
                plan.objects.assume_attempted(slot, &kind);
            }
            plan.reset_delete(slot);
            plan.objects.prune(slot);
        });
        // An interrupted copy needs its source again.
        aborted.into_iter().for_each(|slot| self.pair(slot));
        self.find_all_renames();
    }

    /// Whether a `_SUCCESS` may have been deleted and written again. A process that starts from an earlier checkpoint
    /// deletes it once more, which no other replayed entry does to a key's latest version.
    pub(in crate::subscriber) fn has_withdrawn_marker(&self) -> bool {
        self.withdrawals.has_ended()
    }

    /// Ends a key's task with an unknown outcome. Returns whether it had one.
    fn abort_task(&mut self, slot: usize) -> bool {
        let task = self.objects.get(slot).and_then(|(key, object)| Some((object.in_flight()?.entry, key.clone())));
        let Some((entry, key)) = task else { return false };
        self.take_current(&key, entry, false);
        self.queues.requeue(&mut self.objects, slot);
        true
    }

    /// Discards a delete's confirmation, and lets it wait for a copy again.
    fn reset_delete(&mut self, slot: usize) {
        let is_rewritten = self.objects.key(slot).is_some_and(|key| self.withdrawals.has_successor(key));
        let Some(change) = self.objects.change_mut(slot).filter(|change| change.is_delete()) else { return };
        change.was_paired = change.is_gated;
        // The delete of a marker that returns is no part of a mass delete.
        if !is_rewritten {
            self.delete_guard.unconfirm(change);
        }
    }
}
