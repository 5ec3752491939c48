//! The two sites of 0.6's guide to a standby site are upgraded without a change to their configuration, and move while
//! only one is.

use std::path::Path;

use common::admin::{holds, send};
use common::buckets::{delete, put, wait_for_object, wait_until_gone};
use common::{SOON, finish, start};
use serde_json::Value;
use testkit::{Cluster, eventually};

use crate::compat::versions::{Version, link, site_of_0_6, switch};

/// `docs/guides/mirrors.md` of `c9770d0b`, for Hamburg.
const ENTRIES: &str = r#"
publish:
  streams: [{ match: "*", mirror: true, consumers: ["*"] }]
  s3_buckets: [{ bucket: "*" }]
subscribe:
  streams: [{ name: all, node: berlin, match: "*", mirror: true, consumers: ["*"] }]
  s3_buckets:
    - { node: berlin, remote_bucket: "*", local_bucket: "{bucket}",
        create: true, mirror: true, deletes: follow }
"#;
/// What `rhio init --secure` of 0.6 sets.
const API: &str = "api: { token: sesame-0123456789, require_token: true }";

async fn site(name: &str, peer: &str) -> Cluster {
    let mut site = site_of_0_6(name).await;
    site.rhio.config.extra = format!("name: {name}\n{API}{}", ENTRIES.replace("berlin", peer));
    site.rhio.allow_events(["peer-not-joined"]);
    site
}

async fn upgrade(site: &mut Cluster) {
    let configuration = std::fs::read(site.rhio.config_path()).unwrap();
    assert_eq!(site.rhio.terminate().await.code(), Some(0));
    link(site, Version::Current);
    site.start().await;
    assert_eq!(std::fs::read(site.rhio.config_path()).unwrap(), configuration);
}

/// The standby gets message `number`, a new object, and the delete of the previous round's object.
async fn replicates(active: &Cluster, standby: &Cluster, number: u32) {
    let key = number.to_string();
    send(active, number..number + 1).await;
    put(active, "files", &key, key.as_str()).await;
    holds(standby, 0..=number).await;
    wait_for_object(standby, "files", &key, key.as_bytes()).await;
    if let Some(previous) = number.checked_sub(1).map(|previous| previous.to_string()) {
        delete(active, "files", &previous).await;
        wait_until_gone(standby, "files", &previous).await;
    }
}

/// Both on 0.6. Hamburg has message 0 and its object from Berlin.
async fn running_sites() -> (Cluster, Cluster) {
    let (mut berlin, mut hamburg) = tokio::join!(site("berlin", "hamburg"), site("hamburg", "berlin"));
    berlin.create_stream("S", &["s.>"]).await;
    berlin.create_bucket("files").await;
    start(&mut berlin, &mut hamburg).await;
    let invite = ["invite", "--name", "hamburg", "--endpoint", &berlin.rhio.endpoint(), "--json"];
    let invite: Value = serde_json::from_str(&berlin.rhio.cli_ok(&invite).await).unwrap();
    hamburg.rhio.cli_ok(&["join", invite["token"].as_str().unwrap(), "--name", "berlin"]).await;
    replicates(&berlin, &hamburg, 0).await;
    (berlin, hamburg)
}

async fn switch_over(active: &Cluster, standby: &Cluster) {
    eventually!(SOON, "a ready standby", {
        let output = standby.rhio.cli(&["promote", "--all", "--dry-run"]).await;
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    active.rhio.cli_ok(&["demote", "--all"]).await;
    standby.rhio.cli_ok(&["promote", "--all"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn the_standby_site_of_0_6_replicates_and_moves_after_the_upgrade() {
    let (mut berlin, mut hamburg) = running_sites().await;
    upgrade(&mut berlin).await;
    replicates(&berlin, &hamburg, 1).await;
    upgrade(&mut hamburg).await;
    replicates(&berlin, &hamburg, 2).await;
    switch_over(&berlin, &hamburg).await;
    replicates(&hamburg, &berlin, 3).await;
    finish(berlin, hamburg).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn joined_peers_survive_a_rollback_and_the_next_upgrade() {
    let (mut berlin, hamburg) = running_sites().await;
    upgrade(&mut berlin).await;
    replicates(&berlin, &hamburg, 1).await;
    switch(&mut berlin, Version::V0_6).await;
    replicates(&berlin, &hamburg, 2).await;

    // 0.6 stores the record without a signature, and the rollback's step lets the next upgrade sign it.
    berlin.rhio.cli_ok(&["invite", "--name", "edge"]).await;
    berlin.rhio.cli_ok(&["peers", "remove", "edge"]).await;
    let blobs_dir = Path::new(berlin.rhio.config.blobs_dir.as_ref().unwrap());
    std::fs::remove_file(blobs_dir.join(format!("signed-peers-{}", berlin.rhio.public_key()))).unwrap();
    upgrade(&mut berlin).await;
    replicates(&berlin, &hamburg, 3).await;
    finish(berlin, hamburg).await;
}

/// Mirrors and buckets move to Hamburg and back.
async fn move_and_back(berlin: Cluster, hamburg: Cluster) {
    replicates(&berlin, &hamburg, 1).await;
    switch_over(&berlin, &hamburg).await;
    replicates(&hamburg, &berlin, 2).await;
    switch_over(&hamburg, &berlin).await;
    replicates(&berlin, &hamburg, 3).await;
    finish(berlin, hamburg).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn an_upgraded_site_moves_to_a_released_one_and_back() {
    let (mut berlin, hamburg) = running_sites().await;
    upgrade(&mut berlin).await;
    move_and_back(berlin, hamburg).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_site_moves_to_an_upgraded_one_and_back() {
    let (berlin, mut hamburg) = running_sites().await;
    upgrade(&mut hamburg).await;
    move_and_back(berlin, hamburg).await;
}
