//! The same scenarios between different S3 servers. Each server is the source of one pair and the destination of
//! another.

use common::buckets::{
    Kind, content, delete, get, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::S3Proxy;
use common::{SOON, expect_departures, finish, start};
use testkit::{Bucket, Cluster, eventually};

macro_rules! between_servers {
    ($($name:ident),+ $(,)?) => {
        mod seaweedfs_to_minio {
            $(#[tokio::test]
            #[ignore = "needs MinIO: make test-all"]
            async fn $name() { super::$name(super::Kind::S3, super::Kind::Minio).await; })+
        }
        mod minio_to_versitygw {
            $(#[tokio::test]
            #[ignore = "needs MinIO: make test-all"]
            async fn $name() { super::$name(super::Kind::Minio, super::Kind::Versity).await; })+
        }
        mod versitygw_to_seaweedfs {
            $(#[tokio::test]
            #[ignore = "needs versitygw: make test-all"]
            async fn $name() { super::$name(super::Kind::Versity, super::Kind::S3).await; })+
        }
    };
}

between_servers!(
    objects_arrive_with_all_attributes,
    objects_are_replaced_deleted_and_recreated,
    an_overwritten_replica_belongs_to_the_app,
    folder_markers_are_created_and_deleted,
    tag_changes_arrive_without_notifications,
);

/// Two clusters that follow deletes, and their buckets.
async fn pair(source: Kind, destination: Kind) -> (Cluster, Cluster, Bucket, Bucket) {
    let (a, b) = pair_of(source, destination, Some("follow")).await;
    let (out, inbox) = (a.bucket("out").expect("a server"), b.bucket("inbox").expect("a server"));
    (a, b, out, inbox)
}

async fn objects_arrive_with_all_attributes(source: Kind, destination: Kind) {
    let (mut a, mut b, out, inbox) = pair(source, destination).await;
    let metadata = [
        ("content-type", "text/csv; charset=utf-8"),
        ("cache-control", "max-age=60, private"),
        ("content-disposition", "attachment; filename=\"a b.csv\""),
        ("x-amz-meta-colour", "red"),
    ];
    let tagged = [&metadata[..], &[("x-amz-tagging", "site=edge%207&kind=a")]].concat();
    // The author reads the second one in ranges.
    let (large, huge) = (content(1, (17 << 20) + 5), content(2, 65 << 20));
    out.put_with("folder/small", "small", &tagged).await;
    out.put_with("large", large.clone(), &tagged).await;
    out.put_with("huge", huge.clone(), &tagged).await;
    out.put("empty", "").await;
    start(&mut a, &mut b).await;
    for (key, bytes) in [("folder/small", &b"small"[..]), ("large", &large), ("huge", &huge), ("empty", b"")] {
        wait_for_object(&b, "inbox", key, bytes).await;
    }
    for key in ["folder/small", "large", "huge"] {
        let (headers, _) = inbox.head(key).await.expect("it is there");
        assert!(metadata.iter().all(|(name, value)| headers[*name] == *value), "{key}: {headers:?}");
        assert_eq!(inbox.tags(key).await, out.tags(key).await, "{key}");
        assert_eq!(inbox.tags(key).await.len(), 2, "{key}");
    }
    finish(a, b).await;
}

async fn objects_are_replaced_deleted_and_recreated(source: Kind, destination: Kind) {
    let (mut a, mut b, _, inbox) = pair(source, destination).await;
    start(&mut a, &mut b).await;
    put(&a, "out", "stays", "stays").await;
    for (number, len) in [(1, 4_000), (2, (9 << 20) + 1), (3, 0), (4, 4_000)] {
        put(&a, "out", "k", content(number, len)).await;
        wait_for_object(&b, "inbox", "k", &content(number, len)).await;
    }
    delete(&a, "out", "k").await;
    wait_until_gone(&b, "inbox", "k").await;
    put(&a, "out", "k", "again").await;
    wait_for_object(&b, "inbox", "k", b"again").await;
    wait_for_keys(&b, "inbox", &["k", "stays"]).await;
    assert_eq!(inbox.uploads().await, []);
    finish(a, b).await;
}

/// This holds even if the server keeps rhio's metadata across the overwrite.
async fn an_overwritten_replica_belongs_to_the_app(source: Kind, destination: Kind) {
    let (mut a, mut b, _, _) = pair(source, destination).await;
    let code = "object-key-taken";
    b.rhio.allow_event(code);
    for key in ["replaced", "deleted", "stays"] {
        put(&a, "out", key, "ours").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["deleted", "replaced", "stays"]).await;
    sync(&a, &b, "here").await;
    // The same length as the replica.
    for key in ["replaced", "deleted"] {
        put(&b, "inbox", key, "app.").await;
    }
    put(&a, "out", "replaced", "newer").await;
    delete(&a, "out", "deleted").await;
    b.rhio.wait_for_event(code, SOON).await;
    sync(&a, &b, "said").await;
    // Outlast the delay for batching deletes.
    put(&a, "out", "passing", "passes").await;
    wait_for_object(&b, "inbox", "passing", b"passes").await;
    delete(&a, "out", "passing").await;
    wait_until_gone(&b, "inbox", "passing").await;
    for key in ["replaced", "deleted"] {
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(&b"app."[..]), "{key}");
    }
    finish(a, b).await;
}

