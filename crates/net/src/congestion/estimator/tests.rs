//! The controller on a simulated drop-tail link.

use super::*;

const PACKET: u64 = 1452;
const STEP: Duration = Duration::from_micros(250);

#[derive(Clone, Copy)]
struct Link {
    rate: f64,
    one_way: Duration,
    loss: f64,
    queue: Duration,
    /// The window at which CUBIC leaves slow start without a loss, as it does with HyStart.
    ssthresh: f64,
}

/// 20 Mbit/s and 25 ms one way.
fn shared(queue_ms: u64) -> Link {
    let (one_way, queue) = (Duration::from_millis(25), Duration::from_millis(queue_ms));
    Link { rate: 2.5e6, one_way, loss: 0.0, queue, ssthresh: f64::INFINITY }
}

enum Sender {
    Own(Box<Estimator>),
    /// After RFC 9438. Windows are in packets.
    Cubic {
        window: f64,
        max: f64,
        reduced: Option<(Instant, f64)>,
        reno: f64,
        ssthresh: f64,
    },
}

impl Sender {
    fn window(&self) -> u64 {
        match self {
            Self::Own(estimate) => estimate.window(),
            Self::Cubic { window, .. } => *window as u64 * PACKET,
        }
    }

    fn pacing_rate(&self) -> Option<u64> {
        if let Self::Own(estimate) = self { estimate.pacing_rate() } else { None }
    }

    fn on_result(&mut self, now: Instant, sent: Instant, arrived: bool, in_flight: u64) {
        match self {
            Self::Own(estimate) if arrived => {
                estimate.on_ack(now, sent, PACKET, false);
                estimate.on_end_acks(now, in_flight);
            }
            Self::Own(estimate) => estimate.on_loss(now, PACKET),
            Self::Cubic { reduced: Some((at, _)), .. } if sent <= *at => {}
            Self::Cubic { window, max, reduced, reno, .. } if !arrived => {
                *max = if *window < *max { 0.85 * *window } else { *window };
                *window = (0.7 * *window).max(2.0);
                (*reduced, *reno) = (Some((now, ((*max - *window) / 0.4).cbrt())), *window);
            }
            Self::Cubic { window, reduced: None, ssthresh, .. } if *window < *ssthresh => *window += 1.0,
            Self::Cubic { window, max, reduced: reduced @ None, reno, .. } => {
                (*reduced, *max, *reno) = (Some((now, 0.0)), *window, *window);
            }
            Self::Cubic { window, max, reduced: Some((at, k)), reno, .. } => {
                *reno += 0.53 / *window;
                let target = reno.max(*max + 0.4 * ((now - *at).as_secs_f64() - *k).powi(3));
                *window += ((target - *window) / *window).clamp(0.0, 0.5);
            }
        }
    }
}

struct SendState {
    sender: Sender,
    start: Instant,
    /// When the acknowledgement or the loss is noticed, when the packet was sent, and whether it arrived.
    in_flight: VecDeque<(Instant, Instant, bool)>,
    rtt: Duration,
    next_send: Instant,
    delivered: u64,
}

#[derive(Debug)]
struct Outcome {
    /// Each flow's fraction of the link's rate.
    shares: Vec<f64>,
    /// Fraction of the packets that found the queue full.
    dropped: f64,
    mean_queue: Duration,
}

