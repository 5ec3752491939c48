//! Recreated streams, work queues and interest streams, with crashes in between.

use std::collections::HashSet;
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, pull};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::json;
use testkit::{Cluster, eventually, link};
use tokio::sync::watch;

use crate::crash::support::{SETTLED, assert_no_fork, expect_crashes, goes_on, settle_commits};
use common::{delete_stream, die_before_the_commit, publish, records, replicating_pair, update_stream};

/// Which node is down while the source stream is recreated.
#[derive(Clone, Copy, Debug)]
enum Down {
    Neither,
    Publisher,
    Subscriber,
    Both,
}

async fn source_is_created_again(down: Down) {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    let mut publisher = a.publisher(&["s.a"]).await;
    tokio::join!(a.start(), b.start());
    publisher.publish(60).await;
    settle_commits(&a, &b).await;
    if matches!(down, Down::Publisher | Down::Both) {
        a.rhio.kill();
    }
    if matches!(down, Down::Subscriber | Down::Both) {
        b.rhio.kill();
    }
    delete_stream(&a, "S").await;
    a.create_stream("S", &["s.>"]).await;
    // More messages than before, so that the new stream's sequence passes the old one's.
    publisher.publish(500).await;
    for cluster in [&mut a, &mut b] {
        if !cluster.rhio.is_running() {
            cluster.start().await;
        }
    }
    publisher.publish(20).await;
    let check = a.check("S", "s.>", &b, "S").await;
    let _ = check.until_clean_against(&publisher.acknowledged, SETTLED).await;
    // Another crash, after which only the commits show the position.
    b.rhio.kill();
    a.rhio.kill();
    a.start().await;
    b.start().await;
    publisher.publish(20).await;
    let _ = check.until_clean_against(&publisher.acknowledged, SETTLED).await;
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_source_is_a_new_stream() {
    join_all([Down::Neither, Down::Publisher, Down::Subscriber, Down::Both].map(source_is_created_again)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destination_recreated_under_load_is_refilled() {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    let running = a.publisher(&["s.a"]).await.run(300);
    tokio::join!(a.start(), b.start());
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SETTLED, "messages to flow", check.now().await.is_ok_and(|report| report.arrived > 50));
    delete_stream(&b, "S").await;
    b.create_stream("S", &["s.>"]).await;
    eventually!(SETTLED, "messages to flow again", check.now().await.is_ok_and(|report| report.arrived > 50));
    running.stop().await;
    eventually!(SETTLED, "the new stream to hold everything", {
        match check.now().await {
            Ok(report) if report.is_clean() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// A stream that drops what is acknowledged, with crashes on both sides.
async fn queue(retention: &str, victim: &str, point: &str) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    expect_crashes([&mut a, &mut b]);
    a.create_stream_with("S", &["s.>"], json!({ "retention": retention })).await;
    b.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    for rhio in [&mut a.rhio, &mut b.rhio] {
        rhio.set_env("RHIO_TEST_ACK_WAIT_SECONDS", "2");
    }
    let cluster = if victim == "a" { &mut a } else { &mut b };
    cluster.rhio.set_env("RHIO_FAILPOINTS", point);
    let mut publisher = a.publisher(&["s.a"]).await;
    if retention == "interest" {
        // The stream has no interest until the publisher's consumer exists.
        a.rhio.spawn().expect("it starts");
        let stream = common::stream(&a, "S").await;
        eventually!(SETTLED, "the consumer", stream.get_info().await.is_ok_and(|info| info.state.consumer_count > 0));
    } else {
        publisher.publish(100).await;
        a.rhio.spawn().expect("it starts");
    }
    b.rhio.spawn().expect("it starts");
    let running = publisher.run(200);
    let cluster = if victim == "a" { &mut a } else { &mut b };
    let died = cluster.rhio.wait_exit(Duration::from_secs(30)).await;
    assert!(died.is_some(), "it passes {point}");
    cluster.rhio.remove_env("RHIO_FAILPOINTS");
    cluster.start().await;
    goes_on(&b).await;
    let publisher = running.stop().await;
    let check = a.check("S", "s.>", &b, "S").await;
    let _ = check.until_clean_against(&publisher.acknowledged, SETTLED).await;
    eventually!(SETTLED, "the queue to be empty", {
        let left = a.stream_len("S").await;
        if left == 0 { Ok(()) } else { Err(format!("{left} are left")) }
    });
    check.against(&publisher.acknowledged).await.expect("the stream is there").assert_clean();
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_work_queue_drains_despite_crashes() {
    join_all([
        queue("workqueue", "a", "operation-stored:2"),
        queue("workqueue", "a", "queue-acknowledged:5"),
        queue("workqueue", "b", "records-acknowledged:2"),
        queue("workqueue", "b", "commit-stored:2"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interest_stream_drains_despite_crashes() {
    join_all([
        queue("interest", "a", "operation-stored:3"),
        queue("interest", "a", "queue-acknowledged:5"),
        queue("interest", "b", "commit-sent:2"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bounded_destination_gets_no_duplicates_after_a_crash() {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    update_stream(&b, "S", json!({"max_msgs": 100})).await;
    a.publisher(&["s.a"]).await.publish(1000).await;
    die_before_the_commit(&mut a, &mut b, 1000).await;
    b.start().await;
    publish(&a, "s.a", &[], "behind").await;
    eventually!(SETTLED, "the last one to arrive", {
        records(&b, "S").await.last().is_some_and(|last| last.payload == "behind")
    });
    let last = common::stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(last, 1001, "each was stored once");
}

/// No subscriber has stored the messages durably, so none may leave the queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_work_queue_keeps_what_no_subscriber_has_durably() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    expect_crashes([&mut a, &mut b]);
    a.create_stream_with("S", &["s.>"], json!({ "retention": "workqueue" })).await;
    b.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(100).await;
    a.start().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "records-acknowledged:1");
    b.rhio.spawn().expect("it starts");
    b.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
    assert!(b.stream_len("S").await > 0, "records were written");
    // Leave time for a premature ack.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(a.stream_len("S").await, 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destination_queue_gets_each_message_once_across_crashes() {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    delete_stream(&b, "S").await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(60).await;
    a.start().await;
    for point in ["record-published:25", "records-acknowledged:1"] {
        b.rhio.set_env("RHIO_FAILPOINTS", point);
        b.rhio.spawn().expect("the subscriber starts");
        let status = b.rhio.wait_exit(SETTLED).await;
        assert!(status.is_some(), "the subscriber did not die at {point}");
        publisher.publish(20).await;
    }
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    // Any duplicate would arrive before this last message.
    publisher.publish(1).await;
    // A work queue cannot be read without consuming it, so it is emptied by hand.
    let stream = eventually!(
        SETTLED,
        "everything to arrive",
        async {
            let context = async_nats::jetstream::new(b.client().await);
            let mut stream = context.get_stream("S").await.ok()?;
            let messages = stream.info().await.ok()?.state.messages;
            (messages >= 101).then_some(stream)
        }
        .await
    );
    let last = stream.get_info().await.unwrap().state.last_sequence;
    let mut bodies = Vec::new();
    for sequence in 1..=last {
        bodies.extend(stream.get_raw_message(sequence).await.ok().map(|message| message.payload));
    }
    let expected: Vec<_> = publisher.acknowledged.iter().map(|record| record.payload.clone()).collect();
    assert_eq!(bodies, expected);
}

/// A worker that consumes stream S continuously. Returns the payloads that it has received.
async fn work(cluster: &Cluster) -> watch::Receiver<HashSet<Bytes>> {
    let config = pull::Config {
        durable_name: Some("worker".into()),
        ack_policy: AckPolicy::Explicit,
        ..pull::Config::default()
    };
    let worker = common::stream(cluster, "S").await.create_consumer(config).await.expect("a consumer");
    let mut messages = worker.messages().await.expect("messages");
    let (taken, seen) = watch::channel(HashSet::new());
    tokio::spawn(async move {
        while let Some(Ok(message)) = messages.next().await {
            let _ = message.ack().await;
            taken.send_modify(|taken| {
                taken.insert(message.payload.clone());
            });
        }
    });
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destination_queue_gets_each_message_once_across_restarts() {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    delete_stream(&b, "S").await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    let taken = work(&b).await;
    tokio::join!(a.start(), b.start());
    let running = a.publisher(&["s.a"]).await.run(1000);
    for is_author in [true, true, true, true, false, false] {
        let before = taken.borrow().len();
        eventually!(SETTLED, "messages to flow", taken.borrow().len() > before + 100);
        let cluster = if is_author { &mut a } else { &mut b };
        cluster.rhio.restart().await;
    }
    let sent = running.stop().await.acknowledged.len();
    eventually!(SETTLED, "all of them to be taken", taken.borrow().len() == sent);
    let numbers = common::stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(numbers, sent as u64, "what is written twice gets two numbers");
}
