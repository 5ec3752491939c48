//! KV buckets, mostly replicated in both directions.

use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::jetstream;
use common::{
    SOON, die_before_the_commit, expect_departures, finish, publish, records, start, wait_for_commits, wait_for_records,
};
use serde_json::{Value, json};
use testkit::checker::Record;
use testkit::{Cluster, eventually, link};

const BUCKET: &str = "KV_K";

/// Two clusters that each have this stream and replicate `filter` in both directions.
async fn both_ways(stream: &str, subjects: &[&str], filter: &str, settings: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for cluster in [&a, &b] {
        cluster.create_stream_with(stream, subjects, settings.clone()).await;
    }
    link(&mut a, &mut b);
    a.publish(filter, stream);
    b.publish(filter, stream);
    a.subscribe(filter, stream, &b);
    b.subscribe(filter, stream, &a);
    [&mut a, &mut b].into_iter().for_each(expect_departures);
    (a, b)
}

/// The last message of a key.
async fn last(cluster: &Cluster, key: &str) -> Option<Record> {
    records(cluster, BUCKET).await.into_iter().rfind(|record| record.subject == format!("$KV.K.{key}"))
}

#[tokio::test]
async fn an_expiry_does_not_delete_a_newer_remote_value() {
    let settings = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 5_000_000_000_u64,
                          "max_msgs_per_subject": 5, "allow_rollup_hdrs": true, "deny_delete": true});
    let (mut a, mut b) = both_ways(BUCKET, &["$KV.K.>"], "$KV.K.>", settings).await;
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.key", &[("Nats-TTL", "5s")], "old").await;
    wait_for_records(&b, BUCKET, 1).await;

    // Each server expires its own copy. B's marker reaches A after an application there has written a new value.
    a.rhio.terminate().await;
    for cluster in [&a, &b] {
        eventually!(SOON, "the value to end", {
            last(cluster, "key").await.is_some_and(|last| last.headers.contains_key("Nats-Marker-Reason"))
        });
    }
    publish(&a, "$KV.K.key", &[], "new").await;
    eventually!(SOON, "the end to be signed", common::counted(&b, "rhio_sealed_messages_total").await >= 1.0);
    a.rhio.start().await;
    publish(&b, "$KV.K.other", &[], "behind").await;
    eventually!(SOON, "what comes behind the end", last(&a, "other").await.is_some());
    for cluster in [&a, &b] {
        eventually!(SOON, "the new value, on both sides", {
            let last = last(cluster, "key").await;
            if last.as_ref().is_some_and(|last| last.payload == "new") { Ok(()) } else { Err(format!("{last:?}")) }
        });
    }
    finish(a, b).await;
}

/// Each server expires its own copy. The other server's marker is redundant, and would never be removed.
#[tokio::test]
async fn a_value_that_expired_on_both_sides_leaves_nothing_behind() {
    let settings = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 8_000_000_000_u64,
                          "max_msgs_per_subject": 5, "allow_rollup_hdrs": true, "deny_delete": true});
    let (mut a, mut b) = both_ways(BUCKET, &["$KV.K.>"], "$KV.K.>", settings).await;
    start(&mut a, &mut b).await;
    for key in 0..5 {
        publish(&a, &format!("$KV.K.{key}"), &[("Nats-TTL", "2s")], "old").await;
    }
    wait_for_records(&b, BUCKET, 5).await;
    // Both sides expire the values before they reconnect.
    b.rhio.terminate().await;
    for cluster in [&a, &b] {
        eventually!(SOON, "the values to end", {
            last(cluster, "4").await.is_some_and(|last| last.headers.contains_key("Nats-Marker-Reason"))
        });
    }
    b.rhio.start().await;
    for (from, to, key) in [(&a, &b, "at-a"), (&b, &a, "at-b")] {
        publish(from, &format!("$KV.K.{key}"), &[], "behind").await;
        eventually!(SOON, "what comes behind the ends", last(to, key).await.is_some());
    }
    for cluster in [&a, &b] {
        eventually!(SOON, "nothing else to be left", cluster.stream_len(BUCKET).await == 2);
    }
    finish(a, b).await;
}

