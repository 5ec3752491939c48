//! How many records may wait for the local stream's answer.
//!
//! A server takes what comes into a queue of its own (`max_buffered_msgs`, `max_buffered_size`), and drops what does not
//! fit. A short one is found by trying before much is written, but others may fill any. So when something was dropped, no
//! more than half of what was under way may be from then on, and while nothing is dropped that grows again, slowly: each
//! time the edge is found, records have to be taken out and written again.

/// Milliseconds between two steps of growth.
const STEP: u64 = 5_000;
/// Each step adds one of so many parts, and at least one record.
const PARTS: u64 = 16;
/// Above this there is no limit: no more records are ever under way.
const UNLIMITED: u64 = 1 << 16;

/// The bound, as far as it is known. Times are in milliseconds of any clock that does not go back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The bound, and when it was last changed; `None` while nothing was ever dropped.
    limit: Option<(u64, u64)>,
}

impl Window {
    /// How many records more may be sent at this time, when so many wait for their answers.
    pub fn room(&mut self, waiting: u64, now: u64) -> u64 {
        let Some((limit, changed)) = &mut self.limit else { return u64::MAX };
        let steps = now.saturating_sub(*changed) / STEP;
        for _ in 0..steps {
            *limit = limit.saturating_add((*limit / PARTS).max(1));
            if *limit >= UNLIMITED {
                self.limit = None;
                return u64::MAX;
            }
        }
        *changed = changed.saturating_add(steps.saturating_mul(STEP));
        limit.saturating_sub(waiting)
    }

    /// The server dropped something of so many records that waited for their answers.
    pub fn overrun(&mut self, waiting: u64, now: u64) {
        let before = self.limit.map_or(UNLIMITED, |(limit, _)| limit);
        self.limit = Some(((before.min(waiting) / 2).max(1), now));
    }

    /// Whether there is a bound.
    pub fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// The bound, if there is one.
    pub fn limit(&self) -> Option<u64> {
        self.limit.map(|(limit, _)| limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_drops_there_is_no_bound() {
        let mut window = Window::default();
        assert_eq!((window.room(1 << 20, 7), window.is_limited()), (u64::MAX, false));
    }

    #[test]
    fn what_was_dropped_halves_what_may_be_under_way() {
        let mut window = Window::default();
        window.overrun(3_000, 0);
        assert_eq!((window.room(0, 0), window.room(1_400, 0), window.room(9_000, 0)), (1_500, 100, 0));
        window.overrun(1_500, 1);
        assert_eq!(window.limit(), Some(750));
        // Less was under way than the bound allows.
        window.overrun(100, 2);
        assert_eq!(window.limit(), Some(50));
        (0..9).for_each(|now| window.overrun(1, now));
        assert_eq!(window.room(0, 9), 1, "one at a time always goes");
    }

    #[test]
    fn it_grows_by_steps_until_there_is_no_bound_any_more() {
        let mut window = Window::default();
        window.overrun(64, 1_000);
        assert_eq!(window.room(0, 5_999), 32);
        assert_eq!(window.room(0, 6_000), 34);
        assert_eq!(window.room(0, 11_000), 36, "from the step before");
        assert_eq!(window.room(0, u64::MAX / 2), u64::MAX);
        assert!(!window.is_limited());
    }
}
