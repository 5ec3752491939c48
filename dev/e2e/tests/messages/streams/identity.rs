//! Streams that are restored, edited, seeded or created again: a stream is recognised by its content.

use std::time::Duration;

use async_nats::jetstream::kv;
use common::admin::{backup, caught_up, edit_between_restarts, holds, info, restore, restore_in_place, send, work_off};
use common::{
    SOON, counted, delete_stream, expect_departures, expect_nats_outage, finish, publish, records, replicating_pair,
    start, texts, wait_for_commits, wait_for_records,
};
use highway::{HighwayHash, HighwayHasher};
use serde_json::json;
use sha2::{Digest, Sha256};
use testkit::checker::Record;
use testkit::{Cluster, LogEvent, eventually, link};

use crate::streams::stores::{bucket, objects_survive};

/// Stream `S` with these retentions, from `a` to `b`. The nodes do not run yet.
async fn pair_of(source: &str, destination: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for (cluster, retention) in [(&a, source), (&b, destination)] {
        cluster.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
    }
    if destination == "interest" {
        let consumer = json!({"stream_name": "S", "config": {"durable_name": "app", "ack_policy": "explicit"}});
        common::admin::api(&b.client().await, "CONSUMER.CREATE.S.app", consumer).await;
    }
    replicate(&mut a, &mut b, "s.>", "S");
    (a, b)
}

fn replicate(a: &mut Cluster, b: &mut Cluster, filter: &str, stream: &str) {
    link(a, b);
    a.publish(filter, stream);
    b.subscribe(filter, stream, a);
    a.rhio.allow_event("source_lost_messages");
    [a, b].into_iter().for_each(expect_nats_outage);
}

/// Starts both and replicates messages 0 to 99.
async fn replicate_100(a: &mut Cluster, b: &mut Cluster) {
    start(a, b).await;
    // An interest stream keeps nothing before rhio's consumer is there.
    eventually!(SOON, "a consumer", info(a, "S").await["state"]["consumer_count"].as_u64() > Some(0));
    send(a, 0..100).await;
    wait_for_commits(b, 100).await;
}

async fn drained(cluster: &Cluster) {
    eventually!(SOON, "the queue to be empty", cluster.stream_len("S").await == 0);
}

/// The stream ids in the `X-Rhio-Source` headers, in order and without repeats.
async fn stream_ids(cluster: &Cluster) -> Vec<String> {
    let records = records(cluster, "S").await;
    let mut ids: Vec<_> =
        records.iter().map(|record| record.header("X-Rhio-Source").unwrap()[..16].to_owned()).collect();
    ids.dedup();
    ids
}

#[tokio::test]
async fn streams_that_are_edited_between_restarts_deliver_each_message_once() {
    let (mut a, mut b) = pair_of("limits", "workqueue").await;
    replicate_100(&mut a, &mut b).await;
    work_off(&b, 100).await;
    tokio::join!(edit_between_restarts(&mut a, "S"), edit_between_restarts(&mut b, "S"));
    send(&a, 100..101).await;
    holds(&b, [100]).await;
    assert_eq!(info(&b, "S").await["state"]["last_seq"], 101);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_source_keeps_its_id() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    replicate_100(&mut a, &mut b).await;
    restore_in_place(&a, "S").await;
    send(&a, 100..130).await;
    holds(&b, 0..130).await;
    a.rhio.restart().await;
    send(&a, 130..131).await;
    holds(&b, 0..131).await;
    assert_eq!(stream_ids(&b).await.len(), 1);
    finish(a, b).await;
}

#[tokio::test]
async fn an_older_backup_of_the_source_reuses_sequences_without_a_loss() {
    let (mut a, mut b) = pair_of("limits", "workqueue").await;
    replicate_100(&mut a, &mut b).await;
    let older = backup(&a, "S").await;
    send(&a, 100..120).await;
    wait_for_commits(&b, 120).await;
    work_off(&b, 120).await;
    restore(&a, &older).await;
    send(&a, 120..150).await;
    holds(&b, 120..150).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_restored_without_the_state_stream_takes_its_id_from_the_subscriber() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    replicate_100(&mut a, &mut b).await;
    a.rhio.kill();
    restore_in_place(&a, "S").await;
    delete_stream(&a, "RHIO").await;
    send(&a, 100..130).await;
    a.start().await;
    holds(&b, 0..130).await;
    assert_eq!(stream_ids(&b).await.len(), 1);
    finish(a, b).await;
}

