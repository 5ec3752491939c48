//! Keeps a [commit marker](crate::markers) back until the earlier entries of its table have arrived.
//!
//! Every change has a position in the log. An object keeps the position of its oldest version that has not arrived. A marker
//! waits for the lower positions in its table only, so later writes do not delay it, and no two markers wait for each other.
//!
//! A `_SUCCESS` also waits for the earlier deletes in its table. A commit does not: it names its data.
//!
//! Small objects start in the order of the log. They are not indexed while they are queued: a marker is examined only after
//! the queue has passed it.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::object::ObjectKey;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

use super::backlog::Backlog;
use super::folder_index::{ByFolder, FolderIndex, Item, first_in, folder_id, position_of};
use super::object::{Admission, Change, ChangeKind};
use super::objects::Objects;
use super::queue::Queues;
use crate::index::{Index, Set, key_prefix};
use crate::markers;
use crate::markers::CommitMarkers;

/// How long a custom marker waits for the author's backlog.
const BACKLOG_TIMEOUT_MS: u64 = 30_000;
/// The most markers that are downloaded ahead of their data, and their maximum size.
const MAX_PREFETCHES: usize = 64;
const MAX_PREFETCH_SIZE: u64 = 64 * 1024;

#[derive(Debug)]
pub struct MarkerOrder {
    markers: CommitMarkers,
    /// Tracked changes that no marker has needed yet.
    unindexed: Set<Item>,
    index: FolderIndex,
    deletes: FolderIndex,
    /// Custom markers, each with its deadline. The author may not know their patterns and log their data later, so they move to
    /// the end of the log once it has no backlog.
    unplaced: BTreeMap<Item, u64>,
    /// The position of the last marker that was moved.
    placed: u64,
    /// Markers that wait for the queue of small objects.
    queued: BTreeSet<Item>,
    /// Markers that wait for an object, by table.
    waiting: ByFolder,
    /// Tables whose first waiting marker may be free.
    changed: BTreeSet<u64>,
    /// Markers that were rewritten while they waited. If that goes on, only a version that is downloaded early can arrive.
    rewritten: BTreeSet<usize>,
    /// The position of each early download.
    prefetches: BTreeMap<usize, u64>,
    /// During a replay: the entry that first logged a key as unreadable, by the key's hash.
    replayed_unread: BTreeMap<u64, u64>,
}

impl MarkerOrder {
    pub fn new(index: &Index, markers: CommitMarkers) -> Self {
        Self {
            markers,
            unindexed: Set::scratch(index),
            index: FolderIndex::new(index),
            deletes: FolderIndex::new(index),
            unplaced: BTreeMap::new(),
            placed: 0,
            queued: BTreeSet::new(),
            waiting: ByFolder::new(),
            changed: BTreeSet::new(),
            rewritten: BTreeSet::new(),
            prefetches: BTreeMap::new(),
            replayed_unread: BTreeMap::new(),
        }
    }

    pub fn markers(&self) -> &CommitMarkers {
        &self.markers
    }

    /// Positions start over with a new epoch. No change is left.
    pub fn begin_epoch(&mut self, index: &Index, objects: &mut Objects) {
        let before = std::mem::replace(self, Self::new(index, self.markers.clone()));
        before.prefetches.into_keys().for_each(|slot| objects.supersede_task(slot));
    }

    pub fn end_replay(&mut self) {
        self.replayed_unread.clear();
    }

    pub fn replay_unread(&mut self, key: &ObjectKey, entry: u64) {
        self.replayed_unread.entry(key_prefix(key)).or_insert(entry);
    }

    pub fn restart_timeouts(&mut self, now_ms: u64) {
        self.unplaced.values_mut().for_each(|deadline| *deadline = now_ms.saturating_add(BACKLOG_TIMEOUT_MS));
    }

    pub fn end_prefetch(&mut self, slot: usize) {
        self.prefetches.remove(&slot);
    }

