//! Limits the retries of writes that the destination refuses.
//!
//! Each retry costs a whole transfer. So objects are grouped by cause, and each group has one trial at a time. When a
//! trial succeeds, the whole group is retried.

use rhio_core::object::ObjectKey;

use super::{TransferPlan, backoff_ms};
use crate::index::Set;
use crate::index::repr::Repr;

/// Why the destination refuses a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The bucket is out of space. The smallest object is retried first.
    Full,
    /// Access is denied, often for a whole folder.
    Forbidden,
    /// The existing object is under retention and cannot be changed.
    Retained,
}

/// A cause with a rank in its group.
impl Repr for (Refusal, u64) {
    type Stored = (u8, u64);

    fn to_stored(&self) -> Self::Stored {
        (self.0 as u8, self.1)
    }

    fn from_stored(stored: Self::Stored) -> Option<Self> {
        let causes = [Refusal::Full, Refusal::Forbidden, Refusal::Retained];
        Some((causes.into_iter().find(|cause| *cause as u8 == stored.0)?, stored.1))
    }
}

/// Identifies a group: the cause, and for [`Refusal::Forbidden`] the top-level folder.
pub(super) type GroupKey = (Refusal, Box<str>);

fn group_key(cause: Refusal, key: &ObjectKey) -> GroupKey {
    let folder = match cause {
        Refusal::Forbidden => key.as_str().split_once('/').map_or("", |(folder, _)| folder),
        Refusal::Full | Refusal::Retained => "",
    };
    (cause, folder.into())
}

/// Objects that are refused for one reason.
#[derive(Debug)]
pub(super) struct RefusalGroup {
    /// The slot whose trial is queued or in flight.
    trial: Option<usize>,
    /// When the trial is due.
    due: u64,
    /// The failure count that sets the group's backoff.
    failures: u32,
    /// The other slots, by rank.
    pub waiting: Set<(u64, usize)>,
}

impl TransferPlan {
    /// Records a task that the destination refused for a cause that may affect other objects too.
    pub fn refuse(&mut self, key: &ObjectKey, entry: u64, cause: Refusal, now_ms: u64) {
        // A marker that waits for its data cannot take a turn. Nor can a marker's delete wait for one: it may block the trial.
        let change = self.objects.slot(key).and_then(|slot| Some((slot, self.change(slot)?)));
        if change.is_some_and(|(slot, change)| change.is_gated || self.withdrawn_folder(slot, change).is_some()) {
            return self.fail(key, entry, now_ms);
        }
        let Some((slot, in_flight)) = self.take_current(key, entry, false) else { return };
        if self.change(slot).is_none() {
            // A new epoch has started and has not repeated the key yet.
            return self.prune(slot);
        }
        if self.refusal(slot).is_some_and(|(before, _)| before != cause) {
            self.clear_refusal(slot, false);
        }
        let size = in_flight.version.map_or(0, |stored| stored.size());
        // Smallest first for a full bucket, otherwise round-robin.
        let rank = if cause == Refusal::Full { size } else { now_ms };
        if let Some(change) = self.objects.get_mut(slot).and_then(|object| object.change_mut()) {
            (change.refused, change.failures) = (Some((cause, rank)), change.failures.saturating_add(1));
        }
        let id = group_key(cause, key);
        let new_group = || RefusalGroup { trial: None, due: 0, failures: 0, waiting: Set::scratch(&self.index) };
        let group = self.refused.entry(id.clone()).or_insert_with(new_group);
        group.trial.take_if(|trial| *trial == slot);
        if group.trial.is_none() {
            group.due = now_ms.saturating_add(backoff_ms(group.failures));
            group.failures = group.failures.saturating_add(1);
        }
        group.waiting.insert((rank, slot));
        self.schedule_trial(&id);
        if cause == Refusal::Full {
            self.wake_deletes(0..=u64::MAX);
        }
    }

    /// Whether an object waits for space in the bucket.
    pub(super) fn is_full(&self) -> bool {
        self.refused.contains_key(&(Refusal::Full, Box::default()))
    }

    /// Whether the key was refused, so that its task probes whether the refusal persists.
    pub fn is_trial(&self, key: &ObjectKey) -> bool {
        self.objects.slot(key).is_some_and(|slot| self.refusal(slot).is_some())
    }

    fn refusal(&self, slot: usize) -> Option<(Refusal, u64)> {
        self.change(slot)?.refused
    }

    /// Schedules the group's next trial, unless it has one.
    fn schedule_trial(&mut self, id: &GroupKey) {
        let Some(group) = self.refused.get_mut(id).filter(|group| group.trial.is_none()) else { return };
        let due = group.due;
        match group.waiting.pop_first() {
            Some((_, slot)) => {
                group.trial = Some(slot);
                self.retry(slot, due, |_| ());
            }
            None => drop(self.refused.remove(id)),
        }
    }

    /// Removes a slot from its group. If the object was `stored`, the rest of the group is retried.
    pub(super) fn clear_refusal(&mut self, slot: usize, stored: bool) {
        let Some((cause, rank)) = self.refusal(slot) else { return };
        let Some(id) = self.objects.get(slot).map(|(key, _)| group_key(cause, key)) else { return };
        if let Some(change) = self.objects.get_mut(slot).and_then(|object| object.change_mut()) {
            change.refused = None;
        }
        if stored {
            return self.refused.remove(&id).into_iter().for_each(|group| self.retry_group(group));
        }
        if let Some(group) = self.refused.get_mut(&id) {
            group.waiting.remove(&(rank, slot));
            group.trial.take_if(|trial| *trial == slot);
            self.schedule_trial(&id);
        }
    }

    fn retry_group(&mut self, mut group: RefusalGroup) {
        while let Some((_, slot)) = group.waiting.pop_first() {
            self.retry(slot, 0, |change| change.refused = None);
        }
    }

    /// Dissolves all groups and retries their waiting objects now.
    pub(super) fn clear_refusals(&mut self) {
        for group in std::mem::take(&mut self.refused).into_values() {
            self.retry_group(group);
        }
    }
}
