//! Replicas forward an author's objects: three clusters, one of which knows only the replica's address.

use std::time::Duration;

use common::buckets::{
    Kind, cluster, content, delete, get, keys, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::{SOON, waits_with};
use testkit::{Cluster, LogEvent, eventually};

use common::by_key;

/// `a` publishes bucket `out`; `b` and `c` replicate it into `inbox`. `a` and `c` know each other's keys, but their
/// only path is through `b`.
pub async fn chain(kind: Kind, deletes: Option<&str>) -> [Cluster; 3] {
    let (mut a, mut b, mut c) = tokio::join!(cluster("a", kind), cluster("b", kind), cluster("c", kind));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    testkit::link(&mut a, &mut b);
    testkit::link(&mut b, &mut c);
    let (of_a, of_c) = (by_key(&a), by_key(&c));
    a.rhio.rewrite_config(|config| config.nodes.push(of_c));
    c.rhio.rewrite_config(|config| config.nodes.push(of_a));
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, deletes);
    c.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    for reader in [&mut b, &mut c] {
        common::expect_departures(reader);
    }
    [a, b, c]
}

async fn finish([a, b, c]: [Cluster; 3]) {
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

async fn subscription(cluster: &Cluster) -> serde_json::Value {
    cluster.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

/// Waits until this subscriber has a forwarding grant.
async fn wait_for_grant(reader: &Cluster) {
    eventually!(SOON, "a grant", subscription(reader).await["forwardable_until"].is_string());
}

/// Waits until a subscriber reports that it has caught up.
async fn wait_for_all(reader: &Cluster) {
    wait_for_grant(reader).await;
    eventually!(SOON, "everything to be there", subscription(reader).await["lag"]["objects"] == 0);
}

async fn author_gone_for_good(kind: Kind, deletes: &str) {
    let [mut a, mut b, mut c] = chain(kind, Some(deletes)).await;
    let objects = [("empty", 0), ("small", 100), ("tree", 200_000), ("parts", (33 << 20) + 5)];
    for (number, (key, len)) in objects.into_iter().enumerate() {
        put(&a, "out", key, content(number as u64, len)).await;
    }
    put(&a, "out", "deleted", "by the author").await;
    common::start(&mut a, &mut b).await;
    // The large object comes first. Without a checkpoint at the kill, it is unavailable until it is checked again.
    wait_for_keys(&b, "inbox", &["deleted", "empty", "parts", "small", "tree"]).await;
    wait_for_all(&b).await;
    wait_for_object(&b, "inbox", "deleted", b"by the author").await;
    delete(&a, "out", "deleted").await;
    sync(&a, &b, "deletes").await;
    if deletes == "follow" {
        wait_until_gone(&b, "inbox", "deleted").await;
    }
    wait_for_all(&b).await;
    a.rhio.kill();
    // The replica's inventory and grant survive a restart.
    b.rhio.kill();
    b.start().await;
    c.start().await;
    for (number, (key, len)) in objects.into_iter().enumerate() {
        wait_for_object(&c, "inbox", key, &content(number as u64, len)).await;
    }
    // A deleted object is not forwarded, even by a replica that kept it.
    wait_for_keys(&c, "inbox", &["empty", "parts", "small", "sync-deletes-1", "sync-deletes-2", "tree"]).await;
    assert_eq!(get(&b, "inbox", "deleted").await.is_some(), deletes == "keep");
    assert_eq!(subscription(&c).await["provider"], b.rhio.public_key());
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_replica_serves_objects_after_the_author_is_gone() {
    author_gone_for_good(Kind::Folder, "follow").await;
}

#[tokio::test]
async fn a_replica_on_s3_does_not_forward_deleted_objects_that_it_keeps() {
    author_gone_for_good(Kind::S3, "keep").await;
}

#[tokio::test]
async fn new_objects_and_deletes_pass_through_a_replica() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    put(&a, "out", "one", "1").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_object(&c, "inbox", "one", b"1").await;
    put(&a, "out", "one", "another").await;
    put(&a, "out", "two", "2").await;
    wait_for_object(&c, "inbox", "one", b"another").await;
    wait_for_object(&c, "inbox", "two", b"2").await;
    delete(&a, "out", "one").await;
    wait_until_gone(&c, "inbox", "one").await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn an_object_modified_at_a_replica_is_not_forwarded() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    c.rhio.allow_text("failed to replicate '");
    let (changed, fine) = (content(1, 50_000), content(2, 50_000));
    put(&a, "out", "changed", changed.clone()).await;
    put(&a, "out", "fine", fine.clone()).await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "changed", &changed).await;
    wait_for_object(&b, "inbox", "fine", &fine).await;
    wait_for_all(&b).await;
    a.rhio.kill();
    put(&b, "inbox", "changed", content(3, 50_000)).await;
    c.start().await;
    wait_for_object(&c, "inbox", "fine", &fine).await;
    eventually!(SOON, "it to be missed", {
        let obstacle = subscription(&c).await["obstacles"][0].clone();
        if obstacle["code"] == "held-by-nobody" { Ok(()) } else { Err(obstacle) }
    });
    assert_eq!(keys(&c, "inbox").await, ["fine"]);
    // The author has the object but is reachable only through the replica, so it arrives once the replica has it again.
    a.start().await;
    std::fs::remove_file(b.folder().join("inbox/changed")).expect("it can be deleted");
    put(&a, "out", "changed", content(4, 50_000)).await;
    wait_for_object(&c, "inbox", "changed", &content(4, 50_000)).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_revoked_node_gets_nothing_from_a_replica() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    c.rhio.allow_text("access denied");
    // The replica's refusal, if another request arrives before it closes the connection.
    c.rhio.allow_event("peer-unavailable");
    put(&a, "out", "before", "1").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_object(&c, "inbox", "before", b"1").await;
    let only_b = Some(vec![b.rhio.public_key()]);
    a.rhio.rewrite_config(|config| config.publish_buckets[0].allow = only_b);
    a.rhio.reload();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    // The revocation takes a moment to reach the replica.
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    put(&a, "out", "after", "2").await;
    wait_for_object(&b, "inbox", "after", b"2").await;
    assert_eq!(keys(&c, "inbox").await, ["before"]);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn objects_are_not_forwarded_if_the_author_forbids_it() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    a.rhio.rewrite_config(|config| config.extra = "forwarding: { valid_for: 0 }".into());
    put(&a, "out", "k", "v").await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"v").await;
    c.start().await;
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    assert!(keys(&c, "inbox").await.is_empty());
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_replica_killed_mid_object_resumes() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    let large = content(1, 64 << 20);
    put(&a, "out", "large", large.clone()).await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_for_all(&b).await;
    a.rhio.kill();
    b.rhio.kill();
    // Slow enough to be killed midway, after the first four parts.
    b.rhio.rewrite_config(|config| config.extra = "network: { max_rate: \"80Mbit/s\" }".to_owned());
    b.start().await;
    c.start().await;
    let done = || async { c.rhio.get("/api/v1/transfers").await.json()[0]["done"].as_u64().unwrap_or_default() };
    eventually!(SOON, "some parts", done().await > 40 << 20);
    b.rhio.kill();
    b.start().await;
    wait_for_object(&c, "inbox", "large", &large).await;
    let line = c.rhio.wait_for_event("upload_completed", Duration::from_secs(5)).await;
    let fetched = line.field("fetched").and_then(|field| field.as_u64()).expect("a number");
    assert!(fetched < large.len() as u64, "parts that were here came again: {fetched}");
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_replica_that_dies_after_forwarding_a_catalog_forwards_the_rest_later() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    for number in 0..20 {
        put(&a, "out", &format!("object-{number}"), content(number, 1_000)).await;
    }
    common::start(&mut a, &mut b).await;
    wait_for_all(&b).await;
    a.rhio.kill();
    b.rhio.terminate().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "catalog-forwarded:1");
    b.rhio.spawn().expect("it starts");
    c.start().await;
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    for number in 0..20 {
        wait_for_object(&c, "inbox", &format!("object-{number}"), &content(number, 1_000)).await;
    }
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_revoked_replica_stops_serving_other_revoked_nodes() {
    let [mut a, mut b, mut c] = chain(Kind::Folder, None).await;
    a.rhio.allow_event("bucket_subscription_denied");
    for reader in [&mut b, &mut c] {
        reader.rhio.allow_events([
            LogEvent::containing("access denied"),
            LogEvent::containing("request rejected by the peer"),
            LogEvent::containing("is not published for"),
        ]);
    }
    put(&a, "out", "before", "1").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_object(&c, "inbox", "before", b"1").await;
    let serves = || async { subscription(&b).await["readers"].as_array().is_some_and(|readers| !readers.is_empty()) };
    eventually!(SOON, "the replica to serve the other one", serves().await);
    let somebody = testkit::Rhio::builder("somebody else").build().public_key();
    a.rhio.rewrite_config(|config| config.publish_buckets[0].allow = Some(vec![somebody]));
    a.rhio.reload();
    eventually!(SOON, "the replica to end that", !serves().await);
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    finish([a, b, c]).await;
}
