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

use super::folder_index::{ByFolder, FolderIndex, Item, first_in, folder_id, position_of};
use super::state::{Change, ChangeKind, Object};
use super::{Admission, Backlog, TransferPlan};
use crate::index::{Index, Set, key_prefix};
use crate::markers;
use crate::markers::CommitMarkers;

/// How long a custom marker waits for the author's backlog.
const BACKLOG_TIMEOUT_MS: u64 = 30_000;
/// The most markers that are downloaded ahead of their data, and their maximum size.
const MAX_PREFETCHES: usize = 64;
const MAX_PREFETCH_SIZE: u64 = 64 * 1024;

#[derive(Debug)]
pub struct Order {
    pub markers: CommitMarkers,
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
    held: ByFolder,
    /// Tables whose first held marker may be free.
    changed: BTreeSet<u64>,
    /// Markers that were rewritten while they waited. If that goes on, only a version that is downloaded early can arrive.
    rewritten: BTreeSet<usize>,
    /// The position of each early download.
    prefetches: BTreeMap<usize, u64>,
    /// During a replay: the entry that first logged a key as unreadable, by the key's hash.
    replayed_unread: BTreeMap<u64, u64>,
}

impl Order {
    pub fn new(index: &Index) -> Self {
        Self {
            markers: CommitMarkers::default(),
            unindexed: Set::scratch(index),
            index: FolderIndex::new(index),
            deletes: FolderIndex::new(index),
            unplaced: BTreeMap::new(),
            placed: 0,
            queued: BTreeSet::new(),
            held: ByFolder::new(),
            changed: BTreeSet::new(),
            rewritten: BTreeSet::new(),
            prefetches: BTreeMap::new(),
            replayed_unread: BTreeMap::new(),
        }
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
}

impl TransferPlan {
    /// Stores these markers after their data. To be called before anything is received.
    #[must_use]
    pub fn with_markers(mut self, markers: CommitMarkers) -> Self {
        self.order.markers = markers;
        self
    }

    /// Whether a key is a commit marker.
    pub fn is_marker(&self, key: &ObjectKey) -> bool {
        self.order.markers.contains(key.as_str())
    }

    /// Whether the object under a key is to be removed.
    pub fn is_removing(&self, key: &ObjectKey) -> bool {
        self.objects.slot(key).and_then(|slot| self.change(slot)).is_some_and(Change::is_delete)
    }

    /// The position of a new change. `replaced` is the unapplied change before it. `is_repeated`: this epoch had the key before.
    pub(super) fn position(&self, key: &ObjectKey, entry: u64, replaced: Option<&Change>, is_repeated: bool) -> u64 {
        let unread = match replaced {
            Some(change) => matches!(change.kind, ChangeKind::Unread(..)).then_some(change.position),
            None if self.replaying => self.order.replayed_unread.get(&key_prefix(key)).copied().map(position_of),
            None => None,
        };
        let kept = if self.order.markers.contains(key.as_str()) {
            // A commit keeps its place among the others. Any other marker may refer to newer data.
            unread.filter(|_| markers::version(key.as_str()).is_some())
        } else if replaced.is_none() && self.replaying && is_repeated {
            // The checkpoint does not say whether the earlier versions arrived or were superseded.
            Some(0)
        } else {
            replaced.map(|change| change.position).or(unread)
        };
        kept.unwrap_or(position_of(entry))
    }

    /// Registers a new change. A marker is gated until [`TransferPlan::release_markers`] queues it.
    pub(super) fn order_change(&mut self, slot: usize, change: &mut Change) {
        let Some((key, object)) = self.objects.get(slot).filter(|_| !self.order.markers.is_off()) else { return };
        let order = &mut self.order;
        let item = (change.position, slot);
        change.is_marker = order.markers.contains(key.as_str());
        change.is_tracked = match &change.kind {
            ChangeKind::Delete => {
                order.deletes.insert(key.as_str(), item);
                false
            }
            ChangeKind::Unread(..) => true,
            ChangeKind::Put(known) if change.is_marker => {
                change.is_gated = true;
                if change.since != change.entry
                    && known.size() <= MAX_PREFETCH_SIZE
                    && order.rewritten.len() < MAX_PREFETCHES
                {
                    order.rewritten.insert(slot);
                }
                let is_placed = markers::is_standard(key.as_str());
                match is_placed {
                    true => drop(order.queued.insert(item)),
                    false => drop(order.unplaced.insert(item, self.now.saturating_add(BACKLOG_TIMEOUT_MS))),
                }
                is_placed
            }
            ChangeKind::Put(known) => {
                known.size() > MAX_SMALL_OBJECT_SIZE
                    || change.position != position_of(change.entry)
                    || object.in_flight().is_some()
            }
        };
        order.unindexed.extend(change.is_tracked.then_some(item));
    }

