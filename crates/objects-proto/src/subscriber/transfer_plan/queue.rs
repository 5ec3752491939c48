//! The queues that order pending changes and their retries.

use rhio_core::backoff::Backoff;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

use super::object::{Change, ChangeKind, InFlight, Wait};
use super::objects::Objects;
use crate::index::{Index, Set};

/// Puts of up to this many bytes, such as an alarm or an index, start before any larger one.
pub const MAX_TINY_OBJECT_SIZE: u64 = 64 << 10;
/// The backoff after a task's first failure. It doubles with each further failure.
pub const MIN_BACKOFF_MS: u64 = 1_000;
/// The maximum backoff after a failure or a conflict.
pub const MAX_BACKOFF_MS: u64 = 300_000;
/// Maximum transfers in flight of objects larger than [`MAX_SMALL_OBJECT_SIZE`].
pub const MAX_LARGE_TRANSFERS: usize = 24;

/// The retry delay in milliseconds, given the number of earlier failures.
pub fn backoff_ms(failures: u32) -> u64 {
    Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(failures)
}

/// A change's entry index and slot. The slot distinguishes the deletes that one entry implies.
pub type Item = (u64, usize);

/// Items that await their first attempt or a retry.
#[derive(Debug)]
struct Queue {
    fresh: Set<Item>,
    /// Retries whose backoff has expired.
    retry: Set<Item>,
    /// Retries in backoff, by due time.
    later: Set<(u64, Item)>,
}

impl Queue {
    fn new(index: &Index) -> Self {
        Self { fresh: Set::scratch(index), retry: Set::scratch(index), later: Set::scratch(index) }
    }

    fn push(&mut self, item: Item) {
        self.fresh.insert(item);
    }

    fn push_later(&mut self, due: u64, item: Item) {
        self.later.insert((due, item));
    }

    /// Removes an item in any state. `due` must be the time that it was last pushed with.
    fn remove(&mut self, due: u64, item: Item) {
        let _ = self.fresh.remove(&item) || self.retry.remove(&item) || self.later.remove(&(due, item));
    }

    fn wake(&mut self, now: u64) {
        while let Some((due, item)) = self.later.first().filter(|(due, _)| *due <= now) {
            self.later.remove(&(due, item));
            self.retry.insert(item);
        }
    }

    fn fresh(&self) -> Option<Item> {
        self.fresh.first()
    }

    fn retry(&self) -> Option<Item> {
        self.retry.first()
    }

    /// When the next item is due; 0 means now.
    fn due(&self) -> Option<u64> {
        let now = !self.fresh.is_empty() || !self.retry.is_empty();
        if now { Some(0) } else { self.later.first().map(|(due, _)| due) }
    }
}

#[derive(Debug)]
pub struct Queues {
    /// Puts of up to [`MAX_TINY_OBJECT_SIZE`] bytes.
    tiny: Queue,
    /// Larger puts of up to [`MAX_SMALL_OBJECT_SIZE`] bytes.
    small: Queue,
    /// Larger puts.
    large: Queue,
    removals: Queue,
    large_in_flight: usize,
}

impl Queues {
    pub fn new(index: &Index) -> Self {
        Self {
            tiny: Queue::new(index),
            small: Queue::new(index),
            large: Queue::new(index),
            removals: Queue::new(index),
            large_in_flight: 0,
        }
    }

    /// Queues a key's change, unless it is parked or a task is in flight.
    pub fn enqueue(&mut self, objects: &Objects, slot: usize) {
        let idle = objects.object(slot).filter(|object| object.in_flight().is_none());
        if let Some(change) = idle.and_then(|object| object.change()).filter(|change| !change.is_parked())
            && let Some(queue) = self.of(&change.kind)
        {
            queue.push((change.entry, slot));
        }
    }

    pub fn remove(&mut self, slot: usize, change: &Change) {
        if let Some(queue) = self.of(&change.kind) {
            queue.remove(change.due, (change.entry, slot));
        }
    }

    /// Takes a change out of its queue until it is [released](Self::release). Returns whether the slot has one.
    pub fn park(&mut self, objects: &mut Objects, slot: usize, wait: Wait) -> bool {
        let Some(change) = objects.change_mut(slot) else { return false };
        self.remove(slot, change);
        change.set_waiting(wait, true);
        true
    }

    /// Ends this wait of a key's change, if it has that.
    pub fn release(&mut self, objects: &mut Objects, slot: usize, wait: Wait) {
        if objects.change_mut(slot).is_some_and(|change| change.set_waiting(wait, false)) {
            self.enqueue(objects, slot);
        }
    }

    /// Applies `update` to a key's change and schedules its retry.
    pub fn retry(&mut self, objects: &mut Objects, slot: usize, due: u64, update: impl FnOnce(&mut Change)) {
        let Some(change) = objects.change_mut(slot) else { return };
        update(change);
        change.due = due;
        change.tried = true;
        if let Some(queue) = self.of(&change.kind).filter(|_| !change.is_parked()) {
            queue.push_later(due, (change.entry, slot));
        }
    }

