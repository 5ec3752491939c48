//! Moved objects, backups and a restore journal across a change of version. 0.6 introduced `move` and the journal.

use std::fs;
use std::path::Path;

use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually};

use super::buckets::{read_objects, restore_objects, save_objects};
use super::store;
use crate::buckets::{get, keys, now, put, wait_for_object, wait_until_gone};
use crate::{SOON, entries, finish, start};

const PICTURES: [&str; 2] = ["0001.JPG", "0002.JPG"];
/// The file with a time at which `plan` had its first version.
const INSTANT: &str = "instant.txt";

/// The edge moves `camera` to the hub, which keeps backups of `docs`.
async fn sites(binary: Option<&Path>) -> (Cluster, Cluster) {
    let site = async |name, seed| {
        let site = Cluster::try_with_s3(name, NatsOptions::new(), |rhio| store::identity(rhio, seed, binary)).await;
        let site = site.expect("its servers start");
        tokio::join!(site.create_bucket("camera"), site.create_bucket("docs"));
        site
    };
    let (mut edge, mut hub) = tokio::join!(site("edge", 1), site("hub", 2));
    let published = json!([{"bucket": "camera", "move": {"nodes": ["hub"]}}, "docs"]);
    let subscribed = json!([
        {"node": "edge", "remote_bucket": "camera", "local_bucket": "camera", "deletes": "follow"},
        {"name": "docs", "node": "edge", "remote_bucket": "docs", "local_bucket": "docs", "backup_prefix": ".old/"},
    ]);
    entries::configure(&mut edge, &[&hub], &json!({"publish": {"s3_buckets": published}}));
    entries::configure(&mut hub, &[&edge], &json!({"subscribe": {"s3_buckets": subscribed}}));
    (edge, hub)
}

/// The first half, with a released `binary`. The hub has the only copies of the pictures afterwards.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut edge, mut hub) = sites(Some(binary)).await;
    for key in PICTURES {
        put(&edge, "camera", key, key).await;
    }
    put(&edge, "docs", "plan", "first").await;
    start(&mut edge, &mut hub).await;
    eventually!(SOON, "the pictures to move", keys(&edge, "camera").await.is_empty());
    wait_for_object(&hub, "docs", "plan", b"first").await;
    let instant = now();
    put(&edge, "docs", "plan", "second").await;
    wait_for_object(&hub, "docs", "plan", b"second").await;
    hub.create_bucket("restored").await;
    hub.rhio.cli_ok(&["restore", "docs", "--at", &now(), "--to", "restored", "--dry-run"]).await;

    hub.rhio.terminate().await;
    edge.rhio.terminate().await;
    let folder = fixture.join("moves");
    for site in [&mut edge, &mut hub] {
        store::save(site, &folder).await;
        let objects = folder.join(format!("{}-objects", site.rhio.name()));
        fs::create_dir_all(&objects).expect("the folder can be made");
        for bucket in ["camera", "docs"] {
            save_objects(&read_objects(site, bucket).await, bucket, &objects);
        }
    }
    fs::write(folder.join(INSTANT), instant).expect("it can be written");
}

/// The second half, with the current version.
pub async fn resume(fixture: &Path) {
    let (mut edge, mut hub) = sites(None).await;
    let folder = fixture.join("moves");
    for site in [&mut edge, &mut hub] {
        store::restore(site, &folder).await;
        for bucket in ["camera", "docs"] {
            restore_objects(site, bucket, &folder.join(format!("{}-objects", site.rhio.name()))).await;
        }
    }
    // Alone, so that the earlier version comes from the hub's own journal.
    hub.start().await;
    hub.create_bucket("restored").await;
    let instant = fs::read_to_string(folder.join(INSTANT)).expect("the saved time");
    hub.rhio.cli_ok(&["restore", "docs", "--at", &instant, "--to", "restored/before"]).await;
    assert_eq!(get(&hub, "restored", "before/plan").await.as_deref(), Some(&b"first"[..]));

    edge.start().await;
    put(&edge, "docs", "plan", "third").await;
    wait_for_object(&hub, "docs", "plan", b"third").await;
    hub.rhio.cli_ok(&["restore", "docs", "--at", &now(), "--to", "restored/after"]).await;
    assert_eq!(get(&hub, "restored", "after/plan").await.as_deref(), Some(&b"third"[..]));

    // The camera reuses a name.
    put(&edge, "camera", PICTURES[0], "another picture").await;
    wait_until_gone(&edge, "camera", PICTURES[0]).await;
    let mut stored = Vec::new();
    for key in keys(&hub, "camera").await {
        stored.push(String::from_utf8(get(&hub, "camera", &key).await.expect("it is listed")).expect("UTF-8"));
    }
    stored.sort();
    assert_eq!(stored, [PICTURES[0], PICTURES[1], "another picture"]);
    finish(edge, hub).await;
}
