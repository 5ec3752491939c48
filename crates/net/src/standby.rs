//! A standby's UDP proxy to the leader. With high availability a node has several instances: the leader replicates, and
//! the standbys wait to take over. A peer's packets may reach any instance. Most peers then find the leader by trying
//! other source ports. This proxy serves the rest: those behind a load balancer with source affinity.
//!
//! Like NAT, it gives each source address its own upstream socket. It ignores a new source for [`HOLD_OFF`], so that a
//! peer that can reach the leader directly does. Packets stay encrypted between the peer and the leader.

mod leader;
mod listener;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tracing::debug;

use crate::congestion::keep_alive::METERED_IDLE_TIMEOUT;
use crate::endpoint::NetworkError;
use crate::udp::{self, HOLD_OFF, is_leader_probe};
use listener::Listener;

/// The maximum number of forwarded sources. Each has a socket.
const MAX_FLOWS: usize = 512;
/// The maximum number of sources that are waiting to be forwarded.
const MAX_PENDING: usize = 16_384;
/// A source without a connection is forgotten when it sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// More than the largest packet of a node.
const MAX_PACKET: usize = 2048;
/// The pause after a socket error, which may be permanent.
const ERROR_BACKOFF: Duration = Duration::from_millis(10);

/// Holds the node's UDP port. Dropping it frees the port soon; [`close`](Self::close) waits for that.
#[derive(Debug)]
pub struct Forwarder {
    sockets: Vec<SocketAddr>,
    advertised: watch::Sender<Vec<SocketAddr>>,
    table: Arc<Mutex<FlowTable>>,
    tasks: TaskTracker,
    stop: DropGuard,
}

