//! A relay that passes its client's login on to another relay, and what `rhio relay` does about it.

use std::sync::Arc;
use std::time::Duration;

use common::SOON;
use p2panda_core::SigningKey;
use rhio_net::relay::certificates;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use testkit::login::Certificates;
use testkit::{LogEvent, eventually};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::operate::relay::{Relay, dial, node_at};

const UNBOUND: &str = "rhio_relay_refused_total{reason=\"unbound\"}";

/// Forwards its clients to a relay, and can read and change everything. Under a URL of the relay this is an ingress; under
/// any other it is a dishonest relay, which holds the connection on which the node logs in.
struct Proxy {
    listener: TcpListener,
    url: String,
}

impl Proxy {
    async fn bind(scheme: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        Self { listener, url }
    }

    /// Returns its URL. With `downgrade` it hides that the client offers protocol version 3.
    fn start(self, relay: &Relay, tls: Option<&Certificates>, downgrade: bool) -> String {
        let (Self { listener, url }, port, tls) = (self, relay.port.port(), tls.map(both_sides));
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let tls = tls.clone();
                tokio::spawn(async move {
                    let far = TcpStream::connect(("127.0.0.1", port)).await?;
                    let Some((acceptor, connector)) = tls else { return forward(near, far, downgrade).await };
                    let far = connector.connect("localhost".try_into().unwrap(), far).await?;
                    forward(acceptor.accept(near).await?, far, downgrade).await
                });
            }
        });
        url
    }
}

fn both_sides(files: &Certificates) -> (TlsAcceptor, TlsConnector) {
    let provider = rhio_tls::provider();
    let chain = certificates(&files.file("server.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(files.file("server-key.pem")).unwrap();
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider));
    let server = server.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&files.file("ca.pem")).unwrap());
    let client = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (Arc::new(server.with_single_cert(chain, key).unwrap()).into(), Arc::new(client).into())
}

async fn forward(
    mut near: impl AsyncRead + AsyncWrite + Unpin,
    mut far: impl AsyncRead + AsyncWrite + Unpin,
    downgrade: bool,
) -> std::io::Result<()> {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(near.read_u8().await?.into());
    }
    if downgrade {
        request = request.replace("iroh-relay-v3", "unknown");
    }
    far.write_all(request.as_bytes()).await?;
    far.flush().await?;
    tokio::io::copy_bidirectional(&mut near, &mut far).await.map(drop)
}

fn tls_setting(files: &Certificates) -> String {
    let (cert, key) = (files.file("server.pem"), files.file("server-key.pem"));
    format!(", tls: {{ cert: \"{}\", key: \"{}\" }}", cert.display(), key.display())
}

async fn wait_for_login(relay: &Relay, kind: &str) {
    relay.rhio.wait_for_event(LogEvent::code("relay_node_connected").field("login", kind), SOON).await;
}

/// Asserts that the relay admitted one connection in all.
async fn finish_with_one_login(relay: Relay) {
    let logins = relay.rhio.logs().iter().filter(|line| line.code() == "relay_node_connected").count();
    assert_eq!(logins, 1);
    relay.rhio.finish().await;
}

#[tokio::test]
async fn a_relay_with_tls_refuses_a_login_that_came_through_another_relay() {
    let (key, files) = (SigningKey::generate(), Certificates::new());
    let ca = files.file("ca.pem");
    let mut relay = Relay::start(&[&key], tls_setting(&files)).await;
    relay.rhio.allow_event("relay_login_unbound");
    let dishonest = Proxy::bind("https").await.start(&relay, Some(&files), false);
    let _victim = node_at(&dishonest, &key, Some(&ca)).await;
    relay.rhio.wait_for_event("relay_login_unbound", SOON).await;
    relay.until(UNBOUND, 1.0).await;

    let _node = node_at(&format!("https://localhost:{}", relay.port.port()), &key, Some(&ca)).await;
    wait_for_login(&relay, "tls").await;
    finish_with_one_login(relay).await;
}

#[tokio::test]
async fn a_relay_behind_an_ingress_accepts_only_logins_for_its_urls() {
    let (key, ingress) = (SigningKey::generate(), Proxy::bind("http").await);
    let settings = format!(", urls: [\"https://other.example\", \"{}\"]", ingress.url);
    for (downgrade, code) in [(false, "relay_login_url_mismatch"), (true, "relay_login_unbound")] {
        let mut relay = Relay::start(&[&key], settings.clone()).await;
        relay.rhio.allow_event(code);
        let dishonest = Proxy::bind("http").await.start(&relay, None, downgrade);
        let _victim = node_at(&dishonest, &key, None).await;
        relay.rhio.wait_for_event(code, SOON).await;
        relay.until(UNBOUND, 1.0).await;
        assert!(!relay.rhio.has_event("relay_node_connected"));
        relay.rhio.finish().await;
    }

    let relay = Relay::start(&[&key], settings).await;
    // A path in a node's URL is ignored.
    let _node = node_at(&format!("{}/path/", ingress.start(&relay, None, false)), &key, None).await;
    wait_for_login(&relay, "url").await;
    finish_with_one_login(relay).await;
}

#[tokio::test]
async fn where_unbound_logins_are_allowed_they_do_not_displace_a_bound_one() {
    let (key, peer_key, files) = (SigningKey::generate(), SigningKey::generate(), Certificates::new());
    let ca = files.file("ca.pem");
    let relay = Relay::start(&[&key, &peer_key], tls_setting(&files) + ", require_bound_login: false").await;
    let url = format!("https://localhost:{}", relay.port.port());
    let (_node, mut incoming) = node_at(&url, &key, Some(&ca)).await;
    wait_for_login(&relay, "tls").await;
    // As many as one node may have connections.
    let dishonest = Proxy::bind("https").await.start(&relay, Some(&files), false);
    let _later = futures_util::future::join_all((0..4).map(|_| node_at(&dishonest, &key, Some(&ca)))).await;
    wait_for_login(&relay, "unbound").await;
    relay.until("rhio_relay_connections_total", 5.0).await;

    let (peer, _) = node_at(&url, &peer_key, Some(&ca)).await;
    let _connection = eventually!(SOON, "a connection", dial(&peer, &key).await.map_err(|error| error.to_string()));
    let accepted = tokio::time::timeout(SOON, incoming.recv()).await;
    assert!(accepted.is_ok_and(|connection| connection.is_some()), "the node with the bound login was not reached");
    let bound = |line: &&testkit::LogLine| line.field("login").is_some_and(|login| login == "tls");
    assert_eq!(relay.rhio.logs().iter().filter(bound).count(), 2, "a bound connection was evicted");
    peer.close(Duration::from_secs(1)).await;
    relay.rhio.finish().await;
}

#[tokio::test]
async fn a_relay_that_cannot_bind_a_login_names_what_it_lacks() {
    let port = testkit::PortLease::take();
    let text = format!("log_format: json\nhttp_bind_port: 0\nrelay: {{ bind_port: {} }}\n", port.port());
    let mut relay =
        testkit::Rhio::builder("relay").argument("relay").ready_log("relay_running").config_yaml(&text).build();
    relay.allow_text("relay.urls");
    let refusal = relay.try_start().await.expect_err("it accepts unbound logins");
    assert!(refusal.to_string().contains("relay.urls"), "{refusal}");
}
