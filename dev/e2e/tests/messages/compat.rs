//! Tests that need a released daemon. The others are in the `faults` binary.

/// `make state-fixtures` keeps these recordings.
mod fixtures {
    use common::formats::{recording, released};

    use crate::mirrors::released::{COMMIT, Stage};

    #[tokio::test]
    #[ignore = "needs the released binary: make test-compat"]
    async fn fresh_mirrors_of_c9770d0b_are_continued() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = recording(COMMIT, temporary.path());
        for stage in [Stage::Demoted, Stage::Promoting, Stage::Kept] {
            stage.record(&released(COMMIT), &folder).await;
            stage.resume(&folder).await;
        }
    }
}
