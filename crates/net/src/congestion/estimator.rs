//! Estimates a path's bandwidth from acknowledgements, and derives the congestion window.
//!
//! The model is BBR's. The bandwidth is the highest recent delivery rate. Its product with the minimum RTT, the
//! bandwidth-delay product (BDP), is what is in flight when the link is full and has no queue. Packet loss changes
//! neither estimate.
//!
//! The delivery rate is measured over one round trip: the bytes delivered since the acknowledged packet was sent. In
//! startup the window doubles each round until the rate stops growing. The queue that this built is then drained. After
//! that, one round in eight probes for bandwidth with a larger window, and the next compensates with a smaller one.
//!
//! When other flows build a queue (contention), the [`Probe`] of [`share`] sets the window instead. On a short path, the
//! window has a [`Floor`].

#![expect(clippy::indexing_slicing, reason = "lengths are checked first, and the phase wraps around")]

mod floor;
mod share;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use floor::Floor;
use share::{MAX_OVERSHOOT, Probe};

/// The initial window, in packets.
pub(crate) const INITIAL_WINDOW: u64 = 200;
/// The same through a relay. TCP buffers what the link cannot carry, so an excess is not dropped, but delays all that follows.
pub(crate) const RELAYED_INITIAL_WINDOW: u64 = 16;
/// The minimum window, in packets.
const MIN_WINDOW: u64 = 2;
/// Data in flight beyond the BDP, as time at the estimated rate. It covers scheduling delays of a few milliseconds.
const SLACK: Duration = Duration::from_millis(20);
/// The slack for [`LOSS_ROUNDS`] after a loss. The full slack would fill a shallow queue, and starve a loss-based flow.
const SLACK_AFTER_LOSS: Duration = Duration::from_millis(2);
const LOSS_ROUNDS: u64 = 30;
/// A loss behind a queue of at least this length, at an RTT below [`LONG_RTT`], means that a shallow queue overflowed.
const OVERFLOW_QUEUE: Duration = Duration::from_millis(8);
/// The amplitude of the [`PHASES`] for [`LOSS_ROUNDS`] after an overflow. At full amplitude each probe takes what a loss-based
/// flow has just released, and that flow keeps only a fifth of the link.
const OVERFLOW_AMPLITUDE: f64 = 0.5;
/// Above this RTT, a cycle of the [`PHASES`] takes seconds: too long to win a share of the link.
const LONG_RTT: Duration = Duration::from_millis(250);
/// A queue that holds the rate below this fraction of its peak is contention.
const CONTENDED: f64 = 0.45;
/// The same just after startup on a path with a [`LONG_RTT`], whose minimum may include another flow's queue.
const CONTENDED_EARLY: f64 = 0.75;
/// Contention within this many rounds was probably there from the start.
const EARLY_ROUNDS: u64 = 20;
/// Pacing rate under contention, in windows per RTT. Below 1, so that the pacer spaces the packets, not bursts of ACKs.
const PACING_GAIN: f64 = 0.95;
/// A pacing rate that no link reaches, in bytes per second.
const UNPACED: u64 = 1 << 40;
/// Window of the maximum-bandwidth filter, in rounds.
const RATE_WINDOW_ROUNDS: u64 = 10;
/// A bandwidth sample is at most this multiple of the send rate. A relay's TCP connection holds everything back behind a
/// lost segment, and then releases it faster than the link's rate. The margin is for jitter, which would lower samples.
const MAX_ACK_COMPRESSION: f64 = 1.25;
/// Window of the minimum-RTT filter.
const MIN_RTT_WINDOW: Duration = Duration::from_secs(10);
/// RTT samples closer together than this count as one, which bounds the filter's memory.
const RTT_SAMPLE_SPACING: Duration = Duration::from_millis(50);
/// Startup continues while the rate grows by this factor per round.
const STARTUP_GROWTH: f64 = 1.25;
/// The window in each round of the probing cycle, in BDPs.
const PHASES: [f64; 8] = [1.25, 0.75, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// The window doubles each round.
    Startup,
    /// The queue that startup built drains.
    Drain,
    /// The index into [`PHASES`], and when that phase began.
    ProbeBandwidth(usize, Instant),
}

