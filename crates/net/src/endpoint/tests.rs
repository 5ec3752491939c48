use std::collections::BTreeMap;
use std::future::Future;

use iroh::endpoint::{ConnectingError, ConnectionError, PathId};
use rhio_core::settings::net::NodeEndpoint;

use super::*;
use crate::congestion::controller::PathController;
use crate::congestion::windows::UNADMITTED_WINDOW;

const SOON: Duration = Duration::from_secs(10);
const NETWORK: &str = "network";

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn local(network: &Network) -> Vec<NodeEndpoint> {
    let port = network.sockets()[0].port();
    vec![NodeEndpoint { host: "127.0.0.1".into(), port }]
}

async fn node(n: u8) -> (Network, mpsc::Receiver<Connection>) {
    Network::bind(&key(n), NETWORK, 0).await.expect("a free port")
}

/// Two connected endpoints: the dialling one, then the accepting one.
async fn pair() -> (Network, Connection, Network, Connection) {
    let (a, _) = node(1).await;
    let (b, mut incoming) = node(2).await;
    let dialled = a.dial(key(2).verifying_key().into(), &local(&b)).await.expect("a connection");
    let accepted = soon(incoming.recv()).await.expect("a connection");
    (a, dialled, b, accepted)
}

async fn dial_metered(from: &Network, peer: u8, to: &Network) -> Result<Connection, NetworkError> {
    from.dial_with(key(peer).verifying_key().into(), &local(to), port_search::DialUrgency::Normal, true).await
}

#[tokio::test]
async fn a_metered_dial_authenticates_both_nodes() {
    let (a, _) = node(1).await;
    let (b, mut incoming) = node(2).await;
    assert!(matches!(dial_metered(&a, 3, &b).await, Err(NetworkError::Dial(_))), "another node has the address");
    let dialled = dial_metered(&a, 2, &b).await.expect("a connection");
    let accepted = soon(incoming.recv()).await.expect("a connection");
    assert!(dialled.is_metered() && accepted.is_metered());
    assert_eq!(accepted.quic.remote_id(), a.inner.id());
    a.close(SOON).await;
    let shutdown = crate::connection::CloseReason::ByPeer(rhio_core::wire::CloseCode::Shutdown);
    assert_eq!(soon(accepted.closed()).await, shutdown);
}

fn has_own_controller(connection: &Connection) -> bool {
    let state = connection.quic.congestion_state(PathId::ZERO).expect("the first path");
    state.into_any().is::<PathController>()
}

/// The bytes sent until only keep-alives follow, however slow the machine is.
async fn sent_until_idle(from: &Connection, before: u64) -> u64 {
    let (mut sent, mut idle_polls) = (0, 0);
    while idle_polls < 5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let now = from.quic.stats().udp_tx.bytes - before;
        idle_polls = if now > sent + 10_000 { 0 } else { idle_polls + 1 };
        sent = now;
    }
    sent
}

/// Sends `len` bytes on a new stream, and returns how many arrive.
async fn transfer(from: &Connection, to: &Connection, len: usize) -> usize {
    let (mut send, _unused) = soon(from.open_bi()).await.expect("a stream");
    let before = from.quic.stats().udp_tx.bytes;
    let writing = tokio::spawn(async move {
        let _ = send.write_all(&vec![7; len]).await;
        let _ = send.finish();
        let _ = send.stopped().await;
    });
    let (_unused, mut recv) = soon(to.accept_bi()).await.expect("a stream");
    // Nothing is read until the sender has filled its window.
    sent_until_idle(from, before).await;
    let mut arrived = 0;
    while let Ok(Some(chunk)) = soon(recv.read_chunk(1 << 20)).await {
        arrived += chunk.len();
    }
    soon(writing).await.expect("written");
    arrived
}

#[tokio::test]
async fn both_ends_use_our_controller_and_transfer_data() {
    let (a, dialled, b, accepted) = pair().await;
    assert!(has_own_controller(&dialled) && has_own_controller(&accepted));
    assert_eq!(dialled.quic.remote_id(), b.inner.id());
    assert_eq!(accepted.quic.remote_id(), a.inner.id());
    accepted.quic.set_receive_window(b.windows.receive_window_for(1).into());
    let len = 3 << 20;
    assert_eq!(transfer(&dialled, &accepted, len).await, len);
    assert_eq!(transfer(&accepted, &dialled, len).await, len);
    a.close(SOON).await;
    b.close(SOON).await;
}

/// The bytes that are sent while the peer does not read, which fill its window.
async fn fill_window(from: &Connection) -> usize {
    let (mut send, _unused) = soon(from.open_bi()).await.expect("a stream");
    let before = from.quic.stats().udp_tx.bytes;
    let writing = tokio::spawn(async move { send.write_all(&vec![7; 40 << 20]).await });
    let sent = sent_until_idle(from, before).await;
    writing.abort();
    usize::try_from(sent).expect("a few bytes")
}

#[tokio::test]
async fn peer_has_a_small_window_until_it_is_admitted() {
    let (_a, dialled, b, accepted) = pair().await;
    let sent = fill_window(&dialled).await;
    let (min, max) = (UNADMITTED_WINDOW as usize / 2, 2 * UNADMITTED_WINDOW as usize);
    assert!((min..max).contains(&sent), "{sent} bytes were sent");
    accepted.quic.set_receive_window(b.windows.receive_window_for(1).into());
    let sent = fill_window(&dialled).await;
    assert!(sent > 10 << 20, "{sent} bytes were sent");
}

