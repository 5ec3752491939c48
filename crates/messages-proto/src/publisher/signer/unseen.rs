//! Bounds a publication's losses in a stream that also holds other subjects.
//!
//! There, a sequence gap does not show how many of the publication's messages were dropped. The upper bound is the
//! number of sequences that left the stream undelivered, which is zero if the stream retains messages until they are
//! read.

use rhio_core::id::SourceSeq;
use rhio_core::log::losses::LossCheckpoint;

/// A snapshot of a stream's sequence range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceSnapshot {
    /// Its first sequence number.
    pub first: SourceSeq,
    /// Its last one.
    pub last: SourceSeq,
    /// Missing sequences within the range that may have belonged to the publication.
    pub holes: u64,
}

/// Computes an upper bound on a publication's messages that the stream dropped before delivery.
#[derive(Debug)]
pub struct LossEstimator {
    /// Every earlier sequence was delivered, had another subject, or is counted.
    next: u64,
    /// The start of the first gap since the last poll, and the number of sequences skipped since.
    gaps: Option<(u64, u64)>,
    /// The stream's last sequence at the last poll, if nothing was delivered since.
    end: Option<u64>,
    /// The hole count at the last poll; `None` before the first.
    holes: Option<u64>,
}

impl LossEstimator {
    /// Starts at sequence `next`.
    pub fn new(next: SourceSeq) -> Self {
        Self { next: next.0, gaps: None, end: None, holes: None }
    }

    /// Resumes at a checkpoint, or at `next` if that is later.
    pub fn resume(seen: LossCheckpoint, next: SourceSeq) -> Self {
        Self { holes: Some(seen.holes), ..Self::new(seen.next.max(next)) }
    }

    /// The current checkpoint. The caller fills in [`LossCheckpoint::unsaid`].
    pub fn checkpoint(&self) -> LossCheckpoint {
        // Gaps that no poll has evaluated are checked again after a restart.
        let next = self.gaps.map_or(self.next, |(start, _)| start);
        LossCheckpoint { next: SourceSeq(next), holes: self.holes.unwrap_or_default(), unsaid: 0 }
    }

    /// Whether sequences were skipped since the last poll.
    pub fn has_gaps(&self) -> bool {
        self.gaps.is_some()
    }

    /// Records a delivery. Skipped sequences had other subjects or were dropped; the next poll bounds the dropped ones.
    pub fn delivered(&mut self, seq: SourceSeq) {
        let Some(gap) = seq.0.checked_sub(self.next) else { return };
        if gap > 0 {
            let (start, missing) = self.gaps.unwrap_or((self.next, 0));
            self.gaps = Some((start, missing.saturating_add(gap)));
        }
        self.next = seq.0.saturating_add(1);
        self.end = None;
    }

    /// Takes a snapshot of the stream, and returns the number of new possible losses. `is_idle`: no delivery is known
    /// to be pending.
    pub fn poll(&mut self, stored: SourceSnapshot, is_idle: bool) -> u64 {
        let SourceSnapshot { first: SourceSeq(first), last: SourceSeq(last), holes } = stored;
        // Every matching message that existed at the last poll has been delivered.
        if let Some(end) = self.end.take().filter(|_| is_idle) {
            self.next = self.next.max(end.saturating_add(1));
        }
        let (start, missing) = self.gaps.take().unwrap_or((self.next, 0));
        let mut gone = missing.min(first.saturating_sub(start));
        // While deliveries are pending, the next one reveals any remaining gap.
        if is_idle {
            gone = gone.saturating_add(first.saturating_sub(self.next));
            self.next = self.next.max(first);
            self.end = Some(last);
        }
        // Only new holes count; earlier polls accounted for the others.
        let new = holes.saturating_sub(self.holes.replace(holes).unwrap_or_default());
        let unread = missing.saturating_add(last.saturating_add(1).saturating_sub(self.next));
        gone.saturating_add(new.min(unread.saturating_sub(gone)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(first: u64, last: u64) -> SourceSnapshot {
        SourceSnapshot { first: SourceSeq(first), last: SourceSeq(last), holes: 0 }
    }

    fn at(next: u64) -> LossEstimator {
        LossEstimator::new(SourceSeq(next))
    }

    #[test]
    fn messages_retained_until_delivery_are_not_lost() {
        let mut unseen = at(1);
        for seq in [3, 4, 90] {
            unseen.delivered(SourceSeq(seq));
        }
        assert_eq!(unseen.poll(stored(1, 100), false), 0);
        assert_eq!(unseen.poll(stored(91, 200), true), 0, "they expired after delivery");
    }

    #[test]
    fn drops_before_the_first_poll_count_once() {
        let mut unseen = at(1);
        assert_eq!(unseen.poll(stored(901, 1000), true), 900);
        assert_eq!(unseen.poll(stored(901, 1000), true), 0);
        unseen.delivered(SourceSeq(950));
        assert_eq!(unseen.poll(stored(901, 1000), true), 0);

        // A delivery before the first poll gives the same count.
        let mut unseen = at(1);
        unseen.delivered(SourceSeq(950));
        assert_eq!(unseen.poll(stored(901, 1000), false), 900);
    }

    #[test]
    fn lagging_consumer_counts_undelivered_drops() {
        let mut unseen = at(1);
        (1..=10).for_each(|seq| unseen.delivered(SourceSeq(seq)));
        assert_eq!(unseen.poll(stored(1, 500), false), 0);
        unseen.delivered(SourceSeq(400));
        unseen.delivered(SourceSeq(420));
        assert_eq!(unseen.poll(stored(300, 900), false), 289, "11 to 299");
    }

    #[test]
    fn idle_publication_ignores_expiry_of_other_subjects() {
        let mut unseen = at(1);
        assert_eq!(unseen.poll(stored(1, 100), true), 0);
        for round in 1..50 {
            assert_eq!(unseen.poll(stored(round * 100 - 50, round * 100 + 100), true), 0, "{round}");
        }
        assert_eq!(unseen.poll(stored(9_000, 9_100), true), 9_000 - 5_001, "dropped between two polls");
    }

    #[test]
    fn interior_deletes_are_possible_losses() {
        let mut unseen = at(1);
        assert_eq!(unseen.poll(SourceSnapshot { holes: 7, ..stored(1, 100) }, false), 7);
        unseen.delivered(SourceSeq(100));
        assert_eq!(unseen.poll(SourceSnapshot { holes: 7, ..stored(1, 100) }, true), 0, "already counted");
        assert_eq!(unseen.poll(SourceSnapshot { holes: 20, ..stored(1, 100) }, true), 0, "deleted after delivery");
    }

    #[test]
    fn restart_resumes_at_the_checkpoint() {
        let mut unseen = at(1);
        unseen.poll(SourceSnapshot { holes: 5, ..stored(1, 100) }, true);
        unseen.poll(SourceSnapshot { holes: 5, ..stored(1, 100) }, true);
        let seen = unseen.checkpoint();
        assert_eq!(seen, LossCheckpoint { next: SourceSeq(101), holes: 5, unsaid: 0 });
        let mut next = LossEstimator::resume(seen, SourceSeq(20));
        assert_eq!(next.poll(SourceSnapshot { holes: 5, ..stored(90, 200) }, true), 0);
        let mut later = LossEstimator::resume(seen, SourceSeq(20));
        assert_eq!(later.poll(SourceSnapshot { holes: 5, ..stored(150, 200) }, true), 49);
    }
}
