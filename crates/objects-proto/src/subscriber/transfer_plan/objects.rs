//! The rows of the selected keys, and the totals derived from them.
//!
//! Other parts may edit a change's flags. A copy, a change or a task is added and removed only here, so the totals stay
//! right.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::nesting::Nesting;
use super::object::{Certainty, Change, ChangeKind, InFlight, Object, Usage, unknown_version};
use super::pending::Pending;
use crate::ObjectVersion;
use crate::index::{Index, KeyCursor, ObjectTable, Row, Set, TableState, tables};

#[derive(Debug)]
pub struct Objects {
    rows: ObjectTable<Object>,
    /// The slots with a change or a task.
    busy: Set<usize>,
    nesting: Nesting,
    /// The totals of the copies, by their last known state.
    stored: Usage,
    pending: Pending,
    /// The slots whose task in flight stores a version that the author may have moved.
    untracked_tasks: BTreeSet<usize>,
    /// Slots that count as deleted unless the replay has a later entry for them.
    presumed_gone: Set<usize>,
}

/// What [`Objects`] keeps outside the index.
#[derive(Default)]
pub struct SavedObjects {
    pub rows: TableState,
    pub busy: usize,
    pub nesting: [usize; 2],
    pub stored: Usage,
}

impl Objects {
    pub fn new(index: &Index) -> Self {
        Self::restore(index, SavedObjects::default())
    }

    /// The saved changes count only after [`Objects::take_saved_change`] and [`Objects::set_change`].
    pub fn restore(index: &Index, saved: SavedObjects) -> Self {
        Self {
            rows: ObjectTable::restore(index, tables::OBJECTS, saved.rows),
            busy: Set::persistent(index, tables::BUSY, saved.busy),
            nesting: Nesting::restore(index, saved.nesting),
            stored: saved.stored,
            pending: Pending::new(index),
            untracked_tasks: BTreeSet::new(),
            presumed_gone: Set::scratch(index),
        }
    }

    /// Writes all rows to the index.
    pub fn save(&mut self) -> SavedObjects {
        let rows = self.rows.state();
        SavedObjects { rows, busy: self.busy.len(), nesting: self.nesting.state(), stored: self.stored }
    }

    pub fn begin_epoch(&mut self, epoch: u32) {
        self.rows.begin_epoch(epoch);
    }

    /// Empties the row cache if it is over its limit.
    pub fn trim(&mut self) {
        self.rows.trim();
    }

