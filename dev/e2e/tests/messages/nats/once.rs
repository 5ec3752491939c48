//! With `exclusive` or `deduplicate`, no message repeats, even if workers have consumed every trace of it.

use async_nats::jetstream::consumer::pull;
use common::admin::{backup, restore};
use common::{SOON, by_key, delete_stream, expect_departures, stream, update_stream, wait_for_commits};
use serde_json::json;
use testkit::{Cluster, PublishFault, Subscribe, eventually, link};

use crate::nats::writes::{BATCH, DEDUPLICATE, DEFAULT, EXCLUSIVE, EXCLUSIVE_AND_STRICT, MIDDLE, Mode, Pair, cases};

cases! {
    exclusive_interest_stream_survives_crashes: crashes(EXCLUSIVE, "interest", Outage::Quiet);
    exclusive_queue_survives_crashes_and_nats_restarts: crashes(EXCLUSIVE, "workqueue", Outage::NatsRestart);
    exclusive_queue_of_two_publications_survives_crashes: crashes_with_two_publications(EXCLUSIVE);
    an_unconsumed_foreign_write_hides_nothing: crashes(EXCLUSIVE, "workqueue", Outage::UnconsumedWrite);
    deduplicated_queue_survives_crashes: crashes(DEDUPLICATE, "workqueue", Outage::ConsumedWrite);
    deduplicated_interest_stream_survives_crashes: crashes(DEDUPLICATE, "interest", Outage::ConsumedWrite);
    a_lost_checkpoint_repeats_no_job: lost_state_write(DEFAULT, ".ops.");
    a_lost_intent_repeats_no_job: lost_state_write(EXCLUSIVE, ".intents.");
    a_foreign_write_reorders_no_key: ordered_foreign_write(EXCLUSIVE, json!({"max_msgs_per_subject": 64}));
    a_foreign_write_keeps_strict_order: ordered_foreign_write(EXCLUSIVE_AND_STRICT, json!({}));
    a_foreign_write_while_idle_is_reported: foreign_write(EXCLUSIVE, None);
    a_foreign_write_mid_batch_is_reported: foreign_write(EXCLUSIVE, Some(MIDDLE));
    exclusive_stream_is_resynced_after_a_purge: resync(EXCLUSIVE);
    deduplicated_stream_is_resynced_after_a_purge: resync(DEDUPLICATE);
    exclusive_queue_is_recreated_under_load: recreation(EXCLUSIVE, "workqueue");
    exclusive_stream_is_recreated_under_load: recreation(EXCLUSIVE, "limits");
    an_empty_exclusive_queue_is_recreated_during_its_first_write: recreation_while_empty(1, false);
    an_empty_exclusive_queue_with_a_first_sequence_is_recreated: recreation_while_empty(100, false);
    an_empty_exclusive_queue_is_recreated_before_a_crash: recreation_while_empty(1, true);
    exclusive_stream_is_forwarded: forwarding(EXCLUSIVE);
    deduplicated_stream_is_forwarded: forwarding(DEDUPLICATE);
}

mod batched {
    use super::*;

    cases! {
        exclusive_interest_stream_survives_crashes: crashes(EXCLUSIVE.batched(), "interest", Outage::Quiet);
        exclusive_queue_survives_crashes_and_nats_restarts:
            crashes(EXCLUSIVE.batched(), "workqueue", Outage::NatsRestart);
        exclusive_queue_of_two_publications_survives_crashes: crashes_with_two_publications(EXCLUSIVE.batched());
        deduplicated_queue_survives_crashes: crashes(DEDUPLICATE.batched(), "workqueue", Outage::ConsumedWrite);
        a_foreign_write_while_idle_is_reported: foreign_write(EXCLUSIVE.batched(), None);
        a_foreign_write_mid_batch_is_reported: foreign_write(EXCLUSIVE.batched(), Some(MIDDLE));
        exclusive_queue_is_recreated_under_load: recreation(EXCLUSIVE.batched(), "workqueue");
    }
}

/// What happens while rhio is down, after the worker has consumed everything.
#[derive(Clone, Copy)]
enum Outage {
    Quiet,
    NatsRestart,
    /// Another client writes a message, which the worker consumes.
    ConsumedWrite,
    /// Another client writes a message, which stays until rhio has recovered.
    UnconsumedWrite,
}

async fn crashes(mode: Mode, retention: &str, outage: Outage) {
    crash_at_each_point(Pair::new(mode, json!({"retention": retention})).await, outage).await;
}

