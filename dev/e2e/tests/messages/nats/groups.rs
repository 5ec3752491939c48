//! Small operations that have arrived together share their bursts.

use std::collections::HashSet;

use common::admin::info;
use common::{SOON, counted, records, wait_for_commits};
use serde_json::json;
use testkit::{PublishFault, eventually};

use crate::nats::writes::{BATCH, DEFAULT, EXCLUSIVE, MIDDLE, Mode, Pair, cases};

/// Publishes a batch with one operation for each message, while the subscriber is frozen.
async fn replicate_singly(pair: &mut Pair, fault: Option<PublishFault>) {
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
}

#[tokio::test]
async fn an_exclusive_stream_needs_fewer_intents_than_operations() {
    let mut pair = Pair::new(EXCLUSIVE, json!({})).await;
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
