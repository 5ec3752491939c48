//! Nodes without a direct path connect through `rhio relay`.

use std::path::Path;
use std::time::Duration;

use common::expect_departures;
use serde_json::Value;
use tempfile::TempDir;
use testkit::login::Certificates;
use testkit::wan::{Line, Nat, Site, Wan};
use testkit::{Cluster, LogEvent, NatsOptions, Rhio, RhioBuilder, S3Section, eventually};

use super::{SOON, bandwidth};

/// Without a network change, iroh tries for a direct path once a minute.
pub const DIRECT: Duration = Duration::from_secs(75);
pub const PORT: u16 = 9443;

/// A relay with a certificate of its own.
pub struct Relay {
    pub rhio: Rhio,
    pub certificates: Certificates,
    pub url: String,
    /// Further keys of `relay`, as `key: value`.
    pub settings: Vec<&'static str>,
}

impl Relay {
    /// A relay for these clusters, at a site. It does not run yet.
    pub fn new(site: &Site, nodes: &[&Cluster]) -> Self {
        Self::named(&site.address().to_string(), site, nodes)
    }

    pub fn named(host: &str, site: &Site, nodes: &[&Cluster]) -> Self {
        let certificates = Certificates::of(&[host]);
        let rhio = Rhio::builder("relay").at(site).argument("relay").ready_log("relay_running").build();
        let mut relay = Self { rhio, certificates, url: format!("https://{host}:{PORT}"), settings: Vec::new() };
        relay.list(nodes);
        relay
    }

    /// Lists these nodes and no others.
    pub fn list(&mut self, nodes: &[&Cluster]) {
        let file = |name: &str| self.certificates.file(name).display().to_string();
        let nodes: Vec<_> =
            nodes.iter().map(|node| format!("{{ public_key: \"{}\" }}", node.rhio.public_key())).collect();
        let text = format!(
            "log_format: json\nhttp_bind_address: \"127.0.0.1\"\nhttp_bind_port: {}\nnodes: [{}]\n\
             relay:\n  bind_port: {PORT}\n  tls: {{ cert: \"{}\", key: \"{}\" }}\n{}",
            self.rhio.port(),
            nodes.join(", "),
            file("server.pem"),
            file("server-key.pem"),
            self.settings.iter().flat_map(|setting| ["  ", setting, "\n"]).collect::<String>(),
        );
        self.rhio.write_config_text(&text);
    }

    pub async fn metric(&self, name: &str) -> f64 {
        let page = self.rhio.get("/metrics").await.body;
        let line = page.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("no {name} in\n{page}"))
    }
}

/// Two clusters with folders as buckets. What `a` publishes under `s.>` goes to `b`, which knows no address of `a`.
pub async fn apart(wan: &Wan, folders: &Path) -> (Cluster, Cluster) {
    apart_with(wan, folders, |_, rhio| rhio).await
}

/// Like [`apart`], with a change to each daemon, by name.
pub async fn apart_with(
    wan: &Wan,
    folders: &Path,
    change: impl Fn(&str, RhioBuilder) -> RhioBuilder,
) -> (Cluster, Cluster) {
    let cluster = async |name: &str, site: &Site| {
        std::fs::create_dir_all(folders.join(name).join("files")).expect("a folder");
        let buckets = S3Section::folder(&folders.join(name));
        Cluster::with(name, NatsOptions::new().at(site), |rhio| change(name, rhio.at(site).s3(buckets))).await
    };
    let (mut a, mut b) = tokio::join!(cluster("a", wan.site(0)), cluster("b", wan.site(1)));
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        expect_departures(cluster);
        cluster.rhio.allow_events([
            LogEvent::code("replication_stalled"),
            LogEvent::subscription().text("replication stalled for"),
            LogEvent::containing("timed out without progress"),
        ]);
        cluster.rhio.allow_event("relay_connect_failed");
    }
    testkit::link(&mut a, &mut b);
    a.publish("s.>", "S");
    a.publish_bucket("files");
    b.subscribe("s.>", "S", &a);
    b.subscribe_bucket("files", "files", &a);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    }
    wan.set_all(Line::new(10, 100_000_000));
    (a, b)
}

/// Configures the nodes with these relays. Their CA certificates go into one file.
pub fn meet_at<const N: usize>(clusters: [&mut Cluster; N], relays: &[&Relay], folder: &Path) {
    let authorities: Vec<_> = relays
        .iter()
        .map(|relay| std::fs::read_to_string(relay.certificates.file("ca.pem")).expect("a file"))
        .collect();
    let file = folder.join("relay-ca.pem");
    std::fs::write(&file, authorities.concat()).expect("it can be written");
    let urls: Vec<_> = relays.iter().map(|relay| format!("\"{}\"", relay.url)).collect();
    let extra = format!("network: {{ relays: [{}], relay_ca: \"{}\" }}", urls.join(", "), file.display());
    for cluster in clusters {
        cluster.rhio.rewrite_config(|config| config.extra.clone_from(&extra));
    }
}

