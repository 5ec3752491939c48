//! Durable consumers that follow their source.

use async_nats::jetstream::Message;
use async_nats::jetstream::consumer::{DeliverPolicy, PullConsumer, pull, push};
use common::admin::send;
use common::failover::runbook;
use common::{
    SOON, delete_stream, expect_nats_outage, expect_restarts, finish, pair, publish, start, stream, update_stream,
    wait_for_records,
};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

fn share(cluster: &mut Cluster) {
    let yaml = "publish:\n  nats_subjects:\n    - { subject: 's.>', stream: S, consumers: ['*'] }\n";
    cluster.rhio.rewrite_config(|config| config.extra = yaml.to_owned());
    expect_nats_outage(cluster);
}

/// Follows the consumers of each `(author, local_subject)`.
fn follow(cluster: &mut Cluster, authors: &[(&Cluster, &str)]) {
    let mut yaml = "subscribe:\n  nats_subjects:\n".to_owned();
    for (author, local) in authors {
        let key = author.rhio.public_key();
        yaml += &format!(
            "    - {{ subject: 's.>', local_subject: '{local}', stream: S, public_key: '{key}', consumers: ['*'] }}\n"
        );
    }
    cluster.rhio.rewrite_config(|config| config.extra = yaml);
    expect_nats_outage(cluster);
}

async fn following_pair() -> (Cluster, Cluster) {
    let (mut a, mut b) = pair().await;
    share(&mut a);
    follow(&mut b, &[(&a, "s.>")]);
    (a, b)
}

/// `b` follows `a` under `s.a.>`, and `c` under `s.c.>`.
async fn following_two_authors() -> (Cluster, Cluster, Cluster) {
    let ((mut a, mut b), mut c) = tokio::join!(pair(), Cluster::new("c"));
    c.create_stream("S", &["s.>"]).await;
    link(&mut c, &mut b);
    share(&mut a);
    share(&mut c);
    follow(&mut b, &[(&a, "s.a.>"), (&c, "s.c.>")]);
    (a, b, c)
}

pub fn durable(name: &str, filter: &str) -> pull::Config {
    pull::Config { durable_name: Some(name.to_owned()), filter_subject: filter.to_owned(), ..Default::default() }
}

pub async fn declare(cluster: &Cluster, name: &str, filter: &str) -> PullConsumer {
    stream(cluster, "S").await.create_consumer(durable(name, filter)).await.unwrap()
}

pub async fn receive(consumer: &PullConsumer, count: usize) -> Vec<Message> {
    consumer.batch().max_messages(count).expires(SOON).messages().await.unwrap().try_collect().await.unwrap()
}

/// Receives and acknowledges messages. Returns their payloads.
pub async fn consume(consumer: &PullConsumer, count: usize) -> Vec<String> {
    let mut texts = Vec::new();
    for message in receive(consumer, count).await {
        message.double_ack().await.unwrap();
        texts.push(String::from_utf8_lossy(&message.payload).into_owned());
    }
    texts
}

