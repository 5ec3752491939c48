//! Estimates a peer's latency for small content. Latencies are in microseconds, and other times in milliseconds.

use super::ESTIMATE_TTL;

/// Latencies need a finer unit than the clock, because a fast path averages less than a millisecond.
pub const MICROS_PER_MS: u64 = 1_000;
/// The latency assumed while no peer has been measured.
pub const DEFAULT_LATENCY: u64 = 10 * MICROS_PER_MS;
/// Maximum requests in flight to an unmeasured peer, which may be distant or busy and would delay their objects.
const MAX_PROBES: u32 = 4;
/// Inverse weight of a new sample in the moving average.
const SMOOTHING: u64 = 8;

/// One peer's small requests and their latency.
#[derive(Clone, Copy, Debug, Default)]
pub struct Latency {
    in_flight: u32,
    /// Exponentially weighted moving average.
    average: Option<u64>,
    /// When data last arrived, or a request ended an idle period.
    last_activity: u64,
}

impl Latency {
    /// The current latency, if known. It grows while the peer has requests in flight and sends nothing.
    pub fn estimate(&self, now: u64) -> Option<u64> {
        let silence = now.saturating_sub(self.last_activity);
        match self.average {
            average if self.in_flight == 0 => average.filter(|_| silence < ESTIMATE_TTL),
            None if silence < ESTIMATE_TTL => None,
            average => Some(average.unwrap_or_default().max(silence.saturating_mul(MICROS_PER_MS))),
        }
    }

    /// The expected latency of a request; `best` for an unmeasured peer.
    pub fn expected(&self, best: u64, now: u64) -> u64 {
        self.estimate(now).unwrap_or(best).max(1)
    }

    /// The relative cost of one more request. It is linear in the requests in flight, so that every peer gets a share,
    /// and quadratic in the latency, because concurrency is limited and slow requests occupy slots that faster peers
    /// could use.
    pub fn cost(&self, best: u64, now: u64) -> u64 {
        let expected = self.expected(best, now);
        (expected.saturating_mul(expected) / best.max(1)).saturating_mul(u64::from(self.in_flight) + 1)
    }

    /// Whether the peer is unmeasured and has reached its limit of probe requests.
    pub fn is_full(&self, now: u64) -> bool {
        self.in_flight >= MAX_PROBES && self.estimate(now).is_none()
    }

    pub fn in_flight(&self) -> u64 {
        self.in_flight.into()
    }

    pub fn started(&mut self, now: u64) {
        if self.in_flight == 0 {
            // Discards an expired estimate.
            self.average = self.estimate(now);
            self.last_activity = now;
        }
        self.in_flight += 1;
    }

    pub fn received(&mut self, now: u64) {
        self.last_activity = now;
    }

    /// Ends a request. `elapsed` is its duration in milliseconds, or `None` if it did not complete.
    pub fn ended(&mut self, elapsed: Option<u64>, now: u64) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(elapsed) = elapsed.map(|elapsed| elapsed.saturating_mul(MICROS_PER_MS)) {
            self.last_activity = now;
            let before = self.average.unwrap_or(elapsed);
            self.average = Some(before - before / SMOOTHING + elapsed / SMOOTHING);
        }
    }
}
