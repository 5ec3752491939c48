//! Which messages have left a queue because a subscriber stored them.
//!
//! A restore brings such messages back after their operations were pruned. They are acknowledged again, while those that had
//! expired or were purged stay.

use std::ops::Range;

use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use serde::{Deserialize, Serialize};

const MAX_RANGES: usize = 256;

/// Every message before `seq` and not after `time` was released, except the `unreleased` ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained {
    /// The queue's first sequence.
    pub seq: u64,
    pub(super) time: u64,
    #[serde(default)]
    unreleased: Ranges,
}

impl Drained {
    pub(super) fn contains(&self, message: Position) -> bool {
        message.seq.0 < self.seq && message.time <= self.time && !self.unreleased.contains(message.seq.0)
    }

    /// Adds sequences that are not known to be released. At the limit the oldest ranges merge, which errs towards keeping.
    pub(super) fn exclude(&mut self, sequences: Range<u64>) {
        self.unreleased.insert(sequences);
        let excess = self.unreleased.iter().len().saturating_sub(MAX_RANGES);
        let merged = self.unreleased.iter().take(excess + 1).reduce(|first, last| first.start..last.end);
        self.unreleased.insert(merged.unwrap_or_default());
    }

    /// Extends a stored record by what a ledger has seen. `None` when that adds nothing.
    pub fn extended(mut self, seen: &Self) -> Option<Self> {
        (seen.seq > self.seq).then(|| {
            seen.unreleased.within(self.seq..seen.seq).iter().for_each(|range| self.exclude(range));
            Self { seq: seen.seq, time: seen.time, ..self }
        })
    }
}
