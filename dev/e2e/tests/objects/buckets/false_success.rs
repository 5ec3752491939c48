//! `rhio wait --strict`, `rhio verify` and `rhio resync` report success only for copies that exist and are intact.

use std::process::Output;

use common::buckets::{Kind, content, get, keys, linked, pair_of, put, wait_for_object};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, expect_departures, finish, start};
use serde_json::{Value, json};
use testkit::{Bucket, Cluster, eventually};

/// Above the multipart threshold of the tests' daemons.
const MULTIPART: usize = (8 << 20) + 3;

async fn strict_wait(author: &Cluster, target: &str, node: &Cluster, timeout: &str) -> Output {
    author.rhio.cli(&["wait", target, "--node", &node.rhio.public_key(), "--strict", "--timeout", timeout]).await
}

async fn assert_safe(author: &Cluster, target: &str, node: &Cluster) {
    let output = strict_wait(author, target, node, "60s").await;
    assert!(output.status.success(), "{output:?}");
}

/// Repeats the wait until it gives this reason. It must never succeed.
async fn assert_unsafe(author: &Cluster, target: &str, node: &Cluster, reason: &str) {
    eventually!(SOON, format!("the wait to fail with '{reason}'"), {
        let output = strict_wait(author, target, node, "1s").await;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if stderr.contains(reason) { Ok(()) } else { Err(stderr) }
    });
}

/// Runs `rhio verify`. Its exit status must agree with its JSON.
async fn verify(cluster: &Cluster, name: &str) -> Value {
    let output = cluster.rhio.cli(&["verify", name, "--json"]).await;
    let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(output.status.success(), job["verifications"][0]["result"] == "equal", "{job}");
    job["verifications"][0].clone()
}

/// Overwrites a multipart replica with another multipart upload that keeps its metadata.
async fn overwrite(bucket: &Bucket, key: &str, content: &[u8]) {
    assert!(bucket.is_multipart(key).await);
    let (headers, _) = bucket.head(key).await.unwrap();
    let metadata = headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-"));
    let metadata: Vec<_> = metadata.map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    bucket.put_file_with(key, file.path(), &metadata).await;
}

#[tokio::test]
async fn multipart_overwrite_that_keeps_the_metadata_is_detected() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    expect_departures(&mut a);
    let proxy = S3Proxy::of(&mut b).await;
    put(&a, "out", "large", content(1, MULTIPART)).await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;

    let reads = || proxy.count(|asked| asked.method == "GET" && asked.path.ends_with("/large"));
    let before = reads();
    b.rhio.restart().await;
    eventually!(SOON, "an audit after the restart", strict_wait(&a, "out", &b, "20s").await.status.success());
    assert_eq!(reads(), before, "the ETag was recorded with the upload");

    // An earlier release has left no record.
    let records = format!("$RHIO.{}.verified.*", b.rhio.public_key());
    common::stream(&b, "RHIO").await.purge().filter(records).await.unwrap();
    assert_safe(&a, "out", &b).await;
    assert_safe(&a, "out", &b).await;
    let rereads = reads() - before;

    overwrite(&b.s3().bucket("inbox"), "large", &content(2, MULTIPART)).await;
    let found = verify(&b, "inbox").await;
    assert_eq!(json!([found["altered"], found["differences"][0]["name"]]), json!([1, "large"]), "{found}");
    assert_unsafe(&a, "out", &b, "1 replicated object missing or changed").await;
    assert_eq!(rereads, 1, "an object without a record is read once");
    finish(a, b).await;
}

