//! Issues the tasks that are due, and records how they end.

use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::object::{Admission, Certainty, Change, InFlight, Object, Wait};
use super::refusals::RefusedTask;
use super::task::{Outcome, Refusal, Task};
use crate::ObjectVersion;

/// The delay of a postponed task.
const POSTPONE_MS: u64 = 2_000;

impl TransferPlan {
    /// Issues the next task that is due: first attempts before retries, each in log order. Objects of up to 64 KiB
    /// go before larger ones.
    pub fn next(&mut self, now_ms: u64) -> Option<Task> {
        if !self.may_issue() {
            return None;
        }
        if self.overwrites_due().is_some_and(|due| due <= now_ms) {
            self.overwrite_guard.release(&mut self.objects, &mut self.queues);
        }
        self.release_markers(now_ms);
        if let Some(slot) = self.order.next_prefetch(&self.objects) {
            return self.issue(slot);
        }
        loop {
            let may_remove = self.deletes_start().is_some_and(|start| start <= now_ms);
            let slot = self.queues.next(now_ms, may_remove)?;
            if !self.park_if_waiting(slot, now_ms) {
                return self.issue(slot);
            }
        }
    }

    /// Like [`next`](Self::next), for only the first attempts of tiny objects.
    pub fn next_tiny(&mut self, now_ms: u64) -> Option<Task> {
        if !self.may_issue() {
            return None;
        }
        loop {
            let slot = self.queues.first_tiny()?;
            if !self.park_if_waiting(slot, now_ms) {
                return self.issue(slot);
            }
        }
    }

    /// The task of a new put, ahead of the queue. `None` if it has started, has failed before, or has to wait for another.
    pub fn expedite(&mut self, key: &ObjectKey) -> Option<Task> {
        let slot = self.objects.slot(key).filter(|_| !self.catalog.is_replaying())?;
        let object = self.objects.object(slot).filter(|object| object.in_flight().is_none())?;
        let is_ready = |change: &Change| change.is_put() && !change.tried && !change.is_parked();
        if !object.change().is_some_and(is_ready)
            || self.overwrite_guard.has(slot)
            || self.await_admission(slot)
            || self.await_withdrawal(slot)
        {
            return None;
        }
        self.issue(slot)
    }

    /// When [`TransferPlan::next`] may next return a task; 0 means now. `None` if that takes a new entry, a task's end
    /// or a confirmation.
    pub fn next_due(&self) -> Option<u64> {
        if !self.may_issue() {
            return None;
        }
        let removals = self.queues.removals_due().and_then(|due| Some(due.max(self.deletes_start()?)));
        let markers = self.order.due(&self.objects, &self.queues, self.backlog);
        [self.queues.puts_due(), removals, markers, self.overwrites_due()].into_iter().flatten().min()
    }

    fn may_issue(&self) -> bool {
        !self.catalog.is_replaying() && !self.index.is_failed()
    }

    fn deletes_start(&self) -> Option<u64> {
        self.delete_guard.start(self.stored_objects(), self.backlog)
    }

    fn overwrites_due(&self) -> Option<u64> {
        self.overwrite_guard.due(self.stored_objects(), self.backlog)
    }

    fn release_markers(&mut self, now_ms: u64) {
        while let Some((position, slot)) = self.order.take_unplaced(self.backlog, now_ms) {
            self.commits.wake_deletes(&mut self.objects, &mut self.queues, position..=position);
            self.order.place(&mut self.objects, slot, self.catalog.received());
        }
        self.order.release(&mut self.objects, &mut self.queues);
    }

    /// Takes a change out of its queue if it has to wait for something else. Returns whether it does.
    fn park_if_waiting(&mut self, slot: usize, now_ms: u64) -> bool {
        self.await_admission(slot)
            || self.await_overwrites(slot, now_ms)
            || self.await_withdrawal(slot)
            || self.await_commit(slot)
    }

    fn await_admission(&mut self, slot: usize) -> bool {
        self.objects.change(slot).is_some_and(|change| change.admission != Admission::Granted) && self.hold(slot)
    }

