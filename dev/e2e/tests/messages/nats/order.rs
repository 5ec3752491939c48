//! Messages stay in order when the destination loses or rejects one and would store the next.

use common::{SOON, update_stream, waits_with};
use serde_json::json;
use testkit::{AckFault, Cluster, NatsOptions, NatsProxy, NatsServer, PublishFault, eventually};

use crate::nats::leaves::{leaf_of, until_linked};
use crate::nats::writes::{BATCH, DEDUPLICATE, DEFAULT, EXCLUSIVE, MIDDLE, Mode, Pair, STRICT_ORDER, cases};

cases! {
    exclusive_survives_lost_messages: lost_messages(EXCLUSIVE);
    strict_order_survives_lost_messages: lost_messages(STRICT_ORDER);
    exclusive_survives_lost_acks: lost_acks(EXCLUSIVE);
    strict_order_survives_lost_acks: lost_acks(STRICT_ORDER);
    exclusive_waits_for_a_full_queue: full_queue(EXCLUSIVE);
    deduplicate_waits_for_a_full_queue: full_queue(DEDUPLICATE);
    strict_order_waits_for_a_full_queue: full_queue(STRICT_ORDER);
    another_clients_job_is_not_counted_for_a_lost_one: replaced_job(DEFAULT);
}

/// The control: the fault that the other tests inject does reorder messages.
#[tokio::test]
async fn the_default_is_reordered_by_a_lost_message() {
    let mut pair = Pair::new(DEFAULT, json!({"deny_delete": true})).await;
    pair.b.rhio.allow_event("out_of_order_deny_delete");
    pair.start().await;
    let check = pair.a.check("S", "s.>", &pair.b, "S").await;
    // Nothing overtakes the lost message if the author happens to end an operation with it.
    eventually!(SOON, "a reordered message", {
        pair.replicate(Some((MIDDLE, PublishFault::Drop))).await;
        let report = check.now().await.unwrap();
        assert_eq!((report.lost.count, report.duplicated.count), (0, 0), "{report}");
        report.reordered.count > 0
    });
    pair.stop().await;
}

/// The destination's last sequence is then what it would be without both faults.
#[tokio::test]
async fn another_clients_write_does_not_hide_a_lost_message() {
    let mut pair = Pair::new(DEFAULT, json!({})).await;
    pair.b.rhio.allow_event("nats-overrun");
    pair.start().await;
    pair.replicate(None).await;
    pair.replicate(Some((MIDDLE, PublishFault::Replace))).await;
    pair.a.check("S", "s.>", &pair.b, "S").await.now().await.unwrap().assert_clean();
    pair.stop().await;
}

/// rhio has seen no other writer, and the queue's last sequence is what it would be without both faults.
async fn replaced_job(mode: Mode) {
    let mut pair = Pair::new(mode, json!({"retention": "workqueue"})).await;
    pair.start().await;
    pair.replicate(None).await;
    pair.replicate(Some((BATCH - 1, PublishFault::Replace))).await;
    pair.finish().await;
}

async fn lost_messages(mode: Mode) {
    let mut pair = Pair::new(mode, json!({"deny_delete": true})).await;
    pair.start().await;
    // A session's first message is sent alone, so only the second round loses the start of a batch.
    for index in [0, 0, MIDDLE, BATCH - 1] {
        println!("dropping message {index}");
        pair.replicate(Some((index, PublishFault::Drop))).await;
        pair.assert_delivered().await;
    }
    pair.finish().await;
}

async fn lost_acks(mode: Mode) {
    let mut pair = Pair::new(mode, json!({"deny_delete": true})).await;
    pair.start().await;
    for (index, fault) in [(MIDDLE, AckFault::Drop), (BATCH - 1, AckFault::Drop), (MIDDLE, AckFault::Disconnect)] {
        println!("{fault:?} at the ack of message {index}");
        pair.proxy.on_ack("S", (pair.published() + index + 1) as u64, fault);
        pair.replicate(None).await;
        pair.assert_delivered().await;
    }
    pair.finish().await;
}

async fn full_queue(mode: Mode) {
    let settings = json!({"retention": "workqueue", "discard": "new", "max_msgs": BATCH + MIDDLE});
    let mut pair = Pair::new(mode, settings).await;
    pair.b.rhio.allow_event("stream-full-messages");
    pair.start().await;
    pair.replicate(None).await;
    pair.publish(None).await;
    waits_with(&pair.b, "stream-full-messages", "max_msgs").await;
    pair.finish().await;
}

mod batched {
    use super::*;