async fn crashes_with_two_publications(mode: Mode) {
    let mut pair = Pair::new(mode, json!({"retention": "workqueue"})).await;
    split_publication(&mut pair);
    crash_at_each_point(pair, Outage::Quiet).await;
}

fn split_publication(pair: &mut Pair) {
    pair.a.rhio.config.publish.clear();
    pair.a.publish("s.a", "S");
    pair.a.publish("s.b", "S");
}

async fn crash_at_each_point(mut pair: Pair, outage: Outage) {
    pair.a.start().await;
    let intent = pair.b.rhio.config.subscribe[0].exclusive.then_some("intent-stored:1");
    // The first crash precedes every checkpoint.
    for point in ["records-acknowledged:1", "record-published:7", "commit-stored:1"].into_iter().chain(intent) {
        println!("crashing at {point}");
        if pair.b.rhio.is_running() {
            pair.b.rhio.terminate().await;
        }
        pair.publish(None).await;
        pair.b.rhio.set_env("RHIO_FAILPOINTS", point);
        pair.b.rhio.spawn().unwrap();
        let status = pair.b.rhio.wait_exit(SOON).await.expect("rhio reaches the fail point");
        assert_eq!(status.code(), None, "rhio aborts");
        pair.b.rhio.remove_env("RHIO_FAILPOINTS");
        recover(&mut pair, outage).await;
    }
    // At a fail point, the batch may still be in rhio's write buffer.
    println!("crashing with half of a batch stored");
    pair.publish(Some((MIDDLE, PublishFault::Blackhole))).await;
    pair.until_fault().await;
    pair.b.rhio.kill();
    recover(&mut pair, outage).await;
    pair.finish().await;
}

async fn recover(pair: &mut Pair, outage: Outage) {
    eventually!(SOON, "NATS to read what was in flight", pair.proxy.connections() == 0);
    pair.consume().await;
    match outage {
        Outage::Quiet => {}
        Outage::NatsRestart => pair.b.nats.restart().await,
        Outage::ConsumedWrite => {
            pair.write_foreign().await;
            pair.consume().await;
        }
        Outage::UnconsumedWrite => pair.write_foreign().await,
    }
    // The arrival of new messages shows that recovery is complete.
    pair.publish(None).await;
    pair.b.start().await;
    pair.until_stored().await;
    pair.assert_delivered().await;
}

/// Another client writes just before a batch's message at `index`, or else between two batches.
async fn foreign_write(mode: Mode, index: Option<usize>) {
    let mut pair = Pair::new(mode, json!({"retention": "workqueue"})).await;
    pair.start().await;
    pair.replicate(None).await;
    if let Some(index) = index {
        pair.publish(Some((index, PublishFault::Hold))).await;
        pair.until_fault().await;
    }
    pair.write_foreign().await;
    pair.consume().await;
    match index {
        Some(_) => pair.proxy.release(),
        None => pair.publish(None).await,
    }
    pair.consume_all().await;
    pair.b.rhio.wait_for_event("stream-not-exclusive", SOON).await;
    eventually!(SOON, "the error code", {
        let entry = pair.b.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        if entry["last_error_code"] == "stream-not-exclusive" { Ok(()) } else { Err(entry.to_string()) }
    });
    eventually!(SOON, "the status to report a problem", {
        let shown = String::from_utf8(pair.b.rhio.cli(&["status"]).await.stdout).unwrap();
        if shown.starts_with("Degraded, ready: 1 problem") { Ok(()) } else { Err(shown) }
    });
    if !mode.is_batched {
        // Only fast ingest keeps the interrupted batch in order.
        let published = &pair.publisher.acknowledged;
        pair.consumed.sort_by_key(|record| published.iter().position(|sent| sent.payload == record.payload));
    }
    pair.finish().await;
}

#[tokio::test]
async fn exclusive_stream_is_refilled_after_a_restore() {
    let mut pair = Pair::new(EXCLUSIVE, json!({})).await;
    pair.b.rhio.allow_event("destination_lost_messages");
    pair.start().await;
    pair.replicate(None).await;
    let older = backup(&pair.b, "S").await;
    pair.replicate(None).await;
    pair.b.rhio.kill();
    restore(&pair.b, &older).await;
    pair.b.start().await;
    pair.until_stored().await;
    pair.finish().await;
}

