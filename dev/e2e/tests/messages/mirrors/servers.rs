//! Mirrors fill whatever the settings of the standby's NATS, and rhio names a leaf node port that is open.

use std::time::{Duration, Instant};

use async_nats::ConnectOptions;
use common::entries::{finding, findings};
use common::login::Certificates;
use common::{SOON, expect_nats_outage, finish, publish, start, waits_with};
use serde_json::json;
use testkit::{Cluster, NatsOptions, PortLease, eventually};

use super::sites::{
    add_consumer, both_ways, delete, has_problem, health_is, identical, identical_within, leaf_site, pair, role_is,
    send, set_leaf_endpoint, standby, stored, work,
};

/// The server announces this address for its leaf node port, as it does its own for a port on all addresses.
const NOT_LOOPBACK: &str = "advertise: 'nats.example.org:7422'";

/// A standby whose server has this `leafnodes` block, with `port: 7422` moved to a free port on loopback.
struct Site {
    cluster: Cluster,
    leaf_address: String,
    _port: PortLease,
}

impl Site {
    async fn new(nats: NatsOptions, leafnodes: &str) -> Self {
        let port = PortLease::take();
        let leaf_address = format!("127.0.0.1:{}", port.port());
        let block = leafnodes.replace("port: 7422", &format!("listen: '{leaf_address}'"));
        let mut cluster = Cluster::with("b", nats.config(&block), |rhio| rhio).await;
        set_leaf_endpoint(&mut cluster, &leaf_address);
        Self { cluster, leaf_address, _port: port }
    }

    /// Starts it beside an author, and waits until it has that one's stream. `login` is how the test connects to it.
    async fn fills(&mut self, login: Option<ConnectOptions>) -> Cluster {
        let mut a = Cluster::new("a").await;
        let b = &mut self.cluster;
        pair(&mut a, b);
        a.create_stream("S", &["s"]).await;
        send(&a.client().await, "s", 0..5).await;
        start(&mut a, b).await;
        let mirror = match login {
            Some(options) => b.nats.client_with(options).await,
            None => b.client().await,
        };
        identical_within(SOON, &a.client().await, &mirror, "S").await;
        a
    }
}

/// A `leafnodes` block of the guide, on a port that other hosts seem to reach.
fn documented_block(position: usize) -> String {
    let guide = include_str!("../../../../../docs/guides/mirrors.md");
    let block = guide.split("```text\n").nth(position + 1).and_then(|rest| rest.split("```").next()).unwrap();
    block.replacen('{', &format!("{{\n{NOT_LOOPBACK}\n"), 1).replace("PASSWORD", "secret")
}

fn server_log(site: &Cluster) -> String {
    std::fs::read_to_string(site.nats.log_path()).unwrap()
}

#[tokio::test]
async fn streams_consumers_and_a_move_work_with_the_flags_of_nats_2_16() {
    let site = |name| leaf_site(name, NatsOptions::new().flags_of_2_16());
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    both_ways(&mut a, &mut b);
    let source = a.client().await;
    a.create_stream("orders_größe-1", &["s"]).await;
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue"})).await;
    add_consumer(&source, "Q", "worker").await;
    send(&source, "s", 0..20).await;
    send(&source, "q", 0..20).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "orders_größe-1").await;
    delete(&source, "orders_größe-1", 7).await;
    work(&source, "Q", "worker", 5, |_| false).await;
    identical(&a, &b, "orders_größe-1").await;
    identical(&a, &b, "Q").await;

    role_is(&b, "standby").await;
    b.rhio.cli_ok(&["promote", "--all", "--dry-run"]).await;
    a.rhio.cli_ok(&["demote", "--all"]).await;
    b.rhio.cli_ok(&["promote", "--all"]).await;
    send(&b.client().await, "s", 20..25).await;
    assert_eq!(identical(&b, &a, "orders_größe-1").await.len(), 24);
    finish(a, b).await;
}

#[tokio::test]
async fn a_leaf_port_that_advertises_nothing_is_recognised() {
    let mut site = Site::new(NatsOptions::new(), "leafnodes { port: 7422, no_advertise: true }").await;
    finding(&findings(&site.cluster).await, "nats_leaf", "ok", "server");
    let a = site.fills(None).await;
    finish(a, site.cluster).await;
}

