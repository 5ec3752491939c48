//! Power cuts around the end of one log and the start of the next.

use futures_util::future::join_all;
use testkit::checker::Publisher;
use testkit::{Cluster, StoreCopy};

use super::cut::{Runs, State, Stopped, Whole, back, cut, expect_cuts};
use crate::crash::support::{SETTLED, settle, settle_commits};
use common::replicating_pair;

/// A pair that has replicated two logs, with a copy of each store from the middle of the first.
struct TwoLogs {
    a: Cluster,
    b: Cluster,
    publisher: Publisher,
    early_a: StoreCopy,
    early_b: StoreCopy,
}

/// Restarts the author's NATS while the subscriber is away.
async fn start_next_log(a: &mut Cluster, b: &mut Cluster) {
    b.rhio.kill();
    a.nats.kill();
    a.nats.restart().await;
    a.rhio.wait_for_event("log_restarted_unconfirmed", SETTLED).await;
    b.start().await;
    b.rhio.wait_for_event("replication_active", SETTLED).await;
}

/// Without its NATS the author lists only the closed log, so the subscriber completes it and has no session.
async fn hide_open_log(a: &mut Cluster, b: &Cluster) {
    let mark = b.rhio.log_mark();
    a.nats.kill();
    b.rhio.wait_for_event_after(mark, "author-publishes-nothing", SETTLED).await;
}

async fn two_logs() -> TwoLogs {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(20).await;
    settle_commits(&a, &b).await;
    let (early_a, early_b) = (a.nats.snapshot_store(), b.nats.snapshot_store());
    publisher.publish(20).await;
    settle_commits(&a, &b).await;

    start_next_log(&mut a, &mut b).await;
    publisher.publish(20).await;
    settle_commits(&a, &b).await;
    TwoLogs { a, b, publisher, early_a, early_b }
}

/// The author loses the second log and the end of the first. Later the subscriber needs both again.
async fn author_forgets(is_end_kept: bool) {
    let TwoLogs { mut a, mut b, mut publisher, early_a, early_b } = two_logs().await;
    a.rhio.kill();
    if !is_end_kept {
        remove_first_copy(&b).await;
    }
    cut(&mut a, &early_a, State, Stopped).await;
    back(&mut a).await;
    publisher.publish(20).await;
    settle_commits(&a, &b).await;

    cut(&mut b, &early_b, Whole, Stopped).await;
    back(&mut b).await;
    settle(&a, &b, "S").await;
    assert_eq!(a.rhio.has_event("log_recovered"), is_end_kept);
}

/// Removes the subscriber's copy of the first log.
async fn remove_first_copy(b: &Cluster) {
    let commits = testkit::checker::read_stream(&b.client().await, "RHIO", "$RHIO.*.ops.>").await.unwrap();
    common::stream(b, "RHIO").await.purge().filter(&commits[0].subject).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_author_that_recovers_a_later_log_leaves_no_gap_before_it() {
    join_all([true, false].map(author_forgets)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_rolled_back_between_two_logs_returns_to_the_first() {
    let TwoLogs { mut a, mut b, early_b, .. } = two_logs().await;
    hide_open_log(&mut a, &b).await;
    let mark = b.rhio.log_mark();
    cut(&mut b, &early_b, Whole, Runs).await;
    b.rhio.wait_for_event_after(mark, "nats_reconnected", SETTLED).await;
    a.nats.restart().await;
    settle(&a, &b, "S").await;
}

/// The second log stays empty, so the author drops it at the next restart and continues the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_completed_log_that_the_author_reopens_is_replicated_again() {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(20).await;
    settle_commits(&a, &b).await;
    start_next_log(&mut a, &mut b).await;
    hide_open_log(&mut a, &b).await;
    a.nats.restart().await;
    publisher.publish(20).await;
    settle(&a, &b, "S").await;
}