#[tokio::test]
async fn multipart_overwrite_of_a_replica_is_published() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::S3).await;
    expect_departures(&mut a);
    tokio::join!(a.create_bucket("out"), a.create_bucket("echo"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    b.publish_bucket("inbox");
    a.subscribe_bucket("inbox", "echo", &b);
    put(&a, "out", "edited", content(1, MULTIPART)).await;
    put(&a, "out", "intact", content(2, MULTIPART)).await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;

    // Without its record, the intact replica is recognised by its content.
    b.rhio.terminate().await;
    let records = format!("$RHIO.{}.verified.*", b.rhio.public_key());
    common::stream(&b, "RHIO").await.purge().filter(records).await.unwrap();
    let edit = content(3, MULTIPART);
    overwrite(&b.s3().bucket("inbox"), "edited", &edit).await;
    put(&b, "inbox", "own", "own").await;
    b.start().await;
    wait_for_object(&a, "echo", "own", b"own").await;
    assert_safe(&b, "inbox", &a).await;
    assert!(get(&a, "echo", "edited").await == Some(edit), "the wait has passed without a copy of the edit");
    assert!(get(&a, "echo", "intact").await.is_none());
    finish(a, b).await;
}

#[tokio::test]
async fn edit_of_the_same_size_is_not_up_to_date() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    expect_departures(&mut a);
    put(&a, "out", "k", "original").await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;
    assert!(b.rhio.cli_ok(&["resync", "inbox"]).await.contains("up to date"));

    let copy = b.folder().join("inbox/k");
    let modified = std::fs::metadata(&copy).unwrap().modified().unwrap();
    std::fs::write(&copy, "modified").unwrap();
    std::fs::File::open(&copy).unwrap().set_modified(modified).unwrap();
    let reply = b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert!(reply.contains("1 altered object"), "{reply}");
    assert_eq!(verify(&b, "inbox").await["altered"], 1);
    assert_unsafe(&a, "out", &b, "missing or changed").await;
    finish(a, b).await;
}

#[tokio::test]
async fn mistyped_prefix_is_not_equal() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    expect_departures(&mut a);
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options = vec![(0, "prefix: scnas/".to_owned())]);
    put(&a, "out", "scans/1", "scan").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the catalog", b.rhio.get("/api/v1/status").await.body.contains("prefix-matches-nothing"));
    let found = verify(&b, "inbox").await;
    assert!(found["result"] == "unknown" && found["reason"].to_string().contains("no object was compared"), "{found}");
    let reply = b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert!(reply.contains("no replicated objects"), "{reply}");
    assert_unsafe(&a, "out/scans/", &b, "does not subscribe to this target").await;
    assert_unsafe(&a, "out/scnas/", &b, "check the name and the prefix").await;
    finish(a, b).await;
}

#[tokio::test]
async fn file_that_the_author_cannot_publish_is_not_equal() {
    use std::os::unix::ffi::OsStrExt as _;
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    expect_departures(&mut a);
    a.rhio.allow_event("object-unsuitable");
    b.rhio.set_env("RHIO_TEST_AWAITED_SECONDS", "1");
    put(&a, "out", "k", "content").await;
    std::fs::write(a.folder().join("out").join(std::ffi::OsStr::from_bytes(b"caf\xe9")), "content").unwrap();
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"content").await;
    eventually!(SOON, "the author's backlog", b.rhio.get("/api/v1/status").await.body.contains("(at the author)"));
    assert_eq!(verify(&b, "inbox").await["result"], "unknown");
    assert_unsafe(&a, "out", &b, "unreadable at the author").await;
    finish(a, b).await;
}

#[tokio::test]
async fn failing_s3_server_at_either_end_is_no_success() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    expect_departures(&mut a);
    let source = S3Proxy::of(&mut a).await;
    let destination = S3Proxy::of(&mut b).await;
    a.rhio.allow_text("AccessDenied");
    b.rhio.allow_text("AccessDenied");
    put(&a, "out", "k", "content").await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;

    destination.set(|_| Fate::refusal(403, "AccessDenied"));
    assert_unsafe(&a, "out", &b, "failed to check its destination").await;
    assert_eq!(verify(&b, "inbox").await["result"], "unknown");
    destination.heal();

    source.set(|_| Fate::refusal(403, "AccessDenied"));
    assert_unsafe(&a, "out", &b, "AccessDenied").await;
    eventually!(SOON, "an unknown state", a.rhio.get("/api/v1/receipts").await.json()[0]["state"] == "unknown");
    finish(a, b).await;
}

const SAME_BUCKET: &str = "destination-is-source";

/// Gives `b` the storage of `a`, under another address.
fn share_storage(a: &Cluster, b: &mut Cluster) {
    if let Some(weed) = &a.weed {
        let mut s3 = a.rhio.config.s3.clone().unwrap();
        s3.endpoint = weed.endpoint().replace("127.0.0.1", "localhost");
        assert_ne!(s3.endpoint, weed.endpoint());
        b.rhio.rewrite_config(|config| config.s3 = Some(s3));
    } else {
        std::os::unix::fs::symlink(a.folder().join("out"), b.folder().join("out")).unwrap();
    }
}

