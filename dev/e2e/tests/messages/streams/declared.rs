//! Applications that declare their stream, or use its publish features, at the standby.

use std::ops::Range;

use async_nats::jetstream::{self, stream};
use common::admin::info;
use common::failover::app::App;
use common::failover::runbook;
use common::queues::fill;
use common::{SOON, delete_stream, finish, publish, records, start, texts, update_stream};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

const MAX_MSGS: u32 = 500;
/// The largest message of the test, with its subject and batch headers.
const MESSAGE_SIZE: u32 = 100;

/// The runbook's sites. Neither runs yet.
async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    runbook::set_up(&mut a, &mut b).await;
    (a, b)
}

/// What the application does at every start. Client libraries create or update, so it does both.
async fn declare_stream(site: &Cluster) {
    let config = stream::Config {
        name: "S".into(),
        subjects: vec!["s.>".into()],
        max_messages: MAX_MSGS.into(),
        max_bytes: (MAX_MSGS * (MESSAGE_SIZE + 400)).into(),
        allow_atomic_publish: true,
        metadata: [("owner".to_owned(), "billing".to_owned())].into(),
        ..Default::default()
    };
    let context = jetstream::new(site.client().await);
    context.create_stream(config.clone()).await.unwrap();
    context.update_stream(config).await.unwrap();
}

/// Publishes each number as a message of one atomic batch.
async fn publish_batch(site: &Cluster, numbers: Range<u32>) {
    let client = site.client().await;
    for (sequence, number) in (1..).zip(numbers.clone()) {
        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Batch-Id", numbers.start.to_string());
        headers.insert("Nats-Batch-Sequence", u32::to_string(&sequence));
        if number + 1 == numbers.end {
            headers.insert("Nats-Batch-Commit", "1");
        }
        let reply = client.request_with_headers("s.x", headers, number.to_string().into()).await.unwrap().payload;
        assert!(!String::from_utf8_lossy(&reply).contains("error"), "{reply:?}");
    }
}

fn numbers(range: Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

async fn wait_until_holds(site: &Cluster, range: Range<u32>) {
    let expected = numbers(range);
    eventually!(SOON, format!("the messages at {}", site.rhio.name()), {
        let found = texts(&records(site, "S").await);
        if found == expected { Ok(()) } else { Err(format!("it has {:?} to {:?}", found.first(), found.last())) }
    });
}

async fn standby_finding(site: &Cluster) -> Value {
    let findings: Vec<Value> = serde_json::from_slice(&site.rhio.cli(&["check", "--json"]).await.stdout).unwrap();
    findings.into_iter().find(|finding| finding["check"] == "standby_stream").expect("a finding")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_that_declares_its_stream_moves_with_a_full_backlog() {
    let (mut a, mut b) = sites().await;
    delete_stream(&a, "S").await;
    tokio::join!(declare_stream(&a), declare_stream(&b));
    start(&mut a, &mut b).await;
    let app = App::start(&a).await;
    fill(&a, "s.x", 0..100).await;
    app.wait_for_count(100).await;
    let mut processed = app.stop().await;
    wait_until_holds(&b, 0..100).await;
    for first in (100..600).step_by(50) {
        publish_batch(&a, first..first + 50).await;
    }

    runbook::run("Planned move", &a.rhio, &b.rhio).await;
    declare_stream(&b).await;
    let app = App::start(&b).await;
    app.wait_for_count(MAX_MSGS as usize).await;
    publish_batch(&b, 600..610).await;
    app.wait_for(&"609".into()).await;
    processed.extend(app.stop().await);
    assert_eq!(processed, numbers(0..610));
    for site in [&a, &b] {
        wait_until_holds(site, 110..610).await;
    }
    assert_eq!(standby_finding(&b).await["result"], "ok");
    finish(a, b).await;
}

#[tokio::test]
async fn check_explains_the_set_up_and_warns_of_a_limit_in_bytes_alone() {
    let (a, b) = sites().await;
    update_stream(&a, "S", json!({"max_bytes": 100_000})).await;
    let (limited, missing) = tokio::join!(standby_finding(&a), standby_finding(&b));
    assert!(limited["result"] == "warn" && limited["remedy"].as_str().unwrap().contains("max_msgs"), "{limited}");
    assert!(missing["remedy"].as_str().unwrap().contains("before rhio starts"), "{missing}");
}

#[tokio::test]
async fn a_created_stream_accepts_batches_and_schedules() {
    let (mut a, mut b) = sites().await;
    let features = json!({"allow_atomic": true, "allow_batched": true, "allow_msg_schedules": true});
    update_stream(&a, "S", features).await;
    publish_batch(&a, 0..3).await;
    start(&mut a, &mut b).await;
    let config = info(&b, "S").await["config"].clone();
    wait_until_holds(&b, 0..3).await;

    publish_batch(&b, 3..6).await;
    let schedule = [("Nats-Schedule", "@at 2000-01-01T00:00:00Z"), ("Nats-Schedule-Target", "s.x")];
    publish(&b, "s.timer", &schedule, "6").await;
    wait_until_holds(&a, 0..7).await;
    assert_eq!(config["allow_batched"], true);
    finish(a, b).await;
}
