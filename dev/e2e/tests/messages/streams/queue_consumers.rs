//! `consumers` on a publication of a work queue or an interest stream.

use common::queues::{fill, work};
use common::{SOON, expect_departures, finish, start, texts, wait_for_records, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

const CODE: &str = "consumers-on-queue";

/// `b` subscribes to `a`'s stream `S`. Neither runs yet.
async fn sites(retention: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    b.subscribe("s.>", "S", &a);
    publish_with(&mut a, "consumers: ['*']");
    a.rhio.allow_event(CODE);
    b.rhio.allow_events(["source-unavailable", "author-publishes-nothing"]);
    expect_departures(&mut b);
    (a, b)
}

fn publish_with(author: &mut Cluster, setting: &str) {
    let yaml = format!("publish:\n  nats_subjects:\n    - {{ subject: 's.>', stream: S, {setting} }}\n");
    author.rhio.rewrite_config(|config| config.extra = yaml);
}

async fn assert_check_fails(author: &Cluster, cause: &str) {
    let output = author.rhio.cli(&["check", "--json"]).await;
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let finding = findings.iter().find(|finding| finding["check"] == "publish_stream").unwrap();
    assert!(finding["result"] == "fail" && finding["detail"].as_str().unwrap().contains(cause), "{finding}");
}

#[tokio::test]
async fn a_work_queue_is_left_to_its_workers() {
    let (mut a, mut b) = sites("workqueue").await;
    let jobs = fill(&a, "s.x", 0..20).await;
    start(&mut a, &mut b).await;
    waits_with(&a, CODE, "limits retention").await;
    assert_check_fails(&a, "work queue").await;
    assert_eq!(work(&a, "S", 20).await, jobs);
    assert_eq!(b.stream_len("S").await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn a_reload_that_adds_consumers_releases_the_work_queue() {
    let (mut a, mut b) = sites("workqueue").await;
    start(&mut a, &mut b).await;
    waits_with(&a, CODE, "remove 'consumers'").await;
    publish_with(&mut a, "");
    a.rhio.reload();
    let moved = fill(&a, "s.x", 0..5).await;
    eventually!(SOON, "the jobs to be taken", a.stream_len("S").await == 0);

    publish_with(&mut a, "consumers: ['*']");
    a.rhio.reload();
    waits_with(&a, CODE, "limits retention").await;
    let jobs = fill(&a, "s.x", 5..10).await;
    assert_eq!(work(&a, "S", 5).await, jobs);
    assert_eq!(texts(&wait_for_records(&b, "S", 5).await), moved);
    finish(a, b).await;
}

#[tokio::test]
async fn a_job_in_flight_when_consumers_is_added_reaches_only_one_site() {
    let (mut a, mut b) = sites("workqueue").await;
    publish_with(&mut a, "");
    expect_departures(&mut a);
    // The subscriber stores the job, and the author dies before it has acknowledged it.
    a.rhio.set_env("RHIO_FAILPOINTS", "applied-heard:1");
    let moved = fill(&a, "s.x", 0..1).await;
    b.start().await;
    a.rhio.spawn().unwrap();
    a.rhio.wait_exit(SOON).await.unwrap();
    wait_for_records(&b, "S", 1).await;
    assert_eq!(a.stream_len("S").await, 1);

    let jobs = fill(&a, "s.x", 1..4).await;
    publish_with(&mut a, "consumers: ['*']");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    a.start().await;
    waits_with(&a, CODE, "limits retention").await;
    assert_eq!(work(&a, "S", 3).await, jobs);
    assert_eq!(texts(&common::records(&b, "S").await), moved);
    finish(a, b).await;
}

#[tokio::test]
async fn jobs_of_a_closed_log_are_replicated_before_the_queue_is_released() {
    let (mut a, mut b) = sites("workqueue").await;
    publish_with(&mut a, "");
    common::expect_nats_outage(&mut a);
    common::expect_restarts(&mut b);
    let moved = fill(&a, "s.x", 0..2).await;
    a.start().await;
    eventually!(SOON, "the jobs to be signed", common::counted(&a, "rhio_sealed_messages_total").await == 2.0);
    a.rhio.terminate().await;
    // This closes the log.
    a.nats.restart().await;

    let jobs = fill(&a, "s.x", 2..4).await;
    publish_with(&mut a, "consumers: ['*']");
    start(&mut a, &mut b).await;
    waits_with(&a, CODE, "limits retention").await;
    assert_eq!(work(&a, "S", 2).await, jobs);
    assert_eq!(texts(&common::records(&b, "S").await), moved);
    finish(a, b).await;
}

#[tokio::test]
async fn a_rejected_job_does_not_block_the_release() {
    let (mut a, mut b) = sites("workqueue").await;
    publish_with(&mut a, "signatures: require");
    a.rhio.allow_events(["message-not-replicable", "messages-lost"]);
    b.rhio.allow_event("messages-lost");
    common::expect_restarts(&mut b);
    let jobs = fill(&a, "s.x", 0..1).await;
    let key = rhio_client::key(a.rhio.folder().join("app.txt")).unwrap();
    let app =
        rhio_client::Publisher::connect(rhio_client::nats(&a.nats.endpoint()).unwrap(), &key, None).await.unwrap();
    app.publish(rhio_client::Message::new("s.x", "signed")).await.unwrap();
    start(&mut a, &mut b).await;
    eventually!(SOON, "the signed job to leave the queue", a.stream_len("S").await == 1);

    publish_with(&mut a, "signatures: require, consumers: ['*']");
    a.rhio.reload();
    waits_with(&a, CODE, "limits retention").await;
    assert_eq!(work(&a, "S", 1).await, jobs);
    finish(a, b).await;
}

#[tokio::test]
async fn an_interest_stream_is_reported_and_keeps_its_messages_for_both() {
    let (mut a, mut b) = sites("interest").await;
    work(&a, "S", 0).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "a health problem", {
        let health = a.rhio.get("/api/v1/status").await.json()["health"].clone();
        let is_reported = health["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == CODE);
        if is_reported && health["status"] == "Degraded" { Ok(()) } else { Err(health.to_string()) }
    });
    assert_check_fails(&a, "interest retention").await;
    let jobs = fill(&a, "s.x", 0..20).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), jobs);
    assert_eq!(work(&a, "S", 20).await, jobs);
    finish(a, b).await;
}
