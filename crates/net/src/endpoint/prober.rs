//! Detects that a silent peer may be reachable again, at a small fraction of a handshake's cost: its address responds
//! to a [`VersionProbe`], or this node's own network has changed.

use std::net::SocketAddr;
use std::time::Duration;

use iroh::Watcher;
use rhio_core::settings::net::NodeEndpoint;
use tokio::time::{Instant, sleep};

use super::Network;
use super::port_search::MAX_ADDRESSES;
use super::resolver::resolve;
use crate::udp::{self, HOLD_OFF, VersionProbe};

/// Turns between two DNS lookups, which cost more than a probe.
const TURNS_PER_LOOKUP: usize = 20;
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// A turn lasts at least this long, so that a response over a slow path finds its socket open.
const MIN_TURN: Duration = Duration::from_secs(1);
/// A standby ignores the first probe from a new port. Every so many rounds, a second one follows this much later.
const REPEAT_ROUNDS: usize = 4;
const REPEAT_DELAY: Duration = HOLD_OFF.saturating_add(Duration::from_millis(200));
/// How often the local network is checked, without IO.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// This node's addresses, and whether it is connected to a relay.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LocalNetwork(Vec<SocketAddr>, bool);

impl Network {
    pub(crate) fn local_network(&self) -> LocalNetwork {
        let has_relay = self.inner.home_relay_status().get().iter().any(|relay| relay.is_connected());
        LocalNetwork(self.own_addresses(), has_relay)
    }

    pub(crate) async fn local_network_changed(&self, from: &LocalNetwork) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.local_network() != *from {
                return;
            }
        }
    }

    /// Sends one probe per `interval` until there is a response. The first address has every other turn.
    pub(crate) async fn until_responding(&self, endpoints: &[NodeEndpoint], interval: impl Fn() -> Duration) {
        loop {
            let mut addresses = resolve(endpoints).await.unwrap_or_default();
            addresses.retain(|address| !self.is_own(*address));
            addresses.truncate(MAX_ADDRESSES);
            let Some((first, others)) = addresses.split_first() else {
                sleep(interval().max(MIN_LOOKUP_INTERVAL)).await;
                continue;
            };
            for turn in 0..TURNS_PER_LOOKUP / 2 {
                let other = others.get(turn % others.len().max(1)).unwrap_or(first);
                let repeats = turn % REPEAT_ROUNDS == 1;
                if self.responds(*first, interval(), repeats).await || self.responds(*other, interval(), false).await {
                    return;
                }
            }
        }
    }

    /// Probes an address for one turn, from a new source port that no load balancer has pinned to a dead backend. A
    /// turn that `repeats` its probe lasts longer, so the rate stays the same.
    async fn responds(&self, address: SocketAddr, interval: Duration, repeats: bool) -> bool {
        let Ok(socket) = udp::bind_for(self.shared.bind_address, address) else {
            sleep(interval.max(MIN_TURN)).await;
            return false;
        };
        let probe = VersionProbe::for_dial();
        let send = async {
            if repeats && interval >= MIN_TURN {
                let _ = socket.send_to(&probe.packet, address).await;
                sleep(REPEAT_DELAY).await;
                let _ = socket.send_to(&probe.packet, address).await;
                return sleep((2 * interval).saturating_sub(REPEAT_DELAY)).await;
            }
            let started = Instant::now();
            while started.elapsed() < MIN_TURN {
                // It fails while there is no route.
                let _ = socket.send_to(&probe.packet, address).await;
                sleep(interval).await;
            }
        };
        let receive = async {
            let mut buffer = [0; 64];
            loop {
                let (len, _) = socket.recv_from(&mut buffer).await.ok()?;
                if probe.is_response(buffer.get(..len)?) {
                    return Some(());
                }
            }
        };
        tokio::select! {
            () = send => false,
            Some(()) = receive => true,
        }
    }
}