/// Waits until status has a consumer with these fields.
pub async fn shows(cluster: &Cluster, fields: Value) {
    eventually!(SOON, format!("a consumer with {fields}"), {
        let status = cluster.rhio.get("/api/v1/subscriptions").await.json();
        let mut consumers =
            status.as_array().into_iter().flatten().filter_map(|entry| entry["consumers"].as_array()).flatten();
        let is_shown =
            consumers.any(|consumer| fields.as_object().unwrap().iter().all(|(key, value)| consumer[key] == *value));
        if is_shown { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Every attempt must fail. A slow one may time out before it has found the reason.
pub async fn refuses_promotion(cluster: &Cluster, reason: &str) {
    eventually!(SOON, format!("a refusal with '{reason}'"), {
        let output = cluster.rhio.cli(&["promote", "S", "--timeout", "4s", "--json"]).await;
        assert!(!output.status.success(), "{output:?}");
        if String::from_utf8_lossy(&output.stdout).contains(reason) { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[tokio::test]
async fn filtered_consumers_of_two_authors_continue_under_local_subjects() {
    let (mut a, mut b, mut c) = following_two_authors().await;
    for author in [&a, &c] {
        for (subject, text) in [("s.x", "1"), ("s.y", "2"), ("s.x", "3"), ("s.y", "4"), ("s.x", "5")] {
            publish(author, subject, &[], text).await;
        }
    }
    consume(&declare(&a, "billing", "s.x").await, 2).await;
    consume(&declare(&c, "audit", "").await, 3).await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&b, "S", 10).await;

    b.rhio.cli_ok(&["promote", "--all"]).await;
    assert_eq!(consume(&declare(&b, "billing", "s.a.x").await, 1).await, ["5"]);
    assert_eq!(consume(&declare(&b, "audit", "s.c.>").await, 2).await, ["4", "5"]);
    c.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn promoting_only_another_subscriptions_consumer_fails() {
    let (mut a, mut b, mut c) = following_two_authors().await;
    tokio::join!(declare(&a, "billing", ""), declare(&c, "billing", ""));
    tokio::join!(a.start(), b.start(), c.start());
    shows(&b, json!({ "name": "billing", "role": "following" })).await;
    shows(&b, json!({ "name": "billing", "role": "local" })).await;

    let status = b.rhio.get("/api/v1/subscriptions").await.json();
    let other = status.as_array().unwrap().iter().find(|entry| entry["consumers"][0]["role"] == "local").unwrap();
    let output = b.rhio.cli(&["promote", other["id"].as_str().unwrap(), "--json"]).await;
    let is_refused = String::from_utf8_lossy(&output.stdout).contains("belongs to another subscription");
    assert!(!output.status.success() && is_refused, "{output:?}");

    let output = b.rhio.cli(&["promote", "--all", "--json"]).await;
    let is_refused = String::from_utf8_lossy(&output.stdout).contains("'billing' cannot move");
    assert!(!output.status.success() && is_refused, "{output:?}");
    shows(&b, json!({ "name": "billing", "role": "following" })).await;
    c.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_forced_promotion_skips_nothing_and_outlasts_the_state_stream() {
    let (mut a, mut b) = following_pair().await;
    send(&a, 0..5).await;
    let messages = receive(&declare(&a, "billing", "").await, 5).await;
    for at in [0, 1, 3, 4] {
        messages[at].double_ack().await.unwrap();
    }
    consume(&declare(&a, "foreign", "").await, 5).await;
    let foreign = declare(&b, "foreign", "").await;
    let latest = pull::Config { deliver_policy: DeliverPolicy::New, ..durable("latest", "") };
    stream(&a, "S").await.create_consumer(latest).await.unwrap();
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 5).await;
    shows(&b, json!({ "name": "billing", "role": "following", "next_sequence": 3 })).await;
    shows(&b, json!({ "name": "latest", "role": "unsupported" })).await;

    let job: Value = serde_json::from_str(&b.rhio.cli_ok(&["promote", "S", "--force", "--json"]).await).unwrap();
    assert_eq!(job["moves"][0]["consumers"][0]["replayed"], 3, "{job}");
    messages[2].double_ack().await.unwrap();
    b.rhio.kill();
    b.start().await;
    shows(&b, json!({ "name": "billing", "role": "promoted" })).await;
    b.rhio.kill();
    delete_stream(&b, "RHIO").await;
    b.start().await;
    shows(&b, json!({ "name": "billing", "role": "local", "source_ack_floor": 5 })).await;
    assert_eq!(consume(&declare(&b, "billing", "").await, 3).await, ["2", "3", "4"]);
    assert_eq!(consume(&foreign, 1).await, ["0"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_planned_promotion_refuses_a_replay_and_a_growing_source() {
    let (mut a, mut b) = following_pair().await;
    publish(&b, "s.x", &[], "only here").await;
    send(&a, 0..2).await;
    consume(&declare(&a, "billing", "").await, 2).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 3).await;
    shows(&b, json!({ "name": "billing", "pinned_by": 1 })).await;
    refuses_promotion(&b, "would replay 2 messages").await;
    let status = b.rhio.get("/api/v1/subscriptions").await.json();
    assert!(status[0]["consumers"][0]["age_seconds"].as_u64() >= Some(3), "{status}");

    tokio::select! {
        () = send(&a, 2..u32::MAX) => unreachable!(),
        () = refuses_promotion(&b, "still growing") => {}
    }
    stream(&b, "S").await.delete_message(1).await.unwrap();
    shows(&b, json!({ "name": "billing", "role": "following", "next_sequence": 4 })).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_one_way_move_waits_until_the_applications_have_stopped() {
    let (mut a, mut b) = following_pair().await;
    let application = a.client().await;
    let mut inbox = application.subscribe("inbox").await.unwrap();
    let pushed =
        push::Config { durable_name: Some("pushed".into()), deliver_subject: "inbox".into(), ..Default::default() };
    stream(&a, "S").await.create_consumer(pushed).await.unwrap();
    declare(&a, "pulled", "").await;
    let pull = json!({ "batch": 1 }).to_string();
    application.publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.S.pulled", "inbox", pull.into()).await.unwrap();
    application.flush().await.unwrap();
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "pushed", "ready": true })).await;
    let [pulled, pushed] = ["pulled", "pushed"]
        .map(|name| format!("consumer '{name}' is still active at the source, with a connected application"));
    refuses_promotion(&b, &format!("{pulled}; stop that application; {pushed}")).await;

    inbox.unsubscribe().await.unwrap();
    b.rhio.cli_ok(&["promote", "S"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_consumer_that_is_ahead_of_its_source_goes_back() {
    let (mut a, mut b) = following_pair().await;
    publish(&b, "s.x", &[], "only here").await;
    send(&a, 0..5).await;
    consume(&declare(&a, "billing", "").await, 2).await;
    declare(&b, "gone", "").await;
    let ahead = declare(&b, "billing", "").await;
    start(&mut a, &mut b).await;
    consume(&ahead, 5).await;
    shows(&b, json!({ "reason": "it is active at both sites; run 'rhio demote S' at the standby" })).await;
    refuses_promotion(&b, "nothing to promote").await;

    b.rhio.cli_ok(&["demote", "S"]).await;
    shows(&b, json!({ "name": "billing", "role": "following", "next_sequence": 4 })).await;
    let report = b.rhio.cli_ok(&["promote", "S"]).await;
    assert!(report.contains("'gone' is not reported") && report.contains("still active"), "{report}");
    assert_eq!(consume(&ahead, 3).await, ["2", "3", "4"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_rewind_while_the_standby_is_down_survives_the_move_back() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    runbook::set_up(&mut a, &mut b).await;
    expect_restarts(&mut a);
    expect_restarts(&mut b);
    send(&a, 0..5).await;
    let original = declare(&a, "billing", "").await;
    consume(&original, 4).await;
    start(&mut a, &mut b).await;
    runbook::wait_for_role(&b.rhio, "following", Some(5)).await;
    runbook::run("Planned move", &a.rhio, &b.rhio).await;

    a.rhio.kill();
    stream(&b, "S").await.delete_consumer("billing").await.unwrap();
    consume(&declare(&b, "billing", "").await, 1).await;
    runbook::job(&b.rhio, "demote orders").await;
    a.start().await;
    shows(&a, json!({ "source_ack_floor": 1 })).await;
    runbook::job(&a.rhio, "promote orders").await;
    assert_eq!(consume(&original, 4).await, ["1", "2", "3", "4"]);
    finish(a, b).await;
}

#[tokio::test]
async fn the_backlog_of_a_lost_source_stream_is_not_skipped() {
    let (mut a, mut b) = following_pair().await;
    send(&a, 0..3).await;
    consume(&declare(&a, "billing", "").await, 2).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 3).await;
    shows(&b, json!({ "name": "billing", "next_sequence": 3 })).await;

    a.rhio.kill();
    delete_stream(&a, "S").await;
    a.create_stream("S", &["s.>"]).await;
    send(&a, 3..7).await;
    consume(&declare(&a, "billing", "").await, 4).await;
    a.start().await;
    wait_for_records(&b, "S", 7).await;
    shows(&b, json!({ "name": "billing", "source_ack_floor": 4, "pinned_by": 3 })).await;
    b.rhio.cli_ok(&["promote", "S", "--force"]).await;
    assert_eq!(consume(&declare(&b, "billing", "").await, 1).await, ["2"]);
    finish(a, b).await;
}

#[tokio::test]
async fn ephemeral_consumers_and_those_of_unpublished_subjects_are_not_listed() {
    let (mut a, mut b) = following_pair().await;
    update_stream(&a, "S", json!({ "subjects": ["s.>", "private.>"] })).await;
    declare(&a, "payroll", "private.>").await;
    declare(&a, "billing", "s.x").await;
    let ephemeral = stream(&a, "S").await.create_consumer(pull::Config::default()).await.unwrap();
    let _pulling = ephemeral.batch().max_messages(1).expires(SOON).messages().await.unwrap();
    start(&mut a, &mut b).await;
    shows(&b, json!({ "name": "billing", "role": "following" })).await;
    let status = b.rhio.get("/api/v1/subscriptions").await.json();
    assert!(!status.to_string().contains("payroll"), "{status}");
    assert_eq!(status[0]["consumers"].as_array().unwrap().len(), 1, "{status}");
    finish(a, b).await;
}
