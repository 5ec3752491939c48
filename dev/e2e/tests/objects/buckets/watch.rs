//! Change detection: the effects of listings, notifications, restarts and reloads.

use std::path::PathBuf;
use std::time::Duration;

use common::buckets::{
    Heard, Kind, arrivals, ask, bucket_pair, content, delete, get, keep_arrivals, keys, lines_with, linked, pair_of,
    put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, expect_nats_outage, finish, start};
use serde_json::json;
use testkit::{Cluster, ObjectServer, eventually};

use crate::buckets::events::is_scan;

const EMPTY: &str = "bucket-lists-empty";
const HELD: &str = "deletes-held";

async fn fill(a: &Cluster, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("object-{number:03}")).collect();
    for key in &keys {
        put(a, "out", key, key.clone()).await;
    }
    keys
}

async fn wait_for_count(b: &Cluster, count: usize) {
    eventually!(SOON, format!("{count} objects"), {
        let there = keys(b, "inbox").await.len();
        if there == count { Ok(()) } else { Err(there) }
    });
}

#[tokio::test]
async fn an_empty_listing_holds_deletes_on_s3() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    a.rhio.allow_event(EMPTY);
    let objects = fill(&a, 8).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 8).await;
    let there = keys(&b, "inbox").await;
    // A delete is followed while other objects remain, so the node must not list in between.
    a.rhio.pause();
    for key in &objects {
        delete(&a, "out", key).await;
    }
    a.rhio.resume();
    let mark = a.rhio.log_mark();
    a.rhio.wait_for_event(EMPTY, SOON).await;
    // Nor does a node that finds the bucket empty at startup delete anything.
    a.rhio.restart().await;
    a.rhio.wait_for_event_after(mark, EMPTY, SOON).await;
    b.rhio.restart().await;
    // Outlast the delay for batching deletes.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    assert_eq!(keys(&b, "inbox").await, there);
    put(&a, "out", "object-new", "new").await;
    wait_for_keys(&b, "inbox", &["object-new"]).await;
    finish(a, b).await;
}

async fn the_delete_of_the_last_object_follows(kind: Kind, count: usize) {
    let (mut a, mut b) = pair_of(kind, Kind::Folder, Some("follow")).await;
    start(&mut a, &mut b).await;
    for _ in 0..2 {
        let objects = fill(&a, count).await;
        wait_for_count(&b, count).await;
        for key in &objects {
            delete(&a, "out", key).await;
        }
        wait_for_count(&b, 0).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn the_delete_of_the_last_object_follows_from_s3() {
    the_delete_of_the_last_object_follows(Kind::S3, 1).await;
}

#[tokio::test]
async fn the_delete_of_the_last_object_follows_from_a_folder() {
    the_delete_of_the_last_object_follows(Kind::Folder, 3).await;
}

#[tokio::test]
async fn a_wiped_folder_is_held_until_that_is_confirmed() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    a.rhio.allow_event(EMPTY);
    b.rhio.allow_event(HELD);
    let objects = fill(&a, 12).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 12).await;
    a.rhio.terminate().await;
    for key in &objects {
        delete(&a, "out", key).await;
    }
    a.start().await;
    common::waits_with(&a, EMPTY, "rhio confirm-deletes").await;
    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    common::waits_with(&b, HELD, "confirm them").await;
    assert_eq!(keys(&b, "inbox").await, objects);
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_count(&b, 0).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mass_delete_waits_for_confirmation() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    b.rhio.allow_event(HELD);
    let objects = fill(&a, 40).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 40).await;
    // A few deletes are applied at once.
    for key in &objects[..3] {
        delete(&a, "out", key).await;
    }
    wait_for_count(&b, 37).await;
    assert_eq!(lines_with(&b, HELD), 0);
    let refused = ask(&b, "rhio.deletes", "inbox").await.expect_err("nothing is held");
    assert_eq!((refused.0, refused.1.contains("no deletes are held")), (409, true), "{refused:?}");

    // A running author could publish them in several batches.
    a.rhio.terminate().await;
    for key in &objects[3..33] {
        delete(&a, "out", key).await;
    }
    a.start().await;
    let line = b.rhio.wait_for_event(HELD, SOON).await;
    for fragment in ["30 of 37", "rhio confirm-deletes 'inbox'"] {
        assert!(line.message.contains(fragment), "{fragment} in {}", line.message);
    }
    // Other changes still arrive, and the hold survives a restart.
    put(&a, "out", "new", "new").await;
    wait_for_object(&b, "inbox", "new", b"new").await;
    b.rhio.restart().await;
    b.rhio.wait_for_event(HELD, SOON).await;
    sync(&a, &b, "held").await;
    wait_for_count(&b, 40).await;
    let refused = ask(&b, "rhio.deletes", "out").await.expect_err("no such subscription");
    assert_eq!((refused.0, refused.1.contains("'out'")), (404, true), "{refused:?}");

    let answer = ask(&b, "rhio.deletes", "inbox").await.expect("they are held");
    assert!(answer.contains("'inbox'"), "{answer}");
    wait_for_count(&b, 10).await;
    let mut left: Vec<&str> = objects[33..].iter().map(String::as_str).collect();
    left.extend(["new", "sync-held-1", "sync-held-2"]);
    left.sort_unstable();
    wait_for_keys(&b, "inbox", &left).await;
    // The next few deletes need no confirmation.
    delete(&a, "out", "new").await;
    wait_until_gone(&b, "inbox", "new").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mass_delete_in_small_batches_is_held_at_a_fifth() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    b.rhio.allow_event(HELD);
    let objects = fill(&a, 60).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 60).await;
    for (batch, left) in objects.chunks(6).zip([54, 48, 48]) {
        for key in batch {
            delete(&a, "out", key).await;
        }
        wait_for_count(&b, left).await;
    }
    common::waits_with(&b, HELD, "confirm").await;
    b.rhio.restart().await;
    eventually!(SOON, "the hold to return", b.rhio.get("/api/v1/subscriptions").await.body.contains("6 of 48"));
    assert_eq!(keys(&b, "inbox").await.len(), 48);
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_count(&b, 42).await;
    finish(a, b).await;
}

