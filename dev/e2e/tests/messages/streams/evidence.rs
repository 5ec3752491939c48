//! `verify`, `resync` and `wait` report success only for a copy that they have checked.

use common::admin::{api, send};
use common::queues::fill;
use common::{
    SOON, delete_stream, expect_departures, finish, pair, replicating_pair, start, stream, update_stream,
    wait_for_commits, waits_with,
};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use crate::streams::removal::{buckets, put, stores, wait_until_equal};

async fn assert_unknown(cluster: &Cluster, name: &str, reason: &str) {
    let output = cluster.rhio.cli(&["verify", name, "--json"]).await;
    let job: Value = serde_json::from_slice(&output.stdout).unwrap();
    let report = &job["verifications"][0];
    assert!(report["result"] == "unknown" && report["reason"].as_str().unwrap().contains(reason), "{job}");
    assert_eq!(output.status.code(), Some(1));
}

async fn assert_safe(author: &Cluster, target: &str, node: &Cluster) {
    author.rhio.cli_ok(&["wait", target, "--node", &node.rhio.public_key(), "--strict", "--timeout", "30s"]).await;
}

/// Polls one wait until the node has audited its copy, and has signed for all but these sequences.
async fn assert_uncovered(author: &Cluster, target: &str, node: &Cluster, sequences: &str) {
    let path = format!("/api/v1/receipts/wait?target={target}&nodes={}&wait=0.5", node.rhio.public_key());
    let mut token = String::new();
    eventually!(SOON, format!("an audit that leaves {sequences} uncovered"), {
        let wait = author.rhio.get(&format!("{path}{token}")).await.json();
        token = format!("&token={}", wait["token"].as_str().unwrap());
        assert_ne!(wait["state"], "done", "{wait}");
        // The audit's receipts travel on another stream. Until they arrive, nothing is covered.
        let is_expected =
            wait["audits"][0]["state"] == "audited" && wait["missing"][0]["examples"] == json!([sequences]);
        if is_expected { Ok(()) } else { Err(wait.to_string()) }
    });
}

