//! Settings, removals and consumer positions follow the source.

use common::admin::{api, info};
use common::{SOON, delete_stream, entries, finish, start, update_stream};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::sites::{add_consumer, delete, has_problem, health_is, identical, send, sites, work};

async fn has_settings(site: &Cluster, expected: &Value) {
    eventually!(SOON, format!("the settings {expected}"), {
        let config = info(site, "S").await["config"].take();
        let is_equal = expected.as_object().unwrap().iter().all(|(key, value)| config[key] == *value);
        if is_equal { Ok(()) } else { Err(config.to_string()) }
    });
}

#[tokio::test]
async fn settings_and_small_removals_follow() {
    let (mut a, mut b) = sites().await;
    let client = a.client().await;
    a.create_stream_with("S", &["s.>"], json!({"max_msgs": 1000})).await;
    send(&client, "s.x", 0..990).await;
    send(&client, "s.y", 0..10).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;

    let raised = json!({"max_msgs": 2000, "max_age": 86_400_000_000_000_u64, "description": "orders"});
    update_stream(&a, "S", raised.clone()).await;
    send(&client, "s.x", 0..500).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 1500);
    has_settings(&b, &raised).await;
    update_stream(&b, "S", json!({"description": "edited at the standby"})).await;
    has_settings(&b, &raised).await;

    delete(&client, "S", 700).await;
    api(&client, "STREAM.PURGE.S", json!({"filter": "s.y"})).await;
    api(&client, "STREAM.PURGE.S", json!({"seq": 11})).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 1479);
    update_stream(&a, "S", json!({"max_msgs": 1400})).await;
    has_settings(&b, &json!({"max_msgs": 1400})).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 1400);

    delete_stream(&a, "S").await;
    entries::wait_for_match(&b, "subscribe.streams", "S", Some("gone")).await;
    assert_eq!(b.stream_len("S").await, 1400);
    assert!(!b.rhio.has_event("mirror_replaced"));
    finish(a, b).await;
}

async fn is_held(b: &Cluster, messages: u64) {
    has_problem(b, "rhio confirm-deletes 'all:S'").await;
    assert_eq!(b.stream_len("S").await, messages);
}

#[tokio::test]
async fn a_mass_removal_is_held_across_a_restart_until_it_is_confirmed() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event("deletes-held");
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&client, "s", 0..100).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;

    api(&client, "STREAM.PURGE.S", Value::Null).await;
    is_held(&b, 100).await;
    send(&client, "s", 0..1000).await;
    b.rhio.restart().await;
    eventually!(SOON, "new messages to arrive", b.stream_len("S").await == 1100);
    is_held(&b, 1100).await;
    assert_eq!(b.rhio.cli(&["verify", "all"]).await.status.code(), Some(1));
    b.rhio.cli_ok(&["confirm-deletes", "all:S"]).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 1000);
    health_is(&b, "Running").await;

    update_stream(&a, "S", json!({"max_msgs": 10})).await;
    is_held(&b, 1000).await;
    b.rhio.cli_ok(&["confirm-deletes", "all:S"]).await;
    has_settings(&b, &json!({"max_msgs": 10})).await;
    identical(&a, &b, "S").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_consumer_follows_paused_and_goes_with_its_source() {
    let (mut a, mut b) = sites().await;
    let source = a.client().await;
    let standby = b.client().await;
    a.create_stream("S", &["s"]).await;
    add_consumer(&source, "S", "billing").await;
    send(&source, "s", 0..100).await;
    start(&mut a, &mut b).await;

    for (count, floor) in [(30, 30), (30, 44)] {
        work(&source, "S", "billing", count, |seq| seq == 45).await;
        eventually!(SOON, format!("the copy to be at {floor}"), {
            let copy = api(&standby, "CONSUMER.INFO.S.billing", Value::Null).await;
            let has_moved = copy["delivered"]["stream_seq"] == floor && copy["paused"] == true;
            if has_moved { Ok(()) } else { Err(copy.to_string()) }
        });
    }
    let late = json!({"durable_name": "late", "ack_policy": "explicit", "deliver_policy": "new"});
    api(&source, "CONSUMER.CREATE.S.late", json!({"stream_name": "S", "config": late})).await;
    send(&source, "s", 100..110).await;
    work(&source, "S", "late", 3, |seq| seq == 101).await;
    eventually!(SOON, "the late consumer's copy to have its backlog", {
        let copy = api(&standby, "CONSUMER.INFO.S.late", Value::Null).await;
        if copy["delivered"]["stream_seq"] == 100 && copy["num_pending"] == 10 { Ok(()) } else { Err(copy.to_string()) }
    });

    api(&source, "CONSUMER.DELETE.S.late", Value::Null).await;
    api(&source, "CONSUMER.DELETE.S.billing", Value::Null).await;
    eventually!(SOON, "the copy to be deleted", info(&b, "S").await["state"]["consumer_count"] == 0);
    finish(a, b).await;
}
