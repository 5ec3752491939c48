//! `backup_prefix` keeps what replication replaces or deletes.

use std::fs;
use std::time::{Duration, SystemTime};

use common::buckets::{Kind, content, delete, get, keys, pair_of, put, sync, wait_for_object, wait_until_gone};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, expect_departures, finish, start};
use testkit::{Cluster, LogEvent, eventually};

const FAILED: &str = "object-backup-failed";

/// B follows deletes and keeps backups. A's bucket never gets empty, which would hold its deletes.
async fn pair(destination: Kind) -> (Cluster, Cluster) {
    let (a, mut b) = pair_of(Kind::Folder, destination, Some("follow")).await;
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options.push((0, "backup_prefix: .old/".into())));
    put(&a, "out", "stays", "stays").await;
    (a, b)
}

async fn replicate(a: &Cluster, b: &Cluster, key: &str, content: &[u8]) {
    put(a, "out", key, content).await;
    wait_for_object(b, "inbox", key, content).await;
}

async fn assert_stored(b: &Cluster, key: &str, content: &[u8]) {
    assert!(get(b, "inbox", key).await.as_deref() == Some(content), "'{key}' in {:?}", keys(b, "inbox").await);
}

fn versioned(key: &str, content: &[u8]) -> String {
    format!(".old/{key}.~{}~", &blake3::hash(content).to_hex()[..16])
}

/// A's bucket `echo` has what B publishes. The second object is found by a later listing than any backup.
async fn assert_only_own_objects_are_published(a: &Cluster, b: &Cluster, round: &str) {
    for key in ["own-1", "own-2"] {
        put(b, "inbox", key, round).await;
        wait_for_object(a, "echo", key, round.as_bytes()).await;
    }
    assert_eq!(keys(a, "echo").await, ["own-1", "own-2"]);
}

/// Repeats B's wait for its whole bucket until the result has this state and text.
async fn wait_for_verdict(a: &Cluster, b: &Cluster, state: &str, text: &str) {
    eventually!(SOON, "the wait's verdict", {
        let output = b
            .rhio
            .cli(&[
                "wait",
                "inbox",
                "--strict=false",
                "--allow-empty",
                "--node",
                &a.rhio.public_key(),
                "--timeout",
                "20s",
                "--json",
            ])
            .await;
        let result: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        if result["state"] == state && result.to_string().contains(text) { Ok(()) } else { Err(result.to_string()) }
    });
}

async fn every_version_is_kept_and_none_is_published(destination: Kind) {
    let (mut a, mut b) = pair(destination).await;
    a.create_bucket("echo").await;
    b.publish_bucket("inbox");
    a.subscribe_bucket("inbox", "echo", &b);
    expect_departures(&mut a);
    put(&b, "inbox", ".old/notes", "an application's").await;
    start(&mut a, &mut b).await;
    for version in ["first", "", "third"] {
        replicate(&a, &b, "k", version.as_bytes()).await;
    }
    delete(&a, "out", "k").await;
    wait_until_gone(&b, "inbox", "k").await;
    assert_stored(&b, ".old/k", b"third").await;
    for version in ["first", ""].map(str::as_bytes) {
        assert_stored(&b, &versioned("k", version), version).await;
    }
    assert_only_own_objects_are_published(&a, &b, "with the setting").await;

    wait_for_verdict(&a, &b, "failed", ".old/notes").await;
    delete(&b, "inbox", ".old/notes").await;
    wait_for_verdict(&a, &b, "done", r#""objects":2"#).await;
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options.clear());
    b.rhio.restart().await;
    assert_only_own_objects_are_published(&a, &b, "without it").await;
    finish(a, b).await;
}

