//! Finds nodes on the local network, by multicast. Only addresses of nodes that this one knows are taken up, and nothing
//! else is believed.
//!
//! It listens beside the machine's own mDNS service, and sends from ports of its own, so that it takes nothing from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::peers::mdns::{GROUP, MAX_LEN, Neighbour, PORT, Packet, TTL, answer, network_mark, question, read};
use rhio_core::peers::record::MAX_ADDRESSES;
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::discovered::Origin;
use super::links::Links;

/// How long what was heard is good.
const GOOD_FOR: Duration = Duration::from_secs(TTL as u64);
/// How often a node tells of itself without being asked.
const TELL: Duration = Duration::from_secs(TTL as u64 / 3);
/// The longest wait before an answer, so that not everybody speaks at once.
const PAUSE: Duration = Duration::from_millis(100);
/// Answers are at least so far apart, however many ask.
const APART: Duration = Duration::from_secs(1);
/// The wait after the network refused.
const AGAIN: Duration = Duration::from_secs(30);

/// Finds nodes, and lets itself be found, until stopped.
pub async fn run(me: PublicKey, network_id: &str, links: Links, stop: CancellationToken) {
    let network = network_mark(network_id);
    while !stop.is_cancelled() {
        let failed = tokio::select! {
            () = stop.cancelled() => return,
            outcome = listen(me, network, &links) => outcome,
        };
        if let Err(error) = failed {
            warn!(
                code = "mdns_failed",
                %error,
                "mDNS peer discovery failed; retrying; check that multicast is available"
            );
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(AGAIN) => {}
        }
    }
}

async fn listen(me: PublicKey, network: [u8; 8], links: &Links) -> io::Result<()> {
    let socket = tokio::net::UdpSocket::from_std(open()?)?;
    let mut neighbours = Neighbours::default();
    let mut packet = vec![0; MAX_LEN];
    let own = || Neighbour { key: me, network, addresses: links.own_addresses() };
    say(&socket, &own(), Some(question()))?;
    let mut tell = Instant::now() + APART;
    let mut told = Instant::now();
    loop {
        let (len, _) = tokio::select! {
            received = socket.recv_from(&mut packet) => received?,
            () = tokio::time::sleep_until(tell) => {
                say(&socket, &own(), None)?;
                (told, tell) = (Instant::now(), Instant::now() + TELL);
                neighbours.forget(Instant::now());
                links.learn(Origin::Nearby, neighbours.addresses());
                continue;
            }
        };
        let heard = packet.get(..len).map(Bytes::copy_from_slice).unwrap_or_default();
        match read(heard) {
            Ok(Some(Packet::Question)) => {
                let pause = Duration::from_millis(fastrand::u64(..=PAUSE.as_millis() as u64));
                tell = tell.min((Instant::now() + pause).max(told + APART));
            }
            Ok(Some(Packet::Here(node))) if node.network == network && links.known().contains(&node.key) => {
                if node.key != me && neighbours.hear(&node, Instant::now()) {
                    debug!(peer = %node.key, addresses = ?node.addresses, "discovered a peer through mDNS");
                    links.learn(Origin::Nearby, neighbours.addresses());
                }
            }
            // Others' business.
            Ok(Some(Packet::Here(_)) | None) | Err(_) => {}
        }
    }
}

/// A socket that hears the group, beside others that do.
fn open() -> io::Result<UdpSocket> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(GROUP, PORT))?;
    let socket = UdpSocket::from(socket);
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Tells of this node on every network that the machine is in, after a question if there is one, and hears what is said
/// there from now on.
fn say(socket: &tokio::net::UdpSocket, own: &Neighbour, question: Option<Bytes>) -> io::Result<()> {
    let interfaces: BTreeSet<Ipv4Addr> = own.addresses.iter().filter_map(|address| v4(address.ip())).collect();
    let mut last = None;
    let mut heard = false;
    for interface in interfaces {
        match socket.join_multicast_v4(GROUP, interface) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => last = Some(error),
            // Joined before, or now.
            _ => heard = true,
        }
        let packets = question.iter().cloned().chain(answer(own));
        if let Err(error) = packets.into_iter().try_for_each(|packet| send(interface, &packet)) {
            debug!(%interface, %error, "failed to send an mDNS packet");
        }
    }
    last.filter(|_| !heard).map_or(Ok(()), Err)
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

/// Where nodes on the local network said that they are, and when.
#[derive(Debug, Default)]
struct Neighbours(BTreeMap<PublicKey, BTreeMap<SocketAddr, Instant>>);

impl Neighbours {
    /// Returns whether there is an address that is new. Anybody can say anything: so one that is there stays until its time
    /// is over, and there are only so many.
    fn hear(&mut self, node: &Neighbour, now: Instant) -> bool {
        let known = self.0.entry(node.key).or_default();
        let before = known.len();
        for address in &node.addresses {
            if known.len() < MAX_ADDRESSES || known.contains_key(address) {
                known.insert(*address, now);
            }
        }
        known.len() > before
    }

    fn forget(&mut self, now: Instant) {
        for known in self.0.values_mut() {
            known.retain(|_, heard| now.duration_since(*heard) < GOOD_FOR);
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
    fn whoever_shouts_loudest_pushes_no_address_out() {
        let (mut neighbours, now) = (Neighbours::default(), Instant::now());
        assert!(neighbours.hear(&at([1]), now));
        assert!(!neighbours.hear(&at([1]), now), "nothing new");
        assert!(neighbours.hear(&at(2..100), now));
        assert!(!neighbours.hear(&at(100..200), now));
        let known = &neighbours.addresses()[&at([]).key];
        assert_eq!((known.len(), known[0].port()), (MAX_ADDRESSES, 1));
        neighbours.forget(now + GOOD_FOR);
        assert!(neighbours.addresses().is_empty());
    }
}
