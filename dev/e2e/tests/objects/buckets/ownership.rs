//! Ownership and integrity of objects after local copies, changed subscriptions, corrupt reads and moves behind a
//! symlink.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use common::buckets::{
    Kind, bucket_pair, delete, get, keys, linked, pair_of, put, put_in_a_later_second, sync, wait_for_keys,
    wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Bucket, Cluster, Rhio, eventually};

mod corrupt_reads;

/// The metadata that rhio has stored with an object.
async fn rhio_metadata(bucket: &Bucket, key: &str) -> Vec<(String, String)> {
    let (headers, _) = bucket.head(key).await.expect("it is there");
    let metadata: Vec<_> = headers.into_iter().filter(|(name, _)| name.starts_with("x-amz-meta-")).collect();
    assert!(!metadata.is_empty(), "{key} has no metadata");
    metadata
}

/// Writes an object as an application does that preserves metadata.
async fn put_with_metadata(bucket: &Bucket, key: &str, content: &'static str, metadata: &[(String, String)]) {
    let metadata: Vec<_> = metadata.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    bucket.put_with(key, content, &metadata).await;
}

/// Like [`rhio_metadata`], but as if a third node were the object's author.
async fn foreign_metadata(bucket: &Bucket, key: &str) -> Vec<(String, String)> {
    let mut metadata = rhio_metadata(bucket, key).await;
    metadata.iter_mut().find(|(name, _)| name == "x-amz-meta-rhio-author").unwrap().1 = "ab".repeat(32);
    metadata
}

/// A second node at `site`, which subscribes into the bucket that the first one publishes.
fn second_node(site: &Cluster, author: &mut Cluster) -> Rhio {
    let name = format!("{}-subscriber", site.rhio.name());
    let node = Rhio::builder(&name).nats(&site.nats).s3(testkit::S3Section::folder(site.folder()));
    let node = node.node(author.rhio.as_node()).subscribe_bucket("both", "both", &author.rhio.public_key());
    let mut node = node.build();
    common::expect_nats_outage_at(&mut node);
    node.allow_events([
        "bucket-missing",
        "bucket-root",
        "object-changing",
        "object-key-taken",
        "object-missed",
        "object-unread",
    ]);
    node.rewrite_config(|config| config.subscribe_buckets[0].deletes = Some("follow".into()));
    author.rhio.rewrite_config(|config| config.nodes.push(node.as_node()));
    node
}

/// Each subscriber adopts the object, because it cannot know that its site publishes it.
#[tokio::test]
async fn identical_objects_stay_when_other_nodes_subscribe_than_publish() {
    let (mut a, mut b) = tokio::join!(Cluster::with_folder("a"), Cluster::with_folder("b"));
    let mut at_a = second_node(&a, &mut b);
    let mut at_b = second_node(&b, &mut a);
    for site in [&mut a, &mut b] {
        site.create_bucket("both").await;
        site.publish_bucket("both");
        common::expect_restarts(site);
        site.rhio.allow_event("object-unread");
        put(site, "both", "same", "content").await;
    }
    start(&mut a, &mut b).await;
    for site in [&a, &b] {
        eventually!(SOON, "the object to be published", site.rhio.get("/api/v1/blobs").await.body.contains("same"));
    }
    // One publisher is frozen, so that the other site's subscriber still finds the object in its catalog.
    a.rhio.pause();
    at_a.start().await;
    at_a.wait_for_event("object_adopted", SOON).await;
    at_b.start().await;
    a.rhio.resume();

    eventually!(SOON, "a report in place of a delete", {
        let listed = at_b.get("/api/v1/subscriptions").await.json();
        let obstacle = &listed[0]["obstacles"][0];
        let is_reported = obstacle["name"] == "same" && obstacle.to_string().contains("adopted");
        if is_reported { Ok(()) } else { Err(listed.to_string()) }
    });
    for site in [&a, &b] {
        assert_eq!(get(site, "both", "same").await.as_deref(), Some(&b"content"[..]));
    }
    put(&b, "both", "same", "written again").await;
    wait_for_object(&a, "both", "same", b"written again").await;
    finish(a, b).await;
}