    /// Like [`Queues::retry`], after a failure.
    pub fn back_off(&mut self, objects: &mut Objects, slot: usize, now_ms: u64, update: impl FnOnce(&mut Change)) {
        let failures = objects.change(slot).map_or(0, |change| change.failures);
        self.retry(objects, slot, now_ms.saturating_add(backoff_ms(failures)), |change| {
            change.failures = failures.saturating_add(1);
            update(change);
        });
    }

    /// Queues a change as a first attempt, in log order.
    pub fn requeue(&mut self, objects: &mut Objects, slot: usize) {
        let Some(change) = objects.change_mut(slot) else { return };
        self.remove(slot, change);
        change.due = 0;
        change.failures = 0;
        change.tried = false;
        change.conflict = false;
        change.refused = None;
        self.enqueue(objects, slot);
    }

    pub fn begin_task(&mut self, task: &InFlight) {
        self.large_in_flight += usize::from(task.is_large());
    }

    pub fn end_task(&mut self, task: &InFlight) {
        self.large_in_flight -= usize::from(task.is_large());
    }

    /// The slot that is next: first attempts before retries, each in log order, and tiny puts before larger ones. It
    /// stays in its queue.
    pub fn next(&mut self, now_ms: u64, may_remove: bool) -> Option<usize> {
        let Self { tiny, small, large, removals, large_in_flight } = self;
        [&mut *tiny, small, large, removals].into_iter().for_each(|queue| queue.wake(now_ms));
        let large = (*large_in_flight < MAX_LARGE_TRANSFERS).then_some(&*large);
        let removals = may_remove.then_some(&*removals);
        let first = |of: fn(&Queue) -> Option<_>| {
            let put = of(tiny).or_else(|| of(small).into_iter().chain(large.and_then(of)).min());
            put.into_iter().chain(removals.and_then(of)).min()
        };
        first(Queue::fresh).or_else(|| first(Queue::retry)).map(|(_, slot)| slot)
    }

    /// When the next put is due; 0 means now.
    pub fn puts_due(&self) -> Option<u64> {
        let large = self.large.due().filter(|_| self.large_in_flight < MAX_LARGE_TRANSFERS);
        [self.tiny.due(), self.small.due(), large].into_iter().flatten().min()
    }

    /// Ends the backoff of all deletes.
    pub fn wake_removals(&mut self) {
        self.removals.wake(u64::MAX);
    }

    pub fn removals_due(&self) -> Option<u64> {
        self.removals.due()
    }

    /// The slot of the first tiny put that awaits its first attempt.
    pub fn first_tiny(&self) -> Option<usize> {
        self.tiny.fresh().map(|(_, slot)| slot)
    }

    /// The first of the tiny and small puts that await their first attempt.
    pub fn first_small(&self) -> Option<Item> {
        self.tiny.fresh().into_iter().chain(self.small.fresh()).min()
    }

    /// Makes every retry of a put due now.
    pub fn wake_puts(&mut self) {
        [&mut self.tiny, &mut self.small, &mut self.large].into_iter().for_each(|queue| queue.wake(u64::MAX));
    }

    /// The queue for this kind of change; `None` if it needs no task.
    fn of(&mut self, kind: &ChangeKind) -> Option<&mut Queue> {
        match kind {
            ChangeKind::Put(version) if version.size() <= MAX_TINY_OBJECT_SIZE => Some(&mut self.tiny),
            ChangeKind::Put(version) if version.size() <= MAX_SMALL_OBJECT_SIZE => Some(&mut self.small),
            ChangeKind::Put(_) => Some(&mut self.large),
            ChangeKind::Delete => Some(&mut self.removals),
            ChangeKind::Unread(..) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, delete_change, put_change};
    use super::*;

    #[test]
    fn a_retry_waits_for_its_backoff_and_for_first_attempts() {
        let mut rows = Rows::empty();
        let failed = rows.queue("failed", put_change(0, 1));
        rows.take_due(0);
        rows.queues.back_off(&mut rows.objects, failed, 5, |_| ());
        assert_eq!(rows.queues.puts_due(), Some(5 + MIN_BACKOFF_MS));
        assert_eq!(rows.queues.next(MIN_BACKOFF_MS, true), None);
        let new = rows.queue("new", put_change(1, 1));
        assert_eq!(rows.take_due(5 + MIN_BACKOFF_MS), [new, failed]);
    }

    #[test]
    fn a_change_returns_when_its_last_wait_ends() {
        let mut rows = Rows::empty();
        let slot = rows.queue("a", delete_change(0));
        rows.queues.park(&mut rows.objects, slot, Wait::Commit);
        rows.queues.park(&mut rows.objects, slot, Wait::Withdrawal);
        rows.queues.release(&mut rows.objects, slot, Wait::Commit);
        assert_eq!(rows.queues.removals_due(), None);
        rows.queues.release(&mut rows.objects, slot, Wait::Withdrawal);
        assert_eq!((rows.queues.next(0, false), rows.queues.next(0, true)), (None, Some(slot)));
    }
}
