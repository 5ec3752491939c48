//! The author signs no content that differs from the server's checksum.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use common::buckets::{Kind, content, keys, pair_of, put, sync, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_departures, finish, start};
use testkit::{Cluster, eventually};

async fn sites(source: Kind) -> (Cluster, S3Proxy, Cluster) {
    let (mut a, mut b) = pair_of(source, Kind::Folder, None).await;
    let endpoint = a.rhio.config.s3.as_ref().unwrap().endpoint.clone();
    let proxy = S3Proxy::between(&mut a, &endpoint).await;
    expect_departures(&mut a);
    a.rhio.allow_event("object-unread");
    b.rhio.allow_event("object-unread");
    (a, proxy, b)
}

fn reads(asked: &Asked, prefix: &str) -> bool {
    asked.method == "GET" && asked.path.starts_with(&format!("/out/{prefix}"))
}

/// Corrupts another byte in each read of these keys, because content that stays the same is accepted after a minute.
fn corrupt(proxy: &S3Proxy, prefix: &'static str) {
    let count = Arc::new(AtomicUsize::new(0));
    let fate = Fate::rewrite(move |response| {
        if let Some(byte) = response.body.get_mut(count.fetch_add(1, Ordering::Relaxed)) {
            *byte ^= 1;
        }
    });
    proxy.set(move |asked| if reads(asked, prefix) { fate.clone() } else { Fate::Pass });
}

async fn wait_until_held_back(author: &Cluster, key: &str, checksum: &str) {
    eventually!(SOON, format!("'{key}' to be held back"), {
        let status = author.rhio.get("/api/v1/status").await.json();
        let obstacles = status["publications"][0]["obstacles"].as_array().cloned().unwrap_or_default();
        obstacles.iter().map(ToString::to_string).any(|text| text.contains(key) && text.contains(checksum))
    });
}

#[tokio::test]
async fn a_corrupt_read_of_any_size_is_not_signed() {
    let (mut a, proxy, mut b) = sites(Kind::S3).await;
    corrupt(&proxy, "damaged/");
    put(&a, "out", "intact", "content").await;
    a.start().await;
    // The first is cached. The second is streamed, and the third is read in ranges.
    let sizes = [("damaged/cached", 1 << 10), ("damaged/streamed", 25 << 20), ("damaged/ranges", 64 << 20)];
    for (key, size) in sizes {
        put(&a, "out", key, content(1, size)).await;
    }
    // Elapsed time is the subject: the cache is bypassed once no subscriber has fetched an entry for 5 s.
    wait_until_held_back(&a, "damaged/cached", "MD5").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    put(&a, "out", "damaged/offline", content(1, 1 << 20)).await;
    for key in ["damaged/streamed", "damaged/ranges", "damaged/offline"] {
        wait_until_held_back(&a, key, "MD5").await;
    }
    b.start().await;
    sync(&a, &b, "meanwhile").await;
    assert_eq!(keys(&b, "inbox").await, ["intact", "sync-meanwhile-1", "sync-meanwhile-2"]);
    let wait = a.rhio.cli(&["wait", "out", "--node", &b.rhio.public_key(), "--strict", "--timeout", "1s"]).await;
    assert_eq!(wait.status.code(), Some(1), "{wait:?}");

    // A restart ends the backoff.
    a.rhio.terminate().await;
    proxy.heal();
    a.start().await;
    for (key, size) in sizes {
        wait_for_object(&b, "inbox", key, &content(1, size)).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_corrupt_first_read_after_a_start_is_not_signed() {
    let (mut a, proxy, mut b) = sites(Kind::S3).await;
    put(&a, "out", "intact", "content").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "intact", b"content").await;
    a.rhio.terminate().await;
    put(&a, "out", "damaged", "content too").await;
    proxy.set(|asked| if reads(asked, "damaged") { Fate::Damaged } else { Fate::Pass });
    a.start().await;
    wait_until_held_back(&a, "damaged", "MD5").await;
    assert_eq!(keys(&b, "inbox").await, ["intact"]);
    proxy.heal();
    wait_for_object(&b, "inbox", "damaged", b"content too").await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_large_object_is_checked_by_the_servers_crc() {
    let (mut a, proxy, mut b) = sites(Kind::Minio).await;
    corrupt(&proxy, "zeros");
    let zeros = vec![0; 8 << 20];
    a.bucket("out").unwrap().put_with("zeros", zeros.clone(), &[("x-amz-checksum-crc32", "GtK8RQ==")]).await;
    start(&mut a, &mut b).await;
    wait_until_held_back(&a, "zeros", "CRC").await;
    proxy.heal();
    wait_for_object(&b, "inbox", "zeros", &zeros).await;
    finish(a, b).await;
}
