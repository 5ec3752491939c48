//! Issues the tasks that are due, and records how they end.

use rhio_core::object::ObjectKey;

use super::queue::{Queue, Queues};
use super::state::{Certainty, Change, ChangeKind};
use super::task::{Outcome, Task};
use super::{MAX_LARGE_TRANSFERS, TransferPlan, backoff_ms};

/// The delay of a postponed task.
const POSTPONE_MS: u64 = 2_000;

impl TransferPlan {
    /// Issues the next task that is due: first attempts before retries, each in log order. Objects of up to 64 KiB
    /// go before larger ones.
    pub fn next(&mut self, now_ms: u64) -> Option<Task> {
        if self.replaying || self.index.is_failed() {
            return None;
        }
        self.release_overwrites(now_ms);
        self.release_markers(now_ms);
        if let Some(slot) = self.next_prefetch() {
            return self.issue(slot);
        }
        loop {
            let slot = self.next_queued(now_ms)?;
            if !self.park_if_waiting(slot, now_ms) {
                return self.issue(slot);
            }
        }
    }

    /// Takes a change out of its queue if it has to wait for something else. Returns whether it does.
    fn park_if_waiting(&mut self, slot: usize, now_ms: u64) -> bool {
        self.hold(slot) || self.hold_overwrite(slot, now_ms) || self.block(slot) || self.await_commit(slot)
    }

    fn next_queued(&mut self, now_ms: u64) -> Option<usize> {
        let removes = self.deletes_held().is_none() && self.quiet_until().is_none_or(|until| until <= now_ms);
        let Queues { tiny, small, large, removals } = &mut self.queues;
        [&mut *tiny, small, large, removals].into_iter().for_each(|queue| queue.wake(now_ms));
        let large = (self.large < MAX_LARGE_TRANSFERS).then_some(&*large);
        let removals = removes.then_some(&*removals);
        let first = |of: fn(&Queue) -> Option<_>| {
            let put = of(tiny).or_else(|| of(small).into_iter().chain(large.and_then(of)).min());
            put.into_iter().chain(removals.and_then(of)).min()
        };
        first(Queue::fresh).or_else(|| first(Queue::retry)).map(|(_, slot)| slot)
    }

    /// When [`TransferPlan::next`] may next return a task; 0 means now. `None` if that takes a new entry, a task's end
    /// or a confirmation.
    pub fn next_due(&self) -> Option<u64> {
        if self.replaying || self.index.is_failed() {
            return None;
        }
        let large = self.queues.large.due().filter(|_| self.large < MAX_LARGE_TRANSFERS);
        let removals = self.queues.removals.due().filter(|_| self.deletes_held().is_none());
        let removals = removals.map(|due| due.max(self.quiet_until().unwrap_or(0)));
        let puts = [self.queues.tiny.due(), self.queues.small.due(), large];
        puts.into_iter().chain([removals, self.markers_due(), self.overwrites_due()]).flatten().min()
    }

    /// Whether a task in flight is still needed. A superseded task should be cancelled, but its end must still be
    /// reported.
    pub fn is_current(&self, key: &ObjectKey, entry: u64) -> bool {
        let object = self.objects.slot(key).and_then(|slot| self.objects.get(slot));
        let in_flight = object.and_then(|(_, object)| object.in_flight());
        in_flight.is_some_and(|in_flight| in_flight.entry == entry && in_flight.is_current)
    }

    /// Records the outcome of a task that did not fail. A superseded task releases its key and settles no entry.
    pub fn settle(&mut self, key: &ObjectKey, entry: u64, outcome: Outcome, now_ms: u64) {
        let Some((slot, in_flight)) = self.take_current(key, entry, outcome == Outcome::Done) else { return };
        self.mark_seen(slot);
        self.clear_refusal(slot, outcome == Outcome::Done);
        match outcome {
            Outcome::Done => self.overwrites.apply(slot),
            Outcome::Kept => self.overwrites.remove(slot),
        }
        let is_moved = self.renames.moved.contains(&slot);
        match (in_flight.version, outcome) {
            (Some(stored), Outcome::Done) => self.set_stored(slot, Some(stored), Certainty::Certain),
            // The key no longer holds a copy of the author's object.
            (_, Outcome::Kept) | (None, Outcome::Done) => self.set_stored(slot, None, Certainty::Certain),
        }
        if outcome == Outcome::Kept && self.change(slot).is_some_and(Change::is_put) {
            let failures = self.change(slot).map_or(0, |change| change.failures);
            let due = now_ms.saturating_add(backoff_ms(failures));
            self.retry(slot, due, |change| (change.conflict, change.failures) = (true, failures.saturating_add(1)));
            self.conflicts.insert(slot);
        } else if self.was_rewritten(slot) {
            self.advance(slot);
            self.retry(slot, 0, |_| ());
        } else if self.settle_change(slot).is_some_and(|change| change.is_delete() && !change.confirmed && !is_moved) {
            self.recent_deletes.add();
        }
        self.find_moved_for(slot);
        self.prune_horizon(slot);
        self.prune(slot);
        if let Some((entry, put)) = self.withdrawals.take_successor(key) {
            self.receive_put(entry, &put);
        }
    }

    /// Whether the author rewrote the identical object while its transfer was in flight.
    fn was_rewritten(&self, slot: usize) -> bool {
        let Some((_, object)) = self.objects.get(slot) else { return false };
        match object.change().map(|change| &change.kind) {
            Some(ChangeKind::Put(wanted)) => object.stored.as_ref().is_some_and(|stored| stored != wanted),
            _ => false,
        }
    }

    /// Records a failed task. It is retried with backoff unless it was superseded.
    pub fn fail(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot, false);
        let failures = self.change(slot).map_or(0, |change| change.failures);
        let due = now_ms.saturating_add(backoff_ms(failures));
        self.retry(slot, due, |change| change.failures = failures.saturating_add(1));
        self.prune(slot);
    }

    /// Requeues a task that could not run yet, with a short delay and without counting a failure.
    pub fn postpone(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot, false);
        self.retry(slot, now_ms.saturating_add(POSTPONE_MS), |_| {});
        self.prune(slot);
    }
}

impl TransferPlan {
    /// Like [`next`](Self::next), for only the first attempts of tiny objects.
    pub fn next_tiny(&mut self, now_ms: u64) -> Option<Task> {
        if self.replaying || self.index.is_failed() {
            return None;
        }
        loop {
            let (_, slot) = self.queues.tiny.fresh()?;
            if !self.park_if_waiting(slot, now_ms) {
                return self.issue(slot);
            }
        }
    }

    /// The task of a new put, ahead of the queue. `None` if it has started, has failed before, or has to wait for another.
    pub fn expedite(&mut self, key: &ObjectKey) -> Option<Task> {
        let slot = self.objects.slot(key).filter(|_| !self.replaying)?;
        let (_, object) = self.objects.get(slot).filter(|(_, object)| object.in_flight().is_none())?;
        let is_ready = |change: &Change| change.is_put() && !change.tried && !change.is_parked();
        if !object.change().is_some_and(is_ready) || self.overwrites.has(slot) || self.hold(slot) || self.block(slot) {
            return None;
        }
        self.issue(slot)
    }
}
