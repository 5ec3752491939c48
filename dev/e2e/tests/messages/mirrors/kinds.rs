//! Each kind of stream has an identical mirror.

use async_nats::jetstream::{self, kv, object_store};
use common::admin::{api, info};
use common::{SOON, entries, finish, publish, start, update_stream};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};
use tokio::io::AsyncReadExt;

use super::sites::{add_consumer, delete, has_problem, health_is, identical, send, sites, work};

#[tokio::test]
async fn each_kind_of_stream_keeps_its_sequences_timestamps_and_headers() {
    let (mut a, mut b) = sites().await;
    let client = a.client().await;
    let kinds = [
        ("plain", json!({"first_seq": 5000})),
        ("memory", json!({"storage": "memory"})),
        ("limited", json!({"max_msgs": 20, "max_bytes": 100_000, "compression": "s2"})),
        ("newest", json!({"max_msgs_per_subject": 2})),
        ("sealed", json!({})),
        ("transformed", json!({"subject_transform": {"src": "transformed.>", "dest": "other.>"}})),
    ];
    for (name, settings) in &kinds {
        a.create_stream_with(name, &[&format!("{name}.>")], settings.clone()).await;
        send(&client, &format!("{name}.x"), 0..30).await;
        publish(&a, &format!("{name}.y"), &[("Nats-Msg-Id", "1"), ("A", "1"), ("A", "2")], "").await;
    }
    delete(&client, "plain", 5003).await;
    delete(&client, "plain", 5030).await;
    update_stream(&a, "sealed", json!({"sealed": true})).await;
    a.create_stream_with("sourcing", &[], json!({"sources": [{"name": "memory"}]})).await;
    a.create_stream("empty", &["empty"]).await;
    a.create_stream_with("retried", &["retried"], json!({"duplicate_window": 1_000_000_000})).await;
    eventually!(SOON, "an id to be stored again after its window", {
        publish(&a, "retried", &[("Nats-Msg-Id", "1")], "").await;
        a.stream_len("retried").await == 2
    });
    start(&mut a, &mut b).await;

    for (name, count) in [("plain", 29), ("memory", 31), ("limited", 20), ("newest", 3), ("sealed", 31), ("empty", 0)] {
        assert_eq!(identical(&a, &b, name).await.len(), count, "{name}");
    }
    for name in ["plain", "memory", "limited", "newest", "transformed"] {
        send(&client, &format!("{name}.x"), 30..60).await;
        publish(&a, &format!("{name}.large"), &[], vec![7; 90_000]).await;
    }
    for name in ["plain", "memory", "limited", "newest", "transformed", "sourcing", "retried"] {
        identical(&a, &b, name).await;
    }
    assert_eq!(info(&b, "limited").await["config"]["max_bytes"], 100_000);
    assert_eq!(info(&b, "memory").await["config"]["storage"], "memory");
    health_is(&b, "Running").await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_keeps_its_jobs_until_its_own_workers_finish_them() {
    let (mut a, mut b) = sites().await;
    let client = a.client().await;
    let queues = ["workqueue", "interest"];
    for name in queues {
        a.create_stream_with(name, &[name], json!({"retention": name})).await;
        add_consumer(&client, name, "workers").await;
        send(&client, name, 0..100).await;
    }
    start(&mut a, &mut b).await;

    for name in queues {
        assert_eq!(identical(&a, &b, name).await.len(), 100, "{name}");
        work(&client, name, "workers", 60, |seq| seq % 10 == 0).await;
        assert_eq!(identical(&a, &b, name).await.len(), 46, "{name}");
        send(&client, name, 100..110).await;
        work(&client, name, "workers", 50, |_| false).await;
        assert_eq!(identical(&a, &b, name).await.len(), 6, "{name}");
        let workers = api(&client, &format!("CONSUMER.INFO.{name}.workers"), Value::Null).await;
        assert_eq!([&workers["delivered"]["consumer_seq"], &workers["num_redelivered"]], [110, 0], "{name}");
    }
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_full_queue_keeps_its_oldest_job_while_newer_ones_come_and_go() {
    let (mut a, mut b) = sites().await;
    let client = a.client().await;
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue", "max_msgs": 10, "discard": "new"})).await;
    add_consumer(&client, "Q", "workers").await;
    send(&client, "q", 0..10).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "Q").await;

    work(&client, "Q", "workers", 10, |seq| seq == 1).await;
    for _ in 0..20 {
        send(&client, "q", 0..9).await;
        work(&client, "Q", "workers", 9, |_| false).await;
    }
    send(&client, "q", 0..9).await;
    assert_eq!(identical(&a, &b, "Q").await[0]["seq"], 1);
    assert!(!b.rhio.has_event("mirror_replaced"));
    finish(a, b).await;
}

#[tokio::test]
async fn kv_buckets_and_object_stores_can_be_read_at_the_standby() {
    let (mut a, mut b) = sites().await;
    let source = jetstream::new(a.client().await);
    let keys =
        source.create_key_value(kv::Config { bucket: "k".into(), history: 2, ..Default::default() }).await.unwrap();
    let objects = object_store::Config { bucket: "o".into(), ..Default::default() };
    let objects = source.create_object_store(objects).await.unwrap();
    objects.put("file", &mut &vec![1; 3_000_000][..]).await.unwrap();
    for number in 0..50 {
        keys.put(format!("key{}", number % 7), number.to_string().into()).await.unwrap();
    }
    start(&mut a, &mut b).await;
    identical(&a, &b, "KV_k").await;
    identical(&a, &b, "OBJ_o").await;

    let created = keys.create("lock", "one".into()).await.unwrap();
    let revision = keys.update("lock", "two".into(), created).await.unwrap();
    keys.purge("key1").await.unwrap();
    keys.delete("key2").await.unwrap();
    objects.put("file", &mut &b"content"[..]).await.unwrap();
    identical(&a, &b, "KV_k").await;
    identical(&a, &b, "OBJ_o").await;
    let standby = jetstream::new(b.client().await);
    let copy = standby.get_key_value("k").await.unwrap();
    let entry = copy.entry("lock").await.unwrap().unwrap();
    assert_eq!((entry.revision, &entry.value[..]), (revision, &b"two"[..]));
    assert_eq!([copy.get("key1").await.unwrap(), copy.get("key2").await.unwrap()], [None, None]);
    let mut content = String::new();
    let objects = standby.get_object_store("o").await.unwrap();
    objects.get("file").await.unwrap().read_to_string(&mut content).await.unwrap();
    assert_eq!(content, "content");
    b.rhio.cli_ok(&["verify", "all"]).await;

    b.rhio.allow_event("deletes-held");
    let objects = source.get_object_store("o").await.unwrap();
    objects.put("large", &mut &vec![2; 3_000_000][..]).await.unwrap();
    identical(&a, &b, "OBJ_o").await;
    api(&a.client().await, "STREAM.PURGE.OBJ_o", Value::Null).await;
    has_problem(&b, "confirm-deletes").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_another_node_replicates_into_has_a_mirror() {
    let (mut a, mut b) = sites().await;
    let mut edge = Cluster::new("edge").await;
    edge.create_stream("S", &["s"]).await;
    entries::configure(&mut edge, &[&a], &json!({"publish": {"streams": [{"match": "S"}]}}));
    let sections = json!({
        "publish": {"streams": [{"match": "*", "mirror": true, "allow": [b.rhio.public_key()]}]},
        "subscribe": {"streams": [{"node": "edge", "match": "S"}]},
    });
    entries::configure(&mut a, &[&b, &edge], &sections);
    send(&edge.client().await, "s", 0..20).await;
    tokio::join!(edge.start(), start(&mut a, &mut b));

    eventually!(SOON, "the edge's messages", a.try_len("S").await == Some(20));
    assert_eq!(identical(&a, &b, "S").await.len(), 20);
    finish(a, b).await;
    edge.rhio.finish().await;
}
