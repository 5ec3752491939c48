//! `network.metered`, set only at the edge.

use std::time::{Duration, Instant};

use common::buckets::{put, wait_for_object};
use serde_json::Value;
use testkit::wan::{Line, Nat, Wan};
use testkit::{Cluster, eventually};

use super::{SOON, pair, pair_with_buckets};

/// A hub at site 0 with a stream and a bucket for the edge, which has a stream for the hub. Each can dial the other.
async fn hub_and_edge(wan: &Wan) -> (Cluster, Cluster) {
    let (mut hub, mut edge) = pair_with_buckets(wan).await;
    wan.set_all(Line::new(30, 10_000_000));
    hub.rhio.rewrite_config(|config| config.nodes.clear());
    edge.rhio.rewrite_config(|config| {
        config.nodes.clear();
        config.extra = "network: { metered: true }".to_owned();
    });
    testkit::link(&mut hub, &mut edge);
    tokio::join!(hub.create_stream("UP", &["up.>"]), edge.create_stream("UP", &["up.>"]));
    edge.publish("up.>", "UP");
    hub.subscribe("up.>", "UP", &edge);
    (hub, edge)
}

async fn wait_until_metered(cluster: &Cluster) {
    eventually!(SOON, "a metered connection", cluster.rhio.get("/api/v1/peers").await.json()[0]["metered"] == true);
}

/// Replicates a message in each direction and an object, first towards the edge.
async fn exchange(hub: &Cluster, edge: &Cluster, text: &'static str, within: Duration) {
    common::publish(hub, "s.x", &[], text).await;
    hub.check("S", "s.>", edge, "S").await.until_clean(within).await.assert_clean();
    common::publish(edge, "up.x", &[], text).await;
    edge.check("UP", "up.>", hub, "UP").await.until_clean(within).await.assert_clean();
    put(hub, "out", text, text).await;
    wait_for_object(edge, "inbox", text, text.as_bytes()).await;
}

/// The IP bytes per second in both directions, whether or not they arrive.
async fn measure(wan: &Wan, period: Duration) -> f64 {
    rate_of(|| wan.carried(0, 1).sent_bytes + wan.carried(1, 0).sent_bytes, period).await
}

