//! Moves that would skip or replay messages: operator mistakes, and consumers that are hard to move.

use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull, push};
use common::admin::{api, holds, send};
use common::failover::runbook::{self, job};
use common::{SOON, expect_restarts, finish, start, stream, update_stream};
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use crate::streams::consumers::{consume, declare, durable, receive, shows};

mod listing;
mod proofs;
mod settings;

/// The runbook's two sites, not started, with the given number of messages at the primary.
async fn sites(messages: u32) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    runbook::set_up(&mut a, &mut b).await;
    expect_restarts(&mut a);
    expect_restarts(&mut b);
    send(&a, 0..messages).await;
    (a, b)
}

/// The same, started, after `billing` has processed two of six messages.
async fn following_sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = sites(6).await;
    consume(&declare(&a, "billing", "").await, 2).await;
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "billing", "next_sequence": 3, "active": "source", "ready": true })).await;
    (a, b)
}

async fn fails(site: &Cluster, command: &str, reason: &str) {
    let arguments: Vec<_> = command.split_whitespace().chain(["--json"]).collect();
    let output = site.rhio.cli(&arguments).await;
    assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(reason), "{command}: {output:?}");
}

async fn reports(site: &Cluster, code: &str) {
    eventually!(SOON, format!("health to report {code}"), {
        let problems = site.rhio.get("/api/v1/status").await.json()["health"]["problems"].to_string();
        if problems.contains(code) { Ok(()) } else { Err(problems) }
    });
}

async fn info(site: &Cluster, consumer: &str) -> Value {
    api(&site.client().await, &format!("CONSUMER.INFO.S.{consumer}"), Value::Null).await
}

/// Asserts that these are all the messages that `billing` has left.
async fn continues_with(site: &Cluster, expected: &[&str]) {
    assert_eq!(info(site, "billing").await["num_pending"], expected.len());
    assert_eq!(consume(&declare(site, "billing", "").await, expected.len()).await, expected);
}

