//! Subscriptions that create their destination.

use async_nats::jetstream::{self, kv, object_store};
use common::admin::{holds, info, send};
use common::queues::{fill, work};
use common::{
    SOON, delete_stream, expect_departures, expect_restarts, finish, pair, update_stream, wait_for_commits, waits_with,
};
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually};
use tokio::io::AsyncReadExt;

/// An author that publishes `s.>`, and a subscriber with these entries and no stream. Neither runs yet.
async fn sites(entries: &[&str]) -> (Cluster, Cluster) {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    delete_stream(&b, "S").await;
    expect_departures(&mut b);
    b.rhio.allow_event(LogEvent::code("source-unavailable"));
    let key = a.rhio.public_key();
    let entries: Vec<_> = entries.iter().map(|entry| format!("{{ public_key: '{key}', {entry} }}")).collect();
    b.rhio.rewrite_config(|config| config.extra = format!("subscribe:\n  nats_subjects: [{}]", entries.join(", ")));
    (a, b)
}

async fn exists(cluster: &Cluster, stream: &str) -> bool {
    jetstream::new(cluster.client().await).get_stream(stream).await.is_ok()
}

#[tokio::test]
async fn a_stream_a_kv_bucket_and_an_object_store_are_created() {
    let (mut a, mut b) = sites(&[
        "subject: 's.>', local_subject: 'a.s.>', stream: COPY, create: { max_age: 1m }",
        "subject: '$KV.k.>', stream: KV_k, create: true",
        "subject: '$O.o.>', stream: OBJ_o, create: true",
    ])
    .await;
    update_stream(&a, "S", json!({"max_msgs": 500, "max_msg_size": 1000})).await;
    send(&a, 0..3).await;
    let source = jetstream::new(a.client().await);
    let keys = kv::Config { bucket: "k".into(), history: 5, ..Default::default() };
    source.create_key_value(keys).await.unwrap().put("key", "value".into()).await.unwrap();
    let objects = object_store::Config { bucket: "o".into(), ..Default::default() };
    source.create_object_store(objects).await.unwrap().put("file", &mut &b"content"[..]).await.unwrap();
    a.publish("$KV.k.>", "KV_k");
    a.publish("$O.o.>", "OBJ_o");
    a.start().await;
    b.start().await;
    wait_for_commits(&b, 6).await;

    let copy = info(&b, "COPY").await;
    let settings = ["subjects", "max_msgs", "max_msg_size", "max_age"].map(|name| &copy["config"][name]);
    assert_eq!(json!(settings), json!([["a.s.>"], 500, 2024, 60_000_000_000_u64]));
    let destination = jetstream::new(b.client().await);
    let keys = destination.get_key_value("k").await.unwrap();
    assert_eq!(keys.get("key").await.unwrap().unwrap(), "value");
    assert_eq!(keys.status().await.unwrap().history(), 5);
    let (objects, mut content) = (destination.get_object_store("o").await.unwrap(), String::new());
    objects.get("file").await.unwrap().read_to_string(&mut content).await.unwrap();
    assert_eq!(content, "content");
    finish(a, b).await;
}

/// Replaces the author's stream `S`, and starts both sites. Returns once the subscriber has created its own.
async fn start_with_source(a: &mut Cluster, b: &mut Cluster, settings: serde_json::Value) {
    delete_stream(a, "S").await;
    a.create_stream_with("S", &["s.>"], settings).await;
    a.start().await;
    b.start().await;
    eventually!(SOON, "a copy of the empty stream", exists(b, "S").await);
}

#[tokio::test]
async fn a_created_queue_keeps_every_job_for_late_workers() {
    let (mut a, mut b) = sites(&["subject: 's.>', stream: S, create: true"]).await;
    start_with_source(&mut a, &mut b, json!({"retention": "workqueue", "max_bytes": 200_000})).await;
    let jobs = fill(&a, "s.x", 0..3000).await;
    wait_for_commits(&b, 3000).await;
    assert_eq!(b.stream_len("S").await, 3000);
    assert_eq!(work(&b, "S", 3000).await, jobs);
    finish(a, b).await;
}

#[tokio::test]
async fn a_created_queue_rejects_when_full() {
    let case = async |limit: &str, max: u32, code: &'static str| {
        let (mut a, mut b) = sites(&["subject: 's.>', stream: S, create: true"]).await;
        b.rhio.allow_event(code);
        start_with_source(&mut a, &mut b, json!({"retention": "workqueue", limit: max})).await;
        // Each round fits the source.
        let mut jobs = Vec::new();
        while !b.rhio.has_event(code) {
            assert!(jobs.len() < 100, "{limit} discards jobs");
            let next = jobs.len() as u32;
            jobs.extend(fill(&a, "s.x", next..next + 10).await);
            eventually!(SOON, "the round to be taken", a.stream_len("S").await == 0 || b.rhio.has_event(code));
        }
        assert_eq!(work(&b, "S", jobs.len()).await, jobs, "{limit}");
        finish(a, b).await;
    };
    tokio::join!(
        Box::pin(case("max_msgs", 10, "stream-full-messages")),
        Box::pin(case("max_bytes", 400, "stream-full-bytes")),
        Box::pin(case("max_msgs_per_subject", 10, "stream-full-per-subject")),
    );
}

