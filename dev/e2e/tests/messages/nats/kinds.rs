//! Source streams of every kind. Their features neither hide nor add messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use common::{SOON, expect_departures, finish, publish, start, stream, texts, update_stream, wait_for_records};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use testkit::checker::Record;
use testkit::{Cluster, NatsOptions, eventually, link};

/// Replicates `filter` of the stream `from` into a plain stream of `b`. The stream must exist before the start.
async fn pair(server: NatsOptions, from: &str, filter: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::with("a", server, |rhio| rhio), Cluster::new("b"));
    b.create_stream("S", &[filter]).await;
    link(&mut a, &mut b);
    a.publish(filter, from);
    b.subscribe(filter, "S", &a);
    expect_departures(&mut b);
    (a, b)
}

async fn publish_numbers(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    for number in numbers {
        publish(cluster, &format!("s.{}", number % 3), &[], number.to_string()).await;
    }
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Ten messages from before the start and ten from after it.
async fn twenty_arrive(mut a: Cluster, mut b: Cluster) {
    publish_numbers(&a, 0..10).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    publish_numbers(&a, 10..20).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), numbers(20));
    finish(a, b).await;
}

#[tokio::test]
async fn storage_and_republish_settings_do_not_affect_replication() {
    for settings in [
        json!({"compression": "s2"}),
        json!({"storage": "memory"}),
        json!({"persist_mode": "async"}),
        json!({"republish": {"src": "s.>", "dest": "told.>"}}),
        json!({"republish": {"src": "s.>", "dest": "told.>", "headers_only": true}, "allow_direct": true}),
        json!({"deny_delete": true, "deny_purge": true, "allow_rollup_hdrs": false}),
        json!({"no_ack": false, "duplicate_window": 1_000_000_000_u64, "allow_atomic": true}),
    ] {
        let (a, b) = pair(NatsOptions::new(), "S", "s.>").await;
        a.create_stream_with("S", &["s.>"], settings).await;
        twenty_arrive(a, b).await;
    }
    let encrypted = NatsOptions::new().jetstream("  key: \"a key of the test's\", cipher: aes");
    let (a, b) = pair(encrypted, "S", "s.>").await;
    a.create_stream("S", &["s.>"]).await;
    twenty_arrive(a, b).await;
}

#[tokio::test]
async fn a_mirror_and_a_stream_with_sources_are_published_like_any_other() {
    let sources: [(Value, &[&str]); 3] = [
        (json!({"mirror": {"name": "O"}}), &[]),
        (json!({"sources": [{"name": "O"}]}), &[]),
        (json!({"sources": [{"name": "O", "filter_subject": "s.>"}]}), &["other"]),
    ];
    for (settings, own) in sources {
        let (a, b) = pair(NatsOptions::new(), "M", "s.>").await;
        a.create_stream("O", &["s.>"]).await;
        a.create_stream_with("M", own, settings).await;
        twenty_arrive(a, b).await;
    }
}

#[tokio::test]
async fn messages_on_subjects_removed_from_the_stream_arrive() {
    let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
    a.create_stream("S", &["s.>"]).await;
    publish_numbers(&a, 0..10).await;
    update_stream(&a, "S", json!({"subjects": ["elsewhere.>"]})).await;
    start(&mut a, &mut b).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 10).await), numbers(10));
    // So do new messages, once the subject is restored.
    update_stream(&a, "S", json!({"subjects": ["s.>"]})).await;
    publish_numbers(&a, 10..20).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), numbers(20));
    finish(a, b).await;
}

#[tokio::test]
async fn a_retention_change_at_run_time_is_detected() {
    let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
    a.create_stream("S", &["s.>"]).await;
    // Unacknowledged messages are redelivered after this time.
    a.rhio.set_env("RHIO_TEST_ACK_WAIT_SECONDS", "1");
    publish_numbers(&a, 0..10).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    update_stream(&a, "S", json!({"retention": "interest"})).await;
    // As on every stream of this kind, a consumer of rhio's own keeps messages until a subscriber has them.
    let source = stream(&a, "S").await;
    eventually!(SOON, "a consumer that stays", {
        let names: Vec<String> = source.consumer_names().try_collect().await.expect("names");
        names.iter().any(|name| name.starts_with("rhio-"))
    });
    b.rhio.terminate().await;
    publish_numbers(&a, 10..20).await;
    b.rhio.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), numbers(20));
    finish(a, b).await;
}

