//! Remembers when the unsettled operations of a catalog were signed.

use std::collections::VecDeque;

use rhio_core::log::operation::Operation;
use serde::{Deserialize, Serialize};

/// At this length, neighbours are merged.
const MAX_LEN: usize = 4096;

/// For each operation or run of them: the entry count at its end, and its first signing time in microseconds since the
/// Unix epoch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Unsettled(VecDeque<(u64, u64)>);

impl Unsettled {
    pub fn push(&mut self, operation: &Operation, settled_below: u64) {
        self.oldest(settled_below);
        if self.0.len() >= MAX_LEN {
            self.merge();
        }
        self.0.push_back((operation.after().items, operation.signed_at()));
    }

    /// Divides the entries into equal parts, and merges the runs that end in the same part.
    fn merge(&mut self) {
        let entries = self.0.back().zip(self.0.front()).map_or(0, |(last, first)| last.0.saturating_sub(first.0));
        let part_len = entries / (MAX_LEN as u64 / 2) + 1;
        let runs = self.0.make_contiguous().chunk_by(|a, b| a.0 / part_len == b.0 / part_len);
        self.0 = runs.filter_map(|run| Some((run.last()?.0, run.first()?.1))).collect();
    }

    /// The signing time of the oldest operation with an entry from `settled_below` on, or of one shortly before it.
    pub fn oldest(&mut self, settled_below: u64) -> Option<u64> {
        while self.0.pop_front_if(|(end, _)| *end <= settled_below).is_some() {}
        self.0.front().map(|(_, signed_at)| *signed_at)
    }
}