    /// The position of a new change. `replaced` is the unapplied change before it. `is_replayed_again`: a replay has had
    /// the key before in this epoch.
    pub fn position(&self, key: &ObjectKey, entry: u64, replaced: Option<&Change>, is_replayed_again: bool) -> u64 {
        let unread = match replaced {
            Some(change) => matches!(change.kind, ChangeKind::Unread(..)).then_some(change.position),
            None if self.replayed_unread.is_empty() => None,
            None => self.replayed_unread.get(&key_prefix(key)).copied().map(position_of),
        };
        let kept = if self.markers.contains(key.as_str()) {
            // A commit keeps its place among the others. Any other marker may refer to newer data.
            unread.filter(|_| markers::version(key.as_str()).is_some())
        } else if replaced.is_none() && is_replayed_again {
            // The checkpoint does not say whether the earlier versions arrived or were superseded.
            Some(0)
        } else {
            replaced.map(|change| change.position).or(unread)
        };
        kept.unwrap_or(position_of(entry))
    }

    /// The position of a change from a saved plan, whose patterns may have been others.
    pub fn restored_position(&self, key: &ObjectKey, saved: &Change) -> u64 {
        if !self.markers.contains(key.as_str()) {
            saved.position.min(position_of(saved.since))
        } else if saved.is_marker && markers::version(key.as_str()).is_some() {
            saved.position.min(position_of(saved.entry))
        } else {
            position_of(saved.entry)
        }
    }

    /// Registers a new change. A marker is gated until [`MarkerOrder::release`] queues it.
    pub fn add(&mut self, objects: &Objects, slot: usize, change: &mut Change, now_ms: u64) {
        let Some((key, object)) = objects.get(slot).filter(|_| !self.markers.is_off()) else { return };
        let item = (change.position, slot);
        change.is_marker = self.markers.contains(key.as_str());
        change.is_tracked = match &change.kind {
            ChangeKind::Delete => {
                self.deletes.insert(key.as_str(), item);
                false
            }
            ChangeKind::Unread(..) => true,
            ChangeKind::Put(version) if change.is_marker => {
                change.is_gated = true;
                if change.since != change.entry
                    && version.size() <= MAX_PREFETCH_SIZE
                    && self.rewritten.len() < MAX_PREFETCHES
                {
                    self.rewritten.insert(slot);
                }
                let is_placed = markers::is_standard(key.as_str());
                match is_placed {
                    true => drop(self.queued.insert(item)),
                    false => drop(self.unplaced.insert(item, now_ms.saturating_add(BACKLOG_TIMEOUT_MS))),
                }
                is_placed
            }
            ChangeKind::Put(version) => {
                version.size() > MAX_SMALL_OBJECT_SIZE
                    || change.position != position_of(change.entry)
                    || object.in_flight().is_some()
            }
        };
        self.unindexed.extend(change.is_tracked.then_some(item));
    }

    /// Indexes a change that leaves the queue.
    pub fn track(&mut self, objects: &mut Objects, slot: usize) {
        let change = objects.change_mut(slot).filter(|_| !self.markers.is_off());
        if let Some(change) = change.filter(|change| change.is_put() && !change.is_tracked && !change.is_gated) {
            change.is_tracked = true;
            self.unindexed.insert((change.position, slot));
        }
    }

    /// Forgets a change that has ended.
    pub fn remove(&mut self, objects: &Objects, slot: usize, change: &Change) {
        let Some(key) = objects.key(slot).filter(|_| !self.markers.is_off()) else { return };
        let item = (change.position, slot);
        if change.is_gated {
            self.rewritten.remove(&slot);
            let table = folder_id(markers::table(key.as_str()));
            if self.unplaced.remove(&item).is_none()
                && !self.queued.remove(&item)
                && self.waiting.remove(&(table, item))
            {
                self.changed.insert(table);
            }
        }
        if change.is_delete() {
            let Self { deletes, waiting, changed, .. } = self;
            deletes.remove(key.as_str(), item, |folder| changed.extend(first_in(waiting, folder).map(|_| folder)));
        }
        if change.is_tracked {
            self.untrack(key, item);
        }
    }

    fn untrack(&mut self, key: &ObjectKey, item: Item) {
        let Self { unindexed, index, waiting, changed, .. } = self;
        if !unindexed.remove(&item) {
            index.remove(key.as_str(), item, |folder| changed.extend(first_in(waiting, folder).map(|_| folder)));
        }
    }