/// The backup holds jobs that are replicated, acknowledged and pruned from the log before it is restored.
async fn restored_queue(retention: &str) {
    let (mut a, mut b) = pair_of(retention, "limits").await;
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    replicate_100(&mut a, &mut b).await;
    drained(&a).await;
    restore_in_place(&a, "S").await;
    b.rhio.terminate().await;
    send(&a, 100..110).await;
    let older = backup(&a, "S").await;
    b.start().await;
    holds(&b, 0..110).await;
    send(&a, 110..111).await;
    holds(&b, 0..111).await;
    drained(&a).await;
    eventually!(SOON, "the log to be pruned", a.rhio.get("/api/v1/operations/count").await.json()["count"] == 1);

    restore(&a, &older).await;
    send(&a, 111..115).await;
    holds(&b, 0..115).await;
    drained(&a).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_work_queue_does_not_send_its_jobs_again() {
    restored_queue("workqueue").await;
}

#[tokio::test]
async fn a_restored_interest_stream_does_not_send_its_messages_again() {
    restored_queue("interest").await;
}

#[tokio::test]
async fn a_restored_destination_does_not_get_finished_jobs_again() {
    for retention in ["workqueue", "interest", "limits"] {
        let (mut a, mut b) = pair_of("limits", retention).await;
        replicate_100(&mut a, &mut b).await;
        work_off(&b, 100).await;
        restore_in_place(&b, "S").await;
        send(&a, 100..101).await;
        holds(&b, [100]).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn an_older_backup_of_the_destination_is_refilled_from_its_end() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    b.rhio.allow_event("destination_lost_messages");
    replicate_100(&mut a, &mut b).await;
    common::stream(&b, "S").await.delete_message(50).await.unwrap();
    let older = backup(&b, "S").await;
    send(&a, 100..120).await;
    wait_for_commits(&b, 120).await;
    restore(&b, &older).await;
    holds(&b, (0..49).chain(50..120)).await;
    assert_eq!(info(&b, "S").await["state"]["last_seq"], 120, "nothing was written twice");
    finish(a, b).await;
}

#[tokio::test]
async fn an_older_backup_of_a_queue_is_refilled_when_a_write_reveals_the_restore() {
    let (mut a, mut b) = pair_of("limits", "workqueue").await;
    b.rhio.allow_event("destination_lost_messages");
    replicate_100(&mut a, &mut b).await;
    work_off(&b, 100).await;
    send(&a, 100..110).await;
    wait_for_commits(&b, 110).await;
    let older = backup(&b, "S").await;
    send(&a, 110..120).await;
    wait_for_commits(&b, 120).await;
    restore(&b, &older).await;
    send(&a, 120..121).await;
    eventually!(SOON, "the queue to be refilled", b.stream_len("S").await == 21);
    holds(&b, 100..121).await;
    finish(a, b).await;
}

/// Sequences do not reveal the restore to rhio's next write, because local messages have passed the ones that it knows.
#[tokio::test]
async fn a_write_right_after_a_restore_does_not_hide_the_gap_before_it() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    b.rhio.allow_event("destination_lost_messages");
    replicate_100(&mut a, &mut b).await;
    let older = backup(&b, "S").await;
    send(&a, 100..102).await;
    wait_for_commits(&b, 102).await;
    restore(&b, &older).await;
    send(&b, 1000..1003).await;
    send(&a, 102..103).await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_that_is_created_again_replicates_from_its_start() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    replicate_100(&mut a, &mut b).await;
    a.rhio.terminate().await;
    delete_stream(&a, "S").await;
    a.create_stream("S", &["s.>"]).await;
    // The same payloads at the same sequences, and more.
    send(&a, 0..120).await;
    a.start().await;
    holds(&b, (0..100).chain(0..120)).await;
    assert_eq!(stream_ids(&b).await.len(), 2);
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_seeded_from_a_backup_gets_only_what_it_lacks() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    send(&a, 0..100).await;
    restore(&b, &backup(&a, "S").await).await;
    // The destination has dropped the oldest ones since.
    common::stream(&b, "S").await.purge().sequence(21).await.unwrap();
    send(&a, 100..101).await;
    // If the author is slow to sign its history, the subscriber compares again after a first transfer.
    a.start().await;
    eventually!(SOON, "the history to be signed", counted(&a, "rhio_sealed_messages_total").await >= 101.0);
    b.start().await;
    holds(&b, 20..101).await;
    assert_eq!(counted(&a, "rhio_sent_messages_total").await, 1.0, "the seed's payloads stay at the author");
    b.rhio.restart().await;
    send(&a, 101..102).await;
    holds(&b, 20..102).await;
    finish(a, b).await;
}

#[tokio::test]
async fn local_messages_at_the_same_sequences_are_no_seed() {
    let (mut a, mut b) = pair_of("limits", "limits").await;
    tokio::join!(send(&a, 0..20), send(&b, 0..20));
    send(&a, 20..21).await;
    start(&mut a, &mut b).await;
    holds(&b, (0..20).chain(0..21)).await;
    finish(a, b).await;
}

async fn buckets() -> (Cluster, Cluster, kv::Store, kv::Store) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    replicate(&mut a, &mut b, "$KV.K.>", "KV_K");
    let (source, copy) = tokio::join!(bucket(&a), bucket(&b));
    (a, b, source, copy)
}

