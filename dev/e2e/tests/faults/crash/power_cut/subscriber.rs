//! The subscriber's NATS loses writes. They are refilled without duplicates.

use futures_util::future::join_all;
use serde_json::json;
use std::time::Duration;

use super::cut::{Data, Rhio, Runs, State, Stopped, What, Whole, back, cut, expect_cuts};
use crate::crash::support::{SETTLED, assert_no_fork, expect_crashes, goes_on, settle, settle_commits};
use common::{delete_stream, publish, replicating_pair, stream, wait_for_records};

async fn forgets(what: What, rhio: Rhio) {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    publisher.publish(100).await;
    settle_commits(&a, &b).await;
    let copy = b.nats.snapshot_store();
    for _ in 0..30 {
        publisher.publish(5).await;
    }
    settle_commits(&a, &b).await;
    let running = publisher.run(200);
    cut(&mut b, &copy, what, rhio).await;
    back(&mut b).await;
    // More messages arrive while it detects the loss.
    goes_on(&b).await;
    running.stop().await;
    settle(&a, &b, "S").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_messages_are_refilled() {
    join_all([(Whole, Runs), (Whole, Stopped), (Data, Runs), (Data, Stopped)].map(|(what, rhio)| forgets(what, rhio)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_only_the_state_causes_no_duplicates() {
    join_all([(State, Runs), (State, Stopped)].map(|(what, rhio)| forgets(what, rhio))).await;
}

/// Local messages are interleaved, and take the sequence numbers of lost ones. There are two cuts, so the checkpoints
/// between them must not be trusted.
async fn forgets_twice(what: What, rhio: Rhio) {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(40).await;
    settle_commits(&a, &b).await;
    let first = b.nats.snapshot_store();
    for n in 0..20 {
        publisher.publish(3).await;
        publish(&b, "s.local", &[], format!("first {n}")).await;
    }
    settle_commits(&a, &b).await;
    cut(&mut b, &first, what, rhio).await;
    for n in 0..50 {
        publish(&b, "s.local", &[], format!("second {n}")).await;
    }
    back(&mut b).await;
    publisher.publish(5).await;
    settle_commits(&a, &b).await;
    let second = b.nats.snapshot_store();
    for n in 0..20 {
        publisher.publish(3).await;
        publish(&b, "s.local", &[], format!("third {n}")).await;
    }
    settle_commits(&a, &b).await;
    cut(&mut b, &second, what, rhio).await;
    publish(&b, "s.local", &[], "fourth").await;
    back(&mut b).await;
    publisher.publish(5).await;
    settle(&a, &b, "S").await;
    // And back to the very beginning.
    settle_commits(&a, &b).await;
    cut(&mut b, &first, what, rhio).await;
    back(&mut b).await;
    publisher.publish(5).await;
    settle(&a, &b, "S").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_cuts_with_other_messages_in_between() {
    join_all([
        forgets_twice(Whole, Runs),
        forgets_twice(Data, Stopped),
        forgets_twice(Data, Runs),
        forgets_twice(State, Stopped),
    ])
    .await;
}

/// The subscriber crashes at `point`, while it rewinds to a destination with `left` messages.
async fn dies_at(point: &str, left: u64) {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    if left > 0 {
        publisher.publish(left).await;
        settle_commits(&a, &b).await;
    }
    let copy = b.nats.snapshot_store();
    for _ in 0..10 {
        publisher.publish(5).await;
    }
    settle_commits(&a, &b).await;
    cut(&mut b, &copy, Data, Stopped).await;
    b.rhio.set_env("RHIO_FAILPOINTS", point);
    b.rhio.spawn().expect("it starts");
    b.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    publisher.publish(10).await;
    settle(&a, &b, "S").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_while_rewinding_is_harmless() {
    let points =
        [("cursor-recommitted:1", 30), ("cursor-forgotten:1", 0), ("record-published:3", 30), ("commit-stored:1", 30)];
    join_all(points.map(|(point, left)| dies_at(point, left))).await;
}

/// The state stream is deleted, with a local stream that holds only the last messages.
async fn state_is_deleted(rhio: Rhio, limit: Option<i64>) {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    if let Some(limit) = limit {
        common::update_stream(&b, "S", json!({ "max_msgs": limit })).await;
    }
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    for _ in 0..20 {
        publisher.publish(10).await;
    }
    let check = a.check("S", "s.>", &b, "S").await;
    let expected = |all: &[testkit::checker::Record]| {
        let keep = limit.map_or(all.len(), |limit| usize::try_from(limit).expect("a small number"));
        all[all.len() - keep..].to_vec()
    };
    testkit::eventually!(SETTLED, "all to arrive", {
        check.against(&expected(&publisher.acknowledged)).await.is_ok_and(|report| report.is_clean())
    });
    let before = stream(&b, "S").await.cached_info().state.last_sequence;
    if rhio == Stopped {
        b.rhio.kill();
    }
    delete_stream(&b, "RHIO").await;
    back(&mut b).await;
    publisher.publish(10).await;
    testkit::eventually!(SETTLED, "the rest to arrive", {
        match check.against(&expected(&publisher.acknowledged)).await {
            Ok(report) if report.is_clean() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    // Leave time for a duplicate to arrive.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let after = stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(after, before + 10, "nothing was written again");
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_whose_state_is_deleted_gets_nothing_twice() {
    join_all([
        state_is_deleted(Stopped, None),
        state_is_deleted(Runs, None),
        state_is_deleted(Stopped, Some(50)),
        state_is_deleted(Runs, Some(50)),
    ])
    .await;
}

/// The first subscription to write recreates the state stream. The other still has the old one's state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_subscription_reports_no_conflict_after_state_deletion() {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.create_stream("T", &["t.>"]), b.create_stream("T", &["t.>"]));
    a.publish("t.>", "T");
    b.subscribe("t.>", "T", &a);
    tokio::join!(a.start(), b.start());
    for count in 1..=2 {
        if count == 2 {
            delete_stream(&b, "RHIO").await;
        }
        for (subject, stream) in [("s.a", "S"), ("t.a", "T")] {
            publish(&a, subject, &[], count.to_string()).await;
            wait_for_records(&b, stream, count).await;
            settle_commits(&a, &b).await;
        }
    }
    assert!(!b.rhio.has_event("same-key-twice"));
}

/// An application republishes messages with their headers, as for a dead-letter stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn republished_messages_with_rhio_headers_are_never_removed() {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(20).await;
    let arrived = wait_for_records(&b, "S", 20).await;
    for record in &arrived[5..10] {
        let headers = record.headers.iter().flat_map(|(name, values)| values.iter().map(|value| (&**name, &**value)));
        publish(&b, "s.dead", &headers.collect::<Vec<_>>(), "could not be handled").await;
    }
    publisher.publish(20).await;
    wait_for_records(&b, "S", 45).await;
    for times in 1..=2 {
        b.rhio.kill();
        delete_stream(&b, "RHIO").await;
        back(&mut b).await;
        publisher.publish(10).await;
        let found = wait_for_records(&b, "S", 45 + 10 * times).await;
        assert_eq!(found.iter().filter(|record| record.subject == "s.dead").count(), 5);
    }
    assert_no_fork(&[&a, &b]).await;
}

/// The destination holds only the last messages, and loses all those that still have commits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_messages_are_not_refilled_after_a_cut() {
    let (mut a, mut b) = replicating_pair().await;
    expect_crashes([&mut a, &mut b]);
    expect_cuts(&mut a, &mut b);
    common::update_stream(&b, "S", json!({ "max_msgs": 40 })).await;
    b.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    for _ in 0..20 {
        // Spaced out, to produce many operations.
        publisher.publish(5).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let check = a.check("S", "s.>", &b, "S").await;
    let last = |all: &[testkit::checker::Record]| all[all.len() - 40..].to_vec();
    testkit::eventually!(SETTLED, "all to arrive", {
        check.against(&last(&publisher.acknowledged)).await.is_ok_and(|report| report.is_clean())
    });
    let copy = b.nats.snapshot_store();
    for _ in 0..30 {
        // Spaced out, to produce many operations.
        publisher.publish(5).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    testkit::eventually!(SETTLED, "all to arrive", {
        check.against(&last(&publisher.acknowledged)).await.is_ok_and(|report| report.is_clean())
    });
    // Wait for two pruning rounds, one per second. Only what they remove would show that they ran.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    cut(&mut b, &copy, Data, Stopped).await;
    let before = stream(&b, "S").await.cached_info().state.last_sequence;
    back(&mut b).await;
    publisher.publish(10).await;
    testkit::eventually!(SETTLED, "what was lost to arrive again", {
        match check.against(&last(&publisher.acknowledged)).await {
            Ok(report) if report.is_clean() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let after = stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(after, before + 160, "only what was lost was written again");
}
