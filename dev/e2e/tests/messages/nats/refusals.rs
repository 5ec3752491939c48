//! Restrictive streams, accounts and servers. rhio works within their limits, or reports which one to raise.

use common::{SOON, finish, publish, start, texts, update_stream, wait_for_records, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, NatsOptions, eventually, link};

/// A stream S at both ends, with these settings.
async fn pair(source: Value, server: NatsOptions, destination: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", server, |rhio| rhio));
    a.create_stream_with("S", &["s.>"], source).await;
    b.create_stream_with("S", &["s.>"], destination).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    (a, b)
}

async fn publish_numbers(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    for number in numbers {
        publish(cluster, &format!("s.{}", number % 3), &[], number.to_string()).await;
    }
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Checks messages published before the start, live, and while the subscriber was down.
async fn thirty_arrive(mut a: Cluster, mut b: Cluster) {
    publish_numbers(&a, 0..10).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    publish_numbers(&a, 10..20).await;
    wait_for_records(&b, "S", 20).await;
    b.rhio.terminate().await;
    // The restart clears the author's cache of recent messages, so only the log has the resume point.
    a.rhio.restart().await;
    publish_numbers(&a, 20..30).await;
    b.rhio.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 30).await), numbers(30));
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_allows_one_consumer_is_read_with_one() {
    let (mut a, mut b) = pair(json!({"max_consumers": 1}), NatsOptions::new(), json!({})).await;
    common::expect_departures(&mut a);
    common::expect_departures(&mut b);
    thirty_arrive(a, b).await;
}