async fn wait_for_value(bucket: &kv::Store, key: &str, value: &str, deadline: Duration) {
    eventually!(
        deadline,
        format!("{key} to be {value}"),
        bucket.get(key).await.ok().flatten().is_some_and(|v| v == value)
    );
}

#[tokio::test]
async fn a_restored_bucket_does_not_take_values_back() {
    let (mut a, mut b, source, copy) = buckets().await;
    start(&mut a, &mut b).await;
    source.put("key", "1".into()).await.unwrap();
    let older = backup(&a, "KV_K").await;
    for value in 2..=9 {
        source.put("key", value.to_string().into()).await.unwrap();
        wait_for_value(&copy, "key", &value.to_string(), SOON).await;
    }
    tokio::join!(restore(&a, &older), restore_in_place(&b, "KV_K"));
    source.put("other", "new".into()).await.unwrap();
    wait_for_value(&copy, "other", "new", SOON).await;
    assert_eq!(copy.get("key").await.unwrap().unwrap(), "9");
    assert_eq!(info(&b, "KV_K").await["state"]["last_seq"], 10);
    finish(a, b).await;
}

/// The backup has only the first value of a key, and is restored while the author is stopped.
async fn restored_first_value(is_signed: bool) {
    let (mut a, mut b, source, copy) = buckets().await;
    source.put("key", "1".into()).await.unwrap();
    let older = backup(&a, "KV_K").await;
    if is_signed {
        start(&mut a, &mut b).await;
        wait_for_value(&copy, "key", "1", SOON).await;
    }
    for value in 2..=9 {
        source.put("key", value.to_string().into()).await.unwrap();
    }
    if !is_signed {
        start(&mut a, &mut b).await;
    }
    wait_for_value(&copy, "key", "9", SOON).await;
    a.rhio.terminate().await;
    restore(&a, &older).await;
    a.start().await;
    source.put("other", "new".into()).await.unwrap();
    wait_for_value(&copy, "other", "new", SOON).await;
    assert_eq!(copy.get("key").await.unwrap().unwrap(), "9");

    // An empty destination becomes equal to the source.
    delete_stream(&b, "KV_K").await;
    let copy = bucket(&b).await;
    wait_for_value(&copy, "other", "new", SOON).await;
    assert_eq!(copy.get("key").await.unwrap().unwrap(), "1");
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_value_that_was_signed_does_not_replace_a_later_one() {
    restored_first_value(true).await;
}

#[tokio::test]
async fn a_restored_value_that_was_never_signed_does_not_replace_a_later_one() {
    restored_first_value(false).await;
}

#[tokio::test]
async fn a_quiet_bucket_that_is_created_again_is_refilled() {
    let (mut a, mut b, source, copy) = buckets().await;
    start(&mut a, &mut b).await;
    source.put("key", "value".into()).await.unwrap();
    wait_for_value(&copy, "key", "value", SOON).await;
    wait_for_commits(&b, 1).await;
    delete_stream(&b, "KV_K").await;
    wait_for_value(&bucket(&b).await, "key", "value", Duration::from_secs(15)).await;
    finish(a, b).await;
}

#[tokio::test]
async fn objects_stay_readable_when_their_stores_are_restored() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    replicate(&mut a, &mut b, "$O.O.>", "OBJ_O");
    let restore_both = async |a: &mut Cluster, b: &mut Cluster| {
        tokio::join!(restore_in_place(a, "OBJ_O"), restore_in_place(b, "OBJ_O"));
    };
    objects_survive(&mut a, &mut b, restore_both).await;
    finish(a, b).await;
}

