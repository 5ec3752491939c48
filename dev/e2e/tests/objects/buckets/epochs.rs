//! When a catalog starts a new epoch: for compaction, and after a NATS restart only if its end was lost.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use common::buckets::{Heard, Kind, delete, get, keys, lines_with, pair_of, put, sync, wait_for_object};
use common::{SOON, expect_nats_outage, expect_restarts, finish, records, start};
use serde_json::Value;
use testkit::checker::Record;
use testkit::{Cluster, eventually};

async fn pair() -> (Cluster, Cluster) {
    pair_of(Kind::Folder, Kind::Folder, Some("follow")).await
}

/// The stored operations of a node's catalogs, or of its copies of them.
async fn operations(cluster: &Cluster) -> Vec<Record> {
    let mut records = records(cluster, "RHIO").await;
    records.retain(|record| record.subject.contains(".ops."));
    records
}

fn subjects(operations: &[Record]) -> BTreeSet<&str> {
    operations.iter().map(|record| record.subject.as_str()).collect()
}

fn bytes(operations: &[Record]) -> usize {
    operations.iter().map(|record| record.payload.len()).sum()
}

/// Waits until a node stores one catalog, which is not that of `before`.
async fn wait_for_new_epoch(cluster: &Cluster, before: &[Record]) -> Vec<Record> {
    eventually!(SOON, format!("one new epoch at {}", cluster.rhio.name()), {
        let now = operations(cluster).await;
        let is_replaced = subjects(&now).len() == 1 && subjects(&now).is_disjoint(&subjects(before));
        if is_replaced { Ok(now) } else { Err(format!("{:?}", subjects(&now))) }
    })
}

/// Writes objects, and waits until they have arrived.
async fn replicate(a: &Cluster, b: &Cluster, numbers: impl Iterator<Item = usize> + Clone, content: &str) {
    for number in numbers.clone() {
        put(a, "out", &format!("d/{number:03}"), format!("{content} {number}")).await;
    }
    for number in numbers {
        wait_for_object(b, "inbox", &format!("d/{number:03}"), format!("{content} {number}").as_bytes()).await;
    }
}

