//! Temporary failures of S3 servers and folders. No partial write is visible, and no error causes a delete. Failures
//! are reported, block no other object, and are retried.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use common::buckets::{
    Kind, bucket_pair, content, delete, get, keys, lines_with, pair_of, put, sync, wait_for_keys, wait_for_object,
    wait_until_gone,
};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, finish, start, waits_with};
use tempfile::TempDir;
use testkit::{Cluster, LogEvent, S3Section, eventually, until_drained};

/// The log message for a failed write.
const NOT_YET: &str = "failed to replicate '";

/// An author with folders, and a subscriber whose S3 server can fail.
async fn failing_destination() -> (Cluster, Cluster, S3Proxy) {
    let (a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    (a, b, proxy)
}

/// Writes of "stuck" objects fail with this error. Other requests pass.
async fn refused_writes(status: u16, code: &'static str) {
    let (mut a, mut b, proxy) = failing_destination().await;
    b.rhio.allow_text(NOT_YET);
    proxy.set(move |asked| match asked.is_write() && asked.path.contains("stuck") {
        true => Fate::refusal(status, code),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    let (small, large) = (content(1, 1000), content(2, (9 << 20) + 3));
    put(&a, "out", "stuck-small", small.clone()).await;
    put(&a, "out", "stuck-large", large.clone()).await;
    for key in ["stuck-small", "stuck-large"] {
        let prefix = format!("{NOT_YET}{key}'");
        let line = b.rhio.wait_for_text(&prefix, SOON).await;
        assert!(line.message.contains(code) && line.message.contains(&status.to_string()), "{}", line.message);
    }
    // Other objects still arrive, including later ones.
    put(&a, "out", "free", "fine").await;
    wait_for_object(&b, "inbox", "free", b"fine").await;
    assert_eq!(keys(&b, "inbox").await, ["free"]);
    assert!(lines_with(&b, LogEvent::containing(NOT_YET)) <= 10, "repeated failures are not logged each time");

    proxy.heal();
    wait_for_object(&b, "inbox", "stuck-small", &small).await;
    wait_for_object(&b, "inbox", "stuck-large", &large).await;
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn writes_to_a_full_server_are_retried() {
    refused_writes(507, "XMinioStorageFull").await;
    refused_writes(400, "XMinioAdminBucketQuotaExceeded").await;
}

/// Deletes free space.
#[tokio::test]
async fn deletes_are_applied_on_a_full_server() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    put(&a, "out", "stays", "stays").await;
    start(&mut a, &mut b).await;
    for (status, code) in [(507, "XMinioStorageFull"), (500, "InternalError"), (403, "AccessDenied")] {
        put(&a, "out", "goes", "goes").await;
        wait_for_object(&b, "inbox", "goes", b"goes").await;
        proxy.set(move |asked| if asked.is_write() { Fate::refusal(status, code) } else { Fate::Pass });
        delete(&a, "out", "goes").await;
        wait_until_gone(&b, "inbox", "goes").await;
        proxy.heal();
    }
    wait_for_keys(&b, "inbox", &["stays"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn internal_errors_are_retried() {
    refused_writes(500, "InternalError").await;
}

#[tokio::test]
async fn throttled_writes_are_retried() {
    refused_writes(503, "SlowDown").await;
}

#[tokio::test]
async fn writes_to_a_read_only_server_are_retried() {
    refused_writes(403, "AccessDenied").await;
}

/// Checks the reported cause and remedy when every request fails with this error.
async fn refused_listings(status: u16, code: &'static str, cause: &str, remedy: &str) {
    let (mut a, mut b, proxy) = failing_destination().await;
    b.rhio.allow_text("access to bucket '");
    b.rhio.allow_event("bucket-missing");
    proxy.set(move |_| Fate::refusal(status, code));
    start(&mut a, &mut b).await;
    let entry = waits_with(&b, cause, remedy).await;
    assert!(entry["waits_for"].as_str().is_some_and(|fragment| !fragment.is_empty()), "{entry}");
    proxy.heal();
    put(&a, "out", "k", "v").await;
    wait_for_object(&b, "inbox", "k", b"v").await;
    finish(a, b).await;
}

#[tokio::test]
async fn credential_permission_clock_and_bucket_errors_are_distinguished() {
    refused_listings(403, "InvalidAccessKeyId", "s3-credentials", "'s3.credentials'").await;
    refused_listings(403, "AccessDenied", "s3-permission", "list, read and write").await;
    refused_listings(403, "RequestTimeTooSkewed", "s3-clock", "clock").await;
    refused_listings(404, "NoSuchBucket", "bucket-missing", "create the bucket").await;
}

/// Starting an upload fails with this error, and then completing it does. The client makes `attempts` per request.
async fn refused_uploads(status: u16, code: &'static str, attempts: usize) {
    let (mut a, mut b, proxy) = failing_destination().await;
    b.rhio.allow_text(NOT_YET);
    proxy.set(move |asked| match asked.method == "POST" {
        true => Fate::refusal(status, code),
        false => Fate::Pass,
    });
    let large = content(1, (9 << 20) + 3);
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    b.rhio.wait_for_text(NOT_YET, SOON).await;
    // Now only the completion fails.
    proxy.set(move |asked| match asked.is_completion() {
        true => Fate::refusal(status, code),
        false => Fate::Pass,
    });
    eventually!(SOON, "the transfer to be retried", proxy.count(Asked::is_completion) > attempts);
    let parts = proxy.count(|asked| asked.is_write() && asked.query.contains("partNumber"));
    assert_eq!(parts, 2, "what is stored is not fetched again");
    assert_eq!(get(&b, "inbox", "large").await, None);
    proxy.heal();
    wait_for_object(&b, "inbox", "large", &large).await;
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn failed_upload_starts_and_completions_are_retried() {
    refused_uploads(500, "InternalError", 5).await;
}

#[tokio::test]
async fn parts_stored_on_a_full_server_are_not_fetched_again() {
    refused_uploads(507, "XMinioStorageFull", 1).await;
}

/// The server may reorder two requests in flight.
#[tokio::test]
async fn a_put_waits_for_a_delete_in_flight() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    for key in ["k", "stays"] {
        put(&a, "out", key, "first").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["k", "stays"]).await;
    let is_delete = |asked: &Asked| asked.method == "DELETE" && asked.path.ends_with("/k");
    proxy.set(move |asked| if is_delete(asked) { Fate::Hold } else { Fate::Pass });
    delete(&a, "out", "k").await;
    eventually!(SOON, "the delete to be in flight", proxy.count(is_delete) > 0);
    let writes = || proxy.count(|asked| asked.is_write() && asked.path.ends_with("/k"));
    let before = writes();
    put(&a, "out", "k", "again").await;
    sync(&a, &b, "meanwhile").await;
    assert_eq!(writes(), before, "it overtakes the delete");
    proxy.heal();
    wait_for_object(&b, "inbox", "k", b"again").await;
    finish(a, b).await;
}

#[tokio::test]
async fn writes_survive_broken_connections() {
    let (mut a, mut b, proxy) = failing_destination().await;
    b.rhio.allow_text(NOT_YET);
    proxy.set(|asked| if asked.is_write() { Fate::Cut } else { Fate::Pass });
    let (small, large) = (content(1, 500_000), content(2, (17 << 20) + 3));
    put(&a, "out", "small", small.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    for key in ["small", "large"] {
        b.rhio.wait_for_text(&format!("{NOT_YET}{key}'"), SOON).await;
    }
    assert_eq!(keys(&b, "inbox").await, Vec::<String>::new());
    proxy.heal();
    wait_for_object(&b, "inbox", "small", &small).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn a_slow_s3_server_on_both_sides() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let (at_a, at_b) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await);
    for proxy in [&at_a, &at_b] {
        proxy.set(|_| Fate::Delay(Duration::from_millis(250)));
    }
    start(&mut a, &mut b).await;
    let large = content(1, (9 << 20) + 3);
    put(&a, "out", "large", large.clone()).await;
    for number in 0..60 {
        put(&a, "out", &format!("k{number:02}"), format!("{number}")).await;
    }
    eventually!(SOON, "all objects", keys(&b, "inbox").await.len() == 61);
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_for_object(&b, "inbox", "k59", b"59").await;
    finish(a, b).await;
}

/// Freezes a server during a transfer, until a request of its rhio is pending.
async fn paused(author: bool) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(if author { &mut a } else { &mut b }).await;
    for key in ["before", "to-go"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "before", b"before").await;
    wait_for_object(&b, "inbox", "to-go", b"to-go").await;
    let large = content(1, (20 << 20) + 3);
    put(&a, "out", "large", large.clone()).await;
    delete(&a, "out", "to-go").await;
    let begun = proxy.count(|asked| asked.path.contains("large"));
    eventually!(SOON, "work on the large object", proxy.count(|asked| asked.path.contains("large")) > begun);
    if author {
        a.s3_mut().pause()
    } else {
        b.s3_mut().pause()
    }
    eventually!(SOON, "a request that is not answered", proxy.unanswered() > 0);
    if author {
        a.s3_mut().resume()
    } else {
        b.s3_mut().resume()
    }
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_until_gone(&b, "inbox", "to-go").await;
    assert_eq!(keys(&b, "inbox").await, ["before", "large"]);
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn the_authors_s3_server_freezes() {
    paused(true).await;
}

#[tokio::test]
async fn the_subscribers_s3_server_freezes() {
    paused(false).await;
}

#[tokio::test]
async fn a_listing_that_fails_in_the_middle_deletes_nothing() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    a.rhio.allow_text("InternalError");
    let proxy = S3Proxy::of(&mut a).await;
    // More than one page.
    let all: Vec<String> = (0..1020).map(|number| format!("k{number:04}")).collect();
    let bucket = a.s3().bucket("out");
    for some in all.chunks(50) {
        futures_util::future::join_all(some.iter().map(|key| bucket.put(key, key.clone()))).await;
    }
    start(&mut a, &mut b).await;
    until_drained(SOON, "all objects", async || (all.len() - keys(&b, "inbox").await.len(), String::new())).await;
    proxy.set(|asked| match asked.is_listing() && asked.query.contains("continuation-token") {
        true => Fate::refusal(500, "InternalError"),
        false => Fate::Pass,
    });
    // One key from each page.
    for key in ["k0005", "k1015"] {
        delete(&a, "out", key).await;
    }
    a.rhio.wait_for_text("InternalError", SOON).await;
    let listings = || proxy.count(|asked| asked.is_listing() && !asked.has("continuation-token"));
    let before = listings();
    eventually!(SOON, "more listings", listings() > before + 3);
    assert_eq!(keys(&b, "inbox").await, all, "something is concluded from half a listing");
    // Changes on the first page are still replicated.
    put(&a, "out", "a-new", "new").await;
    wait_for_object(&b, "inbox", "a-new", b"new").await;
    proxy.heal();
    for key in ["k0005", "k1015"] {
        wait_until_gone(&b, "inbox", key).await;
    }
    assert_eq!(keys(&b, "inbox").await.len(), 1019);
    finish(a, b).await;
}

/// Invalid listing responses, each with its expected error.
fn invalid_listings() -> [(&'static str, String); 6] {
    let listing = |inside: &str| format!("<?xml version=\"1.0\"?><ListBucketResult>{inside}</ListBucketResult>");
    [
        // Truncated, with no way to continue.
        ("listing is truncated but has no continuation token", listing("<IsTruncated>true</IsTruncated>")),
        (
            "listing is truncated but has no continuation token",
            listing("<IsTruncated>true</IsTruncated><NextContinuationToken></NextContinuationToken>"),
        ),
        // `IsTruncated` is missing.
        ("IsTruncated", listing("<Name>out</Name>")),
        // Not a listing at all.
        ("waiting: ", "<html><body>Welcome to nginx!</body></html>".to_owned()),
        ("waiting: ", String::new()),
        // Complete but empty, as from an unmounted disk.
        ("bucket-lists-empty", listing("<IsTruncated>false</IsTruncated>")),
    ]
}

#[tokio::test]
async fn an_invalid_listing_deletes_nothing() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    a.rhio.allow_event("bucket-unavailable");
    let proxy = S3Proxy::of(&mut a).await;
    for key in ["one", "two", "three"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["one", "three", "two"]).await;
    for (number, (fragment, document)) in invalid_listings().into_iter().enumerate() {
        let (mark, seen) = (a.rhio.log_mark(), proxy.count(|asked| asked.is_listing()));
        proxy.set(move |asked| match asked.is_listing() {
            true => Fate::Answer(200, document.clone()),
            false => Fate::Pass,
        });
        // The status shows every failure at once; the log has the first five of a minute.
        eventually!(SOON, format!("the publication to wait with '{fragment}'"), {
            let entry = a.rhio.get("/api/v1/publications").await.json()[0].clone();
            let state = entry["state"].as_str().unwrap_or_default();
            let state = format!("{state}: {} {}", entry["waits_for"], entry["code"]);
            if state.starts_with("waiting: ") && state.contains(fragment) { Ok(()) } else { Err(entry) }
        });
        if number < 5 {
            a.rhio.wait_for_text_after(mark, fragment, SOON).await;
        }
        eventually!(SOON, "more listings", proxy.count(|asked| asked.is_listing()) > seen + 3);
        // Once another object has arrived, any delete would have been published too.
        proxy.heal();
        sync(&a, &b, &format!("round-{number}")).await;
        let here = keys(&b, "inbox").await;
        assert!(["one", "three", "two"].iter().all(|key| here.iter().any(|k| k == key)), "{fragment}: {here:?}");
    }
    delete(&a, "out", "two").await;
    wait_until_gone(&b, "inbox", "two").await;
    finish(a, b).await;
}

/// A small file system, unmounted on drop. It must outlive its users.
pub struct Mount(TempDir);

impl Mount {
    /// Needs permission to mount, which is the only way to get a private disk to fill.
    pub fn new(size: &str) -> Self {
        let folder = TempDir::with_prefix("rhio-full-").expect("a folder");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(folder.path());
        let done = mount.output().is_ok_and(|done| done.status.success());
        assert!(done, "a small file system can't be mounted here, which this test needs: run it as root");
        Self(folder)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).output();
    }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_folder_on_a_full_disk() {
    let disk = Mount::new("24m");
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    b.rhio.allow_text(NOT_YET);
    let (inbox, ballast) = (disk.path().join("inbox"), disk.path().join("ballast"));
    std::fs::create_dir(&inbox).expect("a folder");
    std::fs::write(&ballast, vec![0; 20 << 20]).expect("there is room");
    b.rhio.rewrite_config(|config| config.s3 = Some(S3Section::folder(disk.path())));
    start(&mut a, &mut b).await;
    let arrives = async |key: &str, bytes: &[u8]| {
        // The bucket is on that disk, so the usual helpers cannot find it.
        let path: PathBuf = inbox.join(key);
        eventually!(SOON, format!("'{key}'"), std::fs::read(&path).is_ok_and(|found| found == bytes));
    };
    let full = async |key: &str| {
        let line = b.rhio.wait_for_text(&format!("{NOT_YET}{key}'"), SOON).await;
        assert!(line.message.contains("No space left on device"), "{}", line.message);
        assert!(!inbox.join(key).exists());
    };
    // One multipart upload whose last part would fit, and one single write. Failed writes free their space, so objects
    // that fit still arrive.
    let (medium, large) = (content(1, 7 << 20), content(2, (9 << 20) + 3));
    for (key, bytes, fits) in [("large", &large, "one"), ("medium", &medium, "two")] {
        put(&a, "out", key, bytes.clone()).await;
        full(key).await;
        put(&a, "out", fits, "fits").await;
        arrives(fits, b"fits").await;
    }
    let uploads = disk.path().join(".rhio/uploads/inbox");
    eventually!(SOON, "no upload to be left", std::fs::read_dir(&uploads).is_ok_and(|left| left.count() == 0));
    assert!(common::counted(&b, "rhio_transfer_bytes_total").await <= 8.0, "only what fits is fetched");
    std::fs::remove_file(&ballast).expect("it can be removed");
    arrives("medium", &medium).await;
    arrives("large", &large).await;
    finish(a, b).await;
    drop(disk);
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_full_blobs_dir_at_the_author_is_reported() {
    let disk = Mount::new("1m");
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.allow_event("blobs-dir");
    b.rhio.allow_event("object-unread");
    a.rhio.rewrite_config(|config| config.blobs_dir = Some(disk.path().join("blobs").display().to_string()));
    // On the same disk, the index would move to memory and leave its space to the hash tree.
    let indexes = TempDir::new().expect("a folder");
    std::fs::create_dir(disk.path().join("blobs")).expect("a folder");
    std::os::unix::fs::symlink(indexes.path(), disk.path().join("blobs/index")).expect("a link");
    start(&mut a, &mut b).await;
    let ballast = disk.path().join("ballast");
    std::fs::write(&ballast, vec![0; 2 << 20]).expect_err("the disk is full");
    let object = content(1, 100_000);
    put(&a, "out", "k", object.clone()).await;
    for (cluster, list, code) in [(&a, "publications", "blobs-dir"), (&b, "subscriptions", "object-unread")] {
        let obstacle = eventually!(SOON, format!("'k' among the {list}"), {
            let obstacle = cluster.rhio.get("/api/v1/status").await.json()[list][0]["obstacles"][0].clone();
            (obstacle["name"] == "k").then_some(obstacle)
        });
        assert_eq!(obstacle["code"], code, "{obstacle}");
        assert!(obstacle["problem"].to_string().contains("No space left"), "{obstacle}");
        assert!(obstacle["remedy"].to_string().contains("'blobs_dir'"), "{obstacle}");
    }
    std::fs::remove_file(&ballast).expect("it can be removed");
    wait_for_object(&b, "inbox", "k", &object).await;
    finish(a, b).await;
    drop(disk);
}
