//! One direction of a way between two sites, and what becomes of a packet on it.

use std::time::{Duration, Instant};

use fastrand::Rng;

/// What a way is like in one direction. The default is a perfect one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Line {
    /// How long a packet is under way.
    pub delay: Duration,
    /// How much longer that may be by chance. Packets keep their order.
    pub jitter: Duration,
    /// Share of the packets that are lost, from 0 to 1.
    pub loss: f64,
    /// How many are lost one after the other, on average; 1 when each is lost by itself.
    pub burst: f64,
    /// Share of the packets that come later than those behind them.
    pub late: f64,
    /// Bits per second at its narrowest place; `None` takes whatever comes.
    pub rate: Option<u64>,
    /// What may wait at that place, as the time that it takes to get through. More is dropped.
    pub queue: Duration,
    /// Bytes of the largest packet. A larger one vanishes, and nobody is told.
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
    /// A way of so many milliseconds and bits per second.
    pub fn new(delay_ms: u64, rate: u64) -> Self {
        Self { delay: Duration::from_millis(delay_ms), rate: Some(rate), ..Self::default() }
    }

    /// The same, losing a share of the packets.
    #[must_use]
    pub fn losing(self, loss: f64) -> Self {
        Self { loss, ..self }
    }
}

/// What went over a way in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Carried {
    /// Packets that got through.
    pub packets: u64,
    /// Their bytes, IP headers included.
    pub bytes: u64,
    /// Of these, the bytes of UDP packets.
    pub udp_bytes: u64,
    /// Packets lost by chance, because the way was cut, or because they were too large.
    pub lost: u64,
    /// Packets that found the queue full.
    pub dropped: u64,
}

/// Where a way stands.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// When the narrow place has sent what waits there.
    free_at: Option<Instant>,
    /// When the last packet arrives that keeps the order.
    last: Option<Instant>,
    is_losing: bool,
    pub(super) carried: Carried,
}

impl Progress {
    /// When a packet that comes now arrives; `None` when it does not.
    pub(super) fn pass(&mut self, line: &Line, bytes: usize, now: Instant, random: &mut Rng) -> Option<Instant> {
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
        // It has taken its time at the narrow place all the same.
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

    /// Two states, each left with a fixed chance: so bursts have the wanted length and losses the wanted share.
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

    /// Sends packets of 1,250 bytes, one each millisecond, which is 10 Mbit/s. Returns how long each was under way.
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
    fn packets_wait_where_it_is_narrow_and_are_dropped_when_too_many_do() {
        let (_, took) = send(&Line::new(20, 10_000_000), 100);
        assert!(took.iter().all(|took| took.is_some_and(|took| took.as_millis() == 21)), "{took:?}");
        let (progress, took) = send(&Line::new(20, 5_000_000), 1000);
        assert!(took.iter().flatten().all(|took| took.as_millis() <= 122), "no more than the queue holds");
        // Half of them fit, and what the queue holds.
        assert!((540..=560).contains(&progress.carried.packets), "{progress:?}");
        assert_eq!(progress.carried.packets + progress.carried.dropped, 1000);
    }

    #[test]
    fn losses_have_the_share_and_the_length_that_were_asked_for() {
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
    fn nothing_large_gets_through_a_black_hole_and_nothing_at_all_a_cut() {
        let (progress, _) = send(&Line { largest: 1249, ..Line::default() }, 10);
        assert_eq!(progress.carried, Carried { lost: 10, ..Carried::default() });
        let (progress, _) = send(&Line { is_cut: true, ..Line::default() }, 10);
        assert_eq!(progress.carried.lost, 10);
    }
}