/// NATS remembers the ids and the last sequence of purged messages.
async fn resync(mode: Mode) {
    let mut pair = Pair::new(mode, json!({})).await;
    pair.start().await;
    pair.replicate(None).await;
    stream(&pair.b, "S").await.purge().await.unwrap();
    pair.b.rhio.cli_ok(&["resync", "S"]).await;
    pair.b.rhio.wait_for_event("stream_resynced", SOON).await;
    pair.publish(None).await;
    pair.a.check("S", "s.>", &pair.b, "S").await.until_clean(SOON).await.assert_clean();
    pair.stop().await;
}

/// The author's digests hold at a third node only if the replica strips its added header, and keeps the author's own.
async fn forwarding(mode: Mode) {
    let (mut pair, mut c) = (Pair::new(mode, json!({})).await, Cluster::new("c").await);
    c.create_stream("S", &["s.>"]).await;
    link(&mut pair.b, &mut c);
    pair.a.rhio.config.nodes.push(by_key(&c));
    c.rhio.config.nodes.push(by_key(&pair.a));
    c.subscribe("s.>", "S", &pair.a);
    expect_departures(&mut c);
    let app = pair.a.publisher(&["s.c"]).await;
    app.header("Nats-Msg-Id", "{n}").header("Nats-Expected-Last-Sequence", "{n}").publish(BATCH as u64).await;
    pair.start().await;
    pair.publish(None).await;
    wait_for_commits(&pair.b, 2 * BATCH as u32).await;
    eventually!(SOON, "the forwarding grant", {
        pair.b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string()
    });
    pair.a.rhio.kill();
    // After a restart, the replica can only serve from its stream.
    pair.b.rhio.kill();
    pair.b.start().await;
    c.start().await;
    for destination in [&pair.b, &c] {
        pair.a.check("S", "s.>", destination, "S").await.until_clean(SOON).await.assert_clean();
    }
    c.rhio.finish().await;
    pair.stop().await;
}

/// The state stream drops a write, as it does during an election. The worker consumes before the write times out.
async fn lost_state_write(mode: Mode, subject: &'static str) {
    let mut pair = Pair::new(mode, json!({"retention": "workqueue"})).await;
    pair.start().await;
    pair.replicate(None).await;
    pair.proxy.on_subject(subject, PublishFault::Drop);
    pair.publish(None).await;
    pair.until_fault().await;
    pair.consume_all().await;
    wait_for_commits(&pair.b, pair.published() as u32).await;
    assert_receipt(&pair).await;
    pair.finish().await;
}

/// A foreign write displaces a message in the middle of a batch that has only one subject.
async fn ordered_foreign_write(mode: Mode, settings: serde_json::Value) {
    let mut pair = Pair::new(mode, settings).await;
    pair.publisher = pair.a.publisher(&["s.a"]).await;
    pair.start().await;
    pair.replicate(None).await;
    pair.publish(Some((MIDDLE, PublishFault::Hold))).await;
    pair.until_fault().await;
    pair.write_foreign().await;
    pair.proxy.release();
    pair.finish().await;
}

#[tokio::test]
async fn a_regular_foreign_writer_hides_no_job_after_a_crash() {
    let mut pair = Pair::new(EXCLUSIVE, json!({"retention": "workqueue"})).await;
    pair.start().await;
    pair.replicate(None).await;
    for _ in 0..2 {
        pair.write_foreign().await;
        pair.replicate(None).await;
    }
    pair.publish(Some((0, PublishFault::Blackhole))).await;
    pair.until_fault().await;
    pair.b.rhio.kill();
    pair.write_foreign().await;
    pair.consume().await;
    pair.b.start().await;
    pair.finish().await;
}

#[tokio::test]
async fn writes_from_while_exclusive_was_off_are_not_foreign() {
    let mut pair = Pair::new(EXCLUSIVE, json!({})).await;
    pair.start().await;
    for is_exclusive in [false, true] {
        pair.publish(None).await;
        pair.until_stored().await;
        pair.b.rhio.terminate().await;
        pair.b.rhio.config.subscribe[0].exclusive = is_exclusive;
        pair.b.start().await;
    }
    pair.finish().await;
}

/// Two sessions write, so that one can refill the new stream while the other still expects the old one.
async fn recreation(mode: Mode, retention: &str) {
    let settings = json!({"retention": retention});
    let mut pair = Pair::new(mode, settings.clone()).await;
    split_publication(&mut pair);
    pair.b.rhio.allow_event("stream-missing");
    pair.start().await;
    let load = pair.publisher.run(100);
    wait_for_commits(&pair.b, BATCH as u32).await;
    delete_stream(&pair.b, "S").await;
    pair.b.create_stream_with("S", &["s.>"], settings).await;
    if mode.is_batched {
        update_stream(&pair.b, "S", json!({"allow_batched": true})).await;
    }
    let (destination, sent) = (stream(&pair.b, "S").await, load.sent());
    let worker = pull::Config { durable_name: Some("worker".into()), ..Default::default() };
    destination.create_consumer(worker).await.unwrap();
    eventually!(SOON, "the refill", destination.get_info().await.unwrap().state.last_sequence > sent);
    pair.publisher = load.stop().await;
    pair.finish().await;
}

