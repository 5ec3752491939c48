//! Servers die in the middle of a transfer.

use serde_json::Value;
use testkit::{Cluster, LogLine, eventually};

use super::support::{PART, Source, expect_crashes};
use common::buckets::{Kind, bucket_pair, get};
use common::{SOON, start};

/// Bytes of the large object.
const LARGE: usize = 12 * PART + 99;

/// Two clusters in the middle of a large transfer, with some parts stored at the destination.
async fn mid_transfer() -> (Cluster, Cluster, Source) {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let mut source = Source::default();
    source.put(&a, "large", 7, LARGE).await;
    start(&mut a, &mut b).await;
    let bucket = b.s3().bucket("inbox");
    eventually!(SOON, "parts to be stored", bucket.parts("large").await > 2);
    (a, b, source)
}

/// The checks that follow the large object's transfer.
async fn arrived(a: &Cluster, b: &Cluster, mut source: Source) {
    source.put(a, "later", 8, 1000).await;
    source.settle(b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_authors_s3_dies_in_mid_transfer() {
    let (mut a, b, source) = mid_transfer().await;
    a.s3_mut().kill();
    a.s3_mut().restart().await;
    arrived(&a, &b, source).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscribers_s3_dies_in_mid_transfer() {
    let (a, mut b, source) = mid_transfer().await;
    b.s3_mut().kill();
    b.s3_mut().restart().await;
    arrived(&a, &b, source).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_author_dies_in_mid_transfer() {
    let (mut a, b, source) = mid_transfer().await;
    a.rhio.kill();
    assert!(get(&b, "inbox", "large").await.is_none(), "nothing is visible before it is whole");
    a.start().await;
    arrived(&a, &b, source).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscriber_dies_in_mid_transfer_and_fetches_only_what_is_missing() {
    let (a, mut b, source) = mid_transfer().await;
    b.rhio.kill();
    assert!(get(&b, "inbox", "large").await.is_none(), "nothing is visible before it is whole");
    let stored = b.s3().bucket("inbox").parts("large").await as u64;
    b.start().await;
    arrived(&a, &b, source).await;
    let number = |line: &LogLine, name: &str| line.field(name).and_then(Value::as_u64).expect("a number");
    let line = b.rhio.wait_for_event("upload_resumed", SOON).await;
    let there = number(&line, "there");
    // The parts in flight at the crash may have been acknowledged but not checkpointed.
    assert!(there >= stored.saturating_sub(4) * PART as u64 && there > 0, "{}", line.raw);
    let line = b.rhio.wait_for_event("upload_completed", SOON).await;
    assert_eq!(number(&line, "fetched"), LARGE as u64 - there, "{}", line.raw);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_nats_dies_in_mid_transfer() {
    let (mut a, mut b, source) = mid_transfer().await;
    b.nats.kill();
    b.nats.restart().await;
    a.nats.kill();
    a.nats.restart().await;
    arrived(&a, &b, source).await;
}
