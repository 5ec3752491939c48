//! Repair of missing replicas, adoption of identical objects, and reporting of objects that cannot be replicated.

use std::process::Command;
use std::time::Duration;

use common::buckets::{
    Heard, Kind, arrivals, ask, bucket_pair, content, delete, get, keep_arrivals, keys, lines_with, linked, pair_of,
    put, put_in_a_later_second, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_nats_outage, finish, start};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

mod wipes;

/// Puts the same content again, a second later, because S3 times have whole seconds.
async fn put_again(a: &Cluster, key: &str, bytes: &[u8]) {
    if let Some(weed) = &a.weed {
        put_in_a_later_second(&weed.bucket("out"), key, bytes, &[]).await;
    } else {
        put(a, "out", key, bytes).await;
    }
}

async fn a_repeated_put_restores_a_deleted_replica(kind: Kind) {
    let (mut a, mut b) = bucket_pair(kind).await;
    put(&a, "out", "k", "the same").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"the same").await;
    sync(&a, &b, "first").await;
    let events = Heard::at(&b).await;
    delete(&b, "inbox", "k").await;
    put_again(&a, "k", b"the same").await;
    wait_for_object(&b, "inbox", "k", b"the same").await;
    events.wait_for("k").await;
    // A repeated put has no effect while the replica exists.
    put_again(&a, "k", b"the same").await;
    sync(&a, &b, "second").await;
    assert_eq!(events.keys_through_sync("second").await, ["k", "sync-second-1", "sync-second-2"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_repeated_put_restores_a_deleted_replica_on_s3() {
    a_repeated_put_restores_a_deleted_replica(Kind::S3).await;
}

/// `rhio resync`, as an operator runs it.
fn resync(cluster: &Cluster, bucket: &str) -> (bool, String) {
    let rhio = testkit::find_rhio().expect("rhio is built");
    let config = cluster.rhio.config_path();
    let done = Command::new(rhio).arg("--config").arg(config).args(["resync", bucket]).output().expect("it runs");
    let text = [done.stdout, done.stderr].concat();
    (done.status.success(), String::from_utf8(text).expect("UTF-8"))
}

async fn resync_restores_missing_objects(kind: Kind) {
    let (mut a, mut b) = bucket_pair(kind).await;
    keep_arrivals(&b).await;
    let large = content(1, 9 << 20);
    let all = ["a", "folder/b", "gone", "mine"];
    for key in all {
        put(&a, "out", key, key).await;
    }
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["a", "folder/b", "gone", "large", "mine"]).await;
    sync(&a, &b, "first").await;
    delete(&a, "out", "gone").await;
    sync(&a, &b, "gone").await;
    b.rhio.allow_event("object-key-taken");
    for key in ["folder/b", "large", "gone"] {
        delete(&b, "inbox", key).await;
    }
    put(&b, "inbox", "mine", "an app's own").await;
    // A restart alone restores nothing.
    b.rhio.restart().await;
    sync(&a, &b, "restarted").await;
    assert_eq!(get(&b, "inbox", "large").await, None);

    let (done, text) = resync(&b, "inbox");
    assert!(done && text.contains("3 objects are missing from bucket 'inbox'"), "{text}");
    wait_for_object(&b, "inbox", "folder/b", b"folder/b").await;
    wait_for_object(&b, "inbox", "large", &large).await;
    eventually!(SOON, "a stream to have its second arrival", {
        arrivals(&b).await.iter().filter(|arrival| arrival["key"] == "folder/b").count() == 2
    });
    assert_eq!(get(&b, "inbox", "mine").await.as_deref(), Some(&b"an app's own"[..]));
    assert_eq!(get(&b, "inbox", "gone").await, None, "its author has it no more");
    let (done, text) = resync(&b, "other");
    assert!(!done && text.contains("no running subscription matches 'other'"), "{text}");
    // An application requests the resync. "mine" counts as missing while its key is taken.
    let wait_for_reply = async |wanted: &str| {
        eventually!(SOON, format!("a resync to report that {wanted}"), {
            let reply = ask(&b, "rhio.resync", "inbox").await.expect("it is done");
            if reply.contains(wanted) { Ok(()) } else { Err(reply) }
        });
    };
    wait_for_reply("1 object is missing").await;
    delete(&b, "inbox", "a").await;
    let reply = ask(&b, "rhio.resync", "inbox").await.expect("it is done");
    assert!(reply.contains("2 objects are missing"), "{reply}");
    wait_for_object(&b, "inbox", "a", b"a").await;
    // A taken key is retried with backoff, so it may be restored before the next resync sees it.
    delete(&b, "inbox", "mine").await;
    wait_for_reply("'inbox' is up to date").await;
    assert_eq!(get(&b, "inbox", "mine").await.as_deref(), Some(&b"mine"[..]));
    finish(a, b).await;
}

#[tokio::test]
async fn resync_restores_missing_objects_on_s3() {
    resync_restores_missing_objects(Kind::S3).await;
}

#[tokio::test]
async fn resync_restores_missing_objects_in_folders() {
    resync_restores_missing_objects(Kind::Folder).await;
}

/// The only subscription or publication.
async fn entry(cluster: &Cluster, list: &str) -> Value {
    cluster.rhio.get("/api/v1/status").await.json()[list][0].clone()
}

async fn identical_objects_are_adopted(kind: Kind) {
    let (mut a, mut b) = pair_of(kind, kind, Some("follow")).await;
    b.rhio.allow_event("object-key-taken");
    for number in 0..8 {
        let (key, bytes) = (format!("k{number}"), content(number, 3_000));
        put(&a, "out", &key, bytes.clone()).await;
        put(&b, "inbox", &key, bytes).await;
    }
    put(&a, "out", "other", "of a").await;
    put(&b, "inbox", "other", "of b").await;
    put(&b, "inbox", "own", "of b").await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "first").await;
    eventually!(SOON, "all but one to settle", {
        let entry = entry(&b, "subscriptions").await;
        if entry["lag"]["objects"] == 1 && entry["obstacle_count"] == 1 { Ok(()) } else { Err(entry.to_string()) }
    });
    let entry = entry(&b, "subscriptions").await;
    assert_eq!(
        (&entry["obstacles"][0]["name"], &entry["obstacles"][0]["code"]),
        (&"other".into(), &"object-key-taken".into())
    );
    // From now on they follow the author.
    put(&a, "out", "k1", "new").await;
    wait_for_object(&b, "inbox", "k1", b"new").await;
    delete(&a, "out", "k2").await;
    wait_until_gone(&b, "inbox", "k2").await;
    for key in ["other", "own"] {
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(&b"of b"[..]));
    }
    // An object that was copied on both sides is adopted too, although it has the rhio metadata of its original.
    if let (Some(out), Some(inbox)) = (a.bucket("out"), b.bucket("inbox")) {
        for bucket in [&inbox, &out] {
            bucket.copy("k3", "copy").await;
        }
        let marked_for = async |key: &str| inbox.head(key).await.expect("it is there").0["x-amz-meta-rhio-for"].clone();
        eventually!(SOON, "the copy to be the author's", marked_for("copy").await != marked_for("k3").await);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn identical_objects_are_adopted_on_s3() {
    identical_objects_are_adopted(Kind::S3).await;
}

#[tokio::test]
async fn identical_objects_are_adopted_in_folders() {
    identical_objects_are_adopted(Kind::Folder).await;
}

/// A failed read does not show that the objects differ.
#[tokio::test]
async fn adoption_is_retried_after_a_failed_read() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    b.rhio.allow_text("failed to read back the stored object");
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if asked.is_reading("k") { Fate::Half } else { Fate::Pass });
    for (cluster, bucket) in [(&a, "out"), (&b, "inbox")] {
        put(cluster, bucket, "k", content(1, 300_000)).await;
    }
    start(&mut a, &mut b).await;
    sync(&a, &b, "others").await;
    eventually!(SOON, "the key to be named", {
        let entry = entry(&b, "subscriptions").await;
        let one = &entry["obstacles"][0];
        let matching =
            one["problem"].as_str().is_some_and(|matching| matching.contains("failed to read back the stored object"));
        if matching && one["name"] == "k" && entry["lag"]["objects"] == 1 { Ok(()) } else { Err(entry.to_string()) }
    });
    proxy.heal();
    let inbox = b.s3().bucket("inbox");
    eventually!(SOON, "it to be the author's", {
        let (headers, _) = inbox.head("k").await.expect("it is there");
        let entry = entry(&b, "subscriptions").await;
        let settled = entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0;
        if settled && headers.contains_key("x-amz-meta-rhio-author") { Ok(()) } else { Err(entry.to_string()) }
    });
    finish(a, b).await;
}

