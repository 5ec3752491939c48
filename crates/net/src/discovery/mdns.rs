//! Discovers peers on the local network with mDNS. Announcements supply only addresses, and only for peers whose key is
//! configured.
//!
//! The node shares the listening port with the host's mDNS responder, and sends from ephemeral ports so that it takes
//! none of that responder's packets.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::peers::mdns::{GROUP, MAX_LEN, Neighbour, PORT, Packet, TTL, answer, network_id_hash, question, read};
use rhio_core::peers::record::MAX_ADDRESSES;
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::links::Links;
use crate::links::discovered::Origin;

const ADDRESS_TTL: Duration = Duration::from_secs(TTL as u64);
/// Interval between unsolicited announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(TTL as u64 / 3);
/// Maximum random delay of a response, so that nodes do not all respond at once.
const MAX_JITTER: Duration = Duration::from_millis(100);
/// Minimum interval between announcements, regardless of the number of queries.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Announces this node and discovers peers, until stopped.
pub async fn run(me: PublicKey, network_id: &str, links: Links, stop: CancellationToken) {
    let network = network_id_hash(network_id);
    while !stop.is_cancelled() {
        if let Some(Err(error)) = stop.run_until_cancelled(listen(me, network, &links)).await {
            warn!(
                code = "mdns_failed",
                %error,
                "mDNS peer discovery failed; retrying; check that multicast is available"
            );
        }
        stop.run_until_cancelled(tokio::time::sleep(RETRY_DELAY)).await;
    }
}

async fn listen(me: PublicKey, network: [u8; 8], links: &Links) -> io::Result<()> {
    let socket = tokio::net::UdpSocket::from_std(open()?)?;
    let mut neighbours = Neighbours::default();
    let mut packet = vec![0; MAX_LEN];
    let own = || Neighbour { key: me, network, addresses: links.own_addresses() };
    announce(&socket, &own(), question())?;
    let mut next_send = Instant::now() + MIN_INTERVAL;
    let mut last_sent = Instant::now();
    loop {
        let (len, _) = tokio::select! {
            received = socket.recv_from(&mut packet) => received?,
            () = tokio::time::sleep_until(next_send) => {
                announce(&socket, &own(), None)?;
                last_sent = Instant::now();
                next_send = Instant::now() + ANNOUNCE_INTERVAL;
                neighbours.expire(Instant::now());
                links.set_discovered(Origin::Mdns, neighbours.addresses());
                continue;
            }
        };
        let datagram = packet.get(..len).map(Bytes::copy_from_slice).unwrap_or_default();
        match read(datagram) {
            Ok(Some(Packet::Question)) => {
                let jitter = Duration::from_millis(fastrand::u64(..=MAX_JITTER.as_millis() as u64));
                next_send = next_send.min((Instant::now() + jitter).max(last_sent + MIN_INTERVAL));
            }
            Ok(Some(Packet::Here(node))) if node.network == network && links.configured_peers().contains(&node.key) => {
                if node.key != me && neighbours.insert(&node, Instant::now()) {
                    debug!(peer = %node.key, addresses = ?node.addresses, "discovered a peer through mDNS");
                    links.set_discovered(Origin::Mdns, neighbours.addresses());
                }
            }
            // Unknown peers, other networks, other services and malformed packets.
            Ok(Some(Packet::Here(_)) | None) | Err(_) => {}
        }
    }
}

/// Binds the multicast group's address, which other processes may share.
fn open() -> io::Result<UdpSocket> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(GROUP, PORT))?;
    let socket = UdpSocket::from(socket);
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Joins the multicast group on each IPv4 interface and sends `question`, if any, and this node's announcement. Fails
/// only if every join fails.
fn announce(socket: &tokio::net::UdpSocket, own: &Neighbour, question: Option<Bytes>) -> io::Result<()> {
    let interfaces: BTreeSet<Ipv4Addr> = own.addresses.iter().filter_map(|address| v4(address.ip())).collect();
    let mut last_error = None;
    let mut has_joined = false;
    for interface in interfaces {
        match socket.join_multicast_v4(GROUP, interface) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => last_error = Some(error),
            // `AddrInUse` means that the group is already joined.
            _ => has_joined = true,
        }
        let packets = question.iter().cloned().chain(answer(own));
        if let Err(error) = packets.into_iter().try_for_each(|packet| send(interface, &packet)) {
            debug!(%interface, %error, "failed to send an mDNS packet");
        }
    }
    last_error.filter(|_| !has_joined).map_or(Ok(()), Err)
}

fn v4(ip: IpAddr) -> Option<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) => Some(ip),
        IpAddr::V6(_) => None,
    }
}

fn send(interface: Ipv4Addr, packet: &[u8]) -> io::Result<()> {
    let socket = UdpSocket::bind((interface, 0))?;
    sockopt::set_ip_multicast_if(&socket, &interface)?;
    socket.send_to(packet, (GROUP, PORT)).map(drop)
}

/// Each peer's announced addresses, with the time of their last announcement.
#[derive(Debug, Default)]
struct Neighbours(BTreeMap<PublicKey, BTreeMap<SocketAddr, Instant>>);

impl Neighbours {
    /// Adds or refreshes the addresses of `node`, and returns whether any is new. Announcements are unauthenticated, so
    /// the addresses per peer are bounded and a new one never evicts another.
    fn insert(&mut self, node: &Neighbour, now: Instant) -> bool {
        let known = self.0.entry(node.key).or_default();
        let before = known.len();
        for address in &node.addresses {
            if known.len() < MAX_ADDRESSES || known.contains_key(address) {
                known.insert(*address, now);
            }
        }
        known.len() > before
    }

    fn expire(&mut self, now: Instant) {
        for known in self.0.values_mut() {
            known.retain(|_, seen_at| now.duration_since(*seen_at) < ADDRESS_TTL);
        }
        self.0.retain(|_, known| !known.is_empty());
    }

    fn addresses(&self) -> BTreeMap<PublicKey, Vec<SocketAddr>> {
        self.0.iter().map(|(key, known)| (*key, known.keys().copied().collect())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ports: impl IntoIterator<Item = u16>) -> Neighbour {
        let key = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        Neighbour { key, network: [0; 8], addresses: ports.into_iter().map(|p| ([10, 0, 0, 1], p).into()).collect() }
    }

    #[test]
    fn a_flood_of_announcements_evicts_no_address() {
        let (mut neighbours, now) = (Neighbours::default(), Instant::now());
        assert!(neighbours.insert(&at([1]), now));
        assert!(!neighbours.insert(&at([1]), now), "nothing new");
        assert!(neighbours.insert(&at(2..100), now));
        assert!(!neighbours.insert(&at(100..200), now));
        let known = &neighbours.addresses()[&at([]).key];
        assert_eq!((known.len(), known[0].port()), (MAX_ADDRESSES, 1));
        neighbours.expire(now + ADDRESS_TTL);
        assert!(neighbours.addresses().is_empty());
    }
}