#[tokio::test]
async fn no_held_delete_is_applied_after_the_state_stream_is_lost() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    b.rhio.allow_event(HELD);
    let objects = fill(&a, 30).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 30).await;
    b.rhio.terminate().await;
    a.rhio.terminate().await;
    for key in &objects[..25] {
        delete(&a, "out", key).await;
    }
    start(&mut a, &mut b).await;
    common::waits_with(&b, HELD, "confirm").await;
    b.rhio.allow_event("state_stream_recreated");
    b.rhio.allow_text("state stream RHIO");
    common::delete_stream(&b, "RHIO").await;
    b.rhio.wait_for_event("state_stream_recreated", SOON).await;

    b.rhio.restart().await;
    sync(&a, &b, "after").await;
    // Deletes are applied in order, so any earlier one would be done too.
    delete(&a, "out", "sync-after-1").await;
    common::buckets::wait_until_gone(&b, "inbox", "sync-after-1").await;
    assert_eq!(keys(&b, "inbox").await.len(), 31);
    finish(a, b).await;
}

#[tokio::test]
async fn a_reverted_mass_delete_deletes_nothing() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    b.rhio.allow_event(HELD);
    let objects = fill(&a, 30).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 30).await;
    for key in &objects[..25] {
        delete(&a, "out", key).await;
    }
    b.rhio.wait_for_event(HELD, SOON).await;
    let mark = b.rhio.log_mark();
    for key in &objects[..25] {
        put(&a, "out", key, key.clone()).await;
    }
    sync(&a, &b, "back").await;
    b.rhio.wait_for_event_after(mark, "replication_active", SOON).await;
    wait_for_count(&b, 32).await;
    let mut wanted: Vec<&str> = objects.iter().map(String::as_str).collect();
    wanted.extend(["sync-back-1", "sync-back-2"]);
    wait_for_keys(&b, "inbox", &wanted).await;
    finish(a, b).await;
}

/// Each publishes bucket `both` and subscribes to the other's.
async fn two_way(kind: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = linked(kind, kind).await;
    for cluster in [&mut a, &mut b] {
        cluster.create_bucket("both").await;
        cluster.publish_bucket("both");
        common::expect_departures(cluster);
    }
    a.subscribe_bucket("both", "both", &b);
    b.subscribe_bucket("both", "both", &a);
    (a, b)
}