#[tokio::test]
async fn every_version_is_kept_and_none_is_published_on_seaweedfs() {
    every_version_is_kept_and_none_is_published(Kind::S3).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn every_version_is_kept_and_none_is_published_on_minio() {
    every_version_is_kept_and_none_is_published(Kind::Minio).await;
}

/// The date by which a lifecycle rule or `find -mtime` expires an object.
async fn date(b: &Cluster, key: &str) -> SystemTime {
    let Some(bucket) = b.bucket("inbox") else {
        return fs::metadata(b.folder().join("inbox").join(key)).unwrap().modified().unwrap();
    };
    let (headers, _) = bucket.head(key).await.unwrap();
    jiff::fmt::rfc2822::parse(&headers["last-modified"]).unwrap().timestamp().try_into().unwrap()
}

async fn a_backup_is_dated_when_it_is_taken(destination: Kind) {
    // S3 dates have whole seconds.
    const PRECISION: Duration = Duration::from_secs(1);
    let (mut a, mut b) = pair(destination).await;
    start(&mut a, &mut b).await;
    let mut earliest = SystemTime::now() - PRECISION;
    for round in ["delete", "restore and delete again"] {
        let staged = a.folder().join("staged");
        fs::write(&staged, "from 1970").unwrap();
        fs::File::open(&staged).unwrap().set_modified(SystemTime::UNIX_EPOCH + PRECISION).unwrap();
        fs::rename(staged, a.folder().join("out/k")).unwrap();
        wait_for_object(&b, "inbox", "k", b"from 1970").await;
        delete(&a, "out", "k").await;
        wait_until_gone(&b, "inbox", "k").await;
        assert_stored(&b, ".old/k", b"from 1970").await;
        let dated = date(&b, ".old/k").await;
        assert!(dated >= earliest, "{round}: {dated:?} is before {earliest:?}");
        earliest = dated + PRECISION;
        eventually!(SOON, "the next second", SystemTime::now() > earliest);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_backup_is_dated_when_it_is_taken_in_a_folder() {
    a_backup_is_dated_when_it_is_taken(Kind::Folder).await;
}

#[tokio::test]
async fn a_backup_is_dated_when_it_is_taken_on_seaweedfs() {
    a_backup_is_dated_when_it_is_taken(Kind::S3).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_backup_is_dated_when_it_is_taken_on_minio() {
    a_backup_is_dated_when_it_is_taken(Kind::Minio).await;
}

#[tokio::test]
async fn backups_overwrite_no_other_object_and_the_author_cannot_change_them() {
    let (mut a, mut b) = pair(Kind::Folder).await;
    put(&b, "inbox", ".old/taken", "an application's").await;
    start(&mut a, &mut b).await;
    for version in [b"old", b"new"] {
        for key in ["k", "taken"] {
            replicate(&a, &b, key, version).await;
        }
    }
    assert_stored(&b, ".old/taken", b"an application's").await;
    assert_stored(&b, &versioned("taken", b"old"), b"old").await;

    // The file `.old/k` is in the way of `.old/k/below`.
    delete(&a, "out", "k").await;
    wait_until_gone(&b, "inbox", "k").await;
    for version in [b"one", b"two"] {
        replicate(&a, &b, "k/below", version).await;
    }
    assert_stored(&b, &format!(".old/.by-hash/{}", blake3::hash(b"one")), b"one").await;
    eventually!(SOON, "verify to ignore the backups", b.rhio.cli(&["verify", "inbox"]).await.status.success());

    b.rhio.allow_event("object-unsuitable");
    put(&a, "out", ".old/k", "the author's").await;
    b.rhio.wait_for_event(LogEvent::code("object-unsuitable").text("backup_prefix"), SOON).await;
    delete(&a, "out", ".old/k").await;
    sync(&a, &b, "deleted").await;
    assert_stored(&b, ".old/k", b"new").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_replica_stays_until_its_backup_succeeds_even_without_server_side_copies() {
    let (mut a, mut b) = pair(Kind::S3).await;
    b.rhio.allow_event(FAILED);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|request| match request.is_write() && request.path.contains("/.old/") {
        true => Fate::refusal(403, "AccessDenied"),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    let two_parts = content(1, 9 << 20);
    replicate(&a, &b, "replaced", &two_parts).await;
    replicate(&a, &b, "deleted", b"small").await;
    put(&a, "out", "replaced", "new").await;
    delete(&a, "out", "deleted").await;
    eventually!(SOON, "both failures to be listed", {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        if entry["obstacle_count"] == 2 { Ok(()) } else { Err(entry.to_string()) }
    });
    b.rhio.wait_for_event(FAILED, SOON).await;
    assert_stored(&b, "replaced", &two_parts).await;
    assert_stored(&b, "deleted", b"small").await;

    proxy.set(|request| if request.is_copy() { Fate::refusal(501, "NotImplemented") } else { Fate::Pass });
    wait_for_object(&b, "inbox", "replaced", b"new").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    assert_stored(&b, ".old/replaced", &two_parts).await;
    assert_stored(&b, ".old/deleted", b"small").await;
    assert_eq!(b.bucket("inbox").unwrap().uploads().await, []);
    finish(a, b).await;
}
