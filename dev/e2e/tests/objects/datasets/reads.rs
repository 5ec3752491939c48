//! Reads on demand: providers, sharing, cancellation and priorities.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use common::buckets::{Kind, cluster, content, keys, put, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_departures};
use testkit::sensors::{Format, readings};
use testkit::{Cluster, eventually};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const TOKEN: &str = "a-token-for-reading-content";
const MIB: usize = 1 << 20;

/// A response whose body has not been read.
struct Response {
    status: u16,
    body: BufReader<TcpStream>,
}

impl Response {
    async fn bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        tokio::time::timeout(SOON, self.body.read_to_end(&mut bytes)).await.unwrap().unwrap();
        bytes
    }

    async fn expect(self, wanted: &[u8]) {
        let (status, bytes) = (self.status, self.bytes().await);
        assert!(matches!(status, 200 | 206), "{status}: {}", String::from_utf8_lossy(&bytes));
        assert!(bytes == wanted, "got {} bytes that differ from the {} wanted", bytes.len(), wanted.len());
    }

    async fn expect_error(self, status: u16, fragment: &str) {
        let (got, text) = (self.status, String::from_utf8_lossy(&self.bytes().await).into_owned());
        assert!(got == status && text.contains(fragment), "{got}: {text:.300}");
    }
}

/// Requests an object of the author's bucket `out`.
async fn read(node: &Cluster, author: &Cluster, key: &str, range: Option<Range<usize>>) -> Response {
    let range = range.map(|range| format!("Range: bytes={}-{}\r\n", range.start, range.end - 1)).unwrap_or_default();
    let request = format!(
        "GET /api/v1/content/{}/out/{key} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {TOKEN}\r\n\
         Connection: close\r\n{range}\r\n",
        author.rhio.public_key()
    );
    let mut body =
        BufReader::new(TcpStream::connect(node.rhio.http_url().trim_start_matches("http://")).await.unwrap());
    body.write_all(request.as_bytes()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(tokio::time::timeout(SOON, body.read_line(&mut head)).await.unwrap().unwrap() > 0, "{head}");
    }
    Response { status: head[9..12].parse().unwrap(), body }
}

/// Bytes of content that a node has received from peers.
async fn received(node: &Cluster) -> usize {
    let metrics = node.rhio.get("/metrics").await.body;
    let value = metrics.lines().find_map(|line| line.strip_prefix("rhio_transfer_bytes_total{direction=\"receive\"} "));
    value.unwrap().parse().unwrap()
}

async fn is_transferring(node: &Cluster, key: &str) -> bool {
    node.rhio.get("/api/v1/transfers").await.body.contains(&format!("\"{key}\""))
}

async fn wait_for_catalog(node: &Cluster, key: &str) {
    let path = format!("/api/v1/catalog?prefix={key}");
    eventually!(SOON, format!("'{key}' in the catalog"), node.rhio.get(&path).await.json()["objects"][0]["key"] == key);
}

/// An author, a full replica and a light node. They do not run yet.
async fn sites(kind: Kind, max_rate: &str) -> [Cluster; 3] {
    let (mut a, mut b, mut c) =
        tokio::join!(cluster("a", kind), cluster("b", Kind::Folder), cluster("c", Kind::Folder));
    testkit::link(&mut a, &mut b);
    testkit::link(&mut a, &mut c);
    testkit::link(&mut b, &mut c);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    c.subscribe_bucket("out", "inbox", &a);
    c.rhio.config.subscribe_bucket_options.push((0, "fetch: on_demand".to_owned()));
    for node in [&mut a, &mut b, &mut c] {
        node.rhio.config.extra = format!("api: {{ token: {TOKEN} }}\n");
        expect_departures(node);
    }
    a.rhio.config.extra += &format!("network: {{ max_rate: {max_rate} }}\n");
    [a, b, c]
}

/// Flips a byte of a file, and keeps its size and time.
pub(super) fn damage(node: &Cluster, path: &str, offset: usize, content: &[u8]) {
    let file = std::fs::OpenOptions::new().write(true).open(node.folder().join(path)).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(&[!content[offset]], offset as u64).unwrap();
    file.set_modified(modified).unwrap();
}

