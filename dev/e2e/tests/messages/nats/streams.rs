//! Streams with subject transforms, per-key TTLs and message schedules.

use common::{SOON, expect_departures, finish, publish, start, subjects, texts, wait_for_records, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

async fn pair(source: (&[&str], Value), destination: (&[&str], Value), filter: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", source.0, source.1).await;
    b.create_stream_with("S", destination.0, destination.1).await;
    link(&mut a, &mut b);
    a.publish(filter, "S");
    b.subscribe(filter, "S", &a);
    expect_departures(&mut b);
    (a, b)
}

#[tokio::test]
async fn a_source_publishes_its_transformed_subjects() {
    let transform = json!({"subject_transform": {"src": "raw.>", "dest": "s.>"}});
    let (mut a, mut b) = pair((&["raw.>"], transform), (&["s.>"], json!({})), "s.>").await;
    start(&mut a, &mut b).await;
    for number in 0..10 {
        publish(&a, &format!("raw.{number}"), &[], number.to_string()).await;
    }
    let found = wait_for_records(&b, "S", 10).await;
    assert_eq!(subjects(&found), (0..10).map(|number| format!("s.{number}")).collect::<Vec<_>>());
    finish(a, b).await;
}

#[tokio::test]
async fn a_filter_on_untransformed_subjects_is_refused() {
    let mut a = Cluster::new("a").await;
    let transform = json!({"subject_transform": {"src": "raw.>", "dest": "s.>"}});
    a.create_stream_with("S", &["raw.>"], transform).await;
    a.publish("raw.>", "S");
    a.rhio.allow_text("rewrites 'raw.>' to 's.>'");
    a.start().await;
    let entry = waits_with(&a, "stream-does-not-capture", "correct 'subject'").await;
    assert!(entry.to_string().contains("'s.>'"), "{entry}");
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_destination_with_a_transform_is_refused_before_any_write() {
    let transform = json!({"subject_transform": {"src": "s.>", "dest": "site1.>"}});
    let (mut a, mut b) = pair((&["s.>"], json!({})), (&["s.>"], transform), "s.>").await;
    b.rhio.allow_event("stream-changes-subjects");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    let entry = waits_with(&b, "stream-changes-subjects", "without subject_transform").await;
    assert!(entry.to_string().contains("site1.>"), "{entry}");
    assert_eq!(b.stream_len("S").await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn messages_transformed_before_detection_are_not_repeated() {
    let (mut a, mut b) = pair((&["s.>"], json!({})), (&["s.>"], json!({})), "s.>").await;
    common::expect_nats_outage(&mut b);
    b.rhio.allow_event("stream-changes-subjects");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "0").await;
    common::wait_for_commits(&b, 1).await;
    common::update_stream(&b, "S", json!({"subject_transform": {"src": "s.>", "dest": "site1.>"}})).await;
    for number in 1..=10 {
        publish(&a, "s.x", &[], number.to_string()).await;
    }
    waits_with(&b, "stream-changes-subjects", "without subject_transform").await;
    b.rhio.kill();
    common::delete_stream(&b, "RHIO").await;
    common::update_stream(&b, "S", json!({"subject_transform": null})).await;
    publish(&a, "s.x", &[], "11").await;
    b.rhio.start().await;
    common::wait_for_commits(&b, 12).await;
    let expected: Vec<_> = (0..12).map(|number| number.to_string()).collect();
    assert_eq!(texts(&common::records(&b, "S").await), expected);
    finish(a, b).await;
}

#[tokio::test]
async fn a_key_with_a_ttl_replicates_only_its_value_and_marker() {
    // A key's TTL cannot be shorter than that of the markers.
    let settings = || {
        json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 5_000_000_000_u64, "max_msgs_per_subject": 5,
               "allow_rollup_hdrs": true, "deny_delete": true})
    };
    for destination in [settings(), json!({"max_msgs_per_subject": 5})] {
        let expires = destination["allow_msg_ttl"] == true;
        let keys: &[&str] = &["$KV.K.>"];
        let (mut a, mut b) = pair((keys, settings()), (keys, destination), "$KV.K.>").await;
        start(&mut a, &mut b).await;
        publish(&a, "$KV.K.key", &[("Nats-TTL", "5s")], "value").await;
        wait_for_records(&b, "S", 1).await;
        // A destination with TTLs expires the value. Any other keeps it before the marker.
        eventually!(SOON, "an end of the key", {
            let records = common::records(&b, "S").await;
            let reason = |record: &testkit::checker::Record| record.headers.get("Nats-Marker-Reason").cloned();
            for record in &records {
                assert_eq!(record.payload.is_empty(), reason(record).is_some(), "an empty value: {record:?}");
            }
            let has_end = records.iter().any(|record| reason(record).is_some_and(|reason| reason == ["MaxAge"]));
            let has_value = records.iter().any(|record| record.payload == "value");
            if has_end && has_value != expires { Ok(()) } else { Err(format!("{records:?}")) }
        });
        finish(a, b).await;
    }
}

#[tokio::test]
async fn scheduled_messages_arrive_without_their_schedules() {
    let settings = json!({"retention": "workqueue", "allow_msg_schedules": true});
    let (mut a, mut b) = pair((&["s.>"], settings), (&["s.>"], json!({})), "s.>").await;
    start(&mut a, &mut b).await;
    let at = (jiff::Timestamp::now() + std::time::Duration::from_secs(4)).to_string();
    for number in 0..4 {
        let (schedule, target) = (format!("@at {at}"), format!("s.out.{number}"));
        let headers = [("Nats-Schedule", schedule.as_str()), ("Nats-Schedule-Target", target.as_str())];
        publish(&a, &format!("s.schedule.{number}"), &headers, number.to_string()).await;
    }
    publish(&a, "s.plain", &[], "plain").await;
    wait_for_records(&b, "S", 1).await;
    assert_eq!(a.stream_len("S").await, 4, "the schedules wait where they are");
    let found = wait_for_records(&b, "S", 5).await;
    assert_eq!(texts(&found), ["plain", "0", "1", "2", "3"]);
    assert!(subjects(&found)[1..].iter().all(|subject| subject.starts_with("s.out.")));
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    finish(a, b).await;
}

#[tokio::test]
async fn a_value_does_not_return_when_its_marker_expires() {
    let keys: &[&str] = &["$KV.K.>"];
    let settings = |rollups| json!({"allow_msg_ttl": true, "max_msgs_per_subject": 5, "allow_rollup_hdrs": rollups});
    // Without rollups, the destination keeps the value below the marker.
    let (mut a, mut b) = pair((keys, settings(true)), (keys, settings(false)), "$KV.K.>").await;
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.key", &[], "secret").await;
    wait_for_records(&b, "S", 1).await;
    publish(&a, "$KV.K.key", &[("KV-Operation", "PURGE"), ("Nats-Rollup", "sub"), ("Nats-TTL", "1s")], "").await;
    wait_for_records(&b, "S", 2).await;
    eventually!(SOON, "the key's end to expire at the author", a.stream_len("S").await == 0);
    publish(&a, "$KV.K.other", &[], "later").await;
    let found = wait_for_records(&b, "S", 3).await;
    assert_eq!(texts(&found), ["secret", "", "later"], "what is last of the key says that it is gone");
    finish(a, b).await;
}

#[tokio::test]
async fn a_bucket_without_history_drops_an_expired_key() {
    let keys: &[&str] = &["$KV.K.>"];
    let settings = || json!({"allow_msg_ttl": true, "max_msgs_per_subject": 1, "allow_rollup_hdrs": true});
    let (mut a, mut b) = pair((keys, settings()), (keys, settings()), "$KV.K.>").await;
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.session", &[], "secret").await;
    wait_for_records(&b, "S", 1).await;
    publish(&a, "$KV.K.session", &[("KV-Operation", "PURGE"), ("Nats-Rollup", "sub"), ("Nats-TTL", "1s")], "").await;
    publish(&a, "$KV.K.other", &[], "kept").await;
    for cluster in [&a, &b] {
        eventually!(SOON, "the key's end to expire", {
            let found = common::records(cluster, "S").await;
            if texts(&found) == ["kept"] { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
    finish(a, b).await;
}

/// An operator may change any consumer, also rhio's.
#[tokio::test]
async fn a_queue_is_read_completely_after_its_consumer_is_edited() {
    let queue = json!({"retention": "workqueue"});
    let (mut a, mut b) = pair((&["s.>"], queue), (&["s.>"], json!({})), "s.>").await;
    for cluster in [&mut a, &mut b] {
        common::expect_nats_outage(cluster);
    }
    a.rhio.allow_text("was modified or paused");
    b.rhio.allow_text("was modified or paused");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "0").await;
    wait_for_records(&b, "S", 1).await;
    let mut count = 1;
    for change in [json!({"headers_only": true}), json!({"filter_subject": "s.other"})] {
        let stream = common::stream(&a, "S").await;
        let names: Vec<String> = futures_util::TryStreamExt::try_collect(stream.consumer_names()).await.expect("names");
        let info = stream.consumer_info(&names[0]).await.expect("its consumer");
        let mut config = serde_json::to_value(&info.config).expect("JSON");
        for (name, value) in change.as_object().expect("an object") {
            config[name] = value.clone();
        }
        let request = json!({"stream_name": "S", "config": config, "action": "update"});
        let client = a.client().await;
        let subject = format!("$JS.API.CONSUMER.DURABLE.CREATE.S.{}", names[0]);
        let answer = client.request(subject, request.to_string().into()).await.expect("an answer");
        assert!(!String::from_utf8_lossy(&answer.payload).contains("\"error\""), "{answer:?}");
        for _ in 0..5 {
            publish(&a, "s.x", &[], count.to_string()).await;
            count += 1;
        }
        let mut found = texts(&wait_for_records(&b, "S", count).await);
        found.sort_by_key(|text| text.parse::<usize>().expect("a number"));
        assert_eq!(found, (0..count).map(|number| number.to_string()).collect::<Vec<_>>());
    }
    finish(a, b).await;
}