async fn two_way_replication_does_not_echo(kind: Kind) {
    let (mut a, mut b) = two_way(kind).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("object-key-taken");
    }
    // Each side has its own object under the same key.
    put(&a, "both", "same", "of a").await;
    put(&b, "both", "same", "of b").await;
    put(&a, "both", "from-a", "1").await;
    let (at_a, at_b) = (Heard::at(&a).await, Heard::at(&b).await);
    start(&mut a, &mut b).await;
    wait_for_object(&b, "both", "from-a", b"1").await;
    put(&b, "both", "from-b", "2").await;
    wait_for_object(&a, "both", "from-b", b"2").await;
    // Overwritten at its author.
    put(&a, "both", "from-a", "one").await;
    wait_for_object(&b, "both", "from-a", b"one").await;
    // A restart during a write may repeat its event.
    tokio::join!(common::wait_for_commits(&a, 1), common::wait_for_commits(&b, 2));
    for cluster in [&mut a, &mut b] {
        cluster.rhio.restart().await;
    }
    for (from, to, key) in [(&a, &b, "more-a"), (&b, &a, "more-b"), (&a, &b, "end-a"), (&b, &a, "end-b")] {
        put(from, "both", key, key).await;
        wait_for_object(to, "both", key, key.as_bytes()).await;
    }
    assert_eq!(get(&a, "both", "same").await.as_deref(), Some(&b"of a"[..]));
    assert_eq!(get(&b, "both", "same").await.as_deref(), Some(&b"of b"[..]));
    // No replica was sent back.
    at_a.wait_for("end-b").await;
    at_b.wait_for("end-a").await;
    assert_eq!(at_a.keys(), ["from-b", "more-b", "end-b"]);
    assert_eq!(at_b.keys(), ["from-a", "from-a", "more-a", "end-a"]);
    finish(a, b).await;
}

#[tokio::test]
async fn two_way_replication_does_not_echo_on_s3() {
    two_way_replication_does_not_echo(Kind::S3).await;
}

#[tokio::test]
async fn two_way_replication_does_not_echo_in_folders() {
    two_way_replication_does_not_echo(Kind::Folder).await;
}

#[tokio::test]
async fn a_key_may_move_from_one_side_to_the_other() {
    let (mut a, mut b) = two_way(Kind::Folder).await;
    put(&a, "both", "moves", "of a").await;
    put(&a, "both", "stays-a", "a").await;
    put(&b, "both", "stays-b", "b").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "both", "moves", b"of a").await;
    wait_for_object(&a, "both", "stays-b", b"b").await;
    // After the author's delete, the replica still belongs to the author until an application overwrites it.
    delete(&a, "both", "moves").await;
    for round in ["1", "2"] {
        put(&a, "both", round, round).await;
        wait_for_object(&b, "both", round, round.as_bytes()).await;
    }
    assert_eq!(get(&a, "both", "moves").await, None);
    put(&b, "both", "moves", "of b").await;
    wait_for_object(&a, "both", "moves", b"of b").await;
    put(&b, "both", "moves", "of b again").await;
    wait_for_object(&a, "both", "moves", b"of b again").await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.restart().await;
    }
    put(&b, "both", "moves", "of b at last").await;
    wait_for_object(&a, "both", "moves", b"of b at last").await;
    assert_eq!(get(&b, "both", "moves").await.as_deref(), Some(&b"of b at last"[..]));
    finish(a, b).await;
}

/// The node's outboards. Rehashing an object creates one.
fn outboards(cluster: &Cluster) -> Vec<String> {
    let dir = PathBuf::from(cluster.rhio.config.blobs_dir.as_ref().expect("a folder"));
    let mut names = Vec::new();
    for shard in std::fs::read_dir(dir).expect("a folder").flatten().filter(|entry| entry.file_name().len() == 2) {
        let files = std::fs::read_dir(shard.path()).expect("a folder").flatten();
        names.extend(files.map(|file| file.file_name().to_string_lossy().into_owned()));
    }
    names.sort();
    names
}

fn forget_outboards(cluster: &Cluster) {
    let dir = cluster.rhio.config.blobs_dir.as_ref().expect("a folder");
    std::fs::remove_dir_all(dir).expect("it can be removed");
}

async fn restarts_rehash_and_fetch_nothing(kind: Kind) {
    let (mut a, mut b) = pair_of(kind, kind, None).await;
    let bytes = content(1, 100_000);
    for key in ["one", "two"] {
        put(&a, "out", key, bytes.clone()).await;
    }
    put(&a, "out", "large", content(2, 9 << 20)).await;
    start(&mut a, &mut b).await;
    wait_for_count(&b, 3).await;
    sync(&a, &b, "first").await;
    assert_eq!(outboards(&a).len(), 2);
    let received = Heard::at(&b).await;
    for (round, kill) in [("stopped", false), ("killed", true)] {
        for cluster in [&mut a, &mut b] {
            match kill {
                true => cluster.rhio.kill(),
                false => assert_eq!(cluster.rhio.terminate().await.code(), Some(0)),
            }
        }
        forget_outboards(&a);
        start(&mut a, &mut b).await;
        sync(&a, &b, round).await;
        let expected = [format!("sync-{round}-1"), format!("sync-{round}-2")];
        assert_eq!(received.keys_through_sync(round).await, expected, "after both were {round}");
        assert_eq!(outboards(&a), Vec::<String>::new(), "after both were {round}");
    }
    assert_eq!(lines_with(&a, "catalog_started"), 1);
    finish(a, b).await;
}

