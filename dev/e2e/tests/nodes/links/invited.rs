//! `relay.admit_invited`: a relay lists only the hub, and admits the edges that the hub invites.

use tempfile::TempDir;
use testkit::wan::Wan;
use testkit::{Cluster, LogEvent, eventually};

use super::SOON;
use super::relays::{DIRECT, Relay, meet_at};

/// Nodes without UDP. The edge and the stranger have been refused by the relay.
struct Sites {
    hub: Cluster,
    edge: Cluster,
    stranger: Cluster,
    relay: Relay,
    _folder: TempDir,
    _wan: Wan,
}

impl Sites {
    async fn start(settings: &[&'static str]) -> Self {
        let wan = Wan::new(4);
        let folder = TempDir::new().unwrap();
        let cluster = async |name, site| {
            wan.site(site).set_udp(false);
            let mut cluster = Cluster::at(name, wan.site(site)).await;
            cluster.create_stream("S", &["s.>"]).await;
            common::expect_restarts(&mut cluster);
            common::expect_stalls(&mut cluster);
            cluster.rhio.allow_events(["config_empty", "relay_connect_failed", "relay-not-connected"]);
            cluster.rhio.allow_events(["peer_unknown", "peer_rejected_this_node"]);
            cluster
        };
        let (mut hub, mut edge, mut stranger) =
            tokio::join!(cluster("hub", 0), cluster("edge", 1), cluster("other", 3));
        let mut relay = Relay::new(wan.site(2), &[]);
        relay.settings.extend(settings);
        relay.list(&[&hub]);
        relay.rhio.allow_event("relay_node_unlisted");
        meet_at([&mut hub, &mut edge, &mut stranger], &[&relay], folder.path());
        edge.publish("s.>", "S");
        relay.rhio.start().await;
        tokio::join!(hub.start(), edge.start(), stranger.start());
        eventually!(SOON, "refusals", relay.metric("rhio_relay_refused_total{reason=\"unlisted\"}").await >= 4.0);
        Self { hub, edge, stranger, relay, _folder: folder, _wan: wan }
    }

    async fn replicate(&self) {
        self.edge.publisher(&["s.x"]).await.publish(10).await;
        self.edge.check("S", "s.>", &self.hub, "S").await.until_clean(DIRECT).await.assert_clean();
    }

    async fn wait_for_nodes(&self, count: u8) {
        eventually!(SOON, "the relay's nodes", self.relay.metric("rhio_relay_nodes").await == f64::from(count));
    }
}

async fn assert_refused(node: &Cluster, token: &str) {
    let joined = node.rhio.cli(&["join", token, "--name", "inviter"]).await;
    let error = String::from_utf8_lossy(&joined.stderr);
    assert!(!joined.status.success() && error.contains("login denied") && error.contains("admit_invited"), "{error}");
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn an_invited_edge_uses_the_relay_until_it_is_removed() {
    let mut sites = Sites::start(&["admit_invited: true"]).await;
    let token = sites.hub.rhio.cli_ok(&["invite", "--name", "edge"]).await;
    sites.edge.rhio.cli_ok(&["join", &token, "--name", "hub"]).await;
    sites.hub.subscribe("s.>", "S", &sites.edge);
    sites.replicate().await;

    // Neither a used token admits a node, nor one from a node that the relay does not list.
    let second_hand = sites.edge.rhio.cli_ok(&["invite", "--name", "other"]).await;
    for token in [&token, &second_hand] {
        assert_refused(&sites.stranger, token).await;
    }
    sites.wait_for_nodes(2).await;
    assert!(
        !sites
            .relay
            .rhio
            .has_event(LogEvent::code("relay_node_connected").field("node", &sites.stranger.rhio.public_key()))
    );

    // The relay stores nothing.
    sites.relay.rhio.restart().await;
    sites.replicate().await;

    sites.hub.rhio.rewrite_config(|config| config.subscribe.clear());
    let mark = sites.edge.rhio.log_mark();
    sites.hub.rhio.cli_ok(&["peers", "remove", "edge"]).await;
    sites.wait_for_nodes(1).await;
    let refused = LogEvent::code("relay_connect_failed").text("login denied");
    sites.edge.rhio.wait_for_event_after(mark, refused, DIRECT).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_join_is_not_displaced_by_the_nodes_own_login() {
    let mut sites = Sites::start(&["admit_invited: true"]).await;
    for _ in 0..8 {
        let token = sites.hub.rhio.cli_ok(&["invite", "--name", "edge"]).await;
        // A node that has just started retries its login most often.
        sites.edge.rhio.restart().await;
        eventually!(SOON, "readiness", sites.edge.rhio.get("/readyz").await.status == 200);
        sites.edge.rhio.cli_ok(&["join", &token, "--name", "hub"]).await;
        sites.hub.rhio.cli_ok(&["peers", "remove", "edge"]).await;
        sites.edge.rhio.cli_ok(&["peers", "remove", "hub"]).await;
        sites.wait_for_nodes(1).await;
    }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn by_default_an_invite_admits_nobody_to_a_relay() {
    let sites = Sites::start(&[]).await;
    let token = sites.hub.rhio.cli_ok(&["invite", "--name", "edge"]).await;
    assert_refused(&sites.edge, &token).await;
    sites.wait_for_nodes(1).await;
}