/// The expiry marker was skipped because the value had expired here too. After the crash the newest value is the
/// author's own.
#[tokio::test]
async fn an_expiry_skipped_before_a_crash_deletes_no_newer_value() {
    // With a history above 1, NATS raises a message's TTL to the marker's. So markers get their long TTL only after the put.
    let settings = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 1_000_000_000,
                          "max_msgs_per_subject": 5, "allow_rollup_hdrs": true, "deny_delete": true});
    let (mut a, mut b) = both_ways(BUCKET, &["$KV.K.>"], "$KV.K.>", settings).await;
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.first", &[], "both nodes are connected").await;
    wait_for_commits(&b, 1).await;
    publish(&a, "$KV.K.key", &[("Nats-TTL", "4s")], "old").await;
    wait_for_commits(&b, 2).await;
    tokio::join!(a.rhio.terminate(), b.rhio.terminate());
    for cluster in [&a, &b] {
        common::update_stream(cluster, BUCKET, json!({"subject_delete_marker_ttl": 60_000_000_000_u64})).await;
    }
    for cluster in [&a, &b] {
        eventually!(SOON, "the value to end", {
            last(cluster, "key").await.is_some_and(|last| last.headers.contains_key("Nats-Marker-Reason"))
        });
    }
    publish(&a, "$KV.K.key", &[], "new").await;
    die_before_the_commit(&mut a, &mut b, 2).await;
    b.start().await;
    publish(&a, "$KV.K.other", &[], "behind").await;
    eventually!(SOON, "what comes behind it", last(&b, "other").await.is_some());
    assert_eq!(last(&b, "key").await.expect("the key").payload, "new");
    finish(a, b).await;
}

#[tokio::test]
async fn a_value_that_newer_ones_have_replaced_is_not_written_again_after_a_crash() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for (cluster, history) in [(&a, 64), (&b, 1)] {
        let settings = json!({"max_msgs_per_subject": history, "allow_rollup_hdrs": true, "deny_delete": true});
        cluster.create_stream_with(BUCKET, &["$KV.K.>"], settings).await;
    }
    link(&mut a, &mut b);
    a.publish("$KV.K.>", BUCKET);
    b.subscribe("$KV.K.>", BUCKET, &a);
    [&mut a, &mut b].into_iter().for_each(expect_departures);
    publish(&a, "$KV.K.other", &[], "before").await;
    for number in 1..=20 {
        publish(&a, "$KV.K.key", &[], number.to_string()).await;
    }
    die_before_the_commit(&mut a, &mut b, 21).await;
    b.start().await;
    publish(&a, "$KV.K.last", &[], "behind").await;
    wait_for_records(&b, BUCKET, 3).await;
    assert_eq!(last(&b, "key").await.expect("the key").payload, "20");
    finish(a, b).await;
}

#[tokio::test]
async fn the_newest_value_of_a_key_wins_on_both_sides() {
    let settings = json!({"max_msgs_per_subject": 1, "allow_rollup_hdrs": true, "deny_delete": true});
    let (mut a, mut b) = both_ways(BUCKET, &["$KV.K.>"], "$KV.K.>", settings).await;
    start(&mut a, &mut b).await;
    publish(&a, "$KV.K.first", &[], "first").await;
    wait_for_records(&b, BUCKET, 1).await;

    b.rhio.terminate().await;
    for key in ["put", "deleted"] {
        publish(&a, &format!("$KV.K.{key}"), &[], "old").await;
    }
    publish(&b, "$KV.K.put", &[], "new").await;
    publish(&b, "$KV.K.deleted", &[("KV-Operation", "DEL")], "").await;
    publish(&b, "$KV.K.only", &[], "only").await;
    publish(&a, "$KV.K.first", &[], "second").await;
    b.rhio.start().await;
    for (key, expected) in [("put", "new"), ("deleted", ""), ("only", "only"), ("first", "second")] {
        for cluster in [&a, &b] {
            eventually!(SOON, format!("the newest value of {key} at {}", cluster.rhio.name()), {
                let last = last(cluster, key).await;
                if last.as_ref().is_some_and(|last| last.payload == expected) {
                    Ok(())
                } else {
                    Err(format!("{last:?}"))
                }
            });
        }
    }
    finish(a, b).await;
}

