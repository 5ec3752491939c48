//! Streamed uploads into real buckets, and the outboards that their replicas keep.

use std::io;
use std::path::Path;

use bytes::Bytes;
use common::buckets::{Kind, content, get, keys, pair_of, wait_for_object};
use common::{SOON, finish, start};
use futures_util::{StreamExt, stream};
use testkit::{Cluster, eventually};

const TOKEN: &str = "a-token-for-uploads";

/// Sends content without a `Content-Length`. With `breaks`, the connection ends before the body does.
async fn upload(node: &Cluster, key: &str, content: &[u8], breaks: bool) -> Option<u16> {
    rhio_tls::install_provider();
    let pieces: Vec<io::Result<Bytes>> = content.chunks(100_001).map(|piece| Ok(piece.to_vec().into())).collect();
    let body = stream::iter(pieces).chain(stream::iter(breaks.then(|| Err(io::Error::other("broken")))));
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let request = client.put(format!("{}/api/v1/objects/out/{key}", node.rhio.http_url())).bearer_auth(TOKEN);
    request.body(reqwest::Body::wrap_stream(body)).send().await.ok().map(|response| response.status().as_u16())
}

fn outboards(node: &Cluster) -> usize {
    let shards = std::fs::read_dir(Path::new(node.rhio.config.blobs_dir.as_ref().unwrap())).unwrap();
    let shards = shards.map(Result::unwrap).filter(|shard| shard.file_name().len() == 2);
    shards.flat_map(|shard| std::fs::read_dir(shard.path()).unwrap()).count()
}

#[tokio::test]
async fn an_unsized_upload_is_atomic_and_its_replica_keeps_the_outboard() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    a.rhio.rewrite_config(|config| config.extra = format!("api: {{ token: {TOKEN} }}\n"));
    start(&mut a, &mut b).await;
    // Empty, exactly one part, and a multipart upload.
    let large = content(1, (9 << 20) + 1);
    for (key, size) in [("empty", 0), ("part", 9 << 20), ("large", large.len())] {
        assert!(matches!(upload(&a, key, &large[..size], false).await, Some(200 | 201)), "{key}");
        assert!(get(&a, "out", key).await.unwrap() == large[..size], "{key}");
        wait_for_object(&b, "inbox", key, &large[..size]).await;
    }
    eventually!(SOON, "the replica's outboards", outboards(&b) == 2);

    assert_eq!(upload(&a, "d/.rhio-probe-x", b"", false).await, Some(400));
    assert_eq!(upload(&a, "large", &content(2, 24 << 20), true).await, None);
    // The key is released after the multipart upload is aborted.
    eventually!(
        SOON,
        "the upload to end",
        a.rhio.get("/api/v1/transfers").await.json().to_string().find("large").is_none()
    );
    assert!(a.s3().bucket("out").uploads().await.is_empty());
    assert!(get(&a, "out", "large").await.unwrap() == large);
    assert_eq!(keys(&a, "out").await, ["empty", "large", "part"]);
    finish(a, b).await;
}
