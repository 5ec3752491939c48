//! Detects that the server does not send notifications for all changes.
//!
//! A change is unreported if a listing is the first to find it, it leads to an entry, and no notification follows. A
//! listing that is merely out of date leads to no entry.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

use super::ScanScheduler;

/// How long after its entry a change may still be notified.
const GRACE_MS: u64 = 3_000;
/// The most changes that are tracked. One is enough for a report.
const MAX_TRACKED: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Listed,
    Logged,
    /// It counts as unreported from this time on.
    Due(u64),
}

#[derive(Debug, Default)]
pub(super) struct Unreported {
    is_tracking: bool,
    changes: BTreeMap<ObjectKey, Stage>,
}

impl Unreported {
    pub fn on_notified(&mut self, key: &ObjectKey) {
        self.changes.remove(key);
    }

    pub fn on_logged(&mut self, key: &ObjectKey) {
        if let Some(stage @ Stage::Listed) = self.changes.get_mut(key) {
            *stage = Stage::Logged;
        }
    }
}

impl ScanScheduler {
    /// From now on, every change that a listing finds should have had a notification.
    pub fn expect_notifications(&mut self) {
        self.unreported.is_tracking = true;
    }

    /// Notifications were lost for a known reason, so no change is unreported until they are expected again.
    pub fn excuse_notifications(&mut self) {
        self.unreported = Unreported::default();
    }

    /// The keys of the changes that have turned out to be unreported since the last call.
    pub fn take_unreported(&mut self, now_ms: u64) -> Vec<ObjectKey> {
        let mut overdue = Vec::new();
        self.unreported.changes.retain(|key, stage| match *stage {
            Stage::Listed => self.busy.contains(key) || self.debounced.contains_key(key),
            Stage::Logged => {
                *stage = Stage::Due(now_ms.saturating_add(GRACE_MS));
                true
            }
            Stage::Due(due) if due > now_ms => true,
            Stage::Due(_) => {
                overdue.push(key.clone());
                false
            }
        });
        overdue
    }

    /// A listing differs from the catalog at this key, and is about to schedule the work for it.
    pub(super) fn track_unreported(&mut self, key: &ObjectKey) {
        let is_known = self.busy.contains(key)
            || self.debounced.contains_key(key)
            || self.failing.get(key).is_some()
            || self.notifications.contains(key);
        if self.unreported.is_tracking && !is_known && self.unreported.changes.len() < MAX_TRACKED {
            self.unreported.changes.entry(key.clone()).or_insert(Stage::Listed);
        }
    }
}
