//! Detects that the server does not send notifications for all changes.
//!
//! A change is unreported if a listing is the first to find it, it leads to an entry, and no notification follows. A
//! listing that is merely out of date leads to no entry.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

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

    pub fn start_tracking(&mut self) {
        self.is_tracking = true;
    }

    /// A listing is the first to find that this key differs from the catalog.
    pub fn on_listed(&mut self, key: &ObjectKey) {
        if self.is_tracking && self.changes.len() < MAX_TRACKED {
            self.changes.entry(key.clone()).or_insert(Stage::Listed);
        }
    }

    /// The changes that have turned out to be unreported. Forgets those whose work has ended without an entry.
    pub fn take_overdue(&mut self, now_ms: u64, is_in_progress: impl Fn(&ObjectKey) -> bool) -> Vec<ObjectKey> {
        let mut overdue = Vec::new();
        self.changes.retain(|key, stage| match *stage {
            Stage::Listed => is_in_progress(key),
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::key;

    #[test]
    fn only_a_logged_change_without_a_notification_is_reported() {
        let mut unreported = Unreported::default();
        unreported.on_listed(&key("early"));
        unreported.start_tracking();
        for name in ["silent", "notified", "stale"] {
            unreported.on_listed(&key(name));
        }
        for name in ["early", "silent", "notified"] {
            unreported.on_logged(&key(name));
        }
        assert_eq!(unreported.take_overdue(0, |_| false), []);
        unreported.on_notified(&key("notified"));
        unreported.on_logged(&key("stale"));
        assert_eq!(unreported.take_overdue(GRACE_MS, |_| false), [key("silent")]);
        assert_eq!(unreported.take_overdue(2 * GRACE_MS, |_| false), []);
    }
}
