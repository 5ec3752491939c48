//! Status, receipts and the operator's commands work with mirrors.

use common::admin::api;
use common::{SOON, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, NatsProxy, PublishFault, eventually};

use super::sites::{delete, has_problem, identical, kept_streams, send, sites, stored};

async fn subscription_is(b: &Cluster, state: &str, lag: u64) {
    eventually!(SOON, format!("the mirror to be {state} with a lag of {lag}"), {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        let is_so = entry["mirror"] == true && entry["state"] == state && entry["lag"]["messages"] == lag;
        if is_so { Ok(()) } else { Err(entry.to_string()) }
    });
}

async fn subscriber_is(a: &Cluster, state: &str, messages: Option<u64>) {
    eventually!(SOON, format!("a subscriber that is {state}"), {
        let found = a.rhio.get("/api/v1/status").await.json()["subscribers"][0].clone();
        let has_lag = found["lag"]["messages"].as_u64() == messages && found["publications"] == 1;
        if found["state"] == state && has_lag { Ok(()) } else { Err(found) }
    });
}

#[tokio::test]
async fn wait_and_verify_succeed_only_when_the_mirror_has_everything() {
    let (mut a, mut b) = sites().await;
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&client, "s", 0..50).await;
    start(&mut a, &mut b).await;
    subscription_is(&b, "active", 0).await;
    a.rhio.cli_ok(&["wait", "S", "--node", "b", "--timeout", "30s"]).await;
    assert_eq!(b.stream_len("S").await, 50);
    assert!(b.rhio.cli_ok(&["status", "--all"]).await.contains("mirror"));

    b.rhio.cli_ok(&["pause", "all"]).await;
    send(&client, "s", 0..7).await;
    subscription_is(&b, "paused", 7).await;
    assert!(!a.rhio.cli(&["wait", "S", "--node", "b", "--timeout", "1s"]).await.status.success());
    assert_eq!(b.rhio.cli(&["verify", "all"]).await.status.code(), Some(1));
    assert_eq!(b.stream_len("S").await, 50);

    b.rhio.cli_ok(&["resume", "all"]).await;
    a.rhio.cli_ok(&["wait", "S", "--node", "b", "--timeout", "30s"]).await;
    assert_eq!(b.stream_len("S").await, 57);
    b.rhio.cli_ok(&["verify", "all"]).await;
    b.rhio.cli_ok(&["resync", "all"]).await;
    assert_eq!(kept_streams(&b).await, [""; 0]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_wait_compares_the_sequences_although_the_counts_agree() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_events(["mirror-replacing", "mirror-incomplete"]);
    let source = a.client().await;
    let standby = b.client().await;
    a.create_stream("S", &["s"]).await;
    send(&source, "s", 0..50).await;
    delete(&source, "S", 5).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;
    a.rhio.cli_ok(&["wait", "S", "--node", "b", "--timeout", "30s"]).await;

    a.rhio.pause();
    delete(&source, "S", 10).await;
    delete(&standby, "S", 20).await;
    a.rhio.resume();
    assert!(!a.rhio.cli(&["wait", "S", "--node", "b", "--timeout", "3s"]).await.status.success());
    finish(a, b).await;
}

#[tokio::test]
async fn the_author_shows_how_far_a_mirror_is() {
    let (mut a, mut b) = sites().await;
    common::expect_departures(&mut a);
    common::expect_nats_outage(&mut b);
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&client, "s", 0..50).await;
    start(&mut a, &mut b).await;
    subscriber_is(&a, "up_to_date", Some(0)).await;
    assert_eq!(b.stream_len("S").await, 50);

    b.nats.pause();
    send(&client, "s", 0..7).await;
    subscriber_is(&a, "replicating", Some(7)).await;
    b.nats.resume();
    subscriber_is(&a, "up_to_date", Some(0)).await;
    assert_eq!(b.stream_len("S").await, 57);

    b.rhio.kill();
    subscriber_is(&a, "unknown", None).await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_mirror_that_cannot_be_compared_is_not_up_to_date() {
    let (mut a, mut b) = sites().await;
    common::expect_nats_outage(&mut b);
    b.rhio.allow_events(["mirror-not-following", "mirror-replacing", "mirror-incomplete"]);
    let proxy = NatsProxy::to(b.nats.port()).await;
    b.rhio.rewrite_config(|config| config.nats_endpoint = proxy.address());
    a.create_stream("S", &["s"]).await;
    send(&a.client().await, "s", 0..50).await;
    start(&mut a, &mut b).await;
    subscriber_is(&a, "up_to_date", Some(0)).await;

    let drop_next_listing = || proxy.on_publish(r#"{"deleted_details":true}"#.into(), PublishFault::Drop);
    drop_next_listing();
    delete(&b.client().await, "S", 20).await;
    eventually!(3 * SOON, "the receipt to be withdrawn", {
        drop_next_listing();
        a.rhio.get("/api/v1/status").await.json()["subscribers"][0]["lag"]["messages"] == 50
    });
    assert_eq!(b.stream_len("S").await, 49);

    eventually!(3 * SOON, "the repair", kept_streams(&b).await.len() == 1);
    identical(&a, &b, "S").await;
    subscriber_is(&a, "up_to_date", Some(0)).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mirror_that_has_lost_messages_is_filled_again() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_events(["mirror-replacing", "mirror-incomplete"]);
    let standby = b.client().await;
    a.create_stream("S", &["s"]).await;
    send(&a.client().await, "s", 0..50).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;

    delete(&standby, "S", 20).await;
    assert!(!a.rhio.cli(&["wait", "S", "--node", "b", "--timeout", "1s"]).await.status.success());
    identical(&a, &b, "S").await;
    let kept = kept_streams(&b).await;
    assert_eq!(stored(&standby, &kept[0]).await.unwrap().len(), 49);

    // Within the hour, only an operator starts a further repair.
    api(&standby, "STREAM.PURGE.S", json!({"seq": 6})).await;
    has_problem(&b, "lacks 5 messages").await;
    subscriber_is(&a, "replicating", Some(50)).await;
    assert_eq!(b.rhio.cli(&["verify", "all"]).await.status.code(), Some(1));
    b.rhio.cli_ok(&["resync", "all:S"]).await;
    identical(&a, &b, "S").await;
    subscriber_is(&a, "up_to_date", Some(0)).await;

    api(&standby, "STREAM.DELETE.S", Value::Null).await;
    identical(&a, &b, "S").await;
    finish(a, b).await;
}
