//! `rhio verify` for bucket subscriptions.

use std::time::Duration;

use common::buckets::{Kind, bucket_pair, delete, get, keys, pair_of, put, sync, wait_for_keys};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, finish, start};
use serde_json::Value;
use testkit::{Cluster, eventually};

/// Verifies `inbox`, and checks the result and the exit code.
async fn verify(cluster: &Cluster, flags: &[&str], expected: &str) -> Value {
    let output = cluster.rhio.cli(&[&["verify", "inbox", "--json"][..], flags].concat()).await;
    let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(job["verifications"][0]["result"], expected, "{job}");
    assert_eq!(output.status.code(), Some(i32::from(expected != "equal")), "{job}");
    job["verifications"][0].clone()
}

fn differences(verification: &Value) -> Vec<String> {
    let line = |one: &Value| format!("{} {}", one["kind"].as_str().unwrap(), one["name"].as_str().unwrap());
    let mut lines: Vec<_> = verification["differences"].as_array().unwrap().iter().map(line).collect();
    lines.sort();
    lines
}

#[tokio::test]
async fn each_kind_of_difference_is_reported_and_nothing_is_written() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    let all = ["edited", "intact", "lost", "rotten", "truncated"];
    for key in all {
        put(&a, "out", key, "content").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &all).await;
    assert_eq!(verify(&b, &["--deep"], "equal").await["compared"], 5);

    // Bit rot changes neither the size nor the ETag.
    proxy.set(|request| match request.method == "GET" && request.path.ends_with("/rotten") {
        true => Fate::Damaged,
        false => Fate::Pass,
    });
    verify(&b, &[], "equal").await;
    assert_eq!(differences(&verify(&b, &["--deep"], "different").await), ["altered rotten"]);
    proxy.heal();

    delete(&b, "inbox", "lost").await;
    put(&b, "inbox", "edited", "CONTENT").await;
    put(&b, "inbox", "truncated", "con").await;
    put(&b, "inbox", "stray", "content").await;
    let writes = || proxy.count(|request: &Asked| !matches!(&*request.method, "GET" | "HEAD"));
    let before = writes();
    for flags in [&[][..], &["--deep"][..]] {
        let found = differences(&verify(&b, flags, "different").await);
        assert_eq!(found, ["altered edited", "altered truncated", "extra stray", "missing lost"]);
    }
    assert_eq!(writes(), before);
    assert_eq!(get(&b, "inbox", "lost").await, None);
    finish(a, b).await;
}

#[tokio::test]
async fn a_busy_pair_is_equal() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    start(&mut a, &mut b).await;
    sync(&a, &b, "first").await;
    let writing = async {
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        for number in 0..u32::MAX {
            pace.tick().await;
            put(&a, "out", &format!("k{}", number % 100), number.to_string()).await;
        }
    };
    let verifying = async {
        eventually!(SOON, "the first overwrites to arrive", {
            verify(&b, &[], "equal").await;
            verify(&b, &["--deep"], "equal").await;
            get(&b, "inbox", "k20").await.is_some_and(|content| content != b"20")
        });
    };
    tokio::select! {
        () = writing => panic!("the writer has ended"),
        () = verifying => {}
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_kept_copy_is_excused_and_a_backlog_or_a_stopped_author_is_unknown() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    put(&a, "out", "kept", "content").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["kept"]).await;
    sync(&a, &b, "first").await;
    delete(&a, "out", "kept").await;
    eventually!(SOON, "the delete to arrive", verify(&b, &[], "equal").await["excused"] == 1);

    b.rhio.cli_ok(&["pause", "inbox"]).await;
    put(&a, "out", "new", "content").await;
    eventually!(SOON, "a backlog", !b.rhio.cli(&["verify", "inbox"]).await.status.success());
    let paused = verify(&b, &[], "unknown").await;
    assert!(paused["reason"].as_str().unwrap().contains("paused"), "{paused}");
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    verify(&b, &[], "equal").await;
    assert!(keys(&b, "inbox").await.iter().any(|key| key == "new"), "it waits for the backlog");

    a.rhio.finish().await;
    verify(&b, &[], "unknown").await;
    delete(&b, "inbox", "new").await;
    assert_eq!(differences(&verify(&b, &[], "different").await), ["missing new"]);
    b.rhio.finish().await;
}

#[tokio::test]
async fn the_author_lists_its_bucket_first() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    let proxy = S3Proxy::of(&mut a).await;
    a.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().poll_interval = "1h".to_owned());
    let all = ["deleted", "replaced", "same"];
    for key in all {
        put(&a, "out", key, "old").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &all).await;

    delete(&a, "out", "deleted").await;
    put(&a, "out", "replaced", "new").await;
    put(&a, "out", "added", "new").await;
    let verification = verify(&b, &[], "equal").await;
    assert_eq!(keys(&b, "inbox").await, ["added", "replaced", "same"], "{verification}");
    assert_eq!(get(&b, "inbox", "replaced").await.as_deref(), Some(&b"new"[..]));

    a.rhio.allow_text("AccessDenied");
    proxy.set(|asked| if asked.is_listing() { Fate::refusal(403, "AccessDenied") } else { Fate::Pass });
    let unlisted = verify(&b, &[], "unknown").await;
    assert!(unlisted["reason"].as_str().unwrap().contains("has not listed"), "{unlisted}");
    proxy.heal();
    verify(&b, &[], "equal").await;
    finish(a, b).await;
}
