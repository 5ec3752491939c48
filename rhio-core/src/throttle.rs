//! Limits how often a repeated event is logged.

use std::ops::Sub;
use std::time::Duration;

/// A fixed-window rate limit. A window opens with the first event after the previous window has expired.
///
/// `I` is an instant of the caller's monotonic clock.
#[derive(Clone, Debug)]
pub struct Throttle<I> {
    burst: u64,
    window: Duration,
    opened_at: Option<I>,
    /// Events in this window, allowed or not.
    events: u64,
}

impl<I: Copy + Sub<Output = Duration>> Throttle<I> {
    pub const fn new(window: Duration) -> Self {
        Self::with_burst(1, window)
    }

    pub const fn with_burst(burst: u64, window: Duration) -> Self {
        Self { burst, window, opened_at: None, events: 0 }
    }

    /// Counts an event, and returns whether to log it.
    pub fn allow(&mut self, now: I) -> bool {
        if self.is_expired(now) {
            self.opened_at = Some(now);
            self.events = 0;
        }
        self.events = self.events.saturating_add(1);
        self.events <= self.burst
    }

    /// How many events were suppressed since the last one that was allowed.
    pub fn suppressed(&self) -> u64 {
        self.events.saturating_sub(self.burst)
    }

    /// Whether the next event opens a new window.
    pub fn is_expired(&self, now: I) -> bool {
        self.opened_at.is_none_or(|opened_at| now - opened_at >= self.window)
    }

    /// Ends the window early.
    pub fn reset(&mut self) {
        self.opened_at = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_window_allows_a_burst_and_counts_the_rest() {
        let secs = Duration::from_secs;
        let mut throttle = Throttle::with_burst(2, secs(60));
        assert_eq!([5, 6, 7, 64].map(|now| throttle.allow(secs(now))), [true, true, false, false]);
        assert_eq!(throttle.suppressed(), 2);
        assert_eq!([65, 65, 65].map(|now| throttle.allow(secs(now))), [true, true, false]);
        throttle.reset();
        assert!(throttle.allow(secs(66)));
        assert_eq!(throttle.suppressed(), 0);
    }
}
