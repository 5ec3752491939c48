//! Data pipeline workloads: commit markers, objects that keep being replaced or that expire, and renamed folders.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use common::bad_author::{LOCAL, Scene};
use common::blob_peer::{Author, Blob, Manner, Then};
use common::buckets::{
    Heard, Kind, content, delete, get, keys, lines_with, pair_of, put, sync, wait_for_keys, wait_for_object,
};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, counted, expect_nats_outage, finish, start};
use rhio_core::log::catalog::CatalogEntry;
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

/// The objects of each table, in the order in which they are written.
const TABLES: [&[&str]; 3] = [
    &["spark/day=1/part-0", "spark/_SUCCESS"],
    &[
        "delta/part-0",
        "delta/_delta_log/00000000000000000009.json",
        "delta/_delta_log/00000000000000000010.json",
        "delta/_delta_log/00000000000000000010.checkpoint.parquet",
        "delta/_delta_log/_last_checkpoint",
    ],
    &[
        "iceberg/data/part-0",
        "iceberg/metadata/v9.metadata.json",
        "iceberg/metadata/v10.metadata.json",
        "iceberg/metadata/version-hint.text",
    ],
];

/// An author that starts after a restart of NATS cannot know where its catalog ended.
async fn start_epoch(a: &mut Cluster) {
    a.rhio.terminate().await;
    a.nats.restart().await;
    a.start().await;
    eventually!(SOON, "a new epoch", lines_with(a, "catalog_complete") == 2);
}

pub(super) async fn write(a: &Cluster, keys: &[&str]) {
    for key in keys {
        put(a, "out", key, *key).await;
    }
}

/// Writes a table that nothing holds up, and waits for its marker.
pub(super) async fn commit_other_table(a: &Cluster, b: &Cluster, name: &str) {
    let marker = format!("{name}/_SUCCESS");
    write(a, &[&format!("{name}/data"), &marker]).await;
    wait_for_object(b, "inbox", &marker, marker.as_bytes()).await;
}

async fn assert_no_table_arrived(b: &Cluster) {
    let keys = keys(b, "inbox").await;
    assert!(!keys.iter().any(|key| TABLES.concat().contains(&key.as_str())), "{keys:?}");
}

async fn assert_tables_arrive_in_order(events: &Heard) {
    for table in TABLES {
        for key in table {
            events.wait_for(key).await;
        }
        let mut arrived = events.keys();
        arrived.retain(|key| table.contains(&key.as_str()));
        assert_eq!(arrived, table);
    }
}

async fn subscription(b: &Cluster) -> Value {
    b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone()
}

/// The problems that the status lists under one code.
pub(super) async fn problems(b: &Cluster, code: &str) -> Vec<String> {
    let entry = subscription(b).await;
    let listed = entry["obstacles"].as_array().into_iter().flatten().filter(|one| one["code"] == code);
    listed.map(|one| one["problem"].as_str().unwrap().to_owned()).collect()
}

/// Runs a change, and waits until the author has logged this many entries for it.
pub(super) async fn logged(a: &Cluster, entries: u32, change: impl Future<Output = ()>) {
    let sealed = async || counted(a, "rhio_sealed_messages_total").await;
    let expected = sealed().await + f64::from(entries);
    change.await;
    eventually!(SOON, "the change to be logged", sealed().await >= expected);
}

async fn markers_wait_for_data_that_the_author_is_reading(is_first_sync: bool) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    let (proxy, events) = (S3Proxy::of(&mut a).await, Heard::at(&b).await);
    proxy.set(|asked| if asked.path.ends_with("/part-0") { Fate::Hold } else { Fate::Pass });
    if is_first_sync {
        write(&a, &TABLES.concat()).await;
    }
    start(&mut a, &mut b).await;
    if !is_first_sync {
        sync(&a, &b, "live").await;
        write(&a, &TABLES.concat()).await;
    }
    commit_other_table(&a, &b, "other").await;
    assert_no_table_arrived(&b).await;
    proxy.heal();
    assert_tables_arrive_in_order(&events).await;
    finish(a, b).await;
}

#[tokio::test]
async fn markers_follow_their_data_in_the_first_sync() {
    markers_wait_for_data_that_the_author_is_reading(true).await;
}

#[tokio::test]
async fn markers_follow_their_data_in_live_changes() {
    markers_wait_for_data_that_the_author_is_reading(false).await;
}

