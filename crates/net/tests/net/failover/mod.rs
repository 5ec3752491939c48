//! Links to replicas behind a load balancer that also routes to standbys and dead backends.

mod balancer;
mod node;

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use p2panda_core::SigningKey;
use rhio_core::wire::CloseCode;
use rhio_net::connection::CloseReason;
use rhio_net::endpoint::{Network, check_port};
use rhio_net::standby::Forwarder;

use balancer::Balancer;
use node::{Node, exchange, id, loopback};

const LOOPBACK: Option<std::net::IpAddr> = Some(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST));
const TIMEOUT: Duration = Duration::from_secs(30);
/// The key of the replicas.
const SITE: u8 = 1;
const PEER: u8 = 2;

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("in time")
}

async fn until(mut condition: impl FnMut() -> bool) {
    soon(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

fn standby() -> (Forwarder, SocketAddr) {
    let forwarder = Forwarder::bind(LOOPBACK, 0).unwrap();
    let address = loopback(forwarder.sockets()[0].port());
    (forwarder, address)
}

#[tokio::test]
async fn a_dial_gets_around_a_stale_entry_and_frees_its_ports() {
    let (leader, peer, service) =
        (Node::start(SITE, 0).await, Node::start(PEER, 0).await, Balancer::new(Duration::ZERO));
    let (stale, backend) = (peer.address, leader.address);
    service.route(move |source, n| (source != stale && n % 3 == 0).then_some(backend));
    let start = Instant::now();
    let connection = soon(peer.network.dial(id(SITE), &[service.address.into()])).await.unwrap();
    println!("connected after {:?}", start.elapsed());
    assert!(connection.is_ephemeral());
    exchange(&connection, 1 << 20).await;

    let back = soon(leader.network.dial(id(PEER), &[peer.address.into()])).await.unwrap();
    exchange(&back, 100).await;

    connection.close(CloseCode::Done);
    drop(connection);
    until(|| service.sources().iter().all(|source| *source == stale || check_port(LOOPBACK, source.port()).is_ok()))
        .await;
}

#[tokio::test]
async fn a_slow_link_gets_one_connection_from_the_configured_port() {
    let (leader, peer) = (Node::start(SITE, 0).await, Node::start(PEER, 0).await);
    let service = Balancer::new(Duration::from_millis(300));
    service.round_robin([Some(leader.address)]);
    peer.want([SITE], service.address);
    let connection = peer.link(SITE).await;
    exchange(&connection, 100).await;
    assert!(service.sources().len() > 1, "other ports were probed");
    assert!(!connection.is_ephemeral());
    assert_eq!(leader.links.report()[0].totals.connects, 1);
}

#[tokio::test]
async fn a_peer_follows_two_handovers_and_a_crash() {
    let (mut leader, peer) = (Node::start(SITE, 0).await, Node::start(PEER, 0).await);
    let service = Balancer::new(Duration::ZERO);
    service.round_robin([Some(leader.address)]);
    peer.want([SITE], service.address);
    let mut connection = peer.link(SITE).await;
    for crashes in [false, false, true] {
        let ((next, next_address), (other, other_address)) = (standby(), standby());
        service.round_robin([Some(leader.address), Some(next_address), Some(other_address)]);
        let failed = Instant::now();
        if crashes {
            drop(leader);
        } else {
            // Its port stays open for a moment, and responds to probes.
            leader.network.close(TIMEOUT).await;
            assert_eq!(soon(connection.closed()).await, CloseReason::ByPeer(CloseCode::Shutdown));
            let before = service.sources().len();
            until(|| service.sources().len() > before + 4).await;
            drop(leader);
        }
        next.close().await;
        leader = Node::start(SITE, next_address.port()).await;
        let bound = Instant::now();
        other.set_leader(vec![leader.address]);
        soon(connection.closed()).await;
        connection = peer.link(SITE).await;
        println!("linked {:?} after the failure, {:?} after the bind", failed.elapsed(), bound.elapsed());
        other.close().await;
        exchange(&connection, 100).await;
    }
}

#[tokio::test]
async fn a_new_leader_that_dials_in_replaces_only_a_dead_connection() {
    let (old, peer) = (Node::start(SITE, 0).await, Node::start(PEER, 0).await);
    peer.want([SITE], old.address);
    let dialled = peer.link(SITE).await;
    old.want([PEER], peer.address);
    until(|| !old.links.outbound_connections().is_empty()).await;
    let outlived = tokio::time::timeout(Duration::from_secs(2), dialled.closed()).await;
    assert!(outlived.is_err(), "a live connection stays: {outlived:?}");

    drop(old);
    let new = Node::start(SITE, 0).await;
    let start = Instant::now();
    new.want([PEER], peer.address);
    assert_eq!(soon(dialled.closed()).await, CloseReason::ByUs, "it does not wait for the idle timeout");
    let port = |connection: rhio_net::connection::Connection| connection.remote_address().map(|at| at.port());
    until(|| peer.links.get(&id(SITE)).and_then(port) == Some(new.address.port())).await;
    peer.link(SITE).await;
    println!("switched after {:?}", start.elapsed());
}

#[tokio::test]
async fn standbys_forward_to_the_address_that_responds_and_never_to_each_other() {
    let (leader, peer) = (Node::start(SITE, 0).await, Node::start(PEER, 0).await);
    let ((first, first_address), (second, second_address)) = (standby(), standby());
    assert!(Forwarder::bind(LOOPBACK, first_address.port()).is_err());
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let wrong = vec![first_address, second_address, silent.local_addr().unwrap()];
    first.set_leader([&wrong[..], &[leader.address]].concat());
    second.set_leader(wrong);
    let (misled, network) = ([second_address.into()], Node::start(3, 0).await);
    let misled = network.network.dial(id(SITE), &misled);

    let forwarded = async {
        // With source affinity, every port leads to the standby.
        let v6 = first.sockets().into_iter().find(SocketAddr::is_ipv6);
        let v6 = v6.map(|socket| SocketAddr::from((Ipv6Addr::LOCALHOST, socket.port())));
        let v6 = v6.filter(|_| UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok());
        for (n, address) in (10..).zip([first_address].into_iter().chain(v6)) {
            let (other, start) = (Node::start(n, 0).await, Instant::now());
            let connection = soon(other.network.dial(id(SITE), &[address.into()])).await.unwrap();
            println!("connected through {address} after {:?}", start.elapsed());
            exchange(&connection, 1 << 20).await;
        }
    };
    tokio::select! {
        Ok(_) = misled => panic!("a standby forwarded to a standby"),
        () = forwarded => {}
    }
    assert_eq!(second.upstreams(), []);

    // A firewall that allows only the configured port keeps this peer on the standby.
    let (service, configured) = (Balancer::new(Duration::ZERO), peer.address);
    service.route(move |source, _| (source == configured).then_some(first_address));
    peer.want([SITE], service.address);
    let connection = peer.link(SITE).await;
    let direct = soon(network.network.dial(id(SITE), &[leader.address.into()])).await.unwrap();
    // Under load, NAT traversal may find a faster path that bypasses the standby.
    let seen = leader.link(PEER).await.remote_address().unwrap();
    println!("forwarded: {}", first.upstreams().contains(&seen));
    let upstreams = first.drain();
    until(|| {
        let seen = leader.links.get(&id(PEER)).and_then(|link| link.remote_address());
        leader.network.close_from(&[upstreams.clone(), seen.into_iter().collect()].concat());
        connection.close_reason().is_some()
    })
    .await;
    assert_eq!(connection.close_reason(), Some(CloseReason::ByPeer(CloseCode::Shutdown)));
    exchange(&direct, 100).await;

    first.close().await;
    check_port(LOOPBACK, first_address.port()).unwrap();
}

#[tokio::test]
async fn peers_that_stay_down_share_a_few_ports() {
    let (peer, service) = (Node::start(PEER, 0).await, Balancer::new(Duration::ZERO));
    let start = Instant::now();
    peer.want(10..110, service.address);
    until(|| service.sources().len() > 100).await;
    // 64 sockets, each open for over a second. Without the limit, the first round alone would use 400.
    let (used, seconds) = (service.sources().len(), start.elapsed().as_secs() as usize);
    assert!(seconds >= 1 && used <= 1 + 64 * (seconds + 1), "{used} ports in {seconds} s");
}

#[tokio::test]
async fn closing_frees_the_port_despite_dead_peers() {
    let (network, incoming) = Network::bind(&SigningKey::from_bytes(&[SITE; 32]), "network", 0).await.unwrap();
    let (dead, service) = (Node::start(PEER, 0).await, Balancer::new(Duration::ZERO));
    let connection = soon(network.dial(id(PEER), &[dead.address.into()])).await.unwrap();
    drop(dead);
    let (port, dialling, unanswered) = (network.sockets()[0].port(), network.clone(), service.address.into());
    let dial = tokio::spawn(async move { dialling.dial(id(3), &[unanswered]).await });
    until(|| !service.sources().is_empty()).await;
    let start = Instant::now();
    network.close(TIMEOUT).await;
    assert_eq!(connection.close_reason(), Some(CloseReason::ByUs));
    assert!(soon(dial).await.unwrap().is_err());
    drop((network, incoming, connection));
    until(|| Forwarder::bind(LOOPBACK, port).is_ok()).await;
    println!("free after {:?}", start.elapsed());
}
