//! Finds a source port from which a peer responds, while a dial from the configured port is still unanswered.
//!
//! NAT and load balancers pin a source port to one backend for as long as packets flow, even when that backend is dead
//! or a standby (an instance of the peer that waits to take over). Another source port gets another backend. Each
//! candidate port costs one socket and one small UDP probe per address.

use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::udp::{self, HOLD_OFF, VersionProbe};

/// Source ports per round and address family.
const PORTS_PER_ROUND: usize = 4;
/// Addresses of a peer that are probed.
pub(super) const MAX_ADDRESSES: usize = 8;
/// How long a probe waits for its response. A standby ignores a new source for [`HOLD_OFF`], and then forwards its
/// packets to the active instance. This is longer, so that a second probe from the same port gets through.
const RESPONSE_TIMEOUT: Duration = HOLD_OFF.saturating_add(Duration::from_millis(100));

/// How much effort a dial spends on other source ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DialUrgency {
    /// A connection was just lost, and another instance of the peer may take over at any moment.
    Failover,
    /// The peer has not failed recently.
    Normal,
    /// The peer has been down for several dials.
    Background,
    /// The peer has long been silent, and is being probed already. The dial is short.
    Sparse,
}

impl DialUrgency {
    /// When the rounds start, in milliseconds. They also notice a returning path sooner than a retransmission.
    fn rounds(self) -> Vec<u64> {
        match self {
            Self::Failover => (50..10_000).step_by(100).collect(),
            Self::Normal => [250, 400, 600].into_iter().chain((1000..10_000).step_by(500)).collect(),
            Self::Background => (500..10_000).step_by(500).collect(),
            Self::Sparse => Vec::new(),
        }
    }

    /// How long the configured port gets to catch up once the peer has responded to another.
    pub(crate) fn grace(self) -> Duration {
        Duration::from_millis(if self == Self::Failover { 60 } else { 200 })
    }
}

/// A pair of addresses between which packets flow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    /// The probe has released this port, so the caller can bind it.
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) rtt: Duration,
}

/// Limits the probe sockets of all dials. Each urgency has its own limit, so peers that stay down do not delay a failover.
#[derive(Debug)]
pub(crate) struct PortSearch {
    local: Option<IpAddr>,
    failover: Semaphore,
    normal: Semaphore,
    background: Semaphore,
}

impl PortSearch {
    /// Probes from `local`, or from any address.
    pub(crate) fn new(local: Option<IpAddr>) -> Self {
        Self { local, failover: Semaphore::new(192), normal: Semaphore::new(64), background: Semaphore::new(16) }
    }

    /// The first route that responds. Pending forever when none does.
    pub(crate) async fn find(&self, addresses: &[SocketAddr], urgency: DialUrgency) -> Route {
        let sockets = match urgency {
            DialUrgency::Failover => &self.failover,
            DialUrgency::Normal => &self.normal,
            DialUrgency::Background | DialUrgency::Sparse => &self.background,
        };
        let (v4, v6): (Vec<_>, Vec<_>) = addresses.iter().copied().take(MAX_ADDRESSES).partition(SocketAddr::is_ipv4);
        let start = Instant::now();
        let mut rounds = urgency.rounds().into_iter().map(Duration::from_millis).peekable();
        let mut probes = FuturesUnordered::new();
        loop {
            let next_round = rounds.peek().map(|at| at.saturating_sub(start.elapsed()));
            tokio::select! {
                biased;
                Some(probed) = probes.next() => {
                    if let Some(route) = probed {
                        return route;
                    }
                }
                () = sleep(next_round.unwrap_or_default()), if next_round.is_some() => {
                    rounds.next();
                    // Keeps the queue for sockets short when many peers are down.
                    if sockets.available_permits() == 0 && !probes.is_empty() {
                        continue;
                    }
                    for family in [&v4, &v6].into_iter().filter(|family| !family.is_empty()) {
                        // One port per round stays for a second probe, in case every port leads to a standby.
                        probes.extend((0..PORTS_PER_ROUND).map(|n| probe(sockets, self.local, family, if n == 0 { 2 } else { 1 })));
                    }
                }
                else => return pending().await,
            }
        }
    }
}

/// Probes addresses of one family from one new port.
async fn probe(sockets: &Semaphore, local: Option<IpAddr>, addresses: &[SocketAddr], attempts: usize) -> Option<Route> {
    let _permit = sockets.acquire().await.ok()?;
    let socket = udp::bind_for(local, *addresses.first()?).ok()?;
    let probe = VersionProbe::for_dial();
    for _ in 0..attempts {
        let sent = Instant::now();
        let exchange = async {
            for address in addresses {
                // An unreachable address must not hide the others.
                let _ = socket.send_to(&probe.packet, address).await;
            }
            let mut buffer = [0; 64];
            loop {
                let (len, remote) = socket.recv_from(&mut buffer).await.ok()?;
                if addresses.contains(&remote) && probe.is_response(buffer.get(..len)?) {
                    return Some(Route { local: socket.local_addr().ok()?, remote, rtt: sent.elapsed() });
                }
            }
        };
        if let Ok(route) = timeout(RESPONSE_TIMEOUT, exchange).await {
            return route;
        }
    }
    None
}