/// Otherwise each side would take its object for a replica, and both would delete it.
#[tokio::test]
async fn identical_objects_stay_in_two_way_replication() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::Folder).await;
    for cluster in [&mut a, &mut b] {
        cluster.create_bucket("both").await;
        cluster.publish_bucket("both");
        common::expect_departures(cluster);
        for key in ["one", "two", "three"] {
            put(cluster, "both", key, key).await;
        }
    }
    a.subscribe_bucket_with("both", "both", &b, Some("follow"));
    b.subscribe_bucket_with("both", "both", &a, Some("follow"));
    start(&mut a, &mut b).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        for round in ["1", "2"] {
            let key = format!("from-{}-{round}", from.rhio.name());
            put(from, "both", &key, "x").await;
            wait_for_object(to, "both", &key, b"x").await;
        }
    }
    // Outlast the delay for batching deletes.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    for cluster in [&a, &b] {
        let here = keys(cluster, "both").await;
        assert!(["one", "two", "three"].iter().all(|key| here.iter().any(|k| k == key)), "{here:?}");
    }
    finish(a, b).await;
}

/// For example, an archived object.
#[tokio::test]
async fn an_unreadable_object_is_reported_and_blocks_nothing() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
        cluster.rhio.allow_events([
            LogEvent::containing("failed to read"),
            LogEvent::containing("the author cannot read '"),
            LogEvent::containing("object temporarily unreadable"),
        ]);
    }
    let proxy = S3Proxy::of(&mut a).await;
    let freeze = |proxy: &S3Proxy| {
        proxy.set(|asked| match asked.method == "GET" && asked.path.ends_with("/ice") {
            true => Fate::refusal(403, "InvalidObjectState"),
            false => Fate::Pass,
        });
    };
    for key in ["x", "y"] {
        put(&a, "out", key, key).await;
    }
    put(&a, "out", "ice", "cold").await;
    freeze(&proxy);
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["x", "y"]).await;
    let wait_for_report = async |cluster: &Cluster, list: &str| {
        eventually!(SOON, format!("'ice' among the {list}"), {
            let entry = entry(cluster, list).await;
            let one = &entry["obstacles"][0];
            let right = entry["lag"]["objects"] == 1 && one["name"] == "ice" && one["code"] == "object-unread";
            let matching = one["problem"].as_str().is_some_and(|matching| matching.contains("InvalidObjectState"));
            if right && matching { Ok(()) } else { Err(entry.to_string()) }
        });
    };
    wait_for_report(&a, "publications").await;
    wait_for_report(&b, "subscriptions").await;
    // A new catalog epoch starts after this, and one object is deleted meanwhile.
    a.rhio.terminate().await;
    a.nats.restart().await;
    delete(&a, "out", "x").await;
    a.start().await;
    wait_for_keys(&b, "inbox", &["y"]).await;
    wait_for_report(&b, "subscriptions").await;
    assert!(lines_with(&a, LogEvent::containing("failed to read 'ice'")) <= 2, "once for each start");
    let blobs = b.rhio.get("/api/v1/blobs").await.json();
    let ice = blobs.as_array().and_then(|all| all.iter().find(|blob| blob["key"] == "ice")).expect("it is listed");
    assert!(ice["hash"].is_null() && ice["here"] == false && ice["code"] == "object-unread", "{ice}");
    // The object is restored from the archive.
    proxy.heal();
    put(&a, "out", "ice", "warm").await;
    wait_for_object(&b, "inbox", "ice", b"warm").await;
    eventually!(SOON, "nothing to be missing", {
        let entry = entry(&b, "subscriptions").await;
        if entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0 { Ok(()) } else { Err(entry.to_string()) }
    });
    finish(a, b).await;
}

