//! Decides how often a peer that does not respond is probed and dialled. No IO.
//!
//! A probe is one small packet, and a response to it leads to a dial at once. So dials without that evidence can be
//! rare. They remain for the paths that a probe cannot test: a relay, or a firewall that admits only one source port.

use std::time::Duration;

use rhio_core::backoff::Backoff;

/// An ordinary peer is dialled continuously for this long.
const SHORT_OUTAGE: Duration = Duration::from_secs(300);
/// The probe interval during that time.
const SHORT_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The IP bytes of one probe over IPv6.
const PROBE_BYTES: f64 = 96.0;
/// The IP bytes of one short dial to one address or relay: an Initial, four retransmissions and the close.
const DIAL_BYTES: f64 = 8000.0;
/// Both nodes may dial, so each budget is half of a link's: 0.3 GB a month, or 20 MB if it is metered.
const ORDINARY: Budget = Budget { bytes_per_second: 55.0, probe_interval: Duration::from_secs(3) };
const METERED: Budget = Budget { bytes_per_second: 3.8, probe_interval: Duration::from_secs(30) };
const MIN_METERED_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const MIN_METERED_DIAL_DELAY: Duration = Duration::from_secs(10);
/// The pause in probing after responses that led to no connection.
const FALSE_ALARM_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(4 * 3600));

struct Budget {
    bytes_per_second: f64,
    probe_interval: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    /// The time since the first unanswered dial.
    pub(super) duration: Duration,
    pub(super) is_metered: bool,
    /// The numbers of addresses and relays that a dial sends to: those that are probed, and the others.
    pub(super) probed: usize,
    pub(super) unprobed: usize,
    /// Dials in a row that timed out although a probe had got a response.
    pub(super) false_alarms: u32,
}

/// What to do after a dial has timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    pub(super) first_probe: Duration,
    pub(super) probe_interval: Duration,
    /// The delay of a short dial if no probe gets a response; `None` for a full dial after the usual backoff.
    pub(super) dial_after: Option<Duration>,
}

pub(super) fn pause(outage: Outage) -> Pause {
    let Outage { duration, is_metered, probed, unprobed, false_alarms } = outage;
    let first_probe = false_alarms.checked_sub(1).map_or(Duration::ZERO, |retries| FALSE_ALARM_BACKOFF.delay(retries));
    if !is_metered && duration < SHORT_OUTAGE {
        return Pause { first_probe, probe_interval: SHORT_PROBE_INTERVAL, dial_after: None };
    }
    let budget = if is_metered { METERED } else { ORDINARY };
    let probe_rate = if probed > 0 { PROBE_BYTES / budget.probe_interval.as_secs_f64() } else { 0.0 };
    let dial_bytes = DIAL_BYTES * (probed + unprobed).max(1) as f64;
    let mut dial_after = Duration::from_secs_f64(dial_bytes / (budget.bytes_per_second - probe_rate));
    // Most outages are short, so the intervals of a metered peer grow with the outage until they fit the budget.
    let probe_interval = (duration / 4).clamp(MIN_METERED_PROBE_INTERVAL, budget.probe_interval);
    if is_metered && unprobed > 0 {
        dial_after = dial_after.min(duration.max(MIN_METERED_DIAL_DELAY));
    }
    Pause { first_probe, probe_interval, dial_after: Some(dial_after) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH: f64 = 30.0 * 86_400.0;

    fn outage(seconds: u64, is_metered: bool) -> Outage {
        Outage { duration: Duration::from_secs(seconds), is_metered, probed: 1, unprobed: 0, false_alarms: 0 }
    }

    /// The megabytes that both nodes send in a month.
    fn monthly(outage: Outage) -> f64 {
        let Pause { probe_interval, dial_after, .. } = pause(outage);
        let probes = if outage.probed > 0 { MONTH / probe_interval.as_secs_f64() } else { 0.0 };
        let dials = MONTH / dial_after.unwrap().as_secs_f64() * (outage.probed + outage.unprobed) as f64;
        2.0 * (probes * 96.0 + dials * 8000.0) / 1e6
    }

    #[test]
    fn a_long_outage_stays_within_the_budget_with_any_number_of_addresses() {
        for (probed, unprobed) in [(1, 0), (8, 0), (0, 1), (0, 4), (3, 2)] {
            assert!(monthly(Outage { probed, unprobed, ..outage(300, false) }) < 300.0);
            assert!(monthly(Outage { probed, unprobed, ..outage(86_400, true) }) < 20.0);
        }
        assert!(monthly(outage(120, true)) < 20.0, "a direct path needs no early dials");
    }

    #[test]
    fn a_short_outage_keeps_the_usual_backoff() {
        let expected = Pause { first_probe: Duration::ZERO, probe_interval: SHORT_PROBE_INTERVAL, dial_after: None };
        assert_eq!([0, 299].map(|seconds| pause(outage(seconds, false))), [expected; 2]);
    }

    #[test]
    fn metered_intervals_grow_with_the_outage() {
        let probes = [0, 20, 120, 86_400].map(|seconds| pause(outage(seconds, true)).probe_interval.as_secs());
        assert_eq!(probes, [1, 5, 30, 30]);
        let relayed = |seconds| pause(Outage { probed: 0, unprobed: 1, ..outage(seconds, true) }).dial_after.unwrap();
        assert_eq!([0, 60, 86_400].map(|seconds| relayed(seconds).as_secs()), [10, 60, 2105]);
    }

    #[test]
    fn false_alarms_suspend_probing_for_longer_and_longer() {
        let delay = |false_alarms| pause(Outage { false_alarms, ..outage(600, true) }).first_probe.as_secs();
        assert_eq!([0, 1, 2, u32::MAX].map(delay), [0, 2, 4, 4 * 3600]);
    }
}
