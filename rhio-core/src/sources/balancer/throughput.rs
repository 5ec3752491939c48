//! Estimates a peer's throughput for large content. Times are in milliseconds.

use super::ESTIMATE_TTL;

/// Minimum duration of a sample while requests are in flight.
const SAMPLE_INTERVAL: u64 = 250;
/// An unmeasured peer is assumed to match the fastest one, and to send at least this many bytes per second.
pub const DEFAULT_RATE: u64 = 1 << 20;

/// One peer's large requests and their throughput.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throughput {
    requests: u32,
    /// Bytes requested and not yet received.
    in_flight: u64,
    /// Smoothed bytes per second, as of the last sample.
    rate: Option<u64>,
    /// The start time and byte count of the current sample.
    sample: (u64, u64),
    /// When its last request ended.
    idle_since: u64,
}

impl Throughput {
    fn measure(&mut self, now: u64) {
        let (since, bytes) = self.sample;
        let sample_rate = bytes.saturating_mul(1000) / now.saturating_sub(since).max(1);
        self.rate = Some(self.rate.map_or(sample_rate, |before| before / 2 + sample_rate / 2));
        self.sample = (now, 0);
    }

    /// Bytes per second, if known. The rate decays while the peer has requests in flight and sends nothing.
    pub fn rate(&self, now: u64) -> Option<u64> {
        let (since, bytes) = self.sample;
        let elapsed = now.saturating_sub(since);
        if self.requests == 0 {
            return self.rate.filter(|_| now.saturating_sub(self.idle_since) < ESTIMATE_TTL);
        }
        if elapsed < 4 * SAMPLE_INTERVAL {
            return self.rate;
        }
        let sample_rate = bytes.saturating_mul(1000) / elapsed;
        Some(self.rate.map_or(sample_rate, |rate| rate.min(sample_rate)))
    }

    /// The time to receive the bytes in flight and `len` more. An unmeasured peer is assumed to have the rate `best`.
    pub fn transfer_time(&self, len: u64, best: u64, now: u64) -> u64 {
        let rate = self.rate(now).unwrap_or(best).max(1);
        self.in_flight.saturating_add(len).saturating_mul(1000) / rate
    }

    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    pub fn is_idle(&self) -> bool {
        self.requests == 0
    }

    pub fn started(&mut self, len: u64, now: u64) {
        if self.requests == 0 {
            self.sample = (now, 0);
        }
        self.requests += 1;
        self.in_flight = self.in_flight.saturating_add(len);
    }

    pub fn received(&mut self, bytes: u64, now: u64) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.sample.1 = self.sample.1.saturating_add(bytes);
        if now.saturating_sub(self.sample.0) >= SAMPLE_INTERVAL {
            self.measure(now);
        }
    }

    /// Ends a request of which `remaining` bytes were not received.
    pub fn ended(&mut self, remaining: u64, now: u64) {
        self.in_flight = self.in_flight.saturating_sub(remaining);
        self.requests = self.requests.saturating_sub(1);
        if self.requests == 0 {
            if self.sample.1 > 0 {
                self.measure(now);
            }
            self.idle_since = now;
        }
    }
}
