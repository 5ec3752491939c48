//! What a path carries, learned from what arrives, and how much may be under way for it.
//!
//! The idea is BBR's: a path has a rate, which is the highest at which packets arrived lately, and a shortest trip. Their
//! product is what is under way when the link is full and no queue is there. A lost packet says nothing about either. The
//! library has a BBR of its own. The one that it had at first took the distance between two acknowledgements for a rate: on paths
//! over a distance it kept sending twice what the link carried, and half of it was dropped.
//!
//! The rate is measured over a round trip: what has arrived since the acknowledged packet was sent. At first what is under
//! way doubles with each round, until the rate grows no more; then the queue that this has made is let run off. After that
//! it is a little more for one round in eight, to find out whether the path carries more, and a little less in the next.
//!
//! When other flows build a queue, [`share`] sets the window instead.

#![expect(clippy::indexing_slicing, reason = "looked at when there is more than one, and phases go round")]

mod share;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use self::share::{MAX_OVERSHOOT, Probe};

/// Packets that are sent before anything is known.
pub(crate) const FIRST: u64 = 200;
/// Packets that are always under way.
const LEAST: u64 = 2;
/// Beyond what the path holds, so much is under way, as time: machines are late by some milliseconds.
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
/// Contention within so many rounds was probably there from the start.
const EARLY_ROUNDS: u64 = 20;
/// Pacing rate under contention, in windows per RTT. Below 1, so that the pacer spaces the packets, not bursts of ACKs.
const PACING_GAIN: f64 = 0.95;
/// Rounds for which a rate counts.
const ROUNDS: u64 = 10;
/// How long a trip counts as the shortest.
const TRIPS: Duration = Duration::from_secs(10);
/// Trips that are closer together than this count as one.
const APART: Duration = Duration::from_millis(50);
/// Growth in a round that says that the path has more.
const GROWTH: f64 = 1.25;
/// What is under way in each of eight rounds, of what the path holds.
const PHASES: [f64; 8] = [1.25, 0.75, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// More with each round.
    Start,
    /// The queue runs off.
    Drain,
    /// One of the [`PHASES`], since when.
    Cruise(usize, Instant),
}

/// What is known of one path.
#[derive(Clone, Debug)]
pub(crate) struct Estimate {
    mtu: u64,
    /// Bytes that have arrived.
    arrived: u64,
    /// How many had by when, for the last round trip.
    history: VecDeque<(Instant, u64)>,
    /// The highest rates of the last rounds, the highest first: round, and bytes per second.
    rates: VecDeque<(u64, f64)>,
    /// The shortest trips of the last seconds, the shortest first.
    trips: VecDeque<(Instant, Duration)>,
    /// Rounds in which there was always something to send.
    round: u64,
    /// A packet sent after this belongs to the next round.
    round_end: Option<Instant>,
    stage: Stage,
    /// The rate that further growth is compared with, and for how many rounds there was none.
    best: (f64, u32),
    /// When the last packet that was acknowledged had been sent, and whether there was nothing more to send.
    last: Option<(Instant, bool)>,
    smoothed_rtt: Duration,
    /// The round of the last loss.
    last_loss: Option<u64>,
    /// The round in which a shallow queue last overflowed.
    last_overflow: Option<u64>,
    /// Bytes per second to defend against other flows.
    target: f64,
    /// Present while a queue would hold the rate below the target.
    probe: Option<Probe>,
    /// An instant, and its time since the Unix epoch.
    clock: (Instant, Duration),
}

impl Estimate {
    pub(crate) fn new(mtu: u16, clock: (Instant, Duration)) -> Self {
        Self {
            mtu: mtu.into(),
            arrived: 0,
            history: VecDeque::new(),
            rates: VecDeque::new(),
            trips: VecDeque::new(),
            round: 0,
            round_end: None,
            stage: Stage::Start,
            best: (0.0, 0),
            last: None,
            smoothed_rtt: Duration::ZERO,
            last_loss: None,
            last_overflow: None,
            target: 0.0,
            probe: None,
            clock,
        }
    }

