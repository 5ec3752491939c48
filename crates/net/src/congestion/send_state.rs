//! Backpressure and rate limits for the writers of one connection.
//!
//! QUIC accepts whatever fits into the send window, which is sized for fast paths with a high RTT. On a slow link that
//! is minutes of data, so one bulk transfer would block every other stream. Bulk writers therefore wait here until
//! little more is unacknowledged than the path carries. Urgent writes may exceed that. Writers are ordered by
//! [`Priority`]; the order on the link itself is the streams' QUIC priority.
//!
//! The unacknowledged bytes are estimated from the congestion controller's events. Packets have overhead, so only a
//! part of each acknowledged packet is subtracted. The estimate errs high until the connection is application-limited,
//! which gives the exact figure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rhio_core::settings::net::Compression;
use rhio_core::wire::packed::Effort;
use tokio::sync::Notify;

use super::rate_limit::RateLimit;
use crate::priority::{Flow, Flows, Priority, WriteQueue};

/// Frames up to this length are urgent at any stream priority: requests, responses and single messages.
pub(crate) const SMALL_FRAME_LEN: usize = 4 * 1024;
/// Unacknowledged bytes that are allowed on top of two congestion windows and [`WRITE_AHEAD`].
const MIN_WRITE_AHEAD: u64 = 128 * 1024;
/// A further allowance, as time at the path's rate, so that a fast link never waits for a writer.
const WRITE_AHEAD: Duration = Duration::from_millis(50);
/// Further unacknowledged bytes that only urgent writes may use.
const URGENT_ALLOWANCE: u64 = 8 * 1024 * 1024;
/// How many bytes of responses to users' reads may be expedited, which means that they skip the queue of bulk writers.
/// The allowance refills at half the rate of the connection.
pub(super) const MAX_BURST: u64 = 3 * 1024 * 1024;
/// One write carries this much time at the path's rate, so that other writers do not wait long, but at least
/// [`MIN_WRITE_LEN`] bytes.
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const MIN_WRITE_LEN: u64 = 16 * 1024;
/// The most bytes that a flow's short writes may share in one turn: as many as the longest write of object content.
const MAX_TURN_LEN: usize = 128 * 1024;
/// A waiting writer checks again after this long, even without a notification.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Compression does not pay on paths with a lower RTT, unless a rate limit slows them.
pub(super) const LOW_RTT: Duration = Duration::from_millis(1);
/// Compression does not pay from this rate on, in bytes per second.
const FAST_RATE: u64 = 60_000_000;
/// Below this rate, in bytes per second, a higher compression level pays.
const SLOW_RATE: u64 = 1_000_000;

/// The send state of one connection. The congestion controller updates it, and writers wait on it.
#[derive(Debug, Default)]
pub(crate) struct SendState {
    /// Bytes written to the connection and not yet acknowledged.
    pub(super) unacked: AtomicU64,
    /// The congestion window, in bytes.
    pub(super) window: AtomicU64,
    /// The estimated bandwidth in bytes per second; 0 while unknown.
    pub(super) rate: AtomicU64,
    /// In microseconds; 0 while unknown.
    pub(super) min_rtt: AtomicU64,
    /// The path that sent last. A connection may have several, and idle ones have no useful estimate.
    pub(super) active_path: AtomicU64,
    /// Packets that were acknowledged, and that were lost. The library's statistics include ACK-only packets, of which
    /// iroh drops up to half on a busy receiver: it discards a transmit whenever polling the socket is pending.
    pub(super) acked: AtomicU64,
    pub(super) lost: AtomicU64,
    /// Whether the connection's data goes through a relay.
    pub(crate) is_relayed: AtomicBool,
    capacity: Notify,
    /// Bulk writers wait here for capacity, and rejoin at the back after each write.
    queue: WriteQueue,
    pub(crate) flows: Flows,
    /// What is left of [`MAX_BURST`].
    pub(super) burst: AtomicU64,
    /// The rate limits of this connection and of the whole node.
    limits: [Arc<RateLimit>; 2],
    compression: Compression,
}

