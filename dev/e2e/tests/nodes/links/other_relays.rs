//! Nodes of this version and of 0.6, with no direct path, at iroh's own relay and at `rhio relay` of both.

use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use testkit::login::Certificates;
use testkit::wan::Wan;
use testkit::{Cluster, IrohRelay, LogEvent, Rhio, RhioBuilder, Tinyproxy, eventually};

use super::SOON;
use super::relays::{PORT, apart_with, peer_path, set_network};

fn released(rhio: RhioBuilder) -> RhioBuilder {
    rhio.binary(common::formats::released("c9770d0b"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Author {
    Current,
    Released,
}

/// Two clusters without UDP, a third site for their relay, and a fourth for a proxy.
struct Sites {
    a: Cluster,
    b: Cluster,
    url: String,
    certificates: Certificates,
    folder: TempDir,
    wan: Wan,
}

impl Sites {
    /// The author is `a`. The subscriber `b` runs this version.
    async fn new(scheme: &str, author: Author) -> Self {
        let wan = Wan::new(4);
        let folder = TempDir::new().unwrap();
        wan.site(0).set_udp(false);
        wan.site(1).set_udp(false);
        let change = |name: &str, rhio| if name == "a" && author == Author::Released { released(rhio) } else { rhio };
        let (mut a, mut b) = apart_with(&wan, folder.path(), change).await;
        let address = wan.site(2).address().to_string();
        let (url, certificates) = (format!("{scheme}://{address}:{PORT}"), Certificates::of(&[&address]));
        let extra = format!("network: {{ relays: [{url:?}], relay_ca: {:?} }}", certificates.file("ca.pem"));
        for cluster in [&mut a, &mut b] {
            cluster.rhio.rewrite_config(|config| config.extra.clone_from(&extra));
        }
        Self { a, b, url, certificates, folder, wan }
    }

    fn tls_setting(&self) -> String {
        let (cert, key) = (self.certificates.file("server.pem"), self.certificates.file("server-key.pem"));
        format!("tls: {{ cert: {cert:?}, key: {key:?} }}")
    }

    async fn start_relay(&self, rhio: RhioBuilder, settings: &str) -> Rhio {
        let mut relay = rhio.at(self.wan.site(2)).argument("relay").ready_log("the relay is running").build();
        let (a, b) = (self.a.rhio.public_key(), self.b.rhio.public_key());
        relay.write_config_text(&format!(
            "log_format: json\nhttp_bind_address: \"127.0.0.1\"\nhttp_bind_port: {}\n\
             nodes: [{{ public_key: {a:?} }}, {{ public_key: {b:?} }}]\nrelay: {{ bind_port: {PORT}, {settings} }}\n",
            relay.port()
        ));
        relay.start().await;
        relay
    }

    /// Asserts that messages and an object arrive, and by the relay.
    async fn replicate(&mut self) {
        let file = |name: &str| self.folder.path().join(Path::new(name).join("files/object"));
        let (source, copy) = (file("a"), file("b"));
        let content: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(1_000_000).collect();
        std::fs::write(source, &content).unwrap();
        self.a.publisher(&["s.x"]).await.publish(500).await;
        common::start(&mut self.a, &mut self.b).await;
        eventually!(SOON, "the object", std::fs::read(&copy).is_ok_and(|found| found == content));
        let report = self.a.check("S", "s.>", &self.b, "S").await.until_clean(SOON).await;
        report.assert_clean();
        assert_eq!(report.arrived, 500);
        assert_eq!(peer_path(&self.b).await, ("relayed".to_owned(), format!("{}/", self.url)));
    }
}

#[tokio::test]
#[ignore = "needs root, iroh-relay and the released daemon: make test-release"]
async fn nodes_replicate_over_irohs_relay() {
    for author in [Author::Current, Author::Released] {
        let mut sites = Sites::new("https", author).await;
        let nodes = [sites.a.rhio.public_key(), sites.b.rhio.public_key()];
        let _relay = IrohRelay::start(sites.wan.site(2), PORT, &sites.certificates, &nodes).await;
        sites.replicate().await;
        common::finish(sites.a, sites.b).await;
    }
}

#[tokio::test]
#[ignore = "needs root and the released daemon: make test-release"]
async fn current_nodes_replicate_over_a_released_relay() {
    let mut sites = Sites::new("https", Author::Current).await;
    let _relay = sites.start_relay(released(Rhio::builder("relay")), &sites.tls_setting()).await;
    sites.replicate().await;
    common::finish(sites.a, sites.b).await;
}

#[tokio::test]
#[ignore = "needs root and the released daemon: make test-release"]
async fn a_metered_node_keeps_an_idle_relayed_link_to_a_released_one() {
    let mut sites = Sites::new("https", Author::Released).await;
    set_network(&mut sites.b, "metered: true");
    let _relay = sites.start_relay(Rhio::builder("relay"), &sites.tls_setting()).await;
    sites.replicate().await;
    let connects = common::counted(&sites.b, "rhio_peer_connects_total").await;
    // Elapsed time is the subject: the idle timeout is 45 s.
    tokio::time::sleep(Duration::from_secs(70)).await;
    common::publish(&sites.a, "s.x", &[], "later").await;
    sites.a.check("S", "s.>", &sites.b, "S").await.until_clean(SOON).await.assert_clean();
    assert_eq!(common::counted(&sites.b, "rhio_peer_connects_total").await, connects);
    common::finish(sites.a, sites.b).await;
}

#[tokio::test]
#[ignore = "needs root and the released daemon: make test-release"]
async fn a_released_node_binds_its_login_to_a_current_relay() {
    for (scheme, login) in [("https", "tls"), ("http", "url")] {
        let mut sites = Sites::new(scheme, Author::Released).await;
        let settings = if scheme == "https" { sites.tls_setting() } else { format!("urls: [{:?}]", sites.url) };
        let relay = sites.start_relay(Rhio::builder("relay"), &settings).await;
        sites.replicate().await;
        for cluster in [&sites.a, &sites.b] {
            let node = cluster.rhio.public_key();
            let event = LogEvent::code("relay_node_connected").field("node", &node).field("login", login);
            relay.wait_for_event(event, SOON).await;
        }
        common::finish(sites.a, sites.b).await;
        relay.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs root, tinyproxy and the released daemon: make test-release"]
async fn a_node_behind_a_proxy_replicates_both_ways_with_a_released_one() {
    let mut sites = Sites::new("https", Author::Released).await;
    let Sites { a, b, url, certificates, wan, .. } = &mut sites;
    // The proxy is all that the current node can reach.
    wan.cut(1, 0, true);
    wan.cut(1, 2, true);
    let proxy = Tinyproxy::start_at(wan.site(3), "", "BasicAuth ann secret").await;
    let ca = certificates.file("ca.pem");
    let address = proxy.address();
    let extra = format!("network: {{ relays: [{url:?}], relay_ca: {ca:?}, proxy: 'http://ann:secret@{address}' }}");
    b.rhio.rewrite_config(|config| config.extra = extra);
    tokio::join!(a.create_stream("BACK", &["back.>"]), b.create_stream("BACK", &["back.>"]));
    b.publish("back.>", "BACK");
    a.subscribe("back.>", "BACK", b);
    b.publisher(&["back.x"]).await.publish(500).await;

    let _relay = sites.start_relay(Rhio::builder("relay"), &sites.tls_setting()).await;
    sites.replicate().await;
    let report = sites.b.check("BACK", "back.>", &sites.a, "BACK").await.until_clean(SOON).await;
    report.assert_clean();
    assert_eq!(report.arrived, 500);
    common::finish(sites.a, sites.b).await;
}
