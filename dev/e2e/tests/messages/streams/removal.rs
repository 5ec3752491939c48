//! Overwrites, deletes and purges in KV buckets and NATS object stores, with the real clients, and what an author must not remove.

use std::collections::{BTreeMap, BTreeSet};

use async_nats::jetstream::object_store::{self, ObjectStore, UpdateMetadata};
use async_nats::jetstream::{self, kv};
use common::{
    SOON, counted, die_before_the_commit, expect_departures, finish, publish, records, replicating_pair, start, stream,
    subjects, texts, update_stream, wait_for_commits, wait_for_records,
};
use futures_util::TryStreamExt;
use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually, link};
use tokio::io::AsyncReadExt;

use crate::streams::stores::bucket;

const MB: usize = 1_000_000;
const ROLLUP: &[(&str, &str)] = &[("Nats-Rollup", "sub")];

async fn clusters() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    (a, b)
}

fn replicate(from: &mut Cluster, to: &mut Cluster, filter: &str, stream: &str) {
    from.publish(filter, stream);
    to.subscribe(filter, stream, from);
    expect_departures(to);
}

/// Bucket `K` with a history of 5, from `a` to `b`.
pub async fn buckets() -> (Cluster, Cluster, kv::Store, kv::Store) {
    let (mut a, mut b) = clusters().await;
    let (source, copy) = tokio::join!(bucket(&a), bucket(&b));
    replicate(&mut a, &mut b, "$KV.K.>", "KV_K");
    (a, b, source, copy)
}

pub async fn wait_for_value(bucket: &kv::Store, key: &str, value: &str) {
    eventually!(
        SOON,
        format!("{key} to be {value}"),
        bucket.get(key).await.unwrap().is_some_and(|found| found == value)
    );
}

async fn store(cluster: &Cluster) -> ObjectStore {
    let config = object_store::Config { bucket: "O".into(), max_bytes: 5 * MB as i64, ..Default::default() };
    jetstream::new(cluster.client().await).create_object_store(config).await.unwrap()
}

/// Object store `O` of 5 MB, from `a` to `b`.
pub async fn stores() -> (Cluster, Cluster, ObjectStore, ObjectStore) {
    let (mut a, mut b) = clusters().await;
    let (source, copy) = tokio::join!(store(&a), store(&b));
    replicate(&mut a, &mut b, "$O.O.>", "OBJ_O");
    (a, b, source, copy)
}

pub async fn put(store: &ObjectStore, name: &str, fill: u8, len: usize) {
    store.put(name, &mut vec![fill; len].as_slice()).await.unwrap();
}

async fn rename(store: &ObjectStore, from: &str, to: &str) {
    store.update_metadata(from, UpdateMetadata { name: to.into(), ..Default::default() }).await.unwrap();
}

async fn subject_counts(cluster: &Cluster) -> BTreeMap<String, usize> {
    stream(cluster, "OBJ_O").await.info_with_subjects(">").await.unwrap().try_collect().await.unwrap()
}

/// Waits until both streams have the same subjects, and reads `objects` (name, fill, length) from the copy, which lists no others.
pub async fn wait_until_equal(a: &Cluster, b: &Cluster, copy: &ObjectStore, objects: &[(&str, u8, usize)]) {
    eventually!(SOON, "the same chunks and metadata", {
        let (expected, found) = tokio::join!(subject_counts(a), subject_counts(b));
        let newest = async |cluster| {
            stream(cluster, "OBJ_O")
                .await
                .get_last_raw_message_by_subject("$O.O.M.>")
                .await
                .ok()
                .map(|last| last.payload)
        };
        if found == expected && newest(a).await == newest(b).await {
            Ok(())
        } else {
            Err(format!("{found:?}, not {expected:?}"))
        }
    });
    let mut listed: Vec<String> = copy.list().await.unwrap().map_ok(|info| info.name).try_collect().await.unwrap();
    listed.sort();
    assert_eq!(listed, objects.iter().map(|(name, ..)| *name).collect::<Vec<_>>());
    for (name, fill, len) in objects {
        let mut content = Vec::new();
        copy.get(name).await.unwrap().read_to_end(&mut content).await.unwrap();
        assert!(content == vec![*fill; *len], "the content of {name}");
    }
}

