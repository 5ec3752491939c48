//! Holds a mass overwrite until it is confirmed, by the measure of a [mass delete](super::delete_guard).
//!
//! An overwrite is a put that gives a stored copy other content. A key counts once, however often it is rewritten. While
//! the guard is off, only a put of an older version counts, as from a source that was restored from a backup.

use std::collections::BTreeMap;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::{MASS_DELETE_THRESHOLD, is_mass_delete};

use super::state::{Change, ChangeKind, Object};
use super::{Backlog, DELETE_DEBOUNCE_MS, MAX_DELETE_DELAY_MS, TransferPlan};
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
pub(super) struct OverwriteGuard {
    pub is_on: bool,
    /// The slots of the unconfirmed overwrites.
    pending: Set<usize>,
    /// Those of them that have left their queue.
    parked: Set<usize>,
    /// The applied ones that still count, each with the author's time in seconds.
    recent: BTreeMap<usize, u64>,
    window_end: u64,
    /// The arrival times of the first and the latest overwrite of the current burst.
    burst: Option<(u64, u64)>,
    /// How many were parked in a saved plan. That lacks `recent`, which may have been the reason for their hold.
    inherited: usize,
}

impl OverwriteGuard {
    pub fn new(index: &Index) -> Self {
        Self {
            is_on: false,
            pending: Set::scratch(index),
            parked: Set::scratch(index),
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
            self.recent.insert(slot, self.window_end);
        }
    }

    /// The slot's change has ended, or has found an application's object.
    pub fn remove(&mut self, slot: usize) {
        if self.has(slot) {
            self.pending.remove(&slot);
            self.parked.remove(&slot);
        }
    }

    /// A saved plan had the slot's change out of its queue.
    pub fn inherit(&mut self, slot: usize) {
        self.inherited += usize::from(self.has(slot));
    }

    fn slide(&mut self, signed_at: u64) {
        if std::mem::replace(&mut self.window_end, signed_at) != signed_at {
            // The author's clock may go back.
            self.recent.retain(|_, second| second.abs_diff(signed_at) < WINDOW_SECONDS);
        }
    }
}

impl TransferPlan {
    fn held_overwrites(&self) -> Option<HeldOverwrites> {
        let OverwriteGuard { pending, recent, inherited, .. } = &self.overwrites;
        let held = HeldOverwrites { count: pending.len(), of: self.stored_objects().max(pending.len()) };
        let is_mass = *inherited > MASS_DELETE_THRESHOLD || is_mass_delete(held.count + recent.len(), held.of);
        (held.count > 0 && is_mass).then_some(held)
    }

    fn counts_as_overwrite(&self, slot: usize, wanted: &ObjectVersion) -> bool {
        let stored = self.objects.get(slot).and_then(|(_, object)| object.counted());
        stored.is_some_and(|stored| {
            stored.hash() != wanted.hash() && (self.overwrites.is_on || wanted.is_older_than(stored))
        })
    }

    /// Counts a new change, if it is an overwrite.
    pub(super) fn add_overwrite(&mut self, slot: usize, change: &Change) {
        if let ChangeKind::Put(wanted) = &change.kind
            && self.counts_as_overwrite(slot, wanted)
        {
            self.count_overwrite(slot, self.now);
        }
    }

    fn count_overwrite(&mut self, slot: usize, now_ms: u64) {
        // The window stands still during a hold, so waiting releases nothing.
        let is_held = self.held_overwrites().is_some();
        let guard = &mut self.overwrites;
        if !is_held {
            guard.slide(self.recent_deletes.signed_at);
        }
        if !guard.is_pending() {
            guard.inherited = 0;
        }
        guard.recent.remove(&slot);
        guard.pending.insert(slot);
        let running = guard.burst.filter(|(_, last)| now_ms < last.saturating_add(DELETE_DEBOUNCE_MS));
        guard.burst = Some((running.map_or(now_ms, |(first, _)| first), now_ms));
    }

