//! Checks the keys that a listing lacked, a batch at a time. There may be millions, so each set is a cursor into an
//! inventory.

use std::collections::VecDeque;

use rhio_core::object::ObjectKey;

use super::ScanScheduler;
use crate::publisher::inventory::{FoundKeys, Inventory, Unlisted};

/// The most keys that a cursor examines in one step.
const STEP: usize = 1_024;
/// The bucket's cursors pause while this many keys are being checked, and those of tables at twice as many.
const MAX_CHECKS: usize = 2 * STEP;

/// The logged data of the folders with a `_SUCCESS`, as far as their listing has not found it.
#[derive(Debug, Default)]
pub(super) struct TableSweep {
    /// The last one is being swept.
    folders: Vec<Box<str>>,
    /// The last key that was examined in that folder.
    after: Option<ObjectKey>,
    found: FoundKeys,
}

impl TableSweep {
    pub fn add_folder(&mut self, folder: &str) {
        self.folders.push(folder.into());
    }

    /// Records a key that was listed, or first logged after the listing began.
    pub fn exempt(&mut self, inventory: &Inventory, key: &ObjectKey) {
        if !self.folders.is_empty() {
            self.found.insert(inventory, key);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Sweeps {
    /// The keys that bucket listings lacked: of the listing that is being swept, and of the latest one after it.
    gone: VecDeque<Unlisted>,
    /// The first of those belongs to the epoch's first listing. Later ones could hold back `Complete` for ever.
    blocks_complete: bool,
    /// The last key of older epochs that was examined.
    last_older: Option<ObjectKey>,
    is_older_done: bool,
    /// Those of finished table listings. They take turns.
    tables: VecDeque<TableSweep>,
    /// The `Find` requests that are queued or in flight.
    pub finds: usize,
}

impl Sweeps {
    pub fn add_table(&mut self, sweep: TableSweep) {
        self.tables.extend((!sweep.folders.is_empty()).then_some(sweep));
    }

    /// Whether every key that blocks `Complete` has been scheduled.
    pub fn allows_complete(&self) -> bool {
        self.is_older_done && !self.blocks_complete
    }

    fn is_bucket_swept(&self) -> bool {
        self.is_older_done && self.gone.is_empty()
    }

    /// Whether the cursor over the older epochs has yet to reach this key.
    pub fn is_ahead(&self, key: &ObjectKey) -> bool {
        !self.is_older_done && self.last_older.as_ref().is_none_or(|last| last < key)
    }

    pub fn on_logged(&mut self, inventory: &Inventory, key: &ObjectKey) {
        self.tables.iter_mut().for_each(|sweep| sweep.exempt(inventory, key));
    }
}

impl ScanScheduler {
    fn checks(&self) -> usize {
        self.sweeps.finds + self.missing.unwitnessed()
    }

    fn has_sweep_capacity(&self) -> bool {
        self.checks() < MAX_CHECKS && self.accepts_deletes()
    }

    fn can_sweep_bucket(&self) -> bool {
        self.listed && !self.sweeps.is_bucket_swept() && self.has_sweep_capacity()
    }

    /// The first table sweep that may continue. Held deletes do not pause it: they may be waiting for its marker.
    fn ready_table_sweep(&self) -> Option<usize> {
        let is_ready = |sweep: &TableSweep| sweep.folders.last().is_some_and(|name| self.barriers.can_await(name));
        self.sweeps.tables.iter().position(is_ready).filter(|_| self.checks() < 2 * MAX_CHECKS)
    }

    pub(super) fn can_sweep(&self) -> bool {
        self.can_sweep_bucket() || self.ready_table_sweep().is_some()
    }

    /// Advances each cursor that has capacity by one step.
    pub(super) fn sweep(&mut self, inventory: &Inventory, now_ms: u64) {
        if self.can_sweep_bucket() {
            self.sweep_gone(inventory, now_ms);
            self.sweep_older(inventory);
        }
        if let Some(mut sweep) = self.ready_table_sweep().and_then(|index| self.sweeps.tables.remove(index)) {
            self.sweep_table(inventory, &mut sweep);
            self.sweeps.add_table(sweep);
        }
    }

    /// Starts to check the keys that the listing which has just ended lacked. A running cursor is not replaced, because
    /// keys whose checks keep failing would then starve the later ones.
    pub(super) fn sweep_unlisted(&mut self, inventory: &Inventory, now_ms: u64) {
        self.sweeps.gone.truncate(1);
        self.sweeps.gone.extend(Some(Unlisted::new(inventory)).filter(|unlisted| !unlisted.is_done()));
        self.sweeps.blocks_complete |= !self.listed && !self.sweeps.gone.is_empty();
        if self.has_sweep_capacity() {
            self.sweep_gone(inventory, now_ms);
        }
    }

    fn sweep_gone(&mut self, inventory: &Inventory, now_ms: u64) {
        let Some(unlisted) = self.sweeps.gone.front_mut() else { return };
        let keys = unlisted.take(inventory, STEP);
        self.sweeps.blocks_complete &= self.sweeps.gone.pop_front_if(|unlisted| unlisted.is_done()).is_none();
        self.check_gone(&keys, now_ms);
    }

    pub(super) fn check_gone(&mut self, keys: &[ObjectKey], now_ms: u64) {
        for key in keys {
            {
                self.track_unreported(key);
                self.catch_up_unlisted(key);
            }
            self.find(key.clone());
            self.on_listed_change(key);
            self.notifications.start_grace(now_ms);
        }
    }

    /// `Complete` deletes the keys of older epochs that this one lacks, so each must be logged or confirmed deleted first.
    pub(super) fn sweep_older(&mut self, inventory: &Inventory) {
        self.sweeps.is_older_done |= self.complete;
        if self.sweeps.is_older_done {
            return;
        }
        let keys: Vec<_> = self.previous.keys_under("", self.sweeps.last_older.as_ref()).take(STEP).collect();
        self.sweeps.is_older_done = keys.len() < STEP;
        self.sweeps.last_older = keys.last().cloned();
        for key in keys.into_iter().filter(|key| !inventory.holds(key)) {
            // Listed keys are already scheduled.
            if !self.debounced.contains_key(&key) && self.failing.get(&key).is_none() {
                self.find(key.clone());
            }
            self.unresolved.insert(key);
        }
    }

    fn sweep_table(&mut self, inventory: &Inventory, sweep: &mut TableSweep) {
        let mut budget = STEP;
        while budget > 0
            && let Some(folder) = sweep.folders.last()
        {
            let examined: Vec<_> = inventory.keys_under(folder, sweep.after.as_ref()).take(budget).collect();
            let is_done = examined.len() < budget;
            budget -= examined.len().max(1);
            sweep.after = examined.last().filter(|_| !is_done).cloned();
            for key in examined.into_iter().filter(|key| !sweep.found.contains(inventory, key)) {
                self.await_delete(folder, key);
            }
            if is_done {
                self.waiting.extend(self.barriers.end_sweep(folder));
                sweep.folders.pop();
            }
        }
    }

    /// An upper bound of the checks that the bucket's cursors have yet to schedule.
    pub(super) fn unswept(&self) -> usize {
        let older = if self.sweeps.is_older_done { 0 } else { self.previous.len().max(1) };
        older + self.sweeps.gone.iter().map(Unlisted::remaining).max().unwrap_or(0)
    }
}
