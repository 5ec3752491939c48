//! Replication with each NATS authentication method and transport. No log, at any level, contains a secret.

use async_nats::{Client, ConnectOptions, jetstream};
use common::login::{Certificates, creds, operator_mode};
use common::{SOON, expect_departures, finish, start};
use nkeys::KeyPair;
use testkit::{Cluster, NatsOptions, PortLease, create_stream, eventually, link};

/// Replicates a message between clusters that require this login, and searches the logs for the secrets.
async fn replicates(server: NatsOptions, extra: &str, login: impl Fn() -> Option<ConnectOptions>, secrets: &[&str]) {
    let rhio = |name: &'static str| {
        let extra = extra.to_owned();
        Cluster::with(name, server.clone(), move |builder| {
            builder.configure(|config| {
                config.log_level = Some("=TRACE".into());
                config.nats_lines.push_str(&extra);
            })
        })
    };
    let (mut a, mut b) = tokio::join!(rhio("a"), rhio("b"));
    let client = async |cluster: &Cluster| -> Client {
        match login() {
            Some(options) => cluster.nats.client_with(options).await,
            None => cluster.nats.client().await,
        }
    };
    let (from, to) = (client(&a).await, client(&b).await);
    for client in [&from, &to] {
        create_stream(client, "S", &["s.>"], serde_json::json!({})).await.expect("the stream is created");
    }
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    for cluster in [&mut a, &mut b] {
        expect_departures(cluster);
        // At this level, libraries log their internals.
        for target in ["\"target\":\"iroh", "\"target\":\"noq", "\"target\":\"netwatch"] {
            cluster.rhio.allow_text(target);
        }
    }
    tokio::join!(a.start(), b.start());
    let context = jetstream::new(from);
    context.publish("s.x", "hello".into()).await.expect("it is sent").await.expect("it is stored");
    eventually!(SOON, "the message", {
        let records = testkit::checker::read_stream(&to, "S", ">").await.expect("it can be read");
        records.first().is_some_and(|record| record.payload == "hello")
    });
    for cluster in [&mut a, &mut b] {
        // At this level, iroh warns of a dial that the other side's shutdown interrupts.
        cluster.rhio.allow_text("connection establishment failed");
        cluster.rhio.terminate().await;
        let log = std::fs::read_to_string(cluster.rhio.log_path()).expect("there is a log");
        assert!(log.contains("\"level\":\"TRACE\""), "it says everything");
        let key = cluster.rhio.signing_key().to_hex();
        for secret in secrets.iter().copied().chain([key.as_str()]) {
            let line = log.lines().find(|line| line.contains(secret));
            assert!(line.is_none(), "a secret in the log: {line:?}");
        }
    }
}

#[tokio::test]
async fn user_and_password() {
    replicates(NatsOptions::new().password("ann", "ge-heim-1"), "", || None, &["ge-heim-1"]).await;
}

#[tokio::test]
async fn a_token() {
    replicates(NatsOptions::new().token("ge-heim-2"), "", || None, &["ge-heim-2"]).await;
}

#[tokio::test]
async fn an_nkey() {
    let key = KeyPair::new_user();
    let seed = key.seed().expect("a seed");
    replicates(NatsOptions::new().nkey(&seed, &key.public_key()), "", || None, &[&seed]).await;
}

#[tokio::test]
async fn a_creds_file() {
    let (operator, system, account) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("user.creds");
    let user = KeyPair::new_user();
    std::fs::write(&path, creds(&account, &user)).expect("it is written");
    let server = NatsOptions::new().config(&operator_mode(&operator, &system, &account)).creds_file(&path);
    replicates(server, "", || None, &[&user.seed().expect("a seed")]).await;
}

