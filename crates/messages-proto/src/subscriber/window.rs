//! Limits the records in flight to the destination.
//!
//! A server drops messages that overflow its ingest queue (`max_buffered_msgs`, `max_buffered_size`). A probe detects a
//! short queue early, but other publishers can fill a queue of any size. After a drop, the limit is half of what was in
//! flight. It then grows slowly, because each overrun forces records to be deleted and rewritten.

/// Interval between two increases of the limit.
const GROWTH_INTERVAL_MS: u64 = 5_000;
/// Each increase adds the limit divided by this, and at least one record.
const GROWTH_DIVISOR: u64 = 16;
/// The limit is lifted at this value, because no more records are ever in flight.
const UNLIMITED: u64 = 1 << 16;

/// An adaptive in-flight limit. Times are milliseconds of a monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The limit and the time of its last change; `None` while unlimited.
    limit: Option<(u64, u64)>,
}

impl Window {
    /// How many more records may be sent while `in_flight` are unacknowledged.
    pub fn capacity(&mut self, in_flight: u64, now: u64) -> u64 {
        let Some((limit, changed)) = &mut self.limit else { return u64::MAX };
        let steps = now.saturating_sub(*changed) / GROWTH_INTERVAL_MS;
        for _ in 0..steps {
            *limit = limit.saturating_add((*limit / GROWTH_DIVISOR).max(1));
            if *limit >= UNLIMITED {
                self.limit = None;
                return u64::MAX;
            }
        }
        *changed = changed.saturating_add(steps.saturating_mul(GROWTH_INTERVAL_MS));
        limit.saturating_sub(in_flight)
    }

    /// Records that the server dropped some of the `in_flight` records.
    pub fn overrun(&mut self, in_flight: u64, now: u64) {
        let before = self.limit.map_or(UNLIMITED, |(limit, _)| limit);
        self.limit = Some(((before.min(in_flight) / 2).max(1), now));
    }

    /// Whether a limit applies.
    pub fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// The current limit, if any.
    pub fn limit(&self) -> Option<u64> {
        self.limit.map(|(limit, _)| limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_unlimited_without_drops() {
        let mut window = Window::default();
        assert_eq!((window.capacity(1 << 20, 7), window.is_limited()), (u64::MAX, false));
    }

    #[test]
    fn overrun_halves_the_limit() {
        let mut window = Window::default();
        window.overrun(3_000, 0);
        assert_eq!((window.capacity(0, 0), window.capacity(1_400, 0), window.capacity(9_000, 0)), (1_500, 100, 0));
        window.overrun(1_500, 1);
        assert_eq!(window.limit(), Some(750));
        // Fewer records were in flight than the limit allows.
        window.overrun(100, 2);
        assert_eq!(window.limit(), Some(50));
        (0..9).for_each(|now| window.overrun(1, now));
        assert_eq!(window.capacity(0, 9), 1, "the limit is at least one");
    }

    #[test]
    fn limit_grows_in_steps_until_it_is_lifted() {
        let mut window = Window::default();
        window.overrun(64, 1_000);
        assert_eq!(window.capacity(0, 5_999), 32);
        assert_eq!(window.capacity(0, 6_000), 34);
        assert_eq!(window.capacity(0, 11_000), 36, "steps accumulate");
        assert_eq!(window.capacity(0, u64::MAX / 2), u64::MAX);
        assert!(!window.is_limited());
    }
}
