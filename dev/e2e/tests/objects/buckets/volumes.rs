//! Directories as Kubernetes mounts them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use common::buckets::{
    Kind, ask, bucket_pair, content, keys, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::{SOON, expect_departures, expect_nats_outage, finish, start, waits_with};
use tempfile::TempDir;
use testkit::{Cluster, eventually};

/// The state directory inside a bucket.
const STATE: &str = ".rhio~state";

/// Makes the root's state directory unusable. Permissions would not stop a test that runs as root.
fn block_shared_state(cluster: &Cluster) {
    fs::write(cluster.folder().join(".rhio"), "").unwrap();
}

/// Replaces an empty bucket with a link to another file system.
fn move_to_volume(bucket: &Path) -> TempDir {
    let volume = TempDir::with_prefix_in("rhio-volume-", "/dev/shm").unwrap();
    assert_ne!(fs::metadata(&volume).unwrap().dev(), fs::metadata(bucket).unwrap().dev());
    fs::remove_dir(bucket).unwrap();
    symlink(&volume, bucket).unwrap();
    volume
}

#[tokio::test]
async fn a_file_from_a_config_map_is_imported_under_its_own_name() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    let volume = TempDir::with_prefix("rhio-import-").unwrap();
    let data = volume.path().join("..2026_12_25_10_00_00.123");
    fs::create_dir_all(data.join("sub")).unwrap();
    symlink(data.file_name().unwrap(), volume.path().join("..data")).unwrap();
    for (link, file) in [("note.txt", "note.txt"), ("sub", "sub/deep.txt")] {
        fs::write(data.join(file), file).unwrap();
        symlink(Path::new("..data").join(link), volume.path().join(link)).unwrap();
    }
    a.rhio.rewrite_config(|config| config.import_dirs = vec![volume.path().display().to_string()]);
    start(&mut a, &mut b).await;
    for key in ["note.txt", "sub/deep.txt"] {
        ask(&a, "rhio.import", &volume.path().join(key).display().to_string()).await.unwrap();
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    assert_eq!(keys(&a, "out").await, ["note.txt", "sub/deep.txt"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_bucket_on_its_own_volume_is_written() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    let volume = move_to_volume(&b.folder().join("inbox"));
    let large = content(1, (9 << 20) + 3);
    put(&a, "out", "small", "small").await;
    put(&a, "out", "sub/large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "small", b"small").await;
    wait_for_object(&b, "inbox", "sub/large", &large).await;
    put(&a, "out", "small", "replaced").await;
    wait_for_object(&b, "inbox", "small", b"replaced").await;
    assert!(volume.path().join(STATE).is_dir());
    finish(a, b).await;
}

#[tokio::test]
async fn a_volume_that_is_lost_with_its_state_is_refilled() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    block_shared_state(&b);
    b.rhio.allow_event("destination_bucket_deleted");
    b.rhio.allow_event("bucket-missing");
    put(&a, "out", "k", "v").await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "before").await;
    b.rhio.terminate().await;
    let inbox = b.folder().join("inbox");
    assert!(inbox.join(STATE).is_dir());
    fs::remove_dir_all(&inbox).unwrap();
    fs::create_dir(&inbox).unwrap();
    b.start().await;
    wait_for_object(&b, "inbox", "k", b"v").await;
    finish(a, b).await;
}

const REPLACED: &str = "source-folder-replaced";
const FILES: [&str; 3] = ["d/_SUCCESS", "d/one", "two"];

/// A pair that follows deletes, and has replicated [`FILES`].
async fn replicated_drive() -> (Cluster, Cluster) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    replicate_files(&mut a, &mut b).await;
    (a, b)
}

async fn replicate_files(a: &mut Cluster, b: &mut Cluster) {
    a.rhio.allow_events([REPLACED, "bucket-lists-empty", "bucket-missing"]);
    expect_departures(a);
    // `put` cannot write to another mount.
    fs::create_dir_all(a.folder().join("out/d")).unwrap();
    for key in FILES {
        fs::write(a.folder().join("out").join(key), key).unwrap();
    }
    start(a, b).await;
    wait_for_keys(b, "inbox", &FILES).await;
}

