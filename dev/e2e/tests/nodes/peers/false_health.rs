//! `Running` and a lag of zero need current evidence from the author.

use std::time::{Duration, Instant};

use common::buckets::{Kind, bucket_pair, put, wait_for_object};
use common::{SOON, delete_stream, expect_departures, finish, pair, publish, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, eventually};

use crate::peers::forwarding;

/// Waits for a status that fulfils a condition, and returns it.
async fn status(cluster: &Cluster, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    eventually!(SOON, what, {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        if is_met(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn is_up_to_date(status: &Value) -> bool {
    let lag = &status["subscriptions"][0]["lag"];
    status["health"]["status"] == "Running" && (lag["messages"] == 0 || lag["objects"] == 0)
}

/// The client drops its connection to a frozen server after a few seconds.
const FROZEN: &[&str] = &["nats-silent", "nats-lost"];

/// Freezes one side's NATS while a bucket is idle. `codes` are the possible ones of the publication and of the subscription
/// meanwhile; none means that it stays active.
async fn idle_bucket_waits_for_nats(is_author: bool, codes: [&[&str]; 2]) {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    [&mut a, &mut b].into_iter().for_each(common::expect_nats_outage);
    put(&a, "out", "first", "first").await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", b"first").await;
    status(&b, "a lag of zero", is_up_to_date).await;

    let frozen = if is_author { &mut a } else { &mut b };
    frozen.nats.pause();
    for ((cluster, list), codes) in [(&a, "publications"), (&b, "subscriptions")].into_iter().zip(codes) {
        let state = if codes.is_empty() { "active" } else { "waiting" };
        let entry = status(cluster, state, |status| status[list][0]["state"] == state).await[list][0].clone();
        assert!(codes.is_empty() || codes.iter().any(|code| entry["code"] == *code), "{entry}");
    }
    let frozen = if is_author { &mut a } else { &mut b };
    frozen.nats.resume();
    status(&a, "the recovery", |status| status["publications"][0]["state"] == "active").await;
    status(&b, "the recovery", is_up_to_date).await;
    put(&a, "out", "second", "second").await;
    wait_for_object(&b, "inbox", "second", b"second").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_idle_bucket_waits_at_both_ends_while_the_authors_nats_is_frozen() {
    idle_bucket_waits_for_nats(true, [FROZEN, &["peer-unavailable"]]).await;
}

#[tokio::test]
async fn an_idle_bucket_waits_while_the_subscribers_nats_is_frozen() {
    idle_bucket_waits_for_nats(false, [&[], FROZEN]).await;
}

#[tokio::test]
async fn one_failing_publication_of_two_degrades_their_subscriber() {
    let (mut a, mut b) = pair().await;
    delete_stream(&a, "S").await;
    for (stream, subject) in [("ONE", "s.one"), ("TWO", "s.two")] {
        a.create_stream(stream, &[subject]).await;
        a.publish(subject, stream);
        publish(&a, subject, &[], "first").await;
    }
    b.subscribe("s.>", "S", &a);
    let codes = ["nats-silent", "stream-failed", "stream-missing", "stream-refuses"];
    a.rhio.allow_events(codes.map(|code| LogEvent::code(code).field("stream", "TWO")));
    expect_departures(&mut b);
    common::start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 2).await;

    delete_stream(&a, "TWO").await;
    status(&a, "the failure", |status| status["publications"][1]["state"] == "waiting").await;
    publish(&a, "s.one", &[], "second").await;
    wait_for_records(&b, "S", 3).await;
    let names_it = |status: &Value| status["health"]["problems"].to_string().contains("subject 's.two' is waiting");
    let degraded = status(&b, "the problem", names_it).await;
    assert_eq!(degraded["health"]["status"], "Degraded");
    assert_eq!(degraded["subscriptions"][0]["lag"]["messages"], json!(null));

    a.create_stream("TWO", &["s.two"]).await;
    status(&b, "the recovery", is_up_to_date).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_buckets_lag_is_unknown_once_its_session_has_ended() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    put(&a, "out", "key", "content").await;
    common::start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "key", b"content").await;
    status(&b, "no lag", is_up_to_date).await;

    a.rhio.terminate().await;
    status(&b, "the session to end", |status| status["subscriptions"][0]["provider"].is_null()).await;
    // After 3 s the subscription waits for its author, which resets the lag in any case.
    eventually!(Duration::from_secs(2), "an unknown lag", {
        b.rhio.get("/api/v1/subscriptions").await.json()[0]["lag"]["objects"].is_null()
    });
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_replica_cannot_show_that_nothing_is_missing() {
    let [mut a, mut b, mut c] = forwarding::triangle().await;
    publish(&a, "s.x", &[], "one").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&c, "S", 1).await;
    c.rhio.cli_ok(&["pause", "S"]).await;
    publish(&a, "s.x", &[], "two").await;
    wait_for_records(&b, "S", 2).await;
    forwarding::wait_for_grant(&b).await;
    let author = a.rhio.public_key();
    let has_advertisement = |status: &Value| {
        let mut peers = status["peers"].as_array().unwrap().iter();
        peers.any(|peer| peer["public_key"] == author && peer["holds"] != json!([]))
    };
    status(&c, "the author's advertisement", has_advertisement).await;

    a.rhio.terminate().await;
    publish(&a, "s.x", &[], "three").await;
    c.rhio.cli_ok(&["resume", "S"]).await;
    wait_for_records(&c, "S", 2).await;
    common::wait_for_commits(&c, 2).await;
    let begun = Instant::now();
    let mut samples = tokio::time::interval(Duration::from_millis(100));
    // The lag is updated twice a second.
    while begun.elapsed() < Duration::from_millis(1500) {
        samples.tick().await;
        let subscriptions = c.rhio.get("/api/v1/subscriptions").await.json();
        assert_ne!(subscriptions[0]["lag"]["messages"], 0, "{subscriptions}");
    }
    finish(b, c).await;
}

#[tokio::test]
async fn a_subject_that_matches_no_published_message_has_a_notice() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    b.subscribe("s.meeters.>", "S", &a);
    expect_departures(&mut b);
    publish(&a, "s.meters.1", &[], "one").await;
    common::start(&mut a, &mut b).await;
    let notice = |status: &Value| status["subscriptions"][0]["notices"][0]["code"].clone();
    let noticed = status(&b, "the notice", |status| notice(status) == "subject-matches-nothing").await;
    assert_eq!(noticed["health"]["status"], "Running");

    publish(&a, "s.meeters.1", &[], "two").await;
    wait_for_records(&b, "S", 1).await;
    status(&b, "no notice", |status| notice(status).is_null()).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_published_prefix_that_matches_no_object_has_a_notice() {
    let (mut a, _b) = bucket_pair(Kind::Folder).await;
    a.rhio.config.publish_bucket_options.push((0, "prefix: taem/".to_owned()));
    put(&a, "out", "team/1", "content").await;
    a.start().await;
    let notice = |status: &Value| status["publications"][0]["notices"][0]["code"].clone();
    status(&a, "the notice", |status| notice(status) == "prefix-matches-nothing").await;
    assert!(a.rhio.cli_ok(&["status"]).await.contains("has the prefix 'taem/'"));

    put(&a, "out", "taem/1", "content").await;
    let is_published = |status: &Value| status["publications"][0]["sealed"]["messages"] == 1;
    assert!(notice(&status(&a, "the object", is_published).await).is_null());
    a.rhio.finish().await;
}
