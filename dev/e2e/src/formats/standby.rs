//! An exclusive queue, a followed consumer, erasures and a backup across a change of version. 0.4 introduced them.

use std::path::Path;

use futures_util::StreamExt;
use serde_json::json;
use testkit::{Cluster, eventually};

use super::buckets::Site;
use super::features::{TOKEN, wait_for, write};
use super::store;
use super::streams::Worker;
use crate::buckets::{get, keys, put, wait_for_object};
use crate::failover::{app, runbook};
use crate::{SOON, admin, finish, publish, records, start, texts};

const USERS: &str = "/api/v1/collections/users";

async fn sites(binary: Option<&Path>) -> (Site, Site) {
    let (a, b) = store::pair(binary).await;
    let (mut a, mut b) = tokio::join!(Site::new(a, "out"), Site::new(b, "inbox"));
    let author = a.cluster.rhio.public_key();
    let collections = json!([{"name": "users", "members": [author, b.cluster.rhio.public_key()]}]);
    let publish = json!({
        "nats_subjects": [{"subject": "s.>", "stream": "S", "consumers": ["billing"]}, {"subject": "jobs", "stream": "JOBS"}],
        "s3_buckets": ["out"],
    });
    let subscribe = json!({
        "nats_subjects": [
            {"name": "orders", "public_key": author, "subject": "s.>", "stream": "S", "create": true, "consumers": ["billing"]},
            {"public_key": author, "subject": "jobs", "stream": "JOBS", "exclusive": true},
        ],
        "s3_buckets": [{"public_key": author, "remote_bucket": "out", "local_bucket": "inbox", "backup_prefix": ".old/"}],
    });
    let shared = format!("api: {{ token: {TOKEN} }}\ncollections: {collections}\n");
    a.cluster.rhio.config.extra = format!("{shared}publish: {publish}\n");
    b.cluster.rhio.config.extra = format!("{shared}subscribe: {subscribe}\n");
    (a, b)
}

/// Acknowledges the next messages of the consumer `billing`, which must be these.
pub async fn consume(site: &Cluster, expected: &[&str]) {
    let consumer = app::declare(site).await;
    let mut batch = consumer.batch().max_messages(expected.len()).expires(SOON).messages().await.expect("a request");
    for text in expected {
        let message = batch.next().await.expect("a message").expect("it is delivered");
        assert_eq!(message.payload, text.as_bytes());
        message.double_ack().await.expect("the server confirms");
    }
}

async fn wait_until_drained(author: &Cluster) {
    eventually!(SOON, "the source queue to be empty", author.stream_len("JOBS").await == 0);
}

fn email(id: &str) -> String {
    format!("{id}@example.org")
}

async fn erase(site: &Cluster, id: &str) {
    let response = site.rhio.request("DELETE", &format!("{USERS}/entities/{id}?erase=true"), Some(TOKEN), "").await;
    assert_eq!(response.status, 200, "{}", response.body);
}

async fn wait_for_entity(site: &Cluster, id: &str) {
    wait_for(site, &format!("{USERS}/entities/{id}"), |entity| entity["properties"]["email"] == email(id)).await;
}

/// Waits until this site has every member's confirmation, and asserts that its streams no longer hold the value.
async fn assert_erased(site: &Cluster, id: &str) {
    wait_for(site, &format!("{USERS}/erasures/{id}"), |erasure| erasure["pending"] == json!([])).await;
    assert_eq!(site.rhio.request("GET", &format!("{USERS}/entities/{id}"), Some(TOKEN), "").await.status, 404);
    for stream in ["RHIO_DELTAS_users", "RHIO_INDEX_users", "KV_rhio_users"] {
        let stored = texts(&records(site, stream).await).concat();
        assert!(stored.contains(&email("kept")) && !stored.contains(&email(id)), "{stream}: {stored}");
    }
}

