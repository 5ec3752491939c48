//! A planned move of several subscriptions changes all of them, or none.

use async_nats::jetstream::consumer::{DeliverPolicy, pull};
use common::admin::api;
use common::{delete_stream, finish};
use serde_json::{Value, json};
use testkit::Cluster;

use super::{consume, context, expect, expect_soon, failover_sites};

/// `S0` and `S3` have a consumer.
const STREAMS: usize = 4;

async fn assert_paused(site: &Cluster, expected: bool) {
    let client = site.client().await;
    for stream in ["S0", "S3"] {
        let info = api(&client, &format!("CONSUMER.INFO.{stream}.app"), Value::Null).await;
        assert_eq!(info["paused"] == true, expected, "{stream} at {}", site.rhio.name());
    }
}

#[tokio::test]
async fn a_gap_or_a_refused_subscription_leaves_every_consumer_paused() {
    let (a, mut b) = failover_sites(STREAMS).await;
    b.rhio.allow_event("standby-incomplete");
    a.create_stream_with("JOBS", &["jobs"], json!({ "retention": "workqueue" })).await;
    expect(&a, "demote --all", 0, "demoted").await;
    expect(&b, "promote --all", 1, "'JOBS'").await;
    assert_paused(&b, true).await;
    delete_stream(&a, "JOBS").await;

    let last =
        pull::Config { durable_name: Some("last".into()), deliver_policy: DeliverPolicy::Last, ..Default::default() };
    context(&a).await.create_consumer_on_stream(last, "S3").await.unwrap();
    expect(&b, "promote --all", 1, "no consumer was promoted").await;
    assert_paused(&b, true).await;
    context(&a).await.delete_consumer_from_stream("last", "S3").await.unwrap();

    expect_soon(&b, "promote --all", 0, "promoted 1 consumer").await;
    assert_paused(&a, true).await;
    consume(&b, STREAMS, "2").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_demotion_that_fails_for_one_subscription_pauses_no_consumer() {
    let (mut a, b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let mut entries = Vec::new();
    for (index, consumer) in [(0, "app"), (1, "typo"), (3, "app")] {
        super::add_stream(&context(&a).await, index).await;
        let config = pull::Config { durable_name: Some("app".into()), ..Default::default() };
        context(&a).await.create_consumer_on_stream(config, format!("S{index}")).await.unwrap();
        let subject = format!("s{index}");
        let stream = format!("S{index}");
        entries.push(json!({ "node": "b", "subject": subject, "stream": stream, "consumers": [consumer] }));
    }
    common::entries::configure(&mut a, &[&b], &json!({ "subscribe": { "nats_subjects": entries } }));
    common::expect_restarts(&mut a);
    a.start().await;
    expect(&a, "demote --all", 1, "no durable consumer here matches 'typo'").await;
    assert_paused(&a, false).await;
    a.rhio.finish().await;
}
