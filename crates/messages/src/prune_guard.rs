//! Holds back a prune of over 10 keys and over a fifth of the replicated KV keys until an operator confirms it. No IO.
//!
//! A confirmation covers exactly the revisions that were held, so it cannot authorize a later mass delete. It is lost
//! on restart.

use rhio_core::ranges::Ranges;

#[derive(Debug, Default)]
pub struct PruneGuard {
    /// The `Created` time of the destination stream that the sequences refer to.
    created: u64,
    stored: Ranges,
    confirmed: Ranges,
}

impl PruneGuard {
    /// Starts a prune of these destination sequences, and drops the previous hold. Returns how many are not confirmed.
    pub fn start(&mut self, created: u64, removable: &Ranges) -> u64 {
        let confirmed =
            if self.created == created { self.confirmed.intersection(removable) } else { Ranges::default() };
        *self = Self { created, stored: Ranges::default(), confirmed };
        removable.count() - self.confirmed.count()
    }

    pub fn hold(&mut self, removable: Ranges) {
        self.stored = removable;
    }

    pub fn is_holding(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Lets the next prune remove the held keys. Returns their number.
    pub fn confirm(&mut self) -> u64 {
        self.confirmed = std::mem::take(&mut self.stored);
        self.confirmed.count()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn sequences(range: Range<u64>) -> Ranges {
        let mut ranges = Ranges::default();
        ranges.insert(range);
        ranges
    }

    #[test]
    fn a_confirmation_covers_only_the_held_revisions_of_one_stream() {
        let mut guard = PruneGuard::default();
        assert_eq!(guard.start(7, &sequences(1..21)), 20);
        guard.hold(sequences(1..21));
        assert_eq!(guard.start(7, &sequences(1..21)), 20, "repeating the command confirms nothing");
        guard.hold(sequences(1..21));
        assert_eq!(guard.confirm(), 20);
        assert_eq!(guard.start(7, &sequences(11..26)), 5);
        assert_eq!(guard.start(8, &sequences(11..26)), 15);
    }
}