/// Moves the timestamps of the first messages of stream `S` an hour ahead, in the files of its stopped server. The messages must
/// have no headers.
fn stamp_ahead(cluster: &Cluster, count: usize) {
    let folder = cluster.nats.store_path().join("jetstream/$G/streams/S/msgs");
    let mut block = std::fs::read(folder.join("1.blk")).unwrap();
    let key = Sha256::digest("S-1");
    let key = highway::Key(std::array::from_fn(|at| u64::from_le_bytes(key[at * 8..][..8].try_into().unwrap())));
    let mut rest = block.as_mut_slice();
    for _ in 0..count {
        // Length, sequence, timestamp, subject length, subject, payload, checksum.
        let len = u32::from_le_bytes(rest[..4].try_into().unwrap()) as usize;
        let record = rest.split_off_mut(..len).unwrap();
        let time = u64::from_le_bytes(record[12..20].try_into().unwrap()) + 3_600_000_000_000;
        record[12..20].copy_from_slice(&time.to_le_bytes());
        let checksum = HighwayHasher::new(key).hash64(&[&record[4..20], &record[22..len - 8]].concat());
        record[len - 8..].copy_from_slice(&checksum.to_le_bytes());
    }
    std::fs::write(folder.join("1.blk"), block).unwrap();
    std::fs::remove_file(folder.join("index.db")).unwrap();
}

#[tokio::test]
async fn timestamps_that_go_back_cause_no_duplicates_in_a_new_log() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut b);
    for number in 0..60 {
        publish(&a, "s.x", &[], number.to_string()).await;
    }
    a.nats.stop().await;
    stamp_ahead(&a, 50);
    a.nats.restart().await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 60).await;
    let time = |record: &Record| record.header("X-Rhio-Source").unwrap().rsplit('/').next().unwrap().to_owned();
    let replicated = records(&b, "S").await;
    assert!(time(&replicated[49]) > time(&replicated[50]));

    // A restart continues the log without a warning.
    a.rhio.restart().await;
    send(&a, 60..61).await;
    holds(&b, 0..61).await;
    a.rhio.kill();
    delete_stream(&a, "RHIO").await;
    a.start().await;
    send(&a, 61..62).await;
    holds(&b, 0..62).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_with_copied_headers_is_counted_and_named() {
    let (mut a, mut b) = replicating_pair().await;
    b.create_stream("R", &["r.>"]).await;
    b.publish("r.>", "R");
    b.publish("s.>", "S");
    b.rhio.allow_events([
        LogEvent::code("message-not-replicable"),
        LogEvent::code("messages-lost").text("not replicable"),
    ]);
    start(&mut a, &mut b).await;
    send(&a, 0..1).await;
    let received = wait_for_records(&b, "S", 1).await.remove(0);
    let names = ["X-Rhio-PublicKey", "X-Rhio-Operation", "X-Rhio-Source"];
    let headers = names.map(|name| (name, received.header(name).unwrap()));
    // Into another stream, beside the original, and with the headers in another order.
    publish(&b, "r.x", &headers, "reply").await;
    publish(&b, "s.y", &headers, "reply").await;
    publish(&b, "s.y", &headers[..1], "reply").await;
    b.rhio
        .wait_for_event(
            LogEvent::code("message-not-replicable").text("message 1: it has an X-Rhio-PublicKey header"),
            SOON,
        )
        .await;
    eventually!(SOON, "all three to be counted", counted(&b, "rhio_unreplicable_messages_total").await == 3.0);
    assert_eq!(texts(&records(&a, "S").await), ["0"]);
    finish(a, b).await;
}

mod release {
    use super::*;

    /// More manifests than a provider sends without an acknowledgement, and more messages than the author has signed at the start.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "too slow for CI: make test-release"]
    async fn soak_a_large_seed_is_recognised() {
        let (mut a, mut b) = pair_of("limits", "limits").await;
        let mut publisher = a.publisher(&["s.x"]).await.size(40);
        publisher.publish(300_000).await;
        restore(&b, &backup(&a, "S").await).await;
        publisher.publish(1).await;
        start(&mut a, &mut b).await;
        eventually!(4 * SOON, "the new message", b.stream_len("S").await > 300_000);
        caught_up(&b).await;
        assert_eq!(b.stream_len("S").await, 300_001);
        finish(a, b).await;
    }
}
