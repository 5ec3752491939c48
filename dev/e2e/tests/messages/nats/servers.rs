//! Unresponsive servers in `endpoint`, server versions, and malformed requests.

use common::{SOON, expect_nats_outage, finish, publish, replicating_pair, start, texts, wait_for_records};
use serde_json::Value;
use testkit::{Cluster, Gate, LogEvent, PortLease, eventually};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::nats::accounts::finding;

/// How often B restarts. Each start tries the servers in another order.
const STARTS: usize = 5;

#[tokio::test]
async fn listed_servers_that_are_down_block_no_subscription() {
    let (mut a, mut b) = replicating_pair().await;
    let down = [PortLease::take(), PortLease::take()];
    let real = b.rhio.config.nats_endpoint.clone();
    let [first, second] = down.each_ref().map(PortLease::port);
    b.rhio.rewrite_config(|config| {
        config.nats_endpoint = format!("127.0.0.1:{first},127.0.0.1:{second},{real}");
    });
    expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    for count in 1..=STARTS {
        publish(&a, "s.x", &[], "there").await;
        wait_for_records(&b, "S", count).await;
        b.rhio.restart().await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_silent_listed_server_blocks_no_subscription() {
    let (mut a, mut b) = replicating_pair().await;
    // The kernel accepts connections, but nothing responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent_port = silent.local_addr().expect("an address").port();
    let real = b.rhio.config.nats_endpoint.clone();
    b.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{silent_port},{real}"));
    expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    for count in 1..=2 {
        publish(&a, "s.x", &[], "there").await;
        wait_for_records(&b, "S", count).await;
        b.rhio.restart().await;
    }
    testkit::eventually!(SOON, "it to be ready again", b.rhio.get("/readyz").await.status == 200);
    finish(a, b).await;
}

#[tokio::test]
async fn silent_connections_are_replaced_promptly() {
    let (mut a, mut b) = replicating_pair().await;
    let gate = Gate::to(b.nats.port()).await;
    b.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", gate.port()));
    expect_nats_outage(&mut b);
    // Until NATS closes the silent connection, its claim looks like another process's.
    b.rhio.allow_event("same-key-twice");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    gate.silence();
    publish(&a, "s.x", &[], "second").await;
    let found = texts(&wait_for_records(&b, "S", 2).await);
    assert_eq!(found, ["first", "second"]);
    finish(a, b).await;
}

/// Forwards to a server, and puts another version into each `INFO`. Returns the port.
async fn with_version(server: String, version: &'static str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let (from_server, mut to_server) = TcpStream::connect(&server).await.expect("the server").into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
            tokio::spawn(async move {
                let mut lines = BufReader::new(from_server).split(b'\n');
                while let Some(mut line) = lines.next_segment().await? {
                    if let Some(info) = line.strip_prefix(b"INFO ") {
                        let mut info: Value = serde_json::from_slice(info)?;
                        info["version"] = version.into();
                        line = format!("INFO {info}\r").into_bytes();
                    }
                    line.push(b'\n');
                    to_client.write_all(&line).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    port
}

#[tokio::test]
async fn an_old_or_buggy_server_version_is_reported() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_event("config_empty");
    let found = finding(&a, "nats").await;
    assert!(found["result"] == "ok" && found["detail"].to_string().contains("(minimum 2.10)"), "{found}");
    for (version, result, problem) in [
        ("2.9.25", "fail", "2.9.25 is not supported: rhio needs 2.10 or later"),
        ("2.10.22", "warn", "2.10.22 has known bugs: process crashes can delete a replicated stream"),
    ] {
        let port = with_version(a.nats.address(), version).await;
        a.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{port}"));
        let found = finding(&a, "nats").await;
        assert!(found["result"] == result && found["detail"].to_string().contains(problem), "{found}");
        assert_eq!(found["remedy"], "upgrade nats-server to 2.10.26 or later");
        a.rhio.allow_event(LogEvent::code("nats_server_outdated").text(problem));
        a.rhio.spawn().expect("it starts");
        assert_eq!(
            a.rhio.wait_for_event(LogEvent::code("nats_server_outdated").text(problem), SOON).await.level,
            "WARN"
        );
        a.rhio.terminate().await;
    }
}

#[tokio::test]
async fn requests_with_malformed_headers_are_answered_and_counted() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_event("config_empty");
    a.start().await;
    let client = a.client().await;
    eventually!(SOON, "the service", client.request("rhio.resync", "".into()).await);
    let mut socket = BufReader::new(TcpStream::connect(a.nats.address()).await.expect("the server"));
    socket.write_all(b"CONNECT {\"headers\":true,\"verbose\":false}\r\nSUB answer 1\r\n").await.unwrap();
    for header in [&b"Name: a\rb"[..], b"no colon", b"Name: \xff"] {
        let block = [b"NATS/1.0\r\n", header, b"\r\n\r\n"].concat();
        for (subject, fragment) in [("rhio.deletes", "Nats-Service-Error-Code: 404"), ("$SRV.PING", "ping_response")] {
            let line = format!("HPUB {subject} answer {0} {0}\r\n", block.len());
            socket.write_all(&[line.as_bytes(), &block, b"\r\n"].concat()).await.unwrap();
            let mut answer = String::new();
            while !answer.contains(fragment) {
                let read = tokio::time::timeout(SOON, socket.read_line(&mut answer)).await;
                assert!(matches!(read, Ok(Ok(1..))), "no answer to {subject}: {answer}");
            }
        }
    }
    let stats = client.request("$SRV.STATS.rhio", "".into()).await.expect("an answer");
    let stats: Value = serde_json::from_slice(&stats.payload).expect("JSON");
    let deletes = stats["endpoints"].as_array().unwrap().iter().find(|endpoint| endpoint["name"] == "deletes").unwrap();
    assert_eq!((&deletes["num_requests"], &deletes["num_errors"]), (&3.into(), &3.into()), "{stats}");
    a.rhio.finish().await;
}
