//! Holds a mass overwrite until it is confirmed, by the measure of a [mass delete](super::delete_guard).
//!
//! An overwrite is a put that gives a stored copy other content. A key counts once, however often it is rewritten. While
//! the guard is off, only a put of an older version counts, as from a source that was restored from a backup.
//! One overwrite that is a sign of a [rollback](super::rollbacks) is enough for a hold.

use std::collections::BTreeMap;

use rhio_core::object::deletes::{MASS_DELETE_THRESHOLD, is_mass_delete};

use super::backlog::{Backlog, Burst};
use super::object::{Object, Wait};
use super::objects::Objects;
use super::queue::Queues;
use crate::ObjectVersion;
use crate::index::{Index, Set};

const WINDOW_SECONDS: u64 = 60;

/// A mass overwrite that awaits confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldOverwrites {
    pub count: usize,
    /// The number of stored objects.
    pub of: usize,
}

#[derive(Debug)]
pub struct OverwriteGuard {
    is_on: bool,
    /// The slots of the unconfirmed overwrites.
    pending: Set<usize>,
    /// Those of them that have left their queue.
    parked: Set<usize>,
    /// Those of them that are signs of a rollback.
    reverted: Set<usize>,
    /// The applied ones that still count, each with the author's time in seconds.
    recent: BTreeMap<usize, u64>,
    window_end: u64,
    burst: Option<Burst>,
    /// How many were parked in a saved plan. That lacks `recent`, which may have been the reason for their hold.
    inherited: usize,
}

impl OverwriteGuard {
    pub fn new(index: &Index) -> Self {
        Self {
            is_on: false,
            pending: Set::scratch(index),
            parked: Set::scratch(index),
            reverted: Set::scratch(index),
            recent: BTreeMap::new(),
            window_end: 0,
            burst: None,
            inherited: 0,
        }
    }

    pub fn has(&self, slot: usize) -> bool {
        self.is_pending() && self.pending.contains(&slot)
    }

    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The slot's put has been stored.
    pub fn apply(&mut self, slot: usize) {
        if self.has(slot) {
            self.pending.remove(&slot);
            self.reverted.remove(&slot);
            self.recent.insert(slot, self.window_end);
        }
    }

    /// The slot's change has ended, or has found an application's object.
    pub fn remove(&mut self, slot: usize) {
        if self.has(slot) {
            self.pending.remove(&slot);
            self.parked.remove(&slot);
            self.reverted.remove(&slot);
        }
    }

    /// The slot's overwrite, which is counted, is a sign of a rollback.
    pub fn add_rollback(&mut self, slot: usize) {
        self.reverted.insert(slot);
    }

    pub fn holds_rollback(&self) -> bool {
        !self.reverted.is_empty()
    }

    /// A saved plan had the slot's change out of its queue.
    pub fn inherit(&mut self, slot: usize) {
        self.inherited += usize::from(self.has(slot));
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    pub fn set_on(&mut self, is_on: bool) {
        self.is_on = is_on;
    }

    /// The pending overwrites, if they need a confirmation. `stored` is the number of stored objects.
    pub fn held(&self, stored: usize) -> Option<HeldOverwrites> {
        let held = HeldOverwrites { count: self.pending.len(), of: stored.max(self.pending.len()) };
        let is_mass = self.inherited > MASS_DELETE_THRESHOLD || is_mass_delete(held.count + self.recent.len(), held.of);
        (held.count > 0 && (is_mass || self.holds_rollback())).then_some(held)
    }

    pub fn is_overwrite(&self, object: &Object, wanted: &ObjectVersion) -> bool {
        let stored = object.counted();
        stored.is_some_and(|stored| stored.hash() != wanted.hash() && (self.is_on || wanted.is_older_than(stored)))
    }

    /// Counts an overwrite. `signed_at` is the author's time in seconds.
    pub fn add(&mut self, slot: usize, stored: usize, signed_at: u64, now_ms: u64) {
        // The window stands still during a hold, so waiting releases nothing.
        if self.held(stored).is_none() {
            self.slide(signed_at);
        }
        if !self.is_pending() {
            self.inherited = 0;
        }
        self.recent.remove(&slot);
        self.pending.insert(slot);
        self.burst = Some(Burst::following(self.burst, now_ms));
    }

    /// When overwrites may start. `None` while they are held.
    fn start(&self, stored: usize, backlog: Backlog) -> Option<u64> {
        self.held(stored).is_none().then(|| self.burst.unwrap_or_default().end(backlog))
    }

    /// When the parked overwrites are to be [released](Self::release).
    pub fn due(&self, stored: usize, backlog: Backlog) -> Option<u64> {
        self.start(stored, backlog).filter(|_| !self.parked.is_empty())
    }

    /// Returns whether the slot has an overwrite that may not start. The caller must then park it.
    pub fn hold(&mut self, slot: usize, stored: usize, backlog: Backlog, now_ms: u64) -> bool {
        if !self.has(slot) || self.start(stored, backlog).is_some_and(|start| start <= now_ms) {
            return false;
        }
        self.parked.insert(slot);
        true
    }

    pub fn release(&mut self, objects: &mut Objects, queues: &mut Queues) {
        while let Some(slot) = self.parked.pop_first() {
            objects.trim();
            queues.release(objects, slot, Wait::Hold);
        }
    }

    pub fn confirm_all(&mut self, objects: &mut Objects, queues: &mut Queues) {
        self.release(objects, queues);
        self.recent.clear();
        while let Some(slot) = self.pending.pop_first() {
            objects.trim();
            self.reverted.remove(&slot);
            if let Some(change) = objects.change_mut(slot) {
                change.confirmed = true;
            }
        }
    }

    fn slide(&mut self, signed_at: u64) {
        if std::mem::replace(&mut self.window_end, signed_at) != signed_at {
            // The author's clock may go back.
            self.recent.retain(|_, second| second.abs_diff(signed_at) < WINDOW_SECONDS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, put_change, version};
    use super::*;

    #[test]
    fn while_the_guard_is_off_only_an_older_version_counts() {
        let mut rows = Rows::empty();
        let slot = rows.store("a", 2);
        let object = rows.objects.object(slot).unwrap();
        let mut guard = OverwriteGuard::new(&rows.index);
        assert_eq!([1, 2, 3].map(|content| guard.is_overwrite(object, &version(content))), [true, false, false]);
        guard.set_on(true);
        assert_eq!([1, 2, 3].map(|content| guard.is_overwrite(object, &version(content))), [true, false, true]);
    }

    #[test]
    fn a_mass_overwrite_returns_to_its_queue_when_it_is_confirmed() {
        let mut rows = Rows::empty();
        let mut guard = OverwriteGuard::new(&rows.index);
        let slots: Vec<_> = (0..11).map(|entry| rows.queue(&entry.to_string(), put_change(entry, 1))).collect();
        slots.iter().for_each(|slot| guard.add(*slot, 20, 0, 0));
        assert_eq!(guard.held(20), Some(HeldOverwrites { count: 11, of: 20 }));
        for slot in &slots {
            assert!(guard.hold(*slot, 20, Backlog::None, u64::MAX));
            rows.queues.park(&mut rows.objects, *slot, Wait::Hold);
        }
        assert_eq!(guard.due(20, Backlog::None), None);
        guard.confirm_all(&mut rows.objects, &mut rows.queues);
        assert_eq!((guard.held(20), rows.take_due(0)), (None, slots));
    }
}
