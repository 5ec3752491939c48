//! The destination's server is a leaf node, and streams behind the link capture the same subjects.

use common::{SOON, expect_nats_outage, finish, publish, start, texts, wait_for_commits, wait_for_records, waits_with};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, NatsServer, eventually, link};

use crate::nats::mqtt::{Mqtt, with_mqtt};

/// Messages of the source's history.
const HISTORY: u64 = 500;

fn domain(name: Option<&str>) -> NatsOptions {
    name.map_or_else(NatsOptions::new, |name| NatsOptions::new().domain(name))
}

/// A leaf node of `hub`; `remote` has further settings of the link.
pub fn leaf_of(hub: &NatsServer, name: Option<&str>, remote: &str) -> NatsOptions {
    let url = hub.leaf_url();
    domain(name).config(&format!("leafnodes {{ reconnect: 1, remotes: [ {{ url: \"{url}\"\n{remote} }} ] }}\n"))
}

/// Waits until the leaf node knows all that the hub has subscribed to so far.
pub async fn until_linked(hub: &NatsServer, leaf: &NatsServer) {
    let (at_hub, at_leaf) = (hub.client().await, leaf.client().await);
    let mut pings = at_hub.subscribe("ping").await.unwrap();
    eventually!(SOON, "the leaf node connection", {
        at_leaf.publish("ping", "".into()).await.unwrap();
        tokio::time::timeout(std::time::Duration::from_millis(100), pings.next()).await.is_ok()
    });
}

/// Stream S of `a` has a history, and goes to this stream of `b`.
async fn connect(a: &mut Cluster, b: &mut Cluster, destination: &str) {
    a.create_stream("S", &["s.>"]).await;
    a.publisher(&["s.a", "s.b"]).await.publish(HISTORY).await;
    b.create_stream(destination, &["s.>"]).await;
    link(a, b);
    a.publish("s.>", "S");
    b.subscribe("s.>", destination, a);
}

async fn all_arrives(a: &Cluster, b: &Cluster, destination: &str, count: u64) {
    eventually!(SOON, format!("{count} messages"), b.stream_len(destination).await >= count);
    a.check("S", "s.>", b, destination).await.until_clean(SOON).await.assert_clean();
    assert_eq!(b.stream_len(destination).await, count);
}

/// Waits until `b` has detected a loop `more` more times.
async fn retries(b: &Cluster, more: u64) {
    let met = async || b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["last_error_at"].clone();
    for _ in 0..more {
        let before = met().await;
        eventually!(SOON, "a retry", met().await != before);
    }
    waits_with(b, "replication-loop", "deny_exports").await;
}

/// Copies in the source stream that it takes to find a loop: NATS 2.10 has no message traces.
async fn copies(cluster: &Cluster) -> u64 {
    u64::from(cluster.client().await.server_info().version.starts_with("2.10."))
}

/// A stream of the hub captures what rhio writes at the leaf node. It has `own` messages from elsewhere.
async fn beside_hub_stream(name: &str, settings: Value, own: u64) -> u64 {
    let hub = Cluster::with("hub", domain(Some("hub")).leaf_listener(), |rhio| rhio).await;
    hub.create_stream_with(name, &["s.>"], settings).await;
    hub.publisher(&["s.hub"]).await.publish(own).await;
    let leaf = leaf_of(&hub.nats, Some("leaf"), "");
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", leaf, |rhio| rhio));
    connect(&mut a, &mut b, "S").await;
    until_linked(&hub.nats, &b.nats).await;
    start(&mut a, &mut b).await;
    a.publisher(&["s.c"]).await.publish(HISTORY).await;
    all_arrives(&a, &b, "S", 2 * HISTORY).await;
    wait_for_commits(&b, 2 * HISTORY as u32).await;
    // Any retry would have been logged.
    finish(a, b).await;
    hub.stream_len(name).await
}

#[tokio::test]
async fn acks_of_a_hub_stream_are_ignored() {
    assert_eq!(beside_hub_stream("HUB", json!({}), 0).await, 2 * HISTORY);
}

#[tokio::test]
async fn a_hub_stream_with_the_name_of_source_and_destination_is_neither() {
    assert_eq!(beside_hub_stream("S", json!({}), 100).await, 100 + 2 * HISTORY);
}

#[tokio::test]
async fn refusals_of_a_hub_stream_with_the_destinations_name_are_ignored() {
    assert_eq!(beside_hub_stream("S", json!({"max_msgs": 10, "discard": "new"}), 10).await, 10);
}

