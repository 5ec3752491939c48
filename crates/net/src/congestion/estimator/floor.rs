//! The smallest congestion window on a short path.
//!
//! A host that is short of CPU delays acknowledgements by many times such a path's RTT. A window that is derived from the
//! minimum RTT then lowers the measured rate, which lowers the window again, down to a few packets.

use std::time::{Duration, Instant};

/// A path is short if it has ever had a lower RTT than this.
const SHORT_RTT: Duration = Duration::from_millis(5);
/// The floor: 12 ms of data at 100 Mbit/s.
const PACKETS: u64 = 100;
/// A loss suspends the floor for this long, because the bottleneck's queue may be too shallow for it.
const SUSPENSION: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(super) struct Floor {
    is_short_path: bool,
    suspended_until: Option<Instant>,
}

impl Floor {
    pub(super) fn on_ack(&mut self, now: Instant, rtt: Duration) {
        self.is_short_path |= rtt < SHORT_RTT;
        self.suspended_until.take_if(|until| *until <= now);
    }

    pub(super) fn on_loss(&mut self, now: Instant) {
        self.suspended_until = Some(now + SUSPENSION);
    }

    /// Zero while no floor applies.
    pub(super) fn packets(&self) -> u64 {
        if self.is_short_path && self.suspended_until.is_none() { PACKETS } else { 0 }
    }
}