#[tokio::test]
async fn markers_wait_visibly_for_stuck_data_across_a_restart_and_a_new_epoch() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    let events = Heard::at(&b).await;
    expect_nats_outage(&mut a);
    let is_stuck = |path: &str| path.ends_with("/part-0");
    proxy.set(
        move |asked| {
            if asked.is_write() && is_stuck(&asked.path) { Fate::refusal(403, "AccessDenied") } else { Fate::Pass }
        },
    );
    b.rhio.allow_text("failed to replicate '");
    start(&mut a, &mut b).await;
    write(&a, &TABLES.concat()).await;
    let mut expected = TABLES.map(|table| format!("commit marker '{}' is waiting for '{}'", table[1], table[0]));
    expected.sort();
    for phase in ["live", "restart", "epoch"] {
        if phase == "restart" {
            b.rhio.kill();
            b.start().await;
        } else if phase == "epoch" {
            start_epoch(&mut a).await;
        }
        commit_other_table(&a, &b, phase).await;
        eventually!(SOON, "the markers to be listed", problems(&b, "commit-marker-held").await == expected);
        assert_no_table_arrived(&b).await;
    }
    assert_eq!(lines_with(&b, "object_missed"), 0);
    proxy.heal();
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert_tables_arrive_in_order(&events).await;
    eventually!(SOON, "nothing to be listed", subscription(&b).await["obstacle_count"] == 0);
    finish(a, b).await;
}