/// Runs flows, each ours or CUBIC, from their start in seconds. Shares and the queue are measured in `seconds`.
fn simulate(link: Link, flows: &[(bool, u64)], seconds: std::ops::Range<u64>) -> Outcome {
    fastrand::seed(3);
    let epoch = Instant::now();
    let at = |seconds| epoch + Duration::from_secs(seconds);
    let send_state = |&(is_own, start): &(bool, u64)| {
        let sender = if is_own {
            Sender::Own(Box::new(Estimator::new(1452, WallClock { at: epoch, since_epoch: Duration::ZERO })))
        } else {
            Sender::Cubic { window: 10.0, max: 0.0, reduced: None, reno: 0.0, ssthresh: link.ssthresh }
        };
        let (start, rtt) = (at(start), 2 * link.one_way);
        SendState { sender, start, in_flight: VecDeque::new(), rtt, next_send: start, delivered: 0 }
    };
    let mut flows: Vec<_> = flows.iter().map(send_state).collect();
    let (mut now, mut free, mut sent, mut dropped, mut queued) = (epoch, epoch, 0.0, 0.0, Duration::ZERO);
    while now < at(seconds.end) {
        let is_measured = now >= at(seconds.start);
        for send_state in flows.iter_mut().filter(|send_state| send_state.start <= now) {
            while let Some((_, sent, arrived)) = send_state.in_flight.pop_front_if(|(due, ..)| *due <= now) {
                send_state.sender.on_result(now, sent, arrived, send_state.in_flight.len() as u64 * PACKET);
                send_state.rtt = (send_state.rtt * 7 + (now - sent)) / 8;
                send_state.delivered += PACKET * u64::from(arrived && is_measured);
            }
            let window = send_state.sender.window();
            while (send_state.in_flight.len() as u64 + 1) * PACKET <= window && send_state.next_send <= now {
                // By default the library paces at 1.25 windows per RTT, in short bursts.
                let default = 1.25 * window as f64 / send_state.rtt.as_secs_f64();
                let rate = send_state.sender.pacing_rate().map_or(default, |rate| rate as f64);
                let interval = Duration::from_secs_f64(PACKET as f64 / rate);
                send_state.next_send = send_state.next_send.max(now - 8 * STEP) + interval;
                (sent, free) = (sent + 1.0, free.max(now));
                let is_full = free - now > link.queue;
                if is_full {
                    dropped += 1.0;
                } else {
                    free += Duration::from_secs_f64(PACKET as f64 / link.rate);
                }
                let due = free + 2 * link.one_way + STEP.mul_f64(4.0 * fastrand::f64());
                send_state.in_flight.push_back((due, now, !is_full && fastrand::f64() >= link.loss));
            }
        }
        queued += free.saturating_duration_since(now) * u32::from(is_measured);
        now += STEP;
    }
    let time = (seconds.end - seconds.start) as f64;
    Outcome {
        shares: flows.iter().map(|send_state| send_state.delivered as f64 / link.rate / time).collect(),
        dropped: dropped / sent,
        mean_queue: queued.mul_f64(STEP.as_secs_f64() / time),
    }
}

#[test]
fn link_is_saturated_at_any_rtt_and_loss_rate() {
    for one_way in [1, 25, 50, 100].map(Duration::from_millis) {
        for loss in [0.0, 0.001, 0.02] {
            let outcome = simulate(Link { rate: 12.5e6, one_way, loss, ..shared(100) }, &[(true, 0)], 0..10);
            assert!(outcome.shares[0] > 0.85 && outcome.dropped < 0.05, "{one_way:?}, {loss}: {outcome:?}");
        }
    }
}

#[test]
fn slow_link_is_saturated_without_a_long_queue() {
    let outcome =
        simulate(Link { rate: 32e3, one_way: Duration::from_millis(300), ..shared(100) }, &[(true, 0)], 0..60);
    assert!(outcome.shares[0] > 0.8 && outcome.dropped < 0.4, "{outcome:?}");
}

#[test]
fn beside_cubic_both_keep_a_quarter_of_the_link() {
    for queue in [20, 200, 1000] {
        for (own, cubic) in [(0, 6), (6, 0)] {
            let outcome = simulate(shared(queue), &[(true, own), (false, cubic)], 16..90);
            println!("{queue} ms, ours from {own} s: {outcome:?}");
            assert!(outcome.shares.iter().all(|share| *share >= 0.25), "{queue} ms, ours from {own} s: {outcome:?}");
        }
    }
}

#[test]
fn a_flow_that_starts_behind_a_standing_queue_soon_has_a_quarter() {
    for ssthresh in [550.0, 750.0] {
        let outcome = simulate(Link { ssthresh, ..shared(1000) }, &[(true, 6), (false, 0)], 16..46);
        println!("{ssthresh}: {outcome:?}");
        assert!(outcome.shares.iter().all(|share| *share >= 0.25), "{ssthresh}: {outcome:?}");
    }
}

#[test]
fn high_rtt_path_without_other_flows_is_saturated() {
    let outcome = simulate(Link { one_way: Duration::from_millis(300), ..shared(1000) }, &[(true, 0)], 10..40);
    assert!(outcome.shares[0] > 0.95, "{outcome:?}");
}

#[test]
fn our_own_flows_do_not_fill_a_deep_queue() {
    for (count, max_queue) in [(1, 50), (4, 500)] {
        let flows: Vec<_> = (0..count).map(|start| (true, start)).collect();
        let outcome = simulate(shared(1000), &flows, 30..120);
        println!("{outcome:?}");
        assert!(outcome.mean_queue < Duration::from_millis(max_queue), "{outcome:?}");
        assert!(outcome.shares.iter().sum::<f64>() > 0.95, "{outcome:?}");
    }
}

