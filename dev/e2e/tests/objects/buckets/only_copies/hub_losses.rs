//! A hub that loses its state keeps every moved version, and one that loses moved objects names them.

use std::fs;
use std::path::Path;

use common::buckets::{Kind, MOVE_STAMP, copy_files, delete, keys, now, put, wait_for_object, wait_until_gone};
use common::{SOON, delete_stream, expect_nats_outage, finish, start};
use serde_json::json;
use tempfile::TempDir;
use testkit::{Cluster, eventually};

use super::{NAME, following, publish, replicate, restart_with, sites, versions, write_and_move};

const ROLLED_BACK: &str = "bucket-rolled-back";

/// Stops the node, and deletes its state stream and `blobs_dir`.
async fn lose_state(site: &mut Cluster) {
    site.rhio.terminate().await;
    delete_stream(site, "RHIO").await;
    fs::remove_dir_all(site.rhio.config.blobs_dir.as_ref().unwrap()).unwrap();
}

async fn move_object(a: &Cluster, key: &str) {
    put(a, "out", key, key).await;
    wait_until_gone(a, "out", key).await;
}

fn back_up(folder: &Path) -> TempDir {
    let backup = tempfile::tempdir().unwrap();
    copy_files("-a", folder, backup.path());
    backup
}

/// The folder stays the same one, as a volume does that returns to a snapshot.
fn roll_back(folder: &Path, backup: &TempDir) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
    }
    copy_files("-a", backup.path(), folder);
}

async fn wait_for_loss(b: &Cluster, text: &str) {
    eventually!(SOON, format!("health to name {text}"), {
        let health = b.rhio.get("/health").await;
        let is_named = health.body.contains(ROLLED_BACK) && health.body.contains(text);
        if is_named && health.json()["status"] == "Degraded" { Ok(()) } else { Err(health.body) }
    });
}

async fn wait_until_healthy(b: &Cluster) {
    eventually!(SOON, "a healthy hub", {
        let health = b.rhio.get("/health").await;
        if health.json()["status"] == "Running" { Ok(()) } else { Err(health.body) }
    });
}

/// The hub checks its stamp often, and may stop during an audit.
fn expect_rollbacks(a: &mut Cluster, b: &mut Cluster) {
    a.rhio.allow_event("move-blocked");
    b.rhio.allow_event(ROLLED_BACK);
    b.rhio.set_env("RHIO_TEST_SAMPLE_MILLIS", "200");
}

#[tokio::test]
async fn the_bucket_alone_shows_that_objects_have_moved() {
    let (mut a, mut b) = sites(Kind::Folder, Kind::S3, json!({"deletes": "follow", "backup_prefix": ".old/"})).await;
    start(&mut a, &mut b).await;
    write_and_move(&a, "moved").await;
    tokio::join!(lose_state(&mut a), lose_state(&mut b));

    publish(&mut a, &b, None);
    start(&mut a, &mut b).await;
    replicate(&a, &b, "stays", "stays").await;
    replicate(&a, &b, NAME, "later").await;
    delete(&a, "out", NAME).await;
    wait_until_gone(&b, "inbox", NAME).await;
    assert_eq!(versions(&b, "inbox").await, ["moved"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restore_includes_the_moved_versions_that_the_journal_lacks() {
    let (mut a, mut b) = sites(Kind::Folder, Kind::Folder, json!({"backup_prefix": ".old/"})).await;
    b.create_bucket("restored").await;
    start(&mut a, &mut b).await;
    write_and_move(&a, "one").await;
    write_and_move(&a, "two").await;
    move_object(&a, "other").await;
    tokio::join!(lose_state(&mut a), lose_state(&mut b));
    // The states were lost before the journal was written, or its segments have expired.
    let journal = b.folder().join("inbox/.old");
    if journal.exists() {
        fs::remove_dir_all(journal).unwrap();
    }

    start(&mut a, &mut b).await;
    write_and_move(&a, "three").await;
    let before = now();
    for content in ["three", "three", "four"] {
        write_and_move(&a, content).await;
    }
    b.rhio.cli_ok(&["restore", "inbox", "--at", &before, "--to", "restored"]).await;
    assert_eq!(versions(&b, "restored").await, ["one", "three", "two"]);

    b.create_bucket("latest").await;
    b.rhio.cli_ok(&["restore", "inbox", "--at", &now(), "--to", "latest"]).await;
    assert_eq!(versions(&b, "latest").await, ["four", "one", "three", "three", "three", "two"]);
    let mut stored = keys(&b, "inbox").await;
    stored.retain(|key| !key.starts_with(".old/"));
    assert_eq!(keys(&b, "latest").await, stored);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_bucket_names_its_lost_objects_until_they_return_or_are_given_up() {
    let (mut a, mut b) = following().await;
    expect_rollbacks(&mut a, &mut b);
    start(&mut a, &mut b).await;
    move_object(&a, "consumed").await;
    delete(&b, "inbox", "consumed").await;
    move_object(&a, "early").await;
    let inbox = b.folder().join("inbox");
    let backup = back_up(&inbox);
    for key in ["found", "lost"] {
        move_object(&a, key).await;
    }
    restart_with(&mut a, &b, Some("1h")).await;
    replicate(&a, &b, "young", "young").await;
    a.rhio.cli_ok(&["wait", "out", "--node", "b", "--strict=false"]).await;
    assert!(!b.rhio.has_text(ROLLED_BACK));

    roll_back(&inbox, &backup);
    publish(&mut a, &b, Some("0s"));
    a.rhio.reload();
    wait_for_loss(&b, "2 moved objects ('found', 'lost')").await;
    move_object(&a, "later").await;
    assert_eq!(keys(&a, "out").await, ["young"]);
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_until_gone(&a, "out", "young").await;
    wait_for_object(&b, "inbox", "young", b"young").await;

    put(&b, "inbox", "found", "found").await;
    b.rhio.restart().await;
    wait_for_loss(&b, "1 moved object ('lost')").await;
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_until_healthy(&b).await;
    b.rhio.restart().await;
    move_object(&a, "last").await;
    wait_until_healthy(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_edge_tells_a_hub_that_was_restored_without_its_state() {
    let (mut a, mut b) = following().await;
    expect_rollbacks(&mut a, &mut b);
    expect_nats_outage(&mut a);
    b.rhio.allow_event("object-missed");
    start(&mut a, &mut b).await;
    move_object(&a, "early").await;
    let inbox = b.folder().join("inbox");
    let backup = back_up(&inbox);
    move_object(&a, "lost").await;
    lose_state(&mut b).await;
    let latest = back_up(&inbox);
    roll_back(&inbox, &backup);
    a.rhio.restart().await;

    b.start().await;
    wait_for_loss(&b, "the objects that have moved to it after").await;
    roll_back(&inbox, &latest);
    wait_until_healthy(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_application_that_takes_the_stamp_too_is_confirmed_once() {
    let (mut a, mut b) = sites(Kind::Folder, Kind::S3, json!({})).await;
    expect_rollbacks(&mut a, &mut b);
    start(&mut a, &mut b).await;
    for key in ["first", "second"] {
        move_object(&a, key).await;
        delete(&b, "inbox", key).await;
        delete(&b, "inbox", MOVE_STAMP).await;
        if key == "first" {
            wait_for_loss(&b, "'first'").await;
            b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
        }
        eventually!(SOON, "a new stamp", b.s3().bucket("inbox").head(MOVE_STAMP).await.is_some());
        wait_until_healthy(&b).await;
    }
    finish(a, b).await;
}
