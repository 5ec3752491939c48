//! Servers that do not keep what they are sent, and say that they do. What lands is what the author has, or nothing.

use std::sync::atomic::{AtomicBool, Ordering};

use testkit::{Cluster, ObjectServer, eventually};

use super::support::{PART, SETTLED, Source, expect_crashes, nothing_is_noted};
use common::buckets::{Heard, Kind, bucket_pair, content, delete, get, pair_of, put};
use common::s3_proxy::{Asked, Fate, Other, Rest, S3Proxy};
use common::{SOON, start};

/// Bytes of a large object: six parts.
const LARGE: usize = 5 * PART + 99;
/// What is said when a bucket does not have what it confirmed.
const NOT_KEPT: &str = "the bucket did not store the data it acknowledged";

/// The first request of a kind meets a fate, all others pass.
fn first(which: impl Fn(&Asked) -> bool + Send + 'static, fate: Fate) -> impl Fn(&Asked) -> Fate + Send + 'static {
    let met = AtomicBool::new(false);
    move |asked| match which(asked) && !met.swap(true, Ordering::SeqCst) {
        true => fate.clone(),
        false => Fate::Pass,
    }
}

/// Kills the subscriber, several times, while parts of an object have come half; the server does `rest` with those.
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
        // Four are under way at once, and another one begins when one is confirmed and noted.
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

async fn keeps_what_broke_off(other: Other) {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    let proxy = S3Proxy::of(&mut b).await;
    let mut source = Source::default();
    source.put(&a, "large", 7, LARGE).await;
    killed_in_mid_part(&mut a, &mut b, &proxy, Rest::Other(other)).await;
    source.settle(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_fills_up_parts_that_broke_off_with_zeros() {
    keeps_what_broke_off(Other::Zeros).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_keeps_parts_that_broke_off_as_they_came() {
    keeps_what_broke_off(Other::Short).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_has_something_older_for_parts_that_broke_off() {
    keeps_what_broke_off(Other::Old).await;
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
async fn the_subscriber_dies_in_mid_part_where_versions_prove_nothing() {
    killed_on(&ObjectServer::versity(&["--data-integrity-etag"]).await).await;
}

/// Two clusters; the subscriber's server lies once. All the same everything arrives as it is.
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

/// The same, and it is said.
async fn lies_and_is_found_out(which: fn(&Asked) -> bool, fate: Fate) {
    let (_a, b, _proxy) = lies_once(which, fate).await;
    let line = b.rhio.wait_for_text(NOT_KEPT, SOON).await;
    assert!(
        line.message.contains("failed to replicate '") || line.message.contains("fetching it again"),
        "{}",
        line.raw
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_keeps_a_part_broken() {
    for other in [Other::Zeros, Other::Short, Other::Old] {
        lies_and_is_found_out(second_part, Fate::Keep(other)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_keeps_an_object_broken() {
    for other in [Other::Zeros, Other::Short, Other::Old] {
        lies_and_is_found_out(small, Fate::Keep(other)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_loses_a_part_after_it_confirmed_it() {
    lies_and_is_found_out(second_part, Fate::Lose).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_confirms_a_completion_that_does_not_happen() {
    let document = "<CompleteMultipartUploadResult><ETag>&quot;0123&quot;</ETag></CompleteMultipartUploadResult>";
    lies_and_is_found_out(Asked::is_completion, Fate::Answer(200, document.to_owned())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_completes_and_does_not_confirm() {
    let (_a, _b, proxy) = lies_once(Asked::is_completion, Fate::Mute).await;
    // It is there as soon as it is completed, and read only then.
    eventually!(SOON, "what nobody confirmed to be read once", proxy.count(|asked| asked.is_reading("large")) >= 1);
    assert_eq!(proxy.count(|asked| asked.part().is_some()), 3, "and not sent again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_completes_twice() {
    lies_once(Asked::is_completion, Fate::Twice).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_stores_and_does_not_confirm() {
    let (_a, _b, proxy) = lies_once(small, Fate::Mute).await;
    // It is there as soon as it is stored, and read only then.
    eventually!(SOON, "what nobody confirmed to be read once", proxy.count(|asked| asked.is_reading("small")) >= 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_checksums_prove_is_not_read() {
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
    // Nor is it read to see whose it is before it is replaced.
    source.put(&a, "large", 9, 2 * PART + 99).await;
    source.settle(&b).await;
    assert_eq!(proxy.count(|asked| asked.is_reading("large") || asked.is_reading("small")), 0);
}

/// Not every server keeps to conditions then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_app_has_put_there_during_an_upload_is_found_before_that_is_completed() {
    const LEFT_ALONE: &str = "object-key-taken";
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    expect_crashes([&mut a, &mut b]);
    b.rhio.allow_event(LEFT_ALONE);
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if second_part(asked) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "large", content(7, 2 * PART + 99)).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the upload to be under way", proxy.count(second_part) > 0);
    put(&b, "inbox", "large", "an app's").await;
    proxy.heal();
    b.rhio.wait_for_event(LEFT_ALONE, SOON).await;
    assert_eq!(get(&b, "inbox", "large").await.as_deref(), Some(&b"an app's"[..]));
    assert_eq!(proxy.count(Asked::is_completion), 0);
    nothing_is_noted(&b).await;
}

/// It stays, so it must be what the author had.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_became_of_an_upload_is_checked_and_told_although_its_author_deletes_it_meanwhile() {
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
    let heard = Heard::at(&b).await;
    b.start().await;
    eventually!(SOON, "it to be read", proxy.count(|asked| asked.is_reading("large")) > 0);
    delete(&a, "out", "large").await;
    eventually!(SOON, "the delete to be heard of", {
        let blobs = b.rhio.get("/api/v1/blobs").await.json();
        blobs.as_array().is_some_and(|all| all.iter().all(|blob| blob["key"] != "large"))
    });
    proxy.heal();
    heard.wait_for("large").await;
    nothing_is_noted(&b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_subscriber_dies_after_it_deleted_what_a_server_kept_broken() {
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
