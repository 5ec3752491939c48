//! Recovery of writes that no checkpoint covers.

use common::{
    SOON, counted, delete_stream, finish, publish, records, start, stream, texts, update_stream, wait_for_commits,
    wait_for_records,
};
use serde_json::{Value, json};
use testkit::checker::Record;
use testkit::{Cluster, NatsOptions, eventually, link};

use crate::crash::support::expect_crashes;

/// An author, and a subscriber with this server and destination stream.
async fn pair(server: NatsOptions, destination: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", server, |rhio| rhio));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], destination).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_crashes([&mut a, &mut b]);
    (a, b)
}

async fn send(cluster: &Cluster, payloads: &[&'static str]) {
    for payload in payloads {
        publish(cluster, "s.x", &[], *payload).await;
    }
}

/// Reads the destination without a consumer, which a work queue would refuse.
async fn held(cluster: &Cluster) -> Vec<Record> {
    let (stream, mut held) = (stream(cluster, "S").await, Vec::new());
    for seq in stream.cached_info().state.first_sequence.max(1)..=stream.cached_info().state.last_sequence {
        if let Ok(message) = stream.get_raw_message(seq).await {
            held.push(Record::new(message.subject.as_str(), Some(&message.headers), message.payload));
        }
    }
    held
}

/// Waits for a last message, and returns the payloads that the destination holds before it.
async fn delivered(a: &Cluster, b: &Cluster) -> Vec<String> {
    send(a, &["end"]).await;
    eventually!(SOON, "the last message", {
        let mut found = texts(&held(b).await);
        if found.pop_if(|last| last == "end").is_some() { Ok(found) } else { Err(format!("{found:?}")) }
    })
}

/// Stores a replicated message again, as a write that overtook a rejected one would have been stored.
async fn store(cluster: &Cluster, record: &Record) {
    let headers = record.headers.iter().flat_map(|(name, values)| values.iter().map(|value| (&**name, &**value)));
    publish(cluster, "s.x", &headers.collect::<Vec<_>>(), record.payload.clone()).await;
}

#[tokio::test]
async fn a_message_that_overtook_a_rejected_one_is_not_the_start_of_history() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({})).await;
    send(&a, &["1", "2"]).await;
    start(&mut a, &mut b).await;
    let arrived = wait_for_records(&b, "S", 2).await;
    b.rhio.kill();
    tokio::join!(delete_stream(&b, "S"), delete_stream(&b, "RHIO"));
    b.create_stream("S", &["s.>"]).await;
    send(&b, &["local"]).await;
    store(&b, &arrived[1]).await;
    send(&b, &["deleted"]).await;
    stream(&b, "S").await.delete_message(3).await.unwrap();
    b.start().await;
    assert_eq!(delivered(&a, &b).await, ["local", "1", "2"]);

    // Where older messages can have expired they are not written again, and that is logged.
    b.rhio.kill();
    stream(&b, "S").await.purge().keep(2).await.unwrap();
    delete_stream(&b, "RHIO").await;
    b.start().await;
    b.rhio.wait_for_event("history_presumed_expired", SOON).await;
    send(&a, &["3"]).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), ["2", "end", "3"]);
    finish(a, b).await;
}

