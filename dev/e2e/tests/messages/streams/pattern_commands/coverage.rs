//! A command on a pattern succeeds only if it covers all that the author has, and status shows what is lacking.

use async_nats::jetstream::consumer::pull;
use common::entries::{configure, wait_for_match, wait_for_pattern};
use common::{SOON, delete_stream, finish, publish, start};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::{add_stream, context, expect, expect_soon, failover_sites, wait_for_state};

const SUBSCRIBE: &str = "subscribe.streams";

fn set_streams(site: &mut Cluster, peer: &Cluster, published: Value, subscribed: Value) {
    configure(site, &[peer], &json!({ "publish": { "streams": published }, "subscribe": { "streams": subscribed } }));
}

async fn add_consumer(site: &Cluster, stream: &str, name: &str) {
    let config = pull::Config { durable_name: Some(name.into()), ..Default::default() };
    context(site).await.create_consumer_on_stream(config, stream).await.unwrap();
}

async fn wait_for_health(site: &Cluster, wanted: &str) {
    eventually!(SOON, wanted, site.rhio.get("/health").await.json()["status"] == wanted);
}

#[tokio::test]
async fn a_stream_that_is_created_just_before_a_command_is_covered() {
    let (mut a, b) = failover_sites(1).await;
    let source = context(&a).await;
    add_stream(&source, 1).await;
    expect(&b, "verify all", 0, "all:S1: equal (2 compared)").await;
    add_stream(&source, 2).await;
    expect(&b, "promote --all --dry-run", 0, "all:S2").await;
    assert_eq!(b.stream_len("S2").await, 2);
    expect(&a, "demote --all", 0, "demoted 1 consumer").await;
    add_stream(&source, 3).await;
    expect(&b, "promote --all", 0, "all:S3").await;
    assert_eq!(b.stream_len("S3").await, 2);

    a.rhio.terminate().await;
    expect(&b, "promote --all --force", 0, "its list may be incomplete").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_pattern_is_equal_with_empty_sources_unless_all_are_empty() {
    let (a, b) = failover_sites(1).await;
    expect(&a, "verify all", 1, "nothing was compared").await;
    a.create_stream("EMPTY", &["empty"]).await;
    add_stream(&context(&b).await, 1).await;
    wait_for_state(&a, "active", 3).await;
    wait_for_state(&b, "active", 3).await;
    expect(&a, "verify all", 0, "all:S1: equal (2 compared").await;
    expect(&b, "verify all", 0, "all:EMPTY: equal (0 compared").await;
    expect(&b, "verify all:EMPTY", 1, "nothing was compared").await;

    expect(&b, "pause all:EMPTY", 0, "is paused").await;
    publish(&a, "empty", &[], "1").await;
    expect(&b, "verify all", 1, "all:EMPTY: unknown").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_appears_during_a_promotion_fails_it() {
    let (a, b) = failover_sites(1).await;
    let client = b.client().await;
    let request = async |command: &str, body: Value| {
        let subject = format!("rhio.node.{}.{command}", b.rhio.public_key());
        let request = async_nats::Request::new().payload(body.to_string().into()).timeout(Some(SOON));
        serde_json::from_slice::<Value>(&client.send_request(subject, request).await.unwrap().payload).unwrap()
    };
    // It waits for the demotion.
    let started = request("promote", json!({ "name": "all", "wait": 0 })).await;
    add_stream(&context(&a).await, 1).await;
    expect(&a, "demote all:S0", 0, "demoted 1 consumer").await;
    let ended = eventually!(SOON, "the end of the job", {
        let job = request("job", json!({ "name": started["id"], "wait": 1 })).await;
        if job["state"] == "running" { Err(job.to_string()) } else { Ok(job) }
    });
    assert_eq!(ended["errors"], json!(["subscription 'all:S1' appeared meanwhile; repeat the command"]), "{ended}");
    expect(&b, "promote all", 0, "all:S1").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_skipped_stream_with_its_own_data_has_to_be_excluded() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let published = json!({ "match": "*", "exclude": ["SECRET"], "consumers": ["*"] });
    let all =
        |node, exclude| json!({ "name": "all", "node": node, "match": "*", "exclude": exclude, "consumers": ["*"] });
    set_streams(&mut a, &b, json!([published]), json!([all("b", json!([]))]));
    set_streams(&mut b, &a, json!([published]), json!([all("a", json!([]))]));
    b.rhio.allow_event("standby-incomplete");
    add_stream(&context(&a).await, 0).await;
    add_consumer(&a, "S0", "app").await;
    a.create_stream_with("SECRET", &["secret"], json!({ "retention": "workqueue" })).await;
    a.create_stream_with("MIRROR", &[], json!({ "mirror": { "name": "S0" } })).await;
    a.create_stream_with("MERGED", &[], json!({ "sources": [{ "name": "S0" }] })).await;
    start(&mut a, &mut b).await;
    expect_soon(&b, "verify all", 0, "all:S0: equal").await;

    a.create_stream_with("JOBS", &["jobs"], json!({ "retention": "workqueue" })).await;
    publish(&a, "jobs", &[], "job").await;
    let lacks_jobs = "'JOBS' of a: it is a work queue";
    for (command, code) in [("verify all", 1), ("promote --all --dry-run", 1), ("status", 0)] {
        expect(&b, command, code, lacks_jobs).await;
    }
    expect(&b, "status", 0, "incomplete without 'JOBS'").await;
    assert!(!b.rhio.get("/api/v1/status").await.body.contains("SECRET"));
    wait_for_health(&b, "Degraded").await;

    // Its name at one site is not enough.
    set_streams(&mut a, &b, json!([published, "JOBS"]), json!([all("b", json!([]))]));
    a.rhio.reload();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    expect(&b, "verify all", 1, lacks_jobs).await;
    let jobs = json!({ "node": "a", "match": "JOBS" });
    set_streams(&mut b, &a, json!([published]), json!([all("a", json!([])), jobs]));
    b.rhio.reload();
    wait_for_state(&b, "active", 2).await;
    eventually!(SOON, "the job", b.stream_len("JOBS").await == 1);
    expect(&b, "promote --all --dry-run", 1, "'JOBS' of a: another entry replicates it").await;

    a.create_stream_with("RENAMED", &["old"], json!({ "subject_transform": { "src": "old", "dest": "new" } })).await;
    expect(&a, "demote --all", 0, "demoted 1 consumer").await;
    expect(&b, "promote --all", 1, "incomplete without 'RENAMED'").await;
    set_streams(&mut b, &a, json!([published]), json!([all("a", json!(["JOBS", "RENAMED"])), jobs]));
    b.rhio.reload();
    expect_soon(&b, "promote --all", 0, "promoted 1 consumer").await;

    // The job would stay in the queue's copy.
    wait_for_match(&b, "publish.streams", "JOBS", Some("skipped")).await;
    expect(&b, "demote --all", 0, "demoted 1 consumer").await;
    expect(&a, "promote --all", 1, "incomplete without 'JOBS' of b").await;
    set_streams(&mut a, &b, json!([published, "JOBS"]), json!([all("b", json!(["JOBS"]))]));
    a.rhio.reload();
    expect_soon(&a, "promote --all", 0, "promoted 1 consumer").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_pattern_without_access_degrades_health_and_one_without_a_match_does_not() {
    let (mut a, mut b, other) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("other"));
    b.rhio.allow_event("not-published-for-us");
    let entries = |reader: &Cluster| json!(["OPEN*", { "match": "S*", "allow": [reader.rhio.public_key()] }]);
    set_streams(&mut a, &b, entries(&other), json!([]));
    set_streams(&mut b, &a, json!([]), json!([{ "name": "all", "node": "a", "match": "S*" }]));
    a.create_stream_with("SECRET", &["secret"], json!({ "retention": "workqueue" })).await;
    start(&mut a, &mut b).await;
    let is_denied = async || {
        wait_for_pattern(&b, SUBSCRIBE, |pattern| pattern["code"] == "not-published-for-us").await;
        wait_for_health(&b, "Degraded").await;
        expect(&b, "verify all", 1, "no entry in publish.streams of peer a lets this node read 'S*'").await;
    };
    is_denied().await;
    assert!(!b.rhio.get("/api/v1/status").await.body.contains("SECRET"));

    delete_stream(&a, "SECRET").await;
    set_streams(&mut a, &b, entries(&b), json!([]));
    a.rhio.reload();
    expect_soon(&b, "status", 0, "matches nothing").await;
    wait_for_health(&b, "Running").await;
    add_stream(&context(&a).await, 0).await;
    expect(&b, "verify all", 0, "all:S0: equal").await;

    // The subscription of S0 may reconnect, and be denied, before the pattern's next listing ends it.
    a.rhio.allow_event("subject_subscription_denied");
    set_streams(&mut a, &b, entries(&other), json!([]));
    a.rhio.reload();
    is_denied().await;
    finish(a, b).await;
}

#[tokio::test]
async fn status_shows_a_consumer_name_that_no_stream_has() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    set_streams(&mut a, &b, json!([{ "match": "*", "consumers": ["*"] }]), json!([]));
    set_streams(&mut b, &a, json!([]), json!([{ "node": "a", "match": "*", "consumers": ["app", "biling"] }]));
    for index in 0..2 {
        add_stream(&context(&a).await, index).await;
    }
    add_consumer(&a, "S0", "app").await;
    start(&mut a, &mut b).await;
    let warning = "no consumer at either site matches 'biling'";
    wait_for_pattern(&b, SUBSCRIBE, |pattern| pattern["warnings"] == json!([warning])).await;
    expect(&b, "status", 0, warning).await;
    add_consumer(&a, "S1", "biling").await;
    wait_for_pattern(&b, SUBSCRIBE, |pattern| pattern["warnings"] == json!([])).await;
    finish(a, b).await;
}