#[tokio::test]
async fn patterns_replace_the_standard_markers_and_an_empty_list_turns_them_off() {
    for (patterns, early) in [(r#"["*.done"]"#, &["t/_SUCCESS"][..]), ("[]", &["t/1.done", "t/_SUCCESS"])] {
        let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
        let (proxy, events) = (S3Proxy::of(&mut a).await, Heard::at(&b).await);
        // The author knows no markers, and logs the data last.
        a.rhio.rewrite_config(|config| config.publish_bucket_options.push((0, "commit_markers: []".into())));
        b.rhio
            .rewrite_config(|config| config.subscribe_bucket_options.push((0, format!("commit_markers: {patterns}"))));
        proxy.set(|asked| if asked.path.ends_with("/part-0") { Fate::Hold } else { Fate::Pass });
        write(&a, &["t/part-0", "t/1.done", "t/_SUCCESS"]).await;
        start(&mut a, &mut b).await;
        eventually!(SOON, "both markers to be received", subscription(&b).await["verified"]["messages"] == 2);
        wait_for_keys(&b, "inbox", early).await;
        proxy.heal();
        wait_for_keys(&b, "inbox", &["t/1.done", "t/_SUCCESS", "t/part-0"]).await;
        eventually!(SOON, "all arrivals", events.keys().len() == 3);
        assert_eq!(events.keys()[early.len()], "t/part-0", "{patterns}");
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_marker_that_is_rewritten_faster_than_its_data_arrives_keeps_arriving() {
    const HINT: &str = "t/metadata/version-hint.text";
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    b.rhio.allow_text("failed to replicate 't/metadata/version-hint.text'");
    let delay = Fate::Delay(Duration::from_secs(2));
    proxy.set(move |asked| if asked.is_write() && asked.path.contains("/data/") { delay.clone() } else { Fate::Pass });
    start(&mut a, &mut b).await;
    sync(&a, &b, "live").await;
    let (mut written, mut arrived) = (0, Vec::new());
    eventually!(SOON, "two versions of the marker", {
        written += 1;
        logged(&a, 2, async {
            put(&a, "out", &format!("t/data/{written}"), written.to_string()).await;
            put(&a, "out", HINT, written.to_string()).await;
        })
        .await;
        if let Some(version) = get(&b, "inbox", HINT).await.map(|text| String::from_utf8(text).unwrap()) {
            let keys = keys(&b, "inbox").await;
            let has_data = (1..=version.parse().unwrap()).all(|number: u32| keys.contains(&format!("t/data/{number}")));
            assert!(has_data, "version {version} with {keys:?}");
            arrived.push(version);
            arrived.dedup();
        }
        arrived.len() == 2
    });
    finish(a, b).await;
}

/// Compacts and vacuums a table while one side cannot read or write the new file.
async fn a_vacuum_waits_for_its_commit(source: Kind, destination: Kind) {
    const COMMITS: [&str; 2] = ["t/_delta_log/00000000000000000000.json", "t/_delta_log/00000000000000000001.json"];
    let (mut a, mut b) = pair_of(source, destination, Some("follow")).await;
    let proxy = S3Proxy::of(if matches!(source, Kind::S3) { &mut a } else { &mut b }).await;
    proxy.set(|asked| if asked.method != "HEAD" && asked.path.ends_with("/t/new") { Fate::Hold } else { Fate::Pass });
    write(&a, &["t/old", COMMITS[0], "u/old"]).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &[COMMITS[0], "t/old", "u/old"]).await;

    let vacuum = async {
        write(&a, &["t/new", COMMITS[1]]).await;
        delete(&a, "out", "t/old").await;
    };
    logged(&a, if matches!(source, Kind::S3) { 0 } else { 3 }, vacuum).await;
    // A later delete outside the table overtakes it.
    delete(&a, "out", "u/old").await;
    wait_for_keys(&b, "inbox", &[COMMITS[0], "t/old"]).await;
    proxy.heal();
    wait_for_keys(&b, "inbox", &[COMMITS[0], COMMITS[1], "t/new"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_vacuum_waits_for_its_commit_at_the_author() {
    a_vacuum_waits_for_its_commit(Kind::S3, Kind::Folder).await;
}

#[tokio::test]
async fn a_vacuum_waits_for_its_commit_at_the_subscriber() {
    a_vacuum_waits_for_its_commit(Kind::Folder, Kind::S3).await;
}

pub(super) const SUCCESS: &str = "j/_SUCCESS";

/// What Spark's overwrite mode does. S3 has times in whole seconds, so it waits for the next one.
pub(super) async fn overwrite(a: &Cluster, old: &[&str], new: &[&str]) {
    let second = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let started = second();
    eventually!(SOON, "the next second", second() > started);
    for key in old {
        delete(a, "out", key).await;
    }
    write(a, new).await;
    put(a, "out", SUCCESS, "").await;
}

pub(super) fn marker_arrivals(events: &Heard) -> usize {
    events.keys().iter().filter(|key| *key == SUCCESS).count()
}

#[tokio::test]
async fn a_folder_has_no_marker_while_it_is_overwritten_also_across_crashes() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some("follow")).await;
    let (source, proxy, events) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await, Heard::at(&b).await);
    let (old, new) = ([SUCCESS, "j/old-0", "j/old-1"], [SUCCESS, "j/new-0", "j/new-1"]);
    write(&a, &["stays"]).await;
    overwrite(&a, &[], &old[1..]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;

    // The author sees the whole job at once, and cannot read its last part. The marker cannot be deleted yet.
    a.rhio.terminate().await;
    overwrite(&a, &old, &new[1..]).await;
    source.set(|asked| if asked.path.ends_with("/new-1") { Fate::Hold } else { Fate::Pass });
    proxy.set(|asked| if asked.method == "DELETE" && asked.path.ends_with(SUCCESS) { Fate::Hold } else { Fate::Pass });
    a.start().await;
    eventually!(SOON, "the new part to be logged", subscription(&b).await["lag"]["bytes"] == 7);
    commit_other_table(&a, &b, "other").await;
    assert_eq!(folder(&b, "j/").await, old);

    b.rhio.kill();
    proxy.heal();
    b.start().await;
    eventually!(SOON, "only the first new part", folder(&b, "j/").await == ["j/new-0"]);
    a.rhio.kill();
    source.heal();
    a.start().await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, new);
    finish(a, b).await;
}

pub(super) async fn folder(b: &Cluster, prefix: &str) -> Vec<String> {
    keys(b, "inbox").await.into_iter().filter(|key| key.starts_with(prefix)).collect()
}

/// `overwrites`: how often the marker has been overwritten after each run. One that was withdrawn is created instead.
async fn an_identical_marker_is_written_again(deletes: &str, overwrites: [usize; 3]) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, Some(deletes)).await;
    let proxy = S3Proxy::of(&mut b).await;
    let events = Heard::at(&b).await;
    expect_nats_outage(&mut a);
    start(&mut a, &mut b).await;
    sync(&a, &b, "live").await;
    let writes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&writes);
    proxy.set(move |asked| {
        let is_overwrite = asked.is_write() && asked.header("if-match").is_some() && asked.path.ends_with(SUCCESS);
        counter.fetch_add(usize::from(is_overwrite), Ordering::Relaxed);
        Fate::Pass
    });
    for (run, parts) in (1..).zip([&["j/0"][..], &[], &["j/1"]]) {
        overwrite(&a, &[], parts).await;
        eventually!(SOON, "the marker", marker_arrivals(&events) == run);
        assert_eq!(writes.load(Ordering::Relaxed), overwrites[run - 1]);
    }
    let arrived: Vec<_> = events.keys().into_iter().filter(|key| key.starts_with("j/")).collect();
    assert_eq!(arrived, ["j/0", SUCCESS, SUCCESS, "j/1", SUCCESS]);

    sync(&a, &b, "settled").await;
    b.rhio.terminate().await;
    b.start().await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    start_epoch(&mut a).await;
    commit_other_table(&a, &b, "other").await;
    assert_eq!((marker_arrivals(&events), writes.load(Ordering::Relaxed)), (3, overwrites[2]));
    finish(a, b).await;
}