#[tokio::test]
async fn a_leaf_port_may_require_the_servers_own_version() {
    let version = Cluster::new("any").await.client().await.server_info().version;
    let mut site =
        Site::new(NatsOptions::new(), &format!("leafnodes {{ port: 7422, min_version: '{version}' }}")).await;
    let a = site.fills(None).await;
    finish(a, site.cluster).await;
}

#[tokio::test]
async fn a_leaf_port_that_refuses_is_named_and_not_flooded() {
    let site = Site::new(NatsOptions::new(), "leafnodes { port: 7422, min_version: '9.0.0' }").await;
    let mut a = Cluster::new("a").await;
    let mut b = site.cluster;
    pair(&mut a, &mut b);
    expect_nats_outage(&mut b);
    a.create_stream("S", &["s"]).await;
    let started = Instant::now();
    start(&mut a, &mut b).await;
    has_problem(&b, "minimum version required").await;
    // The attempts within this time are the subject.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let attempts = server_log(&b).matches("Leafnode connection created").count();
    let seconds = started.elapsed().as_secs();
    assert!((1..4 + seconds).contains(&(attempts as u64)), "{attempts} connections in {seconds} s");
    finish(a, b).await;
}

#[tokio::test]
async fn an_open_leaf_port_keeps_working_and_is_named_until_it_is_closed() {
    let block = format!("leafnodes {{ port: 7422, {NOT_LOOPBACK} }}");
    let run = async |login: &str| {
        let mut site = Site::new(NatsOptions::new(), &block).await;
        set_leaf_endpoint(&mut site.cluster, &format!("nats://{login}{}", site.leaf_address));
        site.cluster.rhio.allow_event("leaf_port_open");
        let open = format!("{} can read and write", site.leaf_address);
        finding(&findings(&site.cluster).await, "nats_leaf", "warn", &open);
        let a = site.fills(None).await;
        site.cluster.rhio.wait_for_event("leaf_port_open", SOON).await;
        has_problem(&site.cluster, "leaf-port-open").await;
        let status = String::from_utf8(site.cluster.rhio.cli(&["status"]).await.stdout).unwrap();
        assert!(status.contains("Degraded") && status.contains(&site.leaf_address), "{status}");

        // The later block replaces the earlier one.
        let on_loopback = format!("leafnodes {{ listen: '{}' }}", site.leaf_address);
        expect_nats_outage(&mut site.cluster);
        site.cluster.rhio.allow_event("leaf-unreachable");
        site.cluster.nats.configure(|options| options.config(&on_loopback));
        site.cluster.nats.restart().await;
        health_is(&site.cluster, "Running").await;
        finish(a, site.cluster).await;
    };
    // A server without users accepts any login.
    tokio::join!(run(""), run("rhio:unchecked@"));
}

#[tokio::test]
async fn client_certificates_close_a_leaf_port_only_if_it_verifies_them() {
    let certificates = Certificates::new();
    let [ca, cert, key] = ["ca.pem", "client.pem", "client-key.pem"].map(|name| certificates.file(name));
    for (verify, result) in [(false, "warn"), (true, "ok")] {
        let block = format!("leafnodes {{ port: 7422, {NOT_LOOPBACK}, {} }}", certificates.server_config(verify));
        let mut site = Site::new(NatsOptions::new().config(&certificates.server_config(true)), &block).await;
        let tls = format!("  tls: {{ ca: {ca:?}, cert: {cert:?}, key: {key:?} }}\n");
        site.cluster.rhio.rewrite_config(|config| config.nats_lines.push_str(&tls));
        finding(&findings(&site.cluster).await, "nats_leaf", result, "server");
    }
}