impl SendState {
    pub(crate) fn new(node_limit: Arc<RateLimit>, compression: Compression) -> Arc<Self> {
        let limits = [Arc::default(), node_limit];
        Arc::new(Self { burst: AtomicU64::new(MAX_BURST), limits, compression, ..Self::default() })
    }

    /// Sets this connection's rate limit in bytes per second; `None` removes it.
    pub(crate) fn set_max_rate(&self, rate: Option<u64>) {
        self.limits[0].set(rate);
    }

    /// The estimated bandwidth, in bytes per second.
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

    /// Zero while unknown.
    pub(crate) fn min_rtt(&self) -> Duration {
        Duration::from_micros(self.min_rtt.load(Ordering::Relaxed))
    }

    /// The zstd effort that pays on this path; `None` for no compression.
    pub(crate) fn effort(&self) -> Option<Effort> {
        let rate = self.usable_rate().unwrap_or(FAST_RATE);
        let is_capped = self.max_rate().is_some_and(|max| max < FAST_RATE);
        let effort = if rate < SLOW_RATE { Effort::Much } else { Effort::Little };
        match self.compression {
            Compression::Never => None,
            Compression::Always => Some(effort),
            Compression::Auto => (is_capped || (self.min_rtt() >= LOW_RTT && rate < FAST_RATE)).then_some(effort),
        }
    }

    /// The longest single write in bytes, so that other writers do not wait long.
    pub(crate) fn max_write_len(&self) -> usize {
        let path =
            self.rate().map_or(u64::MAX, |rate| (rate / 1000 * WRITE_INTERVAL.as_millis() as u64).max(MIN_WRITE_LEN));
        let limits = self.limits.iter().map(|limit| limit.max_write_len());
        limits.min().unwrap_or(usize::MAX).min(usize::try_from(path).unwrap_or(usize::MAX))
    }

    /// Waits until `bytes` may be written. A small urgent write waits only for the rate limits. A write that is not
    /// urgent has the lowest priority. Returns how many may be written, which is fewer if a rate limit fell meanwhile.
    pub(crate) async fn acquire(&self, bytes: usize, urgent: bool) -> usize {
        if !urgent {
            return self.acquire_bulk(bytes, Priority::History, false).await;
        }
        let bytes = self.pace(bytes, None).await;
        if bytes <= SMALL_FRAME_LEN {
            self.unacked.fetch_add(bytes as u64, Ordering::Relaxed);
        } else {
            self.wait_for_urgent_capacity(bytes).await;
        }
        bytes
    }

    /// Waits for the rate limits, and returns how many of `bytes` they allow. Without a priority the write is urgent.
    async fn pace(&self, mut bytes: usize, priority: Option<Priority>) -> usize {
        for limit in &self.limits {
            bytes = limit.acquire(bytes, priority).await;
        }
        bytes
    }

    /// Waits until `bytes` of bulk data may be written. Expedited writes queue only for the rate limits.
    pub(crate) async fn acquire_bulk(&self, bytes: usize, priority: Priority, is_expedited: bool) -> usize {
        let bytes = self.pace(bytes, Some(priority)).await;
        if is_expedited {
            self.wait_for_urgent_capacity(bytes).await;
        } else {
            self.queue.acquire(priority, || self.try_reserve(bytes, false).then_some(()).ok_or(RECHECK_INTERVAL)).await;
        }
        bytes
    }

    /// Waits until `bytes` of a flow may be written. Short writes share a turn, so that flows get equal bytes whatever the
    /// size of their objects.
    pub(crate) async fn acquire_in_flow(&self, flow: &Flow, bytes: usize, priority: Priority) -> usize {
        let mut credit = flow.credit.lock().await;
        if bytes > *credit {
            let bytes = self.acquire_bulk(bytes, priority, false).await;
            *credit = self.max_write_len().min(MAX_TURN_LEN).saturating_sub(bytes);
            return bytes;
        }
        let bytes = self.pace(bytes, None).await;
        *credit -= bytes;
        self.unacked.fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }

