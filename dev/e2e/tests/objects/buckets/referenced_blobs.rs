//! Blobs that a message references with `Rhio-Blob` are fetched into the subscriber's import bucket.

use std::sync::atomic::{AtomicBool, Ordering};

use common::blob_peer::{Answer, Author, Blob, Manner, Then};
use common::buckets::{
    Kind, ask, cluster, content, delete, get, keys, lines_with, linked, put, wait_for_keys, wait_for_object,
};
use common::peer::Peer;
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_nats_outage, expect_restarts, finish, publish, start, wait_for_records};
use serde_json::Value;
use testkit::{Cluster, Node, eventually};

/// `b` subscribes to messages of `a`, but to no bucket. Referenced blobs go into `b`'s bucket `landing`.
async fn pair(source: Kind, destination: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = linked(source, destination).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("landing"));
    a.publish_bucket("out");
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    b.create_stream("EVENTS", &["rhio.events.>"]).await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    b.rhio.rewrite_config(|config| config.import_bucket = Some("landing".into()));
    (a, b)
}

async fn name(a: &Cluster, content: &[u8]) -> String {
    let hash = blake3::hash(content).to_hex().to_string();
    publish(a, "s.blob", &[("Rhio-Blob", &hash)], hash.clone()).await;
    hash
}

/// The blob events published at `b`, in order.
async fn blob_events(b: &Cluster) -> Vec<Value> {
    let records = common::records(b, "EVENTS").await;
    records.iter().map(|record| serde_json::from_slice(&record.payload).expect("JSON")).collect()
}

/// Waits for a blob event with this outcome.
async fn wait_for(b: &Cluster, hash: &str, outcome: &str) -> Value {
    let is_it = |event: &Value| event["hash"] == hash && event["outcome"] == outcome;
    eventually!(SOON, format!("{outcome}: {hash}"), blob_events(b).await.iter().any(is_it));
    blob_events(b).await.into_iter().find(is_it).expect("it was there a moment ago")
}

/// Waits until health lists exactly these codes.
async fn wait_for_problems(cluster: &Cluster, codes: &[&str]) {
    eventually!(SOON, format!("the problems {codes:?}"), {
        let health = cluster.rhio.get("/health").await.json();
        let found: Vec<_> = health["problems"].as_array().into_iter().flatten().map(|one| &one["code"]).collect();
        if found == codes { Ok(()) } else { Err(health.to_string()) }
    });
}

#[tokio::test]
async fn a_referenced_blob_is_fetched() {
    for (source, destination) in [(Kind::S3, Kind::Folder), (Kind::Folder, Kind::S3)] {
        let (mut a, mut b) = pair(source, destination).await;
        start(&mut a, &mut b).await;
        for (number, len) in [0, 1, 16_385, 9 << 20, (24 << 20) + 1].into_iter().enumerate() {
            let bytes = content(number as u64, len);
            put(&a, "out", &format!("some/{len}"), bytes.clone()).await;
            let hash = name(&a, &bytes).await;
            let event = wait_for(&b, &hash, "stored").await;
            assert!(get(&b, "landing", &hash).await == Some(bytes), "the blob is stored before its event");
            assert_eq!((&event["bucket"], &event["key"]), (&Value::from("landing"), &Value::from(hash.clone())));
            assert_eq!((event["size"].as_u64(), &event["subject"]), (Some(len as u64), &Value::from("s.blob")));
        }
        // Reference a blob that is already stored.
        let hash = name(&a, &content(1, 1)).await;
        wait_for_records(&b, "S", 6).await;
        eventually!(SOON, "a second event", {
            blob_events(&b).await.iter().filter(|event| event["hash"] == hash && event["outcome"] == "stored").count()
                == 2
        });
        assert_eq!(keys(&b, "landing").await.len(), 5);
        finish(a, b).await;
    }
}

