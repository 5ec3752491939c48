//! Detects deliveries that the consumer counts as unacknowledged and the ledger does not hold.
//!
//! An acknowledgement can be lost, and so can a request for redelivery: a busy server may not act on it. The message then stays
//! in the queue until the ack wait ends. Comparing the two counts finds it, whatever the cause.

use rhio_core::backoff::Backoff;
use rhio_core::jetstream::source::ConsumerCounts;

/// Polls without a change before the first redelivery. A single one may have raced with acknowledgements in flight.
const MIN_QUIET_POLLS: u32 = 2;
/// The limit of the backoff. The ack wait has ended by then.
const MAX_QUIET_POLLS: u32 = 64;

/// Compares each poll of a consumer with the ledger.
#[derive(Debug)]
pub(super) struct OrphanDetector {
    last: ConsumerCounts,
    quiet_polls: u32,
    backoff: u32,
}

impl OrphanDetector {
    pub fn new() -> Self {
        Self { last: ConsumerCounts::default(), quiet_polls: 0, backoff: MIN_QUIET_POLLS }
    }

    /// Whether to request a redelivery. `tracked`: the deliveries that the ledger has.
    pub fn poll(&mut self, counts: ConsumerCounts, tracked: usize) -> bool {
        let is_quiet = std::mem::replace(&mut self.last, counts) == counts;
        let has_orphans = counts.ack_pending > tracked;
        if is_quiet && !has_orphans {
            self.backoff = MIN_QUIET_POLLS;
        }
        self.quiet_polls = if is_quiet && has_orphans { self.quiet_polls + 1 } else { 0 };
        let is_due = self.quiet_polls >= self.backoff;
        if is_due {
            self.quiet_polls = 0;
            self.backoff = Backoff::new(MIN_QUIET_POLLS, MAX_QUIET_POLLS).after(self.backoff);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redelivery_repeats_with_backoff_until_the_counts_agree() {
        let (mut detector, counts) = (OrphanDetector::new(), ConsumerCounts { deliveries: 9, ack_pending: 7 });
        let mut due = |polls, tracked| (0..polls).filter(|_| detector.poll(counts, tracked)).collect::<Vec<u32>>();
        assert_eq!(due(200, 6), [2, 6, 14, 30, 62, 126, 190]);
        assert_eq!(due(200, 7), [0; 0], "these wait for a subscriber");
        assert_eq!(due(3, 0), [1]);
    }

    #[test]
    fn a_busy_consumer_has_no_orphans() {
        let mut detector = OrphanDetector::new();
        assert!((1..100).all(|deliveries| !detector.poll(ConsumerCounts { deliveries, ack_pending: 50 }, 0)));
    }
}
