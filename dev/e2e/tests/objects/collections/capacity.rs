//! A collection whose stream, account or server is out of storage.

use common::SOON;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually};

use crate::collections::sites::{Site, finish, sharing, sites};

const FULL: &str = "collection-full";

async fn put(site: &Site, n: usize) -> u16 {
    let body = json!({"properties": {"text": "x".repeat(4000)}});
    site.send("PUT", &format!("/collections/c/entities/{n:03}"), body).await.status
}

/// Writes until it is refused, and returns the number of entities.
async fn fill(site: &mut Site) -> usize {
    site.rhio.allow_event("collection_full");
    for n in 0..1000 {
        match put(site, n).await {
            201 => {}
            503 => return n,
            other => panic!("status {other}"),
        }
    }
    panic!("no write was refused");
}

async fn assert_readable(site: &Site, count: usize) {
    let ids: Vec<_> = (0..count).map(|n| format!("{n:03}")).collect();
    assert_eq!(site.get("/collections/c/ids?limit=1000").await["ids"], json!(ids));
    let last = ids.last().unwrap();
    site.get(&format!("/collections/c/entities/{last}")).await;
    site.get(&format!("/collections/c/entities/{last}?author=a")).await;
    assert_eq!(site.get("/collections/c/deltas/count").await["count"], count);
}

async fn assert_degraded(site: &Site, cause: &str) {
    let health = &site.status().await["health"];
    let is_full = |problem: &Value| problem["code"] == FULL && problem["problem"].as_str().unwrap().contains(cause);
    assert!(health["status"] == "Degraded" && health["problems"].as_array().unwrap().iter().any(is_full), "{health}");
}

/// Health recovers without a client's write, and the KV bucket catches up.
async fn assert_recovers(site: &Site, count: usize) {
    let status = site.wait_for("/status", |status| status["health"]["status"] == "Running").await;
    assert_eq!(status["collections"][0]["rebuilds"], 0);
    assert_eq!(put(site, count).await, 201);
    assert_readable(site, count + 1).await;
    eventually!(SOON, "every key", site.stream_len("KV_rhio_c").await == count as u64 + 1);
}

#[tokio::test]
async fn a_full_delta_stream_degrades_health_until_its_limit_is_raised() {
    let [mut a] = sharing(["a"], json!({"name": "c"})).await;
    common::update_stream(&a, "RHIO_DELTAS_c", json!({"max_bytes": 30_000})).await;
    let count = fill(&mut a).await;
    assert_degraded(&a, "RHIO_DELTAS_c").await;
    assert_readable(&a, count).await;
    common::update_stream(&a, "RHIO_DELTAS_c", json!({"max_bytes": -1})).await;
    assert_recovers(&a, count).await;

    common::update_stream(&a, "RHIO_DELTAS_c", json!({"max_msgs": count + 1})).await;
    a.wait_for("/status", |status| status["collections"][0]["code"] == FULL).await;
    finish([a]).await;
}

async fn survives_full_storage(options: NatsOptions, cause: &str) {
    let [mut a] = sites(["a"]).await;
    a.cluster = Cluster::with("a", options, |rhio| rhio).await;
    a.create_stream("BALLAST", &["ballast"]).await;
    let context = async_nats::jetstream::new(a.client().await);
    context.publish("ballast", vec![0; 800_000].into()).await.unwrap().await.unwrap();
    a.configure(json!({"collections": [{"name": "c"}]}));
    a.start().await;
    let count = fill(&mut a).await;
    assert_readable(&a, count).await;
    assert_degraded(&a, cause).await;

    a.rhio.kill();
    a.start().await;
    assert_readable(&a, count).await;
    assert_eq!(put(&a, count).await, 503);
    assert_degraded(&a, cause).await;
    common::delete_stream(&a, "BALLAST").await;
    assert_recovers(&a, count).await;
    finish([a]).await;
}

#[tokio::test]
async fn reads_work_in_a_full_account() {
    let account =
        "no_auth_user: app\naccounts { A { jetstream: { max_file: 1000000 }, users: [{ user: app, password: app }] } }";
    survives_full_storage(NatsOptions::new().config(account), "account").await;
}

#[tokio::test]
async fn reads_work_on_a_full_server() {
    survives_full_storage(NatsOptions::new().jetstream("  max_file_store: 1000000"), "insufficient").await;
}
