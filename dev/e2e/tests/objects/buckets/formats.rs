//! State written by other versions of rhio.

use common::buckets::{
    Kind, content, delete, keys, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::formats::{SAYS_SO, buckets, features, fixture, standby, use_unknown_format};
use common::{SOON, counted, finish, start};

#[tokio::test]
async fn a_catalog_of_an_unknown_format_is_reported_and_rebuilt() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let large = content(1, 20 << 20);
    put(&a, "out", "large", large.clone()).await;
    put(&a, "out", "changed", "before").await;
    put(&a, "out", "deleted", "for now").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    sync(&a, &b, "before").await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_text(SAYS_SO);
        cluster.rhio.terminate().await;
        use_unknown_format(cluster).await;
    }
    put(&a, "out", "changed", "after").await;
    put(&a, "out", "new", "new").await;
    start(&mut a, &mut b).await;
    a.rhio.wait_for_text(SAYS_SO, SOON).await;
    b.rhio.wait_for_text(SAYS_SO, SOON).await;
    wait_for_object(&b, "inbox", "changed", b"after").await;
    wait_for_object(&b, "inbox", "new", b"new").await;
    // Earlier replicas still belong to the author, so its deletes apply to them.
    delete(&a, "out", "deleted").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    sync(&a, &b, "after").await;
    wait_for_keys(&b, "inbox", &keys(&a, "out").await.iter().map(String::as_str).collect::<Vec<_>>()).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let fetched = counted(&b, "rhio_transfer_bytes_total").await;
    assert!(fetched < 1e6, "{fetched} bytes were fetched again");
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn state_written_by_f4e52a8_is_continued() {
    buckets::resume(&fixture("f4e52a8")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn state_written_by_1b73891_is_continued() {
    buckets::resume(&fixture("1b73891")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn state_written_by_30392df9_is_continued() {
    buckets::resume(&fixture("30392df9")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_collection_votes_receipts_pins_pause_and_peer_of_30392df9_are_continued() {
    features::resume(&fixture("30392df9")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn state_written_by_dbe26184_is_continued() {
    buckets::resume(&fixture("dbe26184")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_collection_votes_receipts_pins_pause_and_peer_of_dbe26184_are_continued() {
    features::resume(&fixture("dbe26184")).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_exclusive_queue_followed_consumer_erasures_and_backup_of_dbe26184_are_continued() {
    standby::resume(&fixture("dbe26184")).await;
}
