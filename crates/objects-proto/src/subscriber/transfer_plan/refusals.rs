//! Limits the retries of writes that the destination refuses.
//!
//! Each retry costs a whole transfer. So objects are grouped by cause, and each group has one trial at a time. When a
//! trial succeeds, the whole group is retried.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

use super::objects::Objects;
use super::queue::{Queues, backoff_ms};
use super::task::Refusal;
use crate::index::{Index, Set};

/// Identifies a group: the cause, and for [`Refusal::Forbidden`] the top-level folder.
type GroupKey = (Refusal, Box<str>);

fn group_key(cause: Refusal, key: &ObjectKey) -> GroupKey {
    let folder = match cause {
        Refusal::Forbidden => key.as_str().split_once('/').map_or("", |(folder, _)| folder),
        Refusal::Full | Refusal::Retained => "",
    };
    (cause, folder.into())
}

/// Objects that are refused for one reason.
#[derive(Debug)]
struct RefusalGroup {
    /// The slot whose trial is queued or in flight.
    trial: Option<usize>,
    /// When the trial is due.
    due: u64,
    /// The failure count that sets the group's backoff.
    failures: u32,
    /// The other slots, by rank.
    waiting: Set<(u64, usize)>,
}

impl RefusalGroup {
    fn retry(mut self, objects: &mut Objects, queues: &mut Queues) {
        while let Some((_, slot)) = self.waiting.pop_first() {
            queues.retry(objects, slot, 0, |change| change.refused = None);
        }
    }
}

/// A task that the destination has refused.
pub struct RefusedTask<'a> {
    pub slot: usize,
    pub key: &'a ObjectKey,
    pub size: u64,
    pub cause: Refusal,
}

#[derive(Debug)]
pub struct Refusals {
    index: Index,
    groups: BTreeMap<GroupKey, RefusalGroup>,
}

impl Refusals {
    pub fn new(index: &Index) -> Self {
        Self { index: index.clone(), groups: BTreeMap::new() }
    }

    /// Whether an object waits for space in the bucket.
    pub fn is_full(&self) -> bool {
        self.groups.contains_key(&(Refusal::Full, Box::default()))
    }

    pub fn add(&mut self, objects: &mut Objects, queues: &mut Queues, task: RefusedTask, now_ms: u64) {
        let RefusedTask { slot, key, size, cause } = task;
        if refusal(objects, slot).is_some_and(|(before, _)| before != cause) {
            self.remove(objects, queues, slot);
        }
        // Smallest first for a full bucket, otherwise round-robin.
        let rank = if cause == Refusal::Full { size } else { now_ms };
        if let Some(change) = objects.change_mut(slot) {
            change.refused = Some((cause, rank));
            change.failures = change.failures.saturating_add(1);
        }
        let id = group_key(cause, key);
        let new_group = || RefusalGroup { trial: None, due: 0, failures: 0, waiting: Set::scratch(&self.index) };
        let group = self.groups.entry(id.clone()).or_insert_with(new_group);
        group.trial.take_if(|trial| *trial == slot);
        if group.trial.is_none() {
            group.due = now_ms.saturating_add(backoff_ms(group.failures));
            group.failures = group.failures.saturating_add(1);
        }
        group.waiting.insert((rank, slot));
        self.schedule_trial(objects, queues, &id);
    }

    /// Removes a slot from its group, which gets another trial if this was its trial.
    pub fn remove(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize) {
        let Some((id, rank)) = take_refusal(objects, slot) else { return };
        if let Some(group) = self.groups.get_mut(&id) {
            group.waiting.remove(&(rank, slot));
            group.trial.take_if(|trial| *trial == slot);
            self.schedule_trial(objects, queues, &id);
        }
    }

    /// A slot's task has succeeded, so the rest of its group is retried.
    pub fn retry_group_of(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize) {
        if let Some(group) = take_refusal(objects, slot).and_then(|(id, _)| self.groups.remove(&id)) {
            group.retry(objects, queues);
        }
    }

    /// Dissolves all groups and retries their waiting objects now.
    pub fn retry_all(&mut self, objects: &mut Objects, queues: &mut Queues) {
        for group in std::mem::take(&mut self.groups).into_values() {
            group.retry(objects, queues);
        }
    }

    /// Dissolves all groups. The caller must requeue their changes.
    pub fn clear(&mut self) {
        std::mem::take(&mut self.groups).into_values().for_each(|mut group| group.waiting.clear());
    }

    /// Schedules the group's next trial, unless it has one.
    fn schedule_trial(&mut self, objects: &mut Objects, queues: &mut Queues, id: &GroupKey) {
        let Some(group) = self.groups.get_mut(id).filter(|group| group.trial.is_none()) else { return };
        match group.waiting.pop_first() {
            Some((_, slot)) => {
                group.trial = Some(slot);
                queues.retry(objects, slot, group.due, |_| ());
            }
            None => drop(self.groups.remove(id)),
        }
    }
}

fn refusal(objects: &Objects, slot: usize) -> Option<(Refusal, u64)> {
    objects.change(slot)?.refused
}

/// Clears a change's refusal, and returns its group and rank.
fn take_refusal(objects: &mut Objects, slot: usize) -> Option<(GroupKey, u64)> {
    let (cause, rank) = refusal(objects, slot)?;
    let id = group_key(cause, objects.key(slot)?);
    if let Some(change) = objects.change_mut(slot) {
        change.refused = None;
    }
    Some((id, rank))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, key, put_change};
    use super::*;

    /// Three objects that did not fit, each larger than the one before.
    fn full() -> (Rows, Refusals) {
        let mut rows = Rows::empty();
        let mut refusals = Refusals::new(&rows.index);
        for (size, name) in (1..).zip(["a", "b", "c"]) {
            let slot = rows.queue(name, put_change(size, 1));
            rows.take_due(0);
            let task = RefusedTask { slot, key: &key(name), size, cause: Refusal::Full };
            refusals.add(&mut rows.objects, &mut rows.queues, task, 0);
        }
        (rows, refusals)
    }

    #[test]
    fn a_trial_that_succeeds_frees_its_group() {
        let (mut rows, mut refusals) = full();
        assert_eq!(rows.take_due(u64::MAX), [0]);
        refusals.retry_group_of(&mut rows.objects, &mut rows.queues, 0);
        assert_eq!((rows.take_due(0), refusals.is_full()), (vec![1, 2], false));
    }

    #[test]
    fn a_trial_that_leaves_is_replaced_by_the_smallest_object() {
        let (mut rows, mut refusals) = full();
        rows.take_due(u64::MAX);
        refusals.remove(&mut rows.objects, &mut rows.queues, 0);
        assert_eq!((rows.take_due(u64::MAX), refusals.is_full()), (vec![1], true));
    }
}