/// The first half, with a released `binary`. It leaves a finished job without a checkpoint, and an erasure that the subscriber
/// has not received.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut author, mut subscriber) = sites(Some(binary)).await;
    let a = &mut author.cluster;
    let b = &mut subscriber.cluster;
    a.create_stream("S", &["s.>"]).await;
    for site in [&*a, &*b] {
        site.create_stream_with("JOBS", &["jobs"], json!({"retention": "workqueue"})).await;
    }
    admin::send(a, 1..5).await;
    consume(a, &["1", "2"]).await;
    start(a, b).await;
    admin::holds(b, 1..5).await;
    runbook::wait_for_role(&b.rhio, "following", Some(3)).await;

    for version in ["first", "second"] {
        put(a, "out", "plan", version).await;
        wait_for_object(b, "inbox", "plan", version.as_bytes()).await;
    }
    for id in ["kept", "confirmed", "pending"] {
        write(a, "PUT", &format!("{USERS}/entities/{id}"), json!({"properties": {"email": email(id)}})).await;
        wait_for_entity(b, id).await;
    }
    erase(a, "confirmed").await;
    tokio::join!(assert_erased(a, "confirmed"), assert_erased(b, "confirmed"));

    let worker = Worker::start(b, "JOBS").await;
    publish(a, "jobs", &[], "checkpointed").await;
    worker.until(b"checkpointed").await;
    wait_until_drained(a).await;
    b.rhio.terminate().await;
    publish(a, "jobs", &[], "not checkpointed").await;
    b.rhio.set_env("RHIO_FAILPOINTS", "records-acknowledged:1");
    b.rhio.spawn().expect("it starts");
    b.rhio.wait_exit(SOON).await.expect("it dies");
    assert_eq!(texts(&worker.until(b"not checkpointed").await), ["checkpointed", "not checkpointed"]);
    drop(worker);
    assert_eq!(a.stream_len("JOBS").await, 1);

    erase(a, "pending").await;
    a.rhio.terminate().await;
    for site in [&mut author, &mut subscriber] {
        site.save(&fixture.join("standby")).await;
    }
}

/// The second half, with the current version.
pub async fn resume(fixture: &Path) {
    let (mut author, mut subscriber) = sites(None).await;
    let folder = fixture.join("standby");
    tokio::join!(author.restore(&folder), subscriber.restore(&folder));
    let a = &mut author.cluster;
    let b = &mut subscriber.cluster;
    // Alone, so that nothing comes from the author.
    b.start().await;
    runbook::wait_for_role(&b.rhio, "following", Some(3)).await;
    tokio::join!(assert_erased(b, "confirmed"), wait_for_entity(b, "pending"));

    let worker = Worker::start(b, "JOBS").await;
    publish(a, "jobs", &[], "new").await;
    put(a, "out", "plan", "third").await;
    admin::send(a, 5..6).await;
    consume(a, &["3"]).await;
    a.rhio.allow_event("log_restarted_unconfirmed");
    a.start().await;
    assert_eq!(texts(&worker.until(b"new").await), ["new"]);
    wait_until_drained(a).await;

    for site in [&*a, &*b] {
        tokio::join!(assert_erased(site, "confirmed"), assert_erased(site, "pending"), wait_for_entity(site, "kept"));
    }

    // A backup that rhio took for an application's object would have kept its name.
    wait_for_object(b, "inbox", "plan", b"third").await;
    let oldest = format!(".old/plan.~{}~", &blake3::hash(b"first").to_hex()[..16]);
    let mut stored = keys(b, "inbox").await;
    stored.retain(|key| !key.starts_with(".old/.journal/"));
    assert_eq!(stored, [".old/plan", &oldest, "plan"]);
    assert_eq!(get(b, "inbox", ".old/plan").await.as_deref(), Some(&b"second"[..]));
    assert_eq!(get(b, "inbox", &oldest).await.as_deref(), Some(&b"first"[..]));

    admin::holds(b, 1..6).await;
    runbook::wait_for_role(&b.rhio, "following", Some(4)).await;
    runbook::job(&b.rhio, "promote orders").await;
    consume(b, &["4", "5"]).await;
    finish(author.cluster, subscriber.cluster).await;
}