/// A purge can advance a stream to any sequence number.
#[tokio::test]
async fn huge_sequence_gaps_on_either_side_are_no_losses() {
    let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
    a.create_stream("S", &["s.>"]).await;
    publish_numbers(&a, 0..10).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    stream(&a, "S").await.purge().sequence(5_000_000_000).await.expect("it is purged");
    publish_numbers(&a, 10..20).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), numbers(20));
    assert_eq!(b.rhio.get("/api/v1/subscriptions").await.json()[0]["losses"]["at_most"], 0);
    stream(&b, "S").await.purge().sequence(9_000_000_000).await.expect("it is purged");
    publish_numbers(&a, 20..30).await;
    wait_for_records(&b, "S", 10).await;
    b.rhio.kill();
    b.rhio.start().await;
    a.rhio.restart().await;
    publish_numbers(&a, 30..40).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 20).await), numbers(40)[20..]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_purge_during_a_read_loses_only_the_purged_messages() {
    const COUNT: usize = 20_000;
    let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
    }
    a.create_stream("S", &["s.>"]).await;
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    publisher.publish(COUNT as u64).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the transfer to run", b.stream_len("S").await > 100);
    let source = stream(&a, "S").await;
    source.purge().sequence(COUNT as u64 - 999).await.expect("it is purged");
    publish(&a, "s.end", &[], "end").await;
    eventually!(SOON, "the end", {
        let found = common::records(&b, "S").await;
        found.last().is_some_and(|last| last.payload == "end")
    });
    // Everything after the purge arrives in order, and the missing messages are counted.
    let found = common::records(&b, "S").await;
    let places: Vec<u64> = found.iter().map(source_sequence).collect();
    assert!(places.windows(2).all(|pair| pair[0] < pair[1]), "in order, and each once");
    let kept: Vec<u64> = (COUNT as u64 - 999..=COUNT as u64 + 1).collect();
    assert!(places.ends_with(&kept), "{} of {COUNT}", places.len());
    let counted = async || {
        let losses = b.rhio.get("/api/v1/subscriptions").await.json()[0]["losses"].clone();
        let lost = ["gone_before_signing", "gone_before_fetching"].map(|name| losses[name].as_u64().expect("a number"));
        lost[0] + lost[1]
    };
    eventually!(SOON, "what lacks to be counted", counted().await + found.len() as u64 == COUNT as u64 + 1);
    finish(a, b).await;
}

/// The sequence number at the source.
fn source_sequence(record: &Record) -> u64 {
    let source = record.headers.get("X-Rhio-Source").and_then(|values| values.first()).expect("the header");
    source.split('/').nth(1).and_then(|seq| seq.parse().ok()).expect("a number")
}

/// The settings that the client libraries give the stream of a key-value bucket, and of an object store.
fn bucket(history: i64) -> Value {
    json!({"max_msgs_per_subject": history, "allow_rollup_hdrs": true, "deny_delete": true, "allow_direct": true})
}

/// Each subject's last message: its payload, and the operation in its headers.
fn last_of_each(records: &[Record]) -> BTreeMap<String, (Bytes, Option<Vec<String>>)> {
    let entry = |record: &Record| {
        let operation = record.headers.get("KV-Operation").cloned();
        (record.subject.clone(), (record.payload.clone(), operation))
    };
    records.iter().map(entry).collect()
}

