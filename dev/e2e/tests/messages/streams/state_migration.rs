//! The migration of the state of 0.1 at startup: with crashes, and beside a second process.

use std::fs;

use bytes::Bytes;
use common::formats::{fixture, store, streams};
use common::ha::Site;
use common::{SOON, finish, records};
use rhio_core::log::commit::Commit;
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::state::StateStore;
use tempfile::NamedTempFile;
use testkit::checker::Record;
use testkit::{Cluster, eventually};

const FIRST_STORED: &str = "X-Rhio-First-Stored";

/// An author and a subscriber with the state that 0.1 has left in a scenario. They have no entries, so only the migration
/// changes their logs.
async fn restored(scenario: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = store::pair(None).await;
    a.rhio.allow_event("config_empty");
    b.rhio.allow_event("config_empty");
    let folder = fixture("f4e52a8").join(scenario);
    tokio::join!(store::restore(&mut a, &folder), store::restore(&mut b, &folder));
    (a, b)
}

fn kind(record: &Record) -> &str {
    record.subject.split('.').nth(2).unwrap()
}

/// The messages of the state stream that belong to logs, by subject.
async fn stored_logs(cluster: &Cluster) -> Vec<Record> {
    let mut stored = records(cluster, "RHIO").await;
    stored.retain(|record| ["log", "catalog", "ops", "landed", "sent", "server"].contains(&kind(record)));
    stored.sort_by_key(|record| record.subject.clone());
    stored
}

/// What readers see of a message. Its sequence depends on what else was stored.
#[derive(Debug, PartialEq)]
struct Content {
    subject: String,
    first_stored: Option<Vec<String>>,
    payload: Bytes,
}

fn contents(stored: &[Record]) -> Vec<Content> {
    let content = |record: &Record| Content {
        subject: record.subject.clone(),
        first_stored: record.headers.get(FIRST_STORED).cloned(),
        payload: record.payload.clone(),
    };
    stored.iter().map(content).collect()
}

/// Runs the node once, and returns its logs.
async fn migrated(cluster: &mut Cluster) -> Vec<Content> {
    cluster.start().await;
    cluster.rhio.terminate().await;
    let stored = stored_logs(cluster).await;
    assert!(!stored.iter().any(store::is_old_format));
    contents(&stored)
}

/// Crashes the node after each step that changes its state, and returns its logs.
async fn migrated_with_crashes(cluster: &mut Cluster) -> Vec<Content> {
    let mut before = stored_logs(cluster).await;
    assert!(before.iter().any(store::is_old_format));
    let mut step = 1;
    while before.iter().any(store::is_old_format) {
        cluster.rhio.set_env("RHIO_FAILPOINTS", &format!("migration-step:{step}"));
        cluster.rhio.spawn().unwrap();
        cluster.rhio.wait_exit(SOON).await.expect("it dies");
        let after = stored_logs(cluster).await;
        // A repeated step changes nothing, so the next run must get further.
        step = if contents(&after) == contents(&before) { step + 1 } else { 1 };
        before = after;
    }
    cluster.rhio.remove_env("RHIO_FAILPOINTS");
    let logs = migrated(cluster).await;
    assert!(!cluster.rhio.has_event("state_migration_started"), "nothing is left to migrate");
    logs
}

async fn assert_crashes_change_nothing(scenario: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = restored(scenario).await;
    let expected = tokio::join!(migrated(&mut a), migrated(&mut b));
    assert!(a.rhio.has_event("state_migrated") && b.rhio.has_event("state_migrated"));
    finish(a, b).await;
    let (mut a, mut b) = restored(scenario).await;
    assert_eq!(tokio::join!(migrated_with_crashes(&mut a), migrated_with_crashes(&mut b)), expected);
    (a, b)
}

#[tokio::test]
async fn a_crash_at_each_step_loses_no_checkpoint() {
    let (a, b) = assert_crashes_change_nothing("streams").await;
    let left = stored_logs(&a).await;
    assert_eq!(left.iter().map(kind).collect::<Vec<_>>(), ["sent", "sent"], "one record for each queue");
    streams::resume_restored(a, b).await;
}

#[tokio::test]
async fn a_crash_at_each_step_loses_no_catalog() {
    let (a, b) = assert_crashes_change_nothing("buckets").await;
    for (cluster, expected) in [(&a, &["log", "ops"][..]), (&b, &["landed", "log", "ops"])] {
        let left = stored_logs(cluster).await;
        let mut kinds: Vec<_> = left.iter().map(kind).collect();
        kinds.dedup();
        assert_eq!(kinds, expected);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_commit_keeps_its_place_in_the_destination_and_its_time() {
    let (a, mut b) = restored("streams").await;
    let state = common::stream(&b, "RHIO").await;
    let local = |record: &Record| Commit::decode(record.payload.clone()).unwrap().local;
    let mut expected = Vec::new();
    for old in stored_logs(&b).await.iter().filter(|record| kind(record) == "ops") {
        let time = state.get_raw_message(old.sequence).await.unwrap().time.unix_timestamp_nanos();
        expected.push((old.sequence, u64::try_from(time).unwrap(), local(old)));
    }
    assert!(!expected.is_empty());
    migrated(&mut b).await;

    let endpoint = Endpoint { host: "127.0.0.1".into(), port: b.nats.port(), ..Endpoint::default() };
    let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let node = b.rhio.public_key().parse().unwrap();
    let store = StateStore::open(&client, &settings.state, node).await.unwrap();
    let author = a.rhio.public_key().parse().unwrap();
    let mut found = Vec::new();
    for log in store.descriptors(author).await.unwrap() {
        for copy in store.copies(author, log.id()).await.unwrap() {
            let mut commits = store.read(&copy, 1).await.unwrap();
            while let Some(stored) = commits.next().await.unwrap() {
                // The two ways to read a commit parse its headers separately.
                assert_eq!(store.first(&copy, stored.seq).await.unwrap().unwrap().time, stored.time);
                found.push((stored.first_seq, stored.time, stored.commit.local));
            }
        }
    }
    expected.sort();
    found.sort();
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_process_that_another_has_overtaken_changes_nothing() {
    let (_a, mut b) = restored("buckets").await;
    let stall = NamedTempFile::new().unwrap();
    let mut slow = b.rhio.replica("slow").env("RHIO_TEST_STALL_MIGRATION", stall.path().to_str().unwrap()).build();
    slow.spawn().unwrap();
    eventually!(SOON, "its first write", fs::read(stall.path()).unwrap() == b"stalled");
    let expected = migrated(&mut b).await;
    drop(stall);
    slow.wait_for_event("running", SOON).await;
    assert_eq!(contents(&stored_logs(&b).await), expected);
    slow.finish().await;
}

#[tokio::test]
async fn only_the_leader_migrates() {
    let (_a, b) = restored("streams").await;
    let mut site = Site::new(b, 2).await;
    let leader = site.start().await;
    site.replicas[leader].rhio.wait_for_event("state_migrated", SOON).await;
    eventually!(SOON, "all logs to be migrated", !stored_logs(&site).await.iter().any(store::is_old_format));
    let standby = site.standby().await;
    assert!(!site.replicas[standby].rhio.has_event("state_migration_started"));
    site.finish().await;
}
