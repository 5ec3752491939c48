//! An index is a cache. Whatever happens to its file or its disk, the destination ends up equal to the source.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::buckets::{Kind, content, delete, get, keys, lines_with, pair_of, put, sync, wait_for_object};
use common::{SOON, expect_restarts, finish, start};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

use crate::buckets::failures::Mount;

mod slow_disk;

fn index_dir(cluster: &Cluster) -> PathBuf {
    Path::new(cluster.rhio.config.blobs_dir.as_ref().unwrap()).join("index")
}

/// The saved index of the node's only entry.
fn index_file(cluster: &Cluster) -> Option<PathBuf> {
    index_files(cluster).next()
}

pub fn index_files(cluster: &Cluster) -> impl Iterator<Item = PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    list(index_dir(cluster)).flat_map(list).filter(|path| path.extension().is_some_and(|it| it == "redb"))
}

async fn metric(cluster: &Cluster, series: &str) -> u64 {
    let page = cluster.rhio.get("/metrics").await.body;
    page.lines().find_map(|line| line.strip_prefix(series)).unwrap().trim().parse().unwrap()
}

async fn entry(cluster: &Cluster, list: &str) -> Value {
    cluster.rhio.get("/api/v1/status").await.json()[list][0].clone()
}

async fn pair() -> (Cluster, Cluster) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    expect_restarts(&mut a);
    expect_restarts(&mut b);
    for number in 0..50 {
        put(&a, "out", &format!("object-{number}"), content(number, 100)).await;
    }
    (a, b)
}

/// Adds, overwrites and deletes an object.
async fn change(a: &Cluster, round: u64) {
    put(a, "out", &format!("added-{round}"), content(100 + round, 100)).await;
    put(a, "out", &format!("object-{round}"), content(200 + round, 150)).await;
    delete(a, "out", &format!("object-{}", 49 - round)).await;
}

/// Compares both buckets, and the subscriber's catalog, with the source's files.
async fn assert_replicated(a: &Cluster, b: &Cluster, round: u64) {
    sync(a, b, &round.to_string()).await;
    let source = keys(a, "out").await;
    eventually!(SOON, "the source's keys", keys(b, "inbox").await == source);
    for key in &source {
        wait_for_object(b, "inbox", key, &get(a, "out", key).await.unwrap()).await;
    }
    let objects = "rhio_bucket_objects{local=\"out\"}";
    eventually!(SOON, "the author's count", metric(a, objects).await == source.len() as u64);
}

/// Restarts both. `meanwhile` gets the position and the path of each one's file. Returns how often each has rebuilt.
async fn restart(a: &mut Cluster, b: &mut Cluster, round: u64, mut meanwhile: impl FnMut(usize, &Path)) -> [u64; 2] {
    // A subscriber saves its index when it is idle, and an author when it stops.
    let last_key = format!("sync-{}-2", round - 1);
    eventually!(SOON, "a saved index", {
        index_file(b).is_some_and(|path| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(&last_key))
    });
    for (position, cluster) in [&mut *b, &mut *a].into_iter().enumerate() {
        cluster.rhio.terminate().await;
        meanwhile(position, &index_file(cluster).unwrap());
    }
    change(a, round).await;
    start(a, b).await;
    assert_replicated(a, b, round).await;
    [metric(a, "rhio_index_rebuilds_total").await, metric(b, "rhio_index_rebuilds_total").await]
}

#[tokio::test]
async fn a_deleted_or_corrupt_index_is_rebuilt() {
    let (mut a, mut b) = pair().await;
    a.rhio.allow_event("index-corrupt");
    b.rhio.allow_event("index-corrupt");
    start(&mut a, &mut b).await;
    assert_replicated(&a, &b, 0).await;
    assert_eq!(restart(&mut a, &mut b, 1, |_, path| fs::remove_file(path).unwrap()).await, [1, 1]);

    // This damages only the pages with keys, so the file still opens.
    let rename_objects = |_, path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        let found: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"object-")).collect();
        assert!(!found.is_empty());
        found.into_iter().for_each(|at| bytes[at] = b'O');
        fs::write(path, bytes).unwrap();
    };
    assert_eq!(restart(&mut a, &mut b, 2, rename_objects).await, [1, 1]);
    let warnings = |cluster: &Cluster| lines_with(cluster, LogEvent::code("index-corrupt").text("rebuilding it"));
    assert_eq!([warnings(&a), warnings(&b)], [1, 1]);
    finish(a, b).await;
}

