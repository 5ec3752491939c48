//! The congestion controller that the QUIC library calls for each network path of a connection. It feeds
//! acknowledgements and losses to rhio's BBR-like bandwidth [`Estimator`], and copies the results into the
//! [`SendState`] on which the connection's writers wait.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use noq_proto::RttEstimator;
use noq_proto::congestion::{Bbr3Config, Controller, ControllerFactory, ControllerMetrics, CubicConfig};

use super::estimator::{Estimator, INITIAL_WINDOW, RELAYED_INITIAL_WINDOW, WallClock};
use super::keep_alive::PingHold;
use super::send_state::{LOW_RTT, MAX_BURST, SendState};

/// The share of acknowledged bytes that counts as payload, in sixteenths. The rest is packet overhead.
const PAYLOAD_SIXTEENTHS: u64 = 15;

/// A congestion controller of the QUIC library, which the benchmark compares with ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LibraryController {
    Bbr3,
    Cubic,
}

/// Creates the controller for each path of one connection.
#[derive(Debug)]
pub(crate) struct PathControllerFactory {
    pub(crate) send_state: Arc<SendState>,
    /// Replaces our controller on every path.
    pub(crate) forced: Option<LibraryController>,
    pub(crate) holds_pings: bool,
}

impl ControllerFactory for PathControllerFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        static PATHS: AtomicU64 = AtomicU64::new(1);
        let path = PATHS.fetch_add(1, Ordering::Relaxed);
        let clock = WallClock { at: now, since_epoch: UNIX_EPOCH.elapsed().unwrap_or_default() };
        let estimator = Estimator::new(current_mtu, clock);
        let library = self.forced.map(|controller| build_library_controller(controller, now, current_mtu));
        let is_forced = library.is_some();
        let send_state = Arc::clone(&self.send_state);
        let hold = self.holds_pings.then(|| PingHold::after_packet(now));
        Box::new(PathController { library, is_forced, estimator, mtu: current_mtu, send_state, path, lost: 0, hold })
    }
}

/// Controls one path with our estimator, or with the library's BBR if the RTT is below [`LOW_RTT`]. There, scheduling
/// delays exceed the RTT and make our estimate useless.
#[derive(Debug)]
pub(crate) struct PathController {
    /// The library's controller. It is `None` at higher RTTs, because it scans all packets in flight on each ACK.
    library: Option<Box<dyn Controller>>,
    /// The library's controller is used at any RTT, with its own pacing.
    is_forced: bool,
    estimator: Estimator,
    mtu: u16,
    send_state: Arc<SendState>,
    /// A process-wide id of this path.
    path: u64,
    /// Packets lost since the last acknowledgement. They count with the next one, so those of an abandoned path never do.
    lost: u64,
    hold: Option<PingHold>,
}

impl PathController {
    fn congestion_window(&self) -> u64 {
        match &self.library {
            Some(library) if self.is_forced => library.window(),
            Some(library) => library.window().max(self.estimator.floor()),
            None if self.send_state.is_relayed.load(Ordering::Relaxed) => {
                self.estimator.window_from(RELAYED_INITIAL_WINDOW)
            }
            None => self.estimator.window(),
        }
    }

    fn restart_hold(&mut self, now: Instant) {
        self.hold = self.hold.map(|_| PingHold::after_packet(now));
    }
}

fn build_library_controller(controller: LibraryController, now: Instant, mtu: u16) -> Box<dyn Controller> {
    let window = INITIAL_WINDOW * u64::from(mtu);
    match controller {
        LibraryController::Bbr3 => Arc::new(Bbr3Config::default().initial_window(window).clone()).build(now, mtu),
        LibraryController::Cubic => Arc::new(CubicConfig::default().initial_window(window).clone()).build(now, mtu),
    }
}

impl Controller for PathController {
    fn on_sent(&mut self, now: Instant, bytes: u64, last: u64) {
        self.restart_hold(now);
        self.send_state.active_path.store(self.path, Ordering::Relaxed);
        if let Some(library) = &mut self.library {
            library.on_sent(now, bytes, last);
        }
    }

    fn on_packet_sent(&mut self, now: Instant, bytes: u16, packet: u64) {
        if let Some(library) = &mut self.library {
            library.on_packet_sent(now, bytes, packet);
        }
    }

    fn on_cwnd_limited(&mut self) {
        if let Some(hold) = &mut self.hold {
            hold.on_blocked(Instant::now());
        }
        if let Some(library) = &mut self.library {
            library.on_cwnd_limited();
        }
    }

