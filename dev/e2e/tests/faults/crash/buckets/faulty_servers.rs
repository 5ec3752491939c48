//! S3 servers that acknowledge writes which they did not store correctly. The destination ends up with the author's
//! content or none.

use std::sync::atomic::{AtomicBool, Ordering};

use testkit::{Cluster, ObjectServer, eventually};

use super::support::{PART, SETTLED, Source, expect_crashes, nothing_is_noted};
use common::buckets::{Heard, Kind, bucket_pair, content, delete, get, pair_of, put};
use common::s3_proxy::{Asked, Fate, Other, Rest, S3Proxy};
use common::{SOON, start};

/// Bytes of a large object: six parts.
const LARGE: usize = 5 * PART + 99;
/// The error for an acknowledged write that was not stored.
const NOT_KEPT: &str = "the bucket did not store the data it acknowledged";

/// Applies `fate` to the first matching request. All others pass.
fn first(which: impl Fn(&Asked) -> bool + Send + 'static, fate: Fate) -> impl Fn(&Asked) -> Fate + Send + 'static {
    let met = AtomicBool::new(false);
    move |asked| match which(asked) && !met.swap(true, Ordering::SeqCst) {
        true => fate.clone(),
        false => Fate::Pass,
    }
}

/// Kills the subscriber several times while parts are half uploaded. `rest` is what the server does with those.
async fn killed_in_mid_part(a: &mut Cluster, b: &mut Cluster, proxy: &S3Proxy, rest: Rest) {
    for (round, number) in [2, 4, 6].into_iter().enumerate() {
        proxy.set(move |asked| match asked.part() {
            Some(part) if part >= number => Fate::Stuck(rest),
            _ => Fate::Pass,
        });
        match round {
            0 => start(a, b).await,
            _ => b.start().await,
        }
        // Four parts are in flight. The next starts when one is acknowledged and checkpointed.
        eventually!(SOON, "parts to be stuck", proxy.stuck() == (7 - number as usize).min(4));
        b.rhio.kill();
        eventually!(SOON, "the server to be done with it", proxy.stuck() == 0);
    }
    proxy.heal();
    b.start().await;
    let line = b.rhio.wait_for_event("upload_completed", SETTLED).await;
    let fetched = line.field("fetched").and_then(serde_json::Value::as_u64).expect("a number");
    assert!(fetched < LARGE as u64, "it goes on with what was confirmed: {}", line.raw);
    assert!(proxy.count(|asked| asked.is_reading("large")) >= 1, "what was broken off is read once");
}

async fn keeps_interrupted_parts(other: Other) {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let proxy = S3Proxy::of(&mut b).await;
    let mut source = Source::default();
    source.put(&a, "large", 7, LARGE).await;
    killed_in_mid_part(&mut a, &mut b, &proxy, Rest::Other(other)).await;
    source.settle(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_pads_interrupted_parts_with_zeros() {
    keeps_interrupted_parts(Other::Zeros).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_keeps_truncated_parts() {
    keeps_interrupted_parts(Other::Short).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_keeps_stale_data_for_interrupted_parts() {
    keeps_interrupted_parts(Other::Old).await;
}

/// A subscriber on this server is killed in the middle of parts.
async fn killed_on(server: &ObjectServer) {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let inbox = server.create_bucket("inbox").await;
    let proxy = S3Proxy::between(&mut b, &server.endpoint()).await;
    let mut source = Source::default();
    source.put(&a, "large", 7, LARGE).await;
    killed_in_mid_part(&mut a, &mut b, &proxy, Rest::Real).await;
    assert!(inbox.get("large").await.as_ref() == source.objects.get("large"), "it is the author's");
    assert_eq!(inbox.uploads().await, []);
    nothing_is_noted(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs versitygw: make test-all"]
async fn the_subscriber_dies_in_mid_part_on_versitygw() {
    killed_on(&ObjectServer::versity(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs MinIO: make test-all"]
async fn the_subscriber_dies_in_mid_part_on_minio() {
    killed_on(&ObjectServer::minio().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs versitygw: make test-all"]
async fn the_subscriber_dies_in_mid_part_with_opaque_etags() {
    killed_on(&ObjectServer::versity(&["--data-integrity-etag"]).await).await;
}

/// The subscriber's server misbehaves once. Everything must still arrive intact.
async fn lies_once(which: impl Fn(&Asked) -> bool + Send + 'static, fate: Fate) -> (Cluster, Cluster, S3Proxy) {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(first(which, fate));
    let mut source = Source::default();
    source.put(&a, "large", 7, 2 * PART + 99).await;
    source.put(&a, "small", 8, 5_000).await;
    start(&mut a, &mut b).await;
    source.settle(&b).await;
    (a, b, proxy)
}

fn second_part(asked: &Asked) -> bool {
    asked.part() == Some(2)
}

fn small(asked: &Asked) -> bool {
    asked.is_write() && asked.path.ends_with("/small")
}

/// Like [`lies_once`], and asserts that the fault is reported.
async fn lies_and_is_detected(which: fn(&Asked) -> bool, fate: Fate) {
    let (_a, b, _proxy) = lies_once(which, fate).await;
    let line = b.rhio.wait_for_text(NOT_KEPT, SOON).await;
    assert!(
        line.message.contains("failed to replicate '") || line.message.contains("fetching it again"),
        "{}",
        line.raw
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_corrupts_a_part() {
    for other in [Other::Zeros, Other::Short, Other::Old] {
        lies_and_is_detected(second_part, Fate::Keep(other)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_corrupts_an_object() {
    for other in [Other::Zeros, Other::Short, Other::Old] {
        lies_and_is_detected(small, Fate::Keep(other)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_loses_a_part_after_it_confirmed_it() {
    lies_and_is_detected(second_part, Fate::Lose).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_confirms_a_completion_that_does_not_happen() {
    let document = "<CompleteMultipartUploadResult><ETag>&quot;0123&quot;</ETag></CompleteMultipartUploadResult>";
    lies_and_is_detected(Asked::is_completion, Fate::Answer(200, document.to_owned())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_completes_and_does_not_confirm() {
    let (_a, _b, proxy) = lies_once(Asked::is_completion, Fate::Mute).await;
    // The object is visible once it is completed, and is read back only afterwards.
    eventually!(SOON, "the unconfirmed write to be read back", proxy.count(|asked| asked.is_reading("large")) >= 1);
    assert_eq!(proxy.count(|asked| asked.part().is_some()), 3, "and not sent again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_completes_twice() {
    lies_once(Asked::is_completion, Fate::Twice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_stores_and_does_not_confirm() {
    let (_a, _b, proxy) = lies_once(small, Fate::Mute).await;
    // The object is visible once it is stored, and is read back only afterwards.
    eventually!(SOON, "the unconfirmed write to be read back", proxy.count(|asked| asked.is_reading("small")) >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_verified_by_checksum_are_not_read_back() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    // A delta transfer would sample the replaced object.
    b.rhio.rewrite_config(|config| config.subscribe_bucket_options.push((0, "delta: false".into())));
    let proxy = S3Proxy::of(&mut b).await;
    let mut source = Source::default();
    source.put(&a, "large", 7, LARGE).await;
    source.put(&a, "small", 8, 5_000).await;
    start(&mut a, &mut b).await;
    // Not through the proxy.
    source.settle(&b).await;
    assert!(get(&b, "inbox", "large").await == Some(content(7, LARGE)));
    assert_eq!(proxy.count(|asked| asked.part().is_some()), 6);
    // Nor is it read to check its ownership before an overwrite.
    source.put(&a, "large", 9, 2 * PART + 99).await;
    source.settle(&b).await;
    assert_eq!(proxy.count(|asked| asked.is_reading("large") || asked.is_reading("small")), 0);
}

/// Not every server honours conditions on a completion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_write_during_an_upload_is_detected_before_completion() {
    const LEFT_ALONE: &str = "object-key-taken";
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    b.rhio.allow_event(LEFT_ALONE);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if second_part(asked) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "large", content(7, 2 * PART + 99)).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the upload to be in flight", proxy.count(second_part) > 0);
    put(&b, "inbox", "large", "an app's").await;
    proxy.heal();
    b.rhio.wait_for_event(LEFT_ALONE, SOON).await;
    assert_eq!(get(&b, "inbox", "large").await.as_deref(), Some(&b"an app's"[..]));
    assert_eq!(proxy.count(Asked::is_completion), 0);
    nothing_is_noted(&b).await;
}

/// The replica stays, so it must match what the author had.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_is_verified_and_announced_despite_a_concurrent_delete() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    expect_crashes([&mut a, &mut b]);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if asked.is_reading("large") { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "stays", "so that the bucket is never empty").await;
    put(&a, "out", "large", content(7, 2 * PART + 99)).await;
    b.rhio.set_env("RHIO_FAILPOINTS", "upload-completed:1");
    a.start().await;
    b.rhio.spawn().expect("the subscriber starts");
    b.rhio.wait_exit(SETTLED).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    let events = Heard::at(&b).await;
    b.start().await;
    eventually!(SOON, "it to be read", proxy.count(|asked| asked.is_reading("large")) > 0);
    delete(&a, "out", "large").await;
    eventually!(SOON, "the delete to be received", {
        let blobs = b.rhio.get("/api/v1/blobs").await.json();
        blobs.as_array().is_some_and(|all| all.iter().all(|blob| blob["key"] != "large"))
    });
    proxy.heal();
    events.wait_for("large").await;
    nothing_is_noted(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscriber_dies_after_deleting_a_corrupt_object() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(first(small, Fate::Keep(Other::Zeros)));
    let mut source = Source::default();
    source.put(&a, "small", 8, 5_000).await;
    b.rhio.set_env("RHIO_FAILPOINTS", "wrong-object-deleted:1");
    a.start().await;
    b.rhio.spawn().expect("the subscriber starts");
    b.rhio.wait_exit(SETTLED).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    source.settle(&b).await;
}
