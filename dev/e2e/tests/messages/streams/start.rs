//! A subscription's `start`.

use common::admin::{caught_up, holds, send};
use common::{SOON, delete_stream, expect_nats_outage, finish, pair, start, stream, wait_for_commits};
use serde_json::json;
use testkit::{Cluster, eventually, link};

fn start_at(b: &mut Cluster, author: &Cluster, start: &str) {
    let key = author.rhio.public_key();
    b.rhio.rewrite_config(|config| {
        config.extra = format!(
            "subscribe:\n  nats_subjects:\n    - {{ subject: 's.>', stream: S, public_key: '{key}', start: {start} }}"
        );
    });
}

/// An author with the messages 0 to 19. Neither node runs yet.
async fn with_history() -> (Cluster, Cluster) {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    expect_nats_outage(&mut b);
    send(&a, 0..20).await;
    (a, b)
}

#[tokio::test]
async fn new_is_resolved_once_and_survives_a_kill() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "new");
    b.rhio.set_env("RHIO_FAILPOINTS", "start-stored:1");
    a.start().await;
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");

    send(&a, 20..30).await;
    b.start().await;
    holds(&b, 20..30).await;
    b.rhio.kill();
    send(&a, 30..40).await;
    b.start().await;
    holds(&b, 20..40).await;
    caught_up(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn new_counts_from_the_first_run_while_the_author_is_offline() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "new");
    b.rhio.set_env("RHIO_FAILPOINTS", "start-stored:1");
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    send(&a, 20..25).await;
    start(&mut a, &mut b).await;
    holds(&b, 20..25).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_lost_state_stream_skips_nothing_and_replays_no_history() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "new");
    start(&mut a, &mut b).await;
    caught_up(&b).await;
    send(&a, 20..30).await;
    holds(&b, 20..30).await;

    b.rhio.kill();
    delete_stream(&b, "RHIO").await;
    send(&a, 30..40).await;
    b.start().await;
    holds(&b, 20..40).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_sequence_is_the_first_message_replicated() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "16");
    start(&mut a, &mut b).await;
    holds(&b, 15..20).await;
    b.rhio.kill();
    send(&a, 20..25).await;
    b.start().await;
    holds(&b, 15..25).await;

    // A resync respects it.
    stream(&b, "S").await.delete_message(1).await.unwrap();
    b.rhio.cli_ok(&["resync", "S"]).await;
    holds(&b, (16..25).chain([15])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_sequence_may_lie_in_the_future() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "26");
    start(&mut a, &mut b).await;
    caught_up(&b).await;
    send(&a, 20..30).await;
    holds(&b, 25..30).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_time_includes_the_message_stored_at_it() {
    let (mut a, mut b) = with_history().await;
    let stored = common::admin::api(&a.client().await, "STREAM.MSG.GET.S", json!({"seq": 13})).await;
    start_at(&mut b, &a, &stored["message"]["time"].to_string());
    start(&mut a, &mut b).await;
    holds(&b, 12..20).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_running_subscription_skips_nothing_when_start_is_added() {
    let (mut a, mut b) = with_history().await;
    start_at(&mut b, &a, "all");
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 20).await;
    b.rhio.kill();
    send(&a, 20..30).await;
    start_at(&mut b, &a, "new");
    b.start().await;
    holds(&b, 0..30).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_work_queue_loses_no_job_to_start() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    send(&a, 0..20).await;
    start_at(&mut b, &a, "new");
    b.rhio.allow_event("start_ignored");
    start(&mut a, &mut b).await;
    holds(&b, 0..20).await;
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    b.rhio.wait_for_event("start_ignored", SOON).await;
    finish(a, b).await;
}
