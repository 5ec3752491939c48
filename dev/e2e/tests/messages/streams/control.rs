//! `rhio pause`, `resume` and `resync` for stream subscriptions.

use common::admin::{api, caught_up, holds, send};
use common::{SOON, expect_departures, finish, records, replicating_pair, start, stream, texts, wait_for_commits};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, eventually, link};

async fn subscription(cluster: &Cluster) -> Value {
    cluster.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

/// Waits until the paused subscription knows that it lacks this many messages.
async fn paused_with_lag(cluster: &Cluster, messages: u64) {
    eventually!(SOON, format!("a paused subscription with a lag of {messages}"), {
        let entry = subscription(cluster).await;
        if entry["paused"] == true && entry["lag"]["messages"] == messages { Ok(()) } else { Err(entry.to_string()) }
    });
}

/// The numbers in stream `S`, sorted.
async fn numbers(cluster: &Cluster) -> Vec<u32> {
    let mut numbers: Vec<u32> = texts(&records(cluster, "S").await).iter().map(|text| text.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

async fn replicated(count: u32) -> (Cluster, Cluster) {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut b);
    start(&mut a, &mut b).await;
    send(&a, 0..count).await;
    wait_for_commits(&b, count).await;
    (a, b)
}

#[tokio::test]
async fn a_pause_shows_lag_and_survives_a_kill() {
    let (a, mut b) = replicated(10).await;
    b.rhio.cli_ok(&["pause", "S"]).await;
    send(&a, 10..30).await;
    paused_with_lag(&b, 20).await;

    b.rhio.kill();
    b.start().await;
    send(&a, 30..35).await;
    paused_with_lag(&b, 25).await;
    assert_eq!(b.stream_len("S").await, 10);
    assert_eq!(b.rhio.get("/health").await.status, 200);

    b.rhio.cli_ok(&["resume", "S"]).await;
    holds(&b, 0..35).await;
    b.rhio.kill();
    b.start().await;
    send(&a, 35..36).await;
    holds(&b, 0..36).await;
    finish(a, b).await;
}

#[tokio::test]
async fn nothing_is_written_after_pause_returns() {
    let (mut a, mut b) = replicating_pair().await;
    let mut publisher = a.publisher(&["s.x"]).await.sizes(100..=2_000);
    publisher.publish(20_000).await;
    start(&mut a, &mut b).await;
    for _ in 0..3 {
        b.rhio.cli_ok(&["pause", "S"]).await;
        let stored = b.stream_len("S").await;
        publisher.publish(500).await;
        paused_with_lag(&b, a.stream_len("S").await - stored).await;
        assert_eq!(b.stream_len("S").await, stored);
        b.rhio.cli_ok(&["resume", "S"]).await;
    }
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn a_pause_that_was_stored_before_a_crash_holds() {
    let (a, mut b) = replicated(10).await;
    b.rhio.set_env("RHIO_FAILPOINTS", "pause-stored:1");
    b.rhio.restart().await;
    assert!(!b.rhio.cli(&["pause", "S"]).await.status.success());
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    send(&a, 10..15).await;
    paused_with_lag(&b, 5).await;
    b.rhio.cli_ok(&["resume", "S"]).await;
    holds(&b, 0..15).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_resync_appends_exactly_the_missing_messages() {
    let (a, b) = replicated(60).await;
    let destination = stream(&b, "S").await;
    for seq in [1, 17, 18, 60] {
        destination.delete_message(seq).await.unwrap();
    }
    b.rhio.cli_ok(&["resync", "S"]).await;
    let restored = || (1..16).chain(18..59).chain([0, 16, 17, 59]);
    holds(&b, restored()).await;

    let mark = b.rhio.log_mark();
    b.rhio.cli_ok(&["resync", "S"]).await;
    b.rhio.wait_for_event_after(mark, "stream_resynced", SOON).await;
    send(&a, 60..61).await;
    holds(&b, restored().chain([60])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_resync_continues_after_a_crash_without_duplicates() {
    let (a, mut b) = replicated(10).await;
    // Several operations, so that the crash falls between two of them.
    for batch in 1..4 {
        send(&a, batch * 10..batch * 10 + 10).await;
        wait_for_commits(&b, batch * 10 + 10).await;
    }
    b.rhio.set_env("RHIO_FAILPOINTS", "resync-written:1");
    b.rhio.restart().await;
    caught_up(&b).await;
    api(&b.client().await, "STREAM.PURGE.S", Value::Null).await;
    b.rhio.cli(&["resync", "S"]).await;
    b.rhio.wait_exit(SOON).await.expect("it dies");
    assert!((1..40).contains(&b.stream_len("S").await));

    b.rhio.remove_env("RHIO_FAILPOINTS");
    send(&a, 40..45).await;
    b.start().await;
    eventually!(SOON, "all messages", b.stream_len("S").await >= 45);
    caught_up(&b).await;
    assert_eq!(numbers(&b).await, Vec::from_iter(0..45));
    finish(a, b).await;
}

#[tokio::test]
async fn a_resync_evicts_no_newer_message() {
    let (a, mut b) = replicated(30).await;
    b.rhio.allow_event(LogEvent::code("resync_limited"));
    common::update_stream(&b, "S", json!({"max_msgs": 10})).await;
    b.rhio.cli_ok(&["resync", "S"]).await;
    b.rhio.wait_for_event("stream_resynced", SOON).await;
    holds(&b, 20..30).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_and_an_unknown_name_are_refused() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    send(&a, 0..5).await;
    common::admin::work_off(&b, 5).await;
    for (arguments, cause) in [(["resync", "S"], "delivered again"), (["pause", "other"], "'other'")] {
        let output = b.rhio.cli(&arguments).await;
        assert_eq!(output.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
    send(&a, 5..6).await;
    holds(&b, 5..6).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_replicated_import_request_is_ignored() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with_folder("b"));
    let files = tempfile::tempdir().unwrap();
    let [private, shared] = ["private", "shared"].map(|name| {
        std::fs::write(files.path().join(name), name).unwrap();
        files.path().join(name).display().to_string()
    });
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["rhio.import"]).await;
    }
    link(&mut a, &mut b);
    a.publish("rhio.import", "S");
    b.subscribe("rhio.import", "S", &a);
    b.create_bucket("out").await;
    b.publish_bucket("out");
    b.rhio.rewrite_config(|config| {
        config.import_dirs = vec![files.path().display().to_string()];
        config.import_bucket = Some("out".into());
    });
    start(&mut a, &mut b).await;
    let (at_a, at_b) = (a.client().await, b.client().await);
    let imports = async || {
        let stats = at_b.request("$SRV.STATS.rhio", "".into()).await.ok()?;
        let stats: Value = serde_json::from_slice(&stats.payload).unwrap();
        stats["endpoints"].as_array()?.iter().find(|endpoint| endpoint["name"] == "import")?["num_requests"].as_u64()
    };
    eventually!(SOON, "the service", imports().await.is_some());
    at_a.publish("rhio.import", private.into()).await.unwrap();
    wait_for_commits(&b, 1).await;
    at_b.publish("rhio.import", shared.into()).await.unwrap();
    eventually!(SOON, "the local import", b.folder().join("out/shared").exists() && imports().await > Some(0));
    assert!(!b.folder().join("out/private").exists());
    assert_eq!(imports().await, Some(1));
    finish(a, b).await;
}
