//! Keeps a table's deletes back until the commits before them are stored, so that its newest commit keeps its files.
//!
//! A delete is examined when it reaches the head of its queue. It waits for one commit at a time, and returns to the queue
//! when that commit changes. Of a commit that is rewritten, any version from the delete's time on is enough.
//!
//! A delete does not wait if the commit may need it: to free a nested key or space, or to release a `_SUCCESS`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rhio_core::object::ObjectKey;

use super::catalog::CatalogState;
use super::folder_index::{ByFolder, first_in, folder_id};
use super::object::{Change, Wait};
use super::objects::Objects;
use super::queue::Queues;
use crate::index::{Index, Set};
use crate::markers;
use crate::markers::{COMPLETION, CommitMarkers};

#[derive(Debug)]
pub struct Commits {
    markers: CommitMarkers,
    /// The commits that are not stored, by table and [`Change::since`].
    pending: ByFolder,
    /// By table: all deletes wait for the commits below this entry, which stand in for an earlier one that was skipped.
    horizons: BTreeMap<u64, u64>,
    /// The slots of waiting deletes, by their commit's position. A slot may have another change by now.
    waiting: Set<(u64, usize)>,
}

impl Commits {
    pub fn new(index: &Index, markers: CommitMarkers) -> Self {
        Self { markers, pending: ByFolder::new(), horizons: BTreeMap::new(), waiting: Set::scratch(index) }
    }

    /// Positions start over with a new epoch. No change is left.
    pub fn begin_epoch(&mut self, index: &Index) {
        std::mem::replace(self, Self::new(index, self.markers.clone())).waiting.clear();
    }

    /// The table that a slot's key commits, if it is a commit.
    fn committed_table(&self, objects: &Objects, slot: usize) -> Option<u64> {
        let key = objects.key(slot)?.as_str();
        self.markers.is_commit(key).then(|| folder_id(markers::table(key)))
    }

    /// Registers a new change, if it writes a marker.
    pub fn add(
        &mut self,
        objects: &mut Objects,
        queues: &mut Queues,
        catalog: &CatalogState,
        slot: usize,
        change: &Change,
    ) {
        if change.is_delete() {
            return;
        }
        if let Some(table) = self.committed_table(objects, slot) {
            self.pending.insert((table, (change.since, slot)));
            // The checkpoint does not say whether the earlier commits were stored or superseded.
            if catalog.is_replaying() {
                self.horizons.insert(table, catalog.received());
            }
        } else if objects.key(slot).is_some_and(|key| self.markers.is_completion(key.as_str())) {
            self.wake_deletes(objects, queues, change.position..=u64::MAX);
        }
    }

    /// Forgets a change that has ended, if it writes a commit.
    pub fn remove(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize, change: &Change) {
        if let Some(table) = self.committed_table(objects, slot) {
            self.pending.remove(&(table, (change.since, slot)));
            self.wake_deletes(objects, queues, change.position..=change.position);
        }
    }

    /// An earlier version of a key was stored. Must be called before [`Change::since`] moves.
    pub fn advance(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize) {
        let Some(&Change { since, newer, position, .. }) = objects.change(slot) else { return };
        if let Some(table) = self.committed_table(objects, slot)
            && self.pending.remove(&(table, (since, slot)))
        {
            self.pending.insert((table, (newer, slot)));
            self.wake_deletes(objects, queues, position..=position);
        }
    }

    /// The author deleted a key before it was stored. If it is a commit, those `received` so far take its place.
    pub fn skip(&mut self, objects: &Objects, slot: usize, received: u64) {
        if let Some(table) = self.committed_table(objects, slot) {
            self.horizons.insert(table, received);
            self.prune_horizon(objects, slot);
        }
    }

    /// Drops the horizon of a commit's table, once that has no pending commit.
    pub fn prune_horizon(&mut self, objects: &Objects, slot: usize) {
        if let Some(table) = self.committed_table(objects, slot)
            && first_in(&self.pending, table).is_none()
        {
            self.horizons.remove(&table);
        }
    }