    pub(crate) fn set_mtu(&mut self, mtu: u16) {
        self.mtu = mtu.into();
    }

    /// Bytes per second; 0 while unknown.
    pub(crate) fn rate(&self) -> f64 {
        self.rates.front().map_or(0.0, |(_, rate)| *rate)
    }

    fn trip(&self) -> Duration {
        self.trips.front().map_or(Duration::ZERO, |(_, trip)| *trip)
    }

    /// Nothing has arrived for long: what was known is of no use any more.
    pub(crate) fn forget(&mut self) {
        *self = Self { arrived: self.arrived, ..Self::new(u16::try_from(self.mtu).unwrap_or(u16::MAX), self.clock) };
    }

    fn wall_clock(&self, now: Instant) -> Duration {
        self.clock.1 + now.saturating_duration_since(self.clock.0)
    }

    pub(crate) fn lost(&mut self, bytes: u64) {
        self.last_loss = Some(self.round);
        if (self.trip() + OVERFLOW_QUEUE..LONG_RTT).contains(&self.smoothed_rtt) {
            self.last_overflow = Some(self.round);
        }
        if let Some(probe) = &mut self.probe {
            probe.on_loss(bytes);
        }
    }

    /// A packet has arrived. `idle` says that there was nothing more to send.
    pub(crate) fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool) {
        self.arrived += bytes;
        self.last = Some((sent, idle));
        let trip = now.saturating_duration_since(sent);
        self.smoothed_rtt = if self.trips.is_empty() { trip } else { (self.smoothed_rtt * 7 + trip) / 8 };
        let wall_clock = self.wall_clock(now);
        if let Some(probe) = &mut self.probe {
            probe.on_ack(wall_clock, bytes, idle);
        }
        while self.trips.back().is_some_and(|(_, longer)| *longer >= trip) {
            self.trips.pop_back();
        }
        if self.trips.back().is_none_or(|(at, _)| now.saturating_duration_since(*at) > APART) {
            self.trips.push_back((now, trip));
        }
        while self.trips.len() > 1 && self.trips[0].0 + TRIPS < now {
            self.trips.pop_front();
        }
    }

    /// That was all of one acknowledgement.
    pub(crate) fn end(&mut self, now: Instant, in_flight: u64) {
        let Some((sent, idle)) = self.last.take() else { return };
        while self.history.get(1).is_some_and(|(at, _)| *at <= sent) {
            self.history.pop_front();
        }
        let (at, before) = self.history.front().copied().unwrap_or((sent, 0));
        let time = now.saturating_duration_since(at).max(self.trip()).as_secs_f64().max(1e-6);
        let rate = (self.arrived - before) as f64 / time;
        self.note_rate(rate, idle);
        self.history.push_back((now, self.arrived));
        if self.round_end.is_none_or(|end| sent >= end) {
            self.round_end = Some(now);
            self.end_round(idle);
            if !idle && self.probe.is_none() {
                self.check_contention(now, rate);
            }
        }
        if let Some(probe) = self.probe.take_if(|probe| probe.is_over()) {
            self.target = probe.next_target();
            let next = Probe::new(self.wall_clock(now), self.target, self.smoothed_rtt);
            // A standing queue inflates the minimum RTT, and with it what the path seems to hold.
            self.probe = (probe.owns_queue() || next.base() >= self.held()).then_some(next);
        }
        let trip = self.trip();
        match self.stage {
            Stage::Drain if in_flight as f64 <= self.held() * 1.05 + (LEAST * self.mtu) as f64 => {
                // Not with the round that sends less.
                self.stage = Stage::Cruise(fastrand::usize(2..PHASES.len()), now);
            }
            Stage::Cruise(phase, since) if now.saturating_duration_since(since) > trip => {
                self.stage = Stage::Cruise((phase + 1) % PHASES.len(), now);
            }
            _ => {}
        }
    }

    /// Starts to compete if the queue has grown so long that the window does not yield the target rate.
    fn check_contention(&mut self, now: Instant, latest_rate: f64) {
        self.target = self.target.max(CONTENDED * self.rate());
        let is_starved = self.target * self.smoothed_rtt.as_secs_f64() > self.held() + self.slack();
        if (self.stage != Stage::Start && is_starved) || self.started_behind_queue(latest_rate) {
            // A flow that starts behind a queue has seen only its share of the link.
            let target = if self.round < EARLY_ROUNDS { self.rate() } else { self.target };
            let target = target.min(MAX_OVERSHOOT * latest_rate);
            self.probe = Some(Probe::new(self.wall_clock(now), target, self.smoothed_rtt));
        }
    }

    /// Whether the drain after startup lowered the rate and left the queue. A queue of our own would have gone at the full rate.
    fn started_behind_queue(&self, latest_rate: f64) -> bool {
        matches!(self.stage, Stage::Cruise(..))
            && self.round < EARLY_ROUNDS
            && self.trip() > LONG_RTT
            && self.smoothed_rtt.mul_f64(CONTENDED_EARLY) > self.trip()
            && latest_rate < CONTENDED_EARLY * self.rate()
    }

    fn note_rate(&mut self, rate: f64, idle: bool) {
        // Who had nothing to send has not seen what the path carries, unless it was more than ever.
        if idle && rate <= self.rate() {
            return;
        }
        while self.rates.back().is_some_and(|(_, lower)| *lower <= rate) {
            self.rates.pop_back();
        }
        self.rates.push_back((self.round, rate));
    }

    fn end_round(&mut self, idle: bool) {
        // A few words now and then say nothing, and must not make forget what is known.
        if idle {
            return;
        }
        self.round += 1;
        while self.rates.len() > 1 && self.rates[0].0 + ROUNDS < self.round {
            self.rates.pop_front();
        }
        if self.stage != Stage::Start {
            return;
        }
        let rate = self.rate();
        if rate >= GROWTH * self.best.0 {
            self.best = (rate, 0);
        } else {
            self.best.1 += 1;
            if self.best.1 >= 2 {
                self.stage = Stage::Drain;
            }
        }
    }

    /// Bytes that the path holds without a queue.
    fn held(&self) -> f64 {
        self.rate() * self.trip().as_secs_f64()
    }

    fn is_recent(&self, loss: Option<u64>) -> bool {
        loss.is_some_and(|round| self.round < round + LOSS_ROUNDS)
    }

    /// The window of a phase, in bandwidth-delay products.
    fn gain(&self, phase: usize) -> f64 {
        let amplitude = if self.is_recent(self.last_overflow) { OVERFLOW_AMPLITUDE } else { 1.0 };
        1.0 + amplitude * (PHASES[phase] - 1.0)
    }

    /// Bytes in flight beyond what the path holds.
    fn slack(&self) -> f64 {
        let after_loss = self.is_recent(self.last_loss);
        // A short path keeps most of it: there, scheduling delays exceed the RTT.
        let time = if after_loss { SLACK.saturating_sub(self.trip()).max(SLACK_AFTER_LOSS) } else { SLACK };
        self.rate() * time.as_secs_f64()
    }

    /// Bytes per second to pace at under contention. The library's default sends bursts, and a full queue drops most of each.
    pub(crate) fn pacing_rate(&self) -> Option<u64> {
        self.probe.as_ref().map(|_| (PACING_GAIN * self.window() as f64 / self.smoothed_rtt.as_secs_f64()) as u64)
    }

    /// Bytes that may be under way.
    pub(crate) fn window(&self) -> u64 {
        let (first, least) = (FIRST * self.mtu, LEAST * self.mtu);
        if self.rates.is_empty() {
            return first;
        }
        if let Some(probe) = &self.probe {
            return probe.window() as u64 + least;
        }
        let slack = self.slack();
        let window = match self.stage {
            Stage::Start if self.round < 3 => (2.0 * self.held() + slack).max(first as f64),
            Stage::Start => 2.0 * self.held() + slack,
            Stage::Drain => self.held(),
            Stage::Cruise(phase, _) => self.gain(phase) * self.held() + slack,
        };
        window as u64 + least
    }
}

#[cfg(test)]
mod tests;