#[tokio::test]
async fn restarts_rehash_and_fetch_nothing_on_s3() {
    restarts_rehash_and_fetch_nothing(Kind::S3).await;
}

#[tokio::test]
async fn restarts_rehash_and_fetch_nothing_in_folders() {
    restarts_rehash_and_fetch_nothing(Kind::Folder).await;
}

/// The author is stopped too, so it starts a new catalog epoch: the server may have lost the end of the old one.
#[tokio::test]
async fn a_nats_restart_rehashes_and_fetches_nothing() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
    }
    for key in ["one", "two", "gone"] {
        put(&a, "out", key, content(1, 100_000)).await;
    }
    start(&mut a, &mut b).await;
    wait_for_count(&b, 3).await;
    sync(&a, &b, "first").await;
    // A locally deleted replica is not fetched again, and the author's deletes in the meantime are applied.
    delete(&b, "inbox", "two").await;
    forget_outboards(&a);
    a.rhio.terminate().await;
    a.nats.restart().await;
    delete(&a, "out", "gone").await;
    a.start().await;
    wait_until_gone(&b, "inbox", "gone").await;
    sync(&a, &b, "source").await;
    b.nats.restart().await;
    let received = Heard::at(&b).await;
    sync(&a, &b, "destination").await;
    assert_eq!(received.keys_through_sync("destination").await, ["sync-destination-1", "sync-destination-2"]);
    assert_eq!(lines_with(&a, "catalog_started"), 2);
    let dir = PathBuf::from(a.rhio.config.blobs_dir.as_ref().expect("a folder"));
    assert!(!dir.exists() || outboards(&a).is_empty(), "nothing was read again");
    assert_eq!(get(&b, "inbox", "two").await, None);
    finish(a, b).await;
}

#[tokio::test]
async fn an_arrival_event_is_sent_once_after_the_write() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    keep_arrivals(&b).await;
    let large = content(1, 9 << 20);
    start(&mut a, &mut b).await;
    // The object exists when its event is received.
    let client = b.client().await;
    let mut messages = client.subscribe("rhio.events.object").await.expect("a subscription");
    client.flush().await.expect("the server has it");
    put(&a, "out", "folder/large", large.clone()).await;
    let received = tokio::time::timeout(SOON, futures_util::StreamExt::next(&mut messages)).await;
    let message = received.expect("in time").expect("a message");
    assert!(get(&b, "inbox", "folder/large").await == Some(large.clone()), "it is whole");
    let announced: serde_json::Value = serde_json::from_slice(&message.payload).expect("JSON");
    let time = announced["time"].as_str().expect("a time").to_owned();
    let age = jiff::Timestamp::now().duration_since(time.parse().expect("a time as RFC 3339 has it"));
    assert!(age < jiff::SignedDuration::from_mins(1) && age > jiff::SignedDuration::from_secs(-1), "{time}");
    assert_eq!(
        announced,
        json!({
            "bucket": "inbox", "key": "folder/large", "size": large.len(), "time": time,
            "hash": blake3::hash(&large).to_hex().as_str(),
            "author": a.rhio.public_key(), "remote_bucket": "out",
        })
    );
    // A crash may repeat an event, with the same id.
    for number in 0..5 {
        for index in 0..10 {
            put(&a, "out", &format!("{number}-{index}"), content(number * 10 + index, 3_000)).await;
        }
        // Each kill comes after more objects.
        tokio::time::sleep(Duration::from_millis(100 * number)).await;
        b.rhio.kill();
        b.start().await;
    }
    wait_for_count(&b, 51).await;
    sync(&a, &b, "end").await;
    eventually!(SOON, "an event for each object", arrivals(&b).await.len() >= keys(&b, "inbox").await.len());
    let mut announced: Vec<String> =
        arrivals(&b).await.iter().map(|arrival| arrival["key"].as_str().expect("a key").to_owned()).collect();
    announced.sort();
    assert_eq!(announced, keys(&b, "inbox").await);
    // A new version gets a new event.
    put(&a, "out", "0-0", "changed").await;
    eventually!(SOON, "one more arrival", arrivals(&b).await.len() == announced.len() + 1);
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_changes_while_it_is_read_is_read_again() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    start(&mut a, &mut b).await;
    for number in 0..12 {
        put(&a, "out", "large", content(number, 24 << 20)).await;
    }
    wait_for_object(&b, "inbox", "large", &content(11, 24 << 20)).await;
    finish(a, b).await;
}

