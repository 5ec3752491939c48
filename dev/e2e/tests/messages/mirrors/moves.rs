//! `rhio demote` and `rhio promote` move a site of mirrors. `streams::seeded_site` does that with every setting.

use std::time::Duration;

use async_nats::jetstream;
use common::admin::{api, info};
use common::{SOON, counted, entries, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually};

use super::crashes;
use super::sites::{
    HOUR_NANOS, add_consumer, both_ways, describe, has_problem, health_is, identical, is_duplicate, kept_streams,
    leaf_site, refusal, role_is, send, sites, stored, work,
};

const STREAMS: [&str; 2] = ["Q", "S"];

/// `a` has a stream `S` of 20 messages, with 5 consumed, and a queue `Q` of 10 jobs, with 4 finished. `b` mirrors both.
async fn running() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(leaf_site("a", NatsOptions::new()), leaf_site("b", NatsOptions::new()));
    both_ways(&mut a, &mut b);
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue"})).await;
    add_consumer(&client, "S", "billing").await;
    add_consumer(&client, "Q", "workers").await;
    // Its copy has no heartbeats, so a promotion re-creates it.
    let push = json!({"durable_name": "push", "deliver_subject": "out", "idle_heartbeat": 5_000_000_000_u64});
    api(&client, "CONSUMER.CREATE.S.push", json!({"stream_name": "S", "config": push})).await;
    send(&client, "s", 0..20).await;
    send(&client, "q", 0..10).await;
    work(&client, "S", "billing", 5, |_| false).await;
    work(&client, "Q", "workers", 4, |_| false).await;
    start(&mut a, &mut b).await;
    is_standby_of(&b, &a).await;
    (a, b)
}

async fn consumer(site: &Cluster, stream: &str, name: &str) -> Value {
    let response = site.client().await.request(format!("$JS.API.CONSUMER.INFO.{stream}.{name}"), "".into()).await;
    serde_json::from_slice(&response.unwrap().payload).unwrap()
}

async fn is_standby_of(standby: &Cluster, primary: &Cluster) {
    role_is(standby, "standby").await;
    for stream in STREAMS {
        identical(primary, standby, stream).await;
    }
    let pending = consumer(primary, "S", "billing").await["num_pending"].take();
    eventually!(SOON, "the consumer's position", consumer(standby, "S", "billing").await["num_pending"] == pending);
    standby.rhio.cli_ok(&["promote", "--all", "--dry-run"]).await;
    role_is(primary, "active").await;
}

async fn accepts_producers(site: &Cluster, subject: &'static str) -> bool {
    let mut context = jetstream::new(site.client().await);
    context.set_timeout(SOON);
    context.publish(subject, "probe".into()).await.unwrap().await.is_ok()
}

/// Asserts that the application finds what it has left at the other site.
async fn continues(site: &Cluster, configs: &[Value]) {
    let client = site.client().await;
    for config in configs {
        api(&client, &format!("STREAM.CREATE.{}", config["name"].as_str().unwrap()), config.clone()).await;
    }
    for (stream, name, pending) in [("S", "billing", 15), ("S", "push", 20), ("Q", "workers", 6)] {
        let found = consumer(site, stream, name).await;
        assert_eq!((found["num_pending"].as_u64(), found["paused"].as_bool()), (Some(pending), None), "{found}");
    }
    assert_eq!(consumer(site, "S", "push").await["config"]["idle_heartbeat"], 5_000_000_000_u64);
}

async fn configs(site: &Cluster) -> Vec<Value> {
    vec![info(site, "Q").await["config"].take(), info(site, "S").await["config"].take()]
}