/// A mount, until it is dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn new(file_system: &str, point: &Path) -> Self {
        Self::run(Command::new("mount").args(["-t", file_system, "none"]), point)
    }

    /// Mounts the same file system at another path too.
    fn bind(&self, point: &Path) -> Self {
        Self::run(Command::new("mount").arg("--bind").arg(&self.0), point)
    }

    fn run(mount: &mut Command, point: &Path) -> Self {
        fs::create_dir_all(point).unwrap();
        assert!(mount.arg(point).status().unwrap().success(), "failed to mount; run this test as root");
        Self(point.to_owned())
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

/// Leaves an empty folder in the bucket's place, as an unmount does.
fn unmount(a: &Cluster) {
    fs::rename(a.folder().join("out"), a.folder().join("drive")).unwrap();
    fs::create_dir(a.folder().join("out")).unwrap();
}

/// Asserts that B has lost nothing, once what A publishes now has arrived.
async fn assert_nothing_deleted(a: &Cluster, b: &Cluster, round: &str) {
    sync(a, b, round).await;
    waits_with(a, REPLACED, "confirm-deletes").await;
    let catalog = a.rhio.get("/api/v1/blobs").await.body;
    let stored = keys(b, "inbox").await;
    for key in FILES {
        assert!(catalog.contains(key) && stored.iter().any(|stored| stored == key), "{key} in {stored:?}, {catalog}");
    }
}

#[tokio::test]
async fn a_replaced_source_folder_holds_its_deletes_until_they_are_confirmed() {
    let (mut a, mut b) = replicated_drive().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    unmount(&a);
    put(&a, "out", "d/job", "job").await;
    assert_nothing_deleted(&a, &b, "unmounted").await;

    // A reboot also starts a new catalog epoch, whose end deletes what it omits.
    a.rhio.terminate().await;
    a.nats.restart().await;
    let mark = a.rhio.log_mark();
    a.start().await;
    a.rhio.wait_for_event_after(mark, "catalog_complete", SOON).await;
    assert_nothing_deleted(&a, &b, "rebooted").await;

    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    let left = keys(&a, "out").await;
    wait_for_keys(&b, "inbox", &left.iter().map(String::as_str).collect::<Vec<_>>()).await;
    a.rhio.restart().await;
    fs::remove_file(a.folder().join("out/d/job")).unwrap();
    wait_until_gone(&b, "inbox", "d/job").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_folder_that_returns_or_is_restored_needs_no_confirmation() {
    let (mut a, b) = replicated_drive().await;
    let out = a.folder().join("out");
    unmount(&a);
    assert_nothing_deleted(&a, &b, "unmounted").await;
    fs::rename(&out, a.folder().join("mount-point")).unwrap();
    fs::rename(a.folder().join("drive"), &out).unwrap();
    wait_for_keys(&b, "inbox", &FILES).await;

    a.rhio.terminate().await;
    unmount(&a);
    for key in FILES {
        put(&a, "out", key, key).await;
    }
    a.start().await;
    sync(&a, &b, "restored").await;
    fs::remove_file(out.join("two")).unwrap();
    wait_until_gone(&b, "inbox", "two").await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn an_unmounted_drive_below_the_source_folder_holds_only_its_own_deletes() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    let point = a.folder().join("out/d");
    let drive = Mounted::new("tmpfs", &a.folder().join("drive"));
    let mounted = drive.bind(&point);
    replicate_files(&mut a, &mut b).await;
    drop(mounted);
    assert_nothing_deleted(&a, &b, "unmounted").await;
    a.rhio.restart().await;
    assert_nothing_deleted(&a, &b, "restarted").await;
    fs::remove_file(a.folder().join("out/two")).unwrap();
    wait_until_gone(&b, "inbox", "two").await;

    let mounted = drive.bind(&point);
    fs::write(point.join("three"), "three").unwrap();
    wait_for_object(&b, "inbox", "d/three", b"three").await;
    fs::remove_file(point.join("one")).unwrap();
    wait_until_gone(&b, "inbox", "d/one").await;

    drop(mounted);
    let entry = waits_with(&a, REPLACED, "confirm-deletes").await;
    assert!(entry.to_string().contains("'out/d/'"), "{entry}");
    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    wait_until_gone(&b, "inbox", "d/three").await;
    drop(drive);
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_source_without_creation_times_is_recognised_after_a_remount_but_not_when_unmounted() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    let root = a.folder().to_path_buf();
    let out = root.join("out");
    let mount_point = Mounted::new("ramfs", &root);
    fs::create_dir(&out).unwrap();
    let elsewhere = TempDir::with_prefix("rhio-volume-").unwrap();
    let drive = Mounted::new("ramfs", elsewhere.path());
    assert!(fs::metadata(&out).unwrap().created().is_err());
    let mounted = drive.bind(&root);
    replicate_files(&mut a, &mut b).await;
    put(&a, "out", "old", "old").await;
    wait_for_object(&b, "inbox", "old", b"old").await;

    a.rhio.terminate().await;
    drop(mounted);
    let mounted = drive.bind(&root);
    fs::remove_file(out.join("old")).unwrap();
    a.start().await;
    wait_until_gone(&b, "inbox", "old").await;

    drop(mounted);
    assert_nothing_deleted(&a, &b, "unmounted").await;
    drop(mount_point);
    drop(drive);
    finish(a, b).await;
}

#[tokio::test]
async fn a_replaced_source_folder_holds_its_deletes_after_a_loss_of_the_state_stream() {
    let (mut a, mut b) = replicated_drive().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    sync(&a, &b, "before").await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    unmount(&a);
    // The second start finds a catalog again, which knows none of the drive's files.
    for round in ["lost", "restarted"] {
        a.start().await;
        sync(&a, &b, round).await;
        waits_with(&a, REPLACED, "confirm-deletes").await;
        for key in FILES {
            wait_for_object(&b, "inbox", key, key.as_bytes()).await;
        }
        a.rhio.terminate().await;
    }
    a.start().await;
    waits_with(&a, REPLACED, "confirm-deletes").await;
    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    let left = keys(&a, "out").await;
    wait_for_keys(&b, "inbox", &left.iter().map(String::as_str).collect::<Vec<_>>()).await;
    finish(a, b).await;
}

/// A pair whose author has lost its drive, its state stream and `blobs_dir`, and holds the deletes.
async fn unmounted_without_state() -> (Cluster, Cluster) {
    let (mut a, mut b) = replicated_drive().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    b.rhio.allow_text("has not confirmed the delete");
    sync(&a, &b, "before").await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    fs::remove_dir_all(a.rhio.config.blobs_dir.as_ref().unwrap()).unwrap();
    unmount(&a);
    put(&a, "out", "job", "job").await;
    a.start().await;
    assert_subscriber_keeps_files(&a, &b).await;
    (a, b)
}

async fn assert_subscriber_keeps_files(a: &Cluster, b: &Cluster) {
    let assert_kept =
        || FILES.iter().for_each(|key| assert!(b.folder().join("inbox").join(key).exists(), "{key} is deleted"));
    eventually!(SOON, "the hold", {
        assert_kept();
        a.rhio.get("/api/v1/publications").await.json()[0]["code"] == REPLACED
    });
    assert_kept();
}

#[tokio::test]
async fn an_author_without_any_state_holds_deletes_until_they_are_confirmed() {
    let (mut a, b) = unmounted_without_state().await;
    // The hold outlasts the epoch in which it began.
    a.rhio.terminate().await;
    a.nats.restart().await;
    a.start().await;
    sync(&a, &b, "rebooted").await;
    assert_subscriber_keeps_files(&a, &b).await;

    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    let left = keys(&a, "out").await;
    wait_for_keys(&b, "inbox", &left.iter().map(String::as_str).collect::<Vec<_>>()).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_author_without_any_state_needs_no_confirmation_once_its_files_return() {
    let (a, b) = unmounted_without_state().await;
    for entry in fs::read_dir(a.folder().join("drive")).unwrap().map(Result::unwrap) {
        fs::rename(entry.path(), a.folder().join("out").join(entry.file_name())).unwrap();
    }
    eventually!(SOON, "the hold to end", a.rhio.get("/api/v1/publications").await.json()[0]["state"] == "active");
    sync(&a, &b, "returned").await;
    let expected = keys(&a, "out").await;
    // A marker that returns is deleted first, and written again after its folder's data.
    eventually!(SOON, "the marker", {
        let found = keys(&b, "inbox").await;
        assert!(expected.iter().all(|key| key == "d/_SUCCESS" || found.contains(key)), "{found:?}");
        found == expected
    });
    finish(a, b).await;
}

#[tokio::test]
async fn state_inside_a_bucket_is_not_published() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    block_shared_state(&a);
    let files = TempDir::with_prefix("rhio-import-").unwrap();
    fs::write(files.path().join("note.txt"), "note").unwrap();
    a.rhio.rewrite_config(|config| config.import_dirs = vec![files.path().display().to_string()]);
    start(&mut a, &mut b).await;
    ask(&a, "rhio.import", &files.path().join("note.txt").display().to_string()).await.unwrap();
    assert!(a.folder().join("out").join(STATE).join("notes").is_dir());
    // A new directory causes a listing.
    put(&a, "out", "new/last", "last").await;
    wait_for_object(&b, "inbox", "new/last", b"last").await;
    // Objects are transferred concurrently, so the later one can arrive first.
    wait_for_object(&b, "inbox", "note.txt", b"note").await;
    assert_eq!(keys(&b, "inbox").await, ["new/last", "note.txt"]);
    let status = a.rhio.get("/api/v1/status").await.json();
    assert_eq!(status["publications"][0]["obstacles"].as_array().map_or(0, Vec::len), 0, "{status}");
    finish(a, b).await;
}

#[tokio::test]
async fn origin_marks_in_the_root_still_count_once_the_state_is_inside() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    for key in ["deleted", "replaced"] {
        put(&a, "out", key, "old").await;
    }
    start(&mut a, &mut b).await;
    sync(&a, &b, "before").await;
    for key in ["deleted", "replaced"] {
        wait_for_object(&b, "inbox", key, b"old").await;
    }
    b.rhio.terminate().await;
    fs::create_dir(b.folder().join("inbox").join(STATE)).unwrap();
    b.start().await;
    put(&a, "out", "replaced", "new").await;
    fs::remove_file(a.folder().join("out/deleted")).unwrap();
    wait_for_object(&b, "inbox", "replaced", b"new").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    assert!(b.folder().join("inbox").join(STATE).join("notes").is_dir());
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_that_cannot_be_written_is_not_ready() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    for (cluster, bucket) in [(&a, "out"), (&b, "inbox")] {
        block_shared_state(cluster);
        fs::write(cluster.folder().join(bucket).join(STATE), "").unwrap();
    }
    start(&mut a, &mut b).await;
    eventually!(SOON, "a source to need no write access", a.rhio.get("/readyz").await.status == 200);
    eventually!(SOON, "the destination to name the directory", {
        let answer = b.rhio.get("/readyz").await;
        if answer.status == 503 && answer.body.contains("failed to write to") { Ok(()) } else { Err(answer.body) }
    });
    fs::remove_file(b.folder().join("inbox").join(STATE)).unwrap();
    eventually!(SOON, "it to become ready", b.rhio.get("/readyz").await.status == 200);
    put(&a, "out", "k", "v").await;
    wait_for_object(&b, "inbox", "k", b"v").await;
    finish(a, b).await;
}