    cases! {
        survives_lost_messages: lost_messages(DEFAULT.batched());
        exclusive_survives_lost_messages: lost_messages(EXCLUSIVE.batched());
        survives_lost_acks: lost_acks(DEFAULT.batched());
        exclusive_survives_lost_acks: lost_acks(EXCLUSIVE.batched());
        waits_for_a_full_queue: full_queue(DEFAULT.batched());
        exclusive_waits_for_a_full_queue: full_queue(EXCLUSIVE.batched());
        deduplicate_waits_for_a_full_queue: full_queue(DEDUPLICATE.batched());
        another_clients_job_is_not_counted_for_a_lost_one: replaced_job(DEFAULT.batched());
    }

    /// The text of the subscription's `stream-not-batched` notice.
    async fn notice(cluster: &Cluster) -> Option<String> {
        let subscriptions = cluster.rhio.get("/api/v1/subscriptions").await.json();
        let mut notices = subscriptions[0]["notices"].as_array()?.iter().map(ToString::to_string);
        notices.find(|notice| notice.contains("stream-not-batched"))
    }

    #[tokio::test]
    async fn falls_back_with_a_notice_when_the_flag_is_cleared_mid_batch() {
        let mut pair = Pair::new(DEFAULT.batched(), json!({"deny_delete": true})).await;
        pair.start().await;
        pair.replicate(None).await;
        assert_eq!(notice(&pair.b).await, None);
        let logged = pair.b.rhio.logs().len();
        pair.publish(Some((MIDDLE, PublishFault::Hold))).await;
        pair.until_fault().await;
        update_stream(&pair.b, "S", json!({"allow_batched": false})).await;
        pair.proxy.release();
        pair.assert_delivered().await;
        for line in &pair.b.rhio.logs()[logged..] {
            assert!(!line.is_loud(), "{}", line.raw);
        }
        assert_ne!(common::admin::info(&pair.b, "S").await["config"]["allow_batched"], true);
        eventually!(
            SOON,
            "the notice",
            notice(&pair.b).await.is_some_and(|notice| notice.contains("allow_batched is off"))
        );
        pair.finish().await;
    }

    #[tokio::test]
    async fn keeps_the_order_while_the_server_has_too_many_batches() {
        let limits = NatsOptions::new().jetstream("limits { batch { max_inflight_total: 1, timeout: \"2m\" } }");
        let b = Cluster::with("b", limits, |rhio| rhio).await;
        b.create_stream_with("OTHER", &["other"], json!({"allow_batched": true})).await;
        let mut pair = Pair::with_destination(b, DEFAULT.batched(), json!({"deny_delete": true})).await;
        // An application starts a batch, and does not commit it.
        let app = pair.b.client().await;
        app.publish_with_reply("other", "app.held.1.fail.1.0.$FI", "".into()).await.unwrap();
        eventually!(SOON, "the open batch", pair.b.stream_len("OTHER").await == 1);
        pair.start().await;
        pair.replicate(None).await;
        for _ in 0..3 {
            pair.replicate(Some((MIDDLE, PublishFault::Drop))).await;
            pair.assert_delivered().await;
        }
        assert!(pair.b.rhio.has_event("fast_ingest_declined"));
        pair.finish().await;
    }

    async fn hub() -> Cluster {
        Cluster::with("hub", NatsOptions::new().domain("hub").leaf_listener(), |rhio| rhio).await
    }

    #[tokio::test]
    async fn survives_a_lost_message_behind_a_leaf_node() {
        let mut pair = Pair::with_destination(hub().await, DEFAULT.batched(), json!({"deny_delete": true})).await;
        let leaf = NatsServer::start(leaf_of(&pair.b.nats, Some("leaf"), "")).await;
        until_linked(&pair.b.nats, &leaf).await;
        pair.proxy = NatsProxy::to(leaf.port()).await;
        pair.b.rhio.config.nats_endpoint = pair.proxy.address();
        pair.b.rhio.config.nats_lines.push_str("  domain: hub\n");
        pair.start().await;
        pair.replicate(None).await;
        pair.replicate(Some((MIDDLE, PublishFault::Drop))).await;
        pair.finish().await;
    }

    /// That stream lacks the flag, and would reject every message of a batch.
    #[tokio::test]
    async fn a_second_stream_behind_a_leaf_node_still_gets_every_message() {
        let hub = hub().await;
        hub.create_stream("HUB", &["s.>"]).await;
        let leaf = Cluster::with("b", leaf_of(&hub.nats, Some("leaf"), ""), |rhio| rhio).await;
        until_linked(&hub.nats, &leaf.nats).await;
        let mut pair = Pair::with_destination(leaf, DEFAULT.batched(), json!({})).await;
        pair.start().await;
        pair.replicate(None).await;
        pair.a.check("S", "s.>", &hub, "HUB").await.until_clean(SOON).await.assert_clean();
        eventually!(SOON, "the notice", notice(&pair.b).await.is_some_and(|notice| notice.contains("a second stream")));
        pair.finish().await;
    }
}