#[tokio::test]
async fn a_site_moves_there_and_back_and_only_new_messages_cross_the_link() {
    let (a, b) = running().await;
    let configs = configs(&a).await;
    assert_eq!(role_is(&b, "standby").await["seconds_at_risk"], 0.0);
    assert!(b.rhio.cli_ok(&["status"]).await.contains("Site: standby, ready"));
    assert_eq!(counted(&b, "rhio_site_ready").await, 1.0);
    entries::finding(&entries::findings(&b).await, "publish_pattern", "ok", "matches 2 names");
    entries::finding(&entries::findings(&a).await, "subscribe_pattern", "ok", "nothing to mirror until a move");

    a.rhio.cli_ok(&["demote", "--all"]).await;
    assert!(!accepts_producers(&a, "s").await);
    role_is(&a, "demoted").await;
    assert!(
        b.rhio.cli_ok(&["promote", "--all"]).await.contains("promoted stream 'S' at sequence 20, with 2 consumers")
    );
    continues(&b, &configs).await;
    send(&b.client().await, "s", 20..23).await;
    is_standby_of(&a, &b).await;
    assert!(b.rhio.cli_ok(&["promote", "--all"]).await.contains("active here already"));
    assert_eq!(counted(&a, "rhio_verified_messages_total").await, 3.0);
    assert!(!accepts_producers(&a, "s").await);

    work(&b.client().await, "Q", "workers", 6, |_| false).await;
    b.rhio.cli_ok(&["demote", "--all"]).await;
    a.rhio.cli_ok(&["promote", "--all"]).await;
    assert_eq!((a.stream_len("S").await, a.stream_len("Q").await), (23, 0));
    assert!(accepts_producers(&a, "q").await);
    is_standby_of(&b, &a).await;
    for site in [&a, &b] {
        assert_eq!(kept_streams(site).await, [""; 0]);
        health_is(site, "Running").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn repeating_a_command_finishes_it_after_a_crash_at_any_step() {
    let (mut a, mut b) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_events(crashes::WARNINGS);
    }
    let configs = configs(&a).await;
    crashes::move_site(&mut a, &mut b, Duration::from_secs(2)).await;
    continues(&b, &configs).await;

    crashes::become_standby(&mut a).await;
    eventually!(3 * SOON, "a ready standby", a.rhio.get("/api/v1/status").await.json()["site"]["ready"] == true);
    is_standby_of(&a, &b).await;
    eventually!(3 * SOON, "the copies to be deleted", kept_streams(&a).await.is_empty());
    finish(a, b).await;
}

#[tokio::test]
async fn a_promotion_waits_for_a_site_that_is_restarting() {
    let (mut a, b) = running().await;
    let configs = configs(&a).await;
    a.rhio.cli_ok(&["demote", "--all"]).await;
    a.rhio.terminate().await;
    let restart = async {
        eventually!(SOON, "the link to close", b.rhio.get("/api/v1/peers").await.json()[0]["connected"] == false);
        a.start().await;
    };
    tokio::join!(b.rhio.cli_ok(&["promote", "--all"]), restart);
    continues(&b, &configs).await;
    is_standby_of(&a, &b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mistaken_command_is_refused_or_can_be_undone() {
    let (mut a, mut b) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_event("sites-both-active");
    }
    let configs = configs(&a).await;
    refusal(&b, &["promote", "--all"], "run `rhio demote` at its site").await;
    refusal(&b, &["promote", "all", "--consumer", "billing"], "leave out --consumer").await;
    b.rhio.cli_ok(&["demote", "--all"]).await;

    a.rhio.cli_ok(&["demote", "all:S"]).await;
    refusal(&b, &["promote", "--all"], "all:Q: the source accepts producers").await;
    a.rhio.cli_ok(&["demote", "--all"]).await;
    b.create_stream("other", &["q"]).await;
    refusal(&b, &["promote", "--all"], "overlap the local stream 'other'").await;
    assert!(!accepts_producers(&b, "s").await);
    api(&b.client().await, "STREAM.DELETE.other", Value::Null).await;
    // An application restarts at the demoted site.
    api(&a.client().await, "STREAM.UPDATE.S", configs[1].clone()).await;
    has_problem(&a, "its consumers are paused").await;
    a.rhio.cli_ok(&["promote", "--all"]).await;
    continues(&a, &configs).await;

    // An application at the standby declares its stream with create-or-update.
    b.create_stream("own", &["own"]).await;
    api(&b.client().await, "STREAM.UPDATE.S", configs[1].clone()).await;
    send(&b.client().await, "s", 100..102).await;
    role_is(&b, "conflict").await;
    role_is(&a, "conflict").await;
    b.rhio.cli_ok(&["demote", "--all"]).await;
    eventually!(SOON, "a mirror", is_mirror(&b, "S").await);
    identical(&a, &b, "S").await;
    assert!(accepts_producers(&b, "own").await, "the site's own stream was demoted too");
    assert_eq!(kept_payloads(&b, 2).await, ["100", "101"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_repeated_promotion_succeeds_only_if_the_other_site_takes_no_writes() {
    let (mut a, mut b) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_event("sites-both-active");
    }
    a.rhio.cli_ok(&["demote", "--all"]).await;
    b.rhio.cli_ok(&["promote", "--all"]).await;
    b.rhio.cli_ok(&["promote", "--all"]).await;
    is_standby_of(&a, &b).await;

    b.rhio.terminate().await;
    a.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    a.rhio.terminate().await;
    b.start().await;
    refusal(&b, &["promote", "--all"], "may be so at the other site too").await;
    a.start().await;
    role_is(&b, "conflict").await;
    refusal(&b, &["promote", "--all"], "both sites").await;
    finish(a, b).await;
}

async fn is_mirror(site: &Cluster, stream: &str) -> Result<(), String> {
    let found = describe(&site.client().await, stream).await?;
    if found["config"]["mirror"].is_object() { Ok(()) } else { Err(found.to_string()) }
}

/// The payloads in the only kept stream, once that has this many.
async fn kept_payloads(site: &Cluster, count: usize) -> Vec<String> {
    let client = site.client().await;
    let messages = eventually!(SOON, format!("one kept stream with {count} messages"), {
        match &kept_streams(site).await[..] {
            [kept] => stored(&client, kept).await.ok().filter(|all| all.len() == count),
            _ => None,
        }
    });
    let payload = |message: &Value| data_encoding::BASE64.decode(message["data"].as_str().unwrap().as_bytes()).unwrap();
    messages.iter().map(|message| String::from_utf8(payload(message)).unwrap()).collect()
}

#[tokio::test]
async fn a_primary_that_returns_after_a_forced_move_keeps_what_it_alone_has() {
    let (mut a, mut b) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_event("sites-both-active");
    }
    let configs = configs(&a).await;
    a.rhio.kill();
    send(&a.client().await, "s", 100..103).await;
    b.rhio.restart().await;
    refusal(&b, &["promote", "--all", "--timeout", "1s"], "").await;
    let report = b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    assert!(report.contains("after sequence 20 are missing") && report.contains("up to 15 replayed"), "{report}");
    continues(&b, &configs).await;
    send(&b.client().await, "s", 20..25).await;

    a.start().await;
    role_is(&a, "conflict").await;
    assert_eq!(a.stream_len("S").await, 23);
    a.rhio.cli_ok(&["demote", "--all"]).await;
    is_standby_of(&a, &b).await;
    assert_eq!(kept_payloads(&a, 3).await, ["100", "101", "102"]);
    eventually!(SOON, "a notice", a.rhio.get("/api/v1/status").await.body.contains("mirror-kept"));
    let status = String::from_utf8(a.rhio.cli(&["status"]).await.stdout).unwrap();
    assert!(status.lines().next().unwrap().ends_with(" to review"), "{status}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_forced_move_leaves_out_the_settings_that_would_lose_messages() {
    let (mut a, mut b) = sites().await;
    let entry = json!({"name": "all", "node": "a", "match": "*", "mirror": true, "consumers": ["fast"]});
    entries::configure(&mut b, &[&a], &json!({"subscribe": {"streams": [entry]}}));
    let client = a.client().await;
    a.create_stream("U", &["u"]).await;
    a.create_stream_with("D", &["d"], json!({"sources": [{"name": "U"}]})).await;
    a.create_stream_with("I", &["i"], json!({"retention": "interest"})).await;
    for name in ["fast", "slow"] {
        add_consumer(&client, "I", name).await;
    }
    send(&client, "i", 0..5).await;
    work(&client, "I", "fast", 5, |_| false).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "U").await;
    identical(&a, &b, "I").await;
    b.rhio.cli_ok(&["pause", "all:U"]).await;
    send(&client, "u", 0..3).await;
    eventually!(SOON, "the sourced messages", b.try_len("D").await == Some(3));
    a.rhio.terminate().await;

    let report = b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    assert!(report.contains("it has no 'sources' here") && report.contains("'limits' retention"), "{report}");
    assert_eq!(info(&b, "D").await["config"]["sources"], Value::Null);
    assert_eq!(b.stream_len("I").await, 5);
    finish(a, b).await;
}

#[tokio::test]
async fn a_mirror_can_be_forced_as_soon_as_it_exists() {
    let (mut a, mut b) = sites().await;
    a.create_stream("S", &["s"]).await;
    a.start().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "mirror-created:1");
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("the crash");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    a.rhio.terminate().await;

    b.start().await;
    b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    assert_eq!(info(&b, "S").await["config"]["subjects"], json!(["s"]));
    finish(a, b).await;
}

#[tokio::test]
async fn a_drill_sends_nothing_to_the_primary_even_if_it_is_forgotten() {
    let (mut a, mut b) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_event("sites-both-active");
    }
    let configs = configs(&a).await;
    assert!(b.rhio.cli_ok(&["promote", "--all", "--force"]).await.contains("this is a drill"));
    role_is(&b, "drill").await;
    continues(&b, &configs).await;
    let client = b.client().await;
    work(&client, "Q", "workers", 6, |_| false).await;
    send(&client, "s", 100..102).await;
    b.create_stream("scratch", &["scratch"]).await;

    // The operator has forgotten the drill, and starts a planned move.
    a.rhio.cli_ok(&["demote", "--all"]).await;
    refusal(&b, &["promote", "--all"], "active here in a drill").await;
    refusal(&b, &["demote", "--all"], "scratch: it was created during the drill").await;
    assert_eq!(a.try_len("scratch").await, None);
    a.rhio.cli_ok(&["promote", "--all"]).await;
    continues(&a, &configs).await;

    api(&client, "STREAM.DELETE.scratch", Value::Null).await;
    b.rhio.cli_ok(&["demote", "--all"]).await;
    is_standby_of(&b, &a).await;
    assert_eq!((b.stream_len("S").await, b.stream_len("Q").await), (20, 6));
    assert_eq!(kept_payloads(&b, 2).await, ["100", "101"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_retry_after_a_move_is_dropped_or_was_announced() {
    let (mut a, mut b) = sites().await;
    let source = a.client().await;
    a.create_stream_with("S", &["s"], json!({"duplicate_window": HOUR_NANOS})).await;
    a.create_stream_with("Q", &["q"], json!({"duplicate_window": HOUR_NANOS, "retention": "workqueue"})).await;
    add_consumer(&source, "Q", "workers").await;
    for (subject, id) in [("s", "order"), ("q", "finished"), ("q", "pending")] {
        assert!(!is_duplicate(&source, subject, id).await);
    }
    send(&source, "q", 0..3).await;
    work(&source, "Q", "workers", 1, |_| false).await;
    start(&mut a, &mut b).await;
    role_is(&b, "standby").await;

    a.rhio.cli_ok(&["demote", "--all"]).await;
    let report = b.rhio.cli_ok(&["promote", "--all"]).await;
    assert!(report.matches("retry").count() == 1 && report.contains("retry of a finished job"), "{report}");
    let promoted = b.client().await;
    assert!(is_duplicate(&promoted, "s", "order").await && is_duplicate(&promoted, "q", "pending").await);
    finish(a, b).await;
}