    fn await_overwrites(&mut self, slot: usize, now_ms: u64) -> bool {
        self.overwrite_guard.hold(slot, self.stored_objects(), self.backlog, now_ms) && self.hold(slot)
    }

    fn hold(&mut self, slot: usize) -> bool {
        // It cannot be the trial for other refused objects.
        self.clear_refusal(slot);
        let is_parked = self.queues.park(&mut self.objects, slot, Wait::Hold);
        self.order.track(&mut self.objects, slot);
        is_parked
    }

    fn await_withdrawal(&mut self, slot: usize) -> bool {
        let is_parked = self.withdrawals.block(&mut self.objects, &mut self.queues, slot);
        if is_parked {
            self.order.track(&mut self.objects, slot);
        }
        is_parked
    }

    fn await_commit(&mut self, slot: usize) -> bool {
        let Some(position) = self.commits.awaited(&self.objects, slot, || self.refusals.is_full()) else {
            return false;
        };
        // It cannot be the trial for other refused objects.
        self.clear_refusal(slot);
        self.commits.park(&mut self.objects, &mut self.queues, slot, position)
    }

    /// Creates the task for a key's change and marks it as in flight. `None` if the index has failed.
    fn issue(&mut self, slot: usize) -> Option<Task> {
        let (key, object) = self.objects.get(slot)?;
        let task = object.task(key)?;
        let change = object.change()?;
        let version = change.version().cloned();
        self.queues.remove(slot, change);
        self.objects.mark_uncertain(slot, version.clone());
        self.order.track(&mut self.objects, slot);
        let in_flight = self.objects.begin_task(slot, task.entry(), version)?;
        self.queues.begin_task(in_flight);
        (!self.index.is_failed()).then_some(task)
    }

    /// Whether a task in flight is still needed. A superseded task should be cancelled, but its end must still be
    /// reported.
    pub fn is_current(&self, key: &ObjectKey, entry: u64) -> bool {
        let in_flight = self.objects.slot(key).and_then(|slot| self.objects.in_flight(slot));
        in_flight.is_some_and(|in_flight| in_flight.entry == entry && in_flight.is_current)
    }

    /// Whether the task of this key may write. `None` for all but a marker that was issued ahead of its data, so that its
    /// content is downloaded before it is replaced again. If this turns `None` while the task waits, it must not write.
    pub fn is_released(&mut self, key: &ObjectKey) -> Option<bool> {
        self.order.is_released(&self.objects, &self.queues, key)
    }

    /// Records the outcome of a task that did not fail. A superseded task releases its key and settles no entry.
    pub fn settle(&mut self, key: &ObjectKey, entry: u64, outcome: Outcome, now_ms: u64) {
        let Some((slot, in_flight)) = self.take_current(key, entry, outcome == Outcome::Done) else { return };
        if let Some(resync) = &mut self.resync {
            resync.mark_intact(slot);
        }
        match outcome {
            Outcome::Done => {
                self.refusals.retry_group_of(&mut self.objects, &mut self.queues, slot);
                self.overwrite_guard.apply(slot);
            }
            Outcome::Kept => {
                self.clear_refusal(slot);
                self.overwrite_guard.remove(slot);
            }
        }
        let is_renamed = self.delete_guard.is_renamed(slot);
        match (in_flight.version, outcome) {
            (Some(stored), Outcome::Done) => self.objects.set_stored(slot, Some(stored), Certainty::Certain),
            // The key no longer holds a copy of the author's object.
            (_, Outcome::Kept) | (None, Outcome::Done) => self.objects.set_absent(slot),
        }
        if outcome == Outcome::Kept && self.objects.change(slot).is_some_and(Change::is_put) {
            self.queues.back_off(&mut self.objects, slot, now_ms, |change| change.conflict = true);
            self.objects.add_conflict(slot);
        } else if self.objects.object(slot).is_some_and(Object::was_rewritten) {
            self.advance_change(slot);
            self.queues.retry(&mut self.objects, slot, 0, |_| ());
        } else if self.settle_change(slot).is_some_and(|change| change.is_unconfirmed_delete() && !is_renamed) {
            self.delete_guard.count_applied();
        }
        self.find_renames_for(slot);
        self.commits.prune_horizon(&self.objects, slot);
        self.objects.prune(slot);
        if let Some((entry, put)) = self.withdrawals.take_successor(key) {
            self.receive_put(entry, &put);
        }
    }