    /// Counts a put that was settled before the restart, if it was an overwrite.
    pub(super) fn replay_overwrite(&mut self, slot: usize, stored: &ObjectVersion) {
        if self.counts_as_overwrite(slot, stored) {
            self.count_overwrite(slot, self.now);
            self.overwrites.apply(slot);
        }
    }

    /// When overwrites may start. A burst waits until it can be counted in full. `None` while they are held.
    fn overwrites_start(&self) -> Option<u64> {
        let (first, last) = self.overwrites.burst.unwrap_or_default();
        let quiet = if self.backlog == Backlog::Entries { u64::MAX } else { last.saturating_add(DELETE_DEBOUNCE_MS) };
        self.held_overwrites().is_none().then(|| quiet.min(first.saturating_add(MAX_DELETE_DELAY_MS)))
    }

    pub(super) fn overwrites_due(&self) -> Option<u64> {
        self.overwrites_start().filter(|_| !self.overwrites.parked.is_empty())
    }

    /// Takes an overwrite out of its queue, unless it may start. Returns whether it did.
    pub(super) fn hold_overwrite(&mut self, slot: usize, now_ms: u64) -> bool {
        if !self.overwrites.has(slot) || self.overwrites_start().is_some_and(|start| start <= now_ms) {
            return false;
        }
        self.overwrites.parked.insert(slot);
        self.park(slot)
    }

    pub(super) fn release_overwrites(&mut self, now_ms: u64) {
        if self.overwrites_due().is_some_and(|due| due <= now_ms) {
            self.unpark_overwrites();
        }
    }

    fn unpark_overwrites(&mut self) {
        while let Some(slot) = self.overwrites.parked.pop_first() {
            self.objects.trim();
            if let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut).filter(|it| it.is_held) {
                change.is_held = false;
                self.enqueue(slot);
            }
        }
    }
}

impl TransferPlan {
    /// Holds a mass overwrite until [`TransferPlan::confirm_overwrites`]. To be called before anything is received.
    #[must_use]
    pub fn with_overwrite_guard(mut self, is_on: bool) -> Self {
        self.overwrites.is_on = is_on;
        self
    }

    /// The pending overwrites, if they need a confirmation. A restart forgets what was confirmed.
    pub fn overwrites_held(&self) -> Option<HeldOverwrites> {
        self.held_overwrites()
    }

    /// Confirms the overwrites that are pending now. Later ones are counted separately.
    pub fn confirm_overwrites(&mut self) {
        self.unpark_overwrites();
        self.overwrites.recent.clear();
        while let Some(slot) = self.overwrites.pending.pop_first() {
            self.objects.trim();
            self.objects.get_mut(slot).and_then(Object::change_mut).into_iter().for_each(|it| it.confirmed = true);
        }
    }

    /// Whether the key's task may replace other content. If not, it ends with [`TransferPlan::report_overwrite`].
    pub fn may_overwrite(&self, key: &ObjectKey) -> bool {
        let is_counted = |slot| self.overwrites.has(slot) && self.held_overwrites().is_none();
        let is_confirmed = |slot| self.change(slot).is_some_and(|change| change.confirmed);
        !self.overwrites.is_on || self.objects.slot(key).is_some_and(|slot| is_confirmed(slot) || is_counted(slot))
    }

    /// The content of the key's copy, if this put is of an older version and deleted objects are kept. The source has
    /// then lost that content.
    pub fn newer_content(&self, put: &Put) -> Option<BlobHash> {
        let stored = self.tracked(&put.key).filter(|_| self.deletes == rhio_core::object::deletes::Deletes::Keep)?;
        (stored.hash() != put.hash && ObjectVersion::new(put).is_older_than(&stored)).then(|| stored.hash())
    }

    /// Requeues a task that has found a copy which the plan does not know, as after its state was lost.
    pub fn report_overwrite(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let is_uncounted = |slot: &usize| self.change(*slot).is_some_and(|it| it.is_put() && !it.confirmed);
        if let Some(slot) = self.objects.slot(key).filter(is_uncounted).filter(|slot| !self.overwrites.has(*slot)) {
            self.count_overwrite(slot, now_ms);
        }
        self.postpone(key, entry, now_ms);
    }
}
