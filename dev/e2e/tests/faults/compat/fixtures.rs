//! Records the state fixtures of 0.6 that `make test` opens, and checks that the current version continues from a fresh
//! recording.
//!
//! `make state-fixtures` keeps the recordings: it sets `RHIO_TEST_WRITE_FIXTURES` to the folder of the checked-in ones.

use common::formats::{buckets, features, moves, patterns, recording, released, standby, streams};

use crate::compat::versions::RELEASED_COMMIT;

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn fresh_state_of_c9770d0b_is_continued() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = recording(RELEASED_COMMIT, temporary.path());
    let binary = released(RELEASED_COMMIT);
    streams::record(&binary, &folder).await;
    streams::resume(&folder).await;
    buckets::record(&binary, &folder).await;
    buckets::resume(&folder).await;
    features::record(&binary, &folder).await;
    features::resume(&folder).await;
    standby::record(&binary, &folder).await;
    standby::resume(&folder).await;
    patterns::record(&binary, &folder).await;
    patterns::resume(&folder).await;
}

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn fresh_moved_objects_of_c9770d0b_are_continued() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = recording(RELEASED_COMMIT, temporary.path());
    moves::record(&released(RELEASED_COMMIT), &folder).await;
    moves::resume(&folder).await;
}