/// `b` is a leaf node of `a`, and the link carries its writes back.
async fn looping(hub: Option<&str>, leaf: Option<&str>, destination: &str, named: &str) {
    let mut a = Cluster::with("a", domain(hub).leaf_listener(), |rhio| rhio).await;
    let mut b = Cluster::with("b", leaf_of(&a.nats, leaf, ""), |rhio| rhio).await;
    connect(&mut a, &mut b, destination).await;
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    b.rhio.allow_event("replication-loop");
    until_linked(&a.nats, &b.nats).await;
    start(&mut a, &mut b).await;
    let entry = waits_with(&b, "replication-loop", "deny_exports").await;
    assert!(entry.to_string().contains(named), "{entry}");
    retries(&b, 2).await;
    let copies = copies(&b).await;
    assert_eq!((a.stream_len("S").await, b.stream_len(destination).await), (HISTORY + copies, copies));
    assert!(!b.rhio.has_text("deleted and recreated") && !b.rhio.has_event("state_stream_recreated"));

    let denying = leaf_of(&a.nats, leaf, r#"deny_exports: ["s.>"]"#);
    b.nats.configure(|_| denying);
    b.nats.restart().await;
    until_linked(&a.nats, &b.nats).await;
    all_arrives(&a, &b, destination, HISTORY).await;
    assert_eq!(a.stream_len("S").await, HISTORY + copies);
    finish(a, b).await;
}

#[tokio::test]
async fn a_loop_stops_replication_before_the_history_until_exports_are_denied() {
    looping(Some("hub"), Some("leaf"), "S", "its source, stream 'S' in JetStream domain 'hub'").await;
}

#[tokio::test]
async fn a_loop_is_found_under_another_stream_name_without_hub_api_access() {
    looping(None, Some("leaf"), "COPY", "stream 'S', which may be its source").await;
}

#[tokio::test]
async fn a_loop_is_found_where_neither_side_has_a_domain() {
    looping(None, None, "S", "a second stream 'S'").await;
}

#[tokio::test]
async fn a_loop_is_found_with_one_copy_in_an_account_with_mqtt_clients() {
    let mut a = Cluster::with("a", domain(Some("hub")).leaf_listener(), |rhio| rhio).await;
    let (mut b, port) = with_mqtt("b", leaf_of(&a.nats, Some("leaf"), "")).await;
    Mqtt::connect(&port).await;
    connect(&mut a, &mut b, "S").await;
    b.rhio.allow_event("replication-loop");
    until_linked(&a.nats, &b.nats).await;
    start(&mut a, &mut b).await;
    retries(&b, 2).await;
    assert_eq!(a.stream_len("S").await, HISTORY + 1);
    finish(a, b).await;
}

#[tokio::test]
async fn a_loop_that_appears_later_for_one_subject_stops_replication() {
    let mut a = Cluster::with("a", domain(Some("hub")).leaf_listener(), |rhio| rhio).await;
    let partly = r#"deny_exports: ["s.a", "s.b"]"#;
    let mut b = Cluster::with("b", leaf_of(&a.nats, Some("leaf"), partly), |rhio| rhio).await;
    connect(&mut a, &mut b, "S").await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("replication-loop");
    until_linked(&a.nats, &b.nats).await;
    start(&mut a, &mut b).await;
    all_arrives(&a, &b, "S", HISTORY).await;

    publish(&a, "s.c", &[], "comes back").await;
    let entry = waits_with(&b, "replication-loop", "deny_exports").await;
    assert!(entry.to_string().contains("'s.c'"), "{entry}");
    publish(&a, "s.a", &[], "waits").await;
    publish(&a, "s.c", &[], "waits too").await;
    retries(&b, 2).await;
    assert_eq!(a.stream_len("S").await, HISTORY + 4, "three messages, and a copy of the first");
    finish(a, b).await;
}

#[tokio::test]
async fn kv_values_are_written_through_a_leaf_node_into_the_hubs_domain() {
    let hub = domain(Some("hub")).leaf_listener();
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", hub, |rhio| rhio));
    let leaf = Cluster::with("leaf", leaf_of(&b.nats, Some("leaf"), ""), |rhio| rhio).await;
    let bucket = json!({"max_msgs_per_subject": 5, "discard": "new", "deny_delete": true, "allow_rollup_hdrs": true});
    for cluster in [&a, &b, &leaf] {
        cluster.create_stream_with("KV_K", &["$KV.K.>"], bucket.clone()).await;
    }
    until_linked(&b.nats, &leaf.nats).await;
    b.rhio.rewrite_config(|config| {
        config.nats_endpoint = leaf.nats.address();
        config.nats_lines.push_str("  domain: hub\n");
    });
    link(&mut a, &mut b);
    a.publish("$KV.K.>", "KV_K");
    b.subscribe("$KV.K.>", "KV_K", &a);
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.key", &[], "first").await;
    wait_for_records(&b, "KV_K", 1).await;

    // In both directions each write is conditional.
    b.publish("$KV.K.>", "KV_K");
    a.subscribe("$KV.K.>", "KV_K", &b);
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
        cluster.rhio.restart().await;
    }
    publish(&a, "$KV.K.key", &[], "second").await;
    wait_for_records(&b, "KV_K", 2).await;
    publish(&b, "$KV.K.other", &[], "third").await;
    for cluster in [&a, &b] {
        let records = wait_for_records(cluster, "KV_K", 3).await;
        assert_eq!(texts(&records), ["first", "second", "third"]);
        assert_eq!(common::subjects(&records), ["$KV.K.key", "$KV.K.key", "$KV.K.other"]);
    }
    assert_eq!(leaf.stream_len("KV_K").await, 0, "the leaf node's bucket of that name is another one");
    finish(a, b).await;
}
