//! Limits the rate at which a client sends.

use std::time::{Duration, Instant};

/// The burst size, as a duration at the configured rate.
const BURST: Duration = Duration::from_millis(100);

/// A limit in bytes per second. The caller drops excess packets: queueing them would delay acknowledgements and inflate
/// the nodes' RTT estimates.
#[derive(Debug, Default)]
pub(super) struct RateLimiter {
    /// When the bytes allowed so far will have drained at the configured rate.
    free_at: Option<Instant>,
}

impl RateLimiter {
    /// Whether `bytes` may pass now; if so, they count against the limit. A `rate` of `None` is unlimited.
    pub(super) fn try_acquire(&mut self, bytes: usize, rate: Option<u64>, now: Instant) -> bool {
        let Some(rate) = rate else { return true };
        let begins = self.free_at.map_or(now, |free| free.max(now));
        if begins - now > BURST {
            return false;
        }
        self.free_at = Some(begins + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_capped_at_the_rate() {
        let (mut limiter, start) = (RateLimiter::default(), Instant::now());
        // Offers 1 MB/s: one packet of 1,000 bytes per millisecond.
        let passed = |limiter: &mut RateLimiter, rate| {
            (0..10_000).filter(|n| limiter.try_acquire(1000, rate, start + Duration::from_millis(*n))).count()
        };
        assert_eq!(passed(&mut limiter, None), 10_000);
        let half = passed(&mut limiter, Some(500_000));
        assert!((5000..5100).contains(&half), "{half} of 10,000");
        assert_eq!(passed(&mut RateLimiter::default(), Some(2_000_000)), 10_000);
    }
}