/// The server has lost an object, but still lists it.
#[tokio::test]
async fn a_listed_but_missing_object_is_reported_and_retried_rarely() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    a.rhio.allow_events([
        LogEvent::containing("failed to read"),
        LogEvent::containing("the author cannot read '"),
        LogEvent::containing("object temporarily unreadable"),
    ]);
    b.rhio.allow_events([
        LogEvent::containing("failed to read"),
        LogEvent::containing("the author cannot read '"),
        LogEvent::containing("object temporarily unreadable"),
    ]);
    let proxy = S3Proxy::of(&mut a).await;
    proxy.set(|asked| match asked.path.ends_with("/ghost") {
        true => Fate::refusal(404, "NoSuchKey"),
        false => Fate::Pass,
    });
    put(&a, "out", "ghost", "lost").await;
    put(&a, "out", "x", "x").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "x", b"x").await;
    for (cluster, list) in [(&a, "publications"), (&b, "subscriptions")] {
        eventually!(SOON, format!("'ghost' among the {list}"), {
            let entry = entry(cluster, list).await;
            let one = &entry["obstacles"][0];
            let right = entry["lag"]["objects"] == 1 && one["name"] == "ghost" && one["code"] == "object-unread";
            if right { Ok(()) } else { Err(entry.to_string()) }
        });
    }
    let asked = || proxy.count(|asked| asked.path.ends_with("/ghost"));
    let listings = || proxy.count(|asked| asked.is_listing());
    let (before, listed) = (asked(), listings());
    eventually!(SOON, "more listings", listings() > listed + 20);
    assert!(asked() - before <= 5, "{} requests in {} listings", asked() - before, listings() - listed);
    assert_eq!(lines_with(&a, LogEvent::containing("failed to read 'ghost'")), 1);
    // It disappears from the listing too.
    delete(&a, "out", "ghost").await;
    for (cluster, list) in [(&a, "publications"), (&b, "subscriptions")] {
        eventually!(SOON, "nothing to be missing", {
            let entry = entry(cluster, list).await;
            let settled = entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0;
            if settled { Ok(()) } else { Err(entry.to_string()) }
        });
    }
    assert_eq!(get(&b, "inbox", "x").await.as_deref(), Some(&b"x"[..]));
    finish(a, b).await;
}

