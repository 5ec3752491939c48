//! Decides when to check that a consumer which delivers nothing has really missed nothing. A consumer on a replica that
//! is cut off from the stream's leader reports no backlog, so only a request to the leader shows a missed message.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// How long a stored message may take to reach a consumer that has no backlog.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Progress {
    /// The consumer has missed nothing before this sequence.
    next: u64,
    /// The stream's last sequence at a poll since the last delivery, and when that was.
    stored: Option<(u64, Instant)>,
}

impl Progress {
    pub fn new(from: u64) -> Self {
        Self { next: from.max(1), stored: None }
    }

    pub fn delivered(&mut self, seq: u64) {
        *self = Self::new(self.next.max(seq + 1));
    }

    /// Records the stream's last sequence at a poll. Returns the sequences that have been stored for `DELIVERY_TIMEOUT`
    /// without a delivery, which the caller checks for a missed message. Each sequence is returned only once.
    pub fn take_overdue(&mut self, last: u64, now: Instant) -> Option<RangeInclusive<u64>> {
        if last < self.next {
            return None;
        }
        let (last, since) = *self.stored.get_or_insert((last, now));
        if now - since < DELIVERY_TIMEOUT {
            return None;
        }
        let overdue = self.next..=last;
        self.delivered(last);
        Some(overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sequences_that_were_stored_a_timeout_ago_are_overdue() {
        let start = Instant::now();
        let mut progress = Progress::new(4);
        assert_eq!(progress.take_overdue(3, start), None);
        assert_eq!(progress.take_overdue(6, start + DELIVERY_TIMEOUT), None);
        assert_eq!(progress.take_overdue(9, start + 2 * DELIVERY_TIMEOUT), Some(4..=6));
        assert_eq!(progress.take_overdue(9, start + 2 * DELIVERY_TIMEOUT), None);
        progress.delivered(7);
        assert_eq!(progress.take_overdue(9, start + 3 * DELIVERY_TIMEOUT), None);
        assert_eq!(progress.take_overdue(9, start + 4 * DELIVERY_TIMEOUT), Some(8..=9));
    }
}
