//! Entries that select streams or nodes by pattern.

use async_nats::jetstream::{self, kv, object_store};
use common::admin::{api, info};
use common::{SOON, delete_stream, expect_nats_outage, expect_restarts, finish, publish, start, texts, update_stream};
use serde_json::{Value, json};
use testkit::checker::read_stream;
use testkit::{Cluster, eventually};
use tokio::io::AsyncReadExt;

mod lifecycle;
mod release;

const PUBLISH_ALL: &str = "publish: { streams: [{ match: '*' }] }\n";

fn configure(site: &mut Cluster, yaml: &str) {
    site.rhio.rewrite_config(|config| config.extra += yaml);
}

fn subscribe_all(site: &mut Cluster, author: &Cluster) {
    let key = author.rhio.public_key();
    configure(site, &format!("subscribe: {{ streams: [{{ name: all, public_key: '{key}', match: '*' }}] }}\n"));
}

/// `b` replicates all streams of `a`. Neither runs yet.
async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    testkit::link(&mut a, &mut b);
    configure(&mut a, PUBLISH_ALL);
    subscribe_all(&mut b, &a);
    expect_restarts(&mut a);
    expect_restarts(&mut b);
    (a, b)
}

/// Waits until the stream exists and has exactly these payloads.
async fn holds(site: &Cluster, stream: &str, expected: &[&str]) {
    let client = site.client().await;
    eventually!(SOON, format!("{expected:?} in {stream} of {}", site.rhio.name()), {
        match read_stream(&client, stream, ">").await.map(|records| texts(&records)) {
            Ok(found) if found == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

async fn stream_names(site: &Cluster) -> Value {
    api(&site.client().await, "STREAM.NAMES", json!({})).await["streams"].take()
}

/// Waits until the node's last pattern has a source in this state, and returns the reason.
async fn reason(site: &Cluster, source: &str, state: &str) -> String {
    eventually!(SOON, format!("{source} to be {state}"), {
        let status = site.rhio.get("/api/v1/status").await.json();
        let matches = status["patterns"].as_array().and_then(|all| all.last()?["matches"].as_array());
        let found = matches.into_iter().flatten().find(|it| it["source"] == source && it["state"] == state);
        found.map(|it| it["reason"].to_string()).ok_or_else(|| status["patterns"].to_string())
    })
}

async fn health_is(site: &Cluster, wanted: &str) {
    eventually!(SOON, format!("{} to be {wanted}", site.rhio.name()), {
        let health = site.rhio.get("/health").await.json();
        if health["status"] == wanted { Ok(()) } else { Err(health["problems"].to_string()) }
    });
}

#[tokio::test]
async fn new_streams_and_stores_arrive_without_a_reload() {
    let (mut a, mut b) = sites().await;
    start(&mut a, &mut b).await;
    a.create_stream("S", &["s.>", "t"]).await;
    a.create_stream("U", &["u"]).await;
    for (subject, text) in [("t", "1"), ("s.x", "2"), ("u", "other"), ("t", "3")] {
        publish(&a, subject, &[], text).await;
    }
    let source = jetstream::new(a.client().await);
    let keys = source.create_key_value(kv::Config { bucket: "k".into(), ..Default::default() }).await.unwrap();
    keys.put("key", "value".into()).await.unwrap();
    let objects = object_store::Config { bucket: "o".into(), ..Default::default() };
    source.create_object_store(objects).await.unwrap().put("file", &mut &b"content"[..]).await.unwrap();

    holds(&b, "S", &["1", "2", "3"]).await;
    holds(&b, "U", &["other"]).await;
    common::wait_for_commits(&b, 7).await;
    let destination = jetstream::new(b.client().await);
    let copy = destination.get_key_value("k").await.unwrap();
    assert_eq!(copy.get("key").await.unwrap().unwrap(), "value");
    let mut content = String::new();
    let objects = destination.get_object_store("o").await.unwrap();
    objects.get("file").await.unwrap().read_to_string(&mut content).await.unwrap();
    assert_eq!(content, "content");
    keys.purge("key").await.unwrap();
    eventually!(SOON, "the purge", copy.get("key").await.unwrap().is_none());
    assert_eq!(stream_names(&b).await, json!(["KV_k", "OBJ_o", "RHIO", "S", "U"]));
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_gains_the_new_subjects_of_its_source_and_keeps_its_settings() {
    let (mut a, mut b) = sites().await;
    a.create_stream("S", &["s"]).await;
    publish(&a, "s", &[], "1").await;
    start(&mut a, &mut b).await;
    holds(&b, "S", &["1"]).await;
    update_stream(&b, "S", json!({"max_msgs": 77})).await;
    update_stream(&a, "S", json!({"subjects": ["s", "t"]})).await;
    publish(&a, "t", &[], "2").await;
    publish(&a, "s", &[], "3").await;
    holds(&b, "S", &["1", "2", "3"]).await;
    assert_eq!(info(&b, "S").await["config"]["max_msgs"], 77);
    finish(a, b).await;
}

#[tokio::test]
async fn verify_finds_the_keys_that_a_recreated_source_lacks() {
    let (mut a, mut b) = sites().await;
    let source = jetstream::new(a.client().await);
    let create = async |keys: [&'static str; 2]| {
        let bucket = source.create_key_value(kv::Config { bucket: "k".into(), ..Default::default() }).await.unwrap();
        for key in keys {
            bucket.put(key, key.into()).await.unwrap();
        }
    };
    create(["old", "both"]).await;
    start(&mut a, &mut b).await;
    holds(&b, "KV_k", &["old", "both"]).await;
    delete_stream(&a, "KV_k").await;
    reason(&b, "KV_k", "gone").await;
    create(["both", "new"]).await;
    holds(&b, "KV_k", &["old", "both", "new"]).await;
    let verified = b.rhio.cli(&["verify", "all"]).await;
    assert!(
        !verified.status.success() && String::from_utf8_lossy(&verified.stdout).contains("$KV.k.old"),
        "{verified:?}"
    );
    b.rhio.cli_ok(&["resync", "all", "--prune"]).await;
    holds(&b, "KV_k", &["both", "new"]).await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn unsafe_streams_are_refused_with_a_reason() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event("pattern-refused");
    b.create_stream("MINE", &["mine.>"]).await;
    let refused = [("MINE", "mine.x", "exact name"), ("CLASH", "mine.y", "'MINE'"), ("API", "rhio.x", "rhio.x")];
    for (name, subject, _) in refused.into_iter().chain([("OK", "ok", "")]) {
        a.create_stream(name, &[subject]).await;
        publish(&a, subject, &[], "1").await;
    }
    a.create_stream_with("JOBS", &["jobs"], json!({"retention": "workqueue"})).await;
    a.create_stream_with("MIRROR", &[], json!({"mirror": {"name": "OK"}})).await;
    publish(&a, "jobs", &[], "job").await;
    start(&mut a, &mut b).await;

    holds(&b, "OK", &["1"]).await;
    for (name, _, cause) in refused {
        assert!(reason(&b, name, "refused").await.contains(cause), "{name}");
    }
    assert!(reason(&a, "JOBS", "skipped").await.contains("exact name"));
    assert!(reason(&a, "MIRROR", "skipped").await.contains("mirror"));
    health_is(&b, "Degraded").await;
    assert_eq!(stream_names(&b).await, json!(["MINE", "OK", "RHIO"]));
    assert_eq!([b.stream_len("MINE").await, a.stream_len("JOBS").await], [0, 1]);

    delete_stream(&a, "API").await;
    delete_stream(&b, "MINE").await;
    holds(&b, "MINE", &["1"]).await;
    holds(&b, "CLASH", &["1"]).await;
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_same_entries_at_both_sites_neither_echo_nor_restore_a_deleted_stream() {
    let (mut a, mut b) = sites().await;
    configure(&mut b, PUBLISH_ALL);
    subscribe_all(&mut a, &b);
    b.rhio.allow_event("copy-writes-withheld");
    a.create_stream("S", &["s"]).await;
    publish(&a, "s", &[], "1").await;
    start(&mut a, &mut b).await;
    holds(&b, "S", &["1"]).await;
    publish(&b, "s", &[], "2").await;
    b.rhio.wait_for_event("copy-writes-withheld", SOON).await;
    b.rhio.rewrite_config(|config| config.extra = config.extra.replace("[{ match: '*' }]", "[{ match: '*' }, S]"));
    b.rhio.reload();
    holds(&a, "S", &["1", "2"]).await;
    publish(&a, "s", &[], "3").await;
    holds(&b, "S", &["1", "2", "3"]).await;

    delete_stream(&a, "S").await;
    reason(&b, "S", "gone").await;
    reason(&a, "S", "skipped").await;
    assert_eq!(stream_names(&a).await, json!(["RHIO"]));
    holds(&b, "S", &["1", "2", "3"]).await;
    health_is(&a, "Running").await;
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_expansion_survives_a_lost_state_stream_and_a_restart_without_the_author() {
    let (mut a, mut b) = sites().await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("state_stream_recreated");
    a.create_stream("S", &["s"]).await;
    publish(&a, "s", &[], "1").await;
    start(&mut a, &mut b).await;
    holds(&b, "S", &["1"]).await;
    delete_stream(&b, "RHIO").await;
    let client = b.client().await;
    let is_stored = async || read_stream(&client, "RHIO", "$RHIO.*.matched.*").await.is_ok_and(|all| !all.is_empty());
    eventually!(SOON, "the record to be stored again", is_stored().await);

    a.rhio.terminate().await;
    b.rhio.restart().await;
    reason(&b, "S", "matched").await;
    assert_eq!(b.rhio.get("/api/v1/status").await.json()["patterns"][0]["is_current"], false);
    publish(&a, "s", &[], "2").await;
    a.start().await;
    holds(&b, "S", &["1", "2"]).await;
    finish(a, b).await;
}

async fn hub() -> Cluster {
    let mut hub = Cluster::new("hub").await;
    let entry =
        "node: 'edge-*', subject: 'energy.>', local_subject: 'edge.{node}.energy.>', stream: edges, create: true";
    configure(&mut hub, &format!("subscribe: {{ nats_subjects: [{{ {entry} }}] }}\n"));
    expect_restarts(&mut hub);
    hub.start().await;
    hub
}

/// Starts a site whose stream holds its name, and joins it to the hub.
async fn join(hub: &Cluster, name: &str) -> Cluster {
    let mut edge = Cluster::new(name).await;
    edge.create_stream("energy", &["energy.>"]).await;
    edge.publish("energy.>", "energy");
    publish(&edge, "energy.meter", &[], name.to_owned()).await;
    expect_restarts(&mut edge);
    edge.start().await;
    let token = hub.rhio.cli_ok(&["invite", "--name", name, "--endpoint", &hub.rhio.endpoint()]).await;
    edge.rhio.cli_ok(&["join", token.trim(), "--name", "hub"]).await;
    edge
}

#[tokio::test]
async fn an_edge_is_subscribed_from_its_join_until_its_removal() {
    let mut hub = hub().await;
    hub.rhio.allow_event("peer_unknown");
    let other = join(&hub, "office").await;
    let mut first = join(&hub, "edge-1").await;
    holds(&hub, "edges", &["edge-1"]).await;
    let second = join(&hub, "edge-2").await;
    let stored = common::wait_for_records(&hub, "edges", 2).await;
    assert_eq!(common::subjects(&stored), ["edge.edge-1.energy.meter", "edge.edge-2.energy.meter"]);

    first.rhio.allow_event("peer_rejected_this_node");
    hub.rhio.cli_ok(&["peers", "remove", "edge-1"]).await;
    publish(&first, "energy.meter", &[], "removed").await;
    publish(&second, "energy.meter", &[], "last").await;
    holds(&hub, "edges", &["edge-1", "edge-2", "last"]).await;
    assert_eq!(hub.rhio.get("/api/v1/status").await.json()["subscriptions"].as_array().unwrap().len(), 1);
    health_is(&hub, "Running").await;
    finish(hub, other).await;
    finish(first, second).await;
}