#[tokio::test]
async fn an_identical_marker_is_written_again_when_deletes_are_followed() {
    an_identical_marker_is_written_again("follow", [0, 1, 1]).await;
}

#[tokio::test]
async fn an_identical_marker_is_written_again_when_deleted_objects_are_kept() {
    an_identical_marker_is_written_again("keep", [0, 1, 1]).await;
}

/// An object takes about two seconds to transfer, and is replaced half a second after the author has logged it.
async fn versions_keep_arriving(size: usize, rate: &str) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    a.rhio.rewrite_config(|config| config.extra = format!("network: {{ max_rate: {rate} }}"));
    b.rhio.allow_text("failed to replicate 'k'");
    let events = Heard::at(&b).await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "live").await;
    let (mut bytes, mut version) = (content(1, size), 0u32);
    eventually!(SOON * 2, "two versions", {
        version += 1;
        bytes[..4].copy_from_slice(&version.to_be_bytes());
        logged(&a, 1, put(&a, "out", "k", bytes.clone())).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        events.keys().iter().filter(|key| *key == "k").count() >= 2
    });
    wait_for_object(&b, "inbox", "k", &bytes).await;
    finish(a, b).await;
}

#[tokio::test]
async fn versions_of_an_object_that_is_replaced_faster_than_it_transfers_keep_arriving() {
    versions_keep_arriving(3 << 20, "1500kB/s").await;
}

#[tokio::test]
async fn versions_keep_arriving_above_the_multipart_threshold() {
    versions_keep_arriving(40 << 20, "20MB/s").await;
}

#[tokio::test]
async fn lag_is_as_old_as_the_first_version_that_has_not_arrived() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "live").await;
    b.rhio.cli_ok(&["pause", "inbox"]).await;
    logged(&a, 1, put(&a, "out", "k", "first")).await;
    let first = Instant::now();
    logged(&a, 1, put(&a, "out", "k", "second")).await;
    logged(&a, 1, put(&a, "out", "k", "the third")).await;
    eventually!(SOON, "the third version to be missing", subscription(&b).await["lag"]["bytes"] == 9);
    let (elapsed, entry) = (first.elapsed().as_secs_f64(), subscription(&b).await);
    assert!(entry["lag"]["seconds"].as_f64().unwrap() >= elapsed, "{elapsed} s: {entry}");
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_expires_while_the_subscriber_is_away_is_counted_and_named() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    let expire = async |a: &Cluster, key: &str| {
        logged(a, 1, put(a, "out", key, key)).await;
        logged(a, 1, delete(a, "out", key)).await;
    };
    write(&a, &["stays"]).await;
    a.start().await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    expire(&a, "before the subscription").await;
    b.start().await;
    sync(&a, &b, "live").await;
    b.rhio.terminate().await;
    expire(&a, "expired").await;
    b.start().await;
    let expected = ["'expired' expired or was deleted at the author before it was replicated"];
    eventually!(SOON, "it to be named", problems(&b, "object-missed").await == expected);
    assert_eq!(subscription(&b).await["gone"], 1);
    assert!(b.rhio.cli_ok(&["status"]).await.contains(expected[0]));
    write(&a, &["expired"]).await;
    eventually!(SOON, "a new version to clear it", subscription(&b).await["obstacle_count"] == 0);
    finish(a, b).await;
}

