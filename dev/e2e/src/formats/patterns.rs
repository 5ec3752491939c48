//! Patterns in both directions, a promoted consumer with its term, and saved indexes across a change of version. 0.5
//! introduced them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::buckets::Site;
use super::standby::consume;
use super::store;
use crate::buckets::{Heard, keys, put, sync, wait_for_keys, wait_for_object};
use crate::failover::runbook;
use crate::{SOON, admin, counted, expect_restarts, finish, publish, start, texts, wait_for_records};

/// The entries that replicate every stream and consumer to and from `peer`.
pub fn both_directions(peer: &Cluster) -> [Value; 2] {
    let subscription = json!({"name": "all", "public_key": peer.rhio.public_key(), "match": "*", "consumers": ["*"]});
    [json!({"streams": [{"match": "*", "consumers": ["*"]}]}), json!({"streams": [subscription]})]
}

async fn sites(binary: Option<&Path>) -> (Site, Site) {
    let (a, b) = store::pair(binary).await;
    let (mut a, mut b) = tokio::join!(Site::new(a, "out"), Site::new(b, "inbox"));
    let [mut publish, subscribe] = both_directions(&b.cluster);
    publish["s3_buckets"] = json!(["o*"]);
    a.cluster.rhio.config.extra = format!("publish: {publish}\nsubscribe: {subscribe}\n");
    let [publish, mut subscribe] = both_directions(&a.cluster);
    subscribe["s3_buckets"] =
        json!([{"public_key": a.cluster.rhio.public_key(), "remote_bucket": "out", "local_bucket": "inbox"}]);
    b.cluster.rhio.config.extra = format!("publish: {publish}\nsubscribe: {subscribe}\n");
    expect_restarts(&mut a.cluster);
    expect_restarts(&mut b.cluster);
    (a, b)
}

/// Moves every consumer, and waits until the former site follows.
pub async fn move_site(from: &Cluster, to: &Cluster) {
    runbook::wait_for_role(&to.rhio, "following", None).await;
    runbook::job(&from.rhio, "demote --all").await;
    runbook::job(&to.rhio, "promote --all").await;
    runbook::wait_for_role(&from.rhio, "following", None).await;
}

async fn wait_for_term(site: &Cluster, term: u64) {
    eventually!(SOON, format!("term {term} at {}", site.rhio.name()), {
        let consumer = site.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["consumers"][0].clone();
        if consumer["term"] == term { Ok(()) } else { Err(consumer.to_string()) }
    });
}

/// The folder of a node's indexes. Its name has the node's port, which differs between runs.
fn index_folder(site: &Cluster) -> PathBuf {
    let name = format!("{:.16}-{}-0", site.rhio.public_key(), site.rhio.config.bind_port);
    site.rhio.folder().join("blobs/index").join(name)
}

fn saved_index_folder(site: &Cluster, folder: &Path) -> PathBuf {
    folder.join("indexes").join(site.rhio.name())
}

fn indexes(folder: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "redb")).collect()
}

fn copy_index(from: &Path, to: &Path) {
    let [index] = &indexes(from)[..] else { panic!("{} must have one index", from.display()) };
    fs::create_dir_all(to).expect("the folder can be made");
    fs::copy(index, to.join(index.file_name().expect("a name"))).expect("the index can be copied");
}

/// The first half, with a released `binary`. It leaves the consumer active at the subscriber.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut author, mut subscriber) = sites(Some(binary)).await;
    let a = &mut author.cluster;
    let b = &mut subscriber.cluster;
    a.create_stream("S", &["s.>"]).await;
    admin::send(a, 1..5).await;
    consume(a, &["1", "2"]).await;
    let objects = ["changed", "kept"];
    for key in objects {
        put(a, "out", key, key).await;
    }
    start(a, b).await;
    admin::holds(b, 1..5).await;
    wait_for_keys(b, "inbox", &objects).await;
    move_site(a, b).await;
    consume(b, &["3"]).await;
    admin::send(b, 5..6).await;
    admin::holds(a, 1..6).await;
    runbook::wait_for_role(&a.rhio, "following", Some(4)).await;
    wait_for_term(b, 1).await;

    // A subscriber saves its index when it is idle, and an author when it stops.
    eventually!(SOON, "a saved index", {
        let has_last_key =
            |path: &PathBuf| String::from_utf8_lossy(&fs::read(path).expect("an index")).contains("kept");
        indexes(&index_folder(b)).iter().any(has_last_key)
    });
    b.rhio.terminate().await;
    a.rhio.terminate().await;
    let folder = fixture.join("patterns");
    for site in [&mut author, &mut subscriber] {
        site.save(&folder).await;
        copy_index(&index_folder(&site.cluster), &saved_index_folder(&site.cluster, &folder));
    }
}

/// The second half, with the current version.
pub async fn resume(fixture: &Path) {
    let (mut author, mut subscriber) = sites(None).await;
    let folder = fixture.join("patterns");
    tokio::join!(author.restore(&folder), subscriber.restore(&folder));
    let a = &mut author.cluster;
    let b = &mut subscriber.cluster;
    for site in [&mut *a, &mut *b] {
        copy_index(&saved_index_folder(site, &folder), &index_folder(site));
        site.rhio.allow_event("log_restarted_unconfirmed");
    }
    let heard = Heard::at(b).await;
    // Alone, so that the match, the role and the term come from its own state.
    b.start().await;
    runbook::wait_for_role(&b.rhio, "promoted", None).await;
    wait_for_term(b, 1).await;
    consume(b, &["4"]).await;
    admin::send(b, 6..7).await;

    put(a, "out", "changed", "after").await;
    a.start().await;
    admin::holds(a, 1..7).await;
    runbook::wait_for_role(&a.rhio, "following", Some(5)).await;
    wait_for_object(b, "inbox", "changed", b"after").await;
    sync(a, b, "after").await;
    assert_eq!(heard.keys_through_sync("after").await, ["changed", "sync-after-1", "sync-after-2"]);
    assert_eq!(keys(b, "inbox").await, keys(a, "out").await);
    for site in [&*a, &*b] {
        assert_eq!(counted(site, "rhio_index_rebuilds_total").await, 0.0, "at {}", site.rhio.name());
    }

    move_site(b, a).await;
    wait_for_term(a, 2).await;
    consume(a, &["5", "6"]).await;
    a.create_stream("T", &["t"]).await;
    publish(a, "t", &[], "new").await;
    eventually!(SOON, "a copy", async_nats::jetstream::new(b.client().await).get_stream("T").await);
    assert_eq!(texts(&wait_for_records(b, "T", 1).await), ["new"]);
    admin::holds(b, 1..7).await;
    finish(author.cluster, subscriber.cluster).await;
}
