//! Rechecks objects that were read right after they were written.
//!
//! S3 reports mtimes in whole seconds, so listings miss an overwrite within the same second that changes only
//! attributes. Such objects get one more HEAD after that second.

use std::collections::BTreeSet;

use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;

/// One second, plus a margin for clock skew.
const RECHECK_DELAY_MS: u64 = 2_000;

/// The scheduled rechecks of one bucket, by due time.
#[derive(Debug, Default)]
pub(super) struct Recent(BTreeSet<(u64, ObjectKey)>);

impl Recent {
    /// Schedules a recheck if the read started close to the mtime. A read may take hours, but gets the attributes at
    /// its start.
    pub fn add(&mut self, put: &Put, started_ms: u64, now_ms: u64) {
        if put.modified.is_multiple_of(1000) && started_ms < put.modified.saturating_add(RECHECK_DELAY_MS) {
            self.0.insert((now_ms.saturating_add(RECHECK_DELAY_MS), put.key.clone()));
        }
    }

    /// Pops a key whose recheck is due.
    pub fn take(&mut self, now_ms: u64) -> Option<ObjectKey> {
        if self.next_due()? > now_ms {
            return None;
        }
        self.0.pop_first().map(|(_, key)| key)
    }

    pub fn next_due(&self) -> Option<u64> {
        self.0.first().map(|(due, _)| *due)
    }
}
