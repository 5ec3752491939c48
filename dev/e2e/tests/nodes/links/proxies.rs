//! Relay connections through HTTP proxies, and what a node says when it has no relay.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use testkit::login::Certificates;
use testkit::wan::{Site, Wan};
use testkit::{Cluster, PortLease, Rhio, Tinyproxy, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::SOON;

const LOGIN: &str = "BasicAuth ann s3cr.t";
/// tinyproxy allows no password that needs percent-encoding, so this encodes a dot.
const CREDENTIALS: &str = "ann:s3cr%2Et";
/// Part of the password, and of the header that carries it.
const SECRETS: [&str; 2] = ["s3cr", "YW5uOnMz"];

pub struct Relay {
    rhio: Rhio,
    port: PortLease,
}

impl Relay {
    pub async fn start(site: Option<&Site>, certificates: Option<&Certificates>, nodes: &[&Cluster]) -> Self {
        let builder = Rhio::builder("relay").argument("relay").ready_log("relay_running");
        let mut rhio = site.into_iter().fold(builder, |builder, site| builder.at(site)).build();
        let port = PortLease::take();
        let nodes: Vec<_> = nodes.iter().map(|node| format!("{{public_key: '{}'}}", node.rhio.public_key())).collect();
        let tls = |of: &Certificates| {
            format!(", tls: {{cert: {:?}, key: {:?}}}", of.file("server.pem"), of.file("server-key.pem"))
        };
        rhio.write_config_text(&format!(
            "log_format: json\nhttp_bind_address: '127.0.0.1'\nhttp_bind_port: {}\nnodes: [{}]\n\
             relay: {{bind_port: {}, address_port: 0{}}}\n",
            rhio.port(),
            nodes.join(", "),
            port.port(),
            // Without TLS, nodes reach it through middleboxes, whose URLs it cannot know.
            certificates.map_or_else(|| ", require_bound_login: false".to_owned(), tls)
        ));
        rhio.start().await;
        Self { rhio, port }
    }

    /// `origin` lacks the port.
    fn url(&self, origin: &str) -> String {
        format!("{origin}:{}", self.port.port())
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port.port()))
    }

    pub fn http_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.rhio.port()))
    }

    pub async fn metric(&self, name: &str) -> Option<f64> {
        let page = self.rhio.get("/metrics").await.body;
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }
}

fn configure(rhio: &mut Rhio, relay: &str, trusted: &Certificates, proxy: Option<&str>) {
    let proxy = proxy.map(|proxy| format!(", proxy: '{proxy}'")).unwrap_or_default();
    let extra = format!("network: {{relays: ['{relay}'], relay_ca: {:?}{proxy}}}", trusted.file("ca.pem"));
    rhio.rewrite_config(|config| config.extra = extra);
}

fn with_login(proxy: SocketAddr) -> String {
    format!("http://{CREDENTIALS}@{proxy}")
}

fn assert_no_secret(text: &str) {
    assert!(!SECRETS.iter().any(|secret| text.contains(secret)), "{text}");
}

/// Asserts what `rhio check` finds for a kind of item.
pub async fn expect_finding(rhio: &Rhio, check: &str, result: &str, text: &str) {
    let output = rhio.cli(&["check", "--json"]).await;
    assert_no_secret(&String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()));
    let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let finding = found.iter().find(|finding| finding["check"] == check).unwrap_or_else(|| panic!("{found:?}"));
    assert!(finding["result"] == result && finding.to_string().contains(text), "not {result}, {text}: {finding}");
}

/// The node's problems with this code, as text.
pub async fn problems(rhio: &Rhio, code: &str) -> String {
    let status = rhio.get("/api/v1/status").await;
    assert_no_secret(&status.body);
    let status = status.json();
    let all = status["health"]["problems"].as_array().unwrap();
    all.iter().filter(|problem| problem["code"] == code).map(Value::to_string).collect()
}

/// Accepts connections and never responds.
async fn silent() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

