//! Slow, unreadable, refused or existing objects block no others. Failures are reported, and no content is transferred
//! needlessly.

use std::fs::{self, File};

use common::buckets::{
    Kind, bucket_pair, cluster, content, delete, keys, lines_with, pair_of, put, sync, wait_for_keys, wait_for_object,
    wait_until_gone,
};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, counted, finish, start, wait_for_commits};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

async fn entry(cluster: &Cluster, list: &str) -> Value {
    cluster.rhio.get("/api/v1/status").await.json()[list][0].clone()
}

/// For example, the first backups in a bucket.
#[tokio::test]
async fn small_objects_and_deletes_overtake_huge_objects() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    put(&a, "out", "goes", "goes").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "goes", b"goes").await;
    for number in 0..40 {
        // Sparse files.
        let file = File::create(a.folder().join("out").join(format!("huge-{number}"))).expect("a file");
        file.set_len(1 << 38).expect("it is as long as wanted");
    }
    eventually!(SOON, "some of them to be read", lines_with(&a, "object_hashing") >= 2);
    put(&a, "out", "small", "small").await;
    delete(&a, "out", "goes").await;
    wait_for_object(&b, "inbox", "small", b"small").await;
    wait_until_gone(&b, "inbox", "goes").await;
    finish(a, b).await;
}

/// A lifecycle rule has archived an object. With `forgotten`, the author has lost the outboard and must rehash it
/// first.
async fn archived_object(forgotten: bool) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    a.rhio.allow_text("failed to read 'ice'");
    b.rhio.allow_text("failed to replicate 'ice'");
    let proxy = S3Proxy::of(&mut a).await;
    let cold = content(1, 100_000);
    put(&a, "out", "ice", cold.clone()).await;
    put(&a, "out", "x", "x").await;
    a.start().await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    // Clear the content cache.
    a.rhio.terminate().await;
    if forgotten {
        fs::remove_dir_all(a.rhio.config.blobs_dir.as_ref().expect("a folder")).expect("it can be removed");
    }
    proxy.set(|asked| match asked.method == "GET" && asked.path.ends_with("/ice") {
        true => Fate::refusal(403, "InvalidObjectState"),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "x", b"x").await;
    for (cluster, list, code, expected) in [
        (&a, "publications", "object-archived", "InvalidObjectState"),
        (&b, "subscriptions", "object-unread", "the author cannot read the object"),
    ] {
        eventually!(SOON, format!("'ice' among the {list}"), {
            let entry = entry(cluster, list).await;
            let one = &entry["obstacles"][0];
            let has_error = one["problem"].as_str().is_some_and(|has_error| has_error.contains(expected));
            if one["name"] == "ice" && one["code"] == code && has_error { Ok(()) } else { Err(entry.to_string()) }
        });
    }
    proxy.heal();
    wait_for_object(&b, "inbox", "ice", &cold).await;
    for (cluster, list) in [(&a, "publications"), (&b, "subscriptions")] {
        eventually!(SOON, "nothing to be wrong", entry(cluster, list).await["obstacle_count"] == 0);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn an_archived_object_is_reported_on_both_sides() {
    archived_object(false).await;
    archived_object(true).await;
}

#[tokio::test]
async fn unreadable_content_is_served_from_an_identical_object() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    a.rhio.allow_events([
        LogEvent::containing("failed to read"),
        LogEvent::containing("the author cannot read '"),
        LogEvent::containing("object temporarily unreadable"),
    ]);
    b.rhio.allow_text("failed to replicate '");
    let proxy = S3Proxy::of(&mut a).await;
    for (key, number) in [("one-a", 1), ("one-b", 1), ("two-a", 2), ("two-b", 2)] {
        put(&a, "out", key, content(number, 100_000)).await;
    }
    a.start().await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    // Clear the content cache.
    a.rhio.terminate().await;
    // Covers both lookup orders.
    let is_forbidden = |path: &str| path.ends_with("/one-a") || path.ends_with("/two-b");
    proxy.set(move |asked| match asked.method == "GET" && is_forbidden(&asked.path) {
        true => Fate::refusal(403, "AccessDenied"),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["one-a", "one-b", "two-a", "two-b"]).await;
    finish(a, b).await;
}

/// For example, a policy denies one prefix.
#[tokio::test]
async fn forbidden_objects_do_not_block_deletes() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events([
            LogEvent::containing("failed to read"),
            LogEvent::containing("the author cannot read '"),
            LogEvent::containing("object temporarily unreadable"),
        ]);
    }
    let proxy = S3Proxy::of(&mut a).await;
    proxy.set(|asked| match asked.path.contains("/secret/") {
        true => Fate::refusal(403, "AccessDenied"),
        false => Fate::Pass,
    });
    // The forbidden keys sort first in every listing.
    for key in ["secret/1", "secret/2", "x", "y"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["x", "y"]).await;
    delete(&a, "out", "x").await;
    wait_for_keys(&b, "inbox", &["y"]).await;
    finish(a, b).await;
}

