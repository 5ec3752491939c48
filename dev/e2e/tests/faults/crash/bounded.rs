//! The state stream stays bounded: both sides prune operations whose messages are gone.

use serde_json::{Value, json};
use std::time::Duration;
use testkit::checker::read_stream;
use testkit::{Cluster, eventually, link};

use crate::crash::support::{SETTLED, assert_no_fork, expect_crashes, goes_on, operations};

/// Two clusters that prune every second, each with a stream of these settings.
async fn pruning_pair(settings: [Value; 2]) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    expect_crashes([&mut a, &mut b]);
    for (cluster, settings) in [&mut a, &mut b].into_iter().zip(settings) {
        cluster.create_stream_with("S", &["s.>"], settings).await;
        cluster.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
        // A stream that keeps few messages drops some while a node is down or busy.
        cluster.rhio.allow_event("messages-lost");
    }
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    (a, b)
}

/// Stream settings that keep the last 50 messages, of any subject.
fn latest() -> Value {
    json!({ "max_msgs": 50 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_stays_bounded_on_both_sides() {
    let (mut a, mut b) = pruning_pair([latest(), latest()]).await;
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    for _ in 0..300 {
        // One by one, so that each is an operation of its own.
        publisher.publish(1).await;
        tokio::time::sleep(Duration::from_millis(4)).await;
    }
    let check = a.check("S", "s.>", &b, "S").await;
    let _ = check.until_clean(SETTLED).await;
    // A subscriber drops whole commits, which have up to 64 operations when it was behind.
    for (cluster, most) in [(&a, 60), (&b, 180)] {
        eventually!(SETTLED, "the state to be pruned", {
            let count = operations(cluster).await.len();
            if (1..=most).contains(&count) { Ok(()) } else { Err(format!("{count} operations are left")) }
        });
    }
    // Both sides can resume from what is left.
    a.rhio.kill();
    b.rhio.kill();
    tokio::join!(a.start(), b.start());
    publisher.publish(10).await;
    let last = publisher.acknowledged[260..].to_vec();
    eventually!(SETTLED, "the last ones to arrive", {
        match check.against(&last).await {
            Ok(report) if report.is_clean() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_messages_are_committed_in_batches() {
    let (mut a, mut b) = pruning_pair([json!({}), json!({})]).await;
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(1).await;
    eventually!(SETTLED, "the first one to arrive", b.stream_len("S").await == 1);
    let begun = std::time::Instant::now();
    for _ in 0..1000 {
        publisher.publish(1).await;
    }
    eventually!(SETTLED, "the last one to be committed", {
        operations(&b).await.last().is_some_and(|last| last.after().items == 1001)
    });
    let commits = read_stream(&b.client().await, "RHIO", "$RHIO.*.ops.>").await.expect("the state stream").len();
    // One commit per 10 ms, and one whenever 32 operations are pending.
    let most = begun.elapsed().as_millis() as usize / 10 + 40;
    assert!(commits <= most, "{commits} commits instead of {most} at most");
}

/// One key is put once, another continuously. The state may cover only a part of those writes: `left` at the
/// subscriber.
async fn stays_bounded_with_a_static_key(settings: [Value; 2], left: usize) {
    let (mut a, mut b) = pruning_pair(settings).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.set_env("RHIO_TEST_FEW_RECORDS", "50");
        cluster.rhio.set_env("RHIO_TEST_CERTAIN_SECONDS", "0");
    }
    tokio::join!(a.start(), b.start());
    let mut still = a.publisher(&["s.still"]).await;
    still.publish(1).await;
    eventually!(SETTLED, "the key that stays to arrive", b.stream_len("S").await == 1);
    let mut publisher = a.publisher(&["s.a"]).await;
    for _ in 0..1000 {
        // One by one, so that each is an operation of its own.
        publisher.publish(1).await;
        tokio::time::sleep(Duration::from_millis(4)).await;
    }
    let all = [still.acknowledged, publisher.acknowledged].concat();
    eventually!(SETTLED, "the last one to arrive", {
        let there = read_stream(&b.client().await, "S", "s.>").await.expect("the stream is there");
        there.last().map(|record| &record.payload) == all.last().map(|record| &record.payload)
    });
    for (cluster, left) in [(&a, 60), (&b, left)] {
        eventually!(SETTLED, "the state to be pruned", {
            let count = operations(cluster).await.len();
            if (1..=left).contains(&count) { Ok(()) } else { Err(format!("{count} operations are left")) }
        });
    }
    // Values that were replaced before they were fetched are skipped. All others arrive once.
    let report = a.check("S", "s.>", &b, "S").await.against(&all).await.expect("the stream is there");
    assert!(report.is_clean_so_far(), "{report}");
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_stays_bounded_beside_a_key_that_never_changes() {
    let newest = || json!({ "max_msgs_per_subject": 1 });
    // The subscriber keeps the author's last log beside the present one.
    let at_author = stays_bounded_with_a_static_key([newest(), json!({})], 700);
    let at_subscriber = stays_bounded_with_a_static_key([latest(), newest()], 60);
    tokio::join!(at_author, at_subscriber);
}

/// Crashes one side while it prunes.
async fn dies_pruning(publisher_dies: bool, n: u64) {
    let (mut a, mut b) = pruning_pair([latest(), latest()]).await;
    let victim = if publisher_dies { &mut a } else { &mut b };
    let point = if publisher_dies { "log-pruned" } else { "copy-pruned" };
    victim.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:{n}"));
    a.rhio.spawn().expect("it starts");
    b.rhio.spawn().expect("it starts");
    let running = a.publisher(&["s.a"]).await.run(100);
    let victim = if publisher_dies { &mut a } else { &mut b };
    victim.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
    victim.rhio.remove_env("RHIO_FAILPOINTS");
    victim.start().await;
    goes_on(&b).await;
    let publisher = running.stop().await;
    let expected = publisher.acknowledged[publisher.acknowledged.len() - 50..].to_vec();
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SETTLED, "the last ones to arrive", {
        match check.against(&expected).await {
            Ok(report) if report.is_clean() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_while_pruning_is_harmless() {
    tokio::join!(dies_pruning(true, 1), dies_pruning(true, 2), dies_pruning(false, 1), dies_pruning(false, 2));
}
