//! Keeps a table's deletes back until the commits before them are stored, so that its newest commit keeps its files.
//!
//! A delete is examined when it reaches the head of its queue. It waits for one commit at a time, and returns to the queue
//! when that commit changes. Of a commit that is rewritten, any version from the delete's time on is enough.
//!
//! A delete does not wait if the commit may need it: to free a nested key or space, or to release a `_SUCCESS`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::folder_index::{ByFolder, first_in, folder_id};
use super::state::{Change, Object};
use crate::index::{Index, Set};
use crate::markers;
use crate::markers::COMPLETION;

#[derive(Debug)]
pub struct Commits {
    /// The commits that are not stored, by table and [`Change::since`].
    pending: ByFolder,
    /// By table: all deletes wait for the commits below this entry, which stand in for an earlier one that was skipped.
    horizons: BTreeMap<u64, u64>,
    /// The slots of waiting deletes, by their commit's position. A slot may have another change by now.
    waiting: Set<(u64, usize)>,
}

impl Commits {
    pub fn new(index: &Index) -> Self {
        Self { pending: ByFolder::new(), horizons: BTreeMap::new(), waiting: Set::scratch(index) }
    }
}

impl TransferPlan {
    /// Positions start over with a new epoch. No change is left.
    pub(super) fn reset_commits(&mut self) {
        std::mem::replace(&mut self.commits, Commits::new(&self.index)).waiting.clear();
    }

    /// The table that a slot's key commits, if it is a commit.
    fn committed_table(&self, slot: usize) -> Option<u64> {
        let key = self.objects.get(slot)?.0.as_str();
        self.order.markers.is_commit(key).then(|| folder_id(markers::table(key)))
    }

    /// Registers a new change, if it writes a marker.
    pub(super) fn add_commit(&mut self, slot: usize, change: &Change) {
        if change.is_delete() {
            return;
        }
        if let Some(table) = self.committed_table(slot) {
            self.commits.pending.insert((table, (change.since, slot)));
            // The checkpoint does not say whether the earlier commits were stored or superseded.
            if self.replaying {
                self.commits.horizons.insert(table, self.next);
            }
        } else if self.objects.get(slot).is_some_and(|(key, _)| self.order.markers.is_completion(key.as_str())) {
            self.wake_deletes(change.position..=u64::MAX);
        }
    }

    /// Forgets a change that has ended, if it writes a commit.
    pub(super) fn remove_commit(&mut self, slot: usize, change: &Change) {
        if let Some(table) = self.committed_table(slot) {
            self.commits.pending.remove(&(table, (change.since, slot)));
            self.wake_deletes(change.position..=change.position);
        }
    }

    /// An earlier version of a key was stored. Must be called before [`Change::since`] moves.
    pub(super) fn advance_commit(&mut self, slot: usize) {
        let Some(&Change { since, newer, position, .. }) = self.change(slot) else { return };
        if let Some(table) = self.committed_table(slot)
            && self.commits.pending.remove(&(table, (since, slot)))
        {
            self.commits.pending.insert((table, (newer, slot)));
            self.wake_deletes(position..=position);
        }
    }

    /// The author deleted a key before it was stored. If it is a commit, those received so far take its place.
    pub(super) fn skip_commit(&mut self, slot: usize) {
        if let Some(table) = self.committed_table(slot) {
            self.commits.horizons.insert(table, self.next);
            self.prune_horizon(slot);
        }
    }

    /// Drops the horizon of a commit's table, once that has no pending commit.
    pub(super) fn prune_horizon(&mut self, slot: usize) {
        if let Some(table) = self.committed_table(slot)
            && first_in(&self.commits.pending, table).is_none()
        {
            self.commits.horizons.remove(&table);
        }
    }

    /// Takes a delete out of its queue, if it has to wait for a commit. Returns whether it did.
    pub(super) fn await_commit(&mut self, slot: usize) -> bool {
        let Some(position) = self.awaited_commit(slot) else { return false };
        // It cannot be the trial for other refused objects.
        self.clear_refusal(slot, false);
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return false };
        self.queues.removals.remove(change.due, (change.entry, slot));
        change.awaits_commit = true;
        self.commits.waiting.insert((position, slot));
        true
    }

    /// The position of a commit that a delete has to wait for. It picks a table's last, as they are stored in order.
    fn awaited_commit(&self, slot: usize) -> Option<u64> {
        let Commits { pending, horizons, .. } = &self.commits;
        let (key, object) = self.objects.get(slot).filter(|_| !pending.is_empty())?;
        let delete = object.change().filter(|change| change.is_delete())?;
        if self.order.markers.is_completion(key.as_str()) || self.is_full() || self.is_nested(key) {
            return None;
        }
        let limit = self.completion_after(key, delete.position).unwrap_or(u64::MAX);
        markers::folders(key.as_str()).map(folder_id).find_map(|table| {
            let end = horizons.get(&table).map_or(delete.entry, |horizon| delete.entry.max(*horizon));
            let earlier = pending.range((table, (0, 0))..(table, (end, 0))).rev();
            let changes = earlier.filter_map(|(_, (_, commit))| self.change(*commit));
            changes.map(|change| change.position).find(|position| *position < limit)
        })
    }

    /// The position of the first `_SUCCESS` that waits for a delete at `position`. Commits after it may wait for it.
    fn completion_after(&self, key: &ObjectKey, position: u64) -> Option<u64> {
        markers::folders(key.as_str())
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(|marker| self.is_marker(marker))
            .filter_map(|marker| self.change(self.objects.slot(&marker)?))
            .filter(|change| change.is_put() && change.position > position)
            .map(|change| change.position)
            .min()
    }

    /// Requeues the deletes that wait for the commits at these positions.
    pub(super) fn wake_deletes(&mut self, positions: RangeInclusive<u64>) {
        let (first, last) = positions.into_inner();
        let next = |waiting: &Set<(u64, usize)>| waiting.iter_from((first, 0)).next().filter(|(at, _)| *at <= last);
        while let Some((position, slot)) = next(&self.commits.waiting) {
            self.commits.waiting.remove(&(position, slot));
            let change = self.objects.get_mut(slot).and_then(Object::change_mut);
            if let Some(change) = change.filter(|change| change.awaits_commit) {
                change.awaits_commit = false;
                self.enqueue(slot);
            }
        }
    }
}