/// `b` subscribes to `out` of `a`, into its own `out`.
async fn equally_named(kind: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = linked(kind, Kind::Folder).await;
    expect_departures(&mut a);
    a.create_bucket("out").await;
    a.publish_bucket("out");
    b.subscribe_bucket("out", "out", &a);
    b.rhio.allow_event(SAME_BUCKET);
    put(&a, "out", "d/only", "the only copy").await;
    (a, b)
}

async fn assert_same_bucket_is_refused(a: &Cluster, b: &Cluster) {
    eventually!(SOON, "the subscription to handle the object", {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        entry["lag"]["objects"] == 0 || entry["obstacle_count"] == 1
    });
    assert_unsafe(a, "out", b, "is the author's own bucket").await;
    assert_eq!(verify(b, "out").await["result"], "unknown");
    let check = b.rhio.cli(&["check"]).await;
    let report = String::from_utf8_lossy(&check.stdout);
    assert!(report.lines().any(|line| line.starts_with("FAIL") && line.contains("author's own bucket")), "{report}");
    eventually!(SOON, "a receipt for nothing", a.rhio.get("/api/v1/receipts").await.json()[0]["state"] == "behind");
}

async fn own_bucket_is_no_copy(kind: Kind) {
    let (mut a, mut b) = equally_named(kind).await;
    // The filter hides the probe too.
    a.rhio.rewrite_config(|config| config.publish_bucket_options = vec![(0, "exclude: ['.*']".to_owned())]);
    share_storage(&a, &mut b);
    start(&mut a, &mut b).await;
    assert_same_bucket_is_refused(&a, &b).await;
    assert_eq!(keys(&a, "out").await, ["d/only"]);
    if let Some(bucket) = a.bucket("out") {
        let (headers, _) = bucket.head("d/only").await.unwrap();
        assert!(!headers.contains_key("x-amz-meta-rhio-author"), "the original was adopted");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn own_bucket_under_another_address_is_no_copy() {
    own_bucket_is_no_copy(Kind::S3).await;
}

#[tokio::test]
async fn own_folder_under_another_path_is_no_copy() {
    own_bucket_is_no_copy(Kind::Folder).await;
}

#[tokio::test]
async fn own_bucket_is_detected_when_the_checkpoint_already_covers_it() {
    let (mut a, mut b) = equally_named(Kind::S3).await;
    b.create_bucket("out").await;
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;
    b.rhio.terminate().await;
    share_storage(&a, &mut b);
    b.start().await;
    assert_same_bucket_is_refused(&a, &b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn own_bucket_takes_copies_only_outside_the_published_prefix() {
    let (mut a, mut b) = equally_named(Kind::Folder).await;
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options = vec![(0, "local_prefix: copy/".to_owned())]);
    share_storage(&a, &mut b);
    start(&mut a, &mut b).await;
    assert_unsafe(&a, "out", &b, "is the author's own bucket").await;
    assert_eq!(keys(&a, "out").await, ["d/only"]);

    a.rhio.rewrite_config(|config| config.publish_bucket_options = vec![(0, "prefix: d/".to_owned())]);
    a.rhio.restart().await;
    wait_for_object(&a, "out", "copy/d/only", b"the only copy").await;
    assert_safe(&a, "out/d/", &b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn identical_object_in_a_separate_folder_is_a_copy() {
    let (mut a, mut b) = equally_named(Kind::Folder).await;
    // A hard link has the size, time and ETag of its original.
    std::fs::create_dir_all(b.folder().join("out/d")).unwrap();
    std::fs::hard_link(a.folder().join("out/d/only"), b.folder().join("out/d/only")).unwrap();
    start(&mut a, &mut b).await;
    assert_safe(&a, "out", &b).await;
    assert!(!b.rhio.has_event(SAME_BUCKET));
    assert_eq!(keys(&b, "out").await, ["d/only"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_wait_for_a_mistyped_prefix_fails() {
    let (mut a, mut b) = common::buckets::bucket_pair(Kind::Folder).await;
    put(&a, "out", "scans/1", "content").await;
    start(&mut a, &mut b).await;
    let node = b.rhio.public_key();
    a.rhio.cli_ok(&["wait", "out/scans/", "--node", &node]).await;
    let output = a.rhio.cli(&["wait", "out/scnas/", "--node", &node]).await;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    a.rhio.cli_ok(&["wait", "out/scnas/", "--node", &node, "--allow-empty"]).await;
    finish(a, b).await;
}
