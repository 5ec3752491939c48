//! The leader of a stream changes while messages flow.

use std::time::Duration;

use common::start;
use serde_json::json;
use testkit::Cluster;
use testkit::checker::Witness;

use super::support::{connect, everything_arrives, three};

/// One message per millisecond, so that several are always in flight.
const PER_SECOND: u32 = 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn frequent_step_downs_are_invisible_to_consumers() {
    step_down(None).await;
}

async fn step_down(listened: Option<&'static str>) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    // rhio cannot remove a duplicate from this stream.
    connect(&mut a, &mut b, json!({"deny_delete": true})).await;
    let client = b.client().await;
    let other = b.client().await;
    let _listener = match listened {
        Some(subjects) => Some(other.subscribe(subjects).await.expect("it listens")),
        None => None,
    };
    let witness = Witness::of(&client, "S");
    common::expect_elections(&mut a);
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(PER_SECOND);
    let mut steps = 0;
    for _ in 0..8 {
        // The interval of the test's name.
        tokio::time::sleep(Duration::from_secs(2)).await;
        steps += usize::from(b.step_down(&client, "S").await);
    }
    let publisher = running.stop().await;
    assert!(steps > 4, "{steps} of 8 leaders stepped down");
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

mod release {
    use super::*;

    /// With a wildcard subscriber, the server sends no "no responders" status.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn step_down_with_wildcard_subscriber() {
        step_down(Some(">")).await;
    }
}
