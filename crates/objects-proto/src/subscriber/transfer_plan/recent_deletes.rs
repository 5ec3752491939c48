//! The applied deletes that still count towards a mass delete.
//!
//! Time is that at which the author signed a delete, so a replay of the catalog restores the count. The window stands still
//! while deletes are held, so waiting releases nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::TransferPlan;

const WINDOW_SECONDS: u64 = 60;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecentDeletes {
    /// When the entries that are being received were signed, in seconds.
    pub signed_at: u64,
    /// The previous epoch ended with held deletes, and this one has not repeated them yet.
    pub inherits_hold: bool,
    /// The last delete that was received is not applied.
    pub follows_pending: bool,
    window_end: u64,
    by_second: BTreeMap<u64, usize>,
}

impl RecentDeletes {
    pub fn count(&self) -> usize {
        self.by_second.values().sum()
    }

    pub fn add(&mut self) {
        *self.by_second.entry(self.window_end).or_default() += 1;
    }

    pub fn clear(&mut self) {
        self.by_second.clear();
    }

    fn slide(&mut self) {
        self.window_end = self.signed_at;
        // The author's clock may go back.
        self.by_second.retain(|second, _| second.abs_diff(self.signed_at) < WINDOW_SECONDS);
    }
}

impl TransferPlan {
    /// Moves the window to a received delete. `was_applied`: before the restart.
    pub(super) fn count_delete(&mut self, was_applied: bool) {
        // A replay knows the number of stored objects only at its end.
        let may_be_held =
            if self.replaying { self.recent_deletes.follows_pending } else { self.deletes_held().is_some() };
        let recent = &mut self.recent_deletes;
        if was_applied {
            recent.slide();
            recent.add();
        } else if !may_be_held && !recent.inherits_hold {
            recent.slide();
        }
        recent.follows_pending = !was_applied;
    }
}
