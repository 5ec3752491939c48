//! How every connection of this node moves data, whoever dialled: windows, congestion control, keep-alive.
//!
//! A link of 200 MB/s with a round trip of 100 ms has 20 MB under way. So much fits into one stream's window and into
//! what is kept for sending again, with a quarter more, because a window is opened again only after an eighth of it was
//! read. These are limits, no reservations: memory holds what has arrived and was not read, and what was sent and not
//! acknowledged.
//!
//! What a peer can make this node hold is bounded in sum. A stranger gets [`STRANGER_WINDOW`] until it is admitted.
//! Those who are admitted share [`RECEIVE_TOTAL`]: with many of them each one's window is smaller, and it grows again when
//! others leave. The library can't change a send window once there is a connection, so a new connection gets its part of
//! [`SEND_TOTAL`]. The one that finds `n` others has at most `SEND_TOTAL / (n + 1)`, so all of them have at most
//! `SEND_TOTAL × (1 + ln(1024 / 21))`, 2.5 GiB, when 1,024 peers that are admitted all read as slowly as they can.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use iroh::endpoint::{MtuDiscoveryConfig, QuicTransportConfig, VarInt};
use rhio_core::settings::net::Compression;

use super::controller::{Control, LibraryController};
use super::flow::Flow;
use super::rate_limit::Limit;

/// Bytes of one stream that may be under way to us.
const STREAM_WINDOW: u32 = 24 * MIB;
/// Bytes of one connection that may be under way to us: a stream that is not read leaves room for another.
const CONNECTION_WINDOW: u32 = 48 * MIB;
/// Bytes that we send ahead of the peer's acknowledgements.
const SEND_WINDOW: u32 = 24 * MIB;
/// Bytes that a peer may have under way to us before we have looked who it is: its first questions.
pub(crate) const STRANGER_WINDOW: u32 = 64 * 1024;
/// Bytes that all peers together may have under way to us.
const RECEIVE_TOTAL: u32 = 1024 * MIB;
/// Bytes that connections share for what is sent and not yet acknowledged.
const SEND_TOTAL: u32 = 512 * MIB;
/// An idle connection is kept alive this often.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// A connection that is silent this long is gone. What this node says first after it has heard something counts anew, and that
/// comes up to [`KEEP_ALIVE`] later: so both together are the 10 s after which a dead link is given up at the latest. It is
/// also less than the 15 s after which the library gives up a single path.
pub(crate) const IDLE: Duration = Duration::from_secs(8);
/// Bytes that a packet must be larger for another probe to be worth it: more than half of what is between the least, 1,200,
/// and the most, 1,452.
const WORTH_A_PROBE: u16 = 127;
/// Streams that a peer may have open at once.
const MAX_STREAMS: u32 = 1024;
/// Streams on which this node asks a peer for content at once. The place of one that has ended is free only after another trip
/// there and back, so that they take up to twice as many. What is left is for logs.
pub(crate) const MAX_CONTENTS: usize = MAX_STREAMS as usize * 3 / 8;
/// Further streams for live objects, and for users' reads.
pub(crate) const MAX_LIVE_CONTENTS: usize = 8;
pub(crate) const MAX_USER_CONTENTS: usize = 32;

const MIB: u32 = 1024 * 1024;

/// What connections share. Cheap to clone; clones share the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Windows {
    links: Arc<AtomicUsize>,
    /// What this node may send to all others together.
    limit: Arc<Limit>,
    compression: Compression,
    controller: Arc<OnceLock<LibraryController>>,
}

impl Windows {
    pub(crate) fn new(compression: Compression) -> Self {
        Self { compression, ..Self::default() }
    }

    /// Bytes per second that this node may send in all; `None` for as many as it can.
    pub(crate) fn set_max_rate(&self, rate: Option<u64>) {
        self.limit.set(rate);
    }

    pub(crate) fn use_controller(&self, controller: LibraryController) {
        let _ = self.controller.set(controller);
    }