impl Forwarder {
    /// Binds the port (0 picks one) on `address`, or for IPv4 and IPv6. Packets are dropped until a leader is set.
    /// Needs a Tokio runtime.
    pub fn bind(address: Option<IpAddr>, port: u16) -> Result<Self, NetworkError> {
        let listeners =
            Listener::bind_all(address, port).map_err(|reason| NetworkError::bind(address, port, reason))?;
        let sockets = listeners.iter().map(|listener| listener.address).collect();
        let table = Arc::<Mutex<FlowTable>>::default();
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        for listener in listeners {
            let listener = Arc::new(listener);
            let table = Arc::clone(&table);
            let proxy = Proxy { local: address, listener, table, tasks: tasks.clone(), stop: stop.clone() };
            tasks.spawn(stop.clone().run_until_cancelled_owned(proxy.run()));
        }
        let (advertised, addresses) = watch::channel(Vec::new());
        let shared = Arc::clone(&table);
        tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
            let expire = async {
                loop {
                    tokio::time::sleep(EXPIRY_INTERVAL).await;
                    shared.lock().expire();
                }
            };
            tokio::join!(leader::follow(address, addresses, |leader| shared.lock().set_leader(leader)), expire)
        }));
        Ok(Self { sockets, advertised, table, tasks, stop: stop.drop_guard() })
    }

    pub fn sockets(&self) -> Vec<SocketAddr> {
        self.sockets.clone()
    }

    /// Sets the leader's addresses. Packets go to one that responds, and are dropped while none does. Repeating the
    /// same addresses changes nothing.
    pub fn set_leader(&self, mut addresses: Vec<SocketAddr>) {
        addresses.truncate(leader::MAX_ADDRESSES);
        addresses.sort_unstable();
        self.advertised.send_if_modified(|current| std::mem::replace(current, addresses.clone()) != addresses);
    }

    /// The source addresses under which the leader sees forwarded peers.
    pub fn upstreams(&self) -> Vec<SocketAddr> {
        self.table.lock().flows.values().filter_map(|flow| flow.upstream.local_addr().ok()).collect()
    }

    /// Prepares to close, and returns the [`upstreams`](Self::upstreams). The leader's packets still reach the peers,
    /// so that it can close their connections. The peers' packets are dropped, so that no peer reconnects through here.
    pub fn drain(&self) -> Vec<SocketAddr> {
        self.table.lock().is_draining = true;
        self.upstreams()
    }

    /// Stops forwarding. The port is free when this returns.
    pub async fn close(self) {
        drop(self.stop);
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// A peer's address, and the local address that it sends to.
type Source = (SocketAddr, Option<IpAddr>);

#[derive(Debug)]
struct Flow {
    upstream: Arc<UdpSocket>,
    last_packet: Instant,
    /// It has carried a connection, which may be a metered one with rare keep-alives.
    is_established: bool,
    _responses: DropGuard,
}

#[derive(Debug, Default)]
struct FlowTable {
    leader: Option<SocketAddr>,
    is_draining: bool,
    /// When each source that is not forwarded yet sent its first packet.
    pending: HashMap<Source, Instant>,
    flows: HashMap<Source, Flow>,
}

impl FlowTable {
    fn set_leader(&mut self, leader: Option<SocketAddr>) {
        if self.leader != leader {
            debug!(?leader, "changed the forwarding target");
            *self = Self { leader, is_draining: self.is_draining, ..Self::default() };
        }
    }

    fn expire(&mut self) {
        self.pending.retain(|_, first_packet| first_packet.elapsed() < IDLE_TIMEOUT);
        self.flows.retain(|_, flow| {
            flow.last_packet.elapsed() < if flow.is_established { METERED_IDLE_TIMEOUT } else { IDLE_TIMEOUT }
        });
    }

    /// Whether a source without a flow may have one.
    fn admit(&mut self, source: Source) -> bool {
        match self.pending.get(&source) {
            Some(first_packet) => first_packet.elapsed() >= HOLD_OFF && self.flows.len() < MAX_FLOWS,
            None => {
                if self.pending.len() < MAX_PENDING {
                    self.pending.insert(source, Instant::now());
                }
                false
            }
        }
    }
}

struct Proxy {
    /// The address of upstream sockets, if one is configured.
    local: Option<IpAddr>,
    listener: Arc<Listener>,
    table: Arc<Mutex<FlowTable>>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Proxy {
    async fn run(self) {
        // The kernel may coalesce packets of one source.
        let mut buffer = vec![0; usize::from(u16::MAX)];
        loop {
            let received = match self.listener.receive(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    debug!(%error, "failed to receive a packet to forward");
                    tokio::time::sleep(ERROR_BACKOFF).await;
                    continue;
                }
            };
            for packet in buffer.get(..received.len).unwrap_or_default().chunks(received.stride.max(1)) {
                // Standbys forward only to an address that responds to this probe, so dropping it rules out loops.
                if !is_leader_probe(packet)
                    && let Some(upstream) = self.upstream((received.addr, received.dst_ip), packet)
                {
                    // QUIC retransmits what is lost.
                    let _ = rustix::net::send(&*upstream, packet, rustix::net::SendFlags::empty());
                }
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// The socket for a source's packets; `None` to drop them.
    fn upstream(&self, source: Source, packet: &[u8]) -> Option<Arc<UdpSocket>> {
        let mut table = self.table.lock();
        let leader = table.leader.filter(|_| !table.is_draining)?;
        if let Some(flow) = table.flows.get_mut(&source) {
            flow.last_packet = Instant::now();
            flow.is_established |= udp::has_short_header(packet);
            return Some(Arc::clone(&flow.upstream));
        }
        if !table.admit(source) {
            return None;
        }
        let upstream = connect(self.local, leader)
            .inspect_err(|error| debug!(%error, "failed to open an upstream socket"))
            .ok()?;
        let upstream = Arc::new(upstream);
        let stop = self.stop.child_token();
        let responses = return_responses(Arc::clone(&upstream), Arc::clone(&self.listener), source);
        self.tasks.spawn(stop.clone().run_until_cancelled_owned(responses));
        let flow = Flow {
            upstream: Arc::clone(&upstream),
            last_packet: Instant::now(),
            is_established: udp::has_short_header(packet),
            _responses: stop.drop_guard(),
        };
        table.pending.remove(&source);
        table.flows.insert(source, flow);
        Some(upstream)
    }
}

fn connect(local: Option<IpAddr>, leader: SocketAddr) -> io::Result<UdpSocket> {
    let socket = udp::bind_for(local, leader)?;
    rustix::net::connect(&socket, &leader)?;
    let _ = rustix::net::sockopt::set_socket_recv_buffer_size(&socket, udp::RECOMMENDED_BUFFER_SIZE);
    Ok(socket)
}

async fn return_responses(upstream: Arc<UdpSocket>, listener: Arc<Listener>, source: Source) {
    let (peer, local) = source;
    let mut buffer = vec![0; MAX_PACKET];
    loop {
        match upstream.recv(&mut buffer).await {
            Ok(len) => listener.send(buffer.get(..len).unwrap_or_default(), peer, local).await,
            // The leader's port is closed.
            Err(_) => tokio::time::sleep(ERROR_BACKOFF).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn a_draining_forwarder_returns_responses_and_forwards_nothing() {
        let local = Some(IpAddr::from(Ipv4Addr::LOCALHOST));
        let bind = async || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (leader, peer) = (bind().await, bind().await);
        let listener = Arc::new(Listener::bind_all(local, 0).unwrap().remove(0));
        let proxy =
            Proxy { local, listener, table: Arc::default(), tasks: TaskTracker::new(), stop: CancellationToken::new() };
        let source = (peer.local_addr().unwrap(), None);
        proxy.table.lock().set_leader(leader.local_addr().ok());
        proxy.table.lock().pending.insert(source, Instant::now() - HOLD_OFF);
        let upstream = proxy.upstream(source, &[]).unwrap().local_addr().unwrap();

        proxy.table.lock().is_draining = true;
        assert!(proxy.upstream(source, &[]).is_none());
        leader.send_to(b"close", upstream).await.unwrap();
        let received = tokio::time::timeout(IDLE_TIMEOUT, peer.recv(&mut [0; 8])).await;
        assert_eq!(received.unwrap().unwrap(), 5);
    }
}
