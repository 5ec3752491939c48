//! Stream patterns: their permissions, what `rhio check` reports, and the removal of deleted streams' state.

use std::collections::BTreeSet;

use common::admin::api;
use common::entries::{configure, documented_permissions, finding, findings, wait_for_match, wait_for_pattern};
use common::{SOON, delete_stream, finish, publish, start, texts, update_stream, wait_for_commits, wait_for_records};
use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually};

/// Gives rhio the documented user, and one of the documented additions for patterns.
async fn restrict(cluster: &mut Cluster, addition: Option<usize>) {
    let added = addition.map_or("", |position| documented_permissions("### Patterns", position));
    let user = documented_permissions("## NATS", 0).replace("<key>", &cluster.rhio.public_key()).replace('…', "rhio");
    let user = user.replacen("allow: [", &format!("allow: [{added}"), 1);
    let users = format!("no_auth_user: app\nauthorization {{ users: [\n{{ user: app, password: app }}\n{user}] }}");
    cluster.nats.configure(|_| NatsOptions::new().config(&users));
    cluster.nats.restart().await;
    cluster
        .rhio
        .rewrite_config(|config| config.nats_lines = "  credentials: { username: rhio, password: rhio }".into());
}

/// `b` copies every stream of `a`.
async fn pair() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    configure(&mut a, &[&b], &json!({ "publish": { "streams": [{ "match": "*" }] } }));
    configure(&mut b, &[&a], &json!({ "subscribe": { "streams": [{ "node": "a", "match": "*" }] } }));
    (a, b)
}

async fn add(cluster: &Cluster, name: &str, text: &'static str) {
    let subject = format!("orders.{name}");
    cluster.create_stream(name, &[&subject]).await;
    publish(cluster, &subject, &[], text).await;
}

async fn holds(cluster: &Cluster, stream: &str, expected: &[&str]) {
    let context = async_nats::jetstream::new(cluster.client().await);
    eventually!(SOON, format!("stream {stream}"), context.get_stream(stream).await.is_ok());
    assert_eq!(texts(&wait_for_records(cluster, stream, expected.len()).await), expected);
}

#[tokio::test]
async fn the_documented_permissions_are_enough() {
    let (mut a, mut b) = pair().await;
    tokio::join!(restrict(&mut a, Some(0)), restrict(&mut b, Some(1)));
    b.rhio.allow_event("stream-does-not-capture");
    add(&a, "eu", "first").await;
    a.create_stream_with("jobs", &["jobs"], json!({ "retention": "workqueue" })).await;
    let config = async_nats::jetstream::kv::Config { bucket: "prices".into(), ..Default::default() };
    let prices = async_nats::jetstream::new(a.client().await).create_key_value(config).await.unwrap();
    prices.put("tea", "3".into()).await.unwrap();
    start(&mut a, &mut b).await;
    holds(&b, "eu", &["first"]).await;
    holds(&b, "KV_prices", &["3"]).await;
    update_stream(&a, "eu", json!({ "subjects": ["orders.eu", "orders.uk"] })).await;
    let (at_a, at_b) = tokio::join!(findings(&a), findings(&b));
    finding(&at_a, "publish_pattern", "ok", "(KV_prices, eu); skips 'jobs'");
    finding(&at_b, "subscribe_pattern", "ok", "(KV_prices, eu)");
    // Subjects are listed rarely, but at every start.
    a.rhio.restart().await;
    publish(&a, "orders.uk", &[], "second").await;
    holds(&b, "eu", &["first", "second"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_denied_listing_is_reported_and_other_entries_continue() {
    let (mut a, mut b) = pair().await;
    let published =
        json!({ "streams": [{ "match": "*" }], "nats_subjects": [{ "subject": "energy.>", "stream": "energy" }] });
    let subscribed = json!({
        "streams": [{ "node": "a", "match": "*" }],
        "nats_subjects": [{ "node": "a*", "subject": "energy.>", "stream": "energy" }],
    });
    configure(&mut a, &[&b], &json!({ "publish": published }));
    configure(&mut b, &[&a], &json!({ "subscribe": subscribed }));
    for cluster in [&mut a, &mut b] {
        restrict(cluster, None).await;
        cluster.create_stream("energy", &["energy.>"]).await;
        cluster.rhio.allow_events(["nats-permission", "nats_server_error"]);
    }
    start(&mut a, &mut b).await;
    for (cluster, section) in [(&a, "publish.streams"), (&b, "subscribe.streams")] {
        wait_for_pattern(cluster, section, |pattern| pattern["code"] == "nats-permission").await;
    }
    publish(&a, "energy.x", &[], "first").await;
    holds(&b, "energy", &["first"]).await;
    let (at_a, at_b) = tokio::join!(findings(&a), findings(&b));
    finding(&at_a, "publish_pattern", "fail", "STREAM.NAMES");
    finding(&at_b, "subscribe_pattern", "fail", "STREAM.NAMES");
    finding(&at_b, "subscribe_pattern", "ok", "1 node (a); stream 'energy'");
    finish(a, b).await;
}

/// The state stream's subjects, except receipts, which expire, and what is written at no fixed time.
async fn state(cluster: &Cluster) -> BTreeSet<String> {
    let info = api(&cluster.client().await, "STREAM.INFO.RHIO", json!({ "subjects_filter": ">" })).await;
    let subjects = info["state"]["subjects"].as_object().into_iter().flatten().map(|(subject, _)| subject.clone());
    subjects.filter(|it| !matches!(it.split('.').nth(2), Some("receipt" | "address" | "lease" | "reserve"))).collect()
}

/// Follows the remedy of `stale_state`, and returns the remaining subjects.
async fn purge(cluster: &mut Cluster, streams: &str) -> BTreeSet<String> {
    cluster.rhio.terminate().await;
    let found = findings(cluster).await;
    let client = cluster.client().await;
    for subject in finding(&found, "stale_state", "ok", &format!("({streams})"))["subjects"].as_array().unwrap() {
        api(&client, "STREAM.PURGE.RHIO", json!({ "filter": subject })).await;
    }
    let remaining = state(cluster).await;
    cluster.start().await;
    remaining
}

#[tokio::test]
async fn the_state_of_deleted_streams_can_be_removed() {
    let (mut a, mut b) = pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events(["not-published-for-us", "stream-missing", "stream-failed", "stream-changed"]);
    }
    add(&a, "kept", "first").await;
    add(&a, "short", "old").await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 2).await;
    delete_stream(&a, "short").await;
    wait_for_match(&b, "subscribe.streams", "short", Some("gone")).await;
    assert!(!findings(&b).await.iter().any(|it| it["check"] == "stale_state"), "its copy exists");
    purge(&mut a, "short").await;

    // The subscriber still has the purged log.
    add(&a, "short", "new").await;
    holds(&b, "short", &["old", "new"]).await;
    for (name, last) in [("short", false), ("kept", true)] {
        delete_stream(&a, name).await;
        wait_for_match(&b, "subscribe.streams", name, Some("gone")).await;
        delete_stream(&b, name).await;
        eventually!(SOON, "the pattern to drop its record", {
            state(&b).await.iter().filter(|it| it.contains(".matched.")).count() == usize::from(!last)
        });
        let remaining = [purge(&mut a, name).await, purge(&mut b, name).await];
        assert_eq!(remaining.iter().all(BTreeSet::is_empty), last, "{remaining:#?}");
        if !last {
            publish(&a, "orders.kept", &[], "second").await;
            holds(&b, "kept", &["first", "second"]).await;
        }
    }
    add(&a, "short", "again").await;
    holds(&b, "short", &["again"]).await;
    finish(a, b).await;
}
