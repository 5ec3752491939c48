//! Records the state fixtures that `make test` opens, and checks that the current version continues from a fresh recording.
//!
//! `make state-fixtures` keeps the recordings: it sets `RHIO_TEST_WRITE_FIXTURES` to the folder of the checked-in ones.

use common::formats::{buckets, features, moves, patterns, recording, released, standby, streams};

async fn record_and_resume(commit: &str) {
    let temporary = tempfile::tempdir().unwrap();
    let folder = recording(commit, temporary.path());
    streams::record(&released(commit), &folder).await;
    buckets::record(&released(commit), &folder).await;
    streams::resume(&folder).await;
    buckets::resume(&folder).await;
    if matches!(commit, "30392df9" | "dbe26184" | "1057764b" | "c9770d0b") {
        features::record(&released(commit), &folder).await;
        features::resume(&folder).await;
    }
    if matches!(commit, "dbe26184" | "1057764b" | "c9770d0b") {
        standby::record(&released(commit), &folder).await;
        standby::resume(&folder).await;
    }
    if matches!(commit, "1057764b" | "c9770d0b") {
        patterns::record(&released(commit), &folder).await;
        patterns::resume(&folder).await;
    }
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_f4e52a8_is_continued() {
    record_and_resume("f4e52a8").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_1b73891_is_continued() {
    record_and_resume("1b73891").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_30392df9_is_continued() {
    record_and_resume("30392df9").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_dbe26184_is_continued() {
    record_and_resume("dbe26184").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_1057764b_is_continued() {
    record_and_resume("1057764b").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_state_of_c9770d0b_is_continued() {
    record_and_resume("c9770d0b").await;
}

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn fresh_moved_objects_of_c9770d0b_are_continued() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = recording("c9770d0b", temporary.path());
    moves::record(&released("c9770d0b"), &folder).await;
    moves::resume(&folder).await;
}