    /// Records a failed task. It is retried with backoff unless it was superseded.
    pub fn fail(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot);
        self.queues.back_off(&mut self.objects, slot, now_ms, |_| ());
        self.objects.prune(slot);
    }

    /// Requeues a task that could not run yet, with a short delay and without counting a failure.
    pub fn postpone(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot);
        self.queues.retry(&mut self.objects, slot, now_ms.saturating_add(POSTPONE_MS), |_| ());
        self.objects.prune(slot);
    }

    /// Records a task that the destination refused for a cause that may affect other objects too.
    pub fn refuse(&mut self, key: &ObjectKey, entry: u64, cause: Refusal, now_ms: u64) {
        // A marker that waits for its data cannot take a turn. Nor can a marker's delete wait for one: it may block the trial.
        if let Some(slot) = self.objects.slot(key)
            && let Some(change) = self.objects.change(slot)
            && (change.is_gated || self.withdrawals.is_withdrawal(&self.objects, slot, change))
        {
            return self.fail(key, entry, now_ms);
        }
        let Some((slot, in_flight)) = self.take_current(key, entry, false) else { return };
        if self.objects.change(slot).is_none() {
            // A new epoch has started and has not repeated the key yet.
            return self.objects.prune(slot);
        }
        let size = in_flight.version.map_or(0, |version| version.size());
        self.refusals.add(&mut self.objects, &mut self.queues, RefusedTask { slot, key, size, cause }, now_ms);
        if cause == Refusal::Full {
            self.commits.wake_deletes(&mut self.objects, &mut self.queues, 0..=u64::MAX);
        }
    }

    /// Requeues a task that has found a copy which the plan does not know, as after its state was lost.
    pub fn report_overwrite(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        if let Some(slot) = self.objects.slot(key)
            && self.objects.change(slot).is_some_and(|change| change.is_put() && !change.confirmed)
            && !self.overwrite_guard.has(slot)
        {
            self.count_overwrite(slot, now_ms);
        }
        self.postpone(key, entry, now_ms);
    }

    /// Removes the task in flight for this key and entry, and returns it with its slot. A superseded one is ended instead.
    /// `is_done`: the task has changed the destination.
    pub(super) fn take_current(&mut self, key: &ObjectKey, entry: u64, is_done: bool) -> Option<(usize, InFlight)> {
        let slot = self.objects.slot(key)?;
        let (in_flight, is_tracked) = self.objects.end_task(slot, entry)?;
        self.queues.end_task(&in_flight);
        self.order.end_prefetch(slot);
        if let Some(stored) = &in_flight.version {
            self.unpair(slot, &stored.hash());
        }
        if in_flight.is_current {
            return Some((slot, in_flight));
        }
        let stored = in_flight.version.filter(|_| is_done);
        if stored.is_some() {
            self.advance_change(slot);
        } else if in_flight.is_deleted {
            self.missed.add(key);
        }
        self.release_key(slot, stored.filter(|_| is_tracked));
        None
    }

    /// Releases the key of a superseded task. `stored` is the version that the task wrote, if that is to be tracked.
    fn release_key(&mut self, slot: usize, stored: Option<ObjectVersion>) {
        let Some(object) = self.objects.object(slot) else { return };
        // If deleted objects are kept, a key of this epoch without a change was deleted by the author and is no longer
        // tracked.
        if self.selection.keeps_deleted() && object.epoch == self.catalog.epoch() && object.change().is_none() {
            self.objects.set_absent(slot);
        } else if stored.is_some() {
            self.objects.set_stored(slot, stored, Certainty::MaybeChanged);
        }
        self.queues.enqueue(&self.objects, slot);
        self.objects.prune(slot);
    }
}
