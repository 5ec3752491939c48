//! `create` on bucket subscriptions.

use std::fs;

use common::buckets::{Kind, cluster, keys, lines_with, put, wait_for_keys};
use common::entries::{configure, finding, findings};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, finish, start, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, S3Section, eventually};

/// What a node logs when a bucket is deleted.
pub const DELETED: [&str; 4] =
    ["not-published-for-us", "bucket-missing", "destination_bucket_deleted", "bucket-lists-empty"];

pub async fn remove_bucket(cluster: &Cluster, name: &str) {
    match cluster.bucket(name) {
        Some(bucket) => bucket.remove().await,
        None => fs::rename(cluster.folder().join(name), cluster.folder().join(format!(".deleted-{name}"))).unwrap(),
    }
}

/// Waits until rhio has created this many buckets.
pub async fn created(cluster: &Cluster, count: usize) {
    eventually!(SOON, format!("{count} created buckets"), lines_with(cluster, "bucket_created") == count);
}

fn subscription(node: &str, remote: &str, local: &str) -> Value {
    json!({ "node": node, "remote_bucket": remote, "local_bucket": local, "create": true, "deletes": "follow" })
}

/// `b` creates `inbox` for the folder `out` of `a`, which has the object `k`.
async fn pair(kind: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder), cluster("b", kind));
    put(&a, "out", "k", "k").await;
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["out"] } }));
    configure(&mut b, &[&a], &json!({ "subscribe": { "s3_buckets": [subscription("a", "out", "inbox")] } }));
    (a, b)
}

#[tokio::test]
async fn a_denial_is_reported_and_the_node_stays_ready() {
    let (mut a, mut b) = pair(Kind::S3).await;
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if asked.is_write() { Fate::refusal(403, "AccessDenied") } else { Fate::Pass });
    b.rhio.allow_event("s3-permission");
    start(&mut a, &mut b).await;
    assert!(waits_with(&b, "s3-permission", "permissions.md").await.to_string().contains("s3:CreateBucket"));
    finding(&findings(&b).await, "subscribe_bucket", "ok", "will be created");
    eventually!(SOON, "readiness", b.rhio.get("/readyz").await.status == 200);
    proxy.heal();
    created(&b, 1).await;
    wait_for_keys(&b, "inbox", &["k"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn every_subscription_refills_a_bucket_that_another_has_created_again() {
    let (mut a, mut b) = pair(Kind::S3).await;
    let entry = |prefix: &str, create: bool| json!({ "node": "a", "remote_bucket": "out", "local_bucket": "inbox", "local_prefix": prefix, "create": create });
    let both = json!({ "subscribe": { "s3_buckets": [entry("1/", true), entry("2/", false)] } });
    configure(&mut b, &[&a], &both);
    b.create_bucket("inbox").await;
    b.rhio.allow_events(DELETED);
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["1/k", "2/k"]).await;
    for round in 1..=2 {
        // The second subscription never sees the bucket missing.
        proxy.set(|asked| if asked.param("prefix").as_deref() == Some("2/") { Fate::Hold } else { Fate::Pass });
        remove_bucket(&b, "inbox").await;
        created(&b, round).await;
        proxy.heal();
        wait_for_keys(&b, "inbox", &["1/k", "2/k"]).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_deleted_bucket_with_published_objects_is_not_created_again() {
    let (mut a, mut b) = pair(Kind::Folder).await;
    let two_way = |node, remote, local: &str| json!({ "publish": { "s3_buckets": [local] }, "subscribe": { "s3_buckets": [subscription(node, remote, local)] } });
    configure(&mut a, &[&b], &two_way("b", "inbox", "out"));
    configure(&mut b, &[&a], &two_way("a", "out", "inbox"));
    a.rhio.allow_event("bucket-missing");
    b.rhio.allow_events(DELETED);
    b.rhio.allow_event("bucket-not-created");
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["k"]).await;
    put(&b, "inbox", "own", "own").await;
    wait_for_keys(&a, "out", &["k", "own"]).await;
    remove_bucket(&b, "inbox").await;
    waits_with(&b, "bucket-not-created", "yourself").await;
    assert!(!b.folder().join("inbox").exists());
    assert_eq!(keys(&a, "out").await, ["k", "own"]);
    finish(a, b).await;
}

#[tokio::test]
async fn nothing_is_created_in_a_missing_root_or_a_bare_mount_point() {
    let (mut a, mut b) = pair(Kind::Folder).await;
    let root = b.folder().join("root");
    let drive = b.folder().join("drive");
    b.rhio.rewrite_config(|config| config.s3 = Some(S3Section::folder(&root)));
    b.rhio.allow_events(DELETED);
    b.rhio.allow_event("bucket-root");
    start(&mut a, &mut b).await;
    waits_with(&b, "bucket-root", "mount").await;
    finding(&findings(&b).await, "subscribe_bucket", "fail", "cannot be created");
    fs::create_dir(&root).unwrap();
    wait_for_keys(&b, "root/inbox", &["k"]).await;

    b.rhio.terminate().await;
    fs::rename(&root, &drive).unwrap();
    fs::create_dir(&root).unwrap();
    b.start().await;
    waits_with(&b, "bucket-root", "mount").await;
    // This fails unless the mount point is still empty.
    fs::rename(&drive, &root).unwrap();
    put(&a, "out", "later", "later").await;
    wait_for_keys(&b, "root/inbox", &["k", "later"]).await;
    finish(a, b).await;
}