/// An instant, and its time since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WallClock {
    pub at: Instant,
    pub since_epoch: Duration,
}

/// The progress that one ACK frame has shown.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    acked_at: Instant,
    /// When the last acknowledged packet was sent.
    sent_at: Instant,
    total_bytes: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Estimator {
    mtu: u64,
    /// Total bytes acknowledged.
    delivered: u64,
    /// Covers the last round trip.
    history: VecDeque<Delivery>,
    /// Maximum-bandwidth filter, highest first: the round, and bytes per second.
    rates: VecDeque<(u64, f64)>,
    /// Minimum-RTT filter, lowest first.
    rtts: VecDeque<(Instant, Duration)>,
    /// Counts the rounds that were not application-limited.
    round: u64,
    /// A packet sent after this belongs to the next round.
    round_end: Option<Instant>,
    stage: Stage,
    /// The rate that startup has to exceed, and the number of rounds in which it has not.
    startup_rate: (f64, u32),
    /// The send time of the last acknowledged packet, and whether the sender was application-limited.
    last_ack: Option<(Instant, bool)>,
    smoothed_rtt: Duration,
    /// The round of the last loss.
    last_loss: Option<u64>,
    /// The round in which a shallow queue last overflowed.
    last_overflow: Option<u64>,
    /// The rate to maintain when other flows compete, in bytes per second.
    target: f64,
    /// Present while a queue would hold the rate below the target. Its window is the target times the current RTT.
    probe: Option<Probe>,
    /// Probes follow this clock, so that connections probe together.
    clock: WallClock,
    floor: Floor,
}

impl Estimator {
    pub(crate) fn new(mtu: u16, clock: WallClock) -> Self {
        Self {
            mtu: mtu.into(),
            delivered: 0,
            history: VecDeque::new(),
            rates: VecDeque::new(),
            rtts: VecDeque::new(),
            round: 0,
            round_end: None,
            stage: Stage::Startup,
            startup_rate: (0.0, 0),
            last_ack: None,
            smoothed_rtt: Duration::ZERO,
            last_loss: None,
            last_overflow: None,
            target: 0.0,
            probe: None,
            clock,
            floor: Floor::default(),
        }
    }

    pub(crate) fn set_mtu(&mut self, mtu: u16) {
        self.mtu = mtu.into();
    }

    /// Bytes per second; 0 while unknown.
    pub(crate) fn rate(&self) -> f64 {
        self.rates.front().map_or(0.0, |(_, rate)| *rate)
    }

    fn min_rtt(&self) -> Duration {
        self.rtts.front().map_or(Duration::ZERO, |(_, rtt)| *rtt)
    }

    /// Discards the model, after persistent congestion.
    pub(crate) fn reset(&mut self) {
        *self =
            Self { delivered: self.delivered, ..Self::new(u16::try_from(self.mtu).unwrap_or(u16::MAX), self.clock) };
    }

    fn wall_clock(&self, now: Instant) -> Duration {
        self.clock.since_epoch + now.saturating_duration_since(self.clock.at)
    }

    pub(crate) fn on_loss(&mut self, now: Instant, bytes: u64) {
        self.floor.on_loss(now);
        self.last_loss = Some(self.round);
        if (self.min_rtt() + OVERFLOW_QUEUE..LONG_RTT).contains(&self.smoothed_rtt) {
            self.last_overflow = Some(self.round);
        }
        if let Some(probe) = &mut self.probe {
            probe.on_loss(bytes);
        }
    }