/// A proxy that agrees to every CONNECT, and then responds in the relay's place.
async fn intercepting() -> SocketAddr {
    let listener = silent().await;
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            for response in ["HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 403 Blocked\r\n\r\n"] {
                let _ = client.read(&mut [0; 4096]).await;
                let _ = client.write_all(response.as_bytes()).await;
            }
        }
    });
    address
}

/// Terminates TLS in front of a server.
pub async fn with_tls(server: SocketAddr, certificates: &Certificates) -> SocketAddr {
    let chain = vec![CertificateDer::from_pem_file(certificates.file("server.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(certificates.file("server-key.pem")).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(rhio_tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let acceptor = TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).unwrap()));
    let listener = silent().await;
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let accepted = acceptor.accept(client);
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut accepted.await?, &mut TcpStream::connect(server).await?).await
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn sites_without_udp_or_dns_join_and_replicate_through_a_proxy() {
    let wan = Wan::new(4);
    for site in [0, 1] {
        wan.site(site).set_udp(false);
        wan.cut(site, 2, true);
    }
    let (mut a, mut b) = tokio::join!(Cluster::at("a", wan.site(0)), Cluster::at("b", wan.site(1)));
    let certificates = Certificates::of(&["relay.test"]);
    let relay = Relay::start(Some(wan.site(2)), Some(&certificates), &[&a, &b]).await;
    let proxy = Tinyproxy::start_at(wan.site(3), &format!("{} relay.test\n", wan.site(2).address()), LOGIN).await;
    let url = relay.url("https://relay.test");
    a.rhio.set_env("https_proxy", &with_login(proxy.address()));
    configure(&mut a.rhio, &url, &certificates, None);
    configure(&mut b.rhio, &url, &certificates, Some(&with_login(proxy.address())));
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        common::expect_restarts(cluster);
        // Through a relay, the inviter may dial back before the other node has stored the link.
        cluster.rhio.allow_events(["peer_unknown", "peer_rejected_this_node"]);
    }
    a.publish("s.>", "S");
    a.publisher(&["s.x"]).await.size(5000).publish(500).await;
    b.rhio.allow_event("config_empty");
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "both nodes at the relay", relay.metric("rhio_relay_nodes").await == Some(2.0));

    let token = a.rhio.cli_ok(&["invite", "--name", "b"]).await;
    b.rhio.cli_ok(&["join", &token, "--name", "a"]).await;
    b.subscribe("s.>", "S", &a);
    b.rhio.reload();
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    assert!(relay.metric("rhio_relay_bytes_total").await > Some(0.0));
    for cluster in [&a, &b] {
        assert_no_secret(&std::fs::read_to_string(cluster.rhio.log_path()).unwrap());
    }
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs tinyproxy: make test-all"]
async fn check_and_status_name_what_a_proxy_does() {
    let certificates = Certificates::new();
    let (mut refused, mut plain) = tokio::join!(Cluster::new("refused"), Cluster::new("plain"));
    let relay = Relay::start(None, None, &[&refused, &plain]).await;
    let url = relay.url("http://127.0.0.1");
    let (proxy, strict) = tokio::join!(Tinyproxy::start(LOGIN), Tinyproxy::start("ConnectPort 443"));
    let good = with_login(proxy.address());
    let wrong = format!("http://ann:s3cr@{}", proxy.address());
    configure(&mut plain.rhio, &url, &certificates, Some(&good));
    configure(&mut refused.rhio, &url, &certificates, Some(&wrong));
    refused.rhio.rewrite_config(|config| config.log_level = Some("debug".to_owned()));
    refused.rhio.allow_events(["config_empty", "relay_connect_failed"]);
    plain.rhio.allow_event("config_empty");
    common::start(&mut refused, &mut plain).await;

    let silent = silent().await;
    let closed = PortLease::take();
    let closed = SocketAddr::from(([127, 0, 0, 1], closed.port()));
    let secure = with_tls(proxy.address(), &certificates).await;
    let cases = [
        (&url, good.clone(), "ok", "through proxy"),
        (&url, format!("https://{CREDENTIALS}@{secure}"), "ok", "through proxy"),
        (&url, format!("http://{}", proxy.address()), "fail", "requires credentials (HTTP 407)"),
        (&url, wrong, "fail", "rejected the credentials"),
        (&url, with_login(strict.address()), "fail", "forbids CONNECT to the relay (HTTP 403)"),
        (&format!("http://{closed}"), good, "fail", "cannot reach the relay (HTTP 5"),
        (&url, with_login(closed), "fail", "is unreachable"),
        (&url, with_login(silent.local_addr().unwrap()), "fail", "did not open a tunnel: no response"),
    ];
    let check = async |case: &(&String, String, &str, &str)| {
        let (url, proxy, result, text) = case;
        let mut rhio = Rhio::builder("check").nats(&plain.nats).build();
        configure(&mut rhio, url, &certificates, Some(proxy));
        expect_finding(&rhio, "relay", result, text).await;
    };
    join_all(cases.iter().map(check)).await;

    let logged = refused.rhio.wait_for_event("relay_connect_failed", SOON).await;
    assert!(logged.error().contains("rejected the credentials"), "{}", logged.raw);
    eventually!(SOON, "the problem", problems(&refused.rhio, "relay-proxy").await.contains("rejected the credentials"));
    assert_no_secret(&std::fs::read_to_string(refused.rhio.log_path()).unwrap());
    // `refused` could reach the relay directly, but has not.
    eventually!(SOON, "one node at the relay", relay.metric("rhio_relay_nodes").await == Some(1.0));
    let mut admitted = relay.rhio.logs().into_iter().filter(|line| line.code() == "relay_node_connected");
    assert!(admitted.all(|line| line.raw.contains(&plain.rhio.public_key())));
}

#[tokio::test]
async fn a_node_connects_directly_when_the_proxy_of_its_environment_fails() {
    let certificates = Certificates::new();
    let silent = silent().await;
    let cases = [
        (with_login(silent.local_addr().unwrap()), "did not open a tunnel"),
        (with_login(intercepting().await), "TLS handshake failed"),
        ("http://ann:s3cr/t@127.0.0.1".to_owned(), "HTTPS_PROXY is invalid"),
    ];
    let mut nodes = join_all(["silent", "intercepted", "invalid"].map(Cluster::new)).await;
    let relay = Relay::start(None, Some(&certificates), &nodes.iter().collect::<Vec<_>>()).await;
    let run = async |node: &mut Cluster, case: &(String, &str)| {
        configure(&mut node.rhio, &relay.url("https://127.0.0.1"), &certificates, None);
        node.rhio.set_env("HTTPS_PROXY", &case.0);
        node.rhio.allow_event("config_empty");
        node.start().await;
        expect_finding(&node.rhio, "relay", "warn", case.1).await;
        node.rhio.wait_for_event("relay_proxy_bypassed", SOON).await;
    };
    join_all(nodes.iter_mut().zip(&cases).map(|(node, case)| run(node, case))).await;
    eventually!(SOON, "all nodes at the relay", relay.metric("rhio_relay_nodes").await == Some(3.0));
    for node in nodes {
        assert_no_secret(&std::fs::read_to_string(node.rhio.log_path()).unwrap());
        node.rhio.finish().await;
    }
}

/// Replaces the server's certificate with a self-signed one for 127.0.0.1, which `ca.pem` then holds.
fn issue(certificates: &Certificates, key: &KeyPair, not_after: SystemTime) {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.not_after = not_after.into();
    let pem = params.self_signed(key).unwrap().pem();
    for (file, text) in [("ca.pem", &pem), ("server-key.pem", &key.serialize_pem()), ("server.pem", &pem)] {
        std::fs::write(certificates.file(file), text).unwrap();
    }
}

#[tokio::test]
async fn an_expired_certificate_is_named_by_the_node_and_the_relay() {
    const EXPIRY: &str = "rhio_certificate_expiry_timestamp_seconds{certificate=\"relay.tls\"}";
    let certificates = Certificates::new();
    let key = KeyPair::generate().unwrap();
    issue(&certificates, &key, SystemTime::UNIX_EPOCH + Duration::from_secs(1_600_000_000));
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let mut relay = Relay::start(None, Some(&certificates), &[&a, &b]).await;
    relay.rhio.allow_events(["relay_certificate_expired", "relay_certificate_expiring"]);
    relay.rhio.wait_for_event("relay_certificate_expired", SOON).await;
    let ready = relay.rhio.get("/readyz").await;
    assert!(ready.status == 503 && ready.body.contains("expired at 2020-09-13"), "{}", ready.body);
    assert_eq!(relay.metric(EXPIRY).await, Some(1.6e9));

    let url = relay.url("https://127.0.0.1");
    b.create_stream("S", &["s.>"]).await;
    testkit::link(&mut a, &mut b);
    b.subscribe("s.>", "S", &a);
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    configure(&mut b.rhio, &url, &certificates, None);
    common::expect_restarts(&mut b);
    b.rhio.allow_events(["relay_connect_failed", "relay-tls"]);
    b.start().await;
    for code in ["relay_connect_failed", "peer_connect_failed"] {
        let logged = b.rhio.wait_for_event(code, SOON).await;
        assert!(logged.error().contains("certificate expired") && !logged.raw.contains("UDP"), "{}", logged.raw);
    }
    eventually!(SOON, "the problem", problems(&b.rhio, "relay-tls").await.contains("certificate expired"));
    expect_finding(&b.rhio, "relay", "fail", "certificate expired").await;
    expect_finding(&b.rhio, "node", "fail", "certificate expired").await;

    issue(&certificates, &key, SystemTime::now() + Duration::from_secs(24 * 3600));
    relay.rhio.wait_for_event("relay_certificate_expiring", SOON).await;
    assert_eq!(relay.rhio.get("/readyz").await.status, 200);
    assert!(relay.metric(EXPIRY).await > Some(1.7e9));
    let other = Certificates::new();
    // Otherwise `check` would also dial `b`.
    a.rhio.rewrite_config(|config| config.nodes.clear());
    configure(&mut a.rhio, &url, &other, None);
    expect_finding(&a.rhio, "relay", "fail", "TLS handshake failed: invalid peer certificate").await;
    configure(&mut a.rhio, &relay.url("https://localhost"), &certificates, None);
    expect_finding(&a.rhio, "relay", "fail", "not valid for name").await;
    eventually!(2 * SOON, "the node at the relay", relay.metric("rhio_relay_nodes").await == Some(1.0));
    eventually!(SOON, "the problem to clear", problems(&b.rhio, "relay-tls").await.is_empty());
}

mod release {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    #[ignore = "takes a minute: make test-release"]
    async fn a_metered_node_opens_no_further_connections_to_its_relay() {
        let certificates = Certificates::new();
        let mut a = Cluster::new("a").await;
        let relay = Relay::start(None, Some(&certificates), &[&a]).await;
        let listener = silent().await;
        let extra = format!(
            "network: {{metered: true, relays: ['https://{}'], relay_ca: {:?}}}",
            listener.local_addr().unwrap(),
            certificates.file("ca.pem")
        );
        let opened = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&opened);
        let server = relay.address();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await
                });
            }
        });
        a.rhio.rewrite_config(|config| config.extra = extra);
        a.rhio.allow_event("config_empty");
        a.start().await;
        eventually!(SOON, "the node at the relay", relay.metric("rhio_relay_nodes").await == Some(1.0));
        let before = opened.load(Ordering::Relaxed);
        // Elapsed time is the subject: iroh probes in every second round of at most 26 s, and a probe takes up to 5 s.
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(opened.load(Ordering::Relaxed), before);
        assert_eq!(relay.metric("rhio_relay_nodes").await, Some(1.0));
        assert_eq!(relay.metric("rhio_relay_connections_total").await, Some(1.0));
    }
}