/// The server would expire the old consumer after a minute, which is longer than any timeout here.
#[tokio::test]
async fn the_consumer_of_a_killed_process_is_replaced() {
    let (mut a, mut b) = pair(json!({"max_consumers": 1}), NatsOptions::new(), json!({})).await;
    [&mut a, &mut b].into_iter().for_each(common::expect_nats_outage);
    start(&mut a, &mut b).await;
    for round in 0..3 {
        if round > 0 {
            a.rhio.kill();
            a.rhio.start().await;
        }
        let count = 10 * (round + 1);
        publish_numbers(&a, 10 * round..count).await;
        assert_eq!(texts(&wait_for_records(&b, "S", count).await), numbers(count));
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_state_stream_at_its_consumer_limit_is_read() {
    let (mut a, mut b) = pair(json!({}), NatsOptions::new(), json!({})).await;
    for cluster in [&mut a, &mut b] {
        common::expect_departures(cluster);
        cluster.create_stream_with("RHIO", &["$RHIO.>"], json!({"max_consumers": 1})).await;
        let config =
            async_nats::jetstream::consumer::pull::Config { durable_name: Some("app".into()), ..Default::default() };
        common::stream(cluster, "RHIO").await.create_consumer(config).await.expect("a consumer");
    }
    thirty_arrive(a, b).await;
}

#[tokio::test]
async fn a_destination_at_its_consumer_limit_is_written() {
    let (mut a, mut b) = pair(json!({}), NatsOptions::new(), json!({"max_consumers": 1})).await;
    let stream = common::stream(&b, "S").await;
    let config =
        async_nats::jetstream::consumer::pull::Config { durable_name: Some("app".into()), ..Default::default() };
    stream.create_consumer(config).await.expect("a consumer");
    start(&mut a, &mut b).await;
    for round in 0..3 {
        publish_numbers(&a, 10 * round..10 * (round + 1)).await;
        // The next start searches the destination for uncommitted writes.
        b.rhio.kill();
        b.rhio.start().await;
    }
    eventually!(SOON, "everything to arrive", b.stream_len("S").await == 30);
    for number in 0..30 {
        let message = stream.get_raw_message(number + 1).await.expect("a message");
        assert_eq!(message.payload, number.to_string());
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_at_its_consumer_limit_is_reported_and_blocks_no_other() {
    let (mut a, mut b) = pair(json!({"max_consumers": 1}), NatsOptions::new(), json!({})).await;
    a.rhio.allow_text("maximum consumers limit reached");
    b.rhio.allow_event("author-publishes-nothing");
    let source = common::stream(&a, "S").await;
    let config =
        async_nats::jetstream::consumer::pull::Config { durable_name: Some("app".into()), ..Default::default() };
    source.create_consumer(config).await.expect("a consumer");
    publish_numbers(&a, 0..5).await;
    start(&mut a, &mut b).await;
    waits_with(&a, "stream-full-consumers", "max_consumers").await;
    source.delete_consumer("app").await.expect("it is deleted");
    assert_eq!(texts(&wait_for_records(&b, "S", 5).await), numbers(5));
    finish(a, b).await;
}

#[tokio::test]
async fn a_no_ack_destination_gets_each_message_once() {
    let (mut a, mut b) = pair(json!({}), NatsOptions::new(), json!({"no_ack": true})).await;
    common::expect_departures(&mut a);
    common::expect_departures(&mut b);
    thirty_arrive(a, b).await;
}

#[tokio::test]
async fn a_job_too_large_for_the_destination_is_never_skipped() {
    // Skipping it would lose it, because the queue drops acknowledged messages.
    let queue = json!({"retention": "workqueue"});
    let (mut a, mut b) = pair(queue, NatsOptions::new(), json!({"max_msg_size": 1000})).await;
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "0");
    b.rhio.allow_text("max_msg_size");
    publish(&a, "s.0", &[], "0").await;
    publish(&a, "s.0", &[], "x".repeat(2000)).await;
    publish(&a, "s.0", &[], "2").await;
    start(&mut a, &mut b).await;
    waits_with(&b, "message-too-large", "max_msg_size").await;
    assert_eq!(texts(&common::records(&b, "S").await), ["0"]);
    update_stream(&b, "S", json!({"max_msg_size": 5000})).await;
    let found = wait_for_records(&b, "S", 3).await;
    assert_eq!((found[1].payload.len(), &found[2].payload[..]), (2000, &b"2"[..]));
    finish(a, b).await;
}

#[tokio::test]
async fn a_full_subject_at_the_destination_blocks_later_messages() {
    let full = json!({"max_msgs_per_subject": 2, "discard": "new", "discard_new_per_subject": true});
    let (mut a, mut b) = pair(json!({}), NatsOptions::new(), full).await;
    b.rhio.allow_text("maximum messages per subject exceeded");
    for (subject, text) in [("s.0", "0"), ("s.0", "1"), ("s.0", "2"), ("s.1", "3")] {
        publish(&a, subject, &[], text).await;
    }
    start(&mut a, &mut b).await;
    waits_with(&b, "stream-full-per-subject", "max_msgs_per_subject").await;
    assert_eq!(texts(&common::records(&b, "S").await), ["0", "1"]);
    common::stream(&b, "S").await.delete_message(1).await.expect("it is deleted");
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), ["1", "2", "3"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_full_account_is_reported_and_recovers() {
    let server = NatsOptions::new().jetstream("  max_file_store: 3000000");
    let (mut a, mut b) = pair(json!({}), server, json!({})).await;
    common::expect_nats_outage(&mut b);
    b.rhio.allow_event("nats-storage-full");
    b.rhio.rewrite_config(|config| {
        config.log_level = Some("DEBUG".into());
        // In file storage, a checkpoint could be the first write that the server refuses.
        config.nats_lines.push_str("  state: { storage: memory }\n");
    });
    let mut publisher = a.publisher(&["s.a"]).await.size(100_000);
    publisher.publish(40).await;
    start(&mut a, &mut b).await;
    waits_with(&b, "nats-storage-full", "free space").await;
    // From the second refusal on, rhio knows the stream's last sequence, whatever is removed from it.
    for _ in 0..2 {
        let mark = b.rhio.log_mark();
        b.rhio.wait_for_event_after(mark, "write_window_reduced", SOON).await;
    }
    let first = common::records(&b, "S").await;
    common::stream(&b, "S").await.purge().await.expect("it is purged");
    let mut arrived: Vec<_> = first.iter().map(|record| record.payload.clone()).collect();
    eventually!(SOON, "the rest", {
        let more = common::records(&b, "S").await;
        if arrived.len() + more.len() < 40 {
            Err(format!("{} and {}", arrived.len(), more.len()))
        } else {
            arrived.extend(more.into_iter().map(|record| record.payload));
            Ok(())
        }
    });
    let sent: Vec<_> = publisher.acknowledged.iter().map(|record| record.payload.clone()).collect();
    assert!(arrived == sent, "each once and in order");
    finish(a, b).await;
}

#[tokio::test]
async fn a_subject_too_long_for_the_destination_is_reported() {
    let server = |longest: u32| NatsOptions::new().config(&format!("max_control_line: {longest}"));
    let (mut a, mut b) = pair(json!({}), server(400), json!({})).await;
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "600");
    b.rhio.allow_text("control line");
    publish(&a, "s.0", &[], "0").await;
    publish(&a, &format!("s.{}", "x".repeat(600)), &[], "1").await;
    publish(&a, "s.2", &[], "2").await;
    start(&mut a, &mut b).await;
    waits_with(&b, "subject-too-long", "max_control_line").await;
    common::expect_nats_outage(&mut b);
    b.nats.configure(|_| server(4096));
    b.nats.restart().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), numbers(3));
    finish(a, b).await;
}

#[tokio::test]
async fn a_subject_at_the_control_line_limit_blocks_only_itself() {
    // Pipelined writes, and bursts.
    for destination in [json!({}), json!({"deny_delete": true})] {
        let (mut a, mut b) = pair(json!({}), NatsOptions::new(), destination).await;
        b.rhio.allow_event("messages-lost");
        b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "0");
        b.rhio.allow_text("control line");
        let client = a.client().await;
        for (len, text) in [(3, "0"), (4072, "1"), (4090, "lost"), (3, "2")] {
            // No reply subject, which would not fit on the control line.
            client.publish(format!("s.{}", "x".repeat(len - 2)), text.into()).await.expect("it is sent");
        }
        start(&mut a, &mut b).await;
        assert_eq!(texts(&wait_for_records(&b, "S", 3).await), numbers(3));
        let status = b.rhio.get("/api/v1/status").await.json();
        assert_eq!(status["subscriptions"][0]["losses"]["not_replicable"], 1, "{status}");
        b.rhio.wait_for_event(LogEvent::code("message-not-replicable").text("raise max_control_line"), SOON).await;
        finish(a, b).await;
    }
}
