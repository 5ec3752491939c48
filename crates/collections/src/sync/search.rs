//! The order in which a member's stream is searched for deltas.
//!
//! Streams have no index by delta id. The search starts with a window at the end and continues with larger ones before it,
//! so its cost is proportional to the age of the oldest wanted delta.

use rhio_crdt::Seen;

const MIN_WINDOW: u64 = 64;
const GROWTH: u64 = 4;

/// A search that resumes after a failed request.
#[derive(Debug)]
pub struct Search {
    pub wanted: Seen,
    /// The window, inclusive, and the next sequence in it.
    first: u64,
    last: u64,
    next: u64,
}

impl Search {
    pub fn new(wanted: Seen, last_seq: u64) -> Self {
        let first = window_start(last_seq, wanted.len().saturating_mul(GROWTH).max(MIN_WINDOW));
        Self { wanted, first, last: last_seq, next: first }
    }

    /// The sequences to ask for; `None` once the whole stream has been searched.
    pub fn range(&self) -> Option<(u64, u64)> {
        (self.next <= self.last).then_some((self.next, self.last))
    }

    /// Records that the sequences before `next` have been searched.
    pub fn advance(&mut self, next: u64) {
        if next <= self.last {
            self.next = next;
            return;
        }
        let len = (self.last.saturating_sub(self.first) + 1).saturating_mul(GROWTH);
        self.last = self.first - 1;
        self.first = window_start(self.last, len);
        self.next = self.first;
    }
}

fn window_start(last: u64, len: u64) -> u64 {
    last.saturating_sub(len) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_start_at_the_end_grow_and_cover_the_stream_once() {
        let (mut search, mut ranges) = (Search::new(Seen::default(), 1000), Vec::new());
        while let Some((from, to)) = search.range() {
            ranges.push((from, to));
            search.advance((from + 500).min(to + 1));
        }
        assert_eq!(ranges, [(937, 1000), (681, 936), (1, 680), (501, 680)]);
        assert_eq!(Search::new(Seen::default(), 0).range(), None);
    }
}