    /// There are now so many connections. Returns how many bytes each of them may have under way to us.
    pub(crate) fn share(&self, links: usize) -> u32 {
        self.links.store(links, Ordering::Relaxed);
        part(RECEIVE_TOTAL, links).min(CONNECTION_WINDOW)
    }

    /// The settings of a connection that this node dials.
    pub(crate) fn dialled(&self) -> (QuicTransportConfig, Arc<Flow>) {
        let links = self.links.load(Ordering::Relaxed) + 1;
        self.transport(part(RECEIVE_TOTAL, links).min(CONNECTION_WINDOW), part(SEND_TOTAL, links).min(SEND_WINDOW))
    }

    /// The settings of a connection that a peer makes. Its window is opened when the peer is admitted.
    pub(crate) fn accepted(&self) -> (QuicTransportConfig, Arc<Flow>) {
        let links = self.links.load(Ordering::Relaxed) + 1;
        self.transport(STRANGER_WINDOW, part(SEND_TOTAL, links).min(SEND_WINDOW))
    }

    fn transport(&self, receive_window: u32, send_window: u32) -> (QuicTransportConfig, Arc<Flow>) {
        let flow = Flow::new(Arc::clone(&self.limit), self.compression);
        let control = Control { flow: Arc::clone(&flow), forced: self.controller.get().copied() };
        (transport(receive_window, send_window, control), flow)
    }
}

fn part(total: u32, links: usize) -> u32 {
    total / u32::try_from(links).unwrap_or(u32::MAX).max(1)
}

/// What dialled and accepted connections have in common.
fn transport(receive_window: u32, send_window: u32, control: Control) -> QuicTransportConfig {
    let mut config = QuicTransportConfig::builder()
        // Our own. CUBIC, the library's default, takes each lost packet for a full queue; at 100 ms and 1 % it hardly moves.
        .congestion_controller_factory(Arc::new(control))
        .keep_alive_interval(KEEP_ALIVE)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(receive_window))
        .send_window(send_window.into())
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        .mtu_discovery_config(Some(probes()))
        // For the peer's capabilities.
        .max_concurrent_uni_streams(VarInt::from_u32(1))
        // The protocol has no datagrams.
        .datagram_receive_buffer_size(None);
    if let Ok(idle) = IDLE.try_into() {
        config = config.max_idle_timeout(Some(idle));
    }
    config.build()
}

/// How a connection finds out how large its packets may be. Each probe is a packet of that size, in both directions, and
/// most paths take either what Ethernet takes or what a tunnel leaves of that: so the largest size is tried first, and a
/// search between it and the least goes on only while there is much to gain. The library's own settings cost a
/// reconnect 8 kB more.
fn probes() -> MtuDiscoveryConfig {
    let mut config = MtuDiscoveryConfig::default();
    config.minimum_change(WORTH_A_PROBE);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 200 MB/s with a round trip of 100 ms.
    const UNDER_WAY: u32 = 20_000_000;

    #[test]
    fn a_few_links_have_windows_for_a_fast_and_long_path() {
        let windows = Windows::default();
        for links in 1..=20 {
            assert!(windows.share(links) >= UNDER_WAY);
        }
        const { assert!(STREAM_WINDOW >= UNDER_WAY && SEND_WINDOW >= UNDER_WAY) };
    }

    #[test]
    fn many_links_share_a_total() {
        let windows = Windows::default();
        for links in [21, 22, 100, 1024, 5000] {
            let sum = u64::from(windows.share(links)) * links as u64;
            assert!(sum <= u64::from(RECEIVE_TOTAL), "{links} links may send {sum} bytes");
        }
        assert_eq!(windows.share(1024), MIB);
        let sent: u64 = (1..=1024).map(|links| u64::from(part(SEND_TOTAL, links).min(SEND_WINDOW))).sum();
        assert!(sent <= 2560 * u64::from(MIB), "{sent}");
    }
}
