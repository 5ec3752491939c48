//! Decides when the worker stops reading the delta stream, because NATS delivers only the deltas that it has appended
//! and applied itself. No IO.

use std::time::Duration;

use tokio::time::Instant;

/// The own deltas in a row that outweigh the cost of creating another consumer.
const MIN_LEN: usize = 1024;
/// A pause that ends a streak. It bounds how long another member's delta stays unnoticed after the last local write.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// How long a new consumer is kept. Creating one can be slow in a cluster.
const MIN_CONSUMER_LIFETIME: Duration = Duration::from_secs(10);

/// The own deltas at the end of the delta stream that were appended without a pause.
#[derive(Debug, Default)]
pub struct Streak {
    len: usize,
    ends_at: Option<Instant>,
    keep_consumer_until: Option<Instant>,
}

impl Streak {
    /// Counts own deltas. Returns whether the consumer should be deleted.
    pub fn extend(&mut self, deltas: usize, now: Instant) -> bool {
        if self.ends_at.replace(now + MAX_PAUSE).is_some_and(|end| end < now) {
            self.len = 0;
        }
        self.len = self.len.saturating_add(deltas);
        self.len >= MIN_LEN && self.keep_consumer_until.is_none_or(|until| until <= now)
    }

    /// Records that the fold had to read a message.
    pub fn interrupt(&mut self) {
        self.len = 0;
    }

    /// Records that a deleted consumer was replaced.
    pub fn replaced_consumer(&mut self, now: Instant) {
        self.keep_consumer_until = Some(now + MIN_CONSUMER_LIFETIME);
    }

    /// When it ends, unless more deltas are appended.
    pub fn ends_at(&self) -> Option<Instant> {
        self.ends_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_unbroken_streak_deletes_the_consumer_and_not_twice_in_a_row() {
        let start = Instant::now();
        let later = start + 2 * MAX_PAUSE;
        let mut streak = Streak::default();
        assert!(!streak.extend(MIN_LEN - 1, start));
        assert!(!streak.extend(MIN_LEN - 1, later));
        streak.interrupt();
        assert!(!streak.extend(MIN_LEN - 1, later));
        assert!(streak.extend(1, later));
        streak.replaced_consumer(later);
        assert!(!streak.extend(MIN_LEN, later));
        assert!(streak.extend(MIN_LEN, later + MIN_CONSUMER_LIFETIME));
    }
}