/// How fast a count of bytes grows, per second.
pub async fn rate_of(sent: impl Fn() -> u64, period: Duration) -> f64 {
    let before = sent();
    let started = Instant::now();
    let mut last = before;
    while started.elapsed() < period {
        // Elapsed time is the subject.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = sent();
        if now > last {
            println!("{:>4} s: {} bytes", started.elapsed().as_secs(), now - last);
        }
        last = now;
    }
    (last - before) as f64 / started.elapsed().as_secs_f64()
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_hub_that_dials_learns_that_the_edge_is_metered() {
    let wan = Wan::new(2);
    let (mut hub, mut edge) = hub_and_edge(&wan).await;
    edge.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    common::start(&mut hub, &mut edge).await;
    exchange(&hub, &edge, "first", SOON).await;
    tokio::join!(wait_until_metered(&hub), wait_until_metered(&edge));
    exchange(&hub, &edge, "second", SOON).await;
    common::finish(hub, edge).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_connection_migrates_when_the_edge_gets_a_new_address() {
    let wan = Wan::new(2);
    let (mut hub, mut edge) = hub_and_edge(&wan).await;
    hub.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    common::start(&mut hub, &mut edge).await;
    exchange(&hub, &edge, "first", SOON).await;
    let connects = common::counted(&edge, "rhio_peer_connects_total").await;
    wan.site(1).move_away();
    exchange(&hub, &edge, "second", SOON).await;

    // In the middle of a transfer, in each direction.
    for (from, to, stream, subject) in [(&edge, &hub, "UP", "up.x"), (&hub, &edge, "S", "s.x")] {
        let running = from.publisher(&[subject]).await.run(200);
        eventually!(SOON, "the transfer to run", to.stream_len(stream).await > 100);
        wan.site(1).move_away();
        let published = from.stream_len(stream).await;
        eventually!(SOON, "the transfer to go on", to.stream_len(stream).await > published + 50);
        running.stop().await;
    }
    exchange(&hub, &edge, "third", SOON).await;
    assert_eq!(common::counted(&edge, "rhio_peer_connects_total").await, connects);
    common::finish(hub, edge).await;
}

/// An edge at site 0 that only publishes, and knows its hub by name. Only the edge can dial.
async fn publishing_edge_and_hub(wan: &Wan) -> (Cluster, Cluster) {
    let (mut edge, mut hub) = pair(wan).await;
    let key = hub.rhio.public_key();
    let endpoint = hub.rhio.endpoint();
    edge.rhio.rewrite_config(|config| {
        config.nodes.clear();
        config.extra = format!(
            "network: {{ metered: true }}\nnodes: [{{ name: hub, public_key: '{key}', endpoints: ['{endpoint}'] }}]"
        );
    });
    hub.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    common::start(&mut hub, &mut edge).await;
    tokio::join!(wait_until_metered(&hub), wait_until_metered(&edge));
    (edge, hub)
}

async fn peer(cluster: &Cluster) -> Value {
    cluster.rhio.get("/api/v1/peers").await.json()[0].clone()
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_publishing_edge_shows_that_it_is_dialling() {
    let wan = Wan::new(2);
    let (edge, mut hub) = publishing_edge_and_hub(&wan).await;
    assert_eq!(peer(&edge).await["dialling"], false);
    hub.rhio.terminate().await;
    eventually!(SOON, "the edge to dial", peer(&edge).await["dialling"] == true);
    eventually!(SOON, "the last error in the status", {
        let peer = peer(&edge).await;
        let status = edge.rhio.cli_ok(&["status"]).await;
        let has_error = peer["last_error"].as_str().is_some_and(|error| status.contains(error));
        if has_error && status.contains("dialling") { Ok(()) } else { Err(status) }
    });
    let check = String::from_utf8(edge.rhio.cli(&["check"]).await.stdout).unwrap();
    assert!(check.lines().any(|line| line.starts_with("warn") && line.contains("keeps dialling")), "{check}");
    assert_eq!(edge.rhio.get("/health").await.json()["status"], "Running");
    assert!(!edge.rhio.has_event("peer_connect_failed"));
    hub.start().await;
    common::finish(edge, hub).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn both_nodes_detect_a_dead_link_and_a_publishing_edge_warns() {
        let wan = Wan::new(2);
        let (edge, mut hub) = publishing_edge_and_hub(&wan).await;
        common::expect_restarts(&mut hub);
        // A metered connection outlives its link by over a minute.
        common::expect_stalls(&mut hub);
        wan.cut(0, 1, true);
        // The documented times, plus 5 s for a slow machine.
        let detect = async |cluster: &Cluster, seconds: u64| {
            eventually!(Duration::from_secs(seconds + 5), "a dead link", peer(cluster).await["connected"] == false);
        };
        tokio::join!(detect(&edge, 70), detect(&hub, 90));
        let line = edge.rhio.wait_for_event("peer_connect_failed", 3 * SOON).await;
        assert!(line.error().contains("timed out"), "{line:?}");
        common::finish(edge, hub).await;
    }

    #[tokio::test]
    #[ignore = "waits for timeouts: make test-release"]
    async fn an_edge_with_a_new_address_replaces_the_connection_that_the_hub_dialled() {
        let wan = Wan::new(2);
        let (mut hub, mut edge) = hub_and_edge(&wan).await;
        edge.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
        common::start(&mut hub, &mut edge).await;
        tokio::join!(wait_until_metered(&hub), wait_until_metered(&edge));
        edge.rhio.rewrite_config(|config| config.nodes[0] = hub.rhio.as_node());
        edge.rhio.reload();
        eventually!(SOON, "the hub's address", peer(&edge).await["addresses"][0].is_string());
        exchange(&hub, &edge, "first", SOON).await;
        assert_eq!(peer(&edge).await["direction"], "in");
        wan.site(1).move_away();
        // Less than the idle timeout.
        exchange(&hub, &edge, "second", SOON).await;
        assert_eq!(peer(&edge).await["direction"], "out");
        common::finish(hub, edge).await;
    }

    /// Covers the replacement of a redundant connection, and delayed acknowledgements and receipts.
    const SETTLE: Duration = Duration::from_secs(35);

    async fn idle_link(has_nat: bool) {
        let wan = Wan::new(2);
        let (mut hub, mut edge) = hub_and_edge(&wan).await;
        if has_nat {
            wan.site(1).set_nat(Some(Nat::Steady));
            wan.site(1).set_nat_timeout(Duration::from_secs(30));
        }
        common::start(&mut hub, &mut edge).await;
        exchange(&hub, &edge, "first", SOON).await;
        measure(&wan, SETTLE).await;
        let connects = common::counted(&edge, "rhio_peer_connects_total").await;
        let rate = measure(&wan, Duration::from_secs(125)).await;
        println!("idle: {rate:.1} bytes per second");
        assert!(rate < 19.0, "{rate} bytes per second exceed 50 MB a month");
        exchange(&hub, &edge, "second", SOON).await;
        assert_eq!(common::counted(&edge, "rhio_peer_connects_total").await, connects);
        common::finish(hub, edge).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn an_idle_link_stays_within_its_budget() {
        idle_link(false).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn an_idle_link_keeps_its_nat_mapping() {
        idle_link(true).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn a_silent_peer_stays_within_its_budget_and_is_found_again() {
        let wan = Wan::new(2);
        let (mut hub, mut edge) = hub_and_edge(&wan).await;
        common::start(&mut hub, &mut edge).await;
        exchange(&hub, &edge, "first", SOON).await;
        measure(&wan, Duration::from_secs(10)).await;
        wan.cut(0, 1, true);
        // The idle timeout, one dial, and the two minutes in which probes are more frequent.
        measure(&wan, Duration::from_secs(190)).await;
        let rate = measure(&wan, Duration::from_secs(90)).await;
        println!("silent: {rate:.1} bytes per second");
        assert!(rate < 7.7, "{rate} bytes per second exceed 20 MB a month");
        wan.cut(0, 1, false);
        exchange(&hub, &edge, "second", 3 * SOON).await;
        common::finish(hub, edge).await;
    }

    #[tokio::test]
    #[ignore = "takes minutes: make test-release"]
    async fn an_ordinary_peer_is_dialled_rarely_after_five_minutes() {
        let wan = Wan::new(2);
        let (mut hub, mut edge) = hub_and_edge(&wan).await;
        edge.rhio.rewrite_config(|config| config.extra.clear());
        common::start(&mut hub, &mut edge).await;
        exchange(&hub, &edge, "first", SOON).await;
        wan.cut(0, 1, true);
        // Elapsed time is the subject.
        tokio::time::sleep(Duration::from_secs(330)).await;
        let rate = measure(&wan, Duration::from_secs(45)).await;
        println!("silent: {rate:.1} bytes per second");
        assert!(rate < 115.0, "{rate} bytes per second exceed 0.3 GB a month");
        wan.cut(0, 1, false);
        exchange(&hub, &edge, "second", SOON).await;
        common::finish(hub, edge).await;
    }
}
