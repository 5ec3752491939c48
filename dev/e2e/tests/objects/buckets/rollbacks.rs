//! A source without a stamp is restored from a backup. The subscriber holds even a few changes that would destroy copies.

use std::fs;

use common::buckets::{Kind, copy_files, delete, get, pair_of, put, wait_for_keys, wait_for_object};
use common::{SOON, finish, start};
use tempfile::TempDir;
use testkit::{Cluster, eventually};

/// The backup has the objects `old` and `stays`.
async fn backed_up() -> (Cluster, Cluster, TempDir) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    b.rhio.allow_events(["deletes-held", "overwrites-held"]);
    for key in ["old", "stays"] {
        put(&a, "out", key, key).await;
    }
    let backup = tempfile::tempdir().unwrap();
    copy_files("-a", &a.folder().join("out"), backup.path());
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["old", "stays"]).await;
    put(&a, "out", "new", "after the backup").await;
    (a, b, backup)
}

async fn restore(a: &mut Cluster, backup: &TempDir) {
    a.rhio.terminate().await;
    fs::remove_file(a.folder().join("out/new")).unwrap();
    copy_files("-a", backup.path(), &a.folder().join("out"));
    a.start().await;
}

async fn holds(b: &Cluster, changes: &str) {
    eventually!(SOON, "the hold", {
        let problems = b.rhio.get("/health").await.json()["problems"].to_string();
        if problems.contains(&format!("a restore from a backup; {changes}")) { Ok(()) } else { Err(problems) }
    });
    assert_eq!(get(b, "inbox", "new").await.unwrap(), b"after the backup");
}

#[tokio::test]
async fn one_older_version_is_held_with_the_deletes() {
    let (mut a, b, backup) = backed_up().await;
    put(&a, "out", "old", "edited").await;
    wait_for_object(&b, "inbox", "old", b"edited").await;
    wait_for_keys(&b, "inbox", &["new", "old", "stays"]).await;

    restore(&mut a, &backup).await;
    holds(&b, "the deletes of 1 and the new versions of 1").await;
    assert_eq!(get(&b, "inbox", "old").await.unwrap(), b"edited");
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_object(&b, "inbox", "old", b"old").await;
    wait_for_keys(&b, "inbox", &["old", "stays"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_returns_after_its_delete_holds_the_deletes_across_restarts() {
    let (mut a, mut b, backup) = backed_up().await;
    common::expect_departures(&mut a);
    delete(&a, "out", "old").await;
    wait_for_keys(&b, "inbox", &["new", "stays"]).await;
    b.rhio.restart().await;

    restore(&mut a, &backup).await;
    holds(&b, "the deletes of 1 of").await;
    wait_for_object(&b, "inbox", "old", b"old").await;
    b.rhio.restart().await;
    holds(&b, "the deletes of 1 of").await;
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_keys(&b, "inbox", &["old", "stays"]).await;
    finish(a, b).await;
}