/// One request stores a new object, once the bucket is known to honour conditional writes. The author checks it once
/// more later, in case its attributes changed in the same second.
#[tokio::test]
async fn a_new_object_takes_one_request_on_each_side() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let (at_a, at_b) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await);
    start(&mut a, &mut b).await;
    sync(&a, &b, "first").await;
    let new: Vec<String> = (0..20).map(|number| format!("new-{number}")).collect();
    for (number, key) in (0..).zip(&new) {
        put(&a, "out", key, content(number, 40_000)).await;
    }
    for (number, key) in (0..).zip(&new) {
        wait_for_object(&b, "inbox", key, &content(number, 40_000)).await;
    }
    let read = at_a.count(|asked| asked.path.contains("/new-") && asked.method != "HEAD");
    let written = at_b.count(|asked| asked.path.contains("/new-"));
    assert_eq!((read, written), (new.len(), new.len()));
    finish(a, b).await;
}

/// A bucket of photos, for example, has no small object with which to probe conditional writes.
#[tokio::test]
async fn mebibyte_objects_are_soon_written_with_one_request() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let at_b = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    let mut requests = 0;
    // An object is visible before its probe has ended.
    for number in 0..10 {
        let (key, photo) = (format!("photo-{number}"), content(number, 1 << 20));
        put(&a, "out", &key, photo.clone()).await;
        wait_for_object(&b, "inbox", &key, &photo).await;
        requests = at_b.count(|asked| asked.path.contains(&key));
        if requests == 1 {
            break;
        }
    }
    assert_eq!(requests, 1);
    finish(a, b).await;
}

#[tokio::test]
async fn a_write_between_head_and_delete_is_kept() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let at_b = S3Proxy::of(&mut b).await;
    let is_delete = |asked: &Asked| asked.method == "DELETE" && asked.path.contains("/raced");
    at_b.set(move |asked| if is_delete(asked) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "raced", "the author's").await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "stays").await;
    wait_for_object(&b, "inbox", "raced", b"the author's").await;
    delete(&a, "out", "raced").await;
    eventually!(SOON, "the delete to be on its way", at_b.count(is_delete) > 0);
    put(&b, "inbox", "raced", "the app's").await;
    at_b.heal();
    sync(&a, &b, "later").await;
    eventually!(SOON, "the delete to be done", entry(&b, "subscriptions").await["lag"]["objects"] == 0);
    assert_eq!(get(&b, "inbox", "raced").await.as_deref(), Some(&b"the app's"[..]));
    finish(a, b).await;
}

