//! A new version of an object is assembled from the destination's copy and the blocks that differ.

use std::sync::atomic::{AtomicUsize, Ordering};

use common::buckets::{Heard, Kind, content, pair_of, put, wait_for_object};
use common::peer::Peer;
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, counted, finish, start};
use rhio_blobs::blocks::{BLOCK, BlockHashes};
use rhio_core::id::BlobHash;
use rhio_core::wire::CloseCode;
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use rhio_net::protocol::delta::{self, HashRequest};
use rhio_net::stream::{self, StreamError};
use testkit::{Cluster, LogEvent, Node, PublishBucket, eventually};

const MIB: usize = 1 << 20;

/// Bytes received from the only peer, and bytes taken from local copies.
async fn traffic(cluster: &Cluster) -> [u64; 2] {
    let peer = &cluster.rhio.get("/api/v1/peers").await.json()[0];
    [&peer["received_bytes"], &peer["saved_bytes"]["delta"]].map(|bytes| bytes.as_u64().unwrap_or(0))
}

/// Replicates a version of `k`. Returns the bytes received and reused, as shares of its size.
async fn replicate(a: &Cluster, b: &Cluster, data: &[u8]) -> [f64; 2] {
    let (before, arrivals) = (traffic(b).await, Heard::at(b).await);
    put(a, "out", "k", data).await;
    arrivals.wait_for("k").await;
    wait_for_object(b, "inbox", "k", data).await;
    let after = traffic(b).await;
    let shares = [0, 1].map(|index| (after[index] - before[index]) as f64 / data.len() as f64);
    println!("received and reused of {} bytes: {shares:.4?}", data.len());
    shares
}

fn change(data: &mut [u8], offset: usize) {
    data[offset..offset + 4096].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
}

async fn changes_and_appends(destination: Kind, size: usize) -> (Cluster, Cluster, Vec<u8>) {
    let (mut a, mut b) = pair_of(Kind::Folder, destination, None).await;
    start(&mut a, &mut b).await;
    let mut data = content(1, size + 12_345);
    replicate(&a, &b, &data).await;

    change(&mut data, size / 3);
    let fetched = counted(&b, "rhio_transfer_bytes_total").await;
    let [received, reused] = replicate(&a, &b, &data).await;
    assert!(received <= 0.02 && reused > 0.98, "{received}, {reused}");
    assert_eq!(counted(&b, "rhio_transfer_bytes_total").await - fetched, BLOCK as f64);

    data.extend(content(2, size / 64));
    let [received, _] = replicate(&a, &b, &data).await;
    assert!(received <= 0.04, "{received}");
    (a, b, data)
}

#[tokio::test]
async fn only_changed_blocks_are_transferred() {
    let (a, mut b, mut data) = changes_and_appends(Kind::Folder, 64 * MIB).await;

    data.truncate(9 * MIB + 777);
    assert_eq!(replicate(&a, &b, &data).await[1], 1.0);

    // More separate changes than one segment has requests.
    (0..48).for_each(|index| change(&mut data, index * (160 << 10)));
    let [received, reused] = replicate(&a, &b, &data).await;
    assert!(received < 0.6 && reused > 0.5, "{received}, {reused}");

    data[..3 * MIB].copy_from_slice(&content(3, 3 * MIB));
    let [_, reused] = replicate(&a, &b, &data).await;
    assert!(reused > 0.66, "{reused}");

    b.rhio.rewrite_config(|config| config.subscribe_bucket_options.push((0, "delta: false".into())));
    b.rhio.restart().await;
    change(&mut data, 0);
    assert_eq!(replicate(&a, &b, &data).await[1], 0.0);
    finish(a, b).await;
}