#[tokio::test]
async fn a_mistyped_subject_is_not_equal() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    b.subscribe("s.typo", "S", &a);
    expect_departures(&mut b);
    send(&a, 0..3).await;
    start(&mut a, &mut b).await;
    common::admin::caught_up(&b).await;
    assert_unknown(&b, "S", "no published message on 's.typo'").await;
    assert_uncovered(&a, "S", &b, "1-3").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mistyped_publication_is_not_synced() {
    let (mut a, mut b) = pair().await;
    a.publish("s.typo", "S");
    b.subscribe("s.>", "S", &a);
    expect_departures(&mut b);
    send(&a, 0..3).await;
    start(&mut a, &mut b).await;
    common::admin::caught_up(&b).await;
    assert_unknown(&b, "S", "no published message").await;
    assert_eq!(a.rhio.get("/api/v1/receipts").await.json()[0]["state"], "no_receipt");
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_that_holds_none_of_the_messages_is_not_equal() {
    let (mut a, mut b) = replicating_pair().await;
    update_stream(&b, "S", json!({"max_age": 200_000_000, "duplicate_window": 100_000_000})).await;
    send(&a, 0..3).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 3).await;
    eventually!(SOON, "the copies to expire", b.stream_len("S").await == 0);
    assert_unknown(&b, "S", "holds none of the source's messages").await;
    assert_uncovered(&a, "S", &b, "1-3").await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_source_is_not_its_own_copy() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.config.nats(&a.nats);
    b.rhio.allow_event("stream-is-source");
    expect_departures(&mut b);
    send(&a, 0..3).await;
    a.start().await;
    eventually!(SOON, "the messages to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= 3.0);
    b.start().await;
    waits_with(&b, "stream-is-source", "nats.endpoint").await;
    assert_unknown(&b, "S", "the source stream itself").await;
    let wait = a.rhio.cli(&["wait", "S", "--node", &b.rhio.public_key(), "--strict", "--timeout", "2s"]).await;
    assert_eq!(wait.status.code(), Some(1));
    assert_eq!(a.stream_len("S").await, 3);
    finish(a, b).await;
}

/// `b` uses the NATS server of `a`, which has a publication for each filter, and was killed once if `has_crashed`.
async fn source_is_refused(filters: &[&str], has_crashed: bool) {
    let (mut a, mut b) = pair().await;
    filters.iter().for_each(|filter| a.publish(filter, "S"));
    b.subscribe("s.>", "S", &a);
    b.rhio.config.nats(&a.nats);
    b.rhio.allow_event("stream-is-source");
    expect_departures(&mut b);
    fill(&a, "s.0", 0..3).await;
    a.start().await;
    let consumers = async || common::admin::info(&a, "S").await["state"]["consumer_count"].clone();
    eventually!(SOON, "the messages to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= 3.0);
    eventually!(SOON, "one consumer", consumers().await == 1);
    if has_crashed {
        a.rhio.kill();
        a.start().await;
    }
    b.start().await;
    eventually!(SOON, "the refusal", {
        assert_eq!(a.stream_len("S").await, 3);
        b.rhio.has_event("stream-is-source")
    });
    assert_unknown(&b, "S", "the source stream itself").await;
    assert_eq!(a.stream_len("S").await, 3);
    finish(a, b).await;
}

#[tokio::test]
async fn the_source_is_recognised_by_a_shared_consumer() {
    source_is_refused(&["s.0", "s.1", "s.2", "s.3", "s.4", "s.5", "s.6", "s.7"], false).await;
}

#[tokio::test]
async fn the_source_is_recognised_right_after_a_crash_of_its_author() {
    source_is_refused(&["s.>"], true).await;
}

#[tokio::test]
async fn a_resync_of_a_queue_does_not_claim_that_nothing_is_missing() {
    let (mut a, mut b) = replicating_pair().await;
    delete_stream(&a, "S").await;
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    send(&a, 0..3).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 3).await;
    stream(&b, "S").await.purge().await.unwrap();
    eventually!(SOON, "the resync's result", {
        let reply = b.rhio.cli_ok(&["resync", "S"]).await;
        assert!(!reply.contains("up to date"), "{reply}");
        reply.contains("compared nothing")
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_receipt_does_not_cover_jobs_that_a_queue_has_evicted() {
    let (mut a, mut b) = replicating_pair().await;
    delete_stream(&b, "S").await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue", "max_msgs": 10})).await;
    let worker = json!({"stream_name": "S", "config": {"durable_name": "worker", "ack_policy": "explicit"}});
    api(&b.client().await, "CONSUMER.CREATE.S.worker", worker).await;
    fill(&a, "s.x", 0..30).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 30).await;
    assert_uncovered(&a, "S", &b, "1-20").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_receipt_does_not_cover_jobs_that_were_purged_from_a_queue_without_consumers() {
    let (mut a, mut b) = replicating_pair().await;
    delete_stream(&b, "S").await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    send(&a, 0..3).await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "S", &b).await;
    stream(&b, "S").await.purge().await.unwrap();
    assert_uncovered(&a, "S", &b, "1-3").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_receipt_covers_consumed_jobs_but_not_those_that_were_purged_beside_a_consumer() {
    let (mut a, mut b) = replicating_pair().await;
    delete_stream(&b, "S").await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    let client = b.client().await;
    let worker = json!({"stream_name": "S", "config": {"durable_name": "worker", "ack_policy": "explicit"}});
    api(&client, "CONSUMER.CREATE.S.worker", worker).await;
    send(&a, 0..5).await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "S", &b).await;
    let mut jobs = client.subscribe("jobs").await.unwrap();
    client.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.S.worker", "jobs", "2".into()).await.unwrap();
    for _ in 0..2 {
        let job = tokio::time::timeout(SOON, jobs.next()).await.unwrap().unwrap();
        client.publish(job.reply.unwrap(), "+ACK".into()).await.unwrap();
    }
    eventually!(SOON, "two jobs to be consumed", b.stream_len("S").await == 3);
    assert_safe(&a, "S", &b).await;
    stream(&b, "S").await.purge().await.unwrap();
    assert_uncovered(&a, "S", &b, "1-5").await;
    finish(a, b).await;
}

/// The stream's message count does not fall, as if the lost messages had been replaced.
#[tokio::test]
async fn a_receipt_does_not_cover_a_key_that_was_purged_while_the_bucket_grew() {
    let (mut a, mut b, source, copy) = buckets().await;
    for key in ["first", "lost"].into_iter().chain(["busy"; 7]) {
        source.put(key, "value".into()).await.unwrap();
    }
    start(&mut a, &mut b).await;
    assert_safe(&a, "KV_K", &b).await;
    b.rhio.pause();
    api(&b.client().await, "STREAM.PURGE.KV_K", json!({"filter": "$KV.K.lost"})).await;
    copy.put("local", "value".into()).await.unwrap();
    b.rhio.resume();
    assert_uncovered(&a, "KV_K", &b, "2").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_receipt_does_not_cover_a_chunk_that_was_deleted_while_the_store_grew() {
    let (mut a, mut b, source, copy) = stores().await;
    put(&source, "damaged", 1, 400_000).await;
    start(&mut a, &mut b).await;
    wait_until_equal(&a, &b, &copy, &[("damaged", 1, 400_000)]).await;
    assert_safe(&a, "OBJ_O", &b).await;
    b.rhio.pause();
    stream(&b, "OBJ_O").await.delete_message(2).await.unwrap();
    put(&copy, "local", 2, 10).await;
    b.rhio.resume();
    assert_uncovered(&a, "OBJ_O", &b, "2").await;
    finish(a, b).await;
}
