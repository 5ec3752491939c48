//! Queues between this version and 0.6.

use common::buckets::Kind;
use common::queues::{assert_stranded, skip_at_a_replica};
use common::{SOON, expect_restarts};
use serde_json::json;
use testkit::{Cluster, eventually, link};

use crate::compat::versions::Version::{self, Current, CurrentWithFailPoints, V0_6};
use crate::compat::versions::{cluster, switch};

async fn three(author: Version, subscribers: Version) -> [Cluster; 3] {
    tokio::join!(
        cluster("a", Kind::Folder, author),
        cluster("b", Kind::Folder, subscribers),
        cluster("c", Kind::Folder, subscribers)
    )
    .into()
}

async fn assert_skipped_job_stays(author: Version, subscribers: Version) {
    for was_sent in [false, true] {
        let mut all = three(author, subscribers).await;
        skip_at_a_replica(&mut all, was_sent).await;
        assert_stranded(&all[0], 2, "skipped").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_job_that_a_released_subscriber_has_skipped_stays() {
    assert_skipped_job_stays(Current, V0_6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_author_keeps_a_skipped_job() {
    assert_skipped_job_stays(V0_6, Current).await;
}

/// Two subscribers drain a queue, although its author crashes before it has handled their acknowledgements.
async fn drain_across_a_crash(author: Version, subscribers: Version) {
    let [mut a, mut b, mut c] = three(author, subscribers).await;
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    a.publish("s.>", "S");
    for (subscriber, subject) in [(&mut b, "s.b"), (&mut c, "s.c")] {
        subscriber.create_stream("S", &["s.>"]).await;
        link(&mut a, subscriber);
        subscriber.subscribe(subject, "S", &a);
        expect_restarts(subscriber);
    }
    a.rhio.set_env("RHIO_FAILPOINTS", "applied-heard:2");
    tokio::join!(a.start(), b.start(), c.start());
    a.publisher(&["s.b", "s.c"]).await.publish(100).await;
    a.rhio.wait_exit(SOON).await.expect("it dies");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    switch(&mut a, author).await;
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    assert_eq!((b.stream_len("S").await, c.stream_len("S").await), (50, 50));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn released_subscribers_drain_a_queue() {
    drain_across_a_crash(CurrentWithFailPoints, V0_6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn current_subscribers_drain_a_released_authors_queue() {
    drain_across_a_crash(V0_6, Current).await;
}