/// A folder marker is an empty object whose key ends with a slash.
async fn folder_markers_are_created_and_deleted(source: Kind, destination: Kind) {
    let (mut a, mut b, out, _) = pair(source, destination).await;
    out.put("before/", "").await;
    out.put("before/1.jpg", "1").await;
    out.put("empty/", "").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["before/", "before/1.jpg", "empty/"]).await;
    // The destination already has an implicit folder when this marker arrives.
    out.put("after/1.jpg", "1").await;
    wait_for_object(&b, "inbox", "after/1.jpg", b"1").await;
    out.put("after/", "").await;
    wait_for_keys(&b, "inbox", &["after/", "after/1.jpg", "before/", "before/1.jpg", "empty/"]).await;
    eventually!(SOON, "nothing to be missing", {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        if entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0 { Ok(()) } else { Err(entry.to_string()) }
    });
    for key in ["before/", "after/", "empty/"] {
        out.delete(key).await;
    }
    wait_for_keys(&b, "inbox", &["after/1.jpg", "before/1.jpg"]).await;
    finish(a, b).await;
}

/// Listings omit tags, and the server sends no notifications. There are more objects than one rescan checks.
async fn tag_changes_arrive_without_notifications(source: Kind, destination: Kind) {
    let (mut a, mut b, out, inbox) = pair(source, destination).await;
    let names: Vec<String> = (0..12).map(|number| format!("k{number}")).collect();
    for key in &names {
        out.put_with(key, key.clone(), &[("x-amz-tagging", "colour=red")]).await;
    }
    start(&mut a, &mut b).await;
    for key in &names {
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    // The first change may be seen because the objects are new.
    for colour in ["blue", "green"] {
        for key in &names {
            out.tag(key, &[("colour", colour)]).await;
        }
        let expected = vec![("colour".to_owned(), colour.to_owned())];
        for key in &names {
            eventually!(SOON, format!("'{key}' to be {colour}"), inbox.tags(key).await == expected);
        }
    }
    finish(a, b).await;
}

#[tokio::test]
async fn tag_changes_transfer_no_content() {
    let (mut a, mut b, out, inbox) = pair(Kind::S3, Kind::S3).await;
    let proxy = S3Proxy::of(&mut a).await;
    out.put("k", "content").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"content").await;
    let reads =
        || proxy.count(|asked| asked.method == "GET" && asked.path.ends_with("/k") && !asked.query.contains("tagging"));
    let before = reads();
    for tags in [&[("colour", "blue")][..], &[]] {
        out.tag("k", tags).await;
        eventually!(SOON, format!("{tags:?}"), inbox.tags("k").await.len() == tags.len());
    }
    assert_eq!(reads(), before);
    finish(a, b).await;
}

#[tokio::test]
async fn the_remedy_of_a_two_way_conflict_takes_the_peers_version() {
    let code = "object-key-taken";
    for deletes in [None, Some("follow")] {
        let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, deletes).await;
        b.publish_bucket("inbox");
        a.subscribe_bucket_with("inbox", "out", &b, deletes);
        expect_departures(&mut a);
        for cluster in [&mut a, &mut b] {
            cluster.rhio.allow_event(code);
        }
        for key in ["k", "stays"] {
            put(&a, "out", key, "first").await;
        }
        start(&mut a, &mut b).await;
        wait_for_object(&b, "inbox", "k", b"first").await;
        put(&b, "inbox", "k", "edited at B").await;
        a.rhio.wait_for_event(code, SOON).await;
        assert_eq!(get(&a, "out", "k").await.as_deref(), Some(&b"first"[..]));

        delete(&a, "out", "k").await;
        a.rhio.cli_ok(&["resync", "out"]).await;
        wait_for_object(&a, "out", "k", b"edited at B").await;
        // B's object differs from A's catalog until A's delete has arrived.
        for (cluster, bucket) in [(&a, "out"), (&b, "inbox")] {
            eventually!(SOON, "no difference", cluster.rhio.cli(&["verify", bucket]).await.status.success());
            assert_eq!(get(cluster, bucket, "k").await.as_deref(), Some(&b"edited at B"[..]));
        }
        finish(a, b).await;
    }
}