/// The author has logged `object`, and has to read it from its bucket to serve it. The subscriber has not started.
async fn uncached_object() -> (Cluster, Cluster, S3Proxy) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    b.rhio.rewrite_config(|config| config.log_level = Some("DEBUG".into()));
    let proxy = S3Proxy::of(&mut a).await;
    write(&a, &["object", "stays"]).await;
    a.start().await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    a.rhio.restart().await;
    (a, b, proxy)
}

/// An author that shuts down ends its streams in any order. This one ends only the content stream.
#[tokio::test]
async fn a_response_that_ends_early_once_is_no_peer_failure() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(b"content".to_vec()).await;
    let mut log = scene.log();
    log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    let requests = AtomicUsize::new(0);
    let ends_early: Manner = Box::new(move |_, response| {
        if requests.fetch_add(1, Ordering::Relaxed) == 0 {
            response.clear();
        }
        Then::End
    });
    let author = Author::new(log.answers(), vec![(blob, ends_early)]);
    tokio::spawn(author.serve(scene.bad.accept().await));
    wait_for_object(&scene.b, LOCAL, "k", b"content").await;
    assert_eq!(lines_with(&scene.b, LogEvent::code("peer-unavailable").text("truncated")), 0);
    scene.finish().await;
}

#[tokio::test]
async fn an_object_whose_delete_is_not_logged_yet_is_no_peer_failure() {
    let (a, mut b, proxy) = uncached_object().await;
    logged(&a, 1, write(&a, &["listed"])).await;
    let (held, is_held) = tokio::sync::watch::channel(false);
    proxy.set(move |asked| {
        if !asked.is_listing() {
            return Fate::Pass;
        }
        held.send_replace(true);
        Fate::Hold
    });
    eventually!(SOON, "a listing to be held", *is_held.borrow());
    delete(&a, "out", "object").await;
    b.start().await;
    let attempts = || lines_with(&b, LogEvent::containing("failed to fetch an object from a peer"));
    eventually!(SOON, "three attempts", attempts() >= 3);
    assert_eq!(subscription(&b).await["obstacles"], serde_json::json!([]));
    proxy.heal();
    eventually!(SOON, "it to be named", problems(&b, "object-missed").await.len() == 1);
    finish(a, b).await;
}

async fn a_renamed_folder_is_copied_locally(destination: Kind, deletes: &str) {
    let (mut a, mut b) = pair_of(Kind::Folder, destination, Some(deletes)).await;
    b.rhio.rewrite_config(|config| config.log_level = Some("DEBUG".into()));
    let (old, new) = (["old/0", "old/1", "old/2"], ["new/0", "new/1", "new/2"]);
    write(&a, &["stays"]).await;
    for (number, key) in (0..).zip(old) {
        put(&a, "out", key, content(number, 200_000)).await;
    }
    start(&mut a, &mut b).await;
    common::wait_for_commits(&b, 4).await;
    b.rhio.terminate().await;
    // The deletes are logged first, which is the harder order.
    let (bucket, aside) = (a.folder().join("out"), a.folder().join(".aside"));
    logged(&a, 3, async { std::fs::rename(bucket.join("old"), &aside).unwrap() }).await;
    logged(&a, 3, async { std::fs::rename(&aside, bucket.join("new")).unwrap() }).await;
    b.start().await;
    let kept = if deletes == "keep" { &old[..] } else { &[] };
    wait_for_keys(&b, "inbox", &[&new, kept, &["stays"]].concat()).await;
    for (number, key) in (0..).zip(new) {
        wait_for_object(&b, "inbox", key, &content(number, 200_000)).await;
    }
    eventually!(
        SOON,
        "three local copies",
        lines_with(&b, LogEvent::containing("copied the object from a local key")) == 3
    );
    finish(a, b).await;
}

#[tokio::test]
async fn a_folder_renamed_while_the_subscriber_is_away_is_copied_and_then_deleted() {
    a_renamed_folder_is_copied_locally(Kind::S3, "follow").await;
}

#[tokio::test]
async fn a_folder_renamed_while_the_subscriber_is_away_is_copied_from_kept_objects() {
    a_renamed_folder_is_copied_locally(Kind::Folder, "keep").await;
}