#[tokio::test]
async fn a_range_comes_verified_from_whichever_provider_is_left() {
    let [mut a, mut b, mut c] = sites(Kind::Folder, "3MB/s").await;
    let (large, small) = (content(1, 3 * MIB + 5), content(2, 200_000));
    for (key, content) in [("large", &large[..]), ("small", &small), ("empty", &[])] {
        put(&a, "out", key, content).await;
    }
    tokio::join!(a.start(), b.start(), c.start());
    for (key, content) in [("large", &large[..]), ("small", &small), ("empty", &[])] {
        tokio::join!(wait_for_object(&b, "inbox", key, content), wait_for_catalog(&c, key));
    }
    eventually!(SOON, "the replica to list its copies", !b.rhio.get("/api/v1/catalog").await.body.contains("false"));

    let (range, replicated) = (70_001..70_001 + MIB, received(&b).await);
    for node in [&a, &b, &c] {
        read(node, &a, "large", Some(range.clone())).await.expect(&large[range.clone()]).await;
        read(node, &a, "empty", None).await.expect(&[]).await;
    }
    assert_eq!([received(&a).await, received(&b).await, received(&c).await], [0, replicated, MIB + 16 * 1024]);

    b.rhio.allow_event("object_hash_mismatch");
    damage(&b, "inbox/small", 150_000, &small);
    read(&b, &a, "small", None).await.expect(&small).await;
    assert!(received(&b).await > replicated);

    let response = read(&c, &a, "large", None).await;
    a.rhio.pause();
    response.expect(&large).await;

    a.rhio.kill();
    c.rhio.cli_ok(&["pause", "inbox"]).await;
    tokio::join!(b.rhio.restart(), c.rhio.restart());
    wait_for_catalog(&c, "large").await;
    let (tail, missing) = (3 * MIB - 1..large.len(), read(&c, &a, "small", Some(150_000..150_001)));
    tokio::join!(async { missing.await.expect_error(503, "is not reachable").await }, async {
        read(&c, &a, "large", Some(tail.clone())).await.expect(&large[tail.clone()]).await;
    });
    tokio::join!(b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_replica_compresses_a_range() {
    let [mut a, mut b, mut c] = sites(Kind::Folder, "100MB/s").await;
    b.rhio.config.extra += "network: { compression: always }\n";
    let json = readings(Format::Json, 1, 2 * MIB);
    put(&a, "out", "json", &json[..]).await;
    tokio::join!(a.start(), b.start(), c.start());
    tokio::join!(wait_for_object(&b, "inbox", "json", &json), wait_for_catalog(&c, "json"));
    eventually!(SOON, "the replica to forward", {
        b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string()
            && !b.rhio.get("/api/v1/catalog").await.body.contains("false")
    });
    a.rhio.kill();

    let range = 70_001..70_001 + MIB;
    read(&c, &a, "json", Some(range.clone())).await.expect(&json[range]).await;
    let peers = c.rhio.get("/api/v1/peers").await.json();
    let replica = peers.as_array().unwrap().iter().find(|peer| peer["public_key"] == b.rhio.public_key()).unwrap();
    assert!(replica["saved_bytes"]["compression"].as_u64() > Some(MIB as u64 * 3 / 4), "{replica}");
    tokio::join!(b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn reads_share_one_transfer_that_overtakes_a_backlog_and_ends_with_the_last_reader() {
    let [mut a, mut b, mut c] = sites(Kind::Folder, "2MB/s").await;
    let (wanted, endless) = (content(1, MIB + MIB / 2), content(2, 16 * MIB));
    for number in 0..8 {
        put(&a, "out", &format!("backlog/{number}"), content(10 + number, 4 * MIB)).await;
    }
    put(&a, "out", "endless", endless).await;
    put(&a, "out", "wanted", wanted.clone()).await;
    b.rhio.config.subscribe_bucket_options.push((0, "prefix: backlog/".to_owned()));
    tokio::join!(a.start(), c.start());
    tokio::join!(wait_for_catalog(&c, "wanted"), wait_for_catalog(&c, "endless"));
    b.start().await;
    eventually!(SOON, "the backlog to move", received(&b).await > 0);

    let before = received(&b).await;
    let first = read(&c, &a, "wanted", None).await;
    let (second, part) = tokio::join!(read(&c, &a, "wanted", None), read(&c, &a, "wanted", Some(5..MIB)));
    tokio::join!(second.expect(&wanted), part.expect(&wanted[5..MIB]));
    let backlog = received(&b).await - before;
    first.expect(&wanted).await;
    assert_eq!(received(&c).await, wanted.len());
    // Equal turns would give the backlog four times as much as the read.
    assert!(backlog < 2 * wanted.len(), "{backlog}");

    let (first, second) = tokio::join!(read(&c, &a, "endless", None), read(&c, &a, "endless", None));
    drop(first);
    let before = received(&c).await;
    eventually!(SOON, "the transfer to continue", received(&c).await > before + MIB / 4);
    assert!(is_transferring(&c, "endless").await);
    drop(second);
    for node in [&c, &a] {
        eventually!(SOON, "the transfer to stop", !is_transferring(node, "endless").await);
    }
    assert!(received(&c).await < wanted.len() + 8 * MIB);

    put(&a, "out", "backlog/live", content(3, MIB + 1)).await;
    wait_for_object(&b, "inbox", "backlog/live", &content(3, MIB + 1)).await;
    assert_eq!(keys(&b, "inbox").await, ["backlog/live"]);

    a.rhio.allow_event("bucket_subscription_denied");
    c.rhio.allow_event("not-published-for-us");
    a.rhio.rewrite_config(|config| config.publish_buckets[0].allow = Some(vec![b.rhio.public_key()]));
    a.rhio.reload();
    common::waits_with(&c, "not-published-for-us", "").await;
    read(&c, &a, "backlog/0", None).await.expect_error(403, "access denied").await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_read_waits_for_a_provider_that_rehashes_the_object() {
    let [mut a, _, mut c] = sites(Kind::Versity, "100MB/s").await;
    let server = a.rhio.config.s3.clone().unwrap().endpoint;
    let (proxy, object) = (S3Proxy::between(&mut a, &server).await, content(1, 200_000));
    put(&a, "out", "object", object.clone()).await;
    let outboards = a.rhio.folder().join("outboards");
    a.rhio.config.blobs_dir = Some(outboards.display().to_string());
    c.rhio.set_env("RHIO_TEST_STALL_SECONDS", "3");
    tokio::join!(a.start(), c.start());
    wait_for_catalog(&c, "object").await;

    std::fs::remove_dir_all(outboards).unwrap();
    let is_rehash =
        |asked: &Asked| asked.method == "GET" && asked.path.ends_with("/object") && !asked.is_reading("object");
    let before = proxy.count(is_rehash);
    proxy.set(move |asked| match is_rehash(asked) {
        true => Fate::Delay(Duration::from_secs(5)),
        false => Fate::Pass,
    });
    read(&c, &a, "object", Some(100..200)).await.expect(&object[100..200]).await;
    assert!(proxy.count(is_rehash) > before);
}