/// Adds `key: value` to the section that [`meet_at`] has written.
pub fn set_network(cluster: &mut Cluster, setting: &str) {
    cluster.rhio.rewrite_config(|config| config.extra = config.extra.replacen("{ ", &format!("{{ {setting}, "), 1));
}

/// Whether the path from a cluster to its peer is `direct` or `relayed`, and its address.
pub async fn peer_path(cluster: &Cluster) -> (String, String) {
    let peers: Value = cluster.rhio.get("/api/v1/peers").await.json();
    let text = |key: &str| peers[0][key].as_str().unwrap_or_default().to_owned();
    (text("path"), text("remote_address"))
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn nodes_behind_symmetric_nats_replicate_over_a_relay() {
    let wan = Wan::new(3);
    let folder = TempDir::new().expect("a folder");
    // Symmetric NAT maps each destination to another port, so hole punching fails.
    wan.site(0).set_nat(Some(Nat::Symmetric));
    wan.site(1).set_nat(Some(Nat::Symmetric));
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    let mut relay = Relay::new(wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    relay.rhio.start().await;
    let content = common::buckets::content(1, 3_000_000);
    std::fs::write(folder.path().join("a/files/large"), &content).expect("it can be written");
    a.publisher(&["s.x"]).await.publish(2000).await;
    common::start(&mut a, &mut b).await;
    let stored = folder.path().join("b/files/large");
    eventually!(SOON, "the object", std::fs::read(&stored).is_ok_and(|found| found == content));
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();

    assert_eq!(peer_path(&b).await, ("relayed".to_owned(), format!("{}/", relay.url)));
    let status = b.rhio.get("/metrics").await.body;
    assert!(status.lines().any(|line| line.starts_with("rhio_peer_relayed{") && line.ends_with(" 1")), "{status}");
    let mut command = tokio::process::Command::new(common::built_rhio());
    let shown = command.args(["status", "--url", &b.rhio.http_url()]).output().await.expect("rhio runs").stdout;
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains(&format!("via {}:{PORT}", wan.site(2).address())), "{shown}");
    assert_eq!(relay.metric("rhio_relay_nodes").await, 2.0);
    assert!(relay.metric("rhio_relay_bytes_total").await > 3_000_000.0);
    common::finish(a, b).await;
    relay.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_node_without_udp_uses_a_relay_until_a_direct_path_exists() {
    let wan = Wan::new(3);
    let folder = TempDir::new().expect("a folder");
    wan.site(1).set_udp(false);
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    let mut relay = Relay::new(wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    relay.rhio.start().await;
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(100);
    eventually!(SOON, "messages over the relay", b.stream_len("S").await > 100);
    assert_eq!(peer_path(&b).await.0, "relayed");
    wan.site(1).set_udp(true);
    eventually!(DIRECT, "a direct path", peer_path(&b).await.0 == "direct");
    let before = relay.metric("rhio_relay_bytes_total").await;
    let arrived = b.stream_len("S").await;
    eventually!(SOON, "more messages", b.stream_len("S").await > arrived + 300);
    let by_relay = relay.metric("rhio_relay_bytes_total").await - before;
    assert!(by_relay < 50_000.0, "{by_relay} bytes still went by the relay");
    running.stop().await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    let connected = b.rhio.logs().iter().filter(|line| line.code() == "peer_connected").count();
    assert_eq!(connected, 1, "the connection went on");
    common::finish(a, b).await;
    relay.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn nodes_behind_ordinary_nats_find_a_direct_path() {
    let wan = Wan::new(3);
    let folder = TempDir::new().expect("a folder");
    wan.site(0).set_nat(Some(Nat::Steady));
    wan.site(1).set_nat(Some(Nat::Steady));
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    let mut relay = Relay::new(wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    relay.rhio.start().await;
    common::start(&mut a, &mut b).await;
    a.publisher(&["s.x"]).await.publish(500).await;
    eventually!(DIRECT, "a direct path", peer_path(&b).await.0 == "direct");
    a.publisher(&["s.y"]).await.publish(500).await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
    relay.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn nodes_fail_over_between_relays_and_wait_for_one_to_return() {
    let wan = Wan::new(4);
    let folder = TempDir::new().expect("a folder");
    wan.site(0).set_udp(false);
    wan.site(1).set_udp(false);
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    let mut relays = [Relay::new(wan.site(2), &[&a, &b]), Relay::new(wan.site(3), &[&a, &b])];
    meet_at([&mut a, &mut b], &[&relays[0], &relays[1]], folder.path());
    relays[0].rhio.start().await;
    relays[1].rhio.start().await;
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(50);
    eventually!(SOON, "messages over a relay", b.stream_len("S").await > 100);
    let used = peer_path(&b).await.1;
    let (used, other) = if used.starts_with(&relays[0].url) { (0, 1) } else { (1, 0) };
    relays[used].rhio.terminate().await;
    let before = b.stream_len("S").await;
    eventually!(DIRECT, "messages over the other relay", b.stream_len("S").await > before + 100);
    eventually!(DIRECT, "the other relay to be named", peer_path(&b).await.1.starts_with(&relays[other].url));
    // Now no relay runs, and then the first returns.
    relays[other].rhio.kill();
    b.rhio.wait_for_event("peer_disconnected", DIRECT).await;
    relays[used].rhio.start().await;
    let before = b.stream_len("S").await;
    eventually!(DIRECT, "messages over the relay that is back", b.stream_len("S").await > before + 100);
    running.stop().await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_metered_node_replicates_over_a_relay() {
    let wan = Wan::new(3);
    let folder = TempDir::new().expect("a folder");
    wan.site(0).set_nat(Some(Nat::Symmetric));
    wan.site(1).set_nat(Some(Nat::Symmetric));
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    let mut relay = Relay::new(wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    set_network(&mut b, "metered: true");
    relay.rhio.start().await;
    common::start(&mut a, &mut b).await;
    common::publish(&a, "s.x", &[], "reading").await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    eventually!(SOON, "a metered connection", a.rhio.get("/api/v1/peers").await.json()[0]["metered"] == true);
    assert_eq!(peer_path(&b).await.0, "relayed");
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_large_object_does_not_delay_live_messages_on_a_thin_relayed_link() {
    let wan = Wan::new(3);
    let folder = TempDir::new().expect("a folder");
    wan.site(0).set_udp(false);
    let (mut a, mut b) = apart(&wan, folder.path()).await;
    bandwidth::add(&mut a, &mut b, "few").await;
    let mut relay = Relay::new(wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    wan.set(0, 2, Line { queue: Duration::from_secs(1), ..Line::new(100, 256_000) });
    relay.rhio.start().await;
    common::start(&mut a, &mut b).await;
    common::publish(&a, "s.x", &[], "first").await;
    eventually!(SOON, "the link", b.stream_len("S").await == 1);
    // Five minutes' worth.
    let content = common::buckets::content(1, 10_000_000);
    let before = wan.carried(0, 2).bytes;
    std::fs::write(folder.path().join("a/large"), &content).expect("it can be written");
    std::fs::rename(folder.path().join("a/large"), folder.path().join("a/files/large")).expect("it can be moved");
    eventually!(SOON, "the object to move", wan.carried(0, 2).bytes > before + 30_000);
    bandwidth::assert_few_are_fast(&a, &b).await;
    eventually!(SOON, "more of it", wan.carried(0, 2).bytes > before + 600_000);
    bandwidth::assert_few_are_fast(&a, &b).await;
    bandwidth::assert_connected_once(&b);
    wan.set_all(Line::new(10, 100_000_000));
    let stored = folder.path().join("b/files/large");
    eventually!(2 * SOON, "the object", std::fs::read(&stored).is_ok_and(|found| found == content));
    common::finish(a, b).await;
}

mod manual {
    use testkit::Tinyproxy;

    use super::*;

    /// `make test-one T=relay_throughput`
    #[tokio::test]
    #[ignore = "measures"]
    async fn relay_throughput() {
        let cases =
            [(5, 0.0, "relay"), (25, 0.0, "relay"), (25, 0.0, "proxy"), (25, 0.005, "relay"), (25, 0.0, "limit")];
        for (delay, loss, way) in cases {
            let wan = Wan::new(4);
            let folder = TempDir::new().expect("a folder");
            wan.site(0).set_nat(Some(Nat::Symmetric));
            wan.site(1).set_nat(Some(Nat::Symmetric));
            let (mut a, mut b) = apart(&wan, folder.path()).await;
            let mut relay = Relay::new(wan.site(2), &[&a, &b]);
            meet_at([&mut a, &mut b], &[&relay], folder.path());
            relay.settings.extend((way == "limit").then_some("max_rate: 20Mbit/s"));
            relay.list(&[&a, &b]);
            let proxy = Tinyproxy::start_at(wan.site(3), "", "").await;
            if way == "proxy" {
                set_network(&mut a, &format!("proxy: 'http://{}'", proxy.address()));
            }
            wan.set_all(Line::new(delay, 100_000_000).losing(loss));
            wan.set(0, 3, Line::new(1, 1_000_000_000));
            relay.rhio.start().await;
            common::start(&mut a, &mut b).await;
            common::publish(&a, "s.x", &[], "first").await;
            eventually!(SOON, "the first", b.stream_len("S").await == 1);
            a.publisher(&["s.x"]).await.size(50_000).publish(1200).await;
            let (begun, before) = (std::time::Instant::now(), b.stream_len("S").await);
            eventually!(8 * SOON, "the rest", b.stream_len("S").await == 1201);
            let rate = (1201 - before) as f64 * 0.4 / begun.elapsed().as_secs_f64();
            println!("{way}, {delay} ms to the relay, {loss} lost: {rate:.1} Mbit/s of 100");
            common::finish(a, b).await;
            relay.rhio.finish().await;
        }
    }
}
