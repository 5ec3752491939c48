//! What a controller relies on: `config_revision`, `paused`, and a `log_level` that reloads.

use common::admin::{holds, send};
use common::buckets::{Kind, keys, pair_of, put, wait_for_object};
use common::ha::Site;
use common::{SOON, expect_departures, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, PortLease, Rhio, eventually};

use super::{PENDING, RELOADED, RESTARTING, count};

/// The first status that shows this revision.
async fn status_at(rhio: &Rhio, revision: &Value) -> Value {
    eventually!(SOON, format!("revision {revision}"), {
        let status = rhio.get("/api/v1/status").await.json();
        if status.get("config_revision") == Some(revision) { Ok(status) } else { Err(status.to_string()) }
    })
}

async fn readiness_at(rhio: &Rhio, code: u16, revision: &str) {
    eventually!(SOON, format!("{code} at revision {revision}"), {
        let answer = rhio.get("/readyz").await;
        if answer.status == code && answer.json()["config_revision"] == revision { Ok(()) } else { Err(answer.body) }
    });
}

fn states(status: &Value) -> Vec<&str> {
    status["subscriptions"].as_array().unwrap().iter().map(|entry| entry["state"].as_str().unwrap()).collect()
}

fn declare(b: &mut Cluster, a: &Cluster, revision: &str, paused: bool) {
    let author = a.rhio.public_key();
    let config = json!({
        "nats_subjects": [{ "subject": "s.>", "stream": "S", "public_key": author, "paused": paused }],
        "s3_buckets": [{ "remote_bucket": "out", "local_bucket": "inbox", "public_key": author, "paused": paused }],
    });
    b.rhio.rewrite_config(|file| {
        file.subscribe_buckets.clear();
        file.extra = format!("config_revision: {revision}\nsubscribe: {config}\n");
    });
}

/// Reloads, and returns the states of the subscriptions in the first status of the new revision.
async fn apply(b: &mut Cluster, a: &Cluster, revision: &str, paused: bool) -> String {
    declare(b, a, revision, paused);
    b.rhio.reload();
    states(&status_at(&b.rhio, &json!(revision)).await).join(" ")
}

async fn wait_for_lag(b: &Cluster, messages: u64, objects: u64) {
    eventually!(SOON, "the lag of both subscriptions", {
        let entries = b.rhio.get("/api/v1/subscriptions").await.json();
        let is_known = entries[0]["lag"]["messages"] == messages && entries[1]["lag"]["objects"] == objects;
        if is_known { Ok(()) } else { Err(entries.to_string()) }
    });
}

#[tokio::test]
async fn the_paused_key_holds_from_the_start_and_combines_with_a_stored_pause() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    expect_departures(&mut b);
    a.publish("s.>", "S");
    send(&a, 0..3).await;
    put(&a, "out", "first", "one").await;
    declare(&mut b, &a, "r1", true);
    start(&mut a, &mut b).await;
    assert_eq!(states(&status_at(&b.rhio, &json!("r1")).await), ["paused"; 2]);
    wait_for_lag(&b, 3, 1).await;
    assert_eq!((b.stream_len("S").await, keys(&b, "inbox").await.len()), (0, 0));
    for (name, key) in [("S", "subscribe.nats_subjects[].paused"), ("inbox", "subscribe.s3_buckets[].paused")] {
        let refused = b.rhio.cli(&["resume", name]).await;
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && error.contains(key), "{error}");
    }

    b.rhio.config.log_level = Some("DEBUG".into());
    assert!(!apply(&mut b, &a, "r2", false).await.contains("paused"));
    holds(&b, 0..3).await;
    wait_for_object(&b, "inbox", "first", b"one").await;
    eventually!(SOON, "a debug line", b.rhio.logs().iter().any(|line| line.raw.contains(r#""level":"DEBUG""#)));

    assert_eq!(apply(&mut b, &a, "r3", true).await, "paused paused");
    b.rhio.cli_ok(&["pause", "S"]).await;
    send(&a, 3..5).await;
    put(&a, "out", "second", "two").await;
    wait_for_lag(&b, 2, 1).await;
    assert!(apply(&mut b, &a, "r4", false).await.starts_with("paused "), "the stored pause remains");
    wait_for_object(&b, "inbox", "second", b"two").await;
    assert_eq!(b.stream_len("S").await, 3);
    b.rhio.cli_ok(&["resume", "S"]).await;
    holds(&b, 0..5).await;
    assert_eq!(count(&b, RESTARTING), 0);
    finish(a, b).await;
}

#[tokio::test]
async fn the_revision_is_reported_with_its_entries_and_problems_and_the_log_level_reloads() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    a.rhio.config.log_level = Some("INFO".into());
    a.rhio.allow_event(PENDING);
    a.start().await;
    status_at(&a.rhio, &Value::Null).await;
    assert_eq!(a.rhio.get("/readyz").await.json().get("config_revision"), Some(&Value::Null));

    // Only the revision changes, and then the level too.
    for (revision, level) in [("007", "INFO"), ("quiet", "WARN"), ("loud", "INFO")] {
        a.rhio.rewrite_config(|config| {
            (config.extra, config.log_level) = (format!("config_revision: {revision}"), Some(level.into()));
        });
        a.rhio.reload();
        status_at(&a.rhio, &json!(revision)).await;
        readiness_at(&a.rhio, 200, revision).await;
    }
    let reloaded = |revision| testkit::LogEvent::code(RELOADED).field("config_revision", revision);
    a.rhio.wait_for_event(reloaded("loud"), SOON).await;
    assert!(!a.rhio.has_event(reloaded("quiet")));

    let nobody = PortLease::take();
    a.publish("t.>", "MISSING");
    a.rhio.allow_event("stream-missing");
    a.rhio.rewrite_config(|config| {
        (config.extra, config.nats_endpoint) =
            ("config_revision: pending".into(), format!("127.0.0.1:{}", nobody.port()));
    });
    a.rhio.reload();
    let status = status_at(&a.rhio, &json!("pending")).await;
    assert_eq!(status["publications"].as_array().unwrap().len(), 2);
    assert!(status["health"]["problems"].to_string().contains("config-reload-refused"), "{status}");
    readiness_at(&a.rhio, 503, "pending").await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_standby_reports_its_own_revision_as_readiness_and_the_leaders_in_the_status() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    a.rhio.config.extra = "config_revision: old\n".into();
    let mut a = Site::new(a, 2).await;
    a.start().await;
    let standby = a.standby().await;
    let standby = &mut a.replicas[standby];
    standby.rewrite_config(|config| config.extra = config.extra.replace("old", "new"));
    standby.reload();
    readiness_at(standby, 200, "new").await;
    let status = status_at(standby, &json!("old")).await;
    assert!(!status["health"].to_string().contains("replica-config-differs"), "{status}");
    a.finish().await;
}
