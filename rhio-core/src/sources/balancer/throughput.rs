//! How fast a node sends large content. Times are in milliseconds.

use super::STALE;

/// What comes is counted for so long at least before it says how fast somebody is.
const SPAN: u64 = 250;
/// Whoever is not known is taken to be as fast as the fastest, and to send so many bytes a second at least.
pub const UNKNOWN: u64 = 1 << 20;

/// What a node was asked for, and what has come.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flow {
    requests: u32,
    /// Bytes that it was asked for and that have not come.
    under_way: u64,
    /// Bytes per second, when it was last measured.
    rate: Option<u64>,
    /// Since when bytes are counted, and how many have come.
    counted: (u64, u64),
    /// When its last request ended.
    idle_since: u64,
}

impl Flow {
    fn measure(&mut self, now: u64) {
        let (since, bytes) = self.counted;
        let now_rate = bytes.saturating_mul(1000) / now.saturating_sub(since).max(1);
        self.rate = Some(self.rate.map_or(now_rate, |before| before / 2 + now_rate / 2));
        self.counted = (now, 0);
    }

    /// Bytes per second, as far as they are known. Who sends nothing although it should gets slower all the while.
    pub fn rate(&self, now: u64) -> Option<u64> {
        let (since, bytes) = self.counted;
        let elapsed = now.saturating_sub(since);
        if self.requests == 0 {
            return self.rate.filter(|_| now.saturating_sub(self.idle_since) < STALE);
        }
        if elapsed < 4 * SPAN {
            return self.rate;
        }
        let lately = bytes.saturating_mul(1000) / elapsed;
        Some(self.rate.map_or(lately, |rate| rate.min(lately)))
    }

    /// How long it would take to send so many bytes more. If that is not known, it is as fast as the `best`.
    pub fn time(&self, len: u64, best: u64, now: u64) -> u64 {
        let rate = self.rate(now).unwrap_or(best).max(1);
        self.under_way.saturating_add(len).saturating_mul(1000) / rate
    }

    pub fn under_way(&self) -> u64 {
        self.under_way
    }

    pub fn is_idle(&self) -> bool {
        self.requests == 0
    }

    pub fn asked(&mut self, len: u64, now: u64) {
        if self.requests == 0 {
            self.counted = (now, 0);
        }
        self.requests += 1;
        self.under_way = self.under_way.saturating_add(len);
    }

    pub fn came(&mut self, bytes: u64, now: u64) {
        self.under_way = self.under_way.saturating_sub(bytes);
        self.counted.1 = self.counted.1.saturating_add(bytes);
        if now.saturating_sub(self.counted.0) >= SPAN {
            self.measure(now);
        }
    }

    /// A request has ended, with so many bytes that have not come.
    pub fn ended(&mut self, left: u64, now: u64) {
        self.under_way = self.under_way.saturating_sub(left);
        self.requests = self.requests.saturating_sub(1);
        if self.requests == 0 {
            if self.counted.1 > 0 {
                self.measure(now);
            }
            self.idle_since = now;
        }
    }
}
