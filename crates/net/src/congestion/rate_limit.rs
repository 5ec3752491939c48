//! The configured send rate limits, of one peer or of the whole node. A [`Pacer`] computes delays without IO, and a
//! [`RateLimit`] shares one among concurrent writers. Bulk writes (objects and backlogs) queue by priority. Urgent
//! writes (requests, acknowledgements and live messages) skip that queue.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::priority::{Priority, WriteQueue};

/// One write carries this much time at the configured rate.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest write in bytes, however low the rate.
const MIN_WRITE_LEN: u64 = 1200;
/// How far urgent writes may run ahead of the rate. They count against it, but go first.
const URGENT_LEAD: Duration = Duration::from_millis(250);
/// Idle time that is credited, because timers fire a little late.
const MAX_CREDIT: Duration = Duration::from_millis(10);

/// A rate limit that several writers share.
#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    pacer: Mutex<Pacer>,
    /// Bulk writers wait here. Only the first is counted by the pacer, so an urgent write has little ahead of it
    /// however many wait.
    queue: WriteQueue,
    rate_changed: Notify,
}

impl RateLimit {
    /// Changes the rate, in bytes per second; `None` for no limit. Writers that wait start over at the new rate.
    pub(crate) fn set(&self, rate: Option<u64>) {
        if self.pacer.lock().set(rate) {
            self.rate_changed.notify_waiters();
        }
    }

    /// Bytes per second; `None` for no limit.
    pub(crate) fn rate(&self) -> Option<u64> {
        self.pacer.lock().rate
    }

    /// The longest single write, in bytes.
    pub(crate) fn max_write_len(&self) -> usize {
        self.pacer.lock().max_write_len()
    }

    /// Waits until some of `bytes` may be written, and returns how many. That is all of them unless they exceed
    /// [`Self::max_write_len`], as a write that was sized for a higher rate does. Without a priority the write is urgent.
    pub(crate) async fn acquire(&self, bytes: usize, priority: Option<Priority>) -> usize {
        loop {
            // Created before the rate is read, so that no change is missed.
            let rate_changed = self.rate_changed.notified();
            if self.rate().is_none() {
                return bytes;
            }
            let len = bytes.min(self.max_write_len());
            tokio::select! {
                biased;
                () = rate_changed => {}
                () = self.pace(len, priority) => return len,
            }
        }
    }

    async fn pace(&self, bytes: usize, priority: Option<Priority>) {
        let wait = match priority {
            Some(priority) => self.queue.acquire(priority, || self.pacer.lock().take_bulk(bytes, Instant::now())).await,
            None => self.pacer.lock().take(bytes, Instant::now()).saturating_sub(URGENT_LEAD),
        };
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// Spaces writes to a rate in bytes per second. Without a rate, nothing is delayed.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    rate: Option<u64>,
    /// When all counted bytes have been sent at this rate.
    free_at: Option<Instant>,
    /// When the last bulk write has been sent at this rate.
    bulk_until: Option<Instant>,
}

impl Pacer {
    /// Returns whether the rate changed. Neither debt nor credit carries over to a new rate.
    pub(crate) fn set(&mut self, rate: Option<u64>) -> bool {
        let rate = rate.map(|rate| rate.max(1));
        let is_change = self.rate != rate;
        if is_change {
            *self = Self { rate, ..Self::default() };
        }
        is_change
    }

    pub(crate) fn max_write_len(&self) -> usize {
        let bytes =
            self.rate.map_or(u64::MAX, |rate| (rate / 1000 * WRITE_INTERVAL.as_millis() as u64).max(MIN_WRITE_LEN));
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Like [`Self::take`], but fails with the remaining time until the last bulk write has been sent. The next writer
    /// is thus chosen as late as possible.
    fn take_bulk(&mut self, bytes: usize, now: Instant) -> Result<Duration, Duration> {
        if let Some(until) = self.bulk_until.filter(|until| *until > now) {
            return Err(until - now);
        }
        let wait = self.take(bytes, now);
        self.bulk_until = self.free_at;
        Ok(wait)
    }

    /// Counts bytes that are about to be sent, and returns how long to delay them.
    pub(crate) fn take(&mut self, bytes: usize, now: Instant) -> Duration {
        let Some(rate) = self.rate else { return Duration::ZERO };
        let start = self.free_at.map_or(now, |free| free.max(now.checked_sub(MAX_CREDIT).unwrap_or(now)));
        self.free_at = Some(start + Duration::from_secs_f64(bytes as f64 / rate as f64));
        start.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    /// A limit that is an hour in debt.
    fn exhausted(rate: u64) -> RateLimit {
        let limit = RateLimit::default();
        limit.set(Some(rate));
        limit.pacer.lock().take_bulk(rate as usize * 3600, Instant::now()).unwrap();
        limit
    }

    #[tokio::test]
    async fn waiting_writers_wake_when_the_rate_rises() {
        for priority in [None, Some(Priority::History)] {
            for rate in [None, Some(1_000_000)] {
                let limit = exhausted(8000);
                let mut write = pin!(limit.acquire(1200, priority));
                assert_eq!(write.as_mut().now_or_never(), None);
                limit.set(Some(8000));
                assert_eq!(write.as_mut().now_or_never(), None, "the same rate keeps the debt");
                limit.set(rate);
                assert_eq!(write.now_or_never(), Some(1200), "{priority:?}, {rate:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_waiting_write_shrinks_when_the_rate_falls() {
        for priority in [None, Some(Priority::History)] {
            let limit = exhausted(1_000_000);
            let mut write = pin!(limit.acquire(100_000, priority));
            assert_eq!(write.as_mut().now_or_never(), None);
            limit.set(Some(8000));
            assert_eq!(write.now_or_never(), Some(1200), "no burst");
            assert!(limit.pacer.lock().take(0, Instant::now()) <= Duration::from_millis(150), "no debt");
        }
    }

    #[test]
    fn writes_are_delayed_according_to_the_rate() {
        let (mut pacer, now) = (Pacer::default(), Instant::now());
        assert_eq!((pacer.take(1 << 30, now), pacer.max_write_len()), (Duration::ZERO, usize::MAX));
        pacer.set(Some(100_000));
        assert_eq!(pacer.max_write_len(), 10_000);
        let waits = [0, 0, 0].map(|_| pacer.take(10_000, now).as_millis());
        assert_eq!(waits, [0, 100, 200]);
        let waits = [0, 0].map(|_| pacer.take(10_000, now + Duration::from_secs(1)).as_millis());
        assert_eq!(waits, [0, 90], "little idle time is credited");
        pacer.set(Some(1_000_000));
        assert_eq!(pacer.take(1, now), Duration::ZERO, "a new rate resets the pacer");
        pacer.set(None);
        assert_eq!(pacer.take(1 << 30, now), Duration::ZERO);
    }

    #[test]
    fn rate_is_reached_despite_late_timers() {
        let (mut pacer, started) = (Pacer::default(), Instant::now());
        pacer.set(Some(100_000_000));
        let (mut elapsed, mut sent) = (Duration::ZERO, 0);
        while elapsed < Duration::from_secs(1) {
            // A tenth of a millisecond's worth.
            let wait = pacer.take(10_000, started + elapsed);
            sent += 10_000;
            elapsed += if wait.is_zero() { wait } else { wait + Duration::from_millis(2) };
        }
        assert!((99_000_000..=101_000_000).contains(&sent), "{sent}");
    }
}
