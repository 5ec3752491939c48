//! The publisher's NATS loses writes. The log is recovered from subscribers and never forks. New messages that reuse
//! sequence numbers arrive, and replicated ones stay.

use futures_util::future::join_all;
use std::time::Duration;
use testkit::Cluster;
use testkit::checker::Publisher;

use super::cut::{Data, Rhio, Runs, State, Stopped, What, Whole, back, cut, expect_cuts};
use crate::crash::support::{assert_no_fork, settle, settle_against, settle_commits};
use common::{delete_stream, replicating_pair};

/// Whether messages differ from each other.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Payloads {
    Unique,
    Same,
}

use Payloads::{Same, Unique};

async fn more(publisher: &mut Publisher, count: u64, payloads: Payloads) {
    for _ in 0..count {
        match payloads {
            Unique => publisher.publish(1).await,
            Same => publisher.publish_message("s.a", async_nats::HeaderMap::new(), "the same").await,
        }
    }
}

async fn running_pair() -> (Cluster, Cluster) {
    let (mut a, mut b) = replicating_pair().await;
    expect_cuts(&mut a, &mut b);
    tokio::join!(a.start(), b.start());
    (a, b)
}

/// The subscriber is reachable during the recovery.
async fn forgets(what: What, rhio: Rhio, payloads: Payloads) {
    let (mut a, mut b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    more(&mut publisher, 50, payloads).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    more(&mut publisher, 60, payloads).await;
    settle_commits(&a, &b).await;
    cut(&mut a, &copy, what, rhio).await;
    // Fewer messages than were lost, then more, so that sequence numbers are reused.
    more(&mut publisher, 30, payloads).await;
    back(&mut a).await;
    more(&mut publisher, 100, payloads).await;
    settle_against(&a, &b, &publisher).await;
    // Replication continues after another restart.
    a.rhio.kill();
    b.rhio.kill();
    tokio::join!(a.start(), b.start());
    more(&mut publisher, 20, payloads).await;
    settle_against(&a, &b, &publisher).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_the_whole_store_forks_no_log() {
    join_all([
        forgets(Whole, Stopped, Unique),
        forgets(Whole, Runs, Unique),
        forgets(Whole, Stopped, Same),
        forgets(Whole, Runs, Same),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_messages_arrive_after_the_source_lost_messages() {
    join_all([
        forgets(Data, Stopped, Unique),
        forgets(Data, Runs, Unique),
        forgets(Data, Stopped, Same),
        forgets(Data, Runs, Same),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_log_is_recovered_from_the_subscriber() {
    join_all([
        forgets(State, Stopped, Unique),
        forgets(State, Runs, Unique),
        forgets(State, Stopped, Same),
        forgets(State, Runs, Same),
    ])
    .await;
}

/// Sequence numbers are reused under load, while rhio detects the loss.
async fn forgets_under_load(what: What) {
    let (mut a, b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a"]).await;
    publisher.publish(100).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    publisher.publish(60).await;
    settle_commits(&a, &b).await;
    let client = a.client().await;
    cut(&mut a, &copy, what, Runs).await;
    testkit::eventually!(Duration::from_secs(10), "a connection", client.flush().await.is_ok());
    publisher.publish(2000).await;
    settle_against(&a, &b, &publisher).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sequence_numbers_are_reused_under_load() {
    join_all([forgets_under_load(Whole), forgets_under_load(Data), forgets_under_load(State)]).await;
}

/// The subscriber is away while the publisher recovers, so that a new log begins.
async fn unreachable(what: What, rhio: Rhio, point: Option<&str>) {
    let (mut a, mut b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    more(&mut publisher, 50, Unique).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    if let Some(point) = point {
        b.rhio.kill();
        b.rhio.set_env("RHIO_FAILPOINTS", point);
        b.rhio.spawn().expect("it starts");
    }
    more(&mut publisher, 60, Unique).await;
    match point {
        // It dies with records written that no commit covers.
        Some(_) => {
            b.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
            b.rhio.remove_env("RHIO_FAILPOINTS");
        }
        None => {
            settle_commits(&a, &b).await;
            b.rhio.kill();
        }
    }
    cut(&mut a, &copy, what, rhio).await;
    back(&mut a).await;
    more(&mut publisher, 100, Unique).await;
    a.rhio.wait_for_text("starting a new log", Duration::from_secs(20)).await;
    more(&mut publisher, 20, Unique).await;
    b.start().await;
    settle_against(&a, &b, &publisher).await;
    a.rhio.kill();
    a.start().await;
    more(&mut publisher, 20, Unique).await;
    settle_against(&a, &b, &publisher).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offline_subscriber_finds_a_new_log() {
    join_all([unreachable(Whole, Stopped, None), unreachable(Whole, Runs, None), unreachable(State, Stopped, None)])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_log_does_not_repeat_uncommitted_writes() {
    join_all([
        unreachable(State, Stopped, Some("records-acknowledged:3")),
        unreachable(State, Runs, Some("record-published:20")),
        unreachable(State, Stopped, Some("commit-sent:2")),
    ])
    .await;
}

/// The state stream is deleted.
async fn state_is_deleted(rhio: Rhio, point: Option<&str>) {
    let (mut a, mut b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a"]).await;
    more(&mut publisher, 50, Unique).await;
    settle_commits(&a, &b).await;
    if let Some(point) = point {
        b.rhio.kill();
        b.rhio.set_env("RHIO_FAILPOINTS", point);
        b.rhio.spawn().expect("it starts");
        more(&mut publisher, 50, Unique).await;
        b.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
        b.rhio.remove_env("RHIO_FAILPOINTS");
    }
    if rhio == Stopped {
        a.rhio.kill();
    }
    delete_stream(&a, "RHIO").await;
    back(&mut a).await;
    more(&mut publisher, 50, Unique).await;
    back(&mut b).await;
    settle(&a, &b, "S").await;
    a.rhio.kill();
    b.rhio.kill();
    tokio::join!(a.start(), b.start());
    more(&mut publisher, 20, Unique).await;
    settle(&a, &b, "S").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_state_starts_a_new_log_without_duplicates() {
    join_all([
        state_is_deleted(Stopped, None),
        state_is_deleted(Runs, None),
        state_is_deleted(Stopped, Some("records-acknowledged:2")),
    ])
    .await;
}

/// Any node may subscribe, so the publisher does not know which ones to query.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_publisher_that_loses_its_log_starts_another() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    expect_cuts(&mut a, &mut b);
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    let author = a.rhio.as_node();
    a.rhio.rewrite_config(|config| config.access = Some("open".into()));
    b.rhio.rewrite_config(|config| config.nodes.push(author));
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    tokio::join!(a.start(), b.start());
    let mut publisher = a.publisher(&["s.a"]).await;
    more(&mut publisher, 30, Unique).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    more(&mut publisher, 30, Unique).await;
    settle_commits(&a, &b).await;
    cut(&mut a, &copy, State, Stopped).await;
    back(&mut a).await;
    more(&mut publisher, 30, Unique).await;
    settle_against(&a, &b, &publisher).await;
}

/// The publisher crashes while it recovers operations.
async fn dies_during_recovery(point: &str) {
    let (mut a, b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a"]).await;
    more(&mut publisher, 20, Unique).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    more(&mut publisher, 30, Unique).await;
    settle_commits(&a, &b).await;
    cut(&mut a, &copy, State, Stopped).await;
    a.rhio.set_env("RHIO_FAILPOINTS", point);
    a.rhio.spawn().expect("it starts");
    more(&mut publisher, 10, Unique).await;
    a.rhio.wait_exit(Duration::from_secs(30)).await.unwrap_or_else(|| panic!("it does not die at {point}"));
    a.rhio.remove_env("RHIO_FAILPOINTS");
    a.start().await;
    more(&mut publisher, 10, Unique).await;
    settle_against(&a, &b, &publisher).await;
    assert_no_fork(&[&a, &b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_during_log_recovery_is_harmless() {
    join_all(
        ["operation-taken-back:1", "operation-taken-back:5", "server-noted:1", "operation-stored:1"]
            .map(dies_during_recovery),
    )
    .await;
}

/// The subscriber that returned the operations crashes as soon as it may resume.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_resumes_after_a_crash_following_log_recovery() {
    let (mut a, mut b) = running_pair().await;
    let mut publisher = a.publisher(&["s.a"]).await;
    more(&mut publisher, 20, Unique).await;
    settle_commits(&a, &b).await;
    let copy = a.nats.snapshot_store();
    more(&mut publisher, 30, Unique).await;
    settle_commits(&a, &b).await;
    b.rhio.kill();
    b.rhio.set_env("RHIO_FAILPOINTS", "recall-over:1");
    b.rhio.spawn().expect("it starts");
    cut(&mut a, &copy, State, Stopped).await;
    back(&mut a).await;
    b.rhio.wait_exit(Duration::from_secs(30)).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    more(&mut publisher, 10, Unique).await;
    settle_against(&a, &b, &publisher).await;
    assert_no_fork(&[&a, &b]).await;
}
