//! `deduplicate` into full queues with three replicas. NATS 2.10 and 2.11 remember the ids of rejected messages;
//! `scripts/nats-matrix` runs these there.

use common::queues::{fill, work};
use common::{SOON, expect_elections, finish, publish, start, update_stream, wait_for_commits, waits_with};
use serde_json::json;
use testkit::{Cluster, NatsProxy, PublishFault, Subscribe, eventually, link};

use super::support::three;

async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    link(&mut a, &mut b);
    expect_elections(&mut a);
    b.rhio.allow_events([
        "stream-full-bytes",
        "stream-full-messages",
        "stream-full-per-subject",
        "stream-remembers-id",
    ]);
    (a, b)
}

/// Replicates the stream `name` into a queue with this limit.
async fn replicate(a: &mut Cluster, b: &mut Cluster, name: &str, limit: &str, max: u32) {
    let mut settings = json!({"retention": "workqueue", "num_replicas": 3, "discard": "new", limit: max});
    settings["discard_new_per_subject"] = (limit == "max_msgs_per_subject").into();
    a.create_stream(name, &[name]).await;
    b.create_stream_with(name, &[name], settings).await;
    a.publish(name, name);
    b.rhio.config.subscribe.push(Subscribe::new(name, name, a.rhio.public_key()).deduplicate());
}

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_deduplicated_queue_drains_after_it_was_full() {
    let queues = [
        ("MESSAGES", "max_msgs", 20, "stream-full-messages"),
        ("BYTES", "max_bytes", 6000, "stream-full-bytes"),
        ("SUBJECT", "max_msgs_per_subject", 20, "stream-full-per-subject"),
    ];
    let (mut a, mut b) = sites().await;
    let mut jobs = Vec::new();
    for (name, limit, max, _) in queues {
        replicate(&mut a, &mut b, name, limit, max).await;
        jobs = fill(&a, name, 0..30).await;
    }
    start(&mut a, &mut b).await;
    for (_, limit, _, code) in queues {
        waits_with(&b, code, limit).await;
    }
    for (name, ..) in queues {
        assert_eq!(work(&b, name, 30).await, jobs, "{name}");
    }
    assert!(!b.rhio.has_event("stream-without-leader"));
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_job_that_loses_the_last_slot_to_another_writer_arrives() {
    let (mut a, mut b) = sites().await;
    replicate(&mut a, &mut b, "Q", "max_msgs", 2).await;
    let proxy = NatsProxy::to(b.nats.port()).await;
    b.rhio.config.nats_endpoint = proxy.address();
    start(&mut a, &mut b).await;
    publish(&a, "Q", &[], "first").await;
    wait_for_commits(&b, 1).await;
    proxy.on_publish("displaced".into(), PublishFault::Hold);
    publish(&a, "Q", &[], "displaced").await;
    eventually!(SOON, "the write to be held", !proxy.is_armed());
    publish(&b, "Q", &[], "local").await;
    proxy.release();
    b.rhio.wait_for_event("stream-full-messages", SOON).await;
    assert_eq!(work(&b, "Q", 2).await[..2], ["first", "local"]);

    let remembers_ids = !b.client().await.is_server_compatible(2, 12, 0);
    let checked = String::from_utf8(b.rhio.cli(&["check"]).await.stdout).unwrap();
    assert_eq!(checked.contains("replication pauses for up to"), remembers_ids, "{checked}");
    if remembers_ids {
        waits_with(&b, "stream-remembers-id", "NATS 2.12").await;
        update_stream(&b, "Q", json!({"duplicate_window": 1_000_000_000})).await;
    }
    wait_for_commits(&b, 2).await;
    assert_eq!(common::admin::info(&b, "Q").await["state"]["last_seq"], 3);
    assert!(!b.rhio.has_event("stream-without-leader"));
    finish(a, b).await;
}
