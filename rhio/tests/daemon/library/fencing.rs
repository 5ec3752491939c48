//! A bucket that is opened for one term of a leader.

use std::sync::Arc;

use common::ha::FAILOVER;
use common::s3_proxy::{Fate, S3Proxy};
use rhio_blobs::bucket::{Condition, Content, ObjectMetadata};
use rhio_blobs::outboard::OutboardStore;
use rhio_config::{Environment, Overrides, load_from};
use rhio_core::object::ObjectKey;
use rhio_nats::lease::Lease;
use rhio_router::{Buckets, IndexDir, Metrics, ObjectStore};
use testkit::Cluster;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn a_lost_lease_ends_retries_and_refuses_every_mutation() {
    let mut cluster = Cluster::with_s3("b").await;
    cluster.create_bucket("inbox").await;
    let proxy = S3Proxy::of(&mut cluster).await;
    let config = load_from(&Overrides::default(), &Environment::default(), cluster.rhio.folder()).unwrap().config;
    let outboards = OutboardStore::open(cluster.rhio.folder().join("outboards")).unwrap();
    let metrics = Arc::new(Metrics::new().unwrap());
    let indexes = IndexDir::new(outboards.dir(), cluster.rhio.public_key().parse().unwrap(), 0, None, &metrics);
    let store = ObjectStore::new(Buckets::open(config.s3.as_ref()).unwrap(), outboards, indexes, metrics);
    let lease = Lease::new(1, false, tokio::time::Instant::now() + FAILOVER);
    let bucket = store.for_term(lease.clone(), CancellationToken::new()).bucket_in("inbox", "").unwrap();
    let key = ObjectKey::new("key").unwrap();
    let metadata = ObjectMetadata::default();
    let any = Condition::None;
    let body = || Content::from_bytes("content".into());
    let etag = bucket.put(&key, body(), &metadata, &any).await.unwrap().what;
    let upload = bucket.begin(&key, &metadata).await.unwrap();
    let part = bucket.put_part(&upload, 1, 0, body()).await.unwrap().what;

    let before = proxy.requests().len();
    proxy.set(move |_| {
        lease.set_deadline(tokio::time::Instant::now());
        Fate::refusal(503, "SlowDown")
    });
    for error in [
        bucket.delete(&key).await.err(),
        bucket.delete_version(&key, &etag).await.err(),
        bucket.put(&key, body(), &metadata, &any).await.err(),
        bucket.copy((&key, &etag), &key, &metadata, &any).await.err(),
        bucket.begin(&key, &metadata).await.err(),
        bucket.put_part(&upload, 1, 0, body()).await.err(),
        bucket.complete(&upload, &[part], &any).await.err(),
        bucket.abort(&upload).await.err(),
        bucket.keeps_stale_metadata(&key).await.err(),
    ] {
        assert!(error.unwrap().to_string().contains("not the leader"));
    }
    assert_eq!(proxy.requests().len(), before + 1);
    proxy.heal();
    assert_eq!(bucket.head(&key).await.unwrap().unwrap().etag, etag);
}
