//! Behavior that is specific to folder buckets.

use std::fs::{self, FileTimes};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt as _, StreamExt as _};
use rhio_blobs::bucket::folder::FolderRoot;
use rhio_blobs::bucket::{Bucket as _, BucketError, Change, Condition, ObjectMetadata, Unfit};
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE};

use crate::bucket::setup::{Fixture, all, content, get, key, keys, listed, metadata, on_folder, pattern, put};

fn path(fixture: &Fixture, name: &str) -> PathBuf {
    fixture.folder.as_ref().unwrap().path().join(name)
}

#[tokio::test]
async fn files_are_objects_and_objects_are_files() {
    let fixture = on_folder().await;
    fs::create_dir_all(path(&fixture, "bucket/2024")).unwrap();
    fs::write(path(&fixture, "bucket/2024/May.csv"), "a,b").unwrap();
    assert_eq!(get(&*fixture.bucket, "2024/May.csv").await.unwrap(), b"a,b");
    put(&*fixture.bucket, "2025/June.csv", "c").await;
    assert_eq!(fs::read(path(&fixture, "bucket/2025/June.csv")).unwrap(), b"c");
    assert_eq!(keys(&*fixture.bucket).await, ["2024/May.csv", "2025/June.csv"]);
    // No other files are left in the bucket or in the temporary directory.
    assert_eq!(fs::read_dir(path(&fixture, "bucket")).unwrap().count(), 2);
    assert_eq!(fs::read_dir(path(&fixture, ".rhio/tmp")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_replaced_file_loses_its_sidecar() {
    let fixture = on_folder().await;
    fixture.bucket.put(&key("k"), content("ours"), &metadata(true), &Condition::None).await.unwrap();
    fs::write(path(&fixture, "bucket/k"), "theirs").unwrap();
    let object = fixture.bucket.head(&key("k")).await.unwrap().unwrap();
    let names: Vec<_> = object.attributes.iter().map(|(name, _)| name).collect();
    assert_eq!((object.origin, names), (None, vec![MTIME_ATTRIBUTE]));
}

#[tokio::test]
async fn deleting_a_version_spares_its_replacement() {
    let fixture = on_folder().await;
    let (old, new) = (put(&*fixture.bucket, "k", "old").await, put(&*fixture.bucket, "k", "newer").await);
    fixture.bucket.delete_version(&key("k"), &old).await.unwrap();
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"newer");
    fixture.bucket.delete_version(&key("k"), &new).await.unwrap();
    assert_eq!(get(&*fixture.bucket, "k").await, None);
}

#[tokio::test]
async fn the_file_of_an_interrupted_delete_is_put_back() {
    let fixture = on_folder().await;
    for name in ["requested", "listed"] {
        fs::write(path(&fixture, &format!("bucket/.rhio~deleting~{name}")), name).unwrap();
    }
    assert_eq!(get(&*fixture.bucket, "requested").await.unwrap(), b"requested");
    let page = fixture.bucket.list(None).await.unwrap();
    assert!(page.skipped.is_empty(), "{page:?}");
    assert_eq!(fs::read(path(&fixture, "bucket/listed")).unwrap(), b"listed");
    assert_eq!(fs::read_dir(path(&fixture, "bucket")).unwrap().count(), 2);
}

#[tokio::test]
async fn an_interrupted_delete_of_an_unchanged_file_is_finished() {
    let fixture = on_folder().await;
    let file = |prefix: &str, name: &str| path(&fixture, &format!("bucket/{prefix}{name}"));
    for name in ["requested", "listed", "unlinked"] {
        fs::write(file("", name), name).unwrap();
        let version = fixture.bucket.head(&key(name)).await.unwrap().unwrap().etag;
        let (fingerprint, _ctime) = version.0.rsplit_once('-').unwrap();
        symlink(fingerprint, file(".rhio~checked~", name)).unwrap();
        fs::rename(file("", name), file(".rhio~deleting~", name)).unwrap();
    }
    fs::remove_file(file(".rhio~deleting~", "unlinked")).unwrap();
    assert_eq!(get(&*fixture.bucket, "requested").await, None);
    let page = fixture.bucket.list(None).await.unwrap();
    assert!(page.objects.is_empty() && page.skipped.is_empty(), "{page:?}");
    assert_eq!(fs::read_dir(path(&fixture, "bucket")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_head_removes_the_record_of_a_delete_that_has_unlinked_its_file() {
    let fixture = on_folder().await;
    symlink("fingerprint", path(&fixture, "bucket/.rhio~checked~k")).unwrap();
    assert!(fixture.bucket.head(&key("k")).await.unwrap().is_none());
    assert_eq!(fs::read_dir(path(&fixture, "bucket")).unwrap().count(), 0);
}

fn set_time(path: &Path, time: SystemTime) {
    let file = fs::File::options().write(true).open(path).unwrap();
    file.set_times(FileTimes::new().set_modified(time)).unwrap();
}

#[tokio::test]
async fn a_change_with_equal_size_and_mtime_is_detected() {
    let fixture = on_folder().await;
    let file = path(&fixture, "bucket/k");
    fs::write(&file, "one").unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_546_300_800);
    set_time(&file, time);
    let before = fixture.bucket.head(&key("k")).await.unwrap().unwrap();
    assert_eq!(before.attributes.get(MTIME_ATTRIBUTE), Some("1546300800"));
    fs::write(&file, "two").unwrap();
    set_time(&file, time);
    let after = fixture.bucket.head(&key("k")).await.unwrap().unwrap();
    assert_ne!(after.etag, before.etag);
    assert!(matches!(fixture.bucket.read(&key("k"), &before.etag, 0..3).await, Err(BucketError::Changed)));
    assert_eq!(listed(&*fixture.bucket).await.unwrap()[0].etag, after.etag);
}

#[tokio::test]
async fn a_file_gets_its_mtime_and_keeps_its_origin_after_chmod() {
    let fixture = on_folder().await;
    let time = Attributes::keep([(MTIME_ATTRIBUTE.to_owned(), "1546300800.5".to_owned())]);
    let metadata = ObjectMetadata::of_author(time.clone(), blake3::hash(b"ours").to_hex().to_string(), "01".repeat(32));
    let etag = fixture.bucket.put(&key("k"), content("ours"), &metadata, &Condition::None).await.unwrap().what;
    let file = path(&fixture, "bucket/k");
    let written = fs::metadata(&file).unwrap().modified().unwrap();
    assert_eq!(written, SystemTime::UNIX_EPOCH + Duration::from_millis(1_546_300_800_500));
    let head = async || fixture.bucket.head(&key("k")).await.unwrap().unwrap();
    let object = head().await;
    assert_eq!((&object.etag, &object.attributes, &object.origin), (&etag, &time, &metadata.origin));
    // New permissions change the version, but the sidecar still applies.
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let object = head().await;
    assert_ne!(object.etag, etag);
    assert_eq!((&object.attributes, &object.origin), (&time, &metadata.origin));
    // Other content of the same length, with the time set back.
    fs::write(&file, "hers").unwrap();
    set_time(&file, written);
    assert_eq!(head().await.origin, None);
}

#[tokio::test]
async fn the_mtime_defaults_to_the_source_time() {
    let fixture = on_folder().await;
    let metadata =
        ObjectMetadata::of_author(Attributes::default(), blake3::hash(b"ours").to_hex().to_string(), "01".repeat(32));
    let metadata = ObjectMetadata { modified: Some(1_546_300_800_250), ..metadata };
    let etag = fixture.bucket.put(&key("put"), content("ours"), &metadata, &Condition::None).await.unwrap().what;
    fixture.bucket.copy((&key("put"), &etag), &key("copy"), &metadata, &Condition::None).await.unwrap();
    let upload = fixture.bucket.begin(&key("parts"), &metadata).await.unwrap();
    let part = fixture.bucket.put_part(&upload, 1, 0, content("ours")).await.unwrap().what;
    fixture.bucket.complete(&upload, &[part], &Condition::None).await.unwrap();
    for name in ["put", "copy", "parts"] {
        let written = fs::metadata(path(&fixture, "bucket").join(name)).unwrap().modified().unwrap();
        assert_eq!(written, SystemTime::UNIX_EPOCH + Duration::from_millis(1_546_300_800_250), "{name}");
        // The time does not become an attribute.
        let object = fixture.bucket.head(&key(name)).await.unwrap().unwrap();
        assert_eq!((object.attributes, object.origin), (Attributes::default(), metadata.origin.clone()));
    }
}

#[tokio::test]
async fn a_watch_reports_changes() {
    let fixture = on_folder().await;
    fs::create_dir_all(path(&fixture, "bucket/deep/er")).unwrap();
    let mut changes = fixture.bucket.watch().await.unwrap().unwrap();
    let mut next = async || tokio::time::timeout(Duration::from_secs(10), changes.next()).await.unwrap().unwrap();
    fs::write(path(&fixture, "bucket/deep/er/file"), "1").unwrap();
    assert_eq!(next().await, Change::Object(key("deep/er/file")));
    put(&*fixture.bucket, "put", "2").await;
    assert_eq!(next().await, Change::Object(key("put")));
    // A new folder may get files before it is watched.
    fs::create_dir(path(&fixture, "bucket/new")).unwrap();
    assert_eq!(next().await, Change::Any);
    fs::write(path(&fixture, "bucket/new/file"), "3").unwrap();
    assert_eq!(next().await, Change::Object(key("new/file")));
    fs::remove_file(path(&fixture, "bucket/put")).unwrap();
    assert_eq!(next().await, Change::Any);
    let version = fixture.bucket.head(&key("deep/er/file")).await.unwrap().unwrap().etag;
    fs::write(path(&fixture, "bucket/deep/er/stays"), "4").unwrap();
    assert_eq!(next().await, Change::Object(key("deep/er/stays")));
    fixture.bucket.delete_version(&key("deep/er/file"), &version).await.unwrap();
    assert_eq!(next().await, Change::Object(key("deep/er/file")));
    fs::rename(path(&fixture, "bucket/new/file"), path(&fixture, "bucket/new/renamed")).unwrap();
    assert_eq!([next().await, next().await], [Change::Object(key("new/renamed")), Change::Any]);
    // The bucket is moved away.
    fs::rename(path(&fixture, "bucket"), path(&fixture, "away")).unwrap();
    assert_eq!(next().await, Change::Any);
    assert_eq!(changes.next().await, None);
}

/// An empty tmpfs, which is unmounted on drop.
struct Drive(PathBuf);

impl Drive {
    fn mount(point: PathBuf) -> Self {
        let status = Command::new("mount").args(["-t", "tmpfs", "none"]).arg(&point).status().unwrap();
        assert!(status.success(), "failed to mount; run this test as root");
        Self(point)
    }
}

impl Drop for Drive {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_watch_covers_a_drive_that_is_mounted_later() {
    let fixture = on_folder().await;
    let point = path(&fixture, "bucket/drive");
    fs::create_dir(&point).unwrap();
    let mut changes = fixture.bucket.watch().await.unwrap().unwrap();
    let mut next = async || tokio::time::timeout(Duration::from_secs(10), changes.next()).await.unwrap().unwrap();
    for name in ["first", "second"] {
        let _drive = Drive::mount(point.clone());
        // The drive may come with files.
        assert_eq!(next().await, Change::Any);
        // The unmount of the first drive is reported too, so write until the watch is on the second.
        loop {
            fs::write(point.join(name), "1").unwrap();
            let change = next().await;
            if change != Change::Any {
                assert_eq!(change, Change::Object(key(&format!("drive/{name}"))));
                break;
            }
        }
    }
}

#[tokio::test]
async fn special_files_are_reported_as_skipped() {
    let fixture = on_folder().await;
    let made = std::process::Command::new("mkfifo").arg(path(&fixture, "bucket/pipe")).status().unwrap();
    assert!(made.success());
    symlink("nowhere", path(&fixture, "bucket/link")).unwrap();
    fs::write(path(&fixture, "bucket/file"), "").unwrap();
    let page = fixture.bucket.list(None).await.unwrap();
    let mut skipped: Vec<_> = page.skipped.into_iter().map(|one| (one.name, one.why)).collect();
    skipped.sort_by(|a, b| a.0.cmp(&b.0));
    let kinds = [("link", Unfit::Kind("a symbolic link")), ("pipe", Unfit::Kind("a named pipe"))];
    assert_eq!(skipped, kinds.map(|(name, why)| (name.to_owned(), why)));
    assert_eq!(page.objects.len(), 1);
}

#[tokio::test]
async fn a_delete_removes_empty_parent_folders() {
    let fixture = on_folder().await;
    put(&*fixture.bucket, "a/b/c", "1").await;
    put(&*fixture.bucket, "a/d", "1").await;
    fixture.bucket.delete(&key("a/b/c")).await.unwrap();
    assert!(!path(&fixture, "bucket/a/b").exists() && path(&fixture, "bucket/a/d").exists());
    fixture.bucket.delete(&key("a/d")).await.unwrap();
    assert!(!path(&fixture, "bucket/a").exists() && path(&fixture, "bucket").is_dir());
}

#[tokio::test]
async fn a_file_and_a_folder_cannot_share_a_path() {
    let fixture = on_folder().await;
    put(&*fixture.bucket, "a", "1").await;
    put(&*fixture.bucket, "b/c", "1").await;
    for name in ["a/b", "a/", "b", "a/b/c/d"] {
        let written = fixture.bucket.put(&key(name), content("x"), &metadata(true), &Condition::None).await;
        assert!(matches!(written, Err(BucketError::Unsuitable(_))), "{name} {written:?}");
        assert_eq!(fixture.bucket.head(&key(name)).await.unwrap(), None);
    }
    assert_eq!(keys(&*fixture.bucket).await, ["a", "b/c"]);
}

#[tokio::test]
async fn symbolic_links_are_never_followed() {
    let fixture = on_folder().await;
    fs::create_dir(path(&fixture, "outside")).unwrap();
    fs::write(path(&fixture, "outside/secret"), "secret").unwrap();
    symlink(path(&fixture, "outside"), path(&fixture, "bucket/folder")).unwrap();
    symlink(path(&fixture, "outside/secret"), path(&fixture, "bucket/file")).unwrap();
    put(&*fixture.bucket, "real", "1").await;
    assert_eq!(keys(&*fixture.bucket).await, ["real"]);
    for name in ["file", "folder/secret", "folder"] {
        assert_eq!(fixture.bucket.head(&key(name)).await.unwrap(), None, "{name}");
        let obstructs = fixture.bucket.obstructs(&key(name)).await.unwrap();
        assert!(obstructs.contains("is a symbolic link"), "{name}: {obstructs}");
        fixture.bucket.delete(&key(name)).await.unwrap();
        let written = fixture.bucket.put(&key(name), content("x"), &ObjectMetadata::default(), &Condition::None).await;
        assert!(matches!(written, Err(BucketError::Unsuitable(_))), "{name} {written:?}");
    }
    assert_eq!(fixture.bucket.obstructs(&key("elsewhere/real")).await, None);
    let written =
        fixture.bucket.put(&key("folder/new"), content("x"), &ObjectMetadata::default(), &Condition::None).await;
    assert!(matches!(written, Err(BucketError::Unsuitable(_))), "{written:?}");
    assert_eq!(fs::read(path(&fixture, "outside/secret")).unwrap(), b"secret");
    assert_eq!(fs::read_dir(path(&fixture, "outside")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_file_that_is_written_while_it_is_read_fails() {
    let fixture = on_folder().await;
    let old = pattern(8 << 20, 1);
    let etag = put(&*fixture.bucket, "k", old.clone()).await;
    let reading = fixture.bucket.read(&key("k"), &etag, 0..old.len() as u64).await.unwrap();
    fs::write(path(&fixture, "bucket/k"), pattern(8 << 20, 2)).unwrap();
    assert!(all(reading).await.is_err());
    // A file that is replaced atomically can still be read to its end.
    let object = fixture.bucket.head(&key("k")).await.unwrap().unwrap();
    let reading = fixture.bucket.read(&key("k"), &object.etag, 0..object.size).await.unwrap();
    put(&*fixture.bucket, "k", old).await;
    assert!(all(reading).await.unwrap() == pattern(8 << 20, 2));
}

#[tokio::test]
async fn a_missing_bucket_is_missing_and_is_never_created() {
    let fixture = on_folder().await;
    let root = FolderRoot::open(path(&fixture, ""));
    let bucket = root.bucket("none").unwrap();
    let missing =
        |error: Option<BucketError>| assert!(matches!(error, Some(BucketError::Missing(name)) if name == "none"));
    missing(bucket.list(None).await.err());
    missing(bucket.head(&key("k")).await.err());
    missing(bucket.delete(&key("k")).await.err());
    missing(bucket.begin(&key("k"), &ObjectMetadata::default()).await.err());
    missing(bucket.uploads(&key("k")).await.err());
    missing(bucket.put(&key("a/k"), content("x"), &metadata(true), &Condition::None).await.err());
    assert!(!path(&fixture, "none").exists());
    for name in ["", ".", "..", ".rhio", "a/b"] {
        assert!(root.bucket(name).is_err(), "{name}");
    }
}

/// A disk may be mounted after the start, or be wiped.
#[tokio::test]
async fn a_root_may_appear_late_and_lose_its_state_directory() {
    let fixture = on_folder().await;
    let bucket = FolderRoot::open(path(&fixture, "disk")).bucket("b").unwrap();
    assert!(matches!(bucket.list(None).await, Err(BucketError::Missing(_))));
    assert!(bucket.put(&key("k"), content("x"), &metadata(true), &Condition::None).await.is_err());
    assert!(!path(&fixture, "disk").exists(), "the root must not be created");
    for _ in 0..2 {
        fs::create_dir_all(path(&fixture, "disk/b")).unwrap();
        put(&bucket, "k", "x").await;
        bucket.record_generation().await;
        assert_eq!(bucket.list(None).await.unwrap().objects.len(), 1);
        fs::remove_dir_all(path(&fixture, "disk")).unwrap();
    }
}

#[tokio::test]
async fn a_listing_fails_if_its_bucket_is_replaced() {
    let fixture = on_folder().await;
    for n in 0..1_200 {
        fs::write(path(&fixture, &format!("bucket/{n}")), "").unwrap();
    }
    let first = fixture.bucket.list(None).await.unwrap();
    // The bucket is replaced by an empty folder between two pages.
    fs::rename(path(&fixture, "bucket"), path(&fixture, "moved")).unwrap();
    assert!(matches!(fixture.bucket.list(None).await, Err(BucketError::Missing(_))));
    fs::create_dir(path(&fixture, "bucket")).unwrap();
    assert!(fixture.bucket.list(first.next.as_deref()).await.is_err());
    assert!(fixture.bucket.list(Some("unknown")).await.is_err());
    assert!(fixture.bucket.list(None).await.unwrap().objects.is_empty());
}

#[tokio::test]
async fn invalid_names_are_reported_as_skipped() {
    use std::os::unix::ffi::OsStrExt as _;
    let fixture = on_folder().await;
    let bad = std::ffi::OsStr::from_bytes(b"not-\xff-utf8");
    fs::write(path(&fixture, "bucket").join(bad), "").unwrap();
    fs::write(path(&fixture, "bucket/.rhio~plain"), "").unwrap();
    fs::write(path(&fixture, "bucket/good"), "").unwrap();
    let page = fixture.bucket.list(None).await.unwrap();
    assert_eq!(page.objects.len(), 1);
    assert_eq!(page.skipped.len(), 2);
}

/// As in an old archive with Latin-1 file names.
#[tokio::test]
async fn every_file_below_an_invalid_name_is_reported() {
    use std::os::unix::ffi::OsStrExt as _;
    let fixture = on_folder().await;
    let bad = |number: usize| [format!("{number}-").as_bytes(), b"\xe9"].concat();
    let inside = path(&fixture, "bucket").join(std::ffi::OsStr::from_bytes(&bad(0))).join("deep/er");
    fs::create_dir_all(&inside).unwrap();
    for number in 1..=1_500 {
        fs::write(path(&fixture, "bucket").join(std::ffi::OsStr::from_bytes(&bad(number))), "").unwrap();
    }
    for number in 0..20 {
        fs::write(inside.join(number.to_string()), "").unwrap();
    }
    put(&*fixture.bucket, "good", "").await;
    let (mut objects, mut skipped, mut from) = (0, 0, None);
    loop {
        let page = fixture.bucket.list(from.as_deref()).await.unwrap();
        assert!(page.skipped.iter().all(|one| one.why == Unfit::Name), "{:?}", page.skipped);
        (objects, skipped, from) = (objects + page.objects.len(), skipped + page.skipped.len(), page.next);
        if from.is_none() {
            break;
        }
    }
    assert_eq!((objects, skipped), (1, 1_520));
}

/// The blocking task that creates the temporary file outlives the cancelled write.
#[test]
fn a_cancelled_write_leaves_no_temporary_file() {
    // With one blocking thread, its tasks run in order.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let fixture = on_folder().await;
        for _ in 0..100 {
            let (key, metadata) = (key("k"), metadata(true));
            let put = fixture.bucket.put(&key, content("never wanted"), &metadata, &Condition::None);
            assert!(put.now_or_never().is_none());
        }
        tokio::task::spawn_blocking(|| ()).await.unwrap();
        assert_eq!(fs::read_dir(path(&fixture, ".rhio/tmp")).unwrap().count(), 0);
        assert!(!path(&fixture, "bucket/k").exists());
    });
}