/// Apps on both sides put the same keys, one shortly after the other, while the values of the other side arrive. `c` reads from
/// both, and `b` dies in the middle.
async fn both_put_the_same_keys(history: usize, dies: bool) {
    const KEYS: usize = 600;
    let settings = json!({"max_msgs_per_subject": history, "allow_rollup_hdrs": true, "deny_delete": true});
    let (mut a, mut b) = both_ways(BUCKET, &["$KV.K.>"], "$KV.K.>", settings.clone()).await;
    let mut c = Cluster::new("c").await;
    c.create_stream_with(BUCKET, &["$KV.K.>"], settings).await;
    link(&mut a, &mut c);
    link(&mut b, &mut c);
    c.subscribe("$KV.K.>", BUCKET, &a);
    c.subscribe("$KV.K.>", BUCKET, &b);
    expect_departures(&mut c);
    start(&mut a, &mut b).await;
    c.start().await;

    let sides = [jetstream::new(a.client().await), jetstream::new(b.client().await)];
    let put = async |side: usize, key: usize, value: &'static str| {
        let sent = sides[side % 2].publish(format!("$KV.K.{key}"), value.into()).await;
        sent.expect("it is sent").await.expect("it is stored");
    };
    for key in 0..KEYS {
        if dies && key == KEYS / 3 {
            b.rhio.kill();
        }
        if dies && key == KEYS / 2 {
            b.start().await;
        }
        put(key, key, "first").await;
        tokio::time::sleep(Duration::from_micros(key as u64 * 7919 % 12_000)).await;
        put(key + 1, key, "second").await;
    }
    for (cluster, side) in [(&a, 0), (&b, 1)] {
        put(side, KEYS + side, "behind").await;
        for other in [&a, &b, &c] {
            let key = (KEYS + side).to_string();
            eventually!(
                SOON,
                format!("what comes last from {}", cluster.rhio.name()),
                last(other, &key).await.is_some()
            );
        }
    }
    for cluster in [&a, &b, &c] {
        let found = records(cluster, BUCKET).await;
        let mut sources: Vec<_> = found.iter().filter_map(|record| record.headers.get("X-Rhio-Source")).collect();
        sources.sort();
        let all = sources.len();
        sources.dedup();
        assert_eq!(sources.len(), all, "something came twice to {}", cluster.rhio.name());
        let last: BTreeMap<_, _> = found.into_iter().map(|record| (record.subject, record.payload)).collect();
        let others: Vec<_> = last.iter().filter(|(_, value)| **value != "second").collect();
        assert_eq!((last.len(), others.len()), (KEYS + 2, 2), "{}: {others:?}", cluster.rhio.name());
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn the_newest_value_wins_when_both_sides_put_a_key_at_once() {
    both_put_the_same_keys(1, false).await;
}

#[tokio::test]
async fn the_newest_value_wins_over_a_crash_in_a_bucket_with_history() {
    both_put_the_same_keys(5, true).await;
}

/// An object's metadata replaces the previous one.
#[tokio::test]
async fn the_newest_of_two_objects_with_one_name_wins_on_both_sides() {
    let settings = json!({"allow_rollup_hdrs": true, "allow_direct": true});
    let (mut a, mut b) = both_ways("OBJ_O", &["$O.O.C.>", "$O.O.M.>"], "$O.O.>", settings).await;
    let describe = async |cluster: &Cluster, text: &'static str| {
        publish(cluster, "$O.O.M.x", &[("Nats-Rollup", "sub")], text).await
    };
    describe(&a, "of a").await;
    describe(&b, "of b").await;
    start(&mut a, &mut b).await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        let name = format!("$O.O.M.behind-{}", from.rhio.name());
        publish(from, &name, &[("Nats-Rollup", "sub")], "behind").await;
        eventually!(SOON, "what comes behind them", {
            records(to, "OBJ_O").await.iter().any(|record| record.subject == name)
        });
    }
    for cluster in [&a, &b] {
        let found = records(cluster, "OBJ_O").await;
        let last = found.iter().rfind(|record| record.subject == "$O.O.M.x").expect("the object");
        assert_eq!(last.payload, "of b", "at {}", cluster.rhio.name());
    }
    finish(a, b).await;
}