    pub fn rows(&self) -> &ObjectTable<Object> {
        &self.rows
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn busy(&self) -> &Set<usize> {
        &self.busy
    }

    pub fn stored(&self) -> Usage {
        self.stored
    }

    pub fn pending(&self) -> &Pending {
        &self.pending
    }

    pub fn slot(&self, key: &ObjectKey) -> Option<usize> {
        self.rows.slot(key)
    }

    pub fn get(&self, slot: usize) -> Option<(&ObjectKey, &Object)> {
        self.rows.get(slot)
    }

    pub fn key(&self, slot: usize) -> Option<&ObjectKey> {
        Some(self.rows.get(slot)?.0)
    }

    pub fn object(&self, slot: usize) -> Option<&Object> {
        Some(self.rows.get(slot)?.1)
    }

    pub fn change(&self, slot: usize) -> Option<&Change> {
        self.object(slot)?.change()
    }

    pub fn change_of(&self, key: &ObjectKey) -> Option<&Change> {
        self.change(self.slot(key)?)
    }

    pub fn change_mut(&mut self, slot: usize) -> Option<&mut Change> {
        self.rows.get_mut(slot)?.change_mut()
    }

    pub fn in_flight(&self, slot: usize) -> Option<&InFlight> {
        self.object(slot)?.in_flight()
    }

    pub fn in_flight_mut(&mut self, slot: usize) -> Option<&mut InFlight> {
        self.rows.get_mut(slot)?.in_flight_mut()
    }

    /// The entries of the current epoch whose version is stored and still wanted, unless their content is `lost`.
    pub fn stored_entries(&mut self, current: u32, lost: &BTreeMap<ObjectKey, BlobHash>) -> Ranges {
        let lost = lost.iter().filter_map(|(key, hash)| {
            let row = self.rows.view(key)?;
            let (epoch, entry) = row.value.number()?;
            (epoch == current && row.value.stored.as_ref()?.hash() == *hash).then_some(entry)
        });
        let lost: Ranges = lost.map(|entry| entry..entry.saturating_add(1)).collect();
        self.rows.numbers().minus(&lost)
    }

    /// Whether the log has had a key above or below this one.
    pub fn is_nested(&self, key: &ObjectKey) -> bool {
        self.nesting.may_collide(key, |name| self.rows.contains(name))
    }

    /// Adds a key, which must be absent.
    pub fn insert(&mut self, key: &ObjectKey, epoch: u32) -> usize {
        self.nesting.add(key);
        self.rows.insert(key.clone(), Object::new(epoch))
    }

    pub fn slot_or_insert(&mut self, key: &ObjectKey, epoch: u32) -> usize {
        self.slot(key).unwrap_or_else(|| self.insert(key, epoch))
    }

    /// Records that an epoch has an entry for the key.
    pub fn enter(&mut self, slot: usize, epoch: u32) -> Option<&Object> {
        let object = self.rows.get_mut(slot)?;
        object.enter(epoch);
        Some(object)
    }

    /// Like [`Objects::enter`], for a put.
    pub fn enter_put(&mut self, slot: usize, epoch: u32, entry: u64) -> Option<&Object> {
        let object = self.rows.get_mut(slot)?;
        object.enter(epoch);
        object.entry = Some(entry);
        Some(object)
    }

    /// Frees an idle key's work state, and its slot if it has no copy.
    pub fn prune(&mut self, slot: usize) {
        let Some(object) = self.rows.get_mut(slot) else { return };
        if object.release_work() {
            self.busy.remove(&slot);
        }
        if !object.has_work() && object.stored.is_none() {
            self.rows.remove(slot);
        }
    }

    /// The object stays in the bucket, and leaves the plan.
    pub fn forget(&mut self, slot: usize) {
        if let Some((key, _)) = self.rows.get(slot) {
            self.nesting.keep(key);
        }
        self.supersede_task(slot);
        self.set_absent(slot);
        self.prune(slot);
    }

    pub fn set_stored(&mut self, slot: usize, stored: Option<ObjectVersion>, certainty: Certainty) {
        let Some(object) = self.rows.get_mut(slot) else { return };
        let now = stored.as_ref().map(ObjectVersion::hash);
        self.stored.remove(object.counted());
        let before = std::mem::replace(&mut object.stored, stored).map(|stored| stored.hash());
        object.certainty = certainty;
        self.stored.add(object.counted());
        self.rows.index(slot, before, now);
    }

    /// The key has no copy, for certain.
    pub fn set_absent(&mut self, slot: usize) {
        self.set_stored(slot, None, Certainty::Certain);
    }

    pub fn set_certainty(&mut self, slot: usize, certainty: Certainty) {
        let Some(object) = self.rows.get_mut(slot) else { return };
        self.stored.remove(object.counted());
        object.certainty = certainty;
        self.stored.add(object.counted());
    }

    /// Marks a key's state as uncertain, because a task may write `wanted` or delete the copy.
    pub fn mark_uncertain(&mut self, slot: usize, wanted: Option<ObjectVersion>) {
        match self.object(slot).map(|object| (object.stored.is_some(), object.certainty)) {
            Some((true, certainty)) if certainty != Certainty::MaybeWritten => {
                self.set_certainty(slot, Certainty::MaybeChanged)
            }
            Some((false, _)) if wanted.is_some() => self.set_stored(slot, wanted, Certainty::MaybeWritten),
            _ => {}
        }
    }

    /// Marks these copies, by key and epoch, as uncertain.
    pub fn distrust(&mut self, is_lost: impl Fn(&ObjectKey, u32) -> bool) {
        let mut cursor = KeyCursor::default();
        while let Some(slots) = self.rows.select(&mut cursor, |row| is_lost(&row.key, row.value.epoch)) {
            slots.into_iter().for_each(|slot| self.mark_uncertain(slot, None));
        }
    }

    /// Takes over a copy that nothing has maintained.
    pub fn adopt(&mut self, key: &ObjectKey, version: ObjectVersion, epoch: u32) {
        let slot = self.slot_or_insert(key, epoch);
        self.set_stored(slot, Some(version), Certainty::MaybeChanged);
    }

    /// A replayed key may have a copy from an epoch that was dropped. A delete must remove it.
    pub fn assume_copy(&mut self, slot: usize, key: &ObjectKey) {
        if self.object(slot).is_some_and(|object| object.stored.is_none()) {
            self.set_stored(slot, Some(unknown_version(key)), Certainty::MaybeWritten);
        }
    }

    /// Another process with this node's key may have applied a pending change, and ended before its checkpoint.
    pub fn assume_attempted(&mut self, slot: usize, kind: &ChangeKind) {
        let Some(object) = self.object(slot) else { return };
        let certain = object.stored.as_ref().filter(|_| object.is_certain(false));
        let wanted = match kind {
            ChangeKind::Put(wanted) if !certain.is_some_and(|stored| stored.is_like(wanted)) => Some(wanted.clone()),
            ChangeKind::Delete => None,
            _ => return,
        };
        self.mark_uncertain(slot, wanted);
    }

    /// A replayed delete was settled. If a later delete superseded it, the copy may still exist.
    pub fn presume_gone(&mut self, slot: usize) {
        self.set_certainty(slot, Certainty::PresumedGone);
        self.presumed_gone.insert(slot);
    }

    /// Downgrades the presumed states of this epoch, after its log was found to be truncated.
    pub fn drop_presumptions(&mut self, epoch: u32) {
        let mut cursor = KeyCursor::default();
        while let Some(slots) = self.rows.select(&mut cursor, |row| row.value.is_presumed(epoch)) {
            for slot in slots {
                match self.object(slot).map(|object| object.certainty) {
                    Some(Certainty::Presumed) => self.set_certainty(slot, Certainty::MaybeChanged),
                    Some(Certainty::PresumedGone) => self.set_certainty(slot, Certainty::MaybeWritten),
                    _ => {}
                }
            }
        }
    }

    /// Removes the copies that are still presumed to be gone.
    pub fn end_replay(&mut self) {
        while let Some(slot) = self.presumed_gone.pop_first() {
            self.rows.trim();
            if self.object(slot).is_some_and(|object| object.certainty == Certainty::PresumedGone) {
                self.set_absent(slot);
                self.prune(slot);
            }
        }
    }

    /// Gives a change to a key that has none.
    pub fn set_change(&mut self, slot: usize, change: Change) {
        let Some(object) = self.rows.get_mut(slot) else { return };
        self.pending.add(slot, &change);
        self.busy.extend((!object.has_work()).then_some(slot));
        object.set_change(change);
    }

    pub fn take_change(&mut self, slot: usize) -> Option<Change> {
        let change = self.rows.get_mut(slot)?.take_change()?;
        self.pending.remove(slot, &change);
        Some(change)
    }

    /// Removes the change and the task of an earlier process, which the totals do not count.
    pub fn take_saved_change(&mut self, slot: usize) -> Option<Change> {
        self.busy.remove(&slot);
        self.rows.get_mut(slot)?.take_work()
    }

    /// An earlier version of a key has arrived, so only the entries after that one are outstanding.
    pub fn advance(&mut self, slot: usize) {
        if let Some(change) = self.rows.get_mut(slot).and_then(Object::change_mut) {
            self.pending.advance(slot, change);
        }
    }

    pub fn add_conflict(&mut self, slot: usize) {
        self.pending.add_conflict(slot);
    }

    pub fn clear_conflicts(&mut self) {
        self.pending.clear_conflicts();
    }

    pub fn begin_task(&mut self, slot: usize, entry: u64, version: Option<ObjectVersion>) -> Option<&InFlight> {
        self.rows.get_mut(slot)?.begin_task(entry, version)
    }

    /// Removes the task in flight for this entry. Also returns whether what it stores is tracked.
    pub fn end_task(&mut self, slot: usize, entry: u64) -> Option<(InFlight, bool)> {
        let in_flight = self.rows.get_mut(slot)?.take_task(entry)?;
        Some((in_flight, !self.untracked_tasks.remove(&slot)))
    }

    /// Marks the task in flight, if any, as no longer needed.
    pub fn supersede_task(&mut self, slot: usize) {
        if let Some(in_flight) = self.in_flight_mut(slot) {
            in_flight.is_current = false;
        }
    }

    /// Disregards what the task in flight, if any, stores.
    pub fn untrack_task(&mut self, slot: usize) {
        if self.in_flight(slot).is_some() {
            self.untracked_tasks.insert(slot);
        }
    }

    pub fn has_untracked_task(&self, slot: usize) -> bool {
        self.untracked_tasks.contains(&slot)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, key, put_change, version};
    use super::*;

    #[test]
    fn a_copy_that_was_only_attempted_does_not_count() {
        let mut rows = Rows::empty();
        let stored = rows.store("stored", 3);
        let new = rows.slot("new");
        rows.objects.mark_uncertain(stored, Some(version(5)));
        rows.objects.mark_uncertain(new, Some(version(5)));
        assert_eq!(rows.objects.stored(), Usage { objects: 1, bytes: 3 });
        rows.objects.set_certainty(new, Certainty::Certain);
        assert_eq!(rows.objects.stored(), Usage { objects: 2, bytes: 8 });
    }

    #[test]
    fn a_key_without_a_copy_keeps_its_slot_until_its_task_ends() {
        let mut objects = Objects::new(&Index::default());
        let slot = objects.insert(&key("a"), 0);
        objects.set_change(slot, put_change(4, 1));
        objects.begin_task(slot, 4, Some(version(1)));
        objects.take_change(slot);
        objects.prune(slot);
        assert_eq!((objects.len(), objects.busy().len()), (1, 1));
        assert!(objects.end_task(slot, 3).is_none() && objects.end_task(slot, 4).is_some());
        objects.prune(slot);
        assert_eq!((objects.len(), objects.busy().len()), (0, 0));
    }

    #[test]
    fn a_presumed_delete_holds_unless_the_log_was_truncated() {
        for (is_truncated, remaining) in [(false, 0), (true, 1)] {
            let mut rows = Rows::empty();
            let slot = rows.store("a", 1);
            rows.objects.presume_gone(slot);
            if is_truncated {
                rows.objects.drop_presumptions(0);
            }
            rows.objects.end_replay();
            assert_eq!(rows.objects.len(), remaining);
        }
    }
}