#[tokio::test]
async fn an_unavailable_blob_is_fetched_later_even_after_a_crash() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    start(&mut a, &mut b).await;
    let bytes = content(7, 3 << 20);
    let hash = name(&a, &bytes).await;
    let event = wait_for(&b, &hash, "waiting").await;
    assert!(event["reason"].as_str().is_some_and(|reason| reason.contains("connected")), "{event}");
    b.rhio.kill();
    put(&a, "out", "late", bytes.clone()).await;
    b.start().await;
    wait_for_object(&b, "landing", &hash, &bytes).await;
    wait_for(&b, &hash, "stored").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_event_is_retried_after_a_nats_outage() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::S3).await;
    expect_restarts(&mut a);
    expect_nats_outage(&mut b);
    b.rhio.allow_event("blob_event_failed");
    let proxy = S3Proxy::of(&mut b).await;
    let is_lookup = |asked: &Asked| asked.method == "HEAD" && asked.path.starts_with("/landing/");
    proxy.set(move |asked| if is_lookup(asked) { Fate::Hold } else { Fate::Pass });
    start(&mut a, &mut b).await;
    let hash = name(&a, b"in no bucket").await;
    eventually!(SOON, "the first attempt", proxy.count(is_lookup) > 0);
    b.nats.stop().await;
    proxy.heal();
    b.rhio.wait_for_event("blob_event_failed", SOON).await;
    b.nats.restart().await;
    wait_for(&b, &hash, "waiting").await;
    finish(a, b).await;
}