    /// Moves an object's change to its new [`Change::since`].
    pub fn advance(&mut self, objects: &mut Objects, slot: usize) {
        let Some((key, object)) = objects.get(slot) else { return };
        let Some(change) = object.change() else { return };
        if change.is_delete() || self.markers.contains(key.as_str()) {
            return;
        }
        let position = position_of(change.since);
        if change.is_tracked {
            self.untrack(key, (change.position, slot));
            self.unindexed.insert((position, slot));
        }
        if let Some(change) = objects.change_mut(slot) {
            change.position = position;
        }
    }

    /// Whether a marker's table has an outstanding change before its position.
    fn is_blocked(&mut self, objects: &Objects, table: u64, marker: Item) -> bool {
        let (position, _) = marker;
        while let Some(item) = self.unindexed.first().filter(|(other, _)| *other < position) {
            self.unindexed.remove(&item);
            if let Some(row) = objects.rows().view_slot(item.1) {
                self.index.insert(row.key.as_str(), item);
            }
        }
        self.blocker(objects, table, marker).is_some()
    }

    /// The slot of an indexed change that a marker waits for.
    fn blocker(&self, objects: &Objects, table: u64, marker: Item) -> Option<usize> {
        let (position, slot) = marker;
        let is_completion = objects.key(slot).is_some_and(|key| self.markers.is_completion(key.as_str()));
        let firsts = [self.deletes.first(table).filter(|_| is_completion), self.index.first(table)];
        firsts.into_iter().flatten().find(|(first, _)| *first < position).map(|(_, slot)| slot)
    }

    /// A custom marker that no longer waits for the author's backlog. The caller must [place](Self::place) it.
    pub fn take_unplaced(&mut self, backlog: Backlog, now_ms: u64) -> Option<Item> {
        let first = self.unplaced.first_entry().filter(|first| backlog == Backlog::None || *first.get() <= now_ms)?;
        Some(first.remove_entry().0)
    }

    /// Moves a custom marker behind the `received` entries.
    pub fn place(&mut self, objects: &mut Objects, slot: usize, received: u64) {
        let Some(change) = objects.change_mut(slot) else { return };
        self.placed = self.placed.max(position_of(received.saturating_sub(1))).saturating_add(1);
        change.position = self.placed;
        change.is_tracked = true;
        self.unindexed.insert((change.position, slot));
        self.queued.insert((change.position, slot));
    }

    /// Queues the markers whose data has arrived.
    pub fn release(&mut self, objects: &mut Objects, queues: &mut Queues) {
        while let Some(item) = self.queued.first().copied().filter(|(position, _)| has_passed(queues, *position)) {
            let table = table_of(objects, item.1);
            self.queued.remove(&item);
            self.waiting.insert((table, item));
            self.changed.insert(table);
        }
        while let Some(table) = self.changed.pop_first() {
            while let Some((position, slot)) = first_in(&self.waiting, table)
                && !self.is_blocked(objects, table, (position, slot))
            {
                self.waiting.remove(&(table, (position, slot)));
                self.rewritten.remove(&slot);
                if let Some(change) = objects.change_mut(slot) {
                    change.is_gated = false;
                }
                queues.enqueue(objects, slot);
            }
        }
    }

    /// When a marker is next to be placed, released or downloaded early.
    pub fn due(&self, objects: &Objects, queues: &Queues, backlog: Backlog) -> Option<u64> {
        let is_passed = self.queued.first().is_some_and(|(position, _)| has_passed(queues, *position));
        if is_passed || !self.changed.is_empty() || self.prefetchable(objects).is_some() {
            return Some(0);
        }
        self.unplaced.values().next().map(|deadline| if backlog == Backlog::None { 0 } else { *deadline })
    }

    fn prefetchable(&self, objects: &Objects) -> Option<usize> {
        let is_idle = |slot: &usize| objects.object(*slot).is_some_and(|object| object.in_flight().is_none());
        let is_admitted =
            |slot: &usize| objects.change(*slot).is_some_and(|change| change.admission == Admission::Granted);
        let mut admitted = self.rewritten.iter().copied().filter(is_admitted);
        admitted.find(is_idle).filter(|_| self.prefetches.len() < MAX_PREFETCHES)
    }

