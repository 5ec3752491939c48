//! Tracks when the log has every change that the bucket had at the start of a listing, while later changes keep arriving.
//!
//! A listing skips busy keys, whose request may predate it. So each of those gets a check of its own once it is idle.

use std::collections::BTreeMap;
use std::mem::take;

use rhio_core::object::ObjectKey;

use super::ScanScheduler;
use crate::publisher::inventory::Inventory;

/// What an awaited key still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// Its running work may miss the change, so another check must follow.
    Recheck,
    /// Its running work covers the change.
    Result,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    /// The listing runs, or keys that it lacked have yet to be scheduled.
    Collecting,
    /// No key is added any more.
    Draining,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    phase: Phase,
    /// Only keys that were busy, debounced or failing, and so bounded like those.
    awaited: BTreeMap<ObjectKey, Need>,
}

impl ScanScheduler {
    /// Starts to track the listing that is about to begin, in place of an earlier one.
    pub fn begin_catch_up(&mut self) {
        let awaited = self.busy.iter().map(|key| (key.clone(), Need::Recheck)).collect();
        self.catch_up = CatchUp { phase: Phase::Collecting, awaited };
    }

    /// Stops tracking, because the listing has failed.
    pub fn cancel_catch_up(&mut self) {
        self.catch_up = CatchUp::default();
    }

    /// How many changes from before the tracked listing the log may still lack. That listing must be complete. An object
    /// that is logged as unreadable does not count.
    pub fn poll_catch_up(&mut self, inventory: &Inventory) -> usize {
        if self.catch_up.phase == Phase::Collecting {
            if self.unswept() > 0 {
                return self.unswept() + self.busy.len();
            }
            let failing = self.failing.iter().map(|(key, _)| key);
            for key in self.busy.iter().chain(self.debounced.keys()).chain(failing) {
                self.catch_up.awaited.entry(key.clone()).or_insert(Need::Result);
            }
            self.catch_up.phase = Phase::Draining;
        }
        let mut awaited = take(&mut self.catch_up.awaited);
        awaited.retain(|key, need| {
            if *need == Need::Recheck && !self.busy.contains(key) {
                *need = Need::Result;
                self.find(key.clone());
            }
            self.is_unsettled(inventory, key)
        });
        self.catch_up.awaited = awaited;
        self.catch_up.awaited.len() + usize::from(self.has_untracked_checks(inventory))
    }

    /// Whether the log may be wrong about this key without saying so.
    fn is_unsettled(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let is_failing = self.failing.get(key).is_some_and(|failure| failure.vanished.is_none());
        self.busy.contains(key) || self.debounced.contains_key(key) || (is_failing && !inventory.is_unread(key))
    }

    /// A listing lacks this key, and is about to schedule its check.
    pub(super) fn catch_up_unlisted(&mut self, key: &ObjectKey) {
        if self.catch_up.phase == Phase::Collecting && self.busy.contains(key) {
            self.catch_up.awaited.insert(key.clone(), Need::Recheck);
        }
    }

    /// An entry for this key is durable. That also ends the wait for a key which is rewritten too often to be seen idle.
    pub(super) fn catch_up_logged(&mut self, key: &ObjectKey) {
        if self.catch_up.phase == Phase::Draining && self.catch_up.awaited.remove(key) == Some(Need::Recheck) {
            self.catch_up.awaited.insert(key.clone(), Need::Result);
            self.find(key.clone());
        }
    }
}