    /// Called for each acknowledged packet. `app_limited` means that the sender had nothing more to send.
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, packet: u64, app_limited: bool, rtt: &RttEstimator) {
        self.send_state.acked.fetch_add(1, Ordering::Relaxed);
        let payload = bytes * PAYLOAD_SIXTEENTHS / 16;
        let subtract = |unacked: u64| Some(unacked.saturating_sub(payload));
        let _ = self.send_state.unacked.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        // Half of the acknowledged bytes refill the allowance with which users' reads skip the queue of bulk writers.
        let refill = |left: u64| (left < MAX_BURST).then(|| (left + bytes / 2).min(MAX_BURST));
        let _ = self.send_state.burst.try_update(Ordering::Relaxed, Ordering::Relaxed, refill);
        self.send_state.min_rtt.store(u64::try_from(rtt.min().as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.estimator.on_ack(now, sent, bytes, app_limited);
        if rtt.min() >= LOW_RTT && !self.is_forced {
            self.library = None;
            return;
        }
        let mut library =
            self.library.take().unwrap_or_else(|| build_library_controller(LibraryController::Bbr3, now, self.mtu));
        library.on_ack(now, sent, bytes, packet, app_limited, rtt);
        self.library = Some(library);
    }

    /// Called after the last packet of an ACK frame. Publishes the estimates to the writers if this path sent last.
    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest: Option<u64>) {
        self.restart_hold(now);
        if let Some(library) = &mut self.library {
            library.on_end_acks(now, in_flight, app_limited, largest);
        }
        self.estimator.on_end_acks(now, in_flight);
        let send_state = &self.send_state;
        send_state.lost.fetch_add(std::mem::take(&mut self.lost), Ordering::Relaxed);
        if send_state.active_path.load(Ordering::Relaxed) == self.path {
            send_state.window.store(self.congestion_window(), Ordering::Relaxed);
            send_state.rate.store(self.estimator.rate() as u64, Ordering::Relaxed);
            if app_limited {
                // Nothing waits to be sent, so the bytes in flight are exact and replace the estimate.
                send_state.unacked.store(in_flight, Ordering::Relaxed);
            }
        }
        send_state.wake();
    }

    /// Called on loss or an ECN mark. Only persistent congestion, a long period of total loss, resets the estimator.
    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, ecn: bool, lost: u64, last: u64) {
        if persistent {
            self.estimator.reset();
        }
        if let Some(library) = &mut self.library {
            library.on_congestion_event(now, sent, persistent, ecn, lost, last);
        }
    }

    fn on_packet_lost(&mut self, bytes: u16, packet: u64, now: Instant) {
        // An ACK-only packet has no size here.
        if bytes > 0 {
            self.lost += 1;
            self.estimator.on_loss(now, bytes.into());
        }
        if let Some(library) = &mut self.library {
            library.on_packet_lost(bytes, packet, now);
        }
    }

    fn on_spurious_congestion_event(&mut self) {
        if let Some(library) = &mut self.library {
            library.on_spurious_congestion_event();
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu;
        self.estimator.set_mtu(new_mtu);
        if let Some(library) = &mut self.library {
            library.on_mtu_update(new_mtu);
        }
    }

    fn on_ack_frequency_update(&mut self, threshold: u64, max_delay: Duration) {
        if let Some(library) = &mut self.library {
            library.on_ack_frequency_update(threshold, max_delay);
        }
    }

    /// Too small for a packet while a ping is held back. Written data is never held.
    fn window(&self) -> u64 {
        let is_holding = self.hold.is_some_and(|hold| hold.is_holding(Instant::now()));
        if is_holding && self.send_state.unacked.load(Ordering::Relaxed) == 0 { 1 } else { self.congestion_window() }
    }

    /// Without a pacing rate, the library paces slightly faster than one window per RTT, which probes for bandwidth.
    fn metrics(&self) -> ControllerMetrics {
        if let Some(forced) = self.library.as_ref().filter(|_| self.is_forced) {
            return forced.metrics();
        }
        let mut metrics = ControllerMetrics::default();
        metrics.congestion_window = self.congestion_window();
        metrics.pacing_rate = match self.library {
            Some(_) => self.estimator.floor_pacing_rate(metrics.congestion_window),
            None => self.estimator.pacing_rate(),
        };
        metrics.bandwidth_estimate = Some(self.estimator.rate() as u64 * 8);
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let library = self.library.as_ref().map(|library| library.clone_box());
        Box::new(Self { library, estimator: self.estimator.clone(), send_state: Arc::clone(&self.send_state), ..*self })
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW * u64::from(self.mtu)
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::settings::net::Compression;

    use super::*;

    #[test]
    fn loss_excludes_ack_only_packets_and_abandoned_paths() {
        let send_state = SendState::new(Arc::default(), Compression::Auto);
        let now = Instant::now();
        let control =
            Arc::new(PathControllerFactory { send_state: Arc::clone(&send_state), forced: None, holds_pings: false });
        let [mut used, mut abandoned] = [(); 2].map(|()| Arc::clone(&control).build(now, 1200));
        assert_eq!(send_state.loss(), None);
        send_state.acked.store(3, Ordering::Relaxed);
        abandoned.on_packet_lost(1200, 1, now);
        used.on_packet_lost(0, 1, now);
        used.on_end_acks(now, 0, true, None);
        assert_eq!(send_state.loss(), Some(0.0));
        used.on_packet_lost(1200, 2, now);
        used.on_end_acks(now, 0, true, None);
        used.on_end_acks(now, 0, true, None);
        assert_eq!(send_state.loss(), Some(0.25));
    }

    #[test]
    fn the_floor_also_applies_to_the_librarys_window() {
        let send_state = SendState::new(Arc::default(), Compression::Auto);
        let now = Instant::now();
        let factory = Arc::new(PathControllerFactory { send_state, forced: None, holds_pings: false });
        let mut path = factory.build(now, 1200).into_any().downcast::<PathController>().unwrap();
        path.library = Some(Arc::new(Bbr3Config::default().initial_window(4800).clone()).build(now, 1200));
        assert_eq!(path.window(), 4800);
        assert_eq!(path.metrics().pacing_rate, None);
        path.estimator.on_ack(now + LOW_RTT / 2, now, 1200, false);
        assert_eq!(path.window(), 120_000);
        assert!(path.metrics().pacing_rate > Some(120_000 * 1000), "the window is sent within a millisecond");
    }
}
