//! Names of peers and entries.

use common::{SOON, finish, publish, start, texts, wait_for_records, waits_with};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

const NOT_JOINED: &str = "peer-not-joined";

async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::with_folder("a"), Cluster::with_folder("b"));
    for site in [&mut a, &mut b] {
        site.create_stream("S", &["s.>"]).await;
        site.create_bucket("files").await;
        site.rhio.allow_events([NOT_JOINED, "config_empty"]);
        common::expect_departures(site);
    }
    (a, b)
}

fn node(name: &str, site: &Cluster) -> String {
    format!(
        "nodes: [{{ name: {name}, public_key: '{}', endpoints: ['{}'] }}]\n",
        site.rhio.public_key(),
        site.rhio.endpoint()
    )
}

fn configure(site: &mut Cluster, text: &str) {
    site.rhio.rewrite_config(|config| text.clone_into(&mut config.extra));
}

async fn link(a: &Cluster, b: &Cluster) {
    let token = a.rhio.cli_ok(&["invite", "--name", "hamburg", "--endpoint", &a.rhio.endpoint()]).await;
    b.rhio.cli_ok(&["join", token.trim(), "--name", "berlin"]).await;
}

/// One field of every entry of a list.
async fn column(site: &Cluster, list: &str, field: &str) -> Vec<Value> {
    let entries = site.rhio.get(&format!("/api/v1/{list}")).await.json();
    entries.as_array().unwrap().iter().map(|entry| entry[field].clone()).collect()
}

async fn has_problem(site: &Cluster, code: &str) -> bool {
    let health = site.rhio.get("/health").await.json();
    health["status"] == "Degraded"
        && health["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == code)
}

const PUBLISH: &str = "publish:
  nats_subjects: [{ name: readings, subject: 's.>', stream: S, allow: [hamburg] }]
  s3_buckets: [{ name: reports, bucket: files, allow: [hamburg] }]\n";
const SUBSCRIBE: &str = "subscribe:
  nats_subjects: [{ name: meters, subject: 's.>', stream: S, node: berlin }]
  s3_buckets: [{ name: inbox, remote_bucket: files, local_bucket: files, node: berlin }]\n";

#[tokio::test]
async fn entries_wait_for_a_named_peer_and_show_their_names() {
    let (mut a, mut b) = sites().await;
    let author = node("hamburg", &b) + PUBLISH;
    configure(&mut a, &author);
    configure(&mut b, SUBSCRIBE);
    // The author dials its named peer, which does not know it yet.
    a.rhio.allow_event("peer_rejected_this_node");
    b.rhio.allow_event("peer_unknown");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    std::fs::write(a.folder().join("files/report"), "content").unwrap();
    b.rhio.wait_for_event(LogEvent::code(NOT_JOINED).field("peer_name", "berlin").has("bucket"), SOON).await;
    assert_eq!(column(&b, "subscriptions", "code").await, [NOT_JOINED; 2]);
    assert_eq!(column(&b, "subscriptions", "label").await, ["meters", "inbox"]);

    configure(&mut b, &(node("berlin", &a) + SUBSCRIBE));
    b.rhio.reload();
    wait_for_records(&b, "S", 1).await;
    eventually!(SOON, "the object", b.folder().join("files/report").exists());
    for local in ["stream", "bucket"] {
        b.rhio.wait_for_event(LogEvent::code("replication_active").field("peer_name", "berlin").has(local), SOON).await;
    }
    assert_eq!(column(&a, "publications", "label").await, ["readings", "reports"]);
    assert_eq!(column(&b, "subscriptions", "label").await, ["meters", "inbox"]);
    assert_eq!(column(&b, "subscriptions", "author_name").await, ["berlin"; 2]);
    assert_eq!(column(&b, "peers", "joined").await, [false]);

    // A new name keeps the entry and its checkpoint.
    let ids = column(&b, "subscriptions", "id").await;
    configure(&mut b, &(node("berlin", &a) + SUBSCRIBE).replace("berlin", "capital").replace("inbox", "mail"));
    b.rhio.reload();
    eventually!(SOON, "the new names", column(&b, "subscriptions", "label").await == ["meters", "mail"]);
    b.rhio.kill();
    b.start().await;
    publish(&a, "s.x", &[], "two").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);
    assert_eq!(column(&b, "subscriptions", "id").await, ids);
    assert_eq!(column(&b, "peers", "name").await, ["capital"]);
    finish(a, b).await;
}

#[tokio::test]
async fn an_unknown_name_in_allow_admits_nobody_even_with_open_access() {
    let (mut a, mut b) = sites().await;
    a.rhio.rewrite_config(|config| config.access = Some("open".into()));
    a.rhio.allow_event("subject_subscription_denied");
    common::expect_restarts(&mut b);
    b.rhio.allow_events(["not-published-for-us", "peer-refuses-us"]);
    configure(&mut a, "publish: { nats_subjects: [{ subject: 's.>', stream: S, allow: [hamburg] }] }");
    // A peer's name for itself means nothing to the author.
    let subscribe = "name: hamburg\nsubscribe: { nats_subjects: [{ subject: 's.>', stream: S, node: berlin }] }";
    configure(&mut b, &(node("berlin", &a) + subscribe));
    publish(&a, "s.x", &[], "one").await;
    start(&mut a, &mut b).await;
    waits_with(&b, "not-published-for-us", "allow").await;
    a.rhio.wait_for_event(NOT_JOINED, SOON).await;
    eventually!(SOON, "the unknown name in health", has_problem(&a, NOT_JOINED).await);
    assert_eq!(b.stream_len("S").await, 0);

    link(&a, &b).await;
    wait_for_records(&b, "S", 1).await;
    eventually!(SOON, "the problem to end", !has_problem(&a, NOT_JOINED).await);
    finish(a, b).await;
}

#[tokio::test]
async fn conflicts_between_the_configuration_and_joined_peers_are_reported() {
    let (mut a, mut b) = sites().await;
    a.rhio.allow_events(["peer-name-conflict", "peer_unknown"]);
    b.rhio.allow_events(["subscription-overlaps", "peer_rejected_this_node"]);
    common::expect_restarts(&mut b);
    b.rhio.allow_events(["not-published-for-us", "peer-refuses-us"]);
    a.publish("s.>", "S");
    start(&mut a, &mut b).await;
    link(&a, &b).await;
    let both = format!(
        "subscribe:\n  nats_subjects:\n    - {{ subject: 's.>', stream: S, node: berlin }}\n    \
         - {{ subject: 's.>', stream: S, public_key: '{}' }}",
        a.rhio.public_key()
    );
    configure(&mut b, &both);
    b.rhio.reload();
    waits_with(&b, "subscription-overlaps", "disjoint").await;
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);

    let other = testkit::Rhio::builder("other").build().public_key();
    configure(&mut a, &format!("nodes: [{{ name: hamburg, public_key: '{other}' }}]"));
    a.rhio.reload();
    eventually!(SOON, "the conflict", has_problem(&a, "peer-name-conflict").await);
    waits_with(&b, "peer-refuses-us", "nodes").await;
    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
    eventually!(SOON, "the conflict to end", !has_problem(&a, "peer-name-conflict").await);
    assert_eq!(column(&a, "peers", "public_key").await, [other]);
    finish(a, b).await;
}
