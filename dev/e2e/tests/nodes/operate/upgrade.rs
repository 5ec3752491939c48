//! The current version continues from the state that 0.5 has left.

use common::formats::{buckets, features, fixture, patterns, standby, streams};

const COMMIT: &str = "1057764b";

#[tokio::test]
async fn streams_and_queues_are_continued() {
    streams::resume(&fixture(COMMIT)).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn buckets_are_continued() {
    buckets::resume(&fixture(COMMIT)).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_collection_votes_receipts_pins_pause_and_peer_are_continued() {
    features::resume(&fixture(COMMIT)).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_exclusive_queue_followed_consumer_erasures_and_backup_are_continued() {
    standby::resume(&fixture(COMMIT)).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn patterns_roles_terms_and_indexes_are_continued() {
    patterns::resume(&fixture(COMMIT)).await;
}
