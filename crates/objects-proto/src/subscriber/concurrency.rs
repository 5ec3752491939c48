//! An adaptive limit on concurrent object transfers.
//!
//! A small object takes one round trip at any bandwidth, so a fixed limit would leave a high-latency link idle. The
//! limit is twice the number of objects stored in the last RTT. It doubles each RTT until the link, the author or the
//! destination is saturated. With a low RTT or little traffic, it stays at the minimum.

use std::time::Duration;

/// The initial and minimum limit.
pub const MIN_CONCURRENCY: usize = 64;
/// The maximum limit.
pub const MAX_CONCURRENCY: usize = 384;
/// The shortest interval that gives a meaningful rate.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// The limit on one subscription's transfers in flight.
#[derive(Clone, Copy, Debug)]
pub struct ConcurrencyLimit {
    limit: usize,
    /// The start of the current interval, and the objects stored since.
    sample: (Duration, u32),
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self { limit: MIN_CONCURRENCY, sample: (Duration::ZERO, 0) }
    }
}

impl ConcurrencyLimit {
    /// The current limit, from [`MIN_CONCURRENCY`] to [`MAX_CONCURRENCY`].
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Records that a small object was stored. `round_trip` is the RTT to its provider, and `now` is from any monotonic
    /// clock.
    pub fn on_stored(&mut self, round_trip: Duration, now: Duration) {
        let since = self.sample.0;
        let stored = self.sample.1.saturating_add(1);
        let elapsed = now.saturating_sub(since);
        if elapsed < round_trip.max(MIN_SAMPLE_INTERVAL) {
            self.sample.1 = stored;
            return;
        }
        let per_rtt = f64::from(stored) * round_trip.as_secs_f64() / elapsed.as_secs_f64();
        self.limit = ((2.0 * per_rtt) as usize).clamp(MIN_CONCURRENCY, MAX_CONCURRENCY);
        self.sample = (now, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates transfers that take `round_trip` ms each, at up to `max_rate` per second. Also returns how many
    /// finished.
    fn run(round_trip: u64, max_rate: u64, seconds: u64) -> (ConcurrencyLimit, u64) {
        let (mut concurrency, mut in_flight, mut total) = (ConcurrencyLimit::default(), VecDeque::new(), 0);
        let mut tokens = 0;
        for now in 1_000_000..1_000_000 + seconds * 1000 {
            tokens = (tokens + max_rate).min(1000 * max_rate.div_ceil(1000));
            while tokens >= 1000 && in_flight.front().is_some_and(|due| *due <= now) {
                in_flight.pop_front();
                (tokens, total) = (tokens - 1000, total + 1);
                concurrency.on_stored(Duration::from_millis(round_trip), Duration::from_millis(now));
            }
            while in_flight.len() < concurrency.limit() {
                in_flight.push_back(now + round_trip);
            }
        }
        (concurrency, total)
    }

    #[test]
    fn high_rtt_raises_the_limit() {
        // A fixed limit of 64 would allow 320 per second.
        let (concurrency, stored) = run(200, 1000, 10);
        assert!(stored > 8000, "stored {stored} of 10,000 with a limit of {}", concurrency.limit());
        assert_eq!(run(600, 100_000, 10).0.limit(), MAX_CONCURRENCY);
    }

    #[test]
    fn low_rtt_or_low_rate_keeps_the_minimum() {
        for (round_trip, max_rate) in [(0, 5000), (1, 5000), (10, 2000), (600, 20)] {
            assert_eq!(
                run(round_trip, max_rate, 10).0.limit(),
                MIN_CONCURRENCY,
                "{round_trip} ms, {max_rate} a second"
            );
        }
    }

    #[test]
    fn idle_period_resets_the_limit() {
        let mut concurrency = run(200, 2000, 10).0;
        assert!(concurrency.limit() > MIN_CONCURRENCY);
        concurrency.on_stored(Duration::from_millis(200), Duration::from_secs(2000));
        assert_eq!(concurrency.limit(), MIN_CONCURRENCY);
    }
}
