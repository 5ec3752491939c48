//! A queue's message is acknowledged only after a subscriber has stored that very message.
//!
//! `RHIO_CRASH_SECONDS` sets the length of the load, `RHIO_CRASH_SEED` repeats the random choices.

use std::time::{Duration, Instant};

use common::admin::api;
use common::dice::{Dice, number};
use common::{SOON, publish, start, stream, texts, wait_for_records};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::json;
use testkit::checker::Publisher;
use testkit::{Cluster, Gate, LogEvent, NatsOptions, NatsServer, eventually, link};

use crate::crash::support::{SETTLED, assert_no_fork, expect_crashes};

/// Two clusters, and an idle leaf node at the first. A server with leaf nodes keeps delivering to a pull request for two
/// seconds after its subscriber has gone, so deliveries are lost at each restart of the publisher.
async fn queue_with_leaf(retention: &str) -> (Cluster, Cluster, NatsServer) {
    let hub = NatsOptions::new().domain("hub").leaf_listener();
    let (mut a, mut b) = tokio::join!(Cluster::with("a", hub, |rhio| rhio), Cluster::new("b"));
    let leaf = NatsServer::start(NatsOptions::new().domain("leaf").leaf_remote(&a.nats.leaf_url())).await;
    a.create_stream_with("S", &["s.>"], json!({ "retention": retention })).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    (a, b, leaf)
}

/// Waits until rhio has its consumer on the queue, and returns the consumer's name.
async fn consumer(a: &Cluster) -> String {
    let queue = stream(a, "S").await;
    eventually!(SOON, "rhio's consumer", queue.consumer_names().try_next().await.expect("names"))
}

