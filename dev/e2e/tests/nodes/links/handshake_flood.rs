//! A handshake flood from unknown peers, on hundreds of addresses at once.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use p2panda_core::SigningKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_net::endpoint::Network;
use testkit::eventually;
use testkit::wan::{Line, Wan};

use super::{SOON, pair};

/// As many as the site has addresses.
const SENDERS: usize = 256;
/// The flood's duration, and the interval at which every address sends.
const FLOOD: (Duration, Duration) = (Duration::from_secs(6), Duration::from_millis(100));

/// The Initial packets of `count` handshakes that are never completed.
async fn first_packets(network_id: &str, count: usize) -> Vec<Vec<u8>> {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let port = socket.local_addr().expect("an address").port();
    let (network, _) = Network::bind(&SigningKey::generate(), network_id, 0).await.expect("a free port");
    let mut dials = tokio::task::JoinSet::new();
    for _ in 0..count {
        let (network, endpoint) = (network.clone(), NodeEndpoint { host: "127.0.0.1".into(), port });
        let peer = SigningKey::generate().verifying_key().into();
        dials.spawn(async move { network.dial(peer, &[endpoint]).await.is_ok() });
    }
    let mut found = BTreeMap::new();
    let mut buffer = [0; 2048];
    while found.len() < count {
        let received = tokio::time::timeout(SOON, socket.recv(&mut buffer)).await.expect("in time");
        let length = received.expect("a packet");
        // A long header of the kind Initial: flags, version, and the connection id that the first keys come from.
        if buffer[0] & 0xf0 == 0xc0 {
            let id = buffer[6..6 + usize::from(buffer[5])].to_vec();
            found.entry(id).or_insert_with(|| buffer[..length].to_vec());
        }
    }
    found.into_values().collect()
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_handshake_flood_disturbs_no_link() {
    let wan = Wan::new(3);
    let (mut a, mut b) = pair(&wan).await;
    wan.set_all(Line::new(10, 100_000_000));
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(100);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 50));

    let packets = first_packets(&a.rhio.config.network_id, SENDERS).await;
    let first = u32::from(wan.site(2).add_addresses());
    let sockets: Vec<_> = wan.site(2).inside(|| {
        let address = |n: usize| Ipv4Addr::from(first + n as u32);
        (0..SENDERS).map(|n| UdpSocket::bind((address(n), 0)).expect("an address of its own")).collect()
    });
    let target = (wan.site(0).address(), a.rhio.port());
    let (begun, mut arrived) = (Instant::now(), b.stream_len("S").await);
    while begun.elapsed() < FLOOD.0 {
        for (socket, packet) in sockets.iter().zip(&packets) {
            socket.send_to(packet, target).expect("sent");
        }
        tokio::time::sleep(FLOOD.1).await;
        if begun.elapsed().as_secs() % 2 == 1 {
            let before = std::mem::replace(&mut arrived, b.stream_len("S").await);
            eventually!(Duration::from_secs(3), "messages in the flood", b.stream_len("S").await > before);
        }
    }
    assert!(wan.carried(2, 0).packets > 2000, "{:?}", wan.carried(2, 0));
    assert!(wan.carried(0, 2).packets > 100, "they were answered");
    running.stop().await;
    check.until_clean(SOON).await.assert_clean();
    let connected = b.rhio.logs().iter().filter(|line| line.code() == "peer_connected").count();
    assert_eq!(connected, 1, "the link went on");
    // A known peer can still reconnect.
    b.rhio.restart().await;
    common::publish(&a, "s.x", &[], "after the flood").await;
    check.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}