    /// Indexes a change that leaves the queue.
    pub(super) fn track(&mut self, slot: usize) {
        let change = self.objects.get_mut(slot).and_then(Object::change_mut).filter(|_| !self.order.markers.is_off());
        if let Some(change) = change.filter(|change| change.is_put() && !change.is_tracked && !change.is_gated) {
            change.is_tracked = true;
            self.order.unindexed.insert((change.position, slot));
        }
    }

    /// Forgets a change that has ended.
    pub(super) fn unorder(&mut self, slot: usize, change: &Change) {
        let Some((key, _)) = self.objects.get(slot).filter(|_| !self.order.markers.is_off()) else { return };
        let Order { unindexed, index, deletes, unplaced, queued, held, changed, rewritten, .. } = &mut self.order;
        let item = (change.position, slot);
        if change.is_gated {
            rewritten.remove(&slot);
            let table = folder_id(markers::table(key.as_str()));
            if unplaced.remove(&item).is_none() && !queued.remove(&item) && held.remove(&(table, item)) {
                changed.insert(table);
            }
        }
        if change.is_delete() {
            deletes.remove(key.as_str(), item, |folder| changed.extend(first_in(held, folder).map(|_| folder)));
        }
        if change.is_tracked && !unindexed.remove(&item) {
            index.remove(key.as_str(), item, |folder| changed.extend(first_in(held, folder).map(|_| folder)));
        }
    }