/// Another node's adoption of a folder marker has no flag, nor has one whose metadata could not be updated in place.
#[tokio::test]
async fn an_object_that_was_adopted_without_the_flag_is_not_deleted() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    // The publisher subscribes to the same keys, from another author than the adopting node does.
    b.create_bucket("other").await;
    b.publish_bucket("other");
    a.subscribe_bucket_with("other", "out", &b, Some("follow"));
    for cluster in [&mut a, &mut b] {
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_event("object-unread");
    }
    b.rhio.allow_text("but its bucket still has it");
    let proxy = S3Proxy::of(&mut a).await;
    for key in ["adopted", "deleted", "kept"] {
        put(&a, "out", key, "content").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["adopted", "deleted", "kept"]).await;
    let metadata = foreign_metadata(&b.s3().bucket("inbox"), "adopted").await;
    let headers: Vec<_> = metadata.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    // With the same time and ETag it would still be the published version.
    put_in_a_later_second(&a.s3().bucket("out"), "adopted", b"content", &headers).await;
    eventually!(SOON, "a report in place of a delete", {
        assert!(get(&b, "inbox", "adopted").await.is_some());
        b.rhio.get("/api/v1/subscriptions").await.json()[0]["obstacles"][0]["name"] == "adopted"
    });

    // A new epoch omits it, so the subscriber asks whether it is deleted.
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    delete(&a, "out", "deleted").await;
    a.start().await;
    wait_until_gone(&b, "inbox", "deleted").await;
    let heads = || proxy.count(|asked| asked.method == "HEAD" && asked.path.ends_with("/adopted"));
    let before = heads();
    eventually!(SOON, "the delete to be refused and retried", {
        assert_eq!(keys(&b, "inbox").await, ["adopted", "kept"]);
        heads() >= before + 2
    });
    finish(a, b).await;
}

/// Changes the tags of `key` at the source twice, because the first change may be seen while the object is new.
async fn assert_tag_changes_arrive(a: &Cluster, b: &Cluster, key: &str) {
    let inbox = b.s3().bucket("inbox");
    for colour in ["blue", "green"] {
        a.s3().bucket("out").tag(key, &[("colour", colour)]).await;
        let expected = [("colour".to_owned(), colour.to_owned())];
        eventually!(SOON, format!("'{key}' to be {colour}"), inbox.tags(key).await == expected);
    }
}

#[tokio::test]
async fn tag_changes_of_an_overwritten_replica_arrive() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    put(&a, "out", "k", "content").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"content").await;
    let metadata = foreign_metadata(&b.s3().bucket("inbox"), "k").await;
    put_with_metadata(&a.s3().bucket("out"), "k", "edited", &metadata).await;
    wait_for_object(&b, "inbox", "k", b"edited").await;
    assert_tag_changes_arrive(&a, &b, "k").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_was_adopted_in_the_second_of_its_write_stays_published() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    // Every write appears to happen in the same second.
    let proxy = S3Proxy::of(&mut a).await;
    proxy.set(|asked| match asked.is_listing() {
        true => Fate::rewrite(|response| response.set_elements("LastModified", "2020-01-01T00:00:00.000Z")),
        false => Fate::rewrite(|response| {
            response.headers.insert("last-modified".into(), "Wed, 01 Jan 2020 00:00:00 GMT".into());
        }),
    });
    put(&a, "out", "k", "content").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"content").await;
    let metadata = foreign_metadata(&b.s3().bucket("inbox"), "k").await;
    put_with_metadata(&a.s3().bucket("out"), "k", "content", &metadata).await;
    assert_tag_changes_arrive(&a, &b, "k").await;
    assert_eq!(get(&b, "inbox", "k").await.as_deref(), Some(&b"content"[..]));
    finish(a, b).await;
}

#[tokio::test]
async fn local_copies_of_replicas_are_published() {
    let (mut a, mut b) = linked(Kind::S3, Kind::S3).await;
    for cluster in [&mut a, &mut b] {
        cluster.create_bucket("both").await;
        cluster.publish_bucket("both");
        common::expect_departures(cluster);
    }
    a.subscribe_bucket_with("both", "both", &b, Some("follow"));
    b.subscribe_bucket_with("both", "both", &a, Some("follow"));
    for (cluster, key) in [(&a, "of-a"), (&a, "other-of-a"), (&b, "of-b")] {
        put(cluster, "both", key, key).await;
    }
    start(&mut a, &mut b).await;
    for cluster in [&a, &b] {
        wait_for_keys(cluster, "both", &["of-a", "of-b", "other-of-a"]).await;
    }
    // Each copy inherits rhio's metadata.
    let metadata = rhio_metadata(&b.s3().bucket("both"), "of-a").await;
    let ours = a.s3().bucket("both");
    put_with_metadata(&ours, "of-a", "of-a", &metadata).await;
    ours.copy("of-b", "copy").await;
    ours.copy("of-b", "moved").await;
    wait_for_object(&b, "both", "copy", b"of-b").await;
    wait_for_object(&b, "both", "moved", b"of-b").await;
    delete(&a, "both", "copy").await;
    wait_until_gone(&b, "both", "copy").await;
    // A delete of the others would have arrived by now.
    for cluster in [&a, &b] {
        assert_eq!(keys(cluster, "both").await, ["moved", "of-a", "of-b", "other-of-a"]);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn replicas_of_an_earlier_subscription_are_replaced() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    a.create_bucket("staging").await;
    a.publish_bucket("staging");
    for (bucket, content) in [("out", "right"), ("staging", "wrong")] {
        for key in ["x", "y"] {
            put(&a, bucket, key, content).await;
        }
    }
    start(&mut a, &mut b).await;
    for (remote, content) in [("out", "right"), ("staging", "wrong"), ("out", "right")] {
        b.rhio.rewrite_config(|config| config.subscribe_buckets[0].remote_bucket = remote.into());
        b.rhio.reload();
        for key in ["x", "y"] {
            wait_for_object(&b, "inbox", key, content.as_bytes()).await;
        }
    }
    // As after restoring an older backup: a replica with different content of the same length.
    let inbox = b.s3().bucket("inbox");
    let metadata = rhio_metadata(&inbox, "x").await;
    put(&a, "out", "x", "newer").await;
    wait_for_object(&b, "inbox", "x", b"newer").await;
    sync(&a, &b, "newer").await;
    put_with_metadata(&inbox, "x", "right", &metadata).await;
    assert!(common::buckets::ask(&b, "rhio.resync", "inbox").await.is_ok());
    wait_for_object(&b, "inbox", "x", b"newer").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_wrong_hash_is_signed_again() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let proxy = S3Proxy::of(&mut a).await;
    // The ETag of a multipart object is no checksum of its content, so the corrupt read goes undetected.
    let read = AtomicUsize::new(0);
    proxy.set(move |asked| match asked.method == "GET" && asked.path.ends_with("/parts") {
        true if read.fetch_add(1, Ordering::Relaxed) == 0 => Fate::Damaged,
        _ => Fate::Pass,
    });
    a.rhio.allow_event("object_hash_mismatch");
    let content: Vec<u8> = (0..30 << 20).map(|at: u32| (at / 1000) as u8).collect();
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), &content).expect("it is written");
    a.s3().bucket("out").put_file("parts", file.path()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "parts", &content).await;
    finish(a, b).await;
}