/// For example, one author has a slow link.
#[tokio::test]
async fn a_slow_author_does_not_block_another() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    let mut slow = cluster("slow", Kind::Folder).await;
    slow.create_bucket("out").await;
    slow.publish_bucket("out");
    testkit::link(&mut slow, &mut b);
    b.create_bucket("copy").await;
    b.subscribe_bucket("out", "copy", &slow);
    slow.rhio.rewrite_config(|config| config.extra = "network: { max_rate: 1Mbit/s, compression: never }".to_owned());
    for number in 0..4 {
        // Sparse files, each fetched in four concurrent parts.
        let file = File::create(slow.folder().join("out").join(format!("large-{number}"))).expect("a file");
        file.set_len((40 << 20) + number).expect("it is as long as wanted");
    }
    tokio::join!(a.start(), b.start(), slow.start());
    let in_flight = async || b.rhio.get("/api/v1/transfers").await.json().as_array().map_or(0, Vec::len);
    eventually!(SOON, "all transfers to be in flight", in_flight().await == 4);
    let other = content(1, 9 << 20);
    put(&a, "out", "other", other.clone()).await;
    wait_for_object(&b, "inbox", "other", &other).await;
    // If the author stopped first, the subscriber would log the aborted transfers.
    finish(a, b).await;
    slow.rhio.finish().await;
}

fn is_stuck(asked: &Asked) -> bool {
    asked.is_write() && asked.path.contains("/stuck/")
}

/// A subscriber whose S3 server returns this error for one folder.
async fn refusing(status: u16, code: &'static str) -> (Cluster, Cluster, S3Proxy) {
    let (a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    b.rhio.allow_text("failed to replicate '");
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(move |asked| if is_stuck(asked) { Fate::refusal(status, code) } else { Fate::Pass });
    (a, b, proxy)
}

#[tokio::test]
async fn forbidden_objects_are_retried_one_at_a_time() {
    let (mut a, mut b, proxy) = refusing(403, "AccessDenied").await;
    for number in 0..20 {
        put(&a, "out", &format!("stuck/{number}"), content(number, 5_000)).await;
    }
    start(&mut a, &mut b).await;
    let tried = || proxy.count(is_stuck);
    eventually!(SOON, "each to be tried once, and some again", tried() >= 23);
    put(&a, "out", "free", "free").await;
    wait_for_object(&b, "inbox", "free", b"free").await;
    assert!(tried() <= 26, "{} requests", tried());
    proxy.heal();
    eventually!(SOON, "all objects", keys(&b, "inbox").await.len() == 21);
    finish(a, b).await;
}

#[tokio::test]
async fn nothing_is_fetched_while_the_destination_is_full() {
    let (mut a, mut b, proxy) = refusing(507, "XMinioStorageFull").await;
    put(&a, "out", "stuck/first", content(0, 5_000)).await;
    start(&mut a, &mut b).await;
    b.rhio.wait_for_text("failed to replicate 'stuck/first'", SOON).await;
    for number in 1..=20 {
        put(&a, "out", &format!("stuck/{number}"), content(number, 5_000)).await;
    }
    eventually!(SOON, "all of them to be named", entry(&b, "subscriptions").await["obstacle_count"] == 21);
    put(&a, "out", "small", "fits").await;
    wait_for_object(&b, "inbox", "small", b"fits").await;
    let fetched = proxy.count(|asked| is_stuck(asked) && !asked.path.ends_with("/first"));
    assert!(fetched <= 2, "{fetched} were fetched");
    proxy.heal();
    eventually!(SOON, "all objects", keys(&b, "inbox").await.len() == 22);
    finish(a, b).await;
}

/// As after a loss of the node's state: the objects are recognised without a transfer.
#[tokio::test]
async fn existing_objects_are_not_fetched() {
    const COUNT: u64 = 400;
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    start(&mut a, &mut b).await;
    // After this, the subscriber knows that the bucket honours `If-None-Match`.
    sync(&a, &b, "first").await;
    let (out, inbox) = (a.s3().bucket("out"), b.s3().bucket("inbox"));
    for bucket in [&inbox, &out] {
        for some in (0..COUNT).collect::<Vec<_>>().chunks(50) {
            let put = |number: &u64| {
                let (key, bytes) = (format!("k{number}"), content(*number, 20_000));
                async move { bucket.put(&key, bytes).await }
            };
            futures_util::future::join_all(some.iter().map(put)).await;
        }
    }
    wait_for_commits(&b, COUNT as u32 + 2).await;
    let fetched = counted(&b, "rhio_transfer_bytes_total").await / 20_000.0;
    assert!(fetched < COUNT as f64 / 2.0, "{fetched} of {COUNT} were fetched");
    finish(a, b).await;
}