async fn wait_for_sealed(cluster: &Cluster, count: u32) {
    eventually!(SOON, "all to be signed", counted(cluster, "rhio_sealed_messages_total").await >= f64::from(count));
}

#[tokio::test]
async fn an_object_store_stays_equal_through_overwrite_rename_and_delete() {
    let (mut a, mut b, source, copy) = stores().await;
    start(&mut a, &mut b).await;
    for version in 0..7 {
        put(&source, "x", version, MB).await;
        wait_until_equal(&a, &b, &copy, &[("x", version, MB)]).await;
    }
    // The old name is used again, which must leave the renamed object's chunks alone.
    rename(&source, "x", "y").await;
    put(&source, "x", 9, 10).await;
    wait_until_equal(&a, &b, &copy, &[("x", 9, 10), ("y", 6, MB)]).await;
    source.delete("y").await.unwrap();
    wait_until_equal(&a, &b, &copy, &[("x", 9, 10)]).await;
    finish(a, b).await;
}

/// Replication sees chunks of versions whose metadata is replaced before it is read.
#[tokio::test]
async fn overwrites_faster_than_replication_leave_no_chunks_behind() {
    let (mut a, mut b, source, copy) = stores().await;
    start(&mut a, &mut b).await;
    for version in 0..20 {
        put(&source, "x", version, MB).await;
    }
    wait_until_equal(&a, &b, &copy, &[("x", 19, MB)]).await;
    finish(a, b).await;
}

/// A lagging subscriber gets metadata without chunks whenever the source has already overwritten the object.
#[tokio::test]
async fn only_an_object_that_stays_without_chunks_is_reported() {
    let (mut a, mut b, source, _) = stores().await;
    b.rhio.allow_event("messages-lost");
    start(&mut a, &mut b).await;
    let publish_metadata = async |name: &str, subject: &str| {
        let metadata = json!({"name": name, "bucket": "O", "nuid": name, "size": 10, "chunks": 1});
        publish(&a, subject, ROLLUP, metadata.to_string()).await;
        eventually!(SOON, "the metadata", subject_counts(&b).await.contains_key(subject));
    };
    publish_metadata("x", "$O.O.M.eA==").await;
    put(&source, "x", 1, 10).await;
    publish_metadata("y", "$O.O.M.eQ==").await;
    b.rhio.wait_for_text("'$O.O.M.eQ==' has no chunks", SOON).await;
    assert!(!b.rhio.logs().iter().any(|line| line.message.contains("$O.O.M.eA==")));
    finish(a, b).await;
}

#[tokio::test]
async fn a_nearly_full_store_catches_up_on_overwrites() {
    let (mut a, mut b, source, copy) = stores().await;
    let versions = |fill| ["p", "q", "r"].map(|name| (name, fill, MB));
    a.start().await;
    for fill in [1, 2] {
        for (name, fill, len) in versions(fill) {
            put(&source, name, fill, len).await;
        }
        b.start().await;
        wait_until_equal(&a, &b, &copy, &versions(fill)).await;
        b.rhio.terminate().await;
    }
    b.start().await;
    finish(a, b).await;
}