#[tokio::test]
async fn a_key_value_bucket_has_the_same_keys_at_the_other_end() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for cluster in [&a, &b] {
        cluster.create_stream_with("KV_K", &["$KV.K.>"], bucket(5)).await;
    }
    link(&mut a, &mut b);
    a.publish("$KV.K.>", "KV_K");
    b.subscribe("$KV.K.>", "KV_K", &a);
    let put =
        async |a: &Cluster, key: &str, value: &str| publish(a, &format!("$KV.K.{key}"), &[], value.to_owned()).await;
    let end =
        async |a: &Cluster, key: &str, headers: &[(&str, &str)]| publish(a, &format!("$KV.K.{key}"), headers, "").await;
    for round in 0..10 {
        put(&a, "kept", &round.to_string()).await;
        put(&a, "deleted", &round.to_string()).await;
    }
    end(&a, "deleted", &[("KV-Operation", "DEL")]).await;
    start(&mut a, &mut b).await;
    put(&a, "purged", "1").await;
    end(&a, "purged", &[("KV-Operation", "PURGE"), ("Nats-Rollup", "sub")]).await;
    put(&a, "last", "end").await;
    let expected = last_of_each(&common::records(&a, "KV_K").await);
    assert_eq!(expected.len(), 4);
    eventually!(SOON, "the same keys", {
        let found = last_of_each(&common::records(&b, "KV_K").await);
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    });
    let kept = common::records(&b, "KV_K").await.into_iter().filter(|record| record.subject == "$KV.K.kept");
    assert_eq!(texts(&kept.collect::<Vec<_>>()), ["5", "6", "7", "8", "9"], "its history");
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_store_has_the_same_objects_at_the_other_end() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for cluster in [&a, &b] {
        cluster.create_stream_with("OBJ_O", &["$O.O.C.>", "$O.O.M.>"], bucket(-1)).await;
    }
    link(&mut a, &mut b);
    a.publish("$O.O.>", "OBJ_O");
    b.subscribe("$O.O.>", "OBJ_O", &a);
    // An object is stored as chunks on its own subject, followed by metadata that replaces the previous version's.
    let put = async |a: &Cluster, name: &str, version: u8| {
        for part in 0..3 {
            publish(a, &format!("$O.O.C.{name}{version}"), &[], vec![version + part; 100_000]).await;
        }
        let description = format!("{{\"name\":\"{name}\",\"nuid\":\"{name}{version}\"}}");
        publish(a, &format!("$O.O.M.{name}"), &[("Nats-Rollup", "sub")], description).await;
    };
    put(&a, "one", 1).await;
    start(&mut a, &mut b).await;
    put(&a, "one", 2).await;
    // The client libraries purge the replaced version's chunks.
    let source = stream(&a, "OBJ_O").await;
    source.purge().filter("$O.O.C.one1").await.expect("it is purged");
    put(&a, "two", 3).await;
    let expected = common::records(&a, "OBJ_O").await;
    let chunks = |records: &[Record], of: &str| {
        let of = format!("$O.O.C.{of}");
        records.iter().filter(|record| record.subject == of).map(|record| record.payload.clone()).collect::<Vec<_>>()
    };
    eventually!(SOON, "the same objects", {
        let found = common::records(&b, "OBJ_O").await;
        let same = ["one2", "two3"].iter().all(|of| chunks(&found, of) == chunks(&expected, of));
        let (found, expected) = (last_of_each(&found), last_of_each(&expected));
        same && expected
            .iter()
            .filter(|(subject, _)| subject.contains(".M."))
            .all(|(subject, last)| found[subject] == *last)
    });
    finish(a, b).await;
}

/// Their headers give the size of the omitted payload, which must not delay the ack.
#[tokio::test]
async fn a_queue_of_headers_only_messages_drains() {
    for retention in ["workqueue", "interest"] {
        let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
        a.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
        let republish = json!({"republish": {"src": "raw.>", "dest": "s.>", "headers_only": true}});
        a.create_stream_with("R", &["raw.>"], republish).await;
        start(&mut a, &mut b).await;
        let source = stream(&a, "S").await;
        eventually!(SOON, "rhio to work on the queue", {
            source.get_info().await.expect("it is there").state.consumer_count > 0
        });
        for number in 0..5 {
            publish(&a, "raw.x", &[], "left out").await;
            publish(&a, "s.x", &[], number.to_string()).await;
        }
        wait_for_records(&b, "S", 10).await;
        eventually!(SOON, format!("the {retention} stream to be empty"), a.stream_len("S").await == 0);
        assert_eq!(b.stream_len("S").await, 10);
        finish(a, b).await;
    }
}

/// On a message that an application has republished, the marker reason is an ordinary header.
#[tokio::test]
async fn a_message_with_delete_marker_headers_arrives() {
    for retention in ["workqueue", "limits"] {
        let (mut a, mut b) = pair(NatsOptions::new(), "S", "s.>").await;
        a.create_stream_with("S", &["s.>"], json!({"retention": retention, "allow_msg_ttl": true})).await;
        start(&mut a, &mut b).await;
        for (number, reason) in ["MaxAge", "Remove", "Purge"].into_iter().enumerate() {
            let headers = [("Nats-Marker-Reason", reason), ("Nats-TTL", "1h"), ("KV-Operation", "DEL")];
            publish(&a, &format!("s.{number}"), &headers, reason).await;
            publish(&a, &format!("s.empty.{number}"), &headers[..1], "").await;
        }
        publish(&a, "s.last", &[], "last").await;
        wait_for_records(&b, "S", 7).await;
        finish(a, b).await;
    }
}
