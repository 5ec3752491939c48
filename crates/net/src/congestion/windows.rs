//! The QUIC transport configuration of every connection: flow control windows, congestion control and keep-alives.
//!
//! A link of 200 MB/s with an RTT of 100 ms has 20 MB in flight. A stream's receive window and the send window hold
//! that plus a quarter, because a window is updated only after an eighth of it has been read. These are limits, not
//! reservations: memory holds only unread and unacknowledged data.
//!
//! The memory that peers can occupy is bounded in total. An inbound connection gets [`UNADMITTED_WINDOW`] until its
//! peer is admitted, that is, until its key has passed the access check. Admitted connections share [`RECEIVE_TOTAL`],
//! so each window shrinks and grows with their number. The library cannot change the send window of an open connection,
//! so a new connection gets a fixed part of [`SEND_TOTAL`]: at most `SEND_TOTAL / (n + 1)` beside `n` others. The first
//! 21 get a full window, so the sum is at most `SEND_TOTAL × (1 + ln(1024 / 21))`, or 2.5 GiB, if 1,024 admitted peers
//! all stop reading.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use iroh::endpoint::{MtuDiscoveryConfig, QuicTransportConfig, VarInt};
use rhio_core::settings::net::Compression;

use super::controller::{LibraryController, PathControllerFactory};
use super::keep_alive::{PLAIN_INTERVAL, Timing};
use super::rate_limit::RateLimit;
use super::send_state::SendState;

/// The receive window of one stream, in bytes.
const STREAM_WINDOW: u32 = 24 * MIB;
/// The largest receive window of a connection. One unread stream leaves capacity for another.
const CONNECTION_WINDOW: u32 = 48 * MIB;
/// The largest send window of a connection.
const SEND_WINDOW: u32 = 24 * MIB;
/// The receive window of an inbound connection until its peer is admitted. It fits the first requests.
pub(crate) const UNADMITTED_WINDOW: u32 = 64 * 1024;
/// The sum of all receive windows.
const RECEIVE_TOTAL: u32 = 1024 * MIB;
/// The budget from which send windows are taken.
const SEND_TOTAL: u32 = 512 * MIB;
/// How often a metered connection searches for a larger MTU again. The library's default is 10 minutes.
const METERED_MTU_INTERVAL: Duration = Duration::from_secs(86_400);
/// MTU discovery stops when a probe would gain fewer bytes than this: just over half of the range from 1,200 to 1,452.
const MIN_MTU_GAIN: u16 = 127;
/// Streams that a peer may have open at once. Each of 1,000 subscriptions keeps two open.
const MAX_STREAMS: u32 = 3072;
/// Concurrent content requests to one peer. A finished stream counts against [`MAX_STREAMS`] for one more RTT, so they
/// may occupy twice as many. The rest is for the streams that replicate messages and object listings.
pub(crate) const MAX_CONTENT_STREAMS: usize = MAX_STREAMS as usize / 8;
/// Further streams for objects that were just published, and for reads that a user waits for.
pub(crate) const MAX_LIVE_STREAMS: usize = 8;
pub(crate) const MAX_USER_STREAMS: usize = 32;

const MIB: u32 = 1024 * 1024;

/// Applies the settings that iroh's builder and the QUIC library's configuration take under the same names.
macro_rules! with_common_settings {
    ($config:expr, $budget:expr, $send_state:expr, $receive_window:expr, $timing:expr) => {
        $config
            // CUBIC, the library's default, treats every loss as congestion, and nearly stalls at 100 ms and 1 % loss.
            .congestion_controller_factory($budget.controllers($send_state, $timing))
            .max_idle_timeout($timing.idle_timeout().try_into().ok())
            .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
            .receive_window(VarInt::from_u32($receive_window))
            .send_window($budget.next_send_window().into())
            .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
            .mtu_discovery_config(Some(mtu_discovery($timing)))
            // For the peer's capabilities.
            .max_concurrent_uni_streams(VarInt::from_u32(1))
            // The protocol has no datagrams.
            .datagram_receive_buffer_size(None)
    };
}

/// The budgets and settings that all connections share. Clones share them too.
#[derive(Clone, Debug, Default)]
pub(crate) struct WindowBudget {
    connections: Arc<AtomicUsize>,
    /// The rate limit of the whole node.
    limit: Arc<RateLimit>,
    compression: Compression,
    has_relays: bool,
    controller: Arc<OnceLock<LibraryController>>,
}

impl WindowBudget {
    pub(crate) fn new(compression: Compression) -> Self {
        Self { compression, ..Self::default() }
    }

    pub(crate) fn with_relays(self, has_relays: bool) -> Self {
        Self { has_relays, ..self }
    }

