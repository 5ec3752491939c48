//! The congestion window while other flows keep a queue at the bottleneck.
//!
//! A FIFO queue serves each flow in proportion to its bytes in the queue, so a sender that keeps one bandwidth-delay product
//! in flight starves. Here the window is a target rate times the current RTT, queue included.
//!
//! The target follows from a probe that alternates a higher and a lower window. For a flow with the share `p` of the link,
//! 1 % more window yields `1 - p` % more rate. The target rises while the measured share is below [`SHARE`] and falls while it
//! is above. A sender that is alone measures a share of 1, so it drains a queue of its own making.
//!
//! The probe's phases follow the wall clock. Connections that share a bottleneck therefore probe together and measure their
//! combined share, instead of outbidding each other until the queue is full.

use std::time::Duration;

/// The share of a contended link to aim for.
const SHARE: f64 = 0.5;
/// The share to aim for when loss above [`OVERFLOW_LOSS`] shows a short queue that overflows, as beside TCP BBR. BBR
/// takes what our low phase releases and keeps it during our high phase, so the measured share is too high.
const OVERFLOW_SHARE: f64 = 0.62;
const OVERFLOW_LOSS: f64 = 0.04;
/// Above this measured share, the queue is mostly ours.
const OWN_QUEUE_SHARE: f64 = 0.65;
/// Window gains of the probe's two phases.
const HIGH: f64 = 1.2;
const LOW: f64 = 0.8;
/// How strongly one cycle corrects the target.
const CORRECTION: f64 = 0.7;
/// The target is at most this multiple of the delivery rate.
pub(super) const MAX_OVERSHOOT: f64 = 1.8;
/// With a larger fraction of a cycle's packets lost, the target is multiplied by [`BACKOFF`].
const MAX_LOSS: f64 = 0.33;
const BACKOFF: f64 = 0.7;
/// A cycle has four slots, two for each phase: one for the window to take effect, and one to measure. A slot is this long,
/// doubled until it holds most of an RTT.
const MIN_SLOT: Duration = Duration::from_millis(250);

/// One cycle of the probe. Times are since the Unix epoch.
#[derive(Clone, Debug)]
pub(super) struct Probe {
    /// Bytes per second.
    target: f64,
    rtt: Duration,
    slot: Duration,
    /// The number of the cycle, and of the current slot, since the epoch.
    cycle: u128,
    current: u128,
    /// Bytes acknowledged in the measuring slots of the high and of the low phase.
    high: u64,
    low: u64,
    acked: u64,
    lost: u64,
    /// The cycle began in its first slot, and the sender always had data.
    is_valid: bool,
}

impl Probe {
    pub(super) fn new(now: Duration, target: f64, rtt: Duration) -> Self {
        let slots = (rtt.as_nanos() * 4 / 5).div_ceil(MIN_SLOT.as_nanos()).next_power_of_two();
        let slot = MIN_SLOT.saturating_mul(u32::try_from(slots).unwrap_or(u32::MAX));
        let current = now.as_nanos() / slot.as_nanos();
        let is_valid = current.is_multiple_of(4);
        Self { target, rtt, slot, cycle: current / 4, current, high: 0, low: 0, acked: 0, lost: 0, is_valid }
    }

    /// The order of the phases alternates, so that a trend in the other flows cancels out.
    fn is_high(&self) -> bool {
        (self.current / 2 + self.cycle).is_multiple_of(2)
    }

    pub(super) fn on_ack(&mut self, now: Duration, bytes: u64, app_limited: bool) {
        self.current = now.as_nanos() / self.slot.as_nanos();
        self.acked += bytes;
        self.is_valid &= !app_limited;
        if self.current % 2 == 1 && !self.is_over() {
            *(if self.is_high() { &mut self.high } else { &mut self.low }) += bytes;
        }
    }

    pub(super) fn on_loss(&mut self, bytes: u64) {
        self.lost += bytes;
    }

    pub(super) fn is_over(&self) -> bool {
        self.current / 4 > self.cycle
    }

    /// The share of the link that this cycle measured.
    fn share(&self) -> Option<f64> {
        let is_measured = self.is_valid && self.high > 0 && self.low > 0;
        is_measured.then(|| 1.0 - (self.high as f64 / self.low as f64).log(HIGH / LOW).clamp(0.0, 1.0))
    }

    /// Whether the queue is mostly ours, so that the window should keep shrinking.
    pub(super) fn owns_queue(&self) -> bool {
        self.share().is_some_and(|share| share > OWN_QUEUE_SHARE)
    }

    /// The target rate for the next cycle.
    pub(super) fn next_target(&self) -> f64 {
        let loss = self.lost as f64 / (self.acked + self.lost) as f64;
        let target = if loss > MAX_LOSS { BACKOFF * self.target } else { self.target };
        let Some(share) = self.share() else { return target };
        let delivered = (self.high + self.low) as f64 / 2.0 / self.slot.as_secs_f64();
        let goal = if self.slot == MIN_SLOT && loss > OVERFLOW_LOSS { OVERFLOW_SHARE } else { SHARE };
        (target * (CORRECTION * (goal - share)).exp()).min(MAX_OVERSHOOT * delivered)
    }

    /// The window without the probe's gain.
    pub(super) fn base(&self) -> f64 {
        self.target * self.rtt.as_secs_f64()
    }

    pub(super) fn window(&self) -> f64 {
        self.base() * if self.is_high() { HIGH } else { LOW }
    }
}
