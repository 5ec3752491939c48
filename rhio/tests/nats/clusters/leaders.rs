//! The leader of a stream changes while messages flow.

use std::time::Duration;

use common::start;
use serde_json::json;
use testkit::Cluster;
use testkit::checker::Witness;

use super::support::{connect, everything_arrives, three};

/// A message each millisecond: several are always under way.
const PER_SECOND: u32 = 1000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_leader_that_steps_down_every_two_seconds_is_not_seen_by_consumers() {
    step_down(None).await;
}

async fn step_down(listened: Option<&'static str>) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    // Nothing could be taken out again.
    connect(&mut a, &mut b, json!({"deny_delete": true})).await;
    let client = b.client().await;
    let other = b.client().await;
    let _listener = match listened {
        Some(subjects) => Some(other.subscribe(subjects).await.expect("it listens")),
        None => None,
    };
    let witness = Witness::of(&client, "S");
    common::expect_outages(&mut a);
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

    /// The server does not say then that nobody has taken a message.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn step_down_with_wildcard_subscriber() {
        step_down(Some(">")).await;
    }
}
