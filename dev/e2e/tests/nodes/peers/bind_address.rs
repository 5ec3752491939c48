//! With `bind_address`, a node binds and advertises only that address.

use std::net::UdpSocket;

use common::{finish, pair, publish, start, wait_for_records};
use rhio_net::protocol::token::Token;
use serde_json::json;
use testkit::Cluster;

#[tokio::test]
async fn two_nodes_share_a_port_on_different_addresses() {
    let (mut a, mut b) = pair().await;
    let port = a.rhio.port();
    for (cluster, address) in [(&mut a, "127.0.0.2"), (&mut b, "127.0.0.3")] {
        cluster.rhio.set_env("RHIO_BIND_ADDRESS", address);
        cluster.rhio.config.bind_port = port;
        cluster.rhio.config.nodes.clear();
        common::expect_departures(cluster);
    }
    a.publish("s.>", "S");
    b.rhio.config.extra = "subscribe: { nats_subjects: [{ subject: 's.>', stream: S, node: a }] }".into();
    b.rhio.allow_event("peer-not-joined");
    start(&mut a, &mut b).await;
    UdpSocket::bind(("127.0.0.1", port)).expect("the port is free on other addresses");
    let own = format!("127.0.0.2:{port}");
    assert_eq!(a.rhio.get("/api/v1/status").await.json()["listens"], json!([own]));

    let token = a.rhio.cli_ok(&["invite", "--name", "b"]).await;
    let endpoints = Token::parse(token.trim()).unwrap().endpoints;
    assert_eq!(endpoints.iter().map(ToString::to_string).collect::<Vec<_>>(), [own]);
    b.rhio.cli_ok(&["join", token.trim(), "--name", "a"]).await;
    publish(&a, "s.x", &[], "one").await;
    wait_for_records(&b, "S", 1).await;
    let peers = a.rhio.get("/api/v1/peers").await.body;
    assert!(peers.contains("127.0.0.3:") && !peers.contains("127.0.0.1"), "{peers}");
    finish(a, b).await;
}

#[tokio::test]
async fn an_address_of_another_host_is_refused_by_name() {
    let mut a = Cluster::new("a").await;
    a.rhio.set_env("RHIO_BIND_ADDRESS", "192.0.2.1");
    for arguments in [&[][..], &["check"]] {
        let output = a.rhio.cli(arguments).await;
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains("cannot bind UDP address 192.0.2.1"), "{text}");
    }
}
