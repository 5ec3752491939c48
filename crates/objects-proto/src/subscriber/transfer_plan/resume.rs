//! Prepares a plan for the next connection, in place of a replay of the stored log.

use super::state::{ChangeKind, Object};
use super::{Backlog, TransferPlan};

impl TransferPlan {
    /// Resets what a replay would not restore: tasks in flight, backoffs, refusals, confirmations, timeouts and a resync
    /// in progress. The caller must have stopped all tasks, and must not report their ends.
    pub fn resume(&mut self, now_ms: u64) {
        self.restored = true;
        self.now = now_ms;
        self.check = None;
        self.backlog = Backlog::default();
        self.is_following = None;
        std::mem::take(&mut self.refused).into_values().for_each(|mut group| group.waiting.clear());
        self.conflicts.clear();
        // Deletes and custom markers wait for the entries that the next provider has.
        self.delete_burst = (self.lag.removals > 0).then_some((now_ms, now_ms));
        self.order.restart_timeouts(now_ms);
        let mut aborted = Vec::new();
        self.for_each_busy(|plan, slot| aborted.extend(plan.abort_task(slot).then_some(slot)));
        self.for_each_busy(|plan, slot| {
            if plan.change(slot).is_some_and(|change| change.tried || change.failures > 0) {
                plan.requeue(slot);
            }
            if let Some(kind) = plan.change(slot).map(|change| change.kind.clone()) {
                plan.assume_attempted(slot, &kind);
            }
            plan.reset_delete(slot);
            plan.prune(slot);
        });
        // An interrupted copy needs its source again.
        aborted.into_iter().for_each(|slot| self.pair(slot));
        self.find_all_moved();
    }

    /// Whether a `_SUCCESS` may have been deleted and written again. A process that starts from an earlier checkpoint
    /// deletes it once more, which no other replayed entry does to a key's latest version.
    pub(in crate::subscriber) fn has_withdrawn_marker(&self) -> bool {
        self.withdrawals.has_ended
    }

    /// Ends a key's task with an unknown outcome. Returns whether it had one.
    fn abort_task(&mut self, slot: usize) -> bool {
        let task = self.objects.get(slot).and_then(|(key, object)| Some((object.in_flight()?.entry, key.clone())));
        let Some((entry, key)) = task else { return false };
        self.take_current(&key, entry, false);
        self.requeue(slot);
        true
    }

    /// Queues a change as a first attempt, in log order.
    fn requeue(&mut self, slot: usize) {
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return };
        if let Some(queue) = self.queues.of(&change.kind) {
            queue.remove(change.due, (change.entry, slot));
        }
        change.due = 0;
        change.failures = 0;
        change.tried = false;
        change.conflict = false;
        change.refused = None;
        self.enqueue(slot);
    }

    /// Another process with this node's key may have applied a pending change, and ended before its checkpoint.
    pub(super) fn assume_attempted(&mut self, slot: usize, kind: &ChangeKind) {
        let Some((_, object)) = self.objects.get(slot) else { return };
        let certain = object.stored.as_ref().filter(|_| object.is_certain(false));
        let wanted = match kind {
            ChangeKind::Put(wanted) if !certain.is_some_and(|stored| stored.is_like(wanted)) => Some(wanted.clone()),
            ChangeKind::Delete => None,
            _ => return,
        };
        self.mark_uncertain(slot, wanted);
    }

    /// Discards a delete's confirmation, and lets it wait for a copy again.
    fn reset_delete(&mut self, slot: usize) {
        let is_rewritten = self.objects.get(slot).is_some_and(|(key, _)| self.withdrawals.has_successor(key));
        let change = self.objects.get_mut(slot).and_then(Object::change_mut);
        let Some(change) = change.filter(|change| change.is_delete()) else { return };
        change.was_paired = change.is_gated;
        // The delete of a marker that returns is no part of a mass delete.
        if change.confirmed && !is_rewritten {
            change.confirmed = false;
            self.unconfirmed += 1;
        }
    }
}