/// Asserts that the subscriber has every message once and in order, that the queue is empty, and that no loss was reported.
async fn assert_drained(a: &Cluster, b: &Cluster, publisher: &Publisher) {
    assert!(publisher.uncertain.is_empty(), "the queue took everything");
    eventually!(SETTLED, "the queue to be empty", {
        let left = a.stream_len("S").await;
        if left == 0 {
            Ok(())
        } else {
            let consumers = api(&a.client().await, "CONSUMER.LIST.S", json!({})).await;
            let (arrived, sent) = (b.stream_len("S").await, publisher.acknowledged.len());
            Err(format!("{left} are left, {arrived} of {sent} have arrived; consumers: {}", consumers["consumers"]))
        }
    });
    let report = a.check("S", "s.>", b, "S").await.against(&publisher.acknowledged).await.expect("the stream is there");
    println!("{report}");
    report.assert_clean();
    for (cluster, list) in [(a, "publications"), (b, "subscriptions")] {
        let entry = cluster.rhio.get(&format!("/api/v1/{list}")).await.json()[0].clone();
        assert_eq!(entry["losses"]["at_most"], 0, "{entry}");
    }
    assert_no_fork(&[a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_work_queue_beside_a_leaf_node_loses_nothing() {
    let (mut a, mut b, _leaf) = queue_with_leaf("workqueue").await;
    start(&mut a, &mut b).await;
    let mut publisher = a.publisher(&["s.a"]).await;
    let end = Instant::now() + Duration::from_secs(number("RHIO_CRASH_SECONDS").unwrap_or(4));
    while Instant::now() < end {
        publisher.publish(1).await;
    }
    assert_drained(&a, &b, &publisher).await;
    common::finish(a, b).await;
}

/// Takes deliveries from rhio's consumer. Some it rejects in random order, so that they are redelivered out of order; the others
/// it drops.
async fn divert_deliveries(a: &Cluster, consumer: &str, dice: &mut Dice) {
    let client = a.client().await;
    let inbox = client.new_inbox();
    let deliveries = client.subscribe(inbox.clone()).await.expect("it subscribes");
    let request = json!({ "batch": 40, "expires": 100_000_000 }).to_string();
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.S.{consumer}");
    client.publish_with_reply(next, inbox, request.into()).await.expect("it is sent");
    let taken = deliveries.take(40).take_until(tokio::time::sleep(Duration::from_millis(200)));
    let mut acks: Vec<_> = taken.filter_map(async |message| message.reply).collect().await;
    for _ in 0..dice.draw(acks.len() as u64 + 1) {
        let ack = acks.swap_remove(dice.draw(acks.len() as u64) as usize);
        client.publish(ack, "-NAK".into()).await.expect("it is sent");
    }
    client.flush().await.expect("the server has it");
}

async fn survives_random_faults(retention: &str) {
    let seconds = number("RHIO_CRASH_SECONDS").unwrap_or(8);
    let seed = number("RHIO_CRASH_SEED").unwrap_or_else(common::dice::fresh);
    println!("RHIO_CRASH_SEED={seed} RHIO_CRASH_SECONDS={seconds}");
    let mut dice = Dice(seed);
    let (mut a, mut b, _leaf) = queue_with_leaf(retention).await;
    let gate = Gate::with_jitter(a.nats.port(), Duration::from_millis(40)).await;
    a.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", gate.port()));
    expect_crashes([&mut a, &mut b]);
    start(&mut a, &mut b).await;
    let consumer = consumer(&a).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(400);
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        // Paces the faults.
        tokio::time::sleep(dice.millis(50, 900)).await;
        match dice.draw(4) {
            0 => {
                a.rhio.kill();
                a.start().await;
            }
            1 => a.rhio.restart().await,
            _ => divert_deliveries(&a, &consumer, &mut dice).await,
        }
    }
    assert_drained(&a, &b, &running.stop().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_work_queue_survives_random_restarts_delayed_replies_and_reordered_redeliveries() {
    survives_random_faults("workqueue").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interest_stream_survives_random_restarts_delayed_replies_and_reordered_redeliveries() {
    survives_random_faults("interest").await;
}

/// The deliveries show no gap, and the consumer would redeliver only after a minute.
#[tokio::test]
async fn a_queue_drains_before_the_ack_wait_although_acknowledgements_were_lost() {
    let (mut a, mut b, _leaf) = queue_with_leaf("interest").await;
    let gate = Gate::to(a.nats.port()).await;
    a.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", gate.port()));
    gate.drop_acks(true);
    start(&mut a, &mut b).await;
    let name = consumer(&a).await;
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(7).await;
    let queue = stream(&a, "S").await;
    eventually!(SOON, "a redelivery", queue.consumer_info(&name).await.expect("its state").num_redelivered > 0);
    assert_eq!(a.stream_len("S").await, 7);
    gate.drop_acks(false);
    assert_drained(&a, &b, &publisher).await;
}

/// No later delivery reveals the gap, and the consumer would redeliver only after a minute.
#[tokio::test]
async fn the_last_messages_arrive_although_their_deliveries_went_to_a_dead_process() {
    let (mut a, mut b, _leaf) = queue_with_leaf("workqueue").await;
    let client = a.client().await;
    let _elsewhere = client.subscribe("elsewhere").await.expect("it subscribes");
    expect_crashes([&mut a, &mut b]);
    a.start().await;
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.S.{}", consumer(&a).await);
    a.rhio.terminate().await;
    // Ahead of the next process's request, as that of a killed one is.
    client.publish_with_reply(next, "elsewhere", "5".into()).await.expect("it is sent");
    client.flush().await.expect("the server has it");
    let mark = a.rhio.log_mark();
    start(&mut a, &mut b).await;
    a.rhio
        .wait_for_event_after(mark, LogEvent::code("replication_active").has("publication").field("stream", "S"), SOON)
        .await;
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(1).await;
    assert_drained(&a, &b, &publisher).await;
}

/// The log passes over an unsigned message while signatures are required. Once they are not, its redelivery is admitted, but
/// no subscriber has it.
#[tokio::test]
async fn a_message_that_the_log_passed_over_stays_in_the_queue_and_is_reported() {
    let (mut a, mut b, _leaf) = queue_with_leaf("workqueue").await;
    expect_crashes([&mut a, &mut b]);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events([
            LogEvent::code("message-not-replicable"),
            LogEvent::code("messages-lost").text("not replicable"),
        ]);
    }
    a.rhio.allow_event("queue-stranded");
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "signatures": "require"}]"#);
    publish(&a, "s.x", &[], "unsigned").await;
    let folder = tempfile::tempdir().unwrap();
    let key = rhio_client::key(folder.path().join("key.txt")).unwrap();
    let nats = rhio_client::nats(&a.nats.endpoint()).unwrap();
    let app = rhio_client::Publisher::connect(nats, &key, None).await.unwrap();
    app.publish(rhio_client::Message::new("s.x", "signed")).await.unwrap();
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;
    eventually!(SOON, "the signed message to leave the queue", a.stream_len("S").await == 1);

    a.rhio.remove_env("RHIO_PUBLISH__NATS_SUBJECTS");
    a.rhio.restart().await;
    a.rhio
        .wait_for_event(
            LogEvent::code("message-not-replicable")
                .text("message 1: it was delivered after later messages were signed"),
            SOON,
        )
        .await;
    publish(&a, "s.x", &[], "later").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["signed", "later"]);
    eventually!(SOON, "the later message to leave the queue", a.stream_len("S").await <= 1);
    let kept = stream(&a, "S").await.get_raw_message(1).await.expect("the queue still holds it");
    assert_eq!(kept.payload, "unsigned");
}