#[tokio::test]
async fn an_index_that_was_rolled_back_catches_up() {
    let (mut a, mut b) = pair().await;
    start(&mut a, &mut b).await;
    assert_replicated(&a, &b, 0).await;
    let mut old = Vec::new();
    restart(&mut a, &mut b, 1, |_, path| old.push(fs::read(path).unwrap())).await;
    assert_eq!(restart(&mut a, &mut b, 2, |_, _| {}).await, [0, 0]);
    let roll_back = |position: usize, path: &Path| {
        assert!(fs::read(path).unwrap() != old[position]);
        let copy = path.with_extension("copy");
        fs::write(&copy, &old[position]).unwrap();
        fs::rename(copy, path).unwrap();
    };
    assert_eq!(restart(&mut a, &mut b, 3, roll_back).await, [0, 0]);
    assert!(metric(&a, "rhio_index_bytes{location=\"disk\"}").await > 0);
    finish(a, b).await;
}

/// Both nodes replicate with their indexes in memory, and each names its `cause`.
async fn assert_in_memory(mut a: Cluster, mut b: Cluster, causes: [&str; 2]) {
    change(&a, 1).await;
    assert_replicated(&a, &b, 1).await;
    for (cluster, list, cause) in [(&mut a, "publications", causes[0]), (&mut b, "subscriptions", causes[1])] {
        cluster.rhio.allow_event("index-disk");
        let notice = eventually!(SOON, "a notice", entry(cluster, list).await["notices"].get(0).cloned());
        let problem = notice["problem"].as_str().unwrap();
        assert_eq!(notice["code"], "index-disk");
        assert!(problem.contains(cause) && problem.contains(index_dir(cluster).to_str().unwrap()), "{problem}");
        assert_eq!(lines_with(cluster, LogEvent::code("index-disk").text("keeping the index in memory")), 1);
    }
    change(&a, 2).await;
    assert_replicated(&a, &b, 2).await;
    for cluster in [&a, &b] {
        assert!(metric(cluster, "rhio_index_bytes{location=\"memory\"}").await > 0);
        assert_eq!(index_file(cluster), None);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn an_index_without_a_folder_is_kept_in_memory() {
    let (mut a, mut b) = pair().await;
    for cluster in [&a, &b] {
        fs::create_dir_all(index_dir(cluster).parent().unwrap()).unwrap();
        fs::write(index_dir(cluster), "not a folder").unwrap();
    }
    start(&mut a, &mut b).await;
    assert_in_memory(a, b, ["Not a directory"; 2]).await;
}

#[tokio::test]
async fn the_index_of_a_removed_entry_makes_room_at_the_size_limit() {
    let (mut a, mut b) = pair().await;
    a.rhio.set_env("RHIO_INDEX_MAX_SIZE", "1MiB");
    let folder = index_dir(&a).join(format!("{:.16}-{}-0", a.rhio.public_key(), a.rhio.config.bind_port));
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("removed.redb"), content(1, 2 << 20)).unwrap();
    start(&mut a, &mut b).await;
    assert_replicated(&a, &b, 0).await;
    eventually!(SOON, "the file's removal", !folder.join("removed.redb").exists());
    assert_eq!(metric(&a, "rhio_index_bytes{location=\"memory\"}").await, 0);
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn an_index_on_a_read_only_or_full_disk_is_kept_in_memory() {
    let read_only = Mount::new("1m");
    let full = Mount::new("16k");
    assert!(Command::new("mount").args(["-o", "remount,ro"]).arg(read_only.path()).status().unwrap().success());
    let (mut a, mut b) = pair().await;
    for (cluster, disk) in [(&a, &read_only), (&b, &full)] {
        fs::create_dir_all(index_dir(cluster).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(disk.path(), index_dir(cluster)).unwrap();
    }
    start(&mut a, &mut b).await;
    assert_in_memory(a, b, ["Read-only file system", "No space left"]).await;
}

#[tokio::test]
async fn a_bucket_with_too_many_objects_stops_alone() {
    let (mut a, mut b) = pair().await;
    tokio::join!(a.create_bucket("small"), b.create_bucket("small"));
    a.publish_bucket("small");
    b.subscribe_bucket_with("small", "small", &a, None);
    b.rhio.set_env("RHIO_TEST_MAX_OBJECTS", "40");
    b.rhio.allow_event("index-too-large");
    tokio::join!(a.start(), b.start());
    let stopped = eventually!(SOON, "the limit", {
        Some(entry(&b, "subscriptions").await).filter(|entry| entry["code"] == "index-too-large")
    });
    assert!(stopped["waits_for"].as_str().unwrap().contains("more than 40 objects"), "{stopped}");
    put(&a, "small", "key", "content").await;
    wait_for_object(&b, "small", "key", b"content").await;
    assert_eq!(metric(&b, "rhio_index_rebuilds_total").await, 0);

    b.rhio.remove_env("RHIO_TEST_MAX_OBJECTS");
    b.rhio.restart().await;
    assert_replicated(&a, &b, 0).await;
    finish(a, b).await;
}
