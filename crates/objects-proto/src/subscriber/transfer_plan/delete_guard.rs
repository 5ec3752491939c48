//! Delays a burst of deletes until it can be counted, and holds a mass delete until it is confirmed.
//!
//! Applied deletes count for a minute. Their time is that at which the author signed them, so a replay of the catalog
//! restores the count. The window stands still while deletes are held, so waiting releases nothing.

use std::collections::BTreeMap;

use rhio_core::object::deletes::is_mass_delete;
use serde::{Deserialize, Serialize};

use super::backlog::{Backlog, Burst};
use super::object::Change;
use crate::index::{Index, Set};

const WINDOW_SECONDS: u64 = 60;
/// A sign of a [rollback](super::rollbacks) counts as this many applied deletes, which is a mass delete in any bucket.
const ROLLBACK_WEIGHT: usize = usize::MAX >> 12;

/// A mass delete that awaits confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnconfirmedDeletes {
    /// The number of objects that would be deleted.
    pub count: usize,
    /// The number of stored objects.
    pub of: usize,
}

/// The applied deletes that still count. Part of the format of a saved plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecentDeletes {
    /// When the entries that are being received were signed, in seconds.
    signed_at: u64,
    /// The previous epoch ended with held deletes, and this one has not repeated them yet.
    inherits_hold: bool,
    /// The last delete that was received is not applied.
    follows_pending: bool,
    window_end: u64,
    by_second: BTreeMap<u64, usize>,
}

impl RecentDeletes {
    fn count(&self) -> usize {
        self.by_second.values().sum()
    }

    fn add(&mut self) {
        *self.by_second.entry(self.window_end).or_default() += 1;
    }

    fn clear(&mut self) {
        self.by_second.clear();
    }

    fn slide(&mut self) {
        self.window_end = self.signed_at;
        // The author's clock may go back.
        self.by_second.retain(|second, _| second.abs_diff(self.signed_at) < WINDOW_SECONDS);
    }
}

#[derive(Debug)]
pub struct DeleteGuard {
    /// The number of pending deletes that are not confirmed.
    unconfirmed: usize,
    /// The slots of those that are part of a rename.
    renamed: Set<usize>,
    recent: RecentDeletes,
    burst: Option<Burst>,
}

impl DeleteGuard {
    pub fn new(index: &Index) -> Self {
        Self { unconfirmed: 0, renamed: Set::scratch(index), recent: RecentDeletes::default(), burst: None }
    }

    /// The pending deletes, if they need a confirmation. `stored` is the number of stored objects.
    pub fn held(&self, stored: usize) -> Option<UnconfirmedDeletes> {
        let lost = self.unconfirmed.saturating_sub(self.renamed.len());
        if lost == 0 {
            return None;
        }
        let applied = self.recent.count();
        let deletes = UnconfirmedDeletes { count: self.unconfirmed, of: stored };
        is_mass_delete(lost + applied, stored + applied).then_some(deletes)
    }

    /// When deletes may start. `None` while they are held.
    pub fn start(&self, stored: usize, backlog: Backlog) -> Option<u64> {
        self.held(stored).is_none().then(|| self.burst.map_or(0, |burst| burst.end(backlog)))
    }

    pub fn has_unconfirmed(&self) -> bool {
        self.unconfirmed > 0
    }

    /// When the entries that are being received were signed, in seconds.
    pub fn signed_at(&self) -> u64 {
        self.recent.signed_at
    }

    pub fn set_signed_at(&mut self, seconds: u64) {
        self.recent.signed_at = seconds;
    }

    /// Receives a delete that was applied before the restart.
    pub fn receive_applied(&mut self) {
        self.recent.slide();
        self.recent.add();
        self.recent.follows_pending = false;
    }

    /// Receives a delete that needs a task.
    pub fn receive(&mut self, stored: usize, is_replaying: bool, now_ms: u64) {
        self.slide_unless_held(stored, is_replaying);
        self.recent.follows_pending = true;
        self.burst = Some(Burst::following(self.burst, now_ms));
    }

    /// Holds the pending deletes, and those of the next minute.
    pub fn receive_rollback(&mut self, stored: usize, is_replaying: bool) {
        self.slide_unless_held(stored, is_replaying);
        self.recent.by_second.insert(self.recent.window_end, ROLLBACK_WEIGHT);
    }