/// The new queue has the same last sequence as the old one, so it accepts the first message's condition.
async fn recreation_while_empty(first_seq: u64, crashes: bool) {
    let settings = json!({"retention": "workqueue", "first_seq": first_seq});
    let mut pair = Pair::new(EXCLUSIVE, settings.clone()).await;
    pair.b.rhio.allow_event("stream-missing");
    pair.start().await;
    pair.publish(Some((0, PublishFault::Hold))).await;
    pair.until_fault().await;
    pair.b.rhio.pause();
    delete_stream(&pair.b, "S").await;
    pair.b.create_stream_with("S", &["s.>"], settings).await;
    let queue = stream(&pair.b, "S").await;
    queue.create_consumer(pull::Config { durable_name: Some("worker".into()), ..Default::default() }).await.unwrap();
    pair.proxy.release();
    eventually!(SOON, "the first message", {
        pair.consume().await;
        !pair.consumed.is_empty()
    });
    if crashes {
        pair.b.rhio.kill();
        pair.b.start().await;
    } else {
        pair.b.rhio.resume();
    }
    pair.consume_all().await;
    // The restart ends a session that has not noticed the new stream. A repeat would precede the next batch.
    pair.b.rhio.terminate().await;
    pair.b.start().await;
    pair.publish(None).await;
    pair.consume_all().await;
    let sent = pair.publisher.acknowledged.iter().map(|record| &record.payload);
    assert!(pair.consumed.iter().map(|record| &record.payload).eq(sent), "each once and in order");
    pair.stop().await;
}

/// Asserts that the subscriber signs for every published message.
async fn assert_receipt(pair: &Pair) {
    let (node, timeout) = (pair.b.rhio.public_key(), format!("{}s", SOON.as_secs()));
    pair.a.rhio.cli_ok(&["wait", "S", "--node", &node, "--timeout", &timeout]).await;
}

/// The subscriber crashes before it can sign for a checkpoint, and restarts after the worker has emptied the queue.
async fn crash_after_a_commit(pair: &mut Pair) {
    pair.a.start().await;
    pair.publish(None).await;
    pair.b.rhio.set_env("RHIO_FAILPOINTS", "commit-stored:1");
    pair.b.rhio.spawn().unwrap();
    pair.b.rhio.wait_exit(SOON).await.expect("rhio reaches the fail point");
    pair.b.rhio.remove_env("RHIO_FAILPOINTS");
    pair.consume().await;
    pair.b.start().await;
}

#[tokio::test]
async fn receipts_cover_consumed_jobs_after_a_crash_a_reload_and_a_nats_restart() {
    let mut pair = Pair::new(EXCLUSIVE, json!({"retention": "workqueue"})).await;
    crash_after_a_commit(&mut pair).await;
    assert_receipt(&pair).await;

    pair.publish(None).await;
    pair.consume_all().await;
    pair.b.rhio.rewrite_config(|config| config.subscribe[0].strict_order = true);
    pair.b.rhio.reload();
    assert_receipt(&pair).await;

    pair.publish(None).await;
    pair.consume_all().await;
    pair.b.nats.restart().await;
    assert_receipt(&pair).await;
    pair.finish().await;
}

#[tokio::test]
async fn receipts_cover_no_skipped_job_after_a_crash() {
    let mut pair = Pair::new(EXCLUSIVE, json!({"retention": "workqueue"})).await;
    pair.b.rhio.config.subscribe[0] = Subscribe::new("s.a", "S", pair.a.rhio.public_key()).exclusive();
    crash_after_a_commit(&mut pair).await;
    let (node, missing) = (pair.b.rhio.public_key(), format!("has not signed for {} messages", BATCH / 2));
    eventually!(SOON, "a receipt for one of the two subjects", {
        let output = pair.a.rhio.cli(&["wait", "S", "--node", &node, "--timeout", "2s"]).await;
        assert!(!output.status.success(), "the receipt covers skipped messages");
        let error = String::from_utf8(output.stderr).unwrap();
        if error.contains(&missing) { Ok(()) } else { Err(error) }
    });
    pair.stop().await;
}