    /// An earlier version of a key has arrived, so only the entries after that one are outstanding.
    pub(super) fn advance(&mut self, slot: usize) {
        self.advance_commit(slot);
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return };
        self.overdue.remove(&(change.since, slot));
        change.since = change.newer;
        self.overdue.extend((change.since != change.entry).then_some((change.since, slot)));
        let old = (change.position, slot);
        let new = (position_of(change.since), slot);
        if change.is_delete() {
            return;
        }
        let is_tracked = change.is_tracked;
        let Some((key, _)) = self.objects.get(slot).filter(|(key, _)| !self.order.markers.contains(key.as_str()))
        else {
            return;
        };
        let Order { unindexed, index, held, changed, .. } = &mut self.order;
        if is_tracked && !unindexed.remove(&old) {
            index.remove(key.as_str(), old, |folder| changed.extend(first_in(held, folder).map(|_| folder)));
        }
        unindexed.extend(is_tracked.then_some(new));
        if let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) {
            change.position = new.0;
        }
    }

    /// Whether no small object before this position is still queued.
    fn has_passed(&self, position: u64) -> bool {
        self.queues.first_small().is_none_or(|(entry, _)| position_of(entry) >= position)
    }

    /// Whether a marker's table has an outstanding change before its position.
    fn is_blocked(&mut self, table: u64, item: Item) -> bool {
        let (position, slot) = item;
        let Order { unindexed, index, .. } = &mut self.order;
        while let Some(item) = unindexed.first().filter(|(other, _)| *other < position) {
            unindexed.remove(&item);
            if let Some(row) = self.objects.view_slot(item.1) {
                index.insert(row.key.as_str(), item);
            }
        }
        self.blocker(table, (position, slot)).is_some()
    }

    /// The slot of an indexed change that a marker waits for.
    fn blocker(&self, table: u64, item: Item) -> Option<usize> {
        let (position, slot) = item;
        let Order { markers, index, deletes, .. } = &self.order;
        let is_completion = self.objects.get(slot).is_some_and(|(key, _)| markers.is_completion(key.as_str()));
        let firsts = [deletes.first(table).filter(|_| is_completion), index.first(table)];
        firsts.into_iter().flatten().find(|(first, _)| *first < position).map(|(_, slot)| slot)
    }

    fn table_of(&self, slot: usize) -> u64 {
        self.objects.view_slot(slot).map_or(0, |row| folder_id(markers::table(row.key.as_str())))
    }

    /// Queues the markers whose data has arrived.
    pub(super) fn release_markers(&mut self, now_ms: u64) {
        while let Some(first) = self.order.unplaced.first_entry()
            && (self.backlog == Backlog::None || *first.get() <= now_ms)
        {
            let ((position, slot), _) = first.remove_entry();
            self.wake_deletes(position..=position);
            let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { continue };
            self.order.placed = self.order.placed.max(position_of(self.next.saturating_sub(1))).saturating_add(1);
            (change.position, change.is_tracked) = (self.order.placed, true);
            self.order.unindexed.insert((change.position, slot));
            self.order.queued.insert((change.position, slot));
        }
        while let Some(item) = self.order.queued.first().copied().filter(|(position, _)| self.has_passed(*position)) {
            let table = self.table_of(item.1);
            self.order.queued.remove(&item);
            self.order.held.insert((table, item));
            self.order.changed.insert(table);
        }
        while let Some(table) = self.order.changed.pop_first() {
            while let Some((position, slot)) = first_in(&self.order.held, table)
                && !self.is_blocked(table, (position, slot))
            {
                self.order.held.remove(&(table, (position, slot)));
                self.order.rewritten.remove(&slot);
                if let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) {
                    change.is_gated = false;
                }
                self.enqueue(slot);
            }
        }
    }

    /// When [`TransferPlan::release_markers`] or [`TransferPlan::next_prefetch`] has work.
    pub(super) fn markers_due(&self) -> Option<u64> {
        let Order { unplaced, queued, changed, .. } = &self.order;
        let is_passed = queued.first().is_some_and(|(position, _)| self.has_passed(*position));
        if is_passed || !changed.is_empty() || self.prefetchable().is_some() {
            return Some(0);
        }
        unplaced.values().next().map(|deadline| if self.backlog == Backlog::None { 0 } else { *deadline })
    }

    fn prefetchable(&self) -> Option<usize> {
        let is_idle = |slot: &usize| self.objects.get(*slot).is_some_and(|(_, object)| object.in_flight().is_none());
        let is_admitted =
            |slot: &usize| self.change(*slot).is_some_and(|change| change.admission == Admission::Granted);
        let mut admitted = self.order.rewritten.iter().copied().filter(is_admitted);
        admitted.find(is_idle).filter(|_| self.order.prefetches.len() < MAX_PREFETCHES)
    }

    /// A marker to download ahead of its data.
    pub(super) fn next_prefetch(&mut self) -> Option<usize> {
        let slot = self.prefetchable()?;
        self.order.rewritten.remove(&slot);
        self.order.prefetches.insert(slot, self.change(slot)?.position);
        Some(slot)
    }

    /// Whether the task of this key may write. `None` for all but a marker that was issued ahead of its data, so that its
    /// content is downloaded before it is replaced again. If this turns `None` while the task waits, it must not write.
    pub fn is_released(&mut self, key: &ObjectKey) -> Option<bool> {
        if self.order.prefetches.is_empty() {
            return None;
        }
        let slot = self.objects.slot(key)?;
        let position = *self.order.prefetches.get(&slot)?;
        Some(self.has_passed(position) && !self.is_blocked(self.table_of(slot), (position, slot)))
    }

    /// The first held marker of each table, with the object that it waits for.
    pub fn held_markers(&self) -> impl Iterator<Item = (&ObjectKey, &ObjectKey)> {
        let held = &self.order.held;
        let next = |(table, _): &&(u64, Item)| held.range((table.checked_add(1)?, (0, 0))..).next();
        std::iter::successors(held.first(), next).filter_map(|(table, (position, slot))| {
            let blocker = self.blocker(*table, (*position, *slot))?;
            Some((self.objects.get(*slot)?.0, self.objects.get(blocker)?.0))
        })
    }

    /// Positions start over with a new epoch. No change is left.
    pub(super) fn reset_order(&mut self) {
        let markers = self.order.markers.clone();
        let before = std::mem::replace(&mut self.order, Order { markers, ..Order::new(&self.index) });
        for slot in before.prefetches.into_keys() {
            self.objects.get_mut(slot).into_iter().for_each(Object::supersede_task);
        }
    }
}
