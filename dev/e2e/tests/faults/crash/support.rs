//! Helpers of the crash and power cut tests.

use std::collections::HashMap;
use std::time::Duration;

use rhio_core::log::commit::Commit;
use rhio_core::log::operation::Operation;
use testkit::checker::{Publisher, read_stream};
use testkit::{Cluster, LogEvent};

/// How long everything may take to arrive after the last crash.
pub const SETTLED: Duration = Duration::from_secs(40);

/// What crashes may cause besides the events of a NATS outage. Any other warning or error fails the test.
const EXPECTED: &[LogEvent<'static>] = &[
    // The server has not yet noticed that the previous process is gone.
    LogEvent::code("same-key-twice"),
    LogEvent::code("stream-full-consumers"),
    // The server is shutting down, or has not yet loaded its streams.
    LogEvent::code("stream-does-not-capture"),
    LogEvent::code("stream-refuses"),
    LogEvent::code("queue-held-up"),
    LogEvent::code("background_task_failed"),
    LogEvent::startup_retry(),
];

/// Allows those events on both nodes.
pub fn expect_crashes(clusters: [&mut Cluster; 2]) {
    for cluster in clusters {
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_events(EXPECTED.iter().copied());
    }
}

/// Every operation that a node's state stream holds.
pub async fn operations(cluster: &Cluster) -> Vec<Operation> {
    let records = read_stream(&cluster.client().await, "RHIO", "$RHIO.*.ops.>").await.unwrap_or_default();
    let mut operations = Vec::new();
    for record in records {
        let commit = Commit::decode(record.payload.clone()).expect("a commit");
        operations.extend(commit.operations.into_iter().map(|raw| Operation::verify(raw).expect("an operation")));
    }
    operations
}

/// Asserts that no two different operations have the same position in a log.
pub async fn assert_no_fork(clusters: &[&Cluster]) {
    let mut seen = HashMap::new();
    for cluster in clusters {
        for operation in operations(cluster).await {
            let name = (operation.author(), operation.log(), operation.seq());
            let before = *seen.entry(name).or_insert_with(|| operation.hash());
            assert_eq!(before, operation.hash(), "operation {} of log {} was forked", name.2, name.1.short());
        }
    }
}

/// Waits until new messages arrive, which shows that both nodes are back and past the catch-up.
pub async fn goes_on(to: &Cluster) {
    let stream = common::stream(to, "S").await;
    let before = stream.cached_info().state.last_sequence;
    testkit::eventually!(SETTLED, "messages to go on", {
        let last = stream.get_info().await.map(|info| info.state.last_sequence);
        last.is_ok_and(|last| last > before + 30)
    });
}

/// Waits until everything has arrived, checks again after a delay, and checks for forks.
pub async fn settle(a: &Cluster, b: &Cluster, stream: &str) {
    let check = a.check(stream, "s.>", b, stream).await;
    let _ = check.until_clean(SETTLED).await;
    // Leave time for a duplicate to arrive.
    tokio::time::sleep(Duration::from_millis(300)).await;
    check.now().await.expect("both streams are there").assert_clean();
    assert_no_fork(&[a, b]).await;
}

/// Like [`settle`], against all acknowledged messages, for a source that lost some.
pub async fn settle_against(a: &Cluster, b: &Cluster, publisher: &Publisher) {
    assert!(publisher.uncertain.is_empty(), "the source took everything");
    let check = a.check("S", "s.>", b, "S").await;
    let _ = check.until_clean_against(&publisher.acknowledged, SETTLED).await;
    // Leave time for a duplicate to arrive.
    tokio::time::sleep(Duration::from_millis(300)).await;
    check.against(&publisher.acknowledged).await.expect("the stream is there").assert_clean();
    assert_no_fork(&[a, b]).await;
}

/// Waits until `b` has applied and committed everything that `a` holds.
pub async fn settle_commits(a: &Cluster, b: &Cluster) {
    let check = a.check("S", "s.>", b, "S").await;
    let _ = check.until_clean(SETTLED).await;
    testkit::eventually!(SETTLED, "the last operation to be committed by the subscriber", {
        let (ours, theirs) = (operations(a).await, operations(b).await);
        ours.last().is_some_and(|last| theirs.iter().any(|theirs| theirs.hash() == last.hash()))
    });
}
