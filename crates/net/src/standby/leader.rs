//! Picks the address to which a standby instance forwards peers' UDP packets: one at which the leader, the node's
//! active instance, responds to a probe. The leader advertises all of its addresses, and some of them may be
//! unreachable from here or lead to this host. Standbys ignore the probe. It is sent from the address `local`, if set.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::warn;

use crate::udp::{self, VersionProbe};

pub(super) const MAX_ADDRESSES: usize = 32;
/// The interval between probes of an address, until one responds.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a search keeps its sockets, and how long the chosen address may be silent before the others are tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the chosen address is probed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a failover, so that a dead leader causes no warning.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// Reports the address to forward to whenever it may have changed. Ends when the sender is dropped.
pub(super) async fn follow(
    local: Option<IpAddr>,
    mut advertised: watch::Receiver<Vec<SocketAddr>>,
    report: impl Fn(Option<SocketAddr>),
) {
    let mut chosen = None;
    loop {
        let addresses = advertised.borrow_and_update().clone();
        chosen = chosen.filter(|address| addresses.contains(address));
        report(chosen);
        tokio::select! {
            changed = advertised.changed() => if changed.is_err() {
                return;
            },
            () = track(local, &addresses, &mut chosen, &report), if !addresses.is_empty() => {}
        }
    }
}

/// Keeps `chosen` at an address that responds. A silent one stays until another responds.
async fn track(
    local: Option<IpAddr>,
    addresses: &[SocketAddr],
    chosen: &mut Option<SocketAddr>,
    report: impl Fn(Option<SocketAddr>),
) {
    let mut last_response = Instant::now();
    let mut warned = false;
    loop {
        let start = Instant::now();
        let mut responding = first_response(local, chosen.as_slice()).await;
        if responding.is_none() {
            responding = first_response(local, addresses).await;
        }
        if responding.is_some() {
            *chosen = responding;
            report(responding);
            (last_response, warned) = (Instant::now(), false);
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        if !warned && last_response.elapsed() >= WARN_AFTER {
            warned = true;
            let addresses = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            warn!(
                code = "leader_unreachable",
                addresses, "cannot forward peer traffic to the leader; retrying; allow UDP between the instances"
            );
        }
        sleep_until(start + CHECK_INTERVAL).await;
    }
}

async fn first_response(local: Option<IpAddr>, addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let mut probes: FuturesUnordered<_> = addresses.iter().map(|address| probe(local, *address)).collect();
    let first = async {
        loop {
            if let Some(address) = probes.next().await? {
                return Some(address);
            }
        }
    };
    timeout(RESPONSE_TIMEOUT, first).await.ok()?
}

/// Probes until the address responds. `None` when it is unreachable from this host.
async fn probe(local: Option<IpAddr>, address: SocketAddr) -> Option<SocketAddr> {
    let socket = udp::bind_for(local, address).ok()?;
    let probe = VersionProbe::for_leader();
    let mut buffer = [0; 64];
    let mut retries = tokio::time::interval(RETRY_INTERVAL);
    retries.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = retries.tick() => {
                socket.send_to(&probe.packet, address).await.ok()?;
            }
            received = socket.recv(&mut buffer) => {
                if probe.is_response(buffer.get(..received.ok()?)?) {
                    return Some(address);
                }
            }
        }
    }
}
