//! Records the state fixtures that `make test` opens, and checks that the current version continues from a fresh recording.
//!
//! `make state-fixtures` sets `RHIO_TEST_WRITE_FIXTURES`, which replaces the checked-in ones.

use common::formats::{buckets, features, fixture, standby, streams};

use crate::versions::released;

async fn record_and_resume(commit: &str) {
    let temporary = tempfile::tempdir().unwrap();
    let is_kept = std::env::var_os("RHIO_TEST_WRITE_FIXTURES").is_some();
    let folder = if is_kept { fixture(commit) } else { temporary.path().to_owned() };
    if folder.exists() {
        std::fs::remove_dir_all(&folder).unwrap();
    }
    streams::record(&released(commit), &folder).await;
    buckets::record(&released(commit), &folder).await;
    streams::resume(&folder).await;
    buckets::resume(&folder).await;
    if matches!(commit, "30392df9" | "dbe26184") {
        features::record(&released(commit), &folder).await;
        features::resume(&folder).await;
    }
    if commit == "dbe26184" {
        standby::record(&released(commit), &folder).await;
        standby::resume(&folder).await;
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