/// Job 4 has overtaken the rejected job 3 when rhio crashes. With `is_consumed`, a worker took job 2 after the checkpoint.
async fn recover_rejected_job(destination: Value, is_consumed: bool) {
    let (mut a, mut b) = pair(NatsOptions::new(), destination).await;
    send(&a, &["1"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    let checkpoint = b.nats.snapshot_store();
    send(&a, &["2", "3", "4"]).await;
    wait_for_commits(&b, 4).await;
    let arrived = held(&b).await;
    b.rhio.kill();
    b.nats.kill();
    b.nats.restore_store(&checkpoint);
    b.nats.restart().await;
    stream(&b, "S").await.delete_message(1).await.unwrap();
    if is_consumed {
        store(&b, &arrived[1]).await;
        stream(&b, "S").await.delete_message(2).await.unwrap();
    }
    store(&b, &arrived[3]).await;
    b.start().await;
    assert_eq!(delivered(&a, &b).await, ["2", "3", "4"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_rejected_job_right_after_the_checkpoint_does_not_count_as_consumed() {
    recover_rejected_job(json!({"retention": "workqueue"}), false).await;
}

#[tokio::test]
async fn a_queue_gets_a_consumed_job_again_and_loses_no_rejected_one() {
    recover_rejected_job(json!({"retention": "workqueue"}), true).await;
}

#[tokio::test]
async fn a_bounded_queue_gets_a_consumed_job_again_and_loses_no_rejected_one() {
    recover_rejected_job(json!({"retention": "workqueue", "discard": "new", "max_msgs": 10}), true).await;
}

/// No burst is that long, so the remaining jobs show that the earlier ones were stored.
#[tokio::test]
async fn consumed_jobs_before_a_backlog_are_not_repeated_after_a_lost_checkpoint() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({"retention": "workqueue"})).await;
    send(&a, &["first"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    let checkpoint = b.nats.snapshot_store();
    a.publisher(&["s.x"]).await.publish(140).await;
    wait_for_commits(&b, 141).await;
    stream(&b, "S").await.purge().keep(130).await.unwrap();
    let backlog = texts(&held(&b).await);
    b.rhio.kill();
    b.nats.kill();
    b.nats.restore_stream(&checkpoint, "RHIO");
    b.nats.restart().await;
    b.start().await;
    assert_eq!(delivered(&a, &b).await, backlog);
    assert_eq!(stream(&b, "S").await.cached_info().state.last_sequence, 142, "nothing was written again");
    finish(a, b).await;
}

/// The last message is stored ahead of more than one commit can hold, and cannot be deleted.
#[tokio::test]
async fn a_message_that_a_checkpoint_has_passed_is_not_written_again() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({"deny_delete": true})).await;
    b.rhio.allow_event("out_of_order_deny_delete");
    send(&a, &["first"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    let checkpoint = b.nats.snapshot_store();
    let missing: Vec<_> = (0..8).map(|digit| digit.to_string().repeat(900_000)).collect();
    for payload in &missing {
        publish(&a, "s.x", &[], payload.clone()).await;
    }
    send(&a, &["early"]).await;
    let arrived = wait_for_records(&b, "S", 10).await;
    b.rhio.kill();
    b.nats.kill();
    b.nats.restore_store(&checkpoint);
    b.nats.restart().await;
    store(&b, &arrived[9]).await;

    b.rhio.set_env("RHIO_FAILPOINTS", "commit-stored:1");
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("a crash after the first commit");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    let starts: Vec<_> = delivered(&a, &b).await.iter().map(|payload| payload[..1].to_owned()).collect();
    assert_eq!(starts, ["f", "e", "0", "1", "2", "3", "4", "5", "6", "7"]);
    finish(a, b).await;
}

#[tokio::test]
async fn losses_before_a_rejected_write_are_counted_once() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({"max_msgs": 3, "discard": "new"})).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events(["messages-lost", "stream-full-messages"]);
    }
    send(&a, &["1"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    tokio::join!(a.rhio.terminate(), b.rhio.terminate());
    // A backlog is signed as one operation. Message 2 is deleted before that, and 4 afterwards.
    send(&a, &["2", "3", "4", "5", "6"]).await;
    stream(&a, "S").await.delete_message(2).await.unwrap();
    a.start().await;
    eventually!(SOON, "all to be signed", counted(&a, "rhio_sealed_messages_total").await >= 4.0);
    a.rhio.terminate().await;
    stream(&a, "S").await.delete_message(4).await.unwrap();
    start(&mut a, &mut b).await;
    common::waits_with(&b, "stream-full-messages", "").await;
    update_stream(&b, "S", json!({"max_msgs": -1})).await;
    assert_eq!(delivered(&a, &b).await, ["1", "3", "5", "6"]);
    eventually!(SOON, "both losses to be counted", {
        let losses = b.rhio.get("/api/v1/subscriptions").await.json()[0]["losses"].clone();
        if losses["gone_before_signing"] == 1 && losses["gone_before_fetching"] == 1 {
            Ok(())
        } else {
            Err(losses.to_string())
        }
    });
    finish(a, b).await;
}

/// Waits until a session has begun and ended. Needs debug logs.
async fn wait_for_a_failed_session(cluster: &Cluster) {
    for _ in 0..2 {
        cluster.rhio.wait_for_text_after(cluster.rhio.log_mark(), "pulling log", SOON).await;
    }
}

#[tokio::test]
async fn a_purge_while_checkpoints_are_refused_repeats_no_message() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({})).await;
    b.rhio.rewrite_config(|config| config.log_level = Some("DEBUG".into()));
    b.rhio.allow_text("maximum messages exceeded");
    send(&a, &["1"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    // Filler takes any space that is left or freed.
    let limit = b.stream_len("RHIO").await + 20;
    update_stream(&b, "RHIO", json!({"max_msgs": limit, "discard": "new"})).await;
    let context = async_nats::jetstream::new(b.client().await);
    let filler = format!("$RHIO.{}.filler", b.rhio.public_key());
    while context.publish(filler.clone(), "".into()).await.unwrap().await.is_ok() {}

    send(&a, &["2"]).await;
    wait_for_records(&b, "S", 2).await;
    wait_for_a_failed_session(&b).await;
    stream(&b, "S").await.purge().await.unwrap();
    send(&a, &["3"]).await;
    update_stream(&b, "RHIO", json!({"max_msgs": -1})).await;
    assert_eq!(delivered(&a, &b).await, ["3"]);
    finish(a, b).await;
}

/// Full storage refuses writes and checkpoints, in either order.
#[tokio::test]
async fn a_purge_that_frees_full_storage_repeats_no_message() {
    let (mut a, mut b) = pair(NatsOptions::new().jetstream("  max_file_store: 3000000"), json!({})).await;
    b.rhio.rewrite_config(|config| config.log_level = Some("DEBUG".into()));
    b.rhio.allow_event("nats-storage-full");
    let mut publisher = a.publisher(&["s.x"]).await.size(100_000);
    publisher.publish(40).await;
    start(&mut a, &mut b).await;
    common::waits_with(&b, "nats-storage-full", "free space").await;
    wait_for_a_failed_session(&b).await;
    let mut arrived = records(&b, "S").await;
    stream(&b, "S").await.purge().await.unwrap();
    arrived.extend(wait_for_records(&b, "S", 40 - arrived.len()).await);
    let sent = publisher.acknowledged.iter().map(|record| &record.payload);
    assert!(arrived.iter().map(|record| &record.payload).eq(sent), "each once and in order");
    finish(a, b).await;
}

/// The destination is refilled at other sequences, and then a power cut brings back the checkpoint from before that.
#[tokio::test]
async fn a_checkpoint_from_before_a_refill_hides_no_message() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({})).await;
    b.rhio.allow_event("destination_lost_messages");
    send(&b, &["old"]).await;
    let before = b.nats.snapshot_store();
    send(&a, &["1", "2"]).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 2).await;
    let arrived = records(&b, "S").await;
    b.rhio.kill();
    b.nats.kill();
    b.nats.restore_stream(&before, "S");
    b.nats.restart().await;
    send(&b, &["local"]).await;
    store(&b, &arrived[1]).await;
    b.start().await;
    assert_eq!(delivered(&a, &b).await, ["old", "local", "1", "2"]);
    finish(a, b).await;
}