/// The node is killed when it records the reference, and while it stores the blob.
#[tokio::test]
async fn a_referenced_blob_survives_each_crash_point() {
    for point in ["blob-noted", "import-begun", "import-stored"] {
        let (mut a, mut b) = pair(Kind::Folder, Kind::S3).await;
        b.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        start(&mut a, &mut b).await;
        let bytes = content(8, 20 << 20);
        put(&a, "out", "large", bytes.clone()).await;
        let hash = name(&a, &bytes).await;
        assert!(b.rhio.wait_exit(SOON).await.is_some(), "{point} is never reached");
        b.rhio.remove_env("RHIO_FAILPOINTS");
        b.start().await;
        wait_for(&b, &hash, "stored").await;
        wait_for_object(&b, "landing", &hash, &bytes).await;
        wait_for_records(&b, "S", 1).await;
        eventually!(SOON, "no upload to be left", b.s3().bucket("landing").uploads().await.is_empty());
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_foreign_object_under_a_blobs_key_is_left_alone() {
    for kind in [Kind::Folder, Kind::S3] {
        let (mut a, mut b) = pair(Kind::Folder, kind).await;
        start(&mut a, &mut b).await;
        let bytes = content(5, 4000);
        let hash = blake3::hash(&bytes).to_hex().to_string();
        put(&b, "landing", &hash, "an app's").await;
        put(&a, "out", "x", bytes.clone()).await;
        a.rhio.wait_for_event("catalog_complete", SOON).await;
        name(&a, &bytes).await;
        let event = wait_for(&b, &hash, "waiting").await;
        assert!(
            event["reason"]
                .as_str()
                .is_some_and(|reason| reason.contains("already holds an object with different content")),
            "{event}"
        );
        assert_eq!(get(&b, "landing", &hash).await.as_deref(), Some(&b"an app's"[..]));
        wait_for_problems(&b, &["blob-refused"]).await;
        delete(&b, "landing", &hash).await;
        wait_for(&b, &hash, "stored").await;
        wait_for_problems(&b, &[]).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_blob_without_its_metadata_is_deleted_only_if_the_bucket_has_dropped_that() {
    const ORIGIN: &[&str] = &["x-amz-meta-rhio-hash", "x-amz-meta-rhio-author", "x-amz-meta-rhio-for"];
    let (mut a, mut b) = pair(Kind::Folder, Kind::S3).await;
    b.publish_bucket("landing");
    let proxy = S3Proxy::of(&mut b).await;
    let small = content(1, 1000);
    let large = content(2, (16 << 20) + 1);
    put(&a, "out", "small", small.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    put(&a, "out", "late", "late").await;
    start(&mut a, &mut b).await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;

    // An application writes the same content between rhio's PUT and the HEAD that verifies it.
    let is_written = AtomicBool::new(false);
    proxy.set(move |asked| {
        let was_written =
            is_written.fetch_or(asked.is_write() && !asked.path.contains(".rhio-probe"), Ordering::Relaxed);
        if was_written && asked.method == "HEAD" { Fate::Hold } else { Fate::Pass }
    });
    let hash = name(&a, &small).await;
    wait_for_object(&b, "landing", &hash, &small).await;
    b.s3().bucket("landing").put_with(&hash, small.clone(), &[("x-amz-meta-writer", "app")]).await;
    proxy.heal();
    wait_for(&b, &hash, "stored").await;
    let (headers, _) = b.s3().bucket("landing").head(&hash).await.expect("the application's object");
    assert_eq!(headers.get("x-amz-meta-writer").map(String::as_str), Some("app"));
    assert_eq!(keys(&b, "landing").await, [hash.as_str()]);

    // A server that drops the metadata of multipart uploads gets no large blob.
    proxy.set(|asked| if asked.is_creation() { Fate::without(ORIGIN) } else { Fate::Pass });
    let refused = name(&a, &large).await;
    wait_for_problems(&b, &["blob-refused"]).await;
    assert_eq!(proxy.count(|asked| asked.is_creation() && asked.path == format!("/landing/{refused}")), 0);

    // It starts to drop that of every PUT, although it has passed the probe.
    proxy.set(|asked| if asked.is_creation() || asked.is_write() { Fate::without(ORIGIN) } else { Fate::Pass });
    let dropped = name(&a, b"late").await;
    let path = format!("/landing/{dropped}");
    eventually!(SOON, "the blob's delete", proxy.count(|asked| asked.method == "DELETE" && asked.path == path) > 0);
    wait_for_keys(&b, "landing", &[&hash]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_blob_arrives_although_a_peer_reports_a_wrong_size() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let mut c = cluster("c", Kind::Folder).await;
    c.create_bucket("out").await;
    c.publish_bucket("out");
    testkit::link(&mut c, &mut b);
    b.create_bucket("copy").await;
    b.subscribe_bucket("out", "copy", &c);
    // The message's author is tried first, and lacks the blob. The peer with the highest key is next.
    let faulty = loop {
        let faulty = Peer::beside(&b).await;
        if faulty.public_key() > c.rhio.public_key() {
            break faulty;
        }
    };
    b.rhio.rewrite_config(|config| config.nodes.push(Node { endpoints: Vec::new(), ..faulty.as_node() }));
    let bytes = content(3, 200_000);
    put(&c, "out", "x", bytes.clone()).await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_object(&b, "copy", "x", &bytes).await;
    // One byte too many, which is detected only at the end.
    let lie: Manner = Box::new(|_, response| {
        response[0] ^= 1;
        Then::End
    });
    let blobs = vec![(Blob::new(bytes.clone()).await, lie)];
    tokio::spawn(Author::new(Answer::new(Vec::new(), Vec::new()), blobs).serve(faulty.dial(&b).await));
    let hash = name(&a, &bytes).await;
    wait_for(&b, &hash, "stored").await;
    wait_for_object(&b, "landing", &hash, &bytes).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_blob_in_a_forbidden_bucket_is_not_fetched() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    a.rhio.set_env("RHIO_PUBLISH__S3_BUCKETS", r#"[{"bucket": "out", "allow": []}]"#);
    start(&mut a, &mut b).await;
    let bytes = content(9, 1000);
    put(&a, "out", "secret", bytes.clone()).await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    let hash = name(&a, &bytes).await;
    let event = wait_for(&b, &hash, "waiting").await;
    assert!(event["reason"].as_str().is_some_and(|reason| reason.contains("may read")), "{event}");
    assert_eq!(keys(&b, "landing").await, Vec::<String>::new());
    // A message with an invalid blob hash is replicated like any other.
    publish(&a, "s.x", &[("Rhio-Blob", "nothing")], "x").await;
    wait_for_records(&b, "S", 2).await;
    assert_eq!(lines_with(&b, "blob_stored"), 0);
    finish(a, b).await;
}

/// `a` allows its bucket to `b` only. `c` reads `b`'s bucket `landing`, and `b`'s messages.
async fn trio(kind: Kind) -> (Cluster, Cluster, Cluster) {
    let ((mut a, mut b), mut c) = tokio::join!(pair(Kind::Folder, kind), cluster("c", Kind::Folder));
    let only_b = Some(vec![b.rhio.public_key()]);
    a.rhio.rewrite_config(|config| config.publish_buckets[0].allow = only_b);
    testkit::link(&mut b, &mut c);
    common::expect_departures(&mut c);
    b.publish_bucket("landing");
    b.create_stream("T", &["t.>"]).await;
    b.publish("t.>", "T");
    tokio::join!(c.create_bucket("copy"), c.create_bucket("named"));
    c.create_stream("T", &["t.>"]).await;
    c.create_stream("EVENTS", &["rhio.events.blob"]).await;
    c.subscribe("t.>", "T", &b);
    c.subscribe_bucket("landing", "copy", &b);
    c.rhio.rewrite_config(|config| config.import_bucket = Some("named".into()));
    (a, b, c)
}

/// Has `b` publish an object of its own, waits until `c` has all that `b` publishes, and expects exactly these keys.
async fn expect_published(b: &Cluster, c: &Cluster, own: &str, expected: &[&str]) {
    put(b, "landing", own, own).await;
    wait_for_object(c, "copy", own, own.as_bytes()).await;
    eventually!(SOON, "the catalog to be up to date", {
        let publications = b.rhio.get("/api/v1/publications").await.json();
        publications.as_array().into_iter().flatten().any(|entry| entry["lag"]["objects"] == 0)
    });
    let blobs = b.rhio.get("/api/v1/blobs?bucket=landing").await.json();
    let published = blobs.as_array().expect("a list").iter().filter(|blob| blob["origin"] == b.rhio.public_key());
    let mut published: Vec<_> = published.filter_map(|blob| blob["key"].as_str()).collect();
    published.sort_unstable();
    assert_eq!(published, expected);
    wait_for_keys(c, "copy", expected).await;
}

async fn a_named_blob_is_not_published(kind: Kind) {
    let (mut a, mut b, mut c) = trio(kind).await;
    // Stored with one PUT, and as a multipart upload.
    let (small, large) = (content(1, 1000), content(2, (16 << 20) + 1));
    put(&a, "out", "small", small.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    tokio::join!(a.start(), b.start(), c.start());
    for bytes in [&small, &large] {
        let hash = name(&a, bytes).await;
        assert_eq!(wait_for(&b, &hash, "stored").await["key"], hash);
    }
    expect_published(&b, &c, "1", &["1"]).await;

    // Nor does it serve the blob by its hash.
    let hash = blake3::hash(&small).to_hex().to_string();
    publish(&b, "t.blob", &[("Rhio-Blob", &hash)], "").await;
    let event = wait_for(&c, &hash, "waiting").await;
    assert!(event["reason"].as_str().is_some_and(|reason| reason.contains("may read")), "{event}");

    // The mark is in the bucket: it outlasts the process, the state stream and the setting.
    b.rhio.terminate().await;
    common::delete_stream(&b, "RHIO").await;
    b.rhio.rewrite_config(|config| config.import_bucket = None);
    common::expect_nats_outage(&mut c);
    b.start().await;
    expect_published(&b, &c, "2", &["1", "2"]).await;
    assert_eq!(keys(&c, "named").await, [""; 0]);

    // The same content, stored by an app, is the node's own.
    put(&b, "landing", "mine", small.clone()).await;
    wait_for_object(&c, "copy", "mine", &small).await;
    tokio::join!(finish(a, b), c.rhio.finish());
}

#[tokio::test]
async fn a_named_blob_is_not_published_from_s3() {
    a_named_blob_is_not_published(Kind::S3).await;
}

#[tokio::test]
async fn a_named_blob_is_not_published_from_a_folder() {
    a_named_blob_is_not_published(Kind::Folder).await;
}

#[tokio::test]
async fn a_named_blob_that_is_stored_again_deliberately_is_published() {
    for kind in [Kind::Folder, Kind::S3] {
        let (mut a, mut b, mut c) = trio(kind).await;
        let folder = tempfile::tempdir().expect("a folder");
        b.rhio.rewrite_config(|config| config.import_dirs = vec![folder.path().display().to_string()]);
        let (imported, rewritten) = (content(1, 1000), content(2, 1000));
        put(&a, "out", "imported", imported.clone()).await;
        put(&a, "out", "rewritten", rewritten.clone()).await;
        tokio::join!(a.start(), b.start(), c.start());
        let hashes = [name(&a, &imported).await, name(&a, &rewritten).await];
        for hash in &hashes {
            wait_for(&b, hash, "stored").await;
        }
        expect_published(&b, &c, "1", &["1"]).await;

        let path = folder.path().join(&hashes[0]);
        std::fs::write(&path, &imported).expect("it is written");
        assert_eq!(ask(&b, "rhio.import", &path.display().to_string()).await.as_ref(), Ok(&hashes[0]));
        wait_for_object(&c, "copy", &hashes[0], &imported).await;
        // In a folder, this is indistinguishable from a restored backup. On S3 the ETag stays, and times have whole
        // seconds.
        if kind == Kind::S3 {
            eventually!(SOON, "the app's copy to be published", {
                put(&b, "landing", &hashes[1], rewritten.clone()).await;
                get(&c, "copy", &hashes[1]).await.is_some()
            });
        }
        tokio::join!(finish(a, b), c.rhio.finish());
    }
}

#[tokio::test]
async fn replicas_are_not_published_after_their_subscription_is_removed() {
    for kind in [Kind::Folder, Kind::S3] {
        let (mut a, mut b, mut c) = trio(kind).await;
        b.subscribe_bucket("out", "landing", &a);
        put(&a, "out", "secret", "for b").await;
        tokio::join!(a.start(), b.start(), c.start());
        wait_for_object(&b, "landing", "secret", b"for b").await;
        b.rhio.terminate().await;
        b.rhio.rewrite_config(|config| config.subscribe_buckets.clear());
        common::expect_restarts(&mut c);
        b.start().await;
        expect_published(&b, &c, "1", &["1"]).await;
        tokio::join!(finish(a, b), c.rhio.finish());
    }
}

#[tokio::test]
async fn a_blob_without_a_bucket_degrades_health_and_is_fetched_once_there_is_one() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    b.rhio.rewrite_config(|config| config.import_bucket = None);
    b.rhio.allow_text("'import.bucket' is not set");
    let bytes = content(4, 1000);
    put(&a, "out", "x", bytes.clone()).await;
    start(&mut a, &mut b).await;
    let hash = name(&a, &bytes).await;
    assert_eq!(wait_for(&b, &hash, "failed").await["bucket"], Value::Null);
    wait_for_problems(&b, &["blob-no-bucket"]).await;
    b.rhio.terminate().await;
    b.rhio.rewrite_config(|config| config.import_bucket = Some("landing".into()));
    b.start().await;
    wait_for_object(&b, "landing", &hash, &bytes).await;
    wait_for_problems(&b, &[]).await;
    finish(a, b).await;
}
