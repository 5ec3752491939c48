//! The runbooks of `docs/operations/disaster-recovery.md`, step by step.

use async_nats::jetstream::kv;
use common::admin::{api, backup, caught_up, holds, info, restore, send, work_off};
use common::{SOON, delete_stream, expect_nats_outage, finish, records, start, wait_for_commits};
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, Rhio, eventually, link};

use crate::streams::stores::{bucket, objects_survive};
use crate::streams::verify::{append, header_block};

async fn site(name: &str, retention: &str) -> Cluster {
    let mut cluster = Cluster::new(name).await;
    cluster.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
    expect_nats_outage(&mut cluster);
    cluster
}

fn replicate(from: &mut Cluster, to: &mut Cluster, filter: &str, stream: &str) {
    if from.rhio.config.publish.is_empty() {
        from.publish(filter, stream);
    }
    to.subscribe(filter, stream, from);
}

/// A primary with messages 0 to 50 and a standby that has them.
async fn primary_and_standby() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(site("a", "limits"), site("b", "limits"));
    // The standby's sequences differ from the primary's.
    send(&a, 1000..1005).await;
    api(&a.client().await, "STREAM.PURGE.S", Value::Null).await;
    link(&mut a, &mut b);
    replicate(&mut a, &mut b, "s.>", "S");
    replicate(&mut b, &mut a, "s.>", "S");
    start(&mut a, &mut b).await;
    send(&a, 0..51).await;
    wait_for_commits(&b, 51).await;
    (a, b)
}

/// A site that subscribes to these authors, and runs.
async fn join(name: &str, retention: &str, authors: &mut [&mut Cluster]) -> Cluster {
    let mut joiner = site(name, retention).await;
    for author in authors {
        link(author, &mut joiner);
        replicate(author, &mut joiner, "s.>", "S");
    }
    joiner.start().await;
    joiner
}

/// The primary loses its stream, and perhaps its state stream.
async fn lose(a: &mut Cluster, stream: &str, with_state: bool) {
    a.rhio.kill();
    delete_stream(a, stream).await;
    if with_state {
        delete_stream(a, "RHIO").await;
    }
}

async fn failback(with_state: bool) {
    let (mut a, mut b) = primary_and_standby().await;
    let mut queue = join("queue", "workqueue", &mut [&mut a]).await;
    let mut both = join("both", "limits", &mut [&mut a, &mut b]).await;
    tokio::join!(wait_for_commits(&queue, 51), wait_for_commits(&both, 51));
    work_off(&queue, 51).await;

    // Failover: applications move to the standby.
    lose(&mut a, "S", with_state).await;
    send(&b, 51..81).await;
    holds(&both, 0..81).await;

    // Failback: stop the applications, copy the stream, start rhio, move the applications back.
    restore(&a, &backup(&b, "S").await).await;
    a.start().await;
    send(&a, 81..82).await;
    tokio::join!(holds(&b, 0..82), holds(&both, 0..82), holds(&queue, 51..82));
    send(&b, 82..83).await;
    holds(&a, 0..83).await;
    tokio::join!(queue.rhio.terminate(), both.rhio.terminate());

    let late = join("late", "limits", &mut [&mut a]).await;
    holds(&late, 0..82).await;
    let (original, copy) = (&records(&b, "S").await[0], &records(&late, "S").await[0]);
    for name in ["X-Rhio-Source", "X-Rhio-Msg-Id"] {
        assert_eq!(copy.header(name), original.header(name), "{name}");
    }
    let late_of_both = join("late-of-both", "limits", &mut [&mut a, &mut b]).await;
    eventually!(SOON, "the history of both", late_of_both.stream_len("S").await >= 83);
    caught_up(&late_of_both).await;
    let mut numbers: Vec<u32> =
        common::texts(&records(&late_of_both, "S").await).iter().map(|n| n.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..83));
    finish(a, b).await;
}

#[tokio::test]
async fn failback_by_restore_after_the_loss_of_the_whole_site() {
    failback(true).await;
}

#[tokio::test]
async fn failback_by_restore_when_the_state_stream_survived() {
    failback(false).await;
}

