//! Where the gateway's content comes from: the author, a replica or the cache.

use common::buckets::{Kind, cluster, content, put};
use common::{SOON, counted, expect_departures};
use testkit::gateway::Method;
use testkit::{Cluster, eventually};

use super::fixture::{Lake, assert_body, assert_error, send};
use crate::datasets::reads::damage;

const SIZE: usize = 256 << 10;
const FOOTER: usize = 64 << 10;
const FOOTER_RANGE: (&str, &str) = ("range", "bytes=-65536");

async fn add_replica(lake: &mut Lake) -> Cluster {
    let mut replica = cluster("replica", Kind::Folder).await;
    testkit::link(&mut replica, &mut lake.author);
    testkit::link(&mut replica, &mut lake.light);
    expect_departures(&mut replica);
    replica.create_bucket("inbox").await;
    replica.subscribe_bucket("out", "inbox", &lake.author);
    replica
}

/// Reads an object that must not arrive whole, and returns the content that precedes the failure.
async fn read_until_failure(lake: &Lake, key: &str) -> Vec<u8> {
    let mut received = Vec::new();
    // An abort can overtake the response's headers.
    let error = match send(Method::Get, &lake.gateway.presign_get("lake", key), &[]).await {
        Err(error) => error,
        Ok(response) if response.status().is_server_error() => return received,
        Ok(mut response) => loop {
            match response.chunk().await {
                Ok(Some(chunk)) => received.extend_from_slice(&chunk),
                Ok(None) => panic!("got a complete response with status {}", response.status()),
                Err(error) => break error,
            }
        },
    };
    assert!(!error.is_timeout() && !error.is_connect(), "{error}");
    received
}

#[tokio::test]
async fn a_missing_catalog_is_unavailable_and_a_replica_serves_only_verified_content() {
    let mut lake = Lake::new(Kind::Folder).await;
    let mut replica = add_replica(&mut lake).await;
    let (intact, damaged) = (content(1, SIZE), content(2, SIZE));
    put(&lake.author, "out", "intact", intact.clone()).await;
    put(&lake.author, "out", "damaged", damaged.clone()).await;

    // An empty listing or a 404 would make a query miss files.
    lake.light.start().await;
    for path in ["lake", "lake/intact"] {
        assert_error(lake.request(Method::Get, path, &[]).await, 503, "ServiceUnavailable").await;
    }

    common::start(&mut lake.author, &mut replica).await;
    lake.wait_for_catalog().await;
    eventually!(SOON, "the replica to hold both objects and a forwarding grant", {
        let catalog = replica.rhio.get("/api/v1/catalog").await.json();
        let subscriptions = replica.rhio.get("/api/v1/subscriptions").await.json();
        (0..2_usize).all(|index| catalog["objects"][index]["local"] == true)
            && subscriptions[0]["forwardable_until"].is_string()
    });
    lake.author.rhio.terminate().await;
    lake.wait_for_catalog().await;
    let response = eventually!(SOON, "a read from the replica", lake.get("intact", &[]).await.error_for_status());
    assert_body(response, 200, &intact).await;

    // The replica reports the damage, and then that it cannot repair it.
    common::expect_restarts(&mut replica);
    replica.rhio.allow_events([
        "object_hash_mismatch",
        "object_rehash_failed",
        "object-changing",
        "object-content-failed",
        "object-key-taken",
        "object-not-kept",
        "object-unread",
    ]);
    damage(&replica, "inbox/damaged", 150_000, &damaged);
    assert!(damaged.starts_with(&read_until_failure(&lake, "damaged").await));
    lake.finish().await;
}

#[tokio::test]
async fn a_read_of_an_overwritten_key_waits_for_the_new_version() {
    let mut lake = Lake::new(Kind::Folder).await;
    // Only a failed read makes the author notice the overwrite.
    lake.author.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().poll_interval = "1h".into());
    // The author would serve a smaller object from memory for a few seconds.
    put(&lake.author, "out", "key", vec![0_u8; 25 << 20]).await;
    lake.start().await;
    put(&lake.author, "out", "key", "newer").await;
    assert_body(lake.get("key", &[]).await, 200, b"newer").await;
    lake.finish().await;
}

async fn wait_for_bytes(node: &Cluster, metric: &str, minimum: usize) {
    eventually!(SOON, format!("{metric} to reach {minimum}"), counted(node, metric).await >= minimum as f64);
}

#[tokio::test]
async fn the_cache_serves_repeats_and_sibling_footers_until_a_change_or_a_revocation() {
    let mut lake = Lake::new(Kind::Folder).await;
    let (first, second) = ("t/day=1/0.parquet", "t/day=2/0.parquet");
    let footer = |seed| content(seed, SIZE).split_off(SIZE - FOOTER);
    put(&lake.author, "out", first, content(1, SIZE)).await;
    put(&lake.author, "out", second, content(2, SIZE)).await;
    lake.start().await;

    assert_body(lake.get(first, &[FOOTER_RANGE]).await, 206, &footer(1)).await;
    wait_for_bytes(&lake.light, "rhio_s3_gateway_cache_bytes", 2 * FOOTER).await;
    wait_for_bytes(&lake.light, "rhio_transfer_bytes_total", 2 * FOOTER).await;
    assert_body(lake.get(first, &[FOOTER_RANGE]).await, 206, &footer(1)).await;
    assert_body(lake.get(second, &[FOOTER_RANGE]).await, 206, &footer(2)).await;
    wait_for_bytes(&lake.light, "rhio_s3_gateway_cache_hit_bytes_total", 2 * FOOTER).await;
    assert_eq!(counted(&lake.light, "rhio_transfer_bytes_total").await as usize, 2 * FOOTER);

    put(&lake.author, "out", second, content(3, SIZE)).await;
    eventually!(SOON, "the new version", lake.get(second, &[FOOTER_RANGE]).await.bytes().await.unwrap() == footer(3));

    lake.author.rhio.allow_event("bucket_subscription_denied");
    lake.light.rhio.allow_event("not-published-for-us");
    let other = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().to_hex();
    lake.author.rhio.rewrite_config(|config| config.publish_buckets[0].allow = Some(vec![other]));
    lake.author.rhio.reload();
    let refusal = eventually!(SOON, "a refusal of cached content", {
        let response = lake.get(first, &[FOOTER_RANGE]).await;
        if response.status() == 403 { Ok(response) } else { Err(response.status()) }
    });
    assert_error(refusal, 403, "AccessDenied").await;
    let object = format!("lake/{first}");
    for (method, path) in [(Method::Get, "lake"), (Method::Head, object.as_str()), (Method::Get, "lake/missing")] {
        eventually!(SOON, format!("a refusal of {path}"), lake.request(method, path, &[]).await.status() == 403);
    }

    // Neither the author's absence nor a restart ends the refusal.
    lake.author.rhio.terminate().await;
    eventually!(SOON, "the author to be unreachable", {
        let status = lake.light.rhio.get("/api/v1/subscriptions").await.json().to_string();
        if status.contains("peer-not-connected") { Ok(()) } else { Err(status) }
    });
    assert_error(lake.get(first, &[FOOTER_RANGE]).await, 403, "AccessDenied").await;
    lake.light.rhio.terminate().await;
    lake.light.start().await;
    assert_error(lake.request(Method::Get, "lake", &[]).await, 403, "AccessDenied").await;

    lake.author.rhio.rewrite_config(|config| config.publish_buckets[0].allow = None);
    lake.author.start().await;
    lake.wait_for_catalog().await;
    assert_body(lake.get(first, &[FOOTER_RANGE]).await, 206, &footer(1)).await;
    lake.finish().await;
}
