//! Objects that were read right after they were written.
//!
//! S3 tells times in whole seconds. Where an object is written over within one, with the same content and other attributes, no
//! listing shows it. So each of these is looked at once more, when its second is over.

use std::collections::BTreeSet;

use crate::log::catalog::Put;
use crate::object::ObjectKey;

/// After so long a second is over, in milliseconds, also for a bucket whose clock is not quite ours.
const OVER: u64 = 2_000;

/// All of a bucket, by when they are looked at.
#[derive(Debug, Default)]
pub(super) struct Recent(BTreeSet<(u64, ObjectKey)>);

impl Recent {
    /// An object was read, which may have taken hours. Its attributes are from when that was `begun`.
    pub fn add(&mut self, put: &Put, (begun, now_ms): (u64, u64)) {
        if put.modified.is_multiple_of(1000) && begun < put.modified.saturating_add(OVER) {
            self.0.insert((now_ms.saturating_add(OVER), put.key.clone()));
        }
    }

    /// One that is to be looked at now.
    pub fn take(&mut self, now_ms: u64) -> Option<ObjectKey> {
        if self.next_due()? > now_ms {
            return None;
        }
        self.0.pop_first().map(|(_, key)| key)
    }

    /// When the next one is.
    pub fn next_due(&self) -> Option<u64> {
        self.0.first().map(|(due, _)| *due)
    }
}
