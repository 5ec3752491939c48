//! Log recovery with two subscribers, one of which is ahead.

use futures_util::future::join_all;
use std::time::Duration;
use testkit::checker::{Publisher, Record};
use testkit::{Cluster, link};

use super::cut::{Rhio, Runs, State, Stopped, What, Whole, back, cut, expect_cuts};
use crate::crash::support::{SETTLED, assert_no_fork, settle_commits};

async fn trio() -> (Cluster, Cluster, Cluster) {
    let (mut a, mut b, mut c) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c"));
    for cluster in [&a, &b, &c] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    link(&mut a, &mut b);
    link(&mut a, &mut c);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    c.subscribe("s.>", "S", &a);
    expect_cuts(&mut a, &mut b);
    expect_cuts(&mut b, &mut c);
    (a, b, c)
}

async fn arrives(a: &Cluster, to: &Cluster, expected: &[Record]) {
    let check = a.check("S", "s.>", to, "S").await;
    let _ = check.until_clean_against(expected, SETTLED).await;
    // Leave time for a duplicate to arrive.
    tokio::time::sleep(Duration::from_millis(300)).await;
    check.against(expected).await.expect("the stream is there").assert_clean();
}

/// What the lagging subscriber should have: everything, unless the publisher lost the messages themselves.
fn without(publisher: &Publisher, lost: std::ops::Range<usize>, what: What) -> Vec<Record> {
    let kept = |index: &usize| what == State || !lost.contains(index);
    (0..publisher.acknowledged.len()).filter(kept).map(|index| publisher.acknowledged[index].clone()).collect()
}

/// `c` misses the end of the log, and then the publisher loses it too.
async fn one_is_ahead(what: What, rhio: Rhio, knowing_is_there: bool) {
    let (mut a, mut b, mut c) = trio().await;
    tokio::join!(a.start(), b.start(), c.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(50).await;
    settle_commits(&a, &b).await;
    settle_commits(&a, &c).await;
    let copy = a.nats.snapshot_store();
    c.rhio.kill();
    for _ in 0..12 {
        publisher.publish(5).await;
    }
    settle_commits(&a, &b).await;
    if !knowing_is_there {
        b.rhio.kill();
    }
    // The lagging subscriber responds in either case.
    a.rhio.kill();
    c.start().await;
    cut(&mut a, &copy, what, rhio).await;
    back(&mut a).await;
    publisher.publish(100).await;
    let expected = without(&publisher, 50..110, what);
    arrives(&a, &c, &expected).await;
    back(&mut b).await;
    publisher.publish(10).await;
    arrives(&a, &b, &publisher.acknowledged).await;
    arrives(&a, &c, &without(&publisher, 50..110, what)).await;
    assert_no_fork(&[&a, &b, &c]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_recovered_from_the_subscriber_that_is_ahead() {
    join_all([one_is_ahead(State, Stopped, true), one_is_ahead(Whole, Runs, true)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscriber_that_is_ahead_returns_later() {
    join_all([one_is_ahead(State, Stopped, false), one_is_ahead(Whole, Stopped, false)]).await;
}

/// The publisher is rolled back to before a log that one subscriber has. The other connects later, and must count that
/// log's messages as lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_subscriber_counts_the_losses_of_a_rollback() {
    let (mut a, mut b, mut c) = trio().await;
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(50).await;
    settle_commits(&a, &b).await;
    a.rhio.terminate().await;
    let copy = a.nats.snapshot_store();
    // One subscriber is unreachable, so a new log starts.
    a.nats.restart().await;
    a.start().await;
    publisher.publish(60).await;
    settle_commits(&a, &b).await;
    cut(&mut a, &copy, Whole, Stopped).await;
    back(&mut a).await;
    publisher.publish(20).await;
    c.start().await;
    arrives(&a, &c, &without(&publisher, 50..110, Whole)).await;
    testkit::eventually!(SETTLED, "what was lost to be counted", {
        let subscription = c.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        if subscription["gone"].as_u64() >= Some(60) { Ok(()) } else { Err(subscription.to_string()) }
    });
    assert_no_fork(&[&a, &b, &c]).await;
}
