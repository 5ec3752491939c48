//! How far those who write to a connection may be ahead of what it carries, and how fast they may write.
//!
//! QUIC takes whatever fits into the send window, and that is made for links that are fast and long. On a thin one it is
//! minutes' worth: a bulk would fill it, and nobody else could write a word. So whoever writes much waits here for its
//! turn, until little more is in flight than the link carries. Urgent data may exceed that. Writers are ordered by
//! [`Priority`]; the order on the link itself is the streams' QUIC priority.
//!
//! How much is under way is an estimate from what the congestion control is told. Packets carry a little more than what
//! was written, so less is counted as acknowledged than was. The estimate is therefore rather too large, until the
//! connection has nothing left to send, which says exactly how much there is.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rhio_core::settings::net::Compression;
use rhio_core::wire::packed::Effort;
use tokio::sync::Notify;

use super::rate_limit::Limit;
use crate::priority::{Priority, WriteQueue};

/// Frames that are smaller are urgent, whatever their stream's priority: questions, answers, single messages.
pub(crate) const SMALL: usize = 4 * 1024;
/// What may be under way beyond what the link carries, besides [`AHEAD`].
const LEAST_AHEAD: u64 = 128 * 1024;
/// The same as time, so that a fast link is never kept waiting by whoever writes.
const AHEAD: Duration = Duration::from_millis(50);
/// What urgent writes may have under way beyond that.
const URGENT: u64 = 8 * 1024 * 1024;
/// Bytes of users' reads that may be expedited at once. The allowance refills at half the rate of the connection.
pub(super) const MAX_BURST: u64 = 3 * 1024 * 1024;
/// What is written at once is so much time's worth of what the path carries, so that others have their turn soon; but never
/// less than so many bytes.
const PIECE: (Duration, u64) = (Duration::from_millis(250), 16 * 1024);
/// A wait looks again after this long, whatever it was told.
const AGAIN: Duration = Duration::from_millis(250);

/// Paths with a shorter way there and back are not worth any work on what is sent, unless a rate limit slows them.
pub(super) const NEAR: Duration = Duration::from_millis(1);
/// Nor are those that carry more than this, in bytes per second.
const FAST: u64 = 60_000_000;
/// Those that carry less are worth much work.
const SLOW: u64 = 1_000_000;

/// One connection's flow.
#[derive(Debug)]
pub(crate) struct Flow {
    /// Bytes handed to the connection that are not known to have arrived.
    pub(super) ahead: AtomicU64,
    /// Bytes that the congestion control lets be under way.
    pub(super) window: AtomicU64,
    /// Bytes per second that the path is thought to carry; 0 while unknown.
    pub(super) rate: AtomicU64,
    /// Shortest time there and back, in microseconds; 0 while unknown.
    pub(super) nearest: AtomicU64,
    /// The path that sent last: a connection may have several, and those that rest know nothing.
    pub(super) active: AtomicU64,
    /// Packets that were acknowledged, and that were lost. The library's statistics include ACK-only packets, of which
    /// iroh drops up to half on a busy receiver: it discards a transmit whenever polling the socket is pending.
    pub(super) acked: AtomicU64,
    pub(super) lost: AtomicU64,
    room: Notify,
    /// Where writers of a bulk wait for room, one after the other: whoever has had a turn goes to its end.
    queue: WriteQueue,
    /// What is left of [`MAX_BURST`].
    pub(super) burst: AtomicU64,
    /// What this connection may send, and what all may.
    limits: [Arc<Limit>; 2],
    compression: Compression,
}

impl Flow {
    pub(crate) fn new(all: Arc<Limit>, compression: Compression) -> Arc<Self> {
        Arc::new(Self {
            ahead: AtomicU64::new(0),
            window: AtomicU64::new(0),
            rate: AtomicU64::new(0),
            nearest: AtomicU64::new(0),
            active: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            room: Notify::new(),
            queue: WriteQueue::default(),
            burst: AtomicU64::new(MAX_BURST),
            limits: [Arc::default(), all],
            compression,
        })
    }

    /// Bytes per second that this connection may send; `None` for as many as it can.
    pub(crate) fn set_max_rate(&self, rate: Option<u64>) {
        self.limits[0].set(rate);
    }

