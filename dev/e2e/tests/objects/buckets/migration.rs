//! Buckets as the original rhio leaves them: two side files for each object, and no metadata of ours.

use common::bad_author::{LOCAL, Scene};
use common::blob_peer::{Author, Blob, Then};
use common::buckets::{
    Kind, content, delete, get, keys, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Asked, S3Proxy};
use common::{SOON, counted, finish, start};
use data_encoding::BASE32_NOPAD;
use p2panda_core::SigningKey;
use rhio_core::log::body::Body;
use rhio_core::log::catalog::{Catalog, CatalogEntry};
use rhio_core::log::commit::Commit;
use rhio_core::log::operation::Operation;
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

const OLD: &[u8] = b"old";

/// The JSON side file of an object from bucket `out`. Without an author, it is the node's own.
fn side_file(key: &str, content: &[u8], author: Option<&Cluster>) -> Value {
    let hash = BASE32_NOPAD.encode(blake3::hash(content).as_bytes()).to_lowercase();
    let mut file =
        json!({ "hash": hash, "size": content.len(), "complete": true, "key": key, "remote_bucket_name": "out" });
    if let Some(author) = author {
        file["public_key"] = json!(author.rhio.public_key());
        file["signature"] = json!("5a".repeat(64));
    }
    file
}

async fn leave(cluster: &Cluster, bucket: &str, key: &str, content: &[u8], side_file: &str) {
    put(cluster, bucket, key, content).await;
    put(cluster, bucket, &format!(".rhio/{key}.rhio.json"), side_file).await;
    put(cluster, bucket, &format!(".rhio/{key}.rhio.bao4"), "tree").await;
}

/// Everything below `.rhio/` in bucket `inbox`.
async fn side_files(cluster: &Cluster) -> Vec<(String, Option<Vec<u8>>)> {
    let mut files = Vec::new();
    for key in keys(cluster, "inbox").await.into_iter().filter(|key| key.starts_with(".rhio/")) {
        files.push((key.clone(), get(cluster, "inbox", &key).await));
    }
    files
}

/// Waits until the subscription to `bucket` lacks exactly these keys, because applications' objects have them.
async fn wait_for_conflicts(cluster: &Cluster, bucket: &str, expected: &[&str]) {
    eventually!(SOON, format!("the conflicts {expected:?}"), {
        let entries = cluster.rhio.get("/api/v1/subscriptions").await.json();
        let entry = entries.as_array().unwrap().iter().find(|entry| entry["bucket"] == bucket).unwrap();
        let obstacles = entry["obstacles"].as_array().into_iter().flatten();
        let taken = obstacles.filter(|one| one["code"] == "object-key-taken");
        let mut names: Vec<_> = taken.map(|one| one["name"].as_str().unwrap()).collect();
        names.sort_unstable();
        if names == expected && entry["lag"]["objects"] == expected.len() { Ok(()) } else { Err(entry.to_string()) }
    });
}

/// The subject and the operations of the node's newest own catalog, once it is complete.
async fn catalog(cluster: &Cluster) -> (String, Vec<Operation>) {
    let own = format!("$RHIO.{0}.ops.{0}.", cluster.rhio.public_key());
    eventually!(SOON, "a complete catalog", {
        let mut records = common::records(cluster, "RHIO").await;
        records.retain(|record| record.subject.starts_with(&own));
        let subject = records.last().map(|record| record.subject.clone()).unwrap_or_default();
        records.retain(|record| record.subject == subject);
        let raw = records.into_iter().flat_map(|record| Commit::decode(record.payload).unwrap().operations);
        let operations: Vec<_> = raw.map(|raw| Operation::verify(raw).unwrap()).collect();
        let is_complete = operations.iter().any(|operation| operation.entries().contains(&CatalogEntry::Complete));
        is_complete.then_some((subject, operations))
    })
}

/// The keys that a catalog puts or deletes, sorted.
fn changed_keys(operations: &[Operation]) -> Vec<&str> {
    let changes = operations.iter().flat_map(Operation::entries).filter(|one| !matches!(one, CatalogEntry::Unread(_)));
    let mut keys: Vec<_> = changes.filter_map(|entry| Some(entry.key()?.as_str())).collect();
    keys.sort_unstable();
    keys
}