#[tokio::test]
async fn the_guides_leaf_ports_are_closed_and_work() {
    let certificates = Certificates::new();
    let [ca, cert, key] = ["ca.pem", "server.pem", "server-key.pem"].map(|name| certificates.file(name));
    let run = async |mut site: Site, login: Option<ConnectOptions>| {
        finding(&findings(&site.cluster).await, "nats_leaf", "fail", "Authorization Violation");
        set_leaf_endpoint(&mut site.cluster, &format!("nats://rhio-leaf:secret@{}", site.leaf_address));
        finding(&findings(&site.cluster).await, "nats_leaf", "ok", "server");
        let a = site.fills(login).await;
        finish(a, site.cluster).await;
    };
    let plain = Site::new(NatsOptions::new(), &documented_block(0)).await;
    let block = documented_block(1)
        .replace("/etc/nats/tls.crt", cert.to_str().unwrap())
        .replace("/etc/nats/tls.key", key.to_str().unwrap());
    let mut secure = Site::new(NatsOptions::new().config(&certificates.server_config(false)), &block).await;
    secure.cluster.rhio.rewrite_config(|config| config.nats_lines.push_str(&format!("  tls: {{ ca: {ca:?} }}\n")));
    let login = ConnectOptions::new().require_tls(true).add_root_certificates(ca.clone());
    tokio::join!(run(plain, None), run(secure, Some(login)));
}

/// Why a message of the stream LARGE exceeds the standby's `max_payload`.
#[derive(Clone, Copy)]
enum Excess {
    /// It has 200 kB, and the limit is 128 KiB.
    Payload,
    /// It has the default limit of 1 MiB before NATS adds the header that names its source.
    SourceHeader,
}

/// A mirror waits at such a message beside one that goes on, until `raise` is reloaded.
async fn waits_for_max_payload(excess: Excess, nats: NatsOptions, raise: impl FnOnce(NatsOptions) -> NatsOptions) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), standby(nats));
    pair(&mut a, &mut b);
    b.rhio.allow_event("message-too-large");
    let source = a.client().await;
    let (len, sizes) = match excess {
        Excess::Payload => {
            a.create_stream("LARGE", &["large"]).await;
            (200_000, &["200000 bytes", "131072"][..])
        }
        Excess::SourceHeader => {
            a.create_stream("UPSTREAM", &["large"]).await;
            a.create_stream_with("LARGE", &[], json!({"sources": [{"name": "UPSTREAM"}]})).await;
            (1 << 20, &["1048576"][..])
        }
    };
    a.create_stream("S", &["s"]).await;
    send(&source, "large", 0..3).await;
    publish(&a, "large", &[], vec![b'x'; len]).await;
    send(&source, "large", 4..6).await;
    start(&mut a, &mut b).await;

    let entry = waits_with(&b, "message-too-large", "max_payload").await;
    assert!(sizes.iter().chain(&["message 4:"]).all(|part| entry.to_string().contains(part)), "{entry}");
    send(&source, "s", 0..10).await;
    identical(&a, &b, "S").await;
    let mirror = b.client().await;
    eventually!(SOON, "the earlier messages", stored(&mirror, "LARGE").await.is_ok_and(|all| all.len() == 3));
    assert!(!server_log(&b).contains("Leafnode connection closed: Maximum"), "{}", server_log(&b));

    // The connection that all mirrors share is replaced once.
    expect_nats_outage(&mut b);
    b.nats.reload(raise);
    assert_eq!(identical(&a, &b, "LARGE").await.len(), 6);
    send(&source, "s", 10..20).await;
    identical(&a, &b, "S").await;
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_above_the_servers_max_payload_waits_for_a_reload() {
    waits_for_max_payload(Excess::Payload, NatsOptions::new().max_payload(131_072), |nats| nats.max_payload(524_288))
        .await;
}

#[tokio::test]
async fn a_message_that_its_source_header_makes_too_large_waits_for_a_reload() {
    waits_for_max_payload(Excess::SourceHeader, NatsOptions::new(), |nats| nats.max_payload(2 << 20)).await;
}

#[tokio::test]
async fn a_message_above_the_accounts_max_payload_waits_for_a_reload() {
    let limited = |bytes: u64| {
        let users = "users: [{ user: app, password: app }]";
        format!(
            "accounts {{ APP {{ jetstream: enabled, {users}, limits {{ max_payload: {bytes} }} }} }}\nno_auth_user: app"
        )
    };
    // Of two settings with one name, the server takes the later.
    let nats = NatsOptions::new().config(&limited(131_072));
    waits_for_max_payload(Excess::Payload, nats, |nats| nats.config(&limited(524_288))).await;
}
