//! Rebuilds a work queue's coverage from its commits.
//!
//! An audit cannot find consumed messages, so each commit to a queue carries a [`CommitSummary`] in the same write.

use serde::{Deserialize, Serialize};

use crate::id::{LocalSeq, SourceSeq};
use crate::ranges::Ranges;

/// What the destination has stored of one commit's operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitSummary {
    /// The destination's `Created` time.
    pub created: u64,
    /// The source sequences.
    pub stored: Ranges,
}

/// The sum of consecutive commits.
#[derive(Debug)]
pub struct Replay {
    created: u64,
    pub(super) local: u64,
    pub(super) stored: Ranges,
}

impl Replay {
    /// Counts only what was stored in the destination with this `Created` time.
    pub fn new(created: u64) -> Self {
        Self { created, local: 0, stored: Ranges::default() }
    }

    /// Adds the next commit, which ends at these source and destination sequences.
    pub fn add(&mut self, through: SourceSeq, local: LocalSeq, summary: Option<CommitSummary>) {
        // A rewind repeats an earlier commit, because the destination has lost what followed it.
        if self.stored.bounds().is_some_and(|(_, last)| last > through.0) {
            self.stored = self.stored.within(0..through.0 + 1);
        }
        self.local = local.0;
        if let Some(summary) = summary.filter(|summary| summary.created == self.created) {
            summary.stored.iter().for_each(|range| self.stored.insert(range));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_rewound_and_unsummarized_messages_do_not_count() {
        let mut replay = Replay::new(1);
        let commits = [
            (10, Some((1, 1..8))),
            (20, Some((1, 11..21))),
            (10, None),
            (20, None),
            (30, Some((2, 21..31))),
            (40, Some((1, 31..41))),
        ];
        for (end, summary) in commits {
            let summary = summary.map(|(created, stored)| CommitSummary { created, stored: Ranges::from(stored) });
            replay.add(SourceSeq(end), LocalSeq(end), summary);
        }
        assert_eq!(replay.stored, [1..8, 31..41].into_iter().collect());
    }
}
