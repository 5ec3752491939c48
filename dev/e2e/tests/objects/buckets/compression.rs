//! Object content is compressed according to the sender's `network.compression`, and decoded within bounds.

use common::SOON;
use common::bad_author::{LOCAL, REMOTE, Scene};
use common::blob_peer::{self, Author, Blob, CatalogLog, Manner, Then};
use common::buckets::{Kind, bucket_pair, content, keys, put, wait_for_object};
use common::peer::Peer;
use rhio_blobs::chunks::{MAX_LEN, header};
use rhio_core::log::catalog::CatalogEntry;
use testkit::sensors::{Format, readings};
use testkit::{Cluster, eventually};

const MIB: usize = 1 << 20;

fn set_compression(cluster: &mut Cluster, setting: &str) {
    cluster.rhio.rewrite_config(|config| config.extra = format!("network: {{ compression: {setting} }}"));
}

/// Bytes received from the only peer, and bytes saved by compression.
async fn traffic(cluster: &Cluster) -> [u64; 2] {
    let peer = &cluster.rhio.get("/api/v1/peers").await.json()[0];
    [&peer["received_bytes"], &peer["saved_bytes"]["compression"]].map(|bytes| bytes.as_u64().expect("a number"))
}

/// Replicates an object. Returns the bytes received and saved, as shares of its size.
async fn replicate(from: &Cluster, to: &Cluster, key: &str, data: &[u8]) -> [f64; 2] {
    let before = traffic(to).await;
    put(from, "out", key, data).await;
    wait_for_object(to, "inbox", key, data).await;
    let after = traffic(to).await;
    let shares = [0, 1].map(|index| (after[index] - before[index]) as f64 / data.len() as f64);
    println!("{key}: {shares:.3?}");
    shares
}

#[tokio::test]
async fn the_senders_setting_decides_and_only_compressible_content_shrinks() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    tokio::join!(b.create_bucket("out"), a.create_bucket("inbox"));
    b.publish_bucket("out");
    a.subscribe_bucket("out", "inbox", &b);
    common::expect_departures(&mut a);
    set_compression(&mut a, "always");
    set_compression(&mut b, "never");
    common::start(&mut a, &mut b).await;

    let csv = readings(Format::Csv, 1, 18 * MIB);
    let [received, saved] = replicate(&a, &b, "csv", &csv).await;
    assert!(received <= 0.35 && (0.65..1.0).contains(&saved), "{received}, {saved}");
    let [_, saved] = replicate(&a, &b, "random", &content(1, MIB)).await;
    assert!(saved < 0.001, "{saved}");
    let mixed = [&content(2, 2 * MIB), &csv[..2 * MIB]].concat();
    let [_, saved] = replicate(&a, &b, "mixed", &mixed).await;
    assert!((0.25..0.5).contains(&saved), "{saved}");
    let [_, saved] = replicate(&a, &b, "small", &csv[..5000]).await;
    assert!(saved > 0.5, "{saved}");
    let [received, saved] = replicate(&b, &a, "never", &csv[..MIB]).await;
    assert!(received > 1.0 && saved == 0.0, "{received}, {saved}");

    let (peer, [_, saved]) = (a.rhio.public_key(), traffic(&b).await);
    let line = format!("rhio_peer_saved_bytes_total{{method=\"compression\",peer=\"{}\"}} {saved}", &peer[..10]);
    let metrics = b.rhio.get("/metrics").await.body;
    assert!(metrics.contains(&line), "{line} in {metrics}");
    let status = String::from_utf8(b.rhio.cli(&["status", "--verbose"]).await.stdout).unwrap();
    assert!(status.contains("MiB (compression)"), "{status}");
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_plain_request_gets_the_plain_response() {
    let mut a = Cluster::with_folder("a").await;
    a.create_bucket("out").await;
    a.publish_bucket("out");
    set_compression(&mut a, "always");
    let reader = Peer::beside(&a).await;
    let mut node = reader.as_node();
    node.endpoints.clear();
    a.rhio.rewrite_config(|config| config.nodes.push(node));
    let blob = Blob::new(readings(Format::Json, 1, 10_000)).await;
    put(&a, "out", "json", blob.data.clone()).await;
    a.start().await;
    let connection = reader.dial(&a).await;
    let response = eventually!(SOON, "the object to be served", {
        let (_send, mut recv) = blob_peer::ask(&connection, &blob_peer::request(blob.hash, &[0])).await;
        blob_peer::all(&mut recv).await.map_err(|error| error.to_string())
    });
    assert!(response == [&10_000_u64.to_le_bytes()[..], &blob.data].concat());
    a.rhio.finish().await;
}

/// A zstd frame of zeros, in blocks of these lengths.
fn zeros(blocks: &[usize]) -> Vec<u8> {
    let mut frame = b"\x28\xb5\x2f\xfd\x00\x38".to_vec();
    for (index, len) in blocks.iter().enumerate() {
        frame.extend((((*len as u32) << 3) | 2 | u32::from(index + 1 == blocks.len())).to_le_bytes());
    }
    frame
}

/// Sends the response's size as it is, and then this chunk in place of the content.
fn replaced(len: usize, frame: Vec<u8>) -> Manner {
    Box::new(move |_, response| {
        *response = [&header(8, 0), &response[..8], &header(len, frame.len()), &frame].concat();
        Then::End
    })
}

#[tokio::test]
async fn bombs_and_corrupt_chunks_are_rejected() {
    const LEN: usize = 10_000;
    let Scene { a, b, mut bad } = Scene::new().await;
    let connection = bad.accept().await;

    let cases = [
        ("fine", vec![0; LEN], replaced(LEN, zeros(&[LEN]))),
        ("declared-bomb", content(1, LEN), replaced(1 << 30, zeros(&[MAX_LEN; 8192]))),
        ("undeclared-bomb", content(2, LEN), replaced(MAX_LEN, zeros(&[MAX_LEN; 8192]))),
        ("corrupt", content(3, LEN), replaced(LEN, b"not a zstd frame".to_vec())),
        ("other-content", content(4, LEN), replaced(LEN, zeros(&[LEN]))),
    ];
    let rejected: Vec<_> = cases[1..].iter().map(|(key, ..)| *key).collect();
    let (mut log, mut entries, mut blobs) = (CatalogLog::of(&bad.key, REMOTE), Vec::new(), Vec::new());
    for (key, data, manner) in cases {
        let blob = Blob::new(data).await;
        entries.push(blob.put(key));
        blobs.push((blob, manner));
    }
    entries.push(CatalogEntry::Complete);
    log.add(entries);
    let served = tokio::spawn(Author::with_own_chunks(log.answers(), blobs).serve(connection));
    wait_for_object(&b, LOCAL, "fine", &[0; LEN]).await;
    for key in rejected {
        eventually!(SOON, format!("{key} to be rejected"), {
            b.rhio.logs().iter().any(|line| line.raw.contains(key) && line.raw.contains("hash mismatch"))
        });
    }
    assert_eq!(keys(&b, LOCAL).await, ["fine"]);
    served.abort();
    Scene { a, b, bad }.finish().await;
}
