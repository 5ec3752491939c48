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

mod migration {
    use common::formats::streams::{ROUTES, Worker, assert_drained, configure, publish_all};
    use common::formats::{fixture, released, store};
    use common::{finish, records, start, texts, wait_for_commits};

    #[tokio::test]
    #[ignore = "needs the released binary: make test-compat"]
    async fn state_of_0_1_that_0_6_has_half_converted_is_continued() {
        let saved = tempfile::tempdir().unwrap();
        let (mut a, mut b) = store::pair(Some(&released("c9770d0b"))).await;
        let folder = fixture("f4e52a8").join("streams");
        tokio::join!(store::restore(&mut a, &folder), store::restore(&mut b, &folder));
        configure(&mut a, &mut b);
        start(&mut a, &mut b).await;
        for worker in Worker::start_all(&b).await {
            assert_eq!(texts(&worker.until(b"signed").await), ["signed"]);
        }
        wait_for_commits(&b, ROUTES.len() as u32).await;
        assert_drained(&a, &b).await;
        assert!(records(&b, "RHIO").await.iter().any(store::is_old_format));
        tokio::join!(a.rhio.terminate(), b.rhio.terminate());
        tokio::join!(store::save(&mut a, saved.path()), store::save(&mut b, saved.path()));

        let (mut a, mut b) = store::pair(None).await;
        tokio::join!(store::restore(&mut a, saved.path()), store::restore(&mut b, saved.path()));
        configure(&mut a, &mut b);
        b.rhio.set_env("RHIO_TEST_CERTAIN_SECONDS", "0");
        publish_all(&a, "upgraded").await;
        start(&mut a, &mut b).await;
        for worker in Worker::start_all(&b).await {
            assert_eq!(texts(&worker.until(b"upgraded").await), ["upgraded"]);
        }
        assert_drained(&a, &b).await;
        b.rhio.restart().await;
        store::assert_old_logs_purged(&b).await;
        finish(a, b).await;
    }
}