#[tokio::test]
async fn chunks_without_metadata_are_purged_only_when_the_source_has_lost_them() {
    let (mut a, mut b, source, copy) = stores().await;
    start(&mut a, &mut b).await;
    for upload in ["aborted", "slow"] {
        publish(&a, &format!("$O.O.C.{upload}"), &[], "chunk").await;
    }
    wait_for_commits(&b, 2).await;
    b.rhio.terminate().await;
    stream(&a, "OBJ_O").await.purge().filter("$O.O.C.aborted").await.unwrap();
    put(&source, "x", 1, 10).await;
    b.start().await;
    wait_until_equal(&a, &b, &copy, &[("x", 1, 10)]).await;
    assert!(subject_counts(&b).await.contains_key("$O.O.C.slow"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_crash_between_write_and_purge_leaves_nothing_behind() {
    let (mut a, mut b, source, copy) = stores().await;
    put(&source, "x", 0, 200_000).await;
    start(&mut a, &mut b).await;
    wait_for_commits(&b, 3).await;
    for (version, point) in [(1, "metadata-stored"), (2, "chunks-purged")] {
        b.rhio.terminate().await;
        put(&source, "x", version, 200_000).await;
        b.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        b.rhio.spawn().unwrap();
        b.rhio.wait_exit(SOON).await.expect("it dies");
        b.rhio.remove_env("RHIO_FAILPOINTS");
        b.start().await;
        wait_until_equal(&a, &b, &copy, &[("x", version, 200_000)]).await;
        wait_for_commits(&b, 1).await;
    }
    assert_eq!(stream(&b, "OBJ_O").await.cached_info().state.last_sequence, 9, "nothing was written twice");
    finish(a, b).await;
}

/// The source here keeps what the destination removes, so the replay after the crash delivers it again.
#[tokio::test]
async fn messages_removed_before_a_commit_are_not_written_again() {
    let (mut a, mut b) = clusters().await;
    let captured = ["$O.O.>", "$KV.K.>"];
    a.create_stream_with("ORIGIN", &captured, json!({"allow_rollup_hdrs": true})).await;
    a.create_stream_with("S", &[], json!({"sources": [{"name": "ORIGIN"}]})).await;
    b.create_stream_with("S", &captured, json!({"allow_rollup_hdrs": true, "deny_delete": true})).await;
    replicate(&mut a, &mut b, ">", "S");
    let purge = [("KV-Operation", "PURGE"), ("Nats-Rollup", "sub")];
    let messages = [
        ("$KV.K.key", &[][..], "secret"),
        ("$O.O.C.old", &[], "old chunk"),
        ("$O.O.M.x", ROLLUP, r#"{"nuid":"old","chunks":1}"#),
        ("$KV.K.key", &purge, ""),
        ("$O.O.C.new", &[], "new chunk"),
        ("$O.O.M.x", ROLLUP, r#"{"nuid":"new","chunks":1}"#),
    ];
    for (index, (subject, headers, payload)) in messages.into_iter().enumerate() {
        publish(&a, subject, headers, payload).await;
        wait_for_records(&a, "S", index + 1).await;
    }
    die_before_the_commit(&mut a, &mut b, 6).await;
    b.start().await;
    publish(&a, "$KV.K.last", &[], "last").await;
    eventually!(SOON, "the last message", texts(&records(&b, "S").await).contains(&"last".to_owned()));
    assert_eq!(subjects(&records(&b, "S").await), ["$KV.K.key", "$O.O.C.new", "$O.O.M.x", "$KV.K.last"]);
    assert_eq!(stream(&b, "S").await.cached_info().state.last_sequence, 7, "nothing was written twice");
    finish(a, b).await;
}

#[tokio::test]
async fn a_missing_purge_permission_degrades_health_and_stops_nothing() {
    let users = |denied: &str| {
        NatsOptions::new().config(&format!(
            "no_auth_user: app\nauthorization {{ users: [\n{{ user: app, password: app }}\n\
             {{ user: rhio, password: rhio, permissions: {{ publish: {{ deny: [\"{denied}\"] }} }} }}\n] }}"
        ))
    };
    let restricted = Cluster::with("b", users("$JS.API.STREAM.PURGE.OBJ_O"), |rhio| {
        rhio.configure(|config| config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n"))
    });
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), restricted);
    link(&mut a, &mut b);
    let (source, copy) = tokio::join!(store(&a), store(&b));
    replicate(&mut a, &mut b, "$O.O.>", "OBJ_O");
    b.rhio.allow_text("failed to purge");
    start(&mut a, &mut b).await;
    for version in 1..=3 {
        put(&source, "x", version, 10).await;
        wait_for_commits(&b, 2 * u32::from(version)).await;
    }
    let health = b.rhio.get("/health").await.body;
    for words in ["Degraded", "nats-permission", "$JS.API.STREAM.PURGE.OBJ_O"] {
        assert!(health.contains(words), "{health}");
    }
    b.nats.reload(|_| users("nothing"));
    wait_until_equal(&a, &b, &copy, &[("x", 3, 10)]).await;
    eventually!(SOON, "health to recover", !b.rhio.get("/health").await.body.contains("Degraded"));
    finish(a, b).await;
}

#[tokio::test]
async fn the_older_of_two_objects_with_one_name_is_purged_on_both_sides() {
    let (mut a, mut b, at_a, at_b) = stores().await;
    replicate(&mut b, &mut a, "$O.O.>", "OBJ_O");
    put(&at_a, "x", 1, 200_000).await;
    put(&at_b, "x", 2, 200_000).await;
    start(&mut a, &mut b).await;
    wait_until_equal(&b, &a, &at_a, &[("x", 2, 200_000)]).await;
    wait_until_equal(&a, &b, &at_b, &[("x", 2, 200_000)]).await;
    assert_eq!(b.stream_len("OBJ_O").await, 3);
    finish(a, b).await;
}

#[tokio::test]
async fn a_purged_key_loses_its_history_and_a_deleted_one_keeps_it() {
    let (mut a, mut b, source, copy) = buckets().await;
    start(&mut a, &mut b).await;
    for (key, value) in [("purged", "secret 1"), ("purged", "secret 2"), ("deleted", "history")] {
        source.put(key, value.into()).await.unwrap();
    }
    wait_for_records(&b, "KV_K", 3).await;
    source.purge("purged").await.unwrap();
    source.delete("deleted").await.unwrap();
    wait_for_commits(&b, 5).await;
    // The checkpoint of the first messages names one that is gone.
    b.rhio.kill();
    b.start().await;
    source.put("last", "last".into()).await.unwrap();
    wait_for_value(&copy, "last", "last").await;
    assert_eq!(texts(&records(&b, "KV_K").await), ["history", "", "", "last"]);
    assert_eq!(copy.keys().await.unwrap().try_collect::<Vec<_>>().await.unwrap(), ["last"]);
    finish(a, b).await;
}

#[tokio::test]
async fn keys_compacted_while_the_subscriber_is_offline_are_removed() {
    let (mut a, mut b, source, copy) = buckets().await;
    start(&mut a, &mut b).await;
    for key in ["kept", "deleted", "purged"] {
        source.put(key, key.into()).await.unwrap();
    }
    wait_for_commits(&b, 3).await;
    b.rhio.terminate().await;
    source.delete("deleted").await.unwrap();
    source.purge("purged").await.unwrap();
    wait_for_sealed(&a, 5).await;
    // What `nats kv compact` does.
    for key in ["deleted", "purged"] {
        stream(&a, "KV_K").await.purge().filter(format!("$KV.K.{key}")).await.unwrap();
    }
    b.start().await;
    eventually!(SOON, "the values to go", texts(&records(&b, "KV_K").await) == ["kept", "", ""]);
    assert_eq!(copy.keys().await.unwrap().try_collect::<Vec<_>>().await.unwrap(), ["kept"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_delete_that_was_compacted_before_it_was_signed_is_reported() {
    let (mut a, mut b, source, copy) = buckets().await;
    start(&mut a, &mut b).await;
    source.put("key", "value".into()).await.unwrap();
    wait_for_commits(&b, 1).await;
    a.rhio.terminate().await;
    source.delete("key").await.unwrap();
    stream(&a, "KV_K").await.purge().filter("$KV.K.key").await.unwrap();
    source.put("last", "last".into()).await.unwrap();
    a.start().await;
    wait_for_value(&copy, "last", "last").await;
    b.rhio.wait_for_event("kv_deletes_possibly_missed", SOON).await;
    assert_eq!(b.rhio.get("/api/v1/subscriptions").await.json()[0]["losses"]["at_most"], 1);
    finish(a, b).await;
}

#[tokio::test]
async fn a_purge_spares_a_newer_value_from_the_other_side() {
    let (mut a, mut b, at_a, at_b) = buckets().await;
    replicate(&mut b, &mut a, "$KV.K.>", "KV_K");
    at_b.put("older", "secret".into()).await.unwrap();
    for key in ["older", "newer"] {
        at_a.purge(key).await.unwrap();
    }
    at_b.put("newer", "value".into()).await.unwrap();
    at_a.put("last", "last".into()).await.unwrap();
    start(&mut a, &mut b).await;
    wait_for_value(&at_b, "last", "last").await;
    wait_for_value(&at_a, "newer", "value").await;
    assert_eq!(texts(&records(&b, "KV_K").await), ["value", "", "last"]);
    assert_eq!(at_a.get("older").await.unwrap(), None);
    finish(a, b).await;
}

#[tokio::test]
async fn an_author_removes_nothing_outside_the_subscribed_subjects() {
    let (mut a, mut b) = clusters().await;
    for cluster in [&a, &b] {
        cluster.create_stream_with("S", &["$O.>"], json!({"allow_rollup_hdrs": true})).await;
    }
    a.publish("$O.>", "S");
    b.subscribe("$O.O.*.*", "S", &a);
    let foreign = ["$O.other.C.n", "$O.other.M.x", "$O.O.C.n.deeper", "$O.O.M.x.deeper"];
    for subject in foreign {
        publish(&b, subject, &[], "local").await;
    }
    start(&mut a, &mut b).await;
    let forged = ["n", ">", "*", "n.deeper", "n.>", "", "last"];
    for (sent, nuid) in (1..).zip(forged) {
        let metadata = json!({"bucket": "other", "nuid": nuid, "deleted": true}).to_string();
        publish(&a, "$O.O.M.x", ROLLUP, metadata).await;
        wait_for_commits(&b, sent).await;
    }
    let rollups = [("$O.O.C.>", "sub"), ("$O.O.M.>", "sub"), ("$O.O.C.z", "all")];
    for (sent, (subject, rollup)) in (8..).zip(rollups) {
        publish(&a, subject, &[("Nats-Rollup", rollup)], "forged").await;
        wait_for_commits(&b, sent).await;
    }
    let found = records(&b, "S").await;
    let local: BTreeSet<_> =
        found.iter().filter(|record| record.payload == "local").map(|record| &*record.subject).collect();
    assert_eq!(local, BTreeSet::from(foreign));
    finish(a, b).await;
}

#[tokio::test]
async fn a_rollup_replaces_the_message_of_a_subject_at_its_limit() {
    let (mut a, mut b) = replicating_pair().await;
    let settings = json!({"max_msgs_per_subject": 1, "discard": "new", "discard_new_per_subject": true, "allow_rollup_hdrs": true});
    for cluster in [&a, &b] {
        update_stream(cluster, "S", settings.clone()).await;
    }
    start(&mut a, &mut b).await;
    publish(&a, "s.y", &[], "other").await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_commits(&b, 2).await;
    for (sent, rollup) in [(3, "sub"), (4, "all")] {
        publish(&a, "s.x", &[("Nats-Rollup", rollup)], rollup).await;
        wait_for_commits(&b, sent).await;
        assert_eq!(texts(&records(&b, "S").await), ["other", rollup]);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_that_is_erased_while_the_subscriber_is_offline_does_not_arrive() {
    for retention in ["limits", "interest"] {
        let (mut a, mut b) = clusters().await;
        a.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
        b.create_stream("S", &["s.>"]).await;
        replicate(&mut a, &mut b, "s.>", "S");
        for cluster in [&mut a, &mut b] {
            cluster.rhio.allow_event("messages-lost");
        }
        start(&mut a, &mut b).await;
        eventually!(SOON, "rhio's consumer", stream(&a, "S").await.cached_info().state.consumer_count > 0);
        publish(&a, "s.x", &[], "first").await;
        wait_for_commits(&b, 1).await;
        b.rhio.terminate().await;
        for (subject, text) in [("s.x", "erased"), ("s.y", "purged"), ("s.x", "last")] {
            publish(&a, subject, &[], text).await;
        }
        wait_for_sealed(&a, 4).await;
        let source = stream(&a, "S").await;
        source.delete_message(2).await.unwrap();
        source.purge().filter("s.y").await.unwrap();
        b.start().await;
        wait_for_commits(&b, 1).await;
        eventually!(SOON, "the last message", texts(&records(&b, "S").await).contains(&"last".to_owned()));
        assert_eq!(texts(&records(&b, "S").await), ["first", "last"], "{retention}");
        finish(a, b).await;
    }
}
