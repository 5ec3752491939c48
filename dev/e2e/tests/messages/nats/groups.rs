//! Small operations that have arrived together share their bursts.

use std::collections::HashSet;

use common::admin::info;
use common::{SOON, counted, records, wait_for_commits};
use serde_json::json;
use testkit::{PublishFault, eventually};

use crate::nats::writes::{BATCH, DEFAULT, EXCLUSIVE, MIDDLE, Mode, Pair, cases};

/// Publishes a batch with one operation for each message, while the subscriber is frozen.
async fn publish_singly(pair: &mut Pair, fault: Option<PublishFault>) {
    let first = pair.published();
    pair.b.rhio.pause();
    for _ in 0..BATCH {
        pair.publisher.publish(1).await;
        eventually!(
            SOON,
            "a signature",
            counted(&pair.a, "rhio_sealed_messages_total").await == pair.published() as f64
        );
    }
    if let Some(fault) = fault {
        pair.proxy.on_publish(pair.publisher.acknowledged[first + MIDDLE].payload.clone(), fault);
    }
    pair.b.rhio.resume();
}

async fn replicate_singly(pair: &mut Pair, fault: Option<PublishFault>) {
    publish_singly(pair, fault).await;
    wait_for_commits(&pair.b, pair.published() as u32).await;
    pair.until_fault().await;
}

async fn each_message_names_its_operation(mode: Mode, fault: Option<PublishFault>) {
    let mut pair = Pair::new(mode, json!({"deny_delete": true})).await;
    pair.start().await;
    pair.replicate(None).await;
    replicate_singly(&mut pair, fault).await;
    pair.assert_delivered().await;
    let stored = records(&pair.b, "S").await;
    let operations = stored[BATCH..].iter().filter_map(|record| record.header("X-Rhio-Operation")?.strip_suffix("/0"));
    assert_eq!(operations.collect::<HashSet<_>>().len(), BATCH);
    pair.finish().await;
}

cases! {
    plain_bursts: each_message_names_its_operation(DEFAULT, None);
    exclusive_with_a_lost_message: each_message_names_its_operation(EXCLUSIVE, Some(PublishFault::Drop));
    an_exclusive_stream_shares_intents: fewer_intents_than_operations("limits");
    an_exclusive_queue_shares_intents: fewer_intents_than_operations("workqueue");
}

#[tokio::test]
async fn a_crash_within_a_group_repeats_no_consumed_job_of_an_exclusive_queue() {
    let mut pair = Pair::new(EXCLUSIVE, json!({"retention": "workqueue"})).await;
    pair.start().await;
    pair.replicate(None).await;
    publish_singly(&mut pair, Some(PublishFault::Blackhole)).await;
    pair.until_fault().await;
    pair.b.rhio.kill();
    eventually!(SOON, "NATS to read what was in flight", pair.proxy.connections() == 0);
    pair.consume().await;
    assert_eq!(pair.consumed.len(), BATCH + MIDDLE);
    pair.b.start().await;
    pair.finish().await;
}

async fn fewer_intents_than_operations(retention: &str) {
    let mut pair = Pair::new(EXCLUSIVE, json!({"retention": retention})).await;
    pair.start().await;
    pair.replicate(None).await;
    let before = state_writes(&pair).await;
    replicate_singly(&mut pair, None).await;
    let writes = state_writes(&pair).await - before;
    assert!(writes < BATCH as u64, "{writes} writes to the state stream");
    pair.finish().await;
}

async fn state_writes(pair: &Pair) -> u64 {
    info(&pair.b, "RHIO").await["state"]["last_seq"].as_u64().unwrap()
}

mod batched {
    use super::*;

    cases! {
        with_a_lost_message: each_message_names_its_operation(DEFAULT.batched(), Some(PublishFault::Drop));
    }
}
