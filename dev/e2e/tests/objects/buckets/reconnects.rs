//! A subscriber keeps its plan between attempts and restarts, unless its state stream has changed.

use std::fs;
use std::path::{Path, PathBuf};

use common::buckets::{Kind, delete, pair_of, put, sync, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, delete_stream, expect_nats_outage, expect_restarts, finish, start, stream};
use testkit::{Cluster, NatsProxy, eventually};

const OBJECTS: u64 = 2000;
/// A lower bound of the catalog's size in bytes. Each entry has a key of 192 bytes and a hash.
const CATALOG_SIZE: u64 = OBJECTS * (192 + 32);

/// `a` has a large catalog, of which `b` replicates the keys under `in/`. The proxy is in front of `b`'s NATS.
async fn large_catalog(destination: Kind) -> (Cluster, Cluster, NatsProxy) {
    let (a, mut b) = pair_of(Kind::Folder, destination, None).await;
    let nats = NatsProxy::to(b.nats.port()).await;
    b.rhio.config.nats_endpoint = nats.address();
    b.rhio.config.subscribe_bucket_options = vec![(0, "prefix: in/".to_owned())];
    expect_restarts(&mut b);
    for number in 0..OBJECTS {
        put(&a, "out", &blake3::hash(&number.to_be_bytes()).to_hex().repeat(3), "").await;
    }
    (a, b, nats)
}

async fn replicate(a: &Cluster, b: &Cluster, key: &str) {
    put(a, "out", key, key).await;
    wait_for_object(b, "inbox", key, key.as_bytes()).await;
}

/// Starts both, and waits until `b` has the catalog. Its last commit, which each attempt reads, is then small.
async fn catch_up(a: &mut Cluster, b: &mut Cluster) {
    start(a, b).await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    replicate(a, b, "in/first").await;
    replicate(a, b, "in/second").await;
}

fn index_file(cluster: &Cluster) -> Option<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let dir = Path::new(cluster.rhio.config.blobs_dir.as_ref().unwrap()).join(common::INDEX_DIR);
    list(dir).flat_map(list).find(|path| path.extension().is_some_and(|it| it == "redb"))
}

fn assert_not_reread(nats: &NatsProxy, before: u64) {
    let delivered = nats.delivered_bytes() - before;
    println!("NATS delivered {delivered} bytes");
    assert!(delivered < CATALOG_SIZE, "NATS delivered {delivered} bytes");
}

#[tokio::test]
async fn the_catalog_is_not_reread_when_the_author_restarts_or_the_destination_denies_requests() {
    let (mut a, mut b, nats) = large_catalog(Kind::S3).await;
    let s3 = S3Proxy::of(&mut b).await;
    b.rhio.allow_text("AccessDenied");
    catch_up(&mut a, &mut b).await;

    // The restart interrupts a transfer, which has to start again.
    let before = nats.delivered_bytes();
    let is_upload = |asked: &Asked| asked.is_write() && asked.path.ends_with("/interrupted");
    s3.set(move |asked| if is_upload(asked) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "in/interrupted", "content").await;
    eventually!(SOON, "the upload", s3.count(is_upload) > 0);
    a.rhio.restart().await;
    eventually!(SOON, "a second upload", s3.count(is_upload) > 1);
    s3.heal();
    wait_for_object(&b, "inbox", "in/interrupted", b"content").await;
    replicate(&a, &b, "in/restarted").await;
    assert_not_reread(&nats, before);

    // Each attempt checks the bucket with a listing.
    let before = nats.delivered_bytes();
    let checks = s3.count(Asked::is_listing);
    s3.set(|_| Fate::refusal(403, "AccessDenied"));
    put(&a, "out", "in/denied", "content").await;
    eventually!(SOON, "several attempts", s3.count(Asked::is_listing) >= checks + 5);
    let page = b.rhio.get("/api/v1/catalog?prefix=in/").await.json();
    assert_eq!(page["objects"].as_array().map(Vec::len), Some(5), "{page}");
    s3.heal();
    wait_for_object(&b, "inbox", "in/denied", b"content").await;
    assert_not_reread(&nats, before);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restart_replays_only_what_the_index_lacks() {
    let (mut a, mut b, nats) = large_catalog(Kind::Folder).await;
    b.rhio.config.subscribe_bucket_options.push((0, "deletes: follow".to_owned()));
    catch_up(&mut a, &mut b).await;
    let index = eventually!(SOON, "an index", index_file(&b));
    let modified = || index.metadata().unwrap().modified().unwrap();
    let before = modified();
    replicate(&a, &b, "in/saved").await;
    eventually!(SOON, "the index to be saved", modified() > before);
    replicate(&a, &b, "in/unsaved").await;

    let before = nats.delivered_bytes();
    b.rhio.restart().await;
    replicate(&a, &b, "in/restarted").await;
    // Only a plan that knows the copies deletes them.
    for key in ["in/first", "in/unsaved"] {
        delete(&a, "out", key).await;
        wait_until_gone(&b, "inbox", key).await;
    }
    assert_not_reread(&nats, before);

    b.rhio.terminate().await;
    fs::remove_file(index).unwrap();
    let before = nats.delivered_bytes();
    b.rhio.restart().await;
    replicate(&a, &b, "in/rebuilt").await;
    assert!(nats.delivered_bytes() - before > CATALOG_SIZE);
    finish(a, b).await;
}

#[tokio::test]
async fn a_leader_without_writes_in_flight_does_not_reread_the_catalog() {
    let (mut a, mut b, nats) = large_catalog(Kind::Folder).await;
    b.rhio.config.extra.push_str("ha: { enabled: true }\n");
    catch_up(&mut a, &mut b).await;
    let state = stream(&b, "RHIO").await;
    let journal = format!("$RHIO.{}.inflight.*", b.rhio.public_key());
    eventually!(SOON, "the journal to be empty", {
        state.get_last_raw_message_by_subject(&journal).await.unwrap().payload == r#"{"in_flight":[]}"#
    });
    let before = nats.delivered_bytes();
    a.rhio.restart().await;
    replicate(&a, &b, "in/restarted").await;
    assert_not_reread(&nats, before);
    finish(a, b).await;
}

#[tokio::test]
async fn the_catalog_is_loaded_again_after_its_state_was_purged_or_deleted() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    expect_nats_outage(&mut b);
    b.rhio.allow_events(["catalog_copy_corrupt", "state_stream_recreated"]);
    put(&a, "out", "kept", "content").await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "first").await;
    let state = stream(&b, "RHIO").await;
    let node = b.rhio.public_key();

    // Without a checkpoint every object is checked, and only that restores a deleted copy.
    delete(&b, "inbox", "kept").await;
    state.purge().filter(format!("$RHIO.{node}.landed.>")).await.unwrap();
    a.rhio.restart().await;
    wait_for_object(&b, "inbox", "kept", b"content").await;

    // The copy keeps its last sequence, and loses its start.
    sync(&a, &b, "second").await;
    state.purge().filter(format!("$RHIO.{node}.ops.>")).keep(1).await.unwrap();
    a.rhio.restart().await;
    b.rhio.wait_for_event("catalog_copy_corrupt", SOON).await;
    sync(&a, &b, "third").await;

    delete(&b, "inbox", "kept").await;
    delete_stream(&b, "RHIO").await;
    a.rhio.restart().await;
    wait_for_object(&b, "inbox", "kept", b"content").await;
    delete(&a, "out", "kept").await;
    wait_until_gone(&b, "inbox", "kept").await;
    finish(a, b).await;
}