#[tokio::test]
async fn both_ends_have_windows_for_a_large_bdp() {
    let (_a, dialled, b, accepted) = pair().await;
    accepted.quic.set_receive_window(b.windows.receive_window_for(1).into());
    for from in [&dialled, &accepted] {
        let sent = fill_window(from).await;
        assert!(sent >= 20_000_000, "{sent} bytes were sent without a read");
    }
}

#[tokio::test]
async fn different_network_id_is_a_protocol_mismatch() {
    let (a, _) = node(1).await;
    let (b, mut incoming) = Network::bind(&key(2), "another", 0).await.expect("a free port");
    let error = a.dial(key(2).verifying_key().into(), &local(&b)).await.expect_err("another network");
    assert!(matches!(error, NetworkError::ProtocolMismatch), "{error}");
    assert!(incoming.try_recv().is_err());
}

#[test]
fn timeout_is_distinguished_from_other_dial_errors() {
    let failed = |error: ConnectionError| NetworkError::from(ConnectingError::from(error));
    assert!(matches!(failed(ConnectionError::TimedOut), NetworkError::Timeout));
    assert!(matches!(failed(ConnectionError::Reset), NetworkError::Dial(_)));
}

#[tokio::test]
async fn dial_fails_if_the_peer_has_another_key() {
    let (a, _) = node(1).await;
    let (b, _incoming) = node(2).await;
    assert!(a.dial(key(3).verifying_key().into(), &local(&b)).await.is_err());
}

#[tokio::test]
async fn a_port_that_is_taken_is_an_error_for_either_family() {
    let (a, _incoming) =
        Network::bind_with_transport(&key(1), NETWORK, 0, &Transport::default()).await.expect("a free port");
    let sockets = a.sockets();
    assert!(sockets.iter().all(|socket| socket.port() == sockets[0].port()), "{sockets:?}");
    let taken = Network::bind(&key(2), NETWORK, sockets[0].port()).await;
    assert!(matches!(taken, Err(NetworkError::Port { .. })), "{taken:?}");

    let Ok(v6) = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) else { return };
    let port = v6.local_addr().expect("an address").port();
    assert!(matches!(check_port(None, port), Err(NetworkError::Port { .. })));
    let taken = Network::bind_with_transport(&key(2), NETWORK, port, &Transport::default()).await;
    assert!(matches!(taken, Err(NetworkError::Port { .. })), "{taken:?}");
}

#[tokio::test]
async fn the_port_is_free_again_when_the_endpoint_is_dropped() {
    let (a, incoming) = node(1).await;
    let port = a.sockets()[0].port();
    drop((a, incoming));
    let free = async {
        while check_port(None, port).is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon(free).await;
}

/// The Initial packets of `count` handshakes that are never completed.
async fn initial_packets(count: u8) -> Vec<Vec<u8>> {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = NodeEndpoint { host: "127.0.0.1".into(), port: socket.local_addr().expect("an address").port() };
    let (network, _) = node(99).await;
    for n in 0..count {
        let (network, endpoint) = (network.clone(), endpoint.clone());
        tokio::spawn(async move { network.dial(key(100 + n).verifying_key().into(), &[endpoint]).await });
    }
    let mut found = BTreeMap::new();
    let mut buffer = [0; 2048];
    while found.len() < count.into() {
        let len = soon(socket.recv(&mut buffer)).await.expect("a packet");
        // An Initial packet starts with flags, the version, and the connection id from which its keys are derived.
        if buffer[0] & 0xf0 == 0xc0 {
            let id = buffer[6..6 + usize::from(buffer[5])].to_vec();
            found.entry(id).or_insert_with(|| buffer[..len].to_vec());
        }
    }
    found.into_values().collect()
}

#[tokio::test]
async fn handshake_flood_does_not_disturb_established_connections() {
    let flood = initial_packets(24).await;
    for (handshakes, is_accepted) in [(4, false), (5, true)] {
        let limits = HandshakeLimits { handshakes, retry_threshold: 4 };
        let alpns = Alpns::new(NETWORK);
        let (b, mut incoming) =
            Network::bind_with(&key(2), alpns, 0, &Transport::loopback(), limits).await.expect("a free port");
        let (a, _) = node(1).await;
        let dialled = a.dial(key(2).verifying_key().into(), &local(&b)).await.expect("a connection");
        let accepted = soon(incoming.recv()).await.expect("a connection");
        accepted.quic.set_receive_window(b.windows.receive_window_for(1).into());

        let target = SocketAddr::from(([127, 0, 0, 1], local(&b)[0].port));
        let mut sockets = Vec::new();
        for packet in &flood {
            let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
            socket.send_to(packet, target).expect("sent");
            sockets.push(socket);
        }
        // Four handshakes are stuck. A client that validates its address gets in only if there is a fifth slot.
        let (c, _) = node(3).await;
        let late =
            tokio::time::timeout(Duration::from_secs(2), c.dial(key(2).verifying_key().into(), &local(&b))).await;
        assert_eq!(matches!(late, Ok(Ok(_))), is_accepted, "{late:?}");
        let len = 3 << 20;
        assert_eq!(transfer(&dialled, &accepted, len).await, len);
    }
}