#[tokio::test]
async fn a_refused_delete_keeps_its_condition_on_a_server_that_enforces_it() {
    for (status, code) in [(501, "NotImplemented"), (412, "PreconditionFailed")] {
        let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
        let at_b = S3Proxy::of(&mut b).await;
        b.rhio.allow_event("bucket-unavailable");
        let is_first = std::sync::atomic::AtomicBool::new(true);
        at_b.set(move |asked| {
            let is_delete = asked.method == "DELETE" && asked.path.contains("/goes");
            let refuses = is_delete && is_first.swap(false, std::sync::atomic::Ordering::Relaxed);
            if refuses { Fate::refusal(status, code) } else { Fate::Pass }
        });
        start(&mut a, &mut b).await;
        sync(&a, &b, "stays").await;
        put(&a, "out", "goes", "goes").await;
        wait_for_object(&b, "inbox", "goes", b"goes").await;
        delete(&a, "out", "goes").await;
        wait_until_gone(&b, "inbox", "goes").await;
        let mut deletes = at_b.requests();
        deletes.retain(|asked| asked.method == "DELETE" && asked.path.contains("/goes"));
        assert!(deletes.len() > 1 && deletes.iter().all(|asked| asked.header("if-match").is_some()), "{deletes:?}");
        finish(a, b).await;
    }
}

/// An application edits a replica and writes it back with all its metadata, as many tools do.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn an_edited_replica_is_foreign_despite_its_metadata() {
    // The ETag of a large object is unknown when its metadata is written.
    for (destination, size) in [(Kind::S3, 1_000), (Kind::Versity, 1_000), (Kind::S3, 17 << 20)] {
        let (mut a, mut b) = pair_of(Kind::Folder, destination, Some("follow")).await;
        b.rhio.allow_event("object-key-taken");
        b.rhio.set_env("RHIO_TEST_LARGEST_PUT", "33554432");
        start(&mut a, &mut b).await;
        for (number, key) in (0..).zip(["changed", "deleted", "untouched"]) {
            put(&a, "out", key, content(number, size)).await;
            wait_for_object(&b, "inbox", key, &content(number, size)).await;
        }
        let inbox = b.bucket("inbox").expect("a server");
        for key in ["changed", "deleted"] {
            let (headers, _) = inbox.head(key).await.expect("it is there");
            let kept: Vec<_> = headers.iter().filter(|(name, _)| name.starts_with("x-amz-meta-")).collect();
            assert!(!kept.is_empty());
            let kept: Vec<_> = kept.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            inbox.put_with(key, "by an app here", &kept).await;
        }
        put(&a, "out", "changed", "a new version").await;
        put(&a, "out", "untouched", "a new version").await;
        delete(&a, "out", "deleted").await;
        wait_for_object(&b, "inbox", "untouched", b"a new version").await;
        sync(&a, &b, "end").await;
        eventually!(SOON, "the key to be named", lines_with(&b, "object-key-taken") > 0);
        for key in ["changed", "deleted"] {
            assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(&b"by an app here"[..]), "{key}");
        }
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_replaced_destination_bucket_is_refilled() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    b.rhio.allow_event("destination_bucket_deleted");
    b.rhio.allow_event("bucket-missing");
    start(&mut a, &mut b).await;
    let keys = ["one", "two", "folder/three"];
    for key in keys {
        put(&a, "out", key, key).await;
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    let inbox = b.folder().join("inbox");
    let replace = || {
        std::fs::remove_dir_all(&inbox).expect("it goes");
        std::fs::create_dir(&inbox).expect("it is made again");
    };
    replace();
    for key in keys {
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    // Again, while rhio is down.
    b.rhio.kill();
    replace();
    b.start().await;
    for key in keys {
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    finish(a, b).await;
}