#[tokio::test]
async fn a_client_certificate() {
    let certificates = Certificates::new();
    let file = |name: &str| certificates.file(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem"), file("client.pem"), file("client-key.pem"));
    let lines = format!("  tls: {{ ca: \"{ca}\", cert: \"{cert}\", key: \"{key}\" }}\n");
    let server = NatsOptions::new().config(&certificates.server_config(true));
    let login = || {
        let options = ConnectOptions::new().require_tls(true).add_root_certificates(certificates.file("ca.pem"));
        Some(options.add_client_certificate(certificates.file("client.pem"), certificates.file("client-key.pem")))
    };
    let pem = std::fs::read_to_string(certificates.file("client-key.pem")).expect("it can be read");
    replicates(server, &lines, login, &[pem.lines().nth(1).expect("the key")]).await;
}

/// Nearly the largest message that rhio replicates under the default `max_payload`: many WebSocket frames and TLS
/// records.
const LARGE: usize = 1_000_000;

/// Replicates small and large messages through a restart of the subscriber's server. `site` gives a server's configuration and
/// the endpoint that rhio uses; `app` is how the test itself connects.
async fn replicates_over(
    site: impl Fn(u16) -> (String, Option<String>),
    lines: &str,
    app: impl Fn() -> ConnectOptions,
) {
    let ports = [PortLease::take(), PortLease::take()];
    let cluster = async |name: &str, port: &PortLease| {
        let (server, endpoint) = site(port.port());
        let mut cluster = Cluster::with(name, NatsOptions::new().config(&server), |rhio| rhio).await;
        cluster.rhio.rewrite_config(|config| {
            config.nats_endpoint = endpoint.unwrap_or_else(|| config.nats_endpoint.clone());
            config.nats_lines.push_str(lines);
        });
        common::expect_nats_outage(&mut cluster);
        let client = cluster.nats.client_with(app()).await;
        create_stream(&client, "S", &["s.>"], serde_json::json!({})).await.expect("the stream is created");
        (cluster, client)
    };
    let ((mut a, from), (mut b, _)) = tokio::join!(cluster("a", &ports[0]), cluster("b", &ports[1]));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    let (context, mut sent) = (jetstream::new(from), Vec::new());
    for is_restarted in [false, true] {
        if is_restarted {
            b.nats.restart().await;
        }
        for len in [0, 5, LARGE, 70_000] {
            let payload: bytes::Bytes = std::iter::repeat_with(|| fastrand::u8(..)).take(len).collect();
            context.publish("s.x", payload.clone()).await.expect("it is sent").await.expect("it is stored");
            sent.push(payload);
        }
        let to = b.nats.client_with(app()).await;
        eventually!(SOON, "the messages", {
            let records = testkit::checker::read_stream(&to, "S", ">").await.expect("it can be read");
            records.iter().map(|record| &record.payload).eq(&sent)
        });
        eventually!(SOON, "the service", to.request("rhio.status", "".into()).await);
    }
    finish(a, b).await;
}

fn tls_lines(certificates: &Certificates, more: &str) -> String {
    format!("  tls: {{ ca: \"{}\", {more} }}\n", certificates.file("ca.pem").display())
}

#[tokio::test]
async fn tls_handshake_first_is_detected() {
    let certificates = Certificates::new();
    let site = |_| (certificates.server_config_with("handshake_first: true"), None);
    let app = || ConnectOptions::new().tls_first().add_root_certificates(certificates.file("ca.pem"));
    replicates_over(site, &tls_lines(&certificates, ""), app).await;
}

#[tokio::test]
async fn a_websocket() {
    let site = |port| {
        let server = format!("websocket {{ listen: \"127.0.0.1:{port}\", no_tls: true }}");
        (server, Some(format!("ws://127.0.0.1:{port}/nats")))
    };
    replicates_over(site, "", ConnectOptions::new).await;
}

#[tokio::test]
async fn a_secure_websocket_with_a_self_signed_certificate() {
    let certificates = Certificates::new();
    certificates.self_sign("127.0.0.1", false);
    let site = |port| {
        let server = format!("websocket {{ listen: \"127.0.0.1:{port}\", {} }}", certificates.server_config(false));
        (server, Some(format!("wss://127.0.0.1:{port}")))
    };
    replicates_over(site, &tls_lines(&certificates, ""), ConnectOptions::new).await;
}