/// Runs `rhio wait` for the objects under `d/`.
async fn wait(a: &Cluster, b: &Cluster, timeout: &str) -> Value {
    let node = b.rhio.public_key();
    let output =
        a.rhio.cli(&["wait", "out/d/", "--strict=false", "--json", "--node", &node, "--timeout", timeout]).await;
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn assert_signed_for(a: &Cluster, b: &Cluster) {
    let result = wait(a, b, "30s").await;
    assert_eq!(result["state"], "done", "{result}");
}

fn compact_early(a: &mut Cluster) {
    a.rhio.set_env("RHIO_TEST_COMPACTION_SLACK", "10");
    a.rhio.set_env("RHIO_TEST_COMPACTION_SECONDS", "0");
}

const OBJECTS: Range<usize> = 0..20;

#[tokio::test]
async fn overwrites_are_compacted_while_rhio_runs() {
    let (mut a, mut b) = pair().await;
    compact_early(&mut a);
    let arrivals = Heard::at(&b).await;
    put(&a, "out", "unchanged", "unchanged").await;
    start(&mut a, &mut b).await;
    replicate(&a, &b, OBJECTS, "round 0").await;
    let first = operations(&a).await;
    for round in 1..=8 {
        replicate(&a, &b, OBJECTS, &format!("round {round}")).await;
    }
    for cluster in [&a, &b] {
        eventually!(SOON, format!("the state of {} to shrink", cluster.rhio.name()), {
            let size = bytes(&operations(cluster).await);
            if size < 4 * bytes(&first) { Ok(()) } else { Err(format!("{size} bytes, from {}", bytes(&first))) }
        });
    }
    wait_for_new_epoch(&a, &first).await;
    assert_signed_for(&a, &b).await;
    assert_eq!(lines_with(&a, "catalog_started"), 1, "no epoch came from a listing");
    assert_eq!(arrivals.keys().iter().filter(|key| *key == "unchanged").count(), 1);
    assert_eq!(keys(&b, "inbox").await, keys(&a, "out").await);
    finish(a, b).await;
}

/// After the filter has changed, only an explicit delete makes a subscriber remove an object.
#[tokio::test]
async fn a_filtered_catalog_keeps_its_deletes_through_compactions_and_a_crash() {
    let (mut a, mut b) = pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_restarts);
    a.rhio.allow_event("config_warning");
    compact_early(&mut a);
    for key in ["d/deleted", "excluded"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    replicate(&a, &b, OBJECTS, "first").await;
    eventually!(SOON, "all objects", keys(&b, "inbox").await == keys(&a, "out").await);
    b.rhio.terminate().await;

    a.rhio.terminate().await;
    a.rhio.rewrite_config(|config| config.publish_bucket_options = vec![(0, "prefix: d/".to_owned())]);
    delete(&a, "out", "d/deleted").await;
    a.rhio.set_env("RHIO_FAILPOINTS", "snapshot-stored:2");
    a.start().await;
    let mut round = 0;
    eventually!(SOON, "a crash in the second compaction", {
        round += 1;
        for number in OBJECTS {
            put(&a, "out", &format!("d/{number:03}"), format!("round {round}")).await;
        }
        a.rhio.wait_exit(Duration::from_millis(100)).await.is_some()
    });
    a.rhio.remove_env("RHIO_FAILPOINTS");
    start(&mut a, &mut b).await;
    replicate(&a, &b, OBJECTS, "last").await;
    eventually!(SOON, "the delete", get(&b, "inbox", "d/deleted").await.is_none());
    assert!(get(&b, "inbox", "excluded").await.is_some());
    wait_for_new_epoch(&a, &[]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_nats_restart_continues_the_catalog() {
    let (mut a, mut b) = pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    start(&mut a, &mut b).await;
    replicate(&a, &b, OBJECTS, "first").await;
    sync(&a, &b, "first").await;
    let signed = operations(&a).await;
    let copied = operations(&b).await;

    a.nats.restart().await;
    a.rhio.wait_for_event("catalog_continued", SOON).await;
    assert_eq!(operations(&a).await, signed, "nothing is signed again");
    assert_eq!(operations(&b).await, copied, "nothing is sent again");

    // The server is frozen and then killed, so the append of this change gets no response.
    a.nats.pause();
    put(&a, "out", "during", "during").await;
    eventually!(SOON, "the change to be signed", {
        a.rhio.get("/api/v1/publications").await.json()[0]["lag"]["objects"] != 0
    });
    a.nats.kill();
    a.nats.restart().await;
    wait_for_object(&b, "inbox", "during", b"during").await;
    eventually!(SOON, "the second check", lines_with(&a, "catalog_continued") == 2);
    assert_eq!(operations(&a).await.len(), signed.len() + 1);

    // The next process continues it too.
    a.rhio.restart().await;
    sync(&a, &b, "restarted").await;
    let after = operations(&a).await;
    assert!(after.starts_with(&signed) && subjects(&after) == subjects(&signed));
    finish(a, b).await;
}

#[tokio::test]
async fn a_nats_restart_that_loses_the_catalogs_end_starts_an_epoch() {
    let (mut a, mut b) = pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    start(&mut a, &mut b).await;
    sync(&a, &b, "kept").await;
    let store = a.nats.snapshot_store();
    sync(&a, &b, "lost").await;
    let signed = operations(&a).await;

    // With its subscriber stopped, only the author's memory shows what it has sent.
    b.rhio.terminate().await;
    a.nats.kill();
    a.nats.restore_store(&store);
    a.nats.restart().await;
    wait_for_new_epoch(&a, &signed).await;
    b.start().await;
    sync(&a, &b, "after").await;
    assert_eq!(keys(&b, "inbox").await, keys(&a, "out").await);
    assert_eq!(b.rhio.get("/api/v1/forks").await.json(), serde_json::json!([]));
    finish(a, b).await;
}

/// While the author is frozen, a second process with its key replicates an object. A power cut then erases what that
/// process has signed. `has_own_epoch`: it started an epoch, and did not continue the author's.
async fn erase_a_second_process(has_own_epoch: bool) {
    let (mut a, mut b) = pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    a.rhio.allow_event("subscriber_log_mismatch");
    b.rhio.allow_events(["author-forked", "peer-violation", "peer_data_rejected"]);
    start(&mut a, &mut b).await;
    sync(&a, &b, "kept").await;
    b.rhio.terminate().await;
    let signed = operations(&a).await;
    a.rhio.pause();
    let store = a.nats.snapshot_store();

    if has_own_epoch {
        a.nats.restart().await;
    }
    let mut second = a.rhio.replica("second").build();
    second.allow_event("same-key-twice");
    second.start().await;
    b.rhio.rewrite_config(|config| config.nodes = vec![second.as_node()]);
    b.start().await;
    put(&a, "out", "erased", "erased").await;
    wait_for_object(&b, "inbox", "erased", b"erased").await;
    assert_eq!(subjects(&operations(&a).await) != subjects(&signed), has_own_epoch);
    b.rhio.terminate().await;
    second.kill();
    a.nats.kill();
    a.nats.restore_store(&store);
    a.nats.restart().await;

    // The first process signs these changes under the numbers that the second has used.
    delete(&a, "out", "erased").await;
    put(&a, "out", "later", "later").await;
    a.rhio.resume();
    a.rhio.wait_for_event("catalog_continued", SOON).await;
    b.rhio.rewrite_config(|config| config.nodes = vec![a.rhio.as_node()]);
    b.start().await;
    wait_for_object(&b, "inbox", "later", b"later").await;
    wait_for_new_epoch(&a, &signed).await;
    eventually!(SOON, "equal buckets", keys(&b, "inbox").await == keys(&a, "out").await);
    finish(a, b).await;
}

#[tokio::test]
async fn a_catalog_that_a_power_cut_has_forked_is_replaced() {
    erase_a_second_process(false).await;
}

#[tokio::test]
async fn an_epoch_that_only_a_subscriber_has_is_replaced() {
    erase_a_second_process(true).await;
}

#[tokio::test]
async fn a_truncated_receipt_is_reported_until_compaction_closes_its_gaps() {
    const TRUNCATED: &str = "receipt-truncated";
    let (mut a, mut b) = pair().await;
    expect_restarts(&mut b);
    b.rhio.allow_event(TRUNCATED);
    let is_reported = async |b: &Cluster| {
        let subscription = b.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        subscription["notices"].as_array().is_some_and(|all| all.iter().any(|notice| notice["code"] == TRUNCATED))
    };
    // The author does not know this limit yet, so it does not compact.
    b.rhio.set_env("RHIO_TEST_RECEIPT_BYTES", "24");
    start(&mut a, &mut b).await;
    replicate(&a, &b, 0..80, "first").await;
    replicate(&a, &b, (0..80).step_by(2), "second").await;
    assert_ne!(wait(&a, &b, "1s").await["state"], "done");
    eventually!(SOON, "the notice", is_reported(&b).await);
    assert!(b.rhio.has_event(TRUNCATED));
    let signed = operations(&a).await;

    a.rhio.set_env("RHIO_TEST_RECEIPT_BYTES", "24");
    a.rhio.restart().await;
    assert!(bytes(&wait_for_new_epoch(&a, &signed).await) < bytes(&signed));
    assert_signed_for(&a, &b).await;
    eventually!(SOON, "the notice to clear", !is_reported(&b).await);
    finish(a, b).await;
}