    /// Takes `bytes` from the allowance for expedited reads. `false` if too little is left.
    pub(crate) fn expedite(&self, bytes: u64) -> bool {
        self.burst.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(bytes)).is_ok()
    }

    async fn wait_for_urgent_capacity(&self, bytes: usize) {
        loop {
            let changed = self.capacity.notified();
            if self.try_reserve(bytes, true) {
                return;
            }
            let _ = tokio::time::timeout(RECHECK_INTERVAL, changed).await;
        }
    }

    /// Counts `bytes` as unacknowledged, if there is capacity.
    fn try_reserve(&self, bytes: usize, urgent: bool) -> bool {
        let max = self.max_unacked(urgent);
        let reserve = |unacked: u64| (unacked < max).then_some(unacked + bytes as u64);
        self.unacked.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).is_ok()
    }

    /// Wakes the writers, because there may be capacity again.
    pub(super) fn wake(&self) {
        self.capacity.notify_waiters();
        self.queue.wake();
    }

    /// Writers wait while this many bytes are unacknowledged.
    fn max_unacked(&self, urgent: bool) -> u64 {
        let rate = self.rate.load(Ordering::Relaxed);
        let max =
            MIN_WRITE_AHEAD + 2 * self.window.load(Ordering::Relaxed) + rate / 1000 * WRITE_AHEAD.as_millis() as u64;
        max + if urgent { URGENT_ALLOWANCE } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send_state(compression: Compression) -> Arc<SendState> {
        SendState::new(Arc::default(), compression)
    }

    async fn is_admitted(send_state: &SendState, bytes: usize, urgent: bool) -> bool {
        tokio::time::timeout(Duration::from_millis(20), send_state.acquire(bytes, urgent)).await.is_ok()
    }

    #[tokio::test]
    async fn bulk_writes_wait_for_capacity_and_urgent_ones_do_not() {
        let send_state = send_state(Compression::Auto);
        assert!(is_admitted(&send_state, 1 << 20, false).await, "nothing is in flight");
        assert!(!is_admitted(&send_state, 1 << 20, false).await);
        assert!(is_admitted(&send_state, 1 << 20, true).await);
        send_state.unacked.store(u64::MAX / 2, Ordering::Relaxed);
        assert!(!is_admitted(&send_state, 1 << 20, true).await);
        assert!(is_admitted(&send_state, 100, true).await);
        send_state.unacked.store(0, Ordering::Relaxed);
        assert!(is_admitted(&send_state, 1 << 20, false).await);
    }

    #[tokio::test]
    async fn bulk_writers_take_turns() {
        let send_state = send_state(Compression::Auto);
        let turns: Arc<[AtomicU64; 3]> = Arc::default();
        for writer in 0..3 {
            let send_state = Arc::clone(&send_state);
            let turns = Arc::clone(&turns);
            tokio::spawn(async move {
                for _ in 0..100 {
                    send_state.acquire(1 << 20, false).await;
                    turns[writer].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let counts = || turns.iter().map(|turns| turns.load(Ordering::Relaxed)).collect::<Vec<_>>();
        for written in 1..=9 {
            // There is capacity for one writer.
            send_state.unacked.store(0, Ordering::Relaxed);
            send_state.wake();
            while counts().iter().sum::<u64>() < written {
                tokio::task::yield_now().await;
            }
        }
        assert!(counts().iter().all(|turns| *turns >= 2), "{:?}", counts());
    }

    #[tokio::test]
    async fn flows_get_equal_bytes_whatever_their_writers() {
        let send_state = send_state(Compression::Auto);
        send_state.unacked.store(u64::MAX / 2, Ordering::Relaxed);
        let written: Arc<[AtomicU64; 2]> = Arc::default();
        let mut tasks = tokio::task::JoinSet::new();
        for (index, bucket, writers, len) in [(0, "bulk", 32, MAX_TURN_LEN), (1, "small", 1, MAX_TURN_LEN / 8)] {
            for _ in 0..writers {
                let send_state = Arc::clone(&send_state);
                let written = Arc::clone(&written);
                let flow = send_state.flows.get(bucket, Priority::History);
                tasks.spawn(async move {
                    loop {
                        send_state.acquire_in_flow(&flow, len, Priority::History).await;
                        written[index].fetch_add(len as u64, Ordering::Relaxed);
                    }
                });
            }
        }
        let turns = || written.each_ref().map(|bytes| bytes.load(Ordering::Relaxed) / MAX_TURN_LEN as u64);
        for turn in 1..=10 {
            // There is capacity for one write.
            send_state.unacked.store(send_state.max_unacked(false) - 1, Ordering::Relaxed);
            send_state.wake();
            while turns().iter().sum::<u64>() < turn {
                tokio::task::yield_now().await;
            }
        }
        assert!(turns().iter().all(|turns| *turns >= 4), "{:?}", turns());
    }

    #[test]
    fn writes_are_short_on_a_slow_path() {
        let send_state = send_state(Compression::Auto);
        assert_eq!(send_state.max_write_len(), usize::MAX, "no estimate yet");
        for (rate, len) in [(1000, 16_384), (32_000, 16_384), (400_000, 100_000), (100_000_000, 25_000_000)] {
            send_state.rate.store(rate, Ordering::Relaxed);
            assert_eq!(send_state.max_write_len(), len, "{rate} bytes a second");
        }
    }

    #[tokio::test]
    async fn small_writes_obey_the_rate_limit() {
        for urgent in [false, true] {
            let send_state = send_state(Compression::Auto);
            send_state.set_max_rate(Some(32_000));
            let mut written = 0;
            // Each is 100 ms' worth.
            while written < 20 && is_admitted(&send_state, send_state.max_write_len(), urgent).await {
                written += 1;
            }
            assert!(written < 20, "urgent: {urgent}");
        }
    }

    #[tokio::test]
    async fn urgent_writes_overtake_rate_limited_bulk_writes() {
        let send_state = send_state(Compression::Auto);
        send_state.set_max_rate(Some(32_000));
        for _ in 0..20 {
            let send_state = Arc::clone(&send_state);
            tokio::spawn(async move { send_state.acquire(send_state.max_write_len(), false).await });
        }
        // Let all of them start waiting.
        tokio::task::yield_now().await;
        assert!(is_admitted(&send_state, 100, true).await);
    }

    #[test]
    fn compression_effort_rises_as_the_path_slows() {
        let send_state = send_state(Compression::Auto);
        assert_eq!(send_state.effort(), None, "no estimate yet");
        for (micros, rate, effort) in [
            (200, 10_000_000, None),
            (100_000, 125_000_000, None),
            (2000, 12_000_000, Some(Effort::Little)),
            (600_000, 32_000, Some(Effort::Much)),
        ] {
            send_state.min_rtt.store(micros, Ordering::Relaxed);
            send_state.rate.store(rate, Ordering::Relaxed);
            assert_eq!(send_state.effort(), effort, "{micros} µs, {rate} bytes a second");
        }
        assert_eq!(self::send_state(Compression::Never).effort(), None);
        assert!(self::send_state(Compression::Always).effort().is_some());
    }

    #[test]
    fn a_rate_limit_makes_a_fast_path_worth_compressing() {
        for (micros, rate) in [(0, 0), (200, 500_000_000), (100_000, 125_000_000)] {
            let node = Arc::<RateLimit>::default();
            let send_state = SendState::new(Arc::clone(&node), Compression::Auto);
            send_state.min_rtt.store(micros, Ordering::Relaxed);
            send_state.rate.store(rate, Ordering::Relaxed);
            for (of_peer, of_node, effort) in [
                (Some(10_000_000), None, Some(Effort::Little)),
                (None, Some(10_000_000), Some(Effort::Little)),
                (Some(FAST_RATE), Some(100_000), Some(Effort::Much)),
                (Some(FAST_RATE), None, None),
                (None, None, None),
            ] {
                send_state.set_max_rate(of_peer);
                node.set(of_node);
                assert_eq!(send_state.effort(), effort, "{micros} µs, {rate} bytes a second, {of_peer:?}, {of_node:?}");
            }
        }
        let never = send_state(Compression::Never);
        never.set_max_rate(Some(100_000));
        assert_eq!(never.effort(), None);
    }
}
