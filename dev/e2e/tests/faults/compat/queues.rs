//! A current author's queue with released subscribers.

use common::buckets::Kind;
use common::queues::{assert_stranded, skip_at_a_replica};
use common::{SOON, expect_restarts};
use serde_json::json;
use testkit::{Cluster, eventually, link};

use crate::compat::versions::{Version, cluster, install, switch, with_each_release};

async fn three(old: Version) -> [Cluster; 3] {
    tokio::join!(
        cluster("a", Kind::Folder, Version::Current),
        cluster("b", Kind::Folder, old),
        cluster("c", Kind::Folder, old)
    )
    .into()
}

async fn assert_skipped_job_stays(old: Version, was_sent: bool) {
    let mut all = three(old).await;
    skip_at_a_replica(&mut all, was_sent).await;
    assert_stranded(&all[0], 2, "skipped").await;
}

async fn a_job_that_was_skipped_at_a_replica_stays(old: Version) {
    assert_skipped_job_stays(old, false).await;
}

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn a_job_that_was_sent_and_has_no_receipt_stays() {
    assert_skipped_job_stays(Version::V0_3, true).await;
}

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn a_job_that_was_sent_to_v0_4_and_has_no_receipt_stays() {
    assert_skipped_job_stays(Version::V0_4, true).await;
}

async fn two_subscribers_drain_it_although_the_author_missed_their_acknowledgements(old: Version) {
    let [mut a, mut b, mut c] = three(old).await;
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    a.publish("s.>", "S");
    for (subscriber, subject) in [(&mut b, "s.b"), (&mut c, "s.c")] {
        subscriber.create_stream("S", &["s.>"]).await;
        link(&mut a, subscriber);
        subscriber.subscribe(subject, "S", &a);
        expect_restarts(subscriber);
    }
    install(&mut a, Version::CurrentWithFailPoints);
    a.rhio.set_env("RHIO_FAILPOINTS", "applied-heard:2");
    tokio::join!(a.start(), b.start(), c.start());
    a.publisher(&["s.b", "s.c"]).await.publish(100).await;
    a.rhio.wait_exit(SOON).await.expect("it dies");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    switch(&mut a, Version::Current).await;
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    assert_eq!((b.stream_len("S").await, c.stream_len("S").await), (50, 50));
}

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn a_job_that_was_consumed_before_an_upgrade_from_format_1_is_released() {
    let (mut a, mut b) =
        tokio::join!(cluster("a", Kind::Folder, Version::V0_1), cluster("b", Kind::Folder, Version::V0_1));
    for cluster in [&mut a, &mut b] {
        cluster.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
        expect_restarts(cluster);
    }
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    a.rhio.set_env("RHIO_FAILPOINTS", "applied-heard:1");
    tokio::join!(a.start(), b.start());
    common::publish(&a, "s.x", &[], "consumed").await;
    a.rhio.wait_exit(SOON).await.expect("it dies");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    assert_eq!(a.stream_len("S").await, 1);
    common::stream(&b, "S").await.delete_message(1).await.unwrap();

    switch(&mut b, Version::Current).await;
    switch(&mut a, Version::Current).await;
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    assert_eq!(b.stream_len("S").await, 0);
}

with_each_release!(
    a_job_that_was_skipped_at_a_replica_stays,
    two_subscribers_drain_it_although_the_author_missed_their_acknowledgements
);
