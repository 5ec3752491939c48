//! Capped exponential backoff. Jitter, retry limits and sleeping are up to the caller.

use std::time::Duration;

/// The unit of a backoff: a [`Duration`], milliseconds, or a number of turns to skip.
pub trait Delay: Copy + Ord {
    /// Twice this delay, saturating.
    fn doubled(self) -> Self;
}

impl Delay for Duration {
    fn doubled(self) -> Self {
        self.saturating_mul(2)
    }
}

impl Delay for u32 {
    fn doubled(self) -> Self {
        self.saturating_mul(2)
    }
}

impl Delay for u64 {
    fn doubled(self) -> Self {
        self.saturating_mul(2)
    }
}

/// A schedule of delays that double from `min` to `max`.
///
/// A retry loop calls [`start`](Self::start). State that already holds a retry count or the previous delay uses
/// [`delay`](Self::delay) or [`after`](Self::after).
#[derive(Clone, Copy, Debug)]
pub struct Backoff<T = Duration> {
    /// The first delay.
    pub min: T,
    /// The cap, which also applies to `min`.
    pub max: T,
}

impl<T: Delay> Backoff<T> {
    pub const fn new(min: T, max: T) -> Self {
        Self { min, max }
    }

    /// The delay after `retries` earlier ones: `min * 2^retries`, at most `max`.
    pub fn delay(self, retries: u32) -> T {
        let mut delay = self.min.min(self.max);
        for _ in 0..retries {
            let next = self.after(delay);
            if next == delay {
                break;
            }
            delay = next;
        }
        delay
    }

    /// Twice `previous`, within the bounds. Zero is followed by `min`.
    pub fn after(self, previous: T) -> T {
        previous.doubled().max(self.min).min(self.max)
    }

    pub fn start(self) -> Delays<T> {
        Delays { backoff: self, retries: 0 }
    }
}

/// A retry loop's position in a [`Backoff`].
#[derive(Clone, Debug)]
pub struct Delays<T = Duration> {
    backoff: Backoff<T>,
    retries: u32,
}

impl<T: Delay> Delays<T> {
    /// Counts a failure, and returns the delay before its retry.
    pub fn next_delay(&mut self) -> T {
        let delay = self.backoff.delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_cap_until_reset() {
        let mut delays = Backoff::new(100_u64, 500).start();
        assert_eq!([(); 5].map(|()| delays.next_delay()), [100, 200, 400, 500, 500]);
        delays.reset();
        assert_eq!(delays.next_delay(), 100);
    }

    #[test]
    fn extreme_inputs_stay_within_the_bounds() {
        assert_eq!([0, 4, u32::MAX].map(|previous| Backoff::new(3, 10).after(previous)), [3, 8, 10]);
        assert_eq!(Backoff::new(Duration::from_nanos(1), Duration::MAX).delay(u32::MAX), Duration::MAX);
        assert_eq!(Backoff::new(0_u64, 10).delay(u32::MAX), 0);
        assert_eq!(Backoff::new(20_u64, 10).delay(0), 10);
    }
}
