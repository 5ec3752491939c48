//! A collection, votes, receipts, pins, a pause and a joined peer across a change of version. 0.3 introduced them.

use std::path::Path;

use rhio_core::receipts::format::{Receipt, ReceiptScope};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::buckets::Site;
use super::store;
use crate::buckets::{put, wait_for_keys};
use crate::{SOON, finish, publish, records, texts, wait_for_records};

/// The `api.token` of both nodes.
pub const TOKEN: &str = "fixture-0123456789";
/// The entity whose visits are counted.
pub const ENTITY: &str = "/api/v1/collections/users/entities/ann";
const VOTES: &str = "/api/v1/votes/0707070707070707070707070707070707070707070707070707070707070707";

/// The author knows the subscriber only as a joined peer.
async fn sites(binary: Option<&Path>) -> (Site, Site) {
    let (a, b) = store::pair(binary).await;
    let (mut a, mut b) = tokio::join!(Site::new(a, "out"), Site::new(b, "inbox"));
    let (author, subscriber) = (a.cluster.rhio.public_key(), b.cluster.rhio.public_key());
    for (site, members) in [(&mut a, json!([author, "subscriber"])), (&mut b, json!([author, subscriber]))] {
        let collections = json!([{"name": "users", "members": members, "resolve": {"visits": "sum"}}]);
        site.cluster.rhio.config.extra =
            format!("api: {{ token: {TOKEN} }}\ncollections: {collections}\nvalidation: {{ voters: {members} }}\n");
    }
    a.cluster.rhio.config.nodes.clear();
    a.cluster.publish("s.>", "S");
    a.cluster.publish_bucket("out");
    let subscribe = json!({
        "nats_subjects": [{"name": "feed", "public_key": author, "subject": "s.>", "stream": "S"}],
        "s3_buckets": [{"public_key": author, "remote_bucket": "out", "local_bucket": "inbox", "fetch": "on_demand"}],
    });
    b.cluster.rhio.config.extra += &format!("subscribe: {subscribe}\n");
    (a, b)
}

pub(super) async fn wait_for(cluster: &Cluster, path: &str, condition: impl Fn(&Value) -> bool) {
    eventually!(SOON, format!("{path} at {}", cluster.rhio.name()), {
        let response = cluster.rhio.request("GET", path, Some(TOKEN), "").await;
        if response.status == 200 && condition(&response.json()) { Ok(()) } else { Err(response.body) }
    });
}

/// Writes once the collections are open.
pub(super) async fn write(cluster: &Cluster, method: &str, path: &str, body: Value) {
    wait_for(cluster, "/api/v1/status", |status| {
        let is_open = |one: &Value| one["state"] != "starting" && one["state"] != "rebuilding";
        status["collections"].as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_open))
    })
    .await;
    let response = cluster.rhio.request(method, path, Some(TOKEN), &body.to_string()).await;
    assert!(response.status < 300, "{method} {path}: {}", response.body);
}

/// Adds 1 to the sum `visits` of an entity in the collection `users`.
pub async fn count_visit(cluster: &Cluster) {
    write(cluster, "PATCH", ENTITY, json!({"add": {"visits": 1}})).await;
}

/// Waits until that sum has this value.
pub async fn wait_for_visits(cluster: &Cluster, visits: u64) {
    wait_for(cluster, ENTITY, |entity| entity["properties"]["visits"] == visits).await;
}

async fn wait_for_verdict(cluster: &Cluster) {
    wait_for(cluster, VOTES, |votes| votes["verdict"] == "valid" && votes["votes"][1].is_object()).await;
}

async fn wait_for_receipt(author: &Cluster) {
    let is_synced = |of: &Value| of["stream"] == "S" && of["node"] == "subscriber" && of["synced"] == true;
    wait_for(author, "/api/v1/receipts", |all| all.as_array().is_some_and(|all| all.iter().any(is_synced))).await;
}