    /// A marker to download ahead of its data.
    pub fn next_prefetch(&mut self, objects: &Objects) -> Option<usize> {
        let slot = self.prefetchable(objects)?;
        self.rewritten.remove(&slot);
        self.prefetches.insert(slot, objects.change(slot)?.position);
        Some(slot)
    }

    /// Whether the data of a marker that is downloaded early has arrived. `None` for any other key.
    pub fn is_released(&mut self, objects: &Objects, queues: &Queues, key: &ObjectKey) -> Option<bool> {
        if self.prefetches.is_empty() {
            return None;
        }
        let slot = objects.slot(key)?;
        let position = *self.prefetches.get(&slot)?;
        Some(has_passed(queues, position) && !self.is_blocked(objects, table_of(objects, slot), (position, slot)))
    }

    /// The first waiting marker of each table, with the object that it waits for.
    pub fn waiting<'a>(&'a self, objects: &'a Objects) -> impl Iterator<Item = (&'a ObjectKey, &'a ObjectKey)> {
        let next = |(table, _): &&(u64, Item)| self.waiting.range((table.checked_add(1)?, (0, 0))..).next();
        std::iter::successors(self.waiting.first(), next).filter_map(|(table, (position, slot))| {
            let blocker = self.blocker(objects, *table, (*position, *slot))?;
            Some((objects.key(*slot)?, objects.key(blocker)?))
        })
    }
}

/// Whether no small object before this position is still queued.
fn has_passed(queues: &Queues, position: u64) -> bool {
    queues.first_small().is_none_or(|(entry, _)| position_of(entry) >= position)
}

fn table_of(objects: &Objects, slot: usize) -> u64 {
    objects.rows().view_slot(slot).map_or(0, |row| folder_id(markers::table(row.key.as_str())))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, key, put_change};
    use super::*;

    fn add(rows: &mut Rows, order: &mut MarkerOrder, name: &str, entry: u64) -> usize {
        let slot = rows.slot(name);
        let mut change = put_change(entry, 1);
        order.add(&rows.objects, slot, &mut change, 0);
        rows.queue(name, change)
    }

    #[test]
    fn a_marker_waits_only_for_the_earlier_data_of_its_table() {
        let mut rows = Rows::empty();
        let mut order = MarkerOrder::new(&rows.index, CommitMarkers::standard());
        let data = add(&mut rows, &mut order, "a/part", 0);
        let marker = add(&mut rows, &mut order, "a/_SUCCESS", 1);
        let other_marker = add(&mut rows, &mut order, "b/_SUCCESS", 2);
        assert_eq!(rows.take_due(0), [data]);
        order.track(&mut rows.objects, data);
        order.release(&mut rows.objects, &mut rows.queues);
        assert_eq!(rows.take_due(0), [other_marker]);
        assert_eq!(order.waiting(&rows.objects).collect::<Vec<_>>(), [(&key("a/_SUCCESS"), &key("a/part"))]);
        let stored = rows.objects.take_change(data).unwrap();
        order.remove(&rows.objects, data, &stored);
        order.release(&mut rows.objects, &mut rows.queues);
        assert_eq!(rows.take_due(0), [marker]);
    }

    #[test]
    fn a_custom_marker_waits_for_the_backlog_until_its_deadline() {
        let mut rows = Rows::empty();
        let mut order = MarkerOrder::new(&rows.index, CommitMarkers::matching(|key| key == "done"));
        let slot = add(&mut rows, &mut order, "done", 0);
        assert_eq!(order.due(&rows.objects, &rows.queues, Backlog::Changes), Some(BACKLOG_TIMEOUT_MS));
        assert_eq!(order.take_unplaced(Backlog::Changes, BACKLOG_TIMEOUT_MS - 1), None);
        assert_eq!(order.take_unplaced(Backlog::Changes, BACKLOG_TIMEOUT_MS), Some((0, slot)));
    }
}
