//! A subscriber's position alone releases no job of a queue.

use std::ops::Range;

use common::admin::{backup, holds, restore, send};
use common::queues::{assert_stranded, skip_at_a_replica};
use common::{SOON, counted, delete_stream, finish, publish, start, stream, texts, wait_for_records};
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually, link};

use crate::crash::support::expect_crashes;

/// Once the author is back, the subscriber skips nothing more.
async fn with_skipped_job(was_sent: bool) -> [Cluster; 3] {
    let mut all = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c")).into();
    skip_at_a_replica(&mut all, was_sent).await;
    let [a, _, c] = &all;
    c.rhio.wait_for_event(LogEvent::code("peer_connected").field("peer", &a.rhio.public_key()), SOON).await;
    publish(a, "s.b", &[], "later").await;
    assert_eq!(texts(&wait_for_records(c, "S", 3).await), ["first", "last", "later"]);
    assert_stranded(a, 2, "skipped").await;
    all
}

async fn queue() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_crashes([&mut a, &mut b]);
    a.rhio.allow_event("queue-stranded");
    (a, b)
}

async fn assert_recovers(a: &Cluster) {
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    eventually!(SOON, "the report to end", a.rhio.get("/api/v1/publications").await.json()[0]["state"] == "active");
}

/// The author has crashed before it could release these jobs, which the subscriber has stored.
async fn with_unreleased_jobs(jobs: Range<u32>) -> (Cluster, Cluster) {
    let (mut a, mut b) = queue().await;
    [&mut a, &mut b].into_iter().for_each(common::expect_nats_outage);
    a.rhio.set_env("RHIO_FAILPOINTS", "applied-heard:1");
    start(&mut a, &mut b).await;
    send(&a, jobs).await;
    a.rhio.wait_exit(SOON).await.expect("it dies");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    (a, b)
}

#[tokio::test]
async fn a_job_that_was_skipped_at_a_replica_stays_until_another_subscriber_stores_it() {
    let [a, mut b, _c] = with_skipped_job(false).await;
    common::expect_restarts(&mut b);
    b.subscribe("s.b", "S", &a);
    b.rhio.restart().await;
    assert_recovers(&a).await;
    assert!(texts(&common::records(&b, "S").await).contains(&"skipped".to_owned()));
}

#[tokio::test]
async fn a_job_that_was_sent_and_then_skipped_stays_until_it_is_deleted() {
    let all = with_skipped_job(true).await;
    stream(&all[0], "S").await.delete_message(2).await.unwrap();
    assert_recovers(&all[0]).await;
}

#[tokio::test]
async fn a_job_that_only_a_new_log_lists_stays_although_the_subscriber_is_past_it() {
    let (mut a, mut b) = queue().await;
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "signatures": "require"}]"#);
    [&mut a, &mut b].into_iter().for_each(common::expect_nats_outage);
    a.rhio.allow_events(["message-not-replicable", "messages-lost"]);
    b.rhio.allow_event("messages-lost");
    publish(&a, "s.x", &[], "unsigned").await;
    let key = rhio_client::key(a.rhio.folder().join("app.txt")).unwrap();
    let app =
        rhio_client::Publisher::connect(rhio_client::nats(&a.nats.endpoint()).unwrap(), &key, None).await.unwrap();
    app.publish(rhio_client::Message::new("s.x", "signed")).await.unwrap();
    start(&mut a, &mut b).await;
    eventually!(SOON, "the signed job to be released", a.stream_len("S").await == 1);

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    a.rhio.remove_env("RHIO_PUBLISH__NATS_SUBJECTS");
    a.start().await;
    publish(&a, "s.x", &[], "later").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["signed", "later"]);
    a.rhio.restart().await;
    assert_stranded(&a, 1, "unsigned").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_receipt_releases_stored_jobs_after_the_author_lost_its_state() {
    let (mut a, b) = with_unreleased_jobs(0..5).await;
    assert_eq!(a.stream_len("S").await, 5);
    delete_stream(&a, "RHIO").await;
    a.start().await;
    assert_recovers(&a).await;
    holds(&b, 0..5).await;
    finish(a, b).await;
}

/// The subscriber has finished the closed log, and the new one stays empty.
#[tokio::test]
async fn a_receipt_releases_a_stored_job_whose_ack_was_lost_before_a_new_log() {
    let (mut a, mut b) = with_unreleased_jobs(0..1).await;
    b.rhio.terminate().await;
    a.nats.kill();
    a.nats.restart().await;
    a.start().await;
    a.rhio.wait_for_event("log_restarted_unconfirmed", SOON).await;
    assert_eq!(a.stream_len("S").await, 1);
    b.start().await;
    assert_recovers(&a).await;
    holds(&b, 0..1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_purged_job_that_a_restore_brings_back_is_not_acknowledged() {
    let (mut a, mut b) = queue().await;
    [&mut a, &mut b].into_iter().for_each(common::expect_nats_outage);
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    a.start().await;
    publish(&a, "s.x", &[], "purged").await;
    eventually!(SOON, "it to be signed", counted(&a, "rhio_sealed_messages_total").await == 1.0);
    let older = backup(&a, "S").await;
    stream(&a, "S").await.purge().await.unwrap();
    let state = stream(&a, "RHIO").await;
    eventually!(SOON, "the queue to count as drained", {
        let record = state.get_last_raw_message_by_subject("$RHIO.*.drained.*").await;
        record.is_ok_and(|record| serde_json::from_slice::<serde_json::Value>(&record.payload).unwrap()["seq"] == 2)
    });
    a.rhio.terminate().await;
    restore(&a, &older).await;
    a.start().await;
    publish(&a, "s.x", &[], "later").await;
    eventually!(SOON, "both jobs to await a subscriber", {
        let consumers = common::admin::api(&a.client().await, "CONSUMER.LIST.S", json!({})).await;
        consumers["consumers"][0]["num_redelivered"] == 1 && consumers["consumers"][0]["num_ack_pending"] == 2
    });
    b.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["purged", "later"]);
    assert_recovers(&a).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_backlog_of_small_batches_shares_one_sent_record() {
    let (mut a, mut b) = queue().await;
    a.start().await;
    for count in 1..=10 {
        publish(&a, "s.x", &[], "job").await;
        eventually!(SOON, "the job to be signed", counted(&a, "rhio_sealed_messages_total").await >= f64::from(count));
    }
    let client = a.client().await;
    let mut writes = client.subscribe("$RHIO.*.sent.>").await.unwrap();
    // A round trip, after which the server has the subscription.
    async_nats::jetstream::new(client.clone()).query_account().await.unwrap();
    b.start().await;
    wait_for_records(&b, "S", 10).await;
    assert_recovers(&a).await;
    writes.drain().await.unwrap();
    assert_eq!(futures_util::StreamExt::count(writes).await, 1);
    finish(a, b).await;
}