    /// Sets the node's rate limit in bytes per second; `None` removes it.
    pub(crate) fn set_max_rate(&self, rate: Option<u64>) {
        self.limit.set(rate);
    }

    /// For benchmarks: later connections use this congestion controller instead of rhio's. Only the first call counts.
    pub(crate) fn use_controller(&self, controller: LibraryController) {
        let _ = self.controller.set(controller);
    }

    /// Records the number of admitted connections, and returns the receive window of each in bytes.
    pub(crate) fn receive_window_for(&self, connections: usize) -> u32 {
        self.connections.store(connections, Ordering::Relaxed);
        fair_share(RECEIVE_TOTAL, connections).min(CONNECTION_WINDOW)
    }

    /// The settings of a connection of iroh that this node dials.
    pub(crate) fn outbound_config(&self, is_metered: bool) -> (QuicTransportConfig, Arc<SendState>) {
        let metered = if self.has_relays { Timing::MeteredRelayed } else { Timing::MeteredOutbound };
        self.transport(self.next_receive_window(), if is_metered { metered } else { Timing::Ordinary })
    }

    /// The settings of a connection that a peer makes. Its window is opened when the peer is admitted.
    pub(crate) fn inbound_config(&self, is_metered: bool) -> (QuicTransportConfig, Arc<SendState>) {
        self.transport(UNADMITTED_WINDOW, if is_metered { Timing::MeteredInbound } else { Timing::Ordinary })
    }

    /// The settings of a metered connection that this node dials without iroh.
    pub(crate) fn plain_config(&self) -> (noq::TransportConfig, Arc<SendState>) {
        let mut config = noq::TransportConfig::default();
        let send_state = SendState::new(Arc::clone(&self.limit), self.compression);
        with_common_settings!(&mut config, self, &send_state, self.next_receive_window(), Timing::MeteredOutbound)
            .keep_alive_interval(Some(PLAIN_INTERVAL))
            // A host with several addresses may respond from another one.
            .server_handshake_migration(true);
        (config, send_state)
    }

    fn transport(&self, receive_window: u32, timing: Timing) -> (QuicTransportConfig, Arc<SendState>) {
        let send_state = SendState::new(Arc::clone(&self.limit), self.compression);
        let config = with_common_settings!(QuicTransportConfig::builder(), self, &send_state, receive_window, timing);
        (config.keep_alive_interval(timing.keep_alive()).build(), send_state)
    }

    fn controllers(&self, send_state: &Arc<SendState>, timing: Timing) -> Arc<PathControllerFactory> {
        Arc::new(PathControllerFactory {
            send_state: Arc::clone(send_state),
            forced: self.controller.get().copied(),
            holds_pings: timing.holds_pings(),
        })
    }

    fn next_receive_window(&self) -> u32 {
        fair_share(RECEIVE_TOTAL, self.connections.load(Ordering::Relaxed) + 1).min(CONNECTION_WINDOW)
    }

    fn next_send_window(&self) -> u32 {
        fair_share(SEND_TOTAL, self.connections.load(Ordering::Relaxed) + 1).min(SEND_WINDOW)
    }
}

fn fair_share(total: u32, connections: usize) -> u32 {
    total / u32::try_from(connections).unwrap_or(u32::MAX).max(1)
}

/// Each MTU probe is a full-size packet, in both directions, and most paths have Ethernet's MTU or a tunnel's. So the
/// search stops once there is little to gain. The library's defaults cost 8 kB more per reconnect.
fn mtu_discovery(timing: Timing) -> MtuDiscoveryConfig {
    let mut config = MtuDiscoveryConfig::default();
    config.minimum_change(MIN_MTU_GAIN);
    if timing != Timing::Ordinary {
        config.interval(METERED_MTU_INTERVAL);
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 200 MB/s with an RTT of 100 ms.
    const BDP: u32 = 20_000_000;

    #[test]
    fn few_connections_get_windows_for_a_large_bdp() {
        let windows = WindowBudget::default();
        for connections in 1..=20 {
            assert!(windows.receive_window_for(connections) >= BDP);
        }
        const { assert!(STREAM_WINDOW >= BDP && SEND_WINDOW >= BDP) };
    }

    #[test]
    fn many_connections_share_a_bounded_total() {
        let windows = WindowBudget::default();
        for connections in [21, 22, 100, 1024, 5000] {
            let sum = u64::from(windows.receive_window_for(connections)) * connections as u64;
            assert!(sum <= u64::from(RECEIVE_TOTAL), "{connections} links may send {sum} bytes");
        }
        assert_eq!(windows.receive_window_for(1024), MIB);
        let sent: u64 =
            (1..=1024).map(|connections| u64::from(fair_share(SEND_TOTAL, connections).min(SEND_WINDOW))).sum();
        assert!(sent <= 2560 * u64::from(MIB), "{sent}");
    }
}