#[tokio::test]
async fn files_moved_behind_a_symlink_are_not_deleted() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    a.rhio.allow_text("is a symbolic link");
    b.rhio.allow_text("is a symbolic link");
    common::expect_departures(&mut b);
    put(&a, "out", "big/x", "x").await;
    put(&a, "out", "stays", "stays").await;
    put(&a, "out", "y", "y").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["big/x", "stays", "y"]).await;
    let disk = tempfile::tempdir().expect("a folder");
    let (out, other) = (a.folder().join("out"), disk.path().join("big"));
    fs::create_dir(&other).expect("a folder");
    fs::copy(out.join("big/x"), other.join("x")).expect("it can be copied");
    // A listing between these two steps would see a delete.
    a.rhio.terminate().await;
    fs::remove_dir_all(out.join("big")).expect("it can be removed");
    std::os::unix::fs::symlink(&other, out.join("big")).expect("a link");
    a.start().await;
    delete(&a, "out", "y").await;
    wait_until_gone(&b, "inbox", "y").await;
    sync(&a, &b, "later").await;
    assert_eq!(get(&b, "inbox", "big/x").await.as_deref(), Some(&b"x"[..]));
    // Removing the link deletes them.
    fs::remove_file(out.join("big")).expect("it can be removed");
    wait_until_gone(&b, "inbox", "big/x").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_author_without_state_deletes_nothing_it_cannot_see() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    for cluster in [&mut a, &mut b] {
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_text("is a symbolic link");
    }
    for key in ["dir/x", "current", "deleted", "stays"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["current", "deleted", "dir/x", "stays"]).await;
    a.rhio.kill();
    let (out, disk) = (a.folder().join("out"), tempfile::tempdir().expect("a folder"));
    for name in ["dir", "current"] {
        fs::rename(out.join(name), disk.path().join(name)).or_else(|_| fs::remove_dir_all(out.join(name))).ok();
        let _ = fs::remove_file(out.join(name));
        std::os::unix::fs::symlink(disk.path().join(name), out.join(name)).expect("a link");
    }
    delete(&a, "out", "deleted").await;
    common::delete_stream(&a, "RHIO").await;
    a.start().await;
    wait_until_gone(&b, "inbox", "deleted").await;
    sync(&a, &b, "later").await;
    for key in ["dir/x", "current", "stays"] {
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(key.as_bytes()));
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_folder_is_recognised() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    common::expect_departures(&mut a);
    for key in ["changed", "deleted", "stays"] {
        put(&a, "out", key, "old").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["changed", "deleted", "stays"]).await;
    b.rhio.terminate().await;
    // Replace each file with a copy of the same content and mtime, as `cp -a` or `tar` does.
    for key in ["changed", "deleted", "stays"] {
        let (file, copy) = (b.folder().join("inbox").join(key), b.folder().join("inbox").join("copy"));
        let time = fs::metadata(&file).and_then(|file| file.modified()).expect("a time");
        fs::copy(&file, &copy).expect("it can be copied");
        fs::File::options().write(true).open(&copy).and_then(|copy| copy.set_modified(time)).expect("it can be set");
        fs::rename(&copy, &file).expect("it can be moved");
    }
    put(&a, "out", "changed", "new").await;
    delete(&a, "out", "deleted").await;
    b.start().await;
    wait_for_object(&b, "inbox", "changed", b"new").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    finish(a, b).await;
}