async fn fetched_objects_become_replicas(kind: Kind, is_published: bool) {
    let (mut a, mut b) = pair_of(kind, kind, Some("follow")).await;
    b.rhio.allow_event("object-key-taken");
    common::expect_departures(&mut a);
    if is_published {
        b.publish_bucket("inbox");
    }
    let large = content(1, 1 << 20);
    let replicas: [(&str, &[u8], &[u8]); 4] =
        [("d/equal", &large, &large), ("deleted", OLD, OLD), ("longer", b"newer", OLD), ("outdated", b"new", OLD)];
    for (key, current, fetched) in replicas {
        leave(&a, "out", key, current, &side_file(key, current, None).to_string()).await;
        leave(&b, "inbox", key, fetched, &side_file(key, fetched, Some(&a)).to_string()).await;
    }
    let altered = |key, field: &str, value| {
        let mut file = side_file(key, OLD, Some(&a));
        file[field] = value;
        (key, file.to_string())
    };
    let protected = [
        ("corrupt", "{".to_owned()),
        altered("incomplete", "complete", json!(false)),
        altered("other-author", "public_key", json!(SigningKey::generate().verifying_key().to_hex())),
        altered("other-bucket", "remote_bucket_name", json!("elsewhere")),
        altered("other-key", "key", json!("outdated")),
        altered("oversized", "padding", json!(" ".repeat(20_000))),
        ("overwritten", side_file("overwritten", b"was", Some(&a)).to_string()),
        ("own", side_file("own", OLD, None).to_string()),
    ];
    for (key, file) in &protected {
        put(&a, "out", key, "the author's").await;
        leave(&b, "inbox", key, OLD, file).await;
    }
    let mut conflicts: Vec<_> = protected.iter().map(|(key, _)| *key).collect();
    put(&a, "out", "users.rhio.json", "{}").await;
    let left = side_files(&b).await;

    start(&mut a, &mut b).await;
    wait_for_conflicts(&b, "inbox", &conflicts).await;
    for (key, current, _) in replicas {
        wait_for_object(&b, "inbox", key, current).await;
    }
    wait_for_object(&b, "inbox", "users.rhio.json", b"{}").await;
    let received = counted(&b, r#"rhio_transfer_bytes_total{direction="receive"}"#).await;
    assert!((1.0..1000.0).contains(&received), "{received} bytes were fetched");
    assert!(!changed_keys(&catalog(&a).await.1).iter().any(|key| key.starts_with(".rhio/")));

    b.rhio.restart().await;
    put(&a, "out", "d/equal", "updated").await;
    delete(&a, "out", "overwritten").await;
    delete(&a, "out", "deleted").await;
    wait_for_object(&b, "inbox", "d/equal", b"updated").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    conflicts.retain(|key| *key != "overwritten");
    wait_for_conflicts(&b, "inbox", &conflicts).await;
    for (key, _) in &protected {
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(OLD), "{key}");
    }
    assert_eq!(side_files(&b).await, left);
    if is_published {
        let own = ["corrupt", "incomplete", "other-key", "oversized", "overwritten", "own"];
        assert_eq!(changed_keys(&catalog(&b).await.1), own);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn fetched_objects_become_replicas_on_s3() {
    fetched_objects_become_replicas(Kind::S3, false).await;
}

#[tokio::test]
async fn fetched_objects_become_replicas_in_a_published_folder() {
    fetched_objects_become_replicas(Kind::Folder, true).await;
}

#[tokio::test]
async fn a_bucket_without_side_files_costs_no_request_per_object() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    let (at_a, at_b) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await);
    b.rhio.allow_event("object-key-taken");
    for key in ["x", "y"] {
        put(&a, "out", key, "the author's").await;
        put(&b, "inbox", key, OLD).await;
    }
    start(&mut a, &mut b).await;
    wait_for_conflicts(&b, "inbox", &["x", "y"]).await;
    let seeks = |asked: &Asked| asked.path.contains("/.rhio/") || asked.param("prefix").as_deref() == Some(".rhio/");
    assert_eq!((at_a.count(seeks), at_b.count(seeks)), (0, 1));
    finish(a, b).await;
}

#[tokio::test]
async fn side_files_that_an_older_author_publishes_are_skipped() {
    let mut scene = Scene::new().await;
    put(&scene.b, LOCAL, ".rhio/k.rhio.json", OLD).await;
    let blob = Blob::new(b"the author's".to_vec()).await;
    let mut log = scene.log();
    let puts = [".rhio/k.rhio.bao4", ".rhio/k.rhio.json", ".rhio/users", "k"].map(|key| blob.put(key));
    log.add(puts.into_iter().chain([CatalogEntry::Complete]).collect());
    let author = Author::new(log.answers(), vec![(blob, Box::new(|_, _| Then::End))]);
    tokio::spawn(author.serve(scene.bad.accept().await));
    wait_for_object(&scene.b, LOCAL, "k", b"the author's").await;
    wait_for_conflicts(&scene.b, LOCAL, &[]).await;
    wait_for_keys(&scene.b, LOCAL, &[".rhio/k.rhio.json", ".rhio/users", "k"]).await;
    assert_eq!(get(&scene.b, LOCAL, ".rhio/k.rhio.json").await.as_deref(), Some(OLD));
    scene.finish().await;
}

#[tokio::test]
async fn side_files_leave_an_earlier_catalog_without_a_delete() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    put(&a, "out", "k", OLD).await;
    a.start().await;
    let (subject, operations) = catalog(&a).await;
    a.rhio.terminate().await;

    // The entry that an earlier release would have added.
    leave(&a, "out", "k", OLD, "{}").await;
    let (last, entry) = (operations.last().unwrap(), Blob::new(b"{}".to_vec()).await.put(".rhio/k.rhio.json"));
    let body = Body { before: last.after(), content: Catalog::new(vec![entry]).unwrap().into() };
    let operation = Operation::sign(a.rhio.signing_key(), last.log(), Some(last.head()), last.signed_at(), body);
    let commit = Commit::own(operation.raw().clone()).encode();
    async_nats::jetstream::new(a.client().await).publish(subject.clone(), commit).await.unwrap().await.unwrap();

    start(&mut a, &mut b).await;
    let operations = eventually!(SOON, "a new epoch", Some(catalog(&a).await).filter(|new| new.0 != subject)).1;
    assert_eq!(changed_keys(&operations), ["k"]);
    // Subscribers of earlier releases delete what the epoch omits, except in a folder that it hides.
    let mut initial = operations.iter().flat_map(Operation::entries).take_while(|one| **one != CatalogEntry::Complete);
    assert!(initial.any(|entry| matches!(entry, CatalogEntry::Unread(unread) if unread.place() == Some(".rhio"))));
    sync(&a, &b, "after").await;
    wait_for_conflicts(&b, "inbox", &[]).await;
    assert_eq!(keys(&b, "inbox").await, ["k", "sync-after-1", "sync-after-2"]);
    finish(a, b).await;
}