/// The first half, with a released `binary`.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut author, mut subscriber) = sites(Some(binary)).await;
    let (a, b) = (&mut author.cluster, &mut subscriber.cluster);
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    a.rhio.allow_event("peer-not-joined");
    a.start().await;
    join(a, b).await;
    b.start().await;

    publish(a, "s.x", &[], "before").await;
    tokio::join!(put(a, "out", "pinned/before", "x"), put(a, "out", "other", "x"));
    for cluster in [&*a, &*b] {
        count_visit(cluster).await;
        write(cluster, "PUT", VOTES, json!({"verdict": "valid"})).await;
    }
    b.rhio.cli_ok(&["pin", &format!("{}/out/pinned/", a.rhio.public_key())]).await;
    wait_for_keys(b, "inbox", &["pinned/before"]).await;
    tokio::join!(wait_for_visits(a, 2), wait_for_visits(b, 2), wait_for_verdict(a), wait_for_verdict(b));
    wait_for_receipt(a).await;
    eventually!(SOON, "the receipt to be stored", {
        let receipts = records(a, "RHIO").await.into_iter().filter(|record| record.subject.contains(".receipt."));
        let mut receipts = receipts.filter_map(|record| Receipt::decode(record.payload).ok());
        receipts.any(|of| {
            matches!(&of.claim().scope, ReceiptScope::Messages(filter) if filter.as_str() == "s.>")
                && of.numbers().contains(1)
        })
    });
    b.rhio.cli_ok(&["pause", "feed"]).await;
    b.rhio.terminate().await;
    // A delta that is not replicated yet.
    count_visit(a).await;
    a.rhio.terminate().await;
    for site in [&mut author, &mut subscriber] {
        site.save(&fixture.join("features")).await;
    }
}

/// Joins with the subscriber's key and a NATS server of its own, so that the fixture has no address of this run.
async fn join(author: &Cluster, subscriber: &Cluster) {
    let nats = testkit::NatsServer::start(testkit::NatsOptions::new()).await;
    let bare = subscriber
        .rhio
        .replica("joiner")
        .nats(&nats)
        .configure(|config| (config.nodes, config.extra) = Default::default());
    let mut joiner = bare.build();
    joiner.allow_events(["config_empty", "peer_rejected_this_node"]);
    joiner.start().await;
    let token = author.rhio.cli_ok(&["invite", "--name", "subscriber", "--endpoint", &author.rhio.endpoint()]).await;
    joiner.cli_ok(&["join", token.trim(), "--name", "author"]).await;
    joiner.terminate().await;
}

/// The second half, with the current version.
pub async fn resume(fixture: &Path) {
    let (mut author, mut subscriber) = sites(None).await;
    let folder = fixture.join("features");
    tokio::join!(author.restore(&folder), subscriber.restore(&folder));
    let (a, b) = (&mut author.cluster, &mut subscriber.cluster);
    // Each node alone, so that nothing comes from the other.
    b.start().await;
    tokio::join!(wait_for_visits(b, 2), wait_for_verdict(b));
    b.rhio.terminate().await;
    a.rhio.allow_event("log_restarted_unconfirmed");
    a.start().await;
    tokio::join!(wait_for_visits(a, 3), wait_for_verdict(a), wait_for_receipt(a));

    publish(a, "s.x", &[], "after").await;
    put(a, "out", "pinned/after", "x").await;
    b.start().await;
    count_visit(b).await;
    tokio::join!(wait_for_visits(a, 4), wait_for_visits(b, 4));
    wait_for_keys(b, "inbox", &["pinned/after", "pinned/before"]).await;
    let is_paused = |of: &Value| of["stream"] == "S" && of["state"] == "paused";
    wait_for(b, "/api/v1/subscriptions", |all| all.as_array().is_some_and(|all| all.iter().any(is_paused))).await;
    assert_eq!(texts(&records(b, "S").await), ["before"]);
    b.rhio.cli_ok(&["resume", "feed"]).await;
    assert_eq!(texts(&wait_for_records(b, "S", 2).await), ["before", "after"]);
    wait_for_receipt(a).await;
    finish(author.cluster, subscriber.cluster).await;
}