/// MinIO locks a key during some writes, and the copy is read during the upload.
#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn only_changed_blocks_are_sent_to_minio() {
    for size in [12 * MIB, 20 * MIB, 64 * MIB] {
        let (a, b, _) = changes_and_appends(Kind::Minio, size).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_damaged_unreadable_or_unrelated_copy_only_causes_more_fetching() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    let mut data = content(1, 17 * MIB);
    replicate(&a, &b, &data).await;

    // The last byte of every segment is wrong.
    proxy.set(
        |asked| if asked.is_reading("k") && !is_sample(asked.header("range")) { Fate::Damaged } else { Fate::Pass },
    );
    change(&mut data, MIB);
    let [received, reused] = replicate(&a, &b, &data).await;
    assert!(received < 0.05 && reused <= 1.0 - 4.0 * BLOCK as f64 / data.len() as f64, "{received}, {reused}");

    // Denied or archived from the start, and gone after the samples.
    for (status, code, allowed) in [(403, "AccessDenied", 0), (403, "InvalidObjectState", 0), (404, "NoSuchKey", 3)] {
        let reads = AtomicUsize::new(0);
        proxy.set(move |asked| match asked.is_reading("k") && reads.fetch_add(1, Ordering::Relaxed) >= allowed {
            true => Fate::refusal(status, code),
            false => Fate::Pass,
        });
        change(&mut data, MIB);
        assert_eq!(replicate(&a, &b, &data).await[1], 0.0, "{code}");
    }

    proxy.heal();
    let earlier = proxy.requests().len();
    let [received, _] = replicate(&a, &b, &content(2, 17 * MIB)).await;
    let reads: Vec<_> = proxy.requests().into_iter().skip(earlier).filter(|asked| asked.is_reading("k")).collect();
    assert!(received < 1.1 && (1..=9).contains(&reads.len()), "{received}, {reads:?}");
    assert!(reads.iter().all(|asked| is_sample(asked.header("range"))), "{reads:?}");
    finish(a, b).await;
}

/// Whether a `Range` header asks for one block.
fn is_sample(range: Option<&str>) -> bool {
    let (first, last) = range.unwrap().strip_prefix("bytes=").unwrap().split_once('-').unwrap();
    last.parse::<u64>().unwrap() - first.parse::<u64>().unwrap() < BLOCK
}

#[tokio::test]
async fn a_killed_subscriber_resumes_the_delta_transfer() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    start(&mut a, &mut b).await;
    let mut data = content(1, 40 * MIB);
    replicate(&a, &b, &data).await;
    b.rhio.terminate().await;

    (0..5).for_each(|part| change(&mut data, part * 8 * MIB));
    put(&a, "out", "k", data.clone()).await;
    b.rhio.set_env("RHIO_FAILPOINTS", "part-noted:2");
    b.rhio.spawn().expect("the subscriber starts");
    b.rhio.wait_exit(SOON).await.expect("it is killed");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    b.rhio.wait_for_event("upload_resumed", SOON).await;
    wait_for_object(&b, "inbox", "k", &data).await;
    assert_eq!(traffic(&b).await[1], 3 * (8 * MIB as u64 - BLOCK));
    assert_eq!(counted(&b, "rhio_transfer_bytes_total").await, 3.0 * BLOCK as f64);
    finish(a, b).await;
}

#[tokio::test]
async fn only_a_reader_gets_hashes() {
    let mut a = Cluster::with_folder("a").await;
    let (reader, other) = (Peer::beside(&a).await, Peer::beside(&a).await);
    a.create_bucket("out").await;
    a.rhio.allow_event(LogEvent::code("peer_protocol_violation"));
    a.rhio.rewrite_config(|config| {
        config.nodes.extend([&reader, &other].map(|peer| Node { endpoints: Vec::new(), ..peer.as_node() }));
        config.publish_buckets.push(PublishBucket { bucket: "out".into(), allow: Some(vec![reader.public_key()]) });
    });
    let data = content(1, 3 * BLOCK as usize);
    let hash = BlobHash::from_bytes(*blake3::hash(&data).as_bytes());
    put(&a, "out", "k", data.clone()).await;
    a.start().await;
    let (reader, other) = (reader.dial(&a).await, other.dial(&a).await);
    let request = async |connection: &Connection, blocks| {
        let (mut writer, mut response) = stream::open(connection).await.unwrap();
        let request = HashRequest { hash, blocks, priority: Priority::History };
        writer.send_extension(delta::REQUEST, &request.encode()).await.unwrap();
        tokio::time::timeout(SOON, response.next_extension(delta::RESPONSE, delta::MAX_RESPONSE_LEN)).await.unwrap()
    };

    let proof = eventually!(SOON, "the hashes", request(&reader, 1..2).await.map_err(|error| error.to_string()));
    let hashes = BlockHashes::verify(hash, data.len() as u64, 1..2, &proof.unwrap()).unwrap();
    assert!(hashes.matches(1, &data[BLOCK as usize..2 * BLOCK as usize]));
    let refused = request(&other, 1..2).await;
    assert!(matches!(refused, Err(StreamError::Closed(CloseCode::Refused))), "{refused:?}");
    let past_the_end = request(&reader, 1..4).await;
    assert!(matches!(past_the_end, Err(StreamError::Closed(CloseCode::Protocol))), "{past_the_end:?}");
    assert!(request(&reader, 0..delta::MAX_BLOCKS + 1).await.is_err());
    assert_eq!(common::peer::closed_with(&reader).await, CloseCode::Protocol);
    a.rhio.finish().await;
}
