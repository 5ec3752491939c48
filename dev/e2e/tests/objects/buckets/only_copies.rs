//! A version that `move` has deleted at its author outlasts every later object of the same name.

mod hub_losses;

use std::fs;
use std::io::Write;

use common::buckets::{self, Kind, delete, get, keys, put, wait_for_object, wait_until_gone};
use common::{SOON, delete_stream, entries, expect_nats_outage, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

const NAME: &str = "d/0001.JPG";

/// `min_age` is `None` without `move`.
fn publish(edge: &mut Cluster, hub: &Cluster, min_age: Option<&str>) {
    let mut entry = json!({"bucket": "out"});
    if let Some(min_age) = min_age {
        entry["move"] = json!({"nodes": ["b"], "min_age": min_age});
    }
    entries::configure(edge, &[hub], &json!({"publish": {"s3_buckets": [entry]}}));
}

/// `a` moves `out` at once to `b`, which subscribes with these settings.
async fn sites(source: Kind, destination: Kind, settings: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(buckets::cluster("a", source), buckets::cluster("b", destination));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    let mut entry = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox"});
    entry.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    entries::configure(&mut b, &[&a], &json!({"subscribe": {"s3_buckets": [entry]}}));
    publish(&mut a, &b, Some("0s"));
    (a, b)
}

async fn following() -> (Cluster, Cluster) {
    sites(Kind::Folder, Kind::Folder, json!({"deletes": "follow"})).await
}

async fn write_and_move(a: &Cluster, content: &str) {
    put(a, "out", NAME, content).await;
    wait_until_gone(a, "out", NAME).await;
}

async fn replicate(a: &Cluster, b: &Cluster, key: &str, content: &str) {
    put(a, "out", key, content).await;
    wait_for_object(b, "inbox", key, content.as_bytes()).await;
}

/// The sorted contents of the objects in the folder of `NAME`.
async fn versions(cluster: &Cluster, bucket: &str) -> Vec<String> {
    let mut contents = Vec::new();
    for key in keys(cluster, bucket).await.into_iter().filter(|key| key.starts_with("d/")) {
        assert!(key.starts_with("d/0001.") && key.ends_with(".JPG"), "{key}");
        contents.push(String::from_utf8(get(cluster, bucket, &key).await.unwrap()).unwrap());
    }
    contents.sort();
    contents
}

async fn restart_with(a: &mut Cluster, b: &Cluster, min_age: Option<&str>) {
    a.rhio.terminate().await;
    publish(a, b, min_age);
    a.start().await;
}

async fn every_picture_survives(source: Kind, destination: Kind, settings: Value) {
    let (mut a, mut b) = sites(source, destination, settings).await;
    start(&mut a, &mut b).await;
    for picture in ["one", "two", "three"] {
        write_and_move(&a, picture).await;
    }
    assert_eq!(versions(&b, "inbox").await, ["one", "three", "two"]);
    assert_eq!(get(&b, "inbox", NAME).await.unwrap(), b"three");
    finish(a, b).await;
}

#[tokio::test]
async fn a_camera_reuses_a_name_with_the_default_settings() {
    every_picture_survives(Kind::Folder, Kind::S3, json!({})).await;
}

#[tokio::test]
async fn a_camera_reuses_a_name_and_no_picture_is_only_a_backup() {
    every_picture_survives(Kind::S3, Kind::Folder, json!({"deletes": "follow", "backup_prefix": ".old/"})).await;
}

#[tokio::test]
async fn every_line_of_a_logger_arrives_once() {
    let (mut a, mut b) = following().await;
    let path = a.folder().join("out").join(NAME);
    fs::create_dir(path.parent().unwrap()).unwrap();
    start(&mut a, &mut b).await;
    for line in ["open", "open", "open", "closed"] {
        fs::File::options().create(true).append(true).open(&path).unwrap().write_all(line.as_bytes()).unwrap();
        wait_until_gone(&a, "out", NAME).await;
    }
    assert_eq!(versions(&b, "inbox").await, ["closed", "open", "open", "open"]);
    finish(a, b).await;
}

#[tokio::test]
async fn only_versions_that_have_not_moved_are_replaced_and_deleted() {
    let (mut a, mut b) = sites(Kind::Folder, Kind::S3, json!({"deletes": "follow", "backup_prefix": ".old/"})).await;
    b.create_bucket("restored").await;
    start(&mut a, &mut b).await;
    write_and_move(&a, "moved").await;
    restart_with(&mut a, &b, Some("1h")).await;
    replicate(&a, &b, "stays", "stays").await;
    for content in ["young", "younger"] {
        replicate(&a, &b, NAME, content).await;
    }
    assert_eq!(versions(&b, "inbox").await, ["moved", "younger"]);
    b.rhio.cli_ok(&["verify", "inbox"]).await;

    let now = jiff::Timestamp::now().to_string();
    b.rhio.cli_ok(&["restore", "inbox", "--at", &now, "--to", "restored"]).await;
    assert_eq!(versions(&b, "restored").await, ["moved", "younger"]);

    delete(&a, "out", NAME).await;
    wait_until_gone(&b, "inbox", NAME).await;
    assert_eq!(versions(&b, "inbox").await, ["moved"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restore_misses_a_lost_version_and_no_deleted_one_that_never_arrived() {
    let (mut a, mut b) =
        sites(Kind::Folder, Kind::Folder, json!({"deletes": "follow", "backup_prefix": ".old/"})).await;
    b.create_bucket("restored").await;
    a.rhio.allow_event("move-blocked");
    b.rhio.allow_events(["object-unsuitable", "object-missed"]);
    start(&mut a, &mut b).await;
    put(&a, "out", "dir", "moved").await;
    wait_until_gone(&a, "out", "dir").await;
    put(&a, "out", "dir/x", "clashes").await;
    eventually!(SOON, "the block", a.rhio.has_text("'dir/x' stays"));
    delete(&a, "out", "dir/x").await;
    eventually!(SOON, "the delete to be logged", a.rhio.get("/health").await.json()["problems"] == json!([]));
    write_and_move(&a, "later").await;

    let now = jiff::Timestamp::now().to_string();
    b.rhio.cli_ok(&["restore", "inbox", "--at", &now, "--to", "restored/all"]).await;
    assert_eq!(keys(&b, "restored").await, ["all/d/0001.JPG", "all/dir"]);

    delete(&b, "inbox", "dir").await;
    let output = b.rhio.cli(&["restore", "inbox", "--at", &now, "--to", "restored/rest"]).await;
    assert!(output.status.code() == Some(1) && format!("{output:?}").contains("1 missing"), "{output:?}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_hub_that_misses_the_move_follows_no_later_delete() {
    let (mut a, mut b) = following().await;
    // The hub may stop during an audit.
    a.rhio.allow_event("move-blocked");
    expect_nats_outage(&mut a);
    publish(&mut a, &b, Some("1h"));
    start(&mut a, &mut b).await;
    for key in [NAME, "deleted"] {
        replicate(&a, &b, key, "moved").await;
    }
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    b.rhio.terminate().await;

    // An object that vanishes after `min_age` counts as moved.
    let logged = async |a: &Cluster, objects: usize| {
        eventually!(SOON, "the change to be logged", {
            a.rhio.get("/api/v1/status").await.json()["publications"][0]["move"]["waiting_objects"] == objects
        });
    };
    restart_with(&mut a, &b, Some("0s")).await;
    put(&a, "out", "stays", "stays").await;
    logged(&a, 3).await;
    delete(&a, "out", NAME).await;
    logged(&a, 2).await;
    restart_with(&mut a, &b, Some("1h")).await;
    put(&a, "out", NAME, "young").await;
    logged(&a, 3).await;
    delete(&a, "out", NAME).await;
    logged(&a, 2).await;

    // The next epoch repeats the delete, and has no mark.
    a.rhio.terminate().await;
    a.nats.restart().await;
    a.start().await;
    eventually!(SOON, "a new epoch", buckets::lines_with(&a, "catalog_complete") == 2);
    b.start().await;
    wait_for_object(&b, "inbox", "stays", b"stays").await;
    delete(&a, "out", "deleted").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    assert_eq!(versions(&b, "inbox").await, ["moved"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_crash_a_lost_state_and_the_end_of_move_lose_no_version() {
    let (mut a, mut b) = following().await;
    // The hub may stop during an audit.
    a.rhio.allow_event("move-blocked");
    start(&mut a, &mut b).await;
    write_and_move(&a, "0").await;
    for (content, point) in [("1", "second-key-stored"), ("2", "object-landed")] {
        b.rhio.terminate().await;
        put(&a, "out", NAME, content).await;
        b.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        b.rhio.spawn().unwrap();
        b.rhio.wait_exit(SOON).await.expect("the crash");
        b.rhio.remove_env("RHIO_FAILPOINTS");
        b.start().await;
        wait_until_gone(&a, "out", NAME).await;
    }

    // The hub's catalog no longer shows that the edge ever had `move`.
    b.rhio.terminate().await;
    delete_stream(&b, "RHIO").await;
    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    publish(&mut a, &b, None);
    start(&mut a, &mut b).await;
    for content in ["replaced", "3"] {
        replicate(&a, &b, NAME, content).await;
    }
    assert_eq!(versions(&b, "inbox").await, ["0", "1", "2", "3"]);
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    finish(a, b).await;
}