    /// Whether a hold is due to a rollback.
    pub fn holds_rollback(&self, stored: usize) -> bool {
        self.recent.count() >= ROLLBACK_WEIGHT && self.held(stored).is_some()
    }

    fn slide_unless_held(&mut self, stored: usize, is_replaying: bool) {
        // A replay knows the number of stored objects only at its end.
        let may_be_held = if is_replaying { self.recent.follows_pending } else { self.held(stored).is_some() };
        if !may_be_held && !self.recent.inherits_hold {
            self.recent.slide();
        }
    }

    pub fn add(&mut self, change: &Change) {
        self.unconfirmed += usize::from(change.is_unconfirmed_delete());
    }

    pub fn remove(&mut self, slot: usize, change: &Change) {
        if change.is_delete() {
            self.unconfirmed -= usize::from(!change.confirmed);
            self.renamed.remove(&slot);
        }
    }

    /// A delete that counts was applied.
    pub fn count_applied(&mut self) {
        self.recent.add();
    }

    pub fn is_renamed(&self, slot: usize) -> bool {
        self.renamed.contains(&slot)
    }

    pub fn set_renamed(&mut self, slot: usize, is_renamed: bool) {
        if is_renamed {
            self.renamed.insert(slot);
        } else {
            self.renamed.remove(&slot);
        }
    }

    /// Leaves one delete out of the count.
    pub fn confirm(&mut self, slot: usize, delete: &mut Change) {
        self.remove(slot, delete);
        delete.confirmed = true;
    }

    pub fn unconfirm(&mut self, delete: &mut Change) {
        self.unconfirmed += usize::from(std::mem::take(&mut delete.confirmed));
    }

    /// Starts the count again. Returns whether there were unconfirmed deletes, which the caller must mark as confirmed.
    #[must_use]
    pub fn confirm_all(&mut self) -> bool {
        self.recent.clear();
        self.renamed.clear();
        std::mem::take(&mut self.unconfirmed) > 0
    }

    /// Must be called while the epoch's deletes are still pending.
    pub fn end_epoch(&mut self, stored: usize) {
        self.recent.inherits_hold |= self.held(stored).is_some();
        self.burst = None;
    }

    /// The new epoch has repeated the deletes that the previous one held.
    pub fn end_snapshot(&mut self) {
        self.recent.inherits_hold = false;
    }

    /// Lets the pending deletes, if there are any, wait for further entries.
    pub fn restart_burst(&mut self, has_pending: bool, now_ms: u64) {
        self.burst = has_pending.then_some(Burst::starting(now_ms));
    }

    pub fn save(&self) -> RecentDeletes {
        self.recent.clone()
    }

    pub fn begin_restore(&mut self, recent: RecentDeletes) {
        self.recent = recent;
    }

    /// The saved changes have been added again.
    pub fn end_restore(&mut self, has_pending: bool, now_ms: u64) {
        self.recent.follows_pending = has_pending;
        self.restart_burst(has_pending, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::delete_change;
    use super::*;

    const STORED: usize = 20;

    fn receive(guard: &mut DeleteGuard, count: u64) {
        for entry in 0..count {
            guard.receive(STORED, false, 0);
            guard.add(&delete_change(entry));
        }
    }

    #[test]
    fn a_rename_or_a_confirmation_takes_a_delete_out_of_the_count() {
        let mut guard = DeleteGuard::new(&Index::default());
        receive(&mut guard, 12);
        guard.set_renamed(0, true);
        assert_eq!(guard.held(STORED), Some(UnconfirmedDeletes { count: 12, of: STORED }));
        let mut delete = delete_change(1);
        guard.confirm(1, &mut delete);
        assert_eq!(guard.held(STORED), None);
        guard.unconfirm(&mut delete);
        assert_eq!(guard.start(STORED, Backlog::None), None);
    }

    #[test]
    fn applied_deletes_count_for_a_minute() {
        for (seconds, is_held) in [(WINDOW_SECONDS - 1, true), (WINDOW_SECONDS, false)] {
            let mut guard = DeleteGuard::new(&Index::default());
            (0..10).for_each(|_| guard.receive_applied());
            guard.set_signed_at(seconds);
            receive(&mut guard, 1);
            assert_eq!(guard.held(STORED).is_some(), is_held);
        }
    }
}
