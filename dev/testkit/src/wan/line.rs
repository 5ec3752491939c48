//! One direction of an emulated link: delay, loss, rate and queue.

use std::time::{Duration, Instant};

use fastrand::Rng;

/// The properties of a link in one direction. The default is a perfect link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Line {
    /// One-way delay.
    pub delay: Duration,
    /// Maximum random extra delay. Packets keep their order.
    pub jitter: Duration,
    /// Share of the packets that are lost, from 0 to 1.
    pub loss: f64,
    /// Mean length of a loss burst; 1 for independent losses.
    pub burst: f64,
    /// Share of the packets that are reordered.
    pub late: f64,
    /// Bottleneck rate in bits per second; `None` is unlimited.
    pub rate: Option<u64>,
    /// Bottleneck queue, as the time to drain it. Excess packets are dropped.
    pub queue: Duration,
    /// Path MTU in bytes. Larger packets are dropped silently.
    pub largest: usize,
    /// Nothing gets through.
    pub is_cut: bool,
}

impl Default for Line {
    fn default() -> Self {
        Self {
            delay: Duration::ZERO,
            jitter: Duration::ZERO,
            loss: 0.0,
            burst: 1.0,
            late: 0.0,
            rate: None,
            queue: Duration::from_millis(100),
            largest: usize::MAX,
            is_cut: false,
        }
    }
}

impl Line {
    /// A link with this delay in milliseconds and this rate in bits per second.
    pub fn new(delay_ms: u64, rate: u64) -> Self {
        Self { delay: Duration::from_millis(delay_ms), rate: Some(rate), ..Self::default() }
    }

    /// Sets the loss rate.
    #[must_use]
    pub fn losing(self, loss: f64) -> Self {
        Self { loss, ..self }
    }
}

/// Traffic counters of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// Packets that got through.
    pub packets: u64,
    /// Their bytes, IP headers included.
    pub bytes: u64,
    /// Of these, the bytes of UDP packets.
    pub udp_bytes: u64,
    /// Packets lost randomly, to a cut, or to the MTU.
    pub lost: u64,
    /// Packets that found the queue full.
    pub dropped: u64,
    /// The bytes of all packets that were sent, whether or not they got through.
    pub sent_bytes: u64,
}

/// The state of a link.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// When the bottleneck queue will be empty.
    free_at: Option<Instant>,
    /// When the last in-order packet arrives.
    last: Option<Instant>,
    is_losing: bool,
    pub(super) carried: Carried,
    /// The link is cut when `carried.bytes` reaches this.
    pub(super) cut_at: Option<u64>,
}

impl Progress {
    /// The arrival time of a packet sent now; `None` if it is lost.
    pub(super) fn pass(&mut self, line: &Line, bytes: usize, now: Instant, random: &mut Rng) -> Option<Instant> {
        self.carried.sent_bytes += bytes as u64;
        if line.is_cut || bytes > line.largest {
            self.carried.lost += 1;
            return None;
        }
        let mut sent = now;
        if let Some(rate) = line.rate {
            let begins = self.free_at.map_or(now, |free| free.max(now));
            if begins - now > line.queue {
                self.carried.dropped += 1;
                return None;
            }
            sent = begins + Duration::from_secs_f64(bytes as f64 * 8.0 / rate as f64);
            self.free_at = Some(sent);
        }
        // A lost packet still uses its time at the bottleneck.
        if self.loses(line, random) {
            self.carried.lost += 1;
            return None;
        }
        self.carried.packets += 1;
        self.carried.bytes += bytes as u64;
        let due = sent + line.delay + line.jitter.mul_f64(random.f64());
        if line.late > 0.0 && random.f64() < line.late {
            return Some(due + line.delay / 8 + Duration::from_millis(1));
        }
        let due = self.last.map_or(due, |last| last.max(due));
        self.last = Some(due);
        Some(due)
    }

    /// A two-state Markov model, which yields the configured burst length and loss rate.
    fn loses(&mut self, line: &Line, random: &mut Rng) -> bool {
        if line.loss <= 0.0 {
            self.is_losing = false;
            return false;
        }
        let ends = 1.0 / line.burst.max(1.0);
        let begins = if line.loss >= 1.0 { 1.0 } else { line.loss * ends / (1.0 - line.loss) };
        self.is_losing = if self.is_losing { random.f64() >= ends } else { random.f64() < begins };
        self.is_losing |= line.loss >= 1.0;
        self.is_losing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends packets of 1,250 bytes, one each millisecond, which is 10 Mbit/s. Returns each packet's delay.
    fn send(line: &Line, count: u32) -> (Progress, Vec<Option<Duration>>) {
        let (mut progress, mut random, start) = (Progress::default(), Rng::with_seed(7), Instant::now());
        let took = (0..count).map(|n| {
            let now = start + Duration::from_millis(n.into());
            progress.pass(line, 1250, now, &mut random).map(|due| due - now)
        });
        let took = took.collect();
        (progress, took)
    }

    #[test]
    fn packets_queue_at_the_bottleneck_and_overflow() {
        let (_, took) = send(&Line::new(20, 10_000_000), 100);
        assert!(took.iter().all(|took| took.is_some_and(|took| took.as_millis() == 21)), "{took:?}");
        let (progress, took) = send(&Line::new(20, 5_000_000), 1000);
        assert!(took.iter().flatten().all(|took| took.as_millis() <= 122), "no more than the queue holds");
        // Half of them fit, and what the queue holds.
        assert!((540..=560).contains(&progress.carried.packets), "{progress:?}");
        assert_eq!(progress.carried.packets + progress.carried.dropped, 1000);
    }

    #[test]
    fn losses_match_the_configured_rate_and_burst() {
        for (loss, burst) in [(0.01, 1.0), (0.02, 5.0), (0.2, 10.0)] {
            let line = Line { loss, burst, ..Line::default() };
            let (progress, took) = send(&line, 200_000);
            let bursts = took.windows(2).filter(|pair| pair[0].is_some() && pair[1].is_none()).count() as f64;
            let lost = progress.carried.lost as f64;
            assert!((lost / 200_000.0 / loss - 1.0).abs() < 0.15, "{lost} of 200,000 instead of {loss}");
            assert!((lost / bursts / burst - 1.0).abs() < 0.15, "bursts of {} instead of {burst}", lost / bursts);
        }
    }

    #[test]
    fn order_is_kept_unless_packets_come_late() {
        let arrivals = |line: &Line| {
            let took = send(line, 5000).1.into_iter().flatten();
            took.enumerate().map(|(n, took)| Duration::from_millis(n as u64) + took).collect::<Vec<_>>()
        };
        let steady = Line { delay: Duration::from_millis(40), jitter: Duration::from_millis(20), ..Line::default() };
        assert!(arrivals(&steady).is_sorted());
        let late = arrivals(&Line { late: 0.1, ..steady });
        assert!(!late.is_sorted());
    }

    #[test]
    fn the_mtu_drops_large_packets_and_a_cut_drops_all() {
        let (progress, _) = send(&Line { largest: 1249, ..Line::default() }, 10);
        assert_eq!(progress.carried, Carried { lost: 10, sent_bytes: 12_500, ..Carried::default() });
        let (progress, _) = send(&Line { is_cut: true, ..Line::default() }, 10);
        assert_eq!(progress.carried.lost, 10);
    }
}