    /// Bytes per second that the path is thought to carry.
    pub(crate) fn rate(&self) -> Option<u64> {
        Some(self.rate.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    /// The lower of this connection's and the node's rate limit, in bytes per second.
    pub(crate) fn max_rate(&self) -> Option<u64> {
        self.limits.iter().filter_map(|limit| limit.rate()).min()
    }

    /// Bytes per second that the path and the rate limits allow.
    pub(crate) fn usable_rate(&self) -> Option<u64> {
        self.rate().into_iter().chain(self.max_rate()).min()
    }

    /// The fraction of packets that were lost; `None` before any was acknowledged.
    pub(crate) fn loss(&self) -> Option<f64> {
        let [acked, lost] = [&self.acked, &self.lost].map(|count| count.load(Ordering::Relaxed));
        (acked > 0).then(|| lost as f64 / (acked + lost) as f64)
    }

    /// The shortest time there and back; zero while unknown.
    pub(crate) fn nearest(&self) -> Duration {
        Duration::from_micros(self.nearest.load(Ordering::Relaxed))
    }

    /// How much work is to be put into making a batch smaller; `None` for none.
    pub(crate) fn effort(&self) -> Option<Effort> {
        let rate = self.usable_rate().unwrap_or(FAST);
        let is_capped = self.max_rate().is_some_and(|max| max < FAST);
        let effort = if rate < SLOW { Effort::Much } else { Effort::Little };
        match self.compression {
            Compression::Never => None,
            Compression::Always => Some(effort),
            Compression::Auto => (is_capped || (self.nearest() >= NEAR && rate < FAST)).then_some(effort),
        }
    }

    /// Bytes that a write may take at once, so that others have their turn.
    pub(crate) fn piece(&self) -> usize {
        let (time, least) = PIECE;
        let path = self.rate().map_or(u64::MAX, |rate| (rate / 1000 * time.as_millis() as u64).max(least));
        let limits = self.limits.iter().map(|limit| limit.piece());
        limits.min().unwrap_or(usize::MAX).min(usize::try_from(path).unwrap_or(usize::MAX))
    }

    /// Waits until so many bytes may be written. What is urgent and small only keeps to the rate, whatever is under way.
    /// What is not urgent is history.
    pub(crate) async fn turn(&self, bytes: usize, urgent: bool) {
        if !urgent {
            return self.bulk_turn(bytes, Priority::History, false).await;
        }
        for limit in &self.limits {
            limit.turn(bytes, None).await;
        }
        if bytes <= SMALL {
            self.ahead.fetch_add(bytes as u64, Ordering::Relaxed);
        } else {
            self.urgent_room(bytes).await;
        }
    }

    /// Waits until so many bytes of a bulk may be written. Expedited ones queue only for the rate limits.
    pub(crate) async fn bulk_turn(&self, bytes: usize, priority: Priority, is_expedited: bool) {
        for limit in &self.limits {
            limit.turn(bytes, Some(priority)).await;
        }
        if is_expedited {
            self.urgent_room(bytes).await;
        } else {
            self.queue.acquire(priority, || self.take(bytes, false).then_some(()).ok_or(AGAIN)).await;
        }
    }

    /// Takes so many bytes from the allowance for expedited reads, if it has them.
    pub(crate) fn expedite(&self, bytes: u64) -> bool {
        self.burst.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    async fn urgent_room(&self, bytes: usize) {
        loop {
            let changed = self.room.notified();
            if self.take(bytes, true) {
                return;
            }
            let _ = tokio::time::timeout(AGAIN, changed).await;
        }
    }

    /// Counts bytes as in flight, if there is room.
    fn take(&self, bytes: usize, urgent: bool) -> bool {
        let most = self.most(urgent);
        let taken = |ahead: u64| (ahead < most).then_some(ahead + bytes as u64);
        self.ahead.fetch_update(Ordering::Relaxed, Ordering::Relaxed, taken).is_ok()
    }

    /// There may be room again.
    pub(super) fn wake(&self) {
        self.room.notify_waiters();
        self.queue.wake();
    }

    /// With so much under way nobody may write more.
    fn most(&self, urgent: bool) -> u64 {
        let rate = self.rate.load(Ordering::Relaxed);
        let ahead = LEAST_AHEAD + 2 * self.window.load(Ordering::Relaxed) + rate / 1000 * AHEAD.as_millis() as u64;
        ahead + if urgent { URGENT } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(compression: Compression) -> Arc<Flow> {
        Flow::new(Arc::default(), compression)
    }

    async fn is_let_in(flow: &Flow, bytes: usize, urgent: bool) -> bool {
        tokio::time::timeout(Duration::from_millis(20), flow.turn(bytes, urgent)).await.is_ok()
    }

    #[tokio::test]
    async fn a_bulk_waits_for_what_is_under_way_and_what_is_urgent_does_not() {
        let flow = flow(Compression::Auto);
        assert!(is_let_in(&flow, 1 << 20, false).await, "nothing is under way");
        assert!(!is_let_in(&flow, 1 << 20, false).await);
        assert!(is_let_in(&flow, 1 << 20, true).await);
        flow.ahead.store(u64::MAX / 2, Ordering::Relaxed);
        assert!(!is_let_in(&flow, 1 << 20, true).await);
        assert!(is_let_in(&flow, 100, true).await);
        flow.ahead.store(0, Ordering::Relaxed);
        assert!(is_let_in(&flow, 1 << 20, false).await);
    }

    #[tokio::test]
    async fn those_who_write_much_take_turns() {
        let flow = flow(Compression::Auto);
        let turns: Arc<[AtomicU64; 3]> = Arc::default();
        for writer in 0..3 {
            let (flow, turns) = (Arc::clone(&flow), Arc::clone(&turns));
            tokio::spawn(async move {
                for _ in 0..100 {
                    flow.turn(1 << 20, false).await;
                    turns[writer].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let had = || turns.iter().map(|turns| turns.load(Ordering::Relaxed)).collect::<Vec<_>>();
        for written in 1..=9 {
            // There is room for one of them.
            flow.ahead.store(0, Ordering::Relaxed);
            flow.wake();
            while had().iter().sum::<u64>() < written {
                tokio::task::yield_now().await;
            }
        }
        assert!(had().iter().all(|turns| *turns >= 2), "{:?}", had());
    }

    #[test]
    fn pieces_are_small_where_the_path_is_slow() {
        let flow = flow(Compression::Auto);
        assert_eq!(flow.piece(), usize::MAX, "nothing is known yet");
        for (rate, piece) in [(1000, 16_384), (32_000, 16_384), (400_000, 100_000), (100_000_000, 25_000_000)] {
            flow.rate.store(rate, Ordering::Relaxed);
            assert_eq!(flow.piece(), piece, "{rate} bytes a second");
        }
    }

    #[tokio::test]
    async fn small_writes_keep_to_the_rate_as_well() {
        for urgent in [false, true] {
            let flow = flow(Compression::Auto);
            flow.set_max_rate(Some(32_000));
            let mut written = 0;
            // Each is 100 ms' worth.
            while written < 20 && is_let_in(&flow, flow.piece(), urgent).await {
                written += 1;
            }
            assert!(written < 20, "urgent: {urgent}");
        }
    }

    #[tokio::test]
    async fn what_is_urgent_does_not_wait_for_a_bulk_that_keeps_to_the_rate() {
        let flow = flow(Compression::Auto);
        flow.set_max_rate(Some(32_000));
        for _ in 0..20 {
            let flow = Arc::clone(&flow);
            tokio::spawn(async move { flow.turn(flow.piece(), false).await });
        }
        // All of them have begun to wait.
        tokio::task::yield_now().await;
        assert!(is_let_in(&flow, 100, true).await);
    }

    #[test]
    fn work_is_put_into_batches_where_the_path_is_slow() {
        let flow = flow(Compression::Auto);
        assert_eq!(flow.effort(), None, "nothing is known yet");
        for (micros, rate, effort) in [
            (200, 10_000_000, None),
            (100_000, 125_000_000, None),
            (2000, 12_000_000, Some(Effort::Little)),
            (600_000, 32_000, Some(Effort::Much)),
        ] {
            flow.nearest.store(micros, Ordering::Relaxed);
            flow.rate.store(rate, Ordering::Relaxed);
            assert_eq!(flow.effort(), effort, "{micros} µs, {rate} bytes a second");
        }
        assert_eq!(self::flow(Compression::Never).effort(), None);
        assert!(self::flow(Compression::Always).effort().is_some());
    }

    #[test]
    fn a_rate_limit_makes_a_fast_path_worth_compressing() {
        for (micros, rate) in [(0, 0), (200, 500_000_000), (100_000, 125_000_000)] {
            let node = Arc::<Limit>::default();
            let flow = Flow::new(Arc::clone(&node), Compression::Auto);
            flow.nearest.store(micros, Ordering::Relaxed);
            flow.rate.store(rate, Ordering::Relaxed);
            for (of_peer, of_node, effort) in [
                (Some(10_000_000), None, Some(Effort::Little)),
                (None, Some(10_000_000), Some(Effort::Little)),
                (Some(FAST), Some(100_000), Some(Effort::Much)),
                (Some(FAST), None, None),
                (None, None, None),
            ] {
                flow.set_max_rate(of_peer);
                node.set(of_node);
                assert_eq!(flow.effort(), effort, "{micros} µs, {rate} bytes a second, {of_peer:?}, {of_node:?}");
            }
        }
        let never = flow(Compression::Never);
        never.set_max_rate(Some(100_000));
        assert_eq!(never.effort(), None);
    }
}
