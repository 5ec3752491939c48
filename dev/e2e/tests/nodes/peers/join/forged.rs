//! Another NATS user writes the record of the joined peers.

use common::admin::api;
use common::entries::configure;
use common::{SOON, expect_restarts, finish, publish, start, wait_for_records};
use serde_json::{Value, json};
use testkit::Cluster;

use super::{REFUSALS, invite, joined, link, refused, site, sites, stored};

const DAMAGED: &str = "state-damaged";

/// `a` publishes a message to its peers, of which it has none. `b` subscribes to it. Neither runs yet.
async fn author_and_stranger() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(site("berlin"), site("hamburg"));
    a.publish("s.>", "S");
    let sections = json!({ "subscribe": { "nats_subjects": [{ "subject": "s.>", "stream": "S", "node": "berlin" }] } });
    configure(&mut b, &[&a], &sections);
    expect_refusals(&mut a, &mut b);
    publish(&a, "s.x", &[], "secret").await;
    (a, b)
}

fn expect_refusals(a: &mut Cluster, b: &mut Cluster) {
    for site in [a, b] {
        expect_restarts(site);
        site.rhio.allow_events(REFUSALS);
        site.rhio.allow_events([DAMAGED, "peer_revocations_repeated"]);
    }
}

/// As 0.6 stores it.
fn unsigned(peer: &Cluster, version: u64) -> Value {
    json!({ "version": version, "peers": [{ "name": "hamburg", "public_key": peer.rhio.public_key() }], "invites": [] })
}

fn subject(site: &Cluster) -> String {
    format!("$RHIO.{}.peers", site.rhio.public_key())
}

async fn append(site: &Cluster, record: &Value) {
    site.client().await.request(subject(site), record.to_string().into()).await.unwrap();
}

async fn purge(site: &Cluster) {
    api(&site.client().await, "STREAM.PURGE.RHIO", json!({ "filter": subject(site) })).await;
}

async fn record(site: &Cluster) -> Value {
    serde_json::from_str(&stored(site).await.unwrap()).unwrap()
}

async fn restart_with(site: &mut Cluster, record: &Value) {
    site.rhio.terminate().await;
    purge(site).await;
    append(site, record).await;
    start_without_peers(site).await;
}

async fn start_without_peers(site: &mut Cluster) {
    let mark = site.rhio.log_mark();
    site.start().await;
    // A command reads the record first. It may fail for that record.
    site.rhio.cli(&["peers", "remove", "nobody"]).await;
    assert_eq!(joined(site).await, [""; 0]);
    site.rhio.wait_for_event_after(mark, "peer_unknown", SOON).await;
}

#[tokio::test]
async fn a_record_that_the_node_has_not_signed_links_no_peer() {
    let (mut a, mut b) = author_and_stranger().await;
    start(&mut a, &mut b).await;
    restart_with(&mut a, &unsigned(&b, 1)).await;
    refused(a.rhio.cli(&["invite", "--name", "edge"]).await, "not signed by the node's key");

    // While the node runs, with the signature of another record.
    purge(&a).await;
    invite(&a, "edge", &[]).await;
    let mut altered = unsigned(&b, u64::MAX);
    altered["signature"] = record(&a).await["signature"].clone();
    append(&a, &altered).await;
    a.rhio.wait_for_event(DAMAGED, SOON).await;
    assert_eq!(joined(&a).await, [""; 0]);

    // Without its files, the node still finds the signed record before this one.
    a.rhio.terminate().await;
    append(&a, &unsigned(&b, u64::MAX)).await;
    std::fs::remove_dir_all(a.rhio.folder().join("blobs")).unwrap();
    start_without_peers(&mut a).await;
    assert_eq!(b.stream_len("S").await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn the_peers_of_an_earlier_release_are_signed_once() {
    let (mut a, mut b) = author_and_stranger().await;
    a.create_stream("RHIO", &[&format!("$RHIO.{}.>", a.rhio.public_key())]).await;
    append(&a, &unsigned(&b, 2)).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;
    let signed = record(&a).await;
    assert!(signed["signature"].is_string(), "{signed}");

    // A power cut has undone the signature.
    a.rhio.terminate().await;
    purge(&a).await;
    append(&a, &unsigned(&b, 2)).await;
    a.start().await;
    publish(&a, "s.x", &[], "two").await;
    wait_for_records(&b, "S", 2).await;

    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
    publish(&a, "s.x", &[], "three").await;
    for record in [signed, unsigned(&b, 2), unsigned(&b, u64::MAX)] {
        restart_with(&mut a, &record).await;
    }
    assert_eq!(b.stream_len("S").await, 2);
    finish(a, b).await;
}

#[tokio::test]
async fn a_record_from_before_a_loss_brings_no_removed_peer_back() {
    let (mut a, mut b) = sites().await;
    expect_refusals(&mut a, &mut b);
    link(&a, &b).await;
    // More writes than follow the loss.
    for name in ["one", "two", "three"] {
        invite(&a, name, &[]).await;
    }
    let earlier = record(&a).await;
    a.rhio.terminate().await;
    purge(&a).await;
    a.start().await;
    link(&a, &b).await;
    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
    restart_with(&mut a, &earlier).await;
    finish(a, b).await;
}

#[tokio::test]
async fn only_signed_peers_that_were_not_removed_are_inherited() {
    let (mut a, mut b) = sites().await;
    expect_refusals(&mut a, &mut b);
    link(&a, &b).await;
    let earlier = record(&a).await;
    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
    a.rhio.terminate().await;
    let mut next = testkit::Rhio::builder("next").nats(&a.nats).build();
    next.allow_event("config_empty");
    next.rewrite_config(|config| config.blobs_dir = Some(a.rhio.folder().join("blobs").display().to_string()));
    next.start().await;

    let inherit = ["peers", "inherit", &a.rhio.public_key()];
    append(&a, &unsigned(&b, u64::MAX)).await;
    refused(next.cli(&inherit).await, "not signed");
    append(&a, &earlier).await;
    assert!(next.cli_ok(&inherit).await.contains("no further peers"));
    tokio::join!(next.finish(), b.rhio.finish());
}