    /// The position of a commit that a delete has to wait for. It picks a table's last, as they are stored in order.
    /// `is_full` returns whether an object waits for space.
    pub fn awaited(&self, objects: &Objects, slot: usize, is_full: impl FnOnce() -> bool) -> Option<u64> {
        let (key, object) = objects.get(slot).filter(|_| !self.pending.is_empty())?;
        let delete = object.change().filter(|change| change.is_delete())?;
        if self.markers.is_completion(key.as_str()) || is_full() || objects.is_nested(key) {
            return None;
        }
        let limit = self.waiting_completion(objects, key, delete).unwrap_or(u64::MAX);
        markers::folders(key.as_str()).map(folder_id).find_map(|table| {
            let end = self.horizons.get(&table).map_or(delete.entry, |horizon| delete.entry.max(*horizon));
            let earlier = self.pending.range((table, (0, 0))..(table, (end, 0))).rev();
            let changes = earlier.filter_map(|(_, (_, commit))| objects.change(*commit));
            changes.map(|change| change.position).find(|position| *position < limit)
        })
    }

    /// The position of the first `_SUCCESS` that waits for a delete. Commits after it may wait for it.
    fn waiting_completion(&self, objects: &Objects, key: &ObjectKey, delete: &Change) -> Option<u64> {
        markers::folders(key.as_str())
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(|marker| self.markers.contains(marker.as_str()))
            .filter_map(|marker| objects.change_of(&marker))
            .filter(|change| change.is_put() && (change.position > delete.position || delete.implied))
            .map(|change| change.position)
            .min()
    }

    /// Takes a delete out of its queue until the commit at `position` changes. Returns whether the slot has one.
    pub fn park(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize, position: u64) -> bool {
        let is_parked = queues.park(objects, slot, Wait::Commit);
        self.waiting.extend(is_parked.then_some((position, slot)));
        is_parked
    }

    /// Requeues the deletes that wait for the commits at these positions.
    pub fn wake_deletes(&mut self, objects: &mut Objects, queues: &mut Queues, positions: RangeInclusive<u64>) {
        let (first, last) = positions.into_inner();
        let next = |waiting: &Set<(u64, usize)>| waiting.iter_from((first, 0)).next().filter(|(at, _)| *at <= last);
        while let Some((position, slot)) = next(&self.waiting) {
            self.waiting.remove(&(position, slot));
            queues.release(objects, slot, Wait::Commit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, delete_change, put_change};
    use super::*;

    /// The table `t` with a pending commit, which is entry 5 and slot 0.
    fn pending_commit() -> (Rows, Commits) {
        let mut rows = Rows::empty();
        let mut commits = Commits::new(&rows.index, CommitMarkers::standard());
        let slot = rows.queue("t/_delta_log/1.json", put_change(5, 1));
        commits.add(&mut rows.objects, &mut rows.queues, &CatalogState::default(), slot, &put_change(5, 1));
        rows.take_due(0);
        (rows, commits)
    }

    #[test]
    fn only_a_later_delete_of_the_table_waits_and_not_in_a_full_bucket() {
        let (mut rows, commits) = pending_commit();
        let deletes = [("t/earlier", 4), ("t/later", 6), ("u/later", 7)];
        let slots = deletes.map(|(name, entry)| rows.queue(name, delete_change(entry)));
        assert_eq!(slots.map(|slot| commits.awaited(&rows.objects, slot, || false).is_some()), [false, true, false]);
        assert_eq!(commits.awaited(&rows.objects, slots[1], || true), None);
    }

    #[test]
    fn a_delete_returns_when_its_commit_ends() {
        let (mut rows, mut commits) = pending_commit();
        let delete = rows.queue("t/part", delete_change(6));
        let position = commits.awaited(&rows.objects, delete, || false).unwrap();
        commits.park(&mut rows.objects, &mut rows.queues, delete, position);
        assert_eq!(rows.queues.removals_due(), None);
        let commit = rows.objects.take_change(0).unwrap();
        commits.remove(&mut rows.objects, &mut rows.queues, 0, &commit);
        assert_eq!(rows.take_due(0), [delete]);
    }
}