#[tokio::test]
async fn created_streams_and_stores_hold_a_full_source_of_small_messages() {
    let (mut a, mut b) = sites(&[
        "subject: 's.>', local_subject: 'a-long-name-of-the-site-that-it-comes-from.s.>', stream: S, create: true",
        "subject: '$KV.k.>', stream: KV_k, create: true",
        "subject: '$O.o.>', stream: OBJ_o, create: true",
    ])
    .await;
    let source = jetstream::new(a.client().await);
    let keys = kv::Config { bucket: "k".into(), max_bytes: 10_000, ..Default::default() };
    let keys = source.create_key_value(keys).await.unwrap();
    let objects = object_store::Config { bucket: "o".into(), max_bytes: 20_000, ..Default::default() };
    let objects = source.create_object_store(objects).await.unwrap();
    a.publish("$KV.k.>", "KV_k");
    a.publish("$O.o.>", "OBJ_o");
    start_with_source(&mut a, &mut b, json!({"max_bytes": 10_000, "storage": "memory"})).await;
    eventually!(SOON, "both stores", exists(&b, "KV_k").await && exists(&b, "OBJ_o").await);

    fill(&a, "s.x", 0..450).await;
    for key in 0..200 {
        keys.put(key.to_string(), "".into()).await.unwrap();
    }
    // The client library does not cut chunks this small.
    fill(&a, "$O.o.C.upload", 0..250).await;
    objects.put("file", &mut &b"content"[..]).await.unwrap();
    for (stream, count) in [("S", 450), ("KV_k", 200), ("OBJ_o", 252)] {
        assert_eq!(a.stream_len(stream).await, count);
        eventually!(SOON, format!("{count} messages in {stream}"), b.stream_len(stream).await == count);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn without_storage_for_the_headroom_only_a_stream_that_rejects_is_created() {
    let (mut a, mut b) =
        sites(&["subject: 's.>', stream: S, create: true", "subject: 't.>', stream: T, create: true"]).await;
    b.nats.configure(|options| options.jetstream("max_file_store: 50MB"));
    b.nats.restart().await;
    b.rhio.allow_event("stream-not-created");
    a.create_stream_with("T", &["t.>"], json!({"max_bytes": 10_000_000})).await;
    a.publish("t.>", "T");
    start_with_source(&mut a, &mut b, json!({"retention": "workqueue", "max_bytes": 10_000_000})).await;
    let config = &info(&b, "S").await["config"];
    assert!(config["discard"] == "new" && config["max_bytes"].as_u64() >= Some(20_000_000), "{config}");
    let entry = waits_with(&b, "stream-not-created", "create").await;
    assert!(entry["stream"] == "T" && entry.to_string().contains("set create.max_bytes"), "{entry}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_limit_is_not_copied_from_one_of_two_source_streams() {
    let (mut a, mut b) = sites(&["subject: 's.>', stream: S, create: true", "subject: 't.>', stream: S"]).await;
    b.rhio.allow_events(["stream-not-created", "stream-missing"]);
    update_stream(&a, "S", json!({"max_msgs": 10})).await;
    a.create_stream("T", &["t.>"]).await;
    a.publish("t.>", "T");
    a.start().await;
    b.start().await;
    b.rhio.wait_for_event(LogEvent::code("stream-not-created").text("set create.max_msgs"), SOON).await;
    assert!(!exists(&b, "S").await);
    finish(a, b).await;
}

#[tokio::test]
async fn a_deleted_stream_is_created_again_only_by_a_resync() {
    let (mut a, mut b) = sites(&["subject: '>', stream: S, create: true"]).await;
    b.rhio.allow_event(LogEvent::code("stream-deleted"));
    a.start().await;
    b.start().await;
    eventually!(SOON, "a copy of the empty stream", exists(&b, "S").await);
    send(&a, 0..3).await;
    wait_for_commits(&b, 3).await;

    b.rhio.terminate().await;
    delete_stream(&b, "S").await;
    b.start().await;
    waits_with(&b, "stream-deleted", "rhio resync").await;
    assert!(!exists(&b, "S").await);
    b.rhio.cli_ok(&["resync", "S"]).await;
    holds(&b, 0..3).await;
    finish(a, b).await;
}

#[tokio::test]
async fn nothing_is_created_without_the_setting_or_without_access() {
    let (mut a, mut b) = sites(&["subject: 's.>', stream: S", "subject: 't.>', stream: T, create: true"]).await;
    a.create_stream("PRIVATE", &["t.>"]).await;
    a.publish("t.>", "PRIVATE");
    let stranger = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().to_hex();
    a.rhio.rewrite_config(|config| config.publish[1].allow = Some(vec![stranger]));
    b.rhio.allow_events([LogEvent::code("stream-missing"), LogEvent::code("not-published-for-us")]);
    a.start().await;
    b.start().await;
    waits_with(&b, "stream-missing", "").await;
    let refused = waits_with(&b, "not-published-for-us", "allow").await;
    assert!(!refused.to_string().contains("PRIVATE"), "{refused}");
    assert!(!exists(&b, "S").await && !exists(&b, "T").await);
    finish(a, b).await;
}

#[tokio::test]
async fn a_node_is_ready_before_it_can_create_its_stream() {
    let (_author, mut b) = sites(&["subject: 's.>', stream: S, create: true"]).await;
    expect_restarts(&mut b);
    b.start().await;
    eventually!(SOON, "a ready, degraded node", {
        let health = b.rhio.get("/health").await.json();
        if health["ready"] == true && health["status"] == "Degraded" { Ok(()) } else { Err(health.to_string()) }
    });
    assert!(!exists(&b, "S").await);
    b.rhio.finish().await;
}