#[tokio::test]
async fn a_standby_that_lacks_part_of_the_backlog_is_refused() {
    let (a, b) = following_sites().await;
    for limit in [2, -1] {
        update_stream(&b, "S", json!({ "max_msgs": limit })).await;
    }
    shows(&b, json!({ "name": "billing", "missing": 2, "ready": false })).await;
    reports(&b, "consumer-backlog-missing").await;
    fails(&b, "verify orders", "2 messages that consumer 'billing' has yet to process").await;
    fails(&b, "promote orders --dry-run", "would skip 2 messages").await;
    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "would skip 2 messages").await;
    fails(&b, "promote orders --consumer billing", "would skip 2 messages").await;
    let forced = job(&b.rhio, "promote orders --force --dry-run").await;
    assert_eq!(forced["moves"][0]["consumers"][0]["skipped"], 2, "{forced}");

    job(&a.rhio, "promote orders").await;
    assert_eq!(consume(&declare(&a, "billing", "").await, 2).await, ["2", "3"]);
    runbook::run("Planned move", &a.rhio, &b.rhio).await;
    continues_with(&b, &["4", "5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_consumer_declared_at_both_sites_keeps_the_used_position() {
    let (mut a, mut b) = sites(6).await;
    b.create_stream("S", &["s.>"]).await;
    declare(&b, "billing", "").await;
    consume(&declare(&a, "billing", "").await, 4).await;
    start(&mut a, &mut b).await;
    tokio::join!(reports(&a, "consumers-both-active"), reports(&b, "consumers-both-active"));

    job(&a.rhio, "demote orders").await;
    reports(&a, "consumers-diverged").await;
    fails(&b, "promote orders", "run 'rhio demote orders' here and promote again").await;
    assert_eq!(info(&a, "billing").await["num_pending"], 2);
    job(&b.rhio, "demote orders").await;
    job(&b.rhio, "promote orders").await;
    continues_with(&b, &["4", "5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_forgotten_drill_does_not_replace_the_primarys_position() {
    let (a, b) = following_sites().await;
    job(&b.rhio, "promote orders --force").await;
    consume(&declare(&b, "billing", "").await, 3).await;
    tokio::join!(reports(&a, "consumers-both-active"), reports(&b, "consumers-both-active"));
    fails(&b, "promote orders --dry-run", "already active here and at the source").await;

    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "would skip 3 messages").await;
    job(&b.rhio, "demote orders").await;
    job(&b.rhio, "promote orders").await;
    continues_with(&b, &["2", "3", "4", "5"]).await;
    shows(&a, json!({ "name": "billing", "next_sequence": 7, "active": "source", "ready": true })).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_drill_cannot_keep_a_message_that_the_primary_has_yet_to_receive() {
    let (a, b) = following_sites().await;
    consume(&declare(&a, "billing", "").await, 4).await;
    a.rhio.cli_ok(&["pause", "orders"]).await;
    job(&b.rhio, "promote orders --force").await;
    send(&b, 6..7).await;
    assert_eq!(consume(&declare(&b, "billing", "").await, 1).await, ["6"]);

    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "would skip 1 message ").await;
    job(&b.rhio, "demote orders").await;
    job(&b.rhio, "promote orders").await;
    continues_with(&b, &["6"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_drills_acks_above_its_floor_count_as_skipped() {
    let (a, b) = following_sites().await;
    job(&b.rhio, "promote orders --force").await;
    let drill = declare(&b, "billing", "").await;
    drill.fetch().max_messages(1).messages().await.unwrap().next().await.unwrap().unwrap();
    assert_eq!(consume(&drill, 2).await, ["3", "4"]);

    job(&a.rhio, "demote orders").await;
    let forced = job(&b.rhio, "promote orders --force").await;
    assert_eq!(forced["moves"][0]["consumers"][0]["skipped"], 3, "{forced}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_forgotten_drill_is_undone_without_the_primary() {
    let (mut a, b) = following_sites().await;
    job(&b.rhio, "promote orders --force").await;
    consume(&declare(&b, "billing", "").await, 3).await;
    a.rhio.terminate().await;

    let forced = job(&b.rhio, "promote orders --force").await;
    assert_eq!(forced["moves"][0]["consumers"][0]["skipped"], 3, "{forced}");
    job(&b.rhio, "demote orders").await;
    job(&b.rhio, "promote orders --force").await;
    continues_with(&b, &["2", "3", "4", "5"]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_primary_that_was_used_after_a_failover_waits_for_the_operator() {
    let (mut a, b) = following_sites().await;
    a.rhio.terminate().await;
    job(&b.rhio, "promote orders --force").await;
    consume(&declare(&b, "billing", "").await, 3).await;
    a.start().await;
    reports(&a, "consumers-both-active").await;
    consume(&declare(&a, "billing", "").await, 1).await;

    job(&a.rhio, "demote orders").await;
    tokio::join!(reports(&a, "consumers-diverged"), reports(&b, "consumers-diverged"));
    assert_eq!(info(&a, "billing").await["num_pending"], 3);
    job(&b.rhio, "promote orders --force").await;
    job(&a.rhio, "promote orders --dry-run").await;
    runbook::run("Planned move", &b.rhio, &a.rhio).await;
    continues_with(&a, &["5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_inactive_threshold_counts_from_the_promotion() {
    const THRESHOLD: Duration = Duration::from_secs(40);
    let (mut a, mut b) = sites(3).await;
    let config = pull::Config { inactive_threshold: THRESHOLD, ..durable("billing", "") };
    consume(&stream(&a, "S").await.create_consumer(config.clone()).await.unwrap(), 1).await;
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "billing", "ready": true })).await;
    let threshold = async |site| info(site, "billing").await["config"]["inactive_threshold"].as_u64();
    assert_eq!(threshold(&b).await, None);

    job(&a.rhio, "demote orders").await;
    assert_eq!(threshold(&a).await, None);
    job(&b.rhio, "promote orders").await;
    assert_eq!(threshold(&b).await.map(Duration::from_nanos), Some(THRESHOLD));
    let consumer = stream(&b, "S").await.create_consumer_strict(config).await.unwrap();
    assert_eq!(consume(&consumer, 2).await, ["1", "2"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_selection_without_a_durable_consumer_is_not_promoted() {
    let (mut a, mut b) = sites(1).await;
    declare(&a, "biling", "").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "a notice", {
        let status = b.rhio.get("/api/v1/subscriptions").await.json();
        status[0]["notices"].to_string().contains("consumers-unmatched") && status[0]["standby_ready"] == false
    });
    holds(&b, 0..1).await;
    for command in ["promote orders", "promote orders --force", "promote orders --dry-run", "demote orders"] {
        fails(&b, command, "matches 'billing*'").await;
    }

    let named = pull::Config { name: Some("billing".into()), inactive_threshold: SOON * 10, ..Default::default() };
    stream(&a, "S").await.create_consumer(named).await.unwrap();
    shows(&b, json!({ "name": "billing", "role": "unsupported", "ready": false })).await;
    for command in ["promote orders", "promote orders --force"] {
        fails(&b, command, "no 'durable_name'").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_paused_push_consumer_sends_nothing_and_a_captured_target_is_refused() {
    let (mut a, mut b) = sites(2).await;
    let config = |name: &str, target: &str| push::Config {
        durable_name: Some(name.to_owned()),
        deliver_subject: target.to_owned(),
        ack_policy: AckPolicy::Explicit,
        idle_heartbeat: Duration::from_millis(100),
        flow_control: true,
        ..Default::default()
    };
    for (name, target) in [("billing", "inbox"), ("billing-captured", "orders")] {
        stream(&a, "S").await.create_consumer(config(name, target)).await.unwrap();
    }
    b.create_stream("OTHER", &["orders"]).await;
    let client = b.client().await;
    let mut inbox = client.subscribe("inbox").await.unwrap();
    client.flush().await.unwrap();
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "billing", "ready": true })).await;
    shows(&b, json!({ "name": "billing-captured", "role": "unsupported" })).await;
    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "local stream 'OTHER' captures").await;
    assert!(inbox.next().now_or_never().is_none(), "the paused copy has sent a message");

    job(&b.rhio, "promote orders --consumer billing").await;
    let mut payloads = Vec::new();
    while payloads.len() < 2 {
        let message = tokio::time::timeout(SOON, inbox.next()).await.unwrap().unwrap();
        payloads.extend(message.status.is_none().then_some(message.payload));
    }
    assert_eq!(payloads, ["0", "1"]);
    stream(&b, "S").await.create_consumer_strict(config("billing", "inbox")).await.unwrap();
    assert_eq!(b.stream_len("OTHER").await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn a_consumer_of_new_messages_moves_only_without_a_backlog() {
    let (mut a, mut b) = sites(2).await;
    let config = pull::Config { deliver_policy: DeliverPolicy::New, ..durable("billing", "") };
    let original = stream(&a, "S").await.create_consumer(config.clone()).await.unwrap();
    send(&a, 2..6).await;
    consume(&original, 1).await;
    start(&mut a, &mut b).await;
    holds(&b, 0..6).await;
    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders --timeout 3s", "would skip 3 pending messages").await;
    let forced = job(&b.rhio, "promote orders --force --dry-run").await;
    assert!(forced.to_string().contains("has 3 messages, and starts here at sequence 4"), "{forced}");

    consume(&original, 3).await;
    job(&b.rhio, "promote orders").await;
    send(&b, 6..7).await;
    assert_eq!(consume(&stream(&b, "S").await.create_consumer(config).await.unwrap(), 1).await, ["6"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_drill_without_a_link_is_no_successor_once_it_has_ended() {
    let (mut a, b) = following_sites().await;
    a.rhio.terminate().await;
    job(&b.rhio, "promote orders --force").await;
    consume(&declare(&b, "billing", "").await, 3).await;
    job(&b.rhio, "demote orders").await;
    a.start().await;
    reports(&b, "consumers-diverged").await;

    job(&a.rhio, "demote orders").await;
    fails(&b, "promote orders", "would skip 3 messages").await;
    job(&a.rhio, "promote orders --force").await;
    continues_with(&a, &["2", "3", "4", "5"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_forgotten_drill_without_a_link_is_no_successor_of_an_idle_application() {
    let (mut a, b) = following_sites().await;
    a.rhio.terminate().await;
    job(&b.rhio, "promote orders --force").await;
    let application = declare(&a, "billing", "").await;
    consume(&application, 4).await;
    let _pull = application.batch().max_messages(1).expires(4 * SOON).messages().await.unwrap();
    a.start().await;
    reports(&a, "consumers-both-active").await;

    job(&a.rhio, "demote orders").await;
    reports(&a, "consumers-diverged").await;
    job(&b.rhio, "demote orders").await;
    job(&a.rhio, "promote orders --force").await;
    assert_eq!(info(&a, "billing").await["num_pending"], 0);
    shows(&b, json!({ "name": "billing", "next_sequence": 7, "active": "source", "ready": true })).await;
    finish(a, b).await;
}

#[tokio::test]
async fn cancelling_a_move_at_the_primary_ends_the_waiting_promotion() {
    const TOKEN: &str = "sesame-0123456789";
    let (a, mut b) = following_sites().await;
    b.rhio.rewrite_config(|config| config.extra += &format!("\napi: {{ token: {TOKEN} }}\n"));
    b.rhio.restart().await;
    let in_flight = receive(&declare(&a, "billing", "").await, 1).await;
    job(&a.rhio, "demote orders").await;
    let started = b.rhio.request("POST", "/api/v1/subscriptions/orders/promote?wait=0", Some(TOKEN), "").await.json();
    let path = format!("/api/v1/jobs/{}?wait=0", started["id"].as_str().unwrap());
    let job_says = async |text: &str| {
        eventually!(SOON, text.to_owned(), b.rhio.request("GET", &path, Some(TOKEN), "").await.body.contains(text));
    };
    job_says("unacknowledged messages").await;
    job(&a.rhio, "promote orders").await;
    in_flight[0].double_ack().await.unwrap();
    job_says("was cancelled at the source").await;
    shows(&b, json!({ "name": "billing", "role": "following", "active": "source" })).await;
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for 30 s: make test-release"]
    async fn a_move_that_is_left_after_its_demotion_is_reported() {
        let (a, b) = following_sites().await;
        job(&a.rhio, "demote orders").await;
        let is_reported = async |site: &Cluster| {
            let status = site.rhio.get("/api/v1/status").await.json();
            status["health"]["problems"].to_string().contains("consumers-not-active")
        };
        assert!(!is_reported(&a).await, "a move in progress is no problem");
        eventually!(2 * SOON, "both sites to report it", is_reported(&a).await && is_reported(&b).await);
        job(&b.rhio, "promote orders").await;
        eventually!(SOON, "the problem to end", !is_reported(&a).await && !is_reported(&b).await);
        finish(a, b).await;
    }
}
