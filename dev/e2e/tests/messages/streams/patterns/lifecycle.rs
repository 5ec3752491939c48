//! Streams that are deleted, restored or reshaped under a wildcard.

use std::ops::Range;

use common::admin::{api, backup, holds, info, restore, send};
use common::{SOON, delete_stream, finish, publish, start, update_stream, wait_for_commits};
use serde_json::json;
use testkit::{Cluster, eventually};

use super::{PUBLISH_ALL, configure, health_is, reason, sites, subscribe_all};

/// Running sites that sweep every second. Stream `S` has the messages 0 to 3.
async fn sweeping_sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = sites().await;
    for site in [&mut a, &mut b] {
        site.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
        site.rhio.allow_events(["not-published-for-us", "stream-missing", "stream-failed", "stream-changed"]);
    }
    a.create_stream("S", &["s.>"]).await;
    start(&mut a, &mut b).await;
    replicate_singly(&a, &b, 0..4).await;
    (a, b)
}

/// Gives each message an operation and a commit of its own.
async fn replicate_singly(a: &Cluster, b: &Cluster, numbers: Range<u32>) {
    for number in numbers {
        send(a, number..number + 1).await;
        wait_for_commits(b, number + 1).await;
    }
}

/// Waits until the state stream has this many messages of a kind.
async fn stores(site: &Cluster, kind: &str, count: u64) {
    let client = site.client().await;
    eventually!(SOON, format!("{count} of '{kind}' at {}", site.rhio.name()), {
        let info = api(&client, "STREAM.INFO.RHIO", json!({"subjects_filter": format!("$RHIO.*.{kind}.>")})).await;
        let subjects = &info["state"]["subjects"];
        let found: u64 = subjects.as_object().into_iter().flatten().filter_map(|(_, count)| count.as_u64()).sum();
        if found == count { Ok(()) } else { Err(subjects.to_string()) }
    });
}

#[tokio::test]
async fn a_source_that_is_restored_after_pruning_reaches_a_subscriber_that_was_away() {
    let (mut a, mut b) = sweeping_sites().await;
    b.rhio.terminate().await;
    for number in 4..8 {
        send(&a, number..number + 1).await;
        stores(&a, "ops", u64::from(number) + 1).await;
    }
    let saved = backup(&a, "S").await;
    delete_stream(&a, "S").await;
    stores(&a, "ops", 1).await;
    a.rhio.kill();
    restore(&a, &saved).await;
    send(&a, 8..9).await;
    start(&mut a, &mut b).await;
    holds(&b, 0..9).await;
    stores(&a, "retired", 0).await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn older_backups_of_both_streams_resume_after_pruning() {
    let (mut a, mut b) = sweeping_sites().await;
    a.rhio.allow_event("source_lost_messages");
    b.rhio.allow_events(["destination_lost_messages", "pattern-refused"]);
    let copy = backup(&b, "S").await;
    replicate_singly(&a, &b, 4..6).await;
    let source = backup(&a, "S").await;
    replicate_singly(&a, &b, 6..8).await;
    delete_stream(&a, "S").await;
    reason(&b, "S", "gone").await;
    delete_stream(&b, "S").await;
    tokio::join!(stores(&a, "ops", 1), stores(&b, "ops", 1));

    b.rhio.terminate().await;
    tokio::join!(restore(&a, &source), restore(&b, &copy));
    send(&a, 8..11).await;
    b.rhio.rewrite_config(|config| config.extra = config.extra.replace("match: '*'", "match: S"));
    b.start().await;
    holds(&b, (0..6).chain(8..11)).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_that_is_restored_from_its_copy_after_pruning_serves_its_history() {
    let (a, b) = sweeping_sites().await;
    delete_stream(&a, "S").await;
    stores(&a, "ops", 1).await;
    restore(&a, &backup(&b, "S").await).await;
    send(&a, 4..6).await;
    holds(&b, 0..6).await;
    delete_stream(&b, "S").await;
    holds(&b, 0..6).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_kept_copy_keeps_the_state_of_its_messages_and_a_recreated_source_does_not() {
    let (a, b) = sweeping_sites().await;
    delete_stream(&a, "S").await;
    a.create_stream("S", &["s.>"]).await;
    replicate_singly(&a, &b, 4..8).await;
    stores(&a, "ops", 1 + 4).await;
    delete_stream(&a, "S").await;
    reason(&b, "S", "gone").await;
    stores(&a, "ops", 1 + 1).await;
    holds(&b, 0..8).await;
    stores(&b, "ops", 4 + 4).await;
    api(&b.client().await, "STREAM.PURGE.S", json!({})).await;
    stores(&b, "ops", 2 + 2).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_subject_moves_to_another_copy_after_its_backlog_and_moves_back() {
    let (mut a, mut b) = sites().await;
    configure(&mut b, PUBLISH_ALL);
    subscribe_all(&mut a, &b);
    b.rhio.allow_events(["pattern-refused", "stream-does-not-capture"]);
    a.create_stream("S", &["s", "m"]).await;
    publish(&a, "m", &[], "1").await;
    start(&mut a, &mut b).await;
    super::holds(&b, "S", &["1"]).await;
    update_stream(&b, "S", json!({"subjects": ["s", "m", "local"]})).await;
    b.rhio.cli_ok(&["pause", "all:S"]).await;
    publish(&a, "m", &[], "backlog").await;
    update_stream(&a, "S", json!({"subjects": ["s"]})).await;
    a.create_stream("T", &["m", "t"]).await;
    publish(&a, "m", &[], "moved").await;
    eventually!(SOON, "the move to wait", reason(&b, "T", "refused").await.contains("is moving"));
    b.rhio.restart().await;
    assert!(reason(&b, "T", "refused").await.contains("is moving"));
    b.rhio.cli_ok(&["resume", "all:S"]).await;
    super::holds(&b, "T", &["moved"]).await;
    super::holds(&b, "S", &["1", "backlog"]).await;
    assert_eq!(info(&b, "S").await["config"]["subjects"], json!(["s", "local"]));
    b.rhio.cli_ok(&["verify", "all"]).await;

    update_stream(&a, "T", json!({"subjects": ["t"]})).await;
    update_stream(&a, "S", json!({"subjects": ["s", "m"]})).await;
    publish(&a, "m", &[], "back").await;
    // A new name makes the author list the subjects at once.
    a.create_stream("U", &["u"]).await;
    super::holds(&b, "S", &["1", "backlog", "back"]).await;
    super::holds(&b, "T", &["moved"]).await;
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_whose_record_is_lost_resumes_under_its_exact_name() {
    let (a, mut b) = sweeping_sites().await;
    b.rhio.allow_event("pattern-refused");
    b.rhio.terminate().await;
    delete_stream(&b, "RHIO").await;
    send(&a, 4..6).await;
    b.start().await;
    assert!(reason(&b, "S", "refused").await.contains("exact name"));
    b.rhio.terminate().await;
    b.rhio.rewrite_config(|config| config.extra = config.extra.replace("match: '*'", "match: S"));
    b.start().await;
    holds(&b, 0..6).await;
    finish(a, b).await;
}
