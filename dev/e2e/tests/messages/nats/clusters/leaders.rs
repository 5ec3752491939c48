//! The leader of a stream changes while messages flow.

use std::time::Duration;

use common::{SOON, start};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::checker::Witness;
use testkit::{Cluster, eventually};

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

/// The server to which the subscription's writing connection goes.
async fn writers_server(client: &async_nats::Client) -> Option<String> {
    let inbox = client.new_inbox();
    let mut responses = client.subscribe(inbox.clone()).await.unwrap();
    client.publish_with_reply("$SYS.REQ.ACCOUNT.PING.CONNZ", inbox, "".into()).await.unwrap();
    for _ in 0..3 {
        let response = tokio::time::timeout(SOON, responses.next()).await.ok()??;
        let response: Value = serde_json::from_slice(&response.payload).unwrap();
        let mut connections = response["data"]["connections"].as_array().into_iter().flatten();
        if connections.any(|connection| connection["name"] == "rhio writes S") {
            return response["server"]["name"].as_str().map(str::to_owned);
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_backlog_is_written_at_the_leader_and_survives_its_crash() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    connect(&mut a, &mut b, json!({})).await;
    let client = b.client().await;
    let witness = Witness::of(&client, "S");
    common::expect_elections(&mut a);
    common::expect_stalls(&mut b);
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    publisher.publish(40_000).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the first messages", b.stream_len("S").await > 0);
    let leader = common::admin::info(&b, "S").await["cluster"]["leader"].take();
    assert_eq!(writers_server(&client).await.as_deref(), leader.as_str());

    let leader = b.leader(&client, "S").await.unwrap();
    b.server(leader).kill();
    b.server(leader).restart().await;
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
