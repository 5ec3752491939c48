//! A subscription's `local_subject`.

use async_nats::jetstream::{self, kv};
use common::admin::{holds, send};
use common::{
    SOON, by_key, delete_stream, die_before_the_commit, expect_nats_outage, expect_restarts, finish, publish, records,
    start, stream, subjects, texts, wait_for_commits, wait_for_records,
};
use testkit::{Cluster, eventually, link};

use crate::streams::stores::bucket;

/// Subscribes to each `(author, subject, local_subject)`, into `stream`.
fn subscribe(b: &mut Cluster, stream: &str, entries: &[(&Cluster, &str, &str)]) {
    let entry = |(author, subject, local): &(&Cluster, &str, &str)| {
        let key = author.rhio.public_key();
        format!("    - {{ subject: '{subject}', local_subject: '{local}', stream: {stream}, public_key: '{key}' }}\n")
    };
    let entries: String = entries.iter().map(entry).collect();
    b.rhio.rewrite_config(|config| config.extra = format!("subscribe:\n  nats_subjects:\n{entries}"));
    expect_nats_outage(b);
}

async fn edge(name: &str, hub: &mut Cluster) -> Cluster {
    let mut edge = Cluster::new(name).await;
    edge.create_stream("S", &["s.>"]).await;
    edge.publish("s.>", "S");
    link(&mut edge, hub);
    edge
}

/// `a` publishes `s.>`, which `b` stores as `edge.a.s.>`. Neither runs yet.
async fn mapped_pair() -> (Cluster, Cluster) {
    let mut b = Cluster::new("b").await;
    b.create_stream("S", &["edge.>"]).await;
    let a = edge("a", &mut b).await;
    subscribe(&mut b, "S", &[(&a, "s.>", "edge.a.s.>")]);
    (a, b)
}

#[tokio::test]
async fn edges_fan_in_under_their_own_prefixes() {
    let mut hub = Cluster::new("hub").await;
    hub.create_stream("S", &["edge.>"]).await;
    let (mut a, mut b) = (edge("a", &mut hub).await, edge("b", &mut hub).await);
    subscribe(&mut hub, "S", &[(&a, "s.>", "edge.a.>"), (&b, "s.>", "edge.b.>")]);
    tokio::join!(a.start(), b.start(), hub.start());
    publish(&a, "s.temp", &[], "1").await;
    wait_for_records(&hub, "S", 1).await;
    publish(&b, "s.temp", &[], "2").await;
    wait_for_records(&hub, "S", 2).await;

    hub.rhio.kill();
    publish(&a, "s.room.temp", &[], "3").await;
    hub.start().await;
    let stored = wait_for_records(&hub, "S", 3).await;
    assert_eq!(subjects(&stored), ["edge.a.temp", "edge.b.temp", "edge.a.room.temp"]);
    assert_eq!(texts(&stored), ["1", "2", "3"]);
    hub.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_crash_before_the_checkpoint_duplicates_nothing() {
    let (mut a, mut b) = mapped_pair().await;
    send(&a, 0..50).await;
    die_before_the_commit(&mut a, &mut b, 50).await;
    b.start().await;
    send(&a, 50..51).await;
    holds(&b, 0..51).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_lost_state_stream_and_a_resync_duplicate_nothing() {
    let (mut a, mut b) = mapped_pair().await;
    start(&mut a, &mut b).await;
    send(&a, 0..50).await;
    wait_for_commits(&b, 50).await;
    b.rhio.kill();
    delete_stream(&b, "RHIO").await;
    b.start().await;
    send(&a, 50..51).await;
    holds(&b, 0..51).await;

    stream(&b, "S").await.delete_message(8).await.unwrap();
    b.rhio.cli_ok(&["resync", "S"]).await;
    holds(&b, (0..7).chain(8..51).chain([7])).await;
    assert!(subjects(&records(&b, "S").await).iter().all(|subject| *subject == "edge.a.s.x"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_replica_forwards_the_original_subjects() {
    let (mut a, mut b) = mapped_pair().await;
    let mut c = Cluster::new("c").await;
    c.create_stream("S", &["s.>"]).await;
    link(&mut b, &mut c);
    a.rhio.rewrite_config(|config| config.nodes.push(by_key(&c)));
    c.rhio.rewrite_config(|config| config.nodes.push(by_key(&a)));
    c.subscribe("s.>", "S", &a);
    expect_restarts(&mut c);
    start(&mut a, &mut b).await;
    send(&a, 0..50).await;
    wait_for_commits(&b, 50).await;
    eventually!(SOON, "a forwarding grant", {
        b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string()
    });

    a.rhio.kill();
    b.rhio.kill();
    start(&mut b, &mut c).await;
    holds(&c, 0..50).await;
    assert!(subjects(&records(&c, "S").await).iter().all(|subject| *subject == "s.x"));
    finish(b, c).await;
}

#[tokio::test]
async fn a_kv_bucket_can_have_another_name() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let config = kv::Config { bucket: "COPY".into(), history: 5, ..Default::default() };
    let (source, copy) = (bucket(&a).await, jetstream::new(b.client().await).create_key_value(config).await.unwrap());
    link(&mut a, &mut b);
    a.publish("$KV.K.>", "KV_K");
    subscribe(&mut b, "KV_COPY", &[(&a, "$KV.K.>", "$KV.COPY.>")]);
    start(&mut a, &mut b).await;
    for key in ["kept", "deleted", "purged"] {
        source.put(key, "1".into()).await.unwrap();
    }
    eventually!(SOON, "the keys", copy.get("purged").await.unwrap().is_some());

    b.rhio.kill();
    source.delete("deleted").await.unwrap();
    source.purge("purged").await.unwrap();
    source.put("kept", "2".into()).await.unwrap();
    b.start().await;
    eventually!(SOON, "the new value", copy.get("kept").await.unwrap().is_some_and(|value| value == "2"));
    assert_eq!((copy.get("deleted").await.unwrap(), copy.get("purged").await.unwrap()), (None, None));
    assert_eq!(b.stream_len("KV_COPY").await, a.stream_len("KV_K").await);
    finish(a, b).await;
}
