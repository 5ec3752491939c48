//! A limit to how fast something is sent.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::priority::{Priority, WriteQueue};

/// Time's worth of bytes that are sent at once.
const PIECE: Duration = Duration::from_millis(100);
/// However slow, so many bytes are.
const LEAST: u64 = 1200;
/// How far urgent writes may run ahead of the rate that is allowed: it holds for them as well, but they go first.
const HASTE: Duration = Duration::from_millis(250);
/// Time that is made up for when nothing was sent in it: whoever waits wakes up a little late, however short the wait.
const LATE: Duration = Duration::from_millis(10);

/// A limit that many writers keep together.
#[derive(Debug, Default)]
pub(crate) struct Limit {
    pace: Mutex<Pace>,
    /// Where writers of a bulk wait, one after the other. Only the first of them is counted, so that what is urgent finds
    /// little before it, however many there are.
    queue: WriteQueue,
}

impl Limit {
    /// Changes the rate, in bytes per second; `None` for no limit.
    pub(crate) fn set(&self, rate: Option<u64>) {
        self.pace.lock().set(rate);
    }

    /// Bytes per second; `None` for no limit.
    pub(crate) fn rate(&self) -> Option<u64> {
        self.pace.lock().rate
    }

    /// Bytes to write at once.
    pub(crate) fn piece(&self) -> usize {
        self.pace.lock().piece()
    }

    /// Waits until so many bytes may be written. Without a priority they are urgent.
    pub(crate) async fn turn(&self, bytes: usize, priority: Option<Priority>) {
        if self.pace.lock().rate.is_none() {
            return;
        }
        let wait = match priority {
            Some(priority) => self.queue.acquire(priority, || self.pace.lock().take_bulk(bytes, Instant::now())).await,
            None => self.pace.lock().take(bytes, Instant::now()).saturating_sub(HASTE),
        };
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// Lets so many bytes through in a second. Without a rate it lets through whatever comes.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    rate: Option<u64>,
    /// When everything that was let through is through at this rate.
    free_at: Option<Instant>,
    /// When the last bulk write is through.
    bulk_until: Option<Instant>,
}

impl Pace {
    pub(crate) fn set(&mut self, rate: Option<u64>) {
        if self.rate != rate {
            *self = Self { rate: rate.map(|rate| rate.max(1)), ..Self::default() };
        }
    }

    pub(crate) fn piece(&self) -> usize {
        let bytes = self.rate.map_or(u64::MAX, |rate| (rate / 1000 * PIECE.as_millis() as u64).max(LEAST));
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// [`Self::take`], once the last bulk write is through; until then it fails with the time left. So the next writer is
    /// chosen as late as possible.
    fn take_bulk(&mut self, bytes: usize, now: Instant) -> Result<Duration, Duration> {
        if let Some(until) = self.bulk_until.filter(|until| *until > now) {
            return Err(until - now);
        }
        let wait = self.take(bytes, now);
        self.bulk_until = self.free_at;
        Ok(wait)
    }

    /// Counts bytes that are sent now or soon; returns how long they should wait.
    pub(crate) fn take(&mut self, bytes: usize, now: Instant) -> Duration {
        let Some(rate) = self.rate else { return Duration::ZERO };
        let begins = self.free_at.map_or(now, |free| free.max(now.checked_sub(LATE).unwrap_or(now)));
        self.free_at = Some(begins + Duration::from_secs_f64(bytes as f64 / rate as f64));
        begins.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_take_the_time_that_their_rate_gives_them() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        assert_eq!((pace.take(1 << 30, now), pace.piece()), (Duration::ZERO, usize::MAX));
        pace.set(Some(100_000));
        assert_eq!(pace.piece(), 10_000);
        let waits = [0, 0, 0].map(|_| pace.take(10_000, now).as_millis());
        assert_eq!(waits, [0, 100, 200]);
        let waits = [0, 0].map(|_| pace.take(10_000, now + Duration::from_secs(1)).as_millis());
        assert_eq!(waits, [0, 90], "of what was not used little is kept");
        pace.set(Some(1_000_000));
        assert_eq!(pace.take(1, now), Duration::ZERO, "another rate counts from now on");
        pace.set(None);
        assert_eq!(pace.take(1 << 30, now), Duration::ZERO);
    }

    #[test]
    fn a_rate_is_reached_although_who_waits_wakes_up_late() {
        let (mut pace, begun) = (Pace::default(), Instant::now());
        pace.set(Some(100_000_000));
        let (mut passed, mut sent) = (Duration::ZERO, 0);
        while passed < Duration::from_secs(1) {
            // A tenth of a millisecond's worth.
            let wait = pace.take(10_000, begun + passed);
            sent += 10_000;
            passed += if wait.is_zero() { wait } else { wait + Duration::from_millis(2) };
        }
        assert!((99_000_000..=101_000_000).contains(&sent), "{sent}");
    }
}