#[test]
fn a_busy_host_does_not_collapse_the_window_of_a_short_path() {
    const SCHEDULING_DELAY: Duration = Duration::from_millis(90);
    let mut now = Instant::now();
    let mut estimator = Estimator::new(1452, WallClock { at: now, since_epoch: Duration::ZERO });
    estimator.on_ack(now + Duration::from_millis(2), now, PACKET, true);
    for round in 0..300 {
        let packets = estimator.window() / PACKET;
        assert!(packets >= 100, "round {round}: {packets} packets");
        let sent = now;
        now += SCHEDULING_DELAY;
        estimator.on_ack(now, sent, 100 * PACKET, false);
        estimator.on_end_acks(now, 0);
    }
}

#[test]
fn a_slow_short_path_has_little_loss_and_a_bounded_queue() {
    for queue in [50, 1000] {
        let link = Link { rate: 1.25e6, one_way: Duration::from_millis(1), ..shared(queue) };
        let outcome = simulate(link, &[(true, 0)], 10..120);
        println!("{queue} ms: {outcome:?}");
        assert!(outcome.shares[0] > 0.95 && outcome.dropped < 0.05, "{queue} ms: {outcome:?}");
        assert!(outcome.mean_queue < Duration::from_millis(200), "{queue} ms: {outcome:?}");
    }
}

/// A relay's TCP connection. It drops nothing, and delivers nothing behind a segment that it has to retransmit.
struct RelayedPath {
    rate: f64,
    rtt: Duration,
    /// No acknowledgement arrives in this period. Those that were due follow it in a burst.
    stall: std::ops::Range<Duration>,
}

/// 256 kbit/s and 100 ms one way.
fn thin_relayed_path() -> RelayedPath {
    RelayedPath { rate: 32e3, rtt: Duration::from_millis(200), stall: Duration::ZERO..Duration::ZERO }
}

/// The maxima after the first ten seconds.
#[derive(Debug, Default)]
struct Peaks {
    queue: Duration,
    estimated_rate: f64,
}

/// Runs one flow for a minute, from the wall clock time `start`.
fn simulate_relayed(path: &RelayedPath, start: Duration) -> Peaks {
    fastrand::seed(3);
    let epoch = Instant::now();
    let mut estimator = Estimator::new(1452, WallClock { at: epoch, since_epoch: start });
    let mut in_flight = VecDeque::<(Duration, Duration)>::new();
    let mut free = Duration::ZERO;
    let mut peaks = Peaks::default();
    // A step carries one packet each way, so a burst has nine times the rate of the thin path.
    for now in (0..60_000).step_by(5).map(Duration::from_millis) {
        if let Some((_, sent)) = in_flight.pop_front_if(|(due, _)| *due <= now && !path.stall.contains(&now)) {
            estimator.on_ack(epoch + now, epoch + sent, PACKET, false);
            estimator.on_end_acks(epoch + now, in_flight.len() as u64 * PACKET);
        }
        if (in_flight.len() as u64 + 1) * PACKET <= estimator.window_from(RELAYED_INITIAL_WINDOW) {
            free = free.max(now) + Duration::from_secs_f64(PACKET as f64 / path.rate);
            in_flight.push_back((free + path.rtt, now));
        }
        if now >= Duration::from_secs(10) {
            peaks.queue = peaks.queue.max(free.saturating_sub(now));
            peaks.estimated_rate = peaks.estimated_rate.max(estimator.rate());
        }
    }
    peaks
}

#[test]
fn a_flow_does_not_compete_with_its_own_queue() {
    for start in (0..16).map(|step| step * Duration::from_millis(250)) {
        let peaks = simulate_relayed(&thin_relayed_path(), start);
        assert!(peaks.queue < Duration::from_millis(250), "from {start:?}: {peaks:?}");
    }
}

#[test]
fn a_burst_of_acks_after_a_stall_does_not_inflate_the_bandwidth() {
    for begin in (0..16).map(|step| Duration::from_secs(12) + step * Duration::from_millis(130)) {
        let path = RelayedPath { stall: begin..begin + Duration::from_secs(2), ..thin_relayed_path() };
        let peaks = simulate_relayed(&path, Duration::ZERO);
        assert!(peaks.estimated_rate < 1.3 * path.rate, "stalled at {begin:?}: {peaks:?}");
        assert!(peaks.queue < Duration::from_secs(1), "stalled at {begin:?}: {peaks:?}");
    }
}