/// A program keeps appending to the file in place.
#[tokio::test]
async fn a_growing_file_arrives_in_its_final_state() {
    use std::io::Write;

    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    // It is read while it is open, as a log is.
    a.rhio.set_env("RHIO_TEST_OPEN_FILE_SECONDS", "0");
    // Logged only if the failure persists.
    b.rhio.allow_text("failed to replicate 'growing'");
    a.rhio.allow_event("object-unread");
    b.rhio.allow_event("object-unread");
    start(&mut a, &mut b).await;
    let mut file = std::fs::File::create(a.folder().join("out").join("growing")).expect("a file");
    let mut whole = Vec::new();
    for number in 0..30 {
        let more = content(number, 1 << 20);
        file.write_all(&more).expect("it is written");
        whole.extend(more);
        if let Some(found) = get(&b, "inbox", "growing").await {
            assert!(whole.starts_with(&found), "what arrived was there at some time");
        }
        // The file grows for about a second.
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    wait_for_object(&b, "inbox", "growing", &whole).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_notification_triggers_an_immediate_check() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    a.rhio.rewrite_config(|config| {
        let s3 = config.s3.as_mut().expect("a section");
        (s3.poll_interval, s3.events) = ("1h".to_owned(), Some("minio.events".to_owned()));
    });
    let proxy = S3Proxy::of(&mut a).await;
    put(&a, "out", "before", "before").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "before", b"before").await;
    // Further listings follow a start.
    proxy.set(|asked| if is_scan(asked) { Fate::Hold } else { Fate::Pass });
    eventually!(SOON, "the listings in flight to end", proxy.unanswered() == 0);
    put(&a, "out", "folder/a b.txt", "after").await;
    let event = |bucket: &str| {
        let record = json!({
            "eventVersion": "2.0", "eventSource": "minio:s3", "awsRegion": "", "eventName": "s3:ObjectCreated:Put",
            "eventTime": "2026-01-01T00:00:00.000Z", "userIdentity": { "principalId": "minio" },
            "s3": {
                "s3SchemaVersion": "1.0", "configurationId": "Config",
                "bucket": { "name": bucket, "arn": format!("arn:aws:s3:::{bucket}") },
                "object": { "key": "folder%2Fa+b.txt", "size": 5, "eTag": "5d41402abc4b2a76b9719d911017c592" },
            },
        });
        json!({ "EventName": "s3:ObjectCreated:Put", "Key": format!("{bucket}/folder/a b.txt"), "Records": [record] })
    };
    let client = a.client().await;
    let notify = async |payload: String| {
        client.publish("minio.events", payload.into()).await.expect("it is sent");
        client.flush().await.expect("the server has it");
    };
    // Invalid notifications are ignored.
    notify("no JSON".to_owned()).await;
    notify(json!({ "Records": [{ "s3": {} }] }).to_string()).await;
    notify(event("another").to_string()).await;
    // Leave time for an unwanted event.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(keys(&b, "inbox").await, ["before"]);
    notify(event("out").to_string()).await;
    wait_for_object(&b, "inbox", "folder/a b.txt", b"after").await;
    finish(a, b).await;
}

/// Listings do not show tags.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn tag_changes_arrive_by_notification() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::S3).await;
    a.keep_in(ObjectServer::versity_telling(&a.nats.url(), "versity.events").await);
    a.rhio.rewrite_config(|config| {
        let s3 = config.s3.as_mut().expect("a section");
        (s3.poll_interval, s3.events) = ("1h".to_owned(), Some("versity.events".to_owned()));
    });
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    let (out, inbox) = (a.bucket("out").expect("a server"), b.s3().bucket("inbox"));
    let key = "folder/a b+\u{e9}";
    out.put_with(key, "content", &[("x-amz-tagging", "colour=red"), ("x-amz-meta-a", "b")]).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", key, b"content").await;
    for tags in [&[("colour", "blue"), ("site", "7")][..], &[]] {
        out.tag(key, tags).await;
        let expected: Vec<_> = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        eventually!(SOON, format!("{tags:?}"), {
            let there = inbox.tags(key).await;
            if there == expected { Ok(()) } else { Err(format!("{there:?}")) }
        });
    }
    assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(&b"content"[..]));
    assert_eq!(inbox.head(key).await.expect("it is there").0["x-amz-meta-a"], "b");
    finish(a, b).await;
}
