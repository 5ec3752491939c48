//! How many objects are worth having under way at once.
//!
//! A small object is asked for and takes a trip there and back, however fast the link is. With a fixed number at once a long
//! way would carry that many a trip and stand idle else. So there are twice as many under way as have landed in the last
//! trip: their number doubles with each trip until more of them bring nothing more, because the link, the author or the local
//! bucket does not do more. Where the trip is short, or little arrives, it stays at the least.

use std::time::Duration;

/// Objects that may always be under way.
pub const LEAST: usize = 64;
/// Most of them, however long the way is.
pub const MOST: usize = 384;
/// The shortest time that is counted over: what lands in less says nothing about a rate.
const STEP: Duration = Duration::from_millis(50);

/// For one subscription.
#[derive(Clone, Copy, Debug)]
pub struct ConcurrencyLimit {
    most: usize,
    /// Since when objects are counted, and how many have landed.
    counted: (Duration, u32),
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self { most: LEAST, counted: (Duration::ZERO, 0) }
    }
}

impl ConcurrencyLimit {
    /// How many objects may be under way now, from [`LEAST`] to [`MOST`].
    pub fn most(&self) -> usize {
        self.most
    }

    /// A small object has landed, `now` by any clock that does not go back. It came from where the trip there and back takes so
    /// long.
    pub fn landed(&mut self, round_trip: Duration, now: Duration) {
        let (since, landed) = (self.counted.0, self.counted.1.saturating_add(1));
        let elapsed = now.saturating_sub(since);
        if elapsed < round_trip.max(STEP) {
            self.counted.1 = landed;
            return;
        }
        let in_a_trip = f64::from(landed) * round_trip.as_secs_f64() / elapsed.as_secs_f64();
        self.most = ((2.0 * in_a_trip) as usize).clamp(LEAST, MOST);
        self.counted = (now, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Has objects land for some seconds: each so long after it was asked for, and no more in a second than may be.
    fn run(round_trip: u64, at_most: u64, seconds: u64) -> (ConcurrencyLimit, u64) {
        let (mut depth, mut under_way, mut all) = (ConcurrencyLimit::default(), VecDeque::new(), 0);
        let mut room = 0;
        for now in 1_000_000..1_000_000 + seconds * 1000 {
            room = (room + at_most).min(1000 * at_most.div_ceil(1000));
            while room >= 1000 && under_way.front().is_some_and(|due| *due <= now) {
                under_way.pop_front();
                (room, all) = (room - 1000, all + 1);
                depth.landed(Duration::from_millis(round_trip), Duration::from_millis(now));
            }
            while under_way.len() < depth.most() {
                under_way.push_back(now + round_trip);
            }
        }
        (depth, all)
    }

    #[test]
    fn a_long_way_has_as_many_under_way_as_it_needs() {
        // 64 at once would be 320 a second.
        let (depth, landed) = run(200, 1000, 10);
        assert!(landed > 8000, "{landed} of 10,000 have landed, with up to {} at once", depth.most());
        assert_eq!(run(600, 100_000, 10).0.most(), MOST);
    }

    #[test]
    fn a_short_way_and_a_thin_one_have_the_least() {
        for (round_trip, at_most) in [(0, 5000), (1, 5000), (10, 2000), (600, 20)] {
            assert_eq!(run(round_trip, at_most, 10).0.most(), LEAST, "{round_trip} ms, {at_most} a second");
        }
    }

    #[test]
    fn after_a_pause_it_begins_again() {
        let mut depth = run(200, 2000, 10).0;
        assert!(depth.most() > LEAST);
        depth.landed(Duration::from_millis(200), Duration::from_secs(2000));
        assert_eq!(depth.most(), LEAST);
    }
}
