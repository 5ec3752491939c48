//! `network.metered`, set only at the edge.

use std::time::{Duration, Instant};

use common::buckets::{put, wait_for_object};
use testkit::wan::{Line, Nat, Wan};
use testkit::{Cluster, eventually};

use super::{SOON, pair_with_buckets};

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
    let sent = || wan.carried(0, 1).sent_bytes + wan.carried(1, 0).sent_bytes;
    let (before, started) = (sent(), Instant::now());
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

mod release {
    use super::*;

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
