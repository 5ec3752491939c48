//! How far a reader fetches ahead: about what it consumes in a second.

use std::time::Duration;

use rhio_blobs::hashing::GROUP;
use tokio::time::Instant;

/// Two segments, each of which holds an unaligned MiB.
const MIN: u64 = 2 * ((1 << 20) + GROUP as u64);
const PERIOD: Duration = Duration::from_secs(1);

pub struct Window {
    since: Instant,
    /// Bytes consumed in the current period, and in the one before.
    current: u64,
    previous: u64,
}

impl Window {
    pub fn new(now: Instant) -> Self {
        Self { since: now, current: 0, previous: 0 }
    }

    pub fn consumed(&mut self, bytes: u64, now: Instant) {
        let elapsed = now - self.since;
        if elapsed >= PERIOD {
            let previous = if elapsed < 2 * PERIOD { self.current } else { 0 };
            *self = Self { since: now, current: 0, previous };
        }
        self.current += bytes;
    }

    pub fn bytes(&self) -> u64 {
        MIN + self.current.max(self.previous)
    }
}
