//! `rhio pause`, `resume` and `resync` for bucket subscriptions.

use common::buckets::{
    Kind, bucket_pair, content, delete, get, keys, pair_of, put, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Asked, Fate, Rest, S3Proxy};
use common::{SOON, expect_departures, finish, start};
use serde_json::Value;
use testkit::{Cluster, eventually};

const PART: usize = 8 << 20;

async fn subscription(cluster: &Cluster) -> Value {
    cluster.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

/// Waits until the paused subscription knows that this many changes and bytes are not applied.
async fn paused_with_lag(cluster: &Cluster, objects: usize, bytes: usize) -> Value {
    eventually!(SOON, format!("a paused subscription with a lag of {objects}"), {
        let entry = subscription(cluster).await;
        let is_exact = entry["lag"]["objects"] == objects && entry["lag"]["bytes"] == bytes;
        if entry["paused"] == true && is_exact { Ok(entry) } else { Err(entry.to_string()) }
    })
}

fn modifies(request: &Asked) -> bool {
    !matches!(&*request.method, "GET" | "HEAD")
}

#[tokio::test]
async fn a_pause_holds_writes_and_deletes_shows_lag_and_survives_a_kill() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    for key in ["changed", "deleted", "kept"] {
        put(&a, "out", key, "old").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["changed", "deleted", "kept"]).await;
    let reply = b.rhio.cli_ok(&["pause", "inbox"]).await;
    assert!(reply.trim_end().ends_with("is paused"), "{reply}");
    let requests = proxy.count(modifies);
    put(&a, "out", "changed", "newer").await;
    put(&a, "out", "new", "1234").await;
    delete(&a, "out", "deleted").await;
    paused_with_lag(&b, 3, 9).await;

    b.rhio.kill();
    b.start().await;
    put(&a, "out", "later", "1").await;
    paused_with_lag(&b, 4, 10).await;
    assert_eq!(b.rhio.get("/health").await.status, 200);
    assert_eq!(proxy.count(modifies), requests);

    b.rhio.cli_ok(&["resume", "inbox"]).await;
    wait_for_keys(&b, "inbox", &["changed", "kept", "later", "new"]).await;
    wait_for_object(&b, "inbox", "changed", b"newer").await;
    b.rhio.kill();
    b.start().await;
    delete(&a, "out", "new").await;
    wait_until_gone(&b, "inbox", "new").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_resync_while_paused_is_compared_at_once_and_fetched_after_a_kill_and_resume() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    expect_departures(&mut b);
    for key in ["a", "b"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["a", "b"]).await;
    b.rhio.cli_ok(&["pause", "inbox"]).await;
    delete(&b, "inbox", "a").await;
    let reply = b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert!(reply.contains("1 object is missing") && reply.contains("after `rhio resume`"), "{reply}");
    b.rhio.kill();
    b.start().await;
    paused_with_lag(&b, 1, 1).await;
    assert_eq!(keys(&b, "inbox").await, ["b"]);
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    wait_for_object(&b, "inbox", "a", b"a").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_pause_waits_for_a_write_in_flight() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|request| if request.is_write() { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "k", "in flight").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the write to start", proxy.count(Asked::is_write) == 1);
    let release = async {
        eventually!(SOON, "the pause to be stored", subscription(&b).await["paused"] == true);
        proxy.heal();
    };
    tokio::join!(b.rhio.cli_ok(&["pause", "inbox"]), release);
    assert_eq!(get(&b, "inbox", "k").await.as_deref(), Some(&b"in flight"[..]));
    paused_with_lag(&b, 0, 0).await;
    finish(a, b).await;
}

/// Pauses a subscription while the last part of each of these objects is stuck, so that the drain times out.
async fn paused_during_uploads(objects: &[&str], bytes: &[u8]) -> (Cluster, Cluster, S3Proxy) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|request| match request.part() {
        Some(2) => Fate::Stuck(Rest::Real),
        _ => Fate::Pass,
    });
    put(&a, "out", "small", "small").await;
    for key in objects {
        put(&a, "out", key, bytes).await;
    }
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "small", b"small").await;
    for key in objects {
        eventually!(SOON, "the first part to be stored", b.s3().bucket("inbox").parts(key).await == 1);
    }
    eventually!(SOON, "the last parts to be stuck", proxy.stuck() == objects.len());
    let reply = b.rhio.cli_ok(&["pause", "inbox"]).await;
    assert!(reply.trim_end().ends_with("is paused"), "{reply}");
    eventually!(SOON, "the requests to be aborted", proxy.stuck() == 0);
    proxy.heal();
    let entry = paused_with_lag(&b, objects.len(), objects.len() * bytes.len()).await;
    assert!(entry["obstacle_count"] == 0 && entry["restarts"] == 0, "{entry}");
    assert_eq!(keys(&b, "inbox").await, ["small"]);
    (a, b, proxy)
}

#[tokio::test]
async fn an_upload_that_a_pause_aborts_resumes_from_its_checkpoint_unless_it_is_obsolete() {
    let large = content(1, PART + (1 << 20));
    let (a, b, proxy) = paused_during_uploads(&["large", "obsolete"], &large).await;
    put(&a, "out", "obsolete", "replaced").await;
    paused_with_lag(&b, 2, large.len() + 8).await;
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_for_object(&b, "inbox", "obsolete", b"replaced").await;
    assert_eq!(proxy.count(|request| request.part() == Some(1)), 2, "no stored part is sent again");
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn a_paused_upload_resumes_after_a_kill() {
    let large = content(2, PART + (1 << 20));
    let (a, mut b, proxy) = paused_during_uploads(&["large"], &large).await;
    let requests = proxy.count(modifies);
    b.rhio.kill();
    b.start().await;
    paused_with_lag(&b, 1, large.len()).await;
    assert_eq!(proxy.count(modifies), requests);
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let resumed = b.rhio.wait_for_event("upload_resumed", SOON).await;
    assert_eq!(resumed.field("there").and_then(Value::as_u64), Some(PART as u64));
    finish(a, b).await;
}