#[tokio::test]
async fn failback_twice_with_the_standbys_rhio_stopped() {
    let (mut a, mut b) = primary_and_standby().await;
    for first in [51, 71] {
        lose(&mut a, "S", true).await;
        send(&b, first..first + 10).await;
        b.rhio.terminate().await;
        restore(&a, &backup(&b, "S").await).await;
        a.start().await;
        send(&a, first + 10..first + 20).await;
        eventually!(SOON, "the copy to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= 20.0);
        b.start().await;
        holds(&b, 0..first + 20).await;
        caught_up(&a).await;
        holds(&a, 0..first + 20).await;
    }
    // The primary's messages come first, then the standby's.
    let late = join("late", "limits", &mut [&mut a]).await;
    holds(&late, (0..51).chain(61..71).chain(51..61).chain(71..91)).await;
    finish(a, b).await;
}

#[tokio::test]
async fn failback_by_a_mirror() {
    let mut b = Cluster::with("b", NatsOptions::new().domain("b").leaf_listener(), |rhio| rhio).await;
    let mut a = Cluster::with("a", NatsOptions::new().domain("a"), |rhio| rhio).await;
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        expect_nats_outage(cluster);
    }
    link(&mut a, &mut b);
    replicate(&mut a, &mut b, "s.>", "S");
    replicate(&mut b, &mut a, "s.>", "S");
    start(&mut a, &mut b).await;
    send(&a, 0..51).await;
    wait_for_commits(&b, 51).await;
    lose(&mut a, "S", true).await;
    send(&b, 51..81).await;

    // Link the sites, mirror the stream, remove the link, and promote the mirror.
    let hub = b.nats.leaf_url();
    a.nats.stop().await;
    a.nats.configure(|options| options.leaf_remote(&hub));
    a.nats.restart().await;
    api(&a.client().await, "INFO", Value::Null).await;
    a.create_stream_with("S", &[], json!({"mirror": {"name": "S", "external": {"api": "$JS.b.API"}}})).await;
    eventually!(SOON, "the mirror to be complete", a.stream_len("S").await == 81);
    a.nats.stop().await;
    a.nats.configure(|_| NatsOptions::new().domain("a"));
    a.nats.restart().await;
    let mut config = info(&a, "S").await["config"].clone();
    (config["mirror"], config["subjects"]) = (Value::Null, json!(["s.>"]));
    api(&a.client().await, "STREAM.UPDATE.S", config).await;

    a.start().await;
    send(&a, 81..82).await;
    holds(&b, 0..82).await;
    send(&b, 82..83).await;
    holds(&a, 0..83).await;
    holds(&join("late", "limits", &mut [&mut a]).await, 0..82).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_that_joins_after_a_failback_gets_each_keys_last_value() {
    let (mut a, mut b, mut late) = tokio::join!(site("a", "limits"), site("b", "limits"), site("late", "limits"));
    let (at_a, at_b, at_late) = tokio::join!(bucket(&a), bucket(&b), bucket(&late));
    let has =
        async |bucket: &kv::Store, key: &str, value: &str| bucket.get(key).await.unwrap().is_some_and(|v| v == value);
    link(&mut a, &mut b);
    link(&mut a, &mut late);
    replicate(&mut a, &mut b, "$KV.K.>", "KV_K");
    replicate(&mut b, &mut a, "$KV.K.>", "KV_K");
    replicate(&mut a, &mut late, "$KV.K.>", "KV_K");
    start(&mut a, &mut b).await;
    at_b.put("key", "older".into()).await.unwrap();
    eventually!(SOON, "the older value", has(&at_a, "key", "older").await);
    at_a.put("key", "newer".into()).await.unwrap();
    eventually!(SOON, "the newer value", has(&at_b, "key", "newer").await);
    lose(&mut a, "KV_K", true).await;
    at_b.put("failover", "value".into()).await.unwrap();
    restore(&a, &backup(&b, "KV_K").await).await;
    start(&mut a, &mut late).await;
    eventually!(SOON, "the standby's value", has(&at_late, "failover", "value").await);
    assert!(has(&at_late, "key", "newer").await);
    finish(a, b).await;
}

/// Gives a node a new key, and updates its peer.
async fn rotate(rotated: &mut Cluster, peer: &mut Cluster) {
    if rotated.rhio.is_running() {
        rotated.rhio.terminate().await;
    }
    let (old, config) = (rotated.rhio.public_key(), rotated.rhio.config.clone());
    rotated.rhio = Rhio::builder(rotated.rhio.name()).nats(&rotated.nats).build();
    rotated.rhio.rewrite_config(|new| (new.publish, new.subscribe) = (config.publish, config.subscribe));
    expect_nats_outage(rotated);
    let new = rotated.rhio.public_key();
    peer.rhio.rewrite_config(|config| {
        config.nodes.retain(|node| node.public_key != old);
        config
            .subscribe
            .iter_mut()
            .filter(|entry| entry.public_key == old)
            .for_each(|entry| entry.public_key = new.clone());
    });
    link(rotated, peer);
    rotated.start().await;
}

#[tokio::test]
async fn key_rotation_of_an_author() {
    let (mut a, mut b) = primary_and_standby().await;
    rotate(&mut a, &mut b).await;
    send(&a, 51..60).await;
    holds(&b, 0..60).await;
    b.rhio.restart().await;
    send(&b, 60..61).await;
    holds(&a, 0..61).await;
    finish(a, b).await;
}

/// NATS has dropped message 2 and stored later ones. An application's message is in the gap, and another was deleted.
#[tokio::test]
async fn a_dropped_write_is_repaired_after_a_key_rotation_and_a_lost_state() {
    let mut a = site("a", "limits").await;
    let mut b = join("b", "limits", &mut [&mut a]).await;
    b.rhio.allow_event("history_presumed_delivered");
    a.start().await;
    send(&a, 0..5).await;
    wait_for_commits(&b, 5).await;
    let blocks = join_all((1..=5).map(|seq| header_block(&b, seq))).await;
    b.rhio.kill();
    tokio::join!(delete_stream(&b, "S"), delete_stream(&b, "RHIO"));
    b.create_stream("S", &["s.>"]).await;
    append(&b, &blocks[0], "0").await;
    send(&b, 100..101).await;
    append(&b, &blocks[1], "1").await;
    send(&b, 101..102).await;
    append(&b, &blocks[3], "3").await;
    append(&b, &blocks[4], "4").await;
    common::stream(&b, "S").await.delete_message(2).await.unwrap();

    rotate(&mut a, &mut b).await;
    b.start().await;
    send(&a, 5..6).await;
    holds(&b, [0, 1, 101, 2, 3, 4, 5]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn key_rotation_leaves_objects_readable() {
    let (mut a, mut b) = tokio::join!(site("a", "limits"), site("b", "limits"));
    link(&mut a, &mut b);
    replicate(&mut a, &mut b, "$O.O.>", "OBJ_O");
    objects_survive(&mut a, &mut b, rotate).await;
    finish(a, b).await;
}

#[tokio::test]
async fn key_rotation_at_either_end_of_a_work_queue() {
    let mut a = site("a", "limits").await;
    let mut b = join("b", "workqueue", &mut [&mut a]).await;
    a.start().await;
    send(&a, 0..50).await;
    wait_for_commits(&b, 50).await;
    work_off(&b, 50).await;

    rotate(&mut a, &mut b).await;
    send(&a, 50..51).await;
    holds(&b, [50]).await;
    caught_up(&b).await;
    work_off(&b, 51).await;

    rotate(&mut b, &mut a).await;
    send(&a, 51..52).await;
    holds(&b, [51]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn key_rotation_of_a_work_queues_author() {
    let mut a = site("a", "workqueue").await;
    let mut b = join("b", "limits", &mut [&mut a]).await;
    a.start().await;
    send(&a, 0..50).await;
    wait_for_commits(&b, 50).await;
    a.rhio.kill();
    send(&a, 50..60).await;

    // The queue allows one consumer per subject, and rhio's is named after the key.
    let client = a.client().await;
    let consumers = api(&client, "CONSUMER.NAMES.S", Value::Null).await;
    api(&client, &format!("CONSUMER.DELETE.S.{}", consumers["consumers"][0].as_str().unwrap()), Value::Null).await;
    rotate(&mut a, &mut b).await;
    holds(&b, 0..60).await;
    finish(a, b).await;
}
