//! A silent name server, and names whose first addresses are dead.

use tempfile::TempDir;
use testkit::wan::Wan;
use testkit::{Cluster, Rhio, S3Section, Tinyproxy, WeedServer, eventually};

use super::proxies::expect_finding;
use super::relays::{Relay, apart, meet_at, peer_path, set_network};
use super::{SOON, pair};

/// No site has these addresses, so the router drops their packets.
const DEAD_V4: &str = "198.18.0.200";
const DEAD_V6: &str = "2001:2::dead";

/// Each lookup waits 5 s for a silent server, and is then answered.
fn resolve_slowly(rhio: &Rhio, hosts: &str) {
    rhio.set_etc_file("resolv.conf", &format!("nameserver {DEAD_V4}\noptions timeout:5 attempts:1\n"));
    rhio.set_etc_file("nsswitch.conf", "hosts: dns files\n");
    rhio.set_etc_file("hosts", hosts);
}

fn resolve_to_dead_addresses_first(rhio: &Rhio, hosts: &str) {
    let names: Vec<_> = hosts.lines().flat_map(|line| line.split(' ').skip(1)).collect();
    let names = names.join(" ");
    rhio.set_etc_file("nsswitch.conf", "hosts: files\n");
    rhio.set_etc_file("host.conf", "multi on\n");
    rhio.set_etc_file("hosts", &format!("{DEAD_V6} {names}\n{DEAD_V4} {names}\n{hosts}"));
}

/// Replicates with a name for everything: NATS, S3, the relay, and the proxy of `b`. Then runs `then` with `a`.
async fn replicate_by_name(resolve: fn(&Rhio, &str), then: impl AsyncFnOnce(&Cluster)) {
    let wan = Wan::new(4);
    let folder = TempDir::new().unwrap();
    let ((mut a, mut b), s3) = tokio::join!(apart(&wan, folder.path()), WeedServer::start());
    wan.cut(0, 1, true);
    wan.cut(1, 2, true);
    let mut relay = Relay::named("relay.test", wan.site(2), &[&a, &b]);
    meet_at([&mut a, &mut b], &[&relay], folder.path());
    let relay_host = format!("{} relay.test\n", wan.site(2).address());
    let proxy = Tinyproxy::start_at(wan.site(3), &relay_host, "").await;
    set_network(&mut b, &format!("proxy: 'http://proxy.test:{}'", proxy.address().port()));

    let s3_port = s3.endpoint().rsplit(':').next().unwrap().parse().unwrap();
    wan.site(1).open_window(s3_port).unwrap();
    b.rhio.config.s3 = Some(S3Section::at(format!("http://s3.test:{s3_port}")));
    b.weed = Some(s3);
    b.create_bucket("files").await;
    let hosts = format!("{relay_host}{} proxy.test\n127.0.0.1 nats.test s3.test\n", wan.site(3).address());
    for (site, cluster) in [&mut a, &mut b].into_iter().enumerate() {
        wan.site(site).add_v6();
        resolve(&cluster.rhio, &hosts);
        cluster.rhio.config.nats_endpoint = format!("nats.test:{}", cluster.nats.port());
        common::expect_restarts(cluster);
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_event("relay-not-connected");
    }

    std::fs::write(folder.path().join("a/files/object"), "content").unwrap();
    a.publisher(&["s.x"]).await.publish(100).await;
    relay.rhio.start().await;
    common::start(&mut a, &mut b).await;
    a.check("S", "s.>", &b, "S").await.until_clean(2 * SOON).await.assert_clean();
    common::buckets::wait_for_object(&b, "files", "object", b"content").await;
    assert_eq!(peer_path(&b).await.0, "relayed");
    tokio::join!(a.rhio.cli_ok(&["check"]), b.rhio.cli_ok(&["check"]), then(&a));
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn nodes_connect_despite_a_silent_name_server_and_check_names_it() {
    replicate_by_name(resolve_slowly, async |a| expect_finding(&a.rhio, "dns", "warn", "resolv.conf").await).await;
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn nodes_connect_despite_dead_first_addresses() {
    replicate_by_name(resolve_to_dead_addresses_first, async |a| expect_finding(&a.rhio, "relay", "ok", "").await)
        .await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_node_with_a_dead_relay_dials_its_peer_by_name() {
    for resolve in [resolve_slowly, resolve_to_dead_addresses_first] {
        let wan = Wan::new(2);
        let (mut a, mut b) = pair(&wan).await;
        wan.site(1).add_v6();
        resolve(&b.rhio, &format!("{} a.test\n", wan.site(0).address()));
        b.rhio.config.nodes[0].endpoints = vec![format!("a.test:{}", a.rhio.port())];
        b.rhio.config.extra = format!("network: {{ relays: ['https://{DEAD_V4}'] }}");
        b.rhio.allow_events(["relay_connect_failed", "relay-not-connected"]);
        common::publish(&a, "s.x", &[], "one").await;
        common::start(&mut a, &mut b).await;
        eventually!(SOON, "the message", b.stream_len("S").await == 1);
        common::finish(a, b).await;
    }
}