    /// Records one acknowledged packet. `app_limited` means that the sender had nothing more to send.
    pub(crate) fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool) {
        self.delivered += bytes;
        self.last_ack = Some((sent, app_limited));
        let rtt = now.saturating_duration_since(sent);
        self.smoothed_rtt = if self.rtts.is_empty() { rtt } else { (self.smoothed_rtt * 7 + rtt) / 8 };
        self.floor.on_ack(now, rtt);
        let wall_clock = self.wall_clock(now);
        if let Some(probe) = &mut self.probe {
            probe.on_ack(wall_clock, bytes, app_limited);
        }
        while self.rtts.back().is_some_and(|(_, longer)| *longer >= rtt) {
            self.rtts.pop_back();
        }
        if self.rtts.back().is_none_or(|(at, _)| now.saturating_duration_since(*at) > RTT_SAMPLE_SPACING) {
            self.rtts.push_back((now, rtt));
        }
        while self.rtts.len() > 1 && self.rtts[0].0 + MIN_RTT_WINDOW < now {
            self.rtts.pop_front();
        }
    }

    /// Updates the model after the last packet of an ACK frame.
    pub(crate) fn on_end_acks(&mut self, now: Instant, in_flight: u64) {
        let Some((sent, app_limited)) = self.last_ack.take() else { return };
        while self.history.get(1).is_some_and(|delivery| delivery.acked_at <= sent) {
            self.history.pop_front();
        }
        let start = self.history.front().copied().unwrap_or(Delivery { acked_at: sent, sent_at: sent, total_bytes: 0 });
        let rate_over = |interval: Duration| {
            (self.delivered - start.total_bytes) as f64 / interval.max(self.min_rtt()).as_secs_f64().max(1e-6)
        };
        let ack_rate = rate_over(now.saturating_duration_since(start.acked_at));
        let send_rate = rate_over(sent.saturating_duration_since(start.sent_at));
        self.record_rate(ack_rate.min(MAX_ACK_COMPRESSION * send_rate), app_limited);
        self.history.push_back(Delivery { acked_at: now, sent_at: sent, total_bytes: self.delivered });
        if self.round_end.is_none_or(|end| sent >= end) {
            self.round_end = Some(now);
            self.end_round(app_limited);
            if !app_limited && self.probe.is_none() {
                self.check_contention(now, ack_rate);
            }
        }
        if let Some(probe) = self.probe.take_if(|probe| probe.is_over()) {
            self.target = probe.next_target();
            let next = Probe::new(self.wall_clock(now), self.target, self.smoothed_rtt);
            // Keep probing if the target rate needs a window of at least the BDP, or if the queue is mostly our own.
            // Such a standing queue inflates the minimum RTT, and with it the BDP.
            self.probe = (probe.owns_queue() || next.base() >= self.bdp()).then_some(next);
        }
        let min_rtt = self.min_rtt();
        let drained = (self.bdp() * 1.05) as u64 + MIN_WINDOW * self.mtu;
        match self.stage {
            Stage::Drain if in_flight <= drained.max(self.floor()) => {
                // Start at a random phase with a gain of 1.
                self.stage = Stage::ProbeBandwidth(fastrand::usize(2..PHASES.len()), now);
            }
            Stage::ProbeBandwidth(phase, since) if now.saturating_duration_since(since) > min_rtt => {
                self.stage = Stage::ProbeBandwidth((phase + 1) % PHASES.len(), now);
            }
            _ => {}
        }
    }

    /// Starts to compete if the queue has grown so long that the window does not yield the target rate.
    fn check_contention(&mut self, now: Instant, latest_rate: f64) {
        self.target = self.target.max(CONTENDED * self.rate());
        let is_queue_long = self.target * self.smoothed_rtt.as_secs_f64() > self.bdp() + self.slack();
        // A queue of our own, such as that of startup, is as long, but leaves us the link's full rate.
        let is_starved = is_queue_long && latest_rate < self.target;
        if (self.stage != Stage::Startup && is_starved) || self.started_behind_queue(latest_rate) {
            // A flow that starts behind a queue has seen only its share of the link.
            let target = if self.round < EARLY_ROUNDS { self.rate() } else { self.target };
            let target = target.min(MAX_OVERSHOOT * latest_rate);
            self.probe = Some(Probe::new(self.wall_clock(now), target, self.smoothed_rtt));
        }
    }

    /// Whether the drain after startup lowered the rate and left the queue. A queue of our own would have gone at the full rate.
    fn started_behind_queue(&self, latest_rate: f64) -> bool {
        matches!(self.stage, Stage::ProbeBandwidth(..))
            && self.round < EARLY_ROUNDS
            && self.min_rtt() > LONG_RTT
            && self.smoothed_rtt.mul_f64(CONTENDED_EARLY) > self.min_rtt()
            && latest_rate < CONTENDED_EARLY * self.rate()
    }

    fn record_rate(&mut self, rate: f64, app_limited: bool) {
        // An application-limited sample underestimates the bandwidth, so it counts only as a new maximum.
        if app_limited && rate <= self.rate() {
            return;
        }
        while self.rates.back().is_some_and(|(_, lower)| *lower <= rate) {
            self.rates.pop_back();
        }
        self.rates.push_back((self.round, rate));
    }

    fn end_round(&mut self, app_limited: bool) {
        // Sparse traffic must not age out the bandwidth estimate.
        if app_limited {
            return;
        }
        self.round += 1;
        while self.rates.len() > 1 && self.rates[0].0 + RATE_WINDOW_ROUNDS < self.round {
            self.rates.pop_front();
        }
        if self.stage != Stage::Startup {
            return;
        }
        let rate = self.rate();
        if rate >= STARTUP_GROWTH * self.startup_rate.0 {
            self.startup_rate = (rate, 0);
        } else {
            self.startup_rate.1 += 1;
            if self.startup_rate.1 >= 2 {
                self.stage = Stage::Drain;
            }
        }
    }

    /// The bandwidth-delay product, in bytes.
    fn bdp(&self) -> f64 {
        self.rate() * self.min_rtt().as_secs_f64()
    }

    fn is_recent(&self, loss: Option<u64>) -> bool {
        loss.is_some_and(|round| self.round < round + LOSS_ROUNDS)
    }

    /// The window of a phase, in bandwidth-delay products.
    fn gain(&self, phase: usize) -> f64 {
        let amplitude = if self.is_recent(self.last_overflow) { OVERFLOW_AMPLITUDE } else { 1.0 };
        1.0 + amplitude * (PHASES[phase] - 1.0)
    }

    /// Bytes in flight beyond the BDP.
    fn slack(&self) -> f64 {
        let after_loss = self.is_recent(self.last_loss);
        // A short path keeps most of it: there, scheduling delays exceed the RTT.
        let time = if after_loss { SLACK.saturating_sub(self.min_rtt()).max(SLACK_AFTER_LOSS) } else { SLACK };
        self.rate() * time.as_secs_f64()
    }

    /// Bytes per second; `None` for the library's default. Under contention that is too bursty: a full queue drops most
    /// of each burst.
    pub(crate) fn pacing_rate(&self) -> Option<u64> {
        let window = self.window();
        let even_rate = || (PACING_GAIN * window as f64 / self.smoothed_rtt.as_secs_f64()) as u64;
        self.floor_pacing_rate(window).or_else(|| self.probe.is_some().then(even_rate))
    }

    /// A window at the floor is not paced. The pacer would send ten packets each time a busy host runs its timer.
    pub(crate) fn floor_pacing_rate(&self, window: u64) -> Option<u64> {
        (window <= self.floor()).then_some(UNPACED)
    }

    /// The smallest window on this path, in bytes; 0 unless the path is short.
    pub(crate) fn floor(&self) -> u64 {
        self.floor.packets() * self.mtu
    }

    /// The congestion window, in bytes.
    pub(crate) fn window(&self) -> u64 {
        self.window_from(INITIAL_WINDOW)
    }

    /// The same with this initial window, in packets.
    pub(crate) fn window_from(&self, initial: u64) -> u64 {
        let initial = initial * self.mtu;
        let min = MIN_WINDOW * self.mtu;
        if self.rates.is_empty() {
            return initial;
        }
        if let Some(probe) = &self.probe {
            return (probe.window() as u64 + min).max(self.floor());
        }
        let slack = self.slack();
        let window = match self.stage {
            Stage::Startup if self.round < 3 => (2.0 * self.bdp() + slack).max(initial as f64),
            Stage::Startup => 2.0 * self.bdp() + slack,
            Stage::Drain => self.bdp(),
            Stage::ProbeBandwidth(phase, _) => self.gain(phase) * self.bdp() + slack,
        };
        (window as u64 + min).max(self.floor())
    }
}

#[cfg(test)]
mod tests;
