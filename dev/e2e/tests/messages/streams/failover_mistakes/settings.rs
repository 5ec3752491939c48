//! A consumer moves with the source's settings, or not at all.

use std::time::Duration;

use common::admin::api;
use common::failover::runbook::job;
use common::{SOON, finish, start, update_stream};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::{continues_with, fails, info, sites};
use crate::streams::consumers::{consume, declare, shows};

const SECOND: u64 = 1_000_000_000;

async fn create(site: &Cluster, name: &str, mut config: Value) {
    config["durable_name"] = name.into();
    let request = json!({ "stream_name": "S", "config": config });
    api(&site.client().await, &format!("CONSUMER.CREATE.S.{name}"), request).await;
}

async fn delete(site: &Cluster, name: &str) {
    api(&site.client().await, &format!("CONSUMER.DELETE.S.{name}"), Value::Null).await;
}

async fn settings(site: &Cluster, name: &str) -> Value {
    let mut config = info(site, name).await["config"].take();
    config.as_object_mut().unwrap().remove("pause_until");
    config["metadata"].as_object_mut().unwrap().retain(|key, _| !key.starts_with("_nats."));
    config
}

/// Started sites whose streams delete a consumer after this many seconds without use.
async fn limited_sites(seconds: u64) -> (Cluster, Cluster) {
    let (mut a, mut b) = sites(3).await;
    let limits = json!({ "consumer_limits": { "inactive_threshold": seconds * SECOND } });
    update_stream(&a, "S", limits.clone()).await;
    b.create_stream_with("S", &["s.>"], limits).await;
    start(&mut a, &mut b).await;
    consume(&declare(&a, "billing", "").await, 1).await;
    (a, b)
}

#[tokio::test]
async fn every_setting_moves_even_if_the_source_has_recreated_the_consumer() {
    let pull = json!({
        "description": "all pull settings", "ack_policy": "all", "max_deliver": 5, "backoff": [SECOND, 2 * SECOND],
        "filter_subjects": ["s.x", "s.y"], "replay_policy": "original", "sample_freq": "10%", "max_waiting": 7,
        "max_ack_pending": 9, "headers_only": true, "max_batch": 3, "max_expires": SECOND, "max_bytes": 4096,
        "inactive_threshold": 3600 * SECOND, "num_replicas": 1, "mem_storage": true, "metadata": { "team": "billing" },
        "priority_groups": ["jobs"], "priority_policy": "pinned_client", "priority_timeout": 9 * SECOND,
    });
    let push = json!({
        "ack_policy": "explicit", "ack_wait": 7 * SECOND, "filter_subject": "s.x", "deliver_subject": "inbox",
        "deliver_group": "workers", "rate_limit_bps": 8192, "flow_control": true, "idle_heartbeat": SECOND,
    });
    let consumers = [("billing-pull", pull), ("billing-push", push)];
    let (mut a, mut b) = sites(2).await;
    for (name, _) in &consumers {
        declare(&a, name, "").await;
    }
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "billing-push", "ready": true })).await;
    let mut expected = Vec::new();
    for (name, config) in &consumers {
        delete(&a, name).await;
        create(&a, name, config.clone()).await;
        expected.push(settings(&a, name).await);
    }
    job(&b.rhio, "promote orders --dry-run").await;

    // rhio does not copy this setting.
    create(&a, "billing-source", json!({ "ack_policy": "explicit", "sourcing": true })).await;
    shows(&b, json!({ "ready": false, "reason": "its setting 'sourcing' differs from the source's" })).await;
    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "'billing-source' would not have the source's setting 'sourcing'").await;
    delete(&a, "billing-source").await;
    shows(&b, json!({ "name": "billing-source", "source_ack_floor": null })).await;
    delete(&b, "billing-source").await;
    job(&b.rhio, "promote orders").await;
    for ((name, _), expected) in consumers.iter().zip(expected) {
        assert_eq!(settings(&b, name).await, expected);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn consumers_move_between_streams_that_limit_their_inactivity() {
    const LIMIT: u64 = 3600;
    let (mut a, b) = limited_sites(LIMIT).await;
    let expected = settings(&a, "billing").await;
    job(&a.rhio, "demote orders").await;
    job(&b.rhio, "promote orders").await;
    assert_eq!(settings(&b, "billing").await, expected);
    consume(&declare(&b, "billing", "").await, 1).await;

    // Each change of the threshold restarts its timer.
    a.rhio.terminate().await;
    let before = info(&a, "billing").await["config"]["inactive_threshold"].take();
    a.start().await;
    eventually!(SOON, "a renewal", info(&a, "billing").await["config"]["inactive_threshold"] != before);

    job(&b.rhio, "demote orders").await;
    job(&a.rhio, "promote orders").await;
    assert_eq!(settings(&a, "billing").await, expected);
    continues_with(&a, &["2"]).await;
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for 30 s: make test-release"]
    async fn paused_consumers_outlive_their_streams_limit() {
        const LIMIT: u64 = 20;
        let (a, b) = limited_sites(LIMIT).await;
        job(&a.rhio, "demote orders").await;
        shows(&b, json!({ "name": "billing", "next_sequence": 2 })).await;
        let created =
            async || [info(&a, "billing").await["created"].take(), info(&b, "billing").await["created"].take()];
        let before = created().await;
        // The elapsed time is the subject.
        tokio::time::sleep(Duration::from_secs(LIMIT + 5)).await;
        assert_eq!(created().await, before);
        job(&b.rhio, "promote orders").await;
        continues_with(&b, &["1", "2"]).await;
        finish(a, b).await;
    }
}
