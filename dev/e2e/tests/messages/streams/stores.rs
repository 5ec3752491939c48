//! KV buckets and NATS object stores, through the real clients.

use async_nats::jetstream::{self, kv, object_store};
use common::{SOON, start};
use testkit::{Cluster, eventually};
use tokio::io::AsyncReadExt;

/// Creates bucket `K` with a history of 5.
pub async fn bucket(cluster: &Cluster) -> kv::Store {
    let config = kv::Config { bucket: "K".into(), history: 5, ..Default::default() };
    jetstream::new(cluster.client().await).create_key_value(config).await.unwrap()
}

/// Replicates an object of store `O` from `a` to `b`, and another after `event`. Asserts that no chunk arrived twice.
pub async fn objects_survive(a: &mut Cluster, b: &mut Cluster, event: impl AsyncFnOnce(&mut Cluster, &mut Cluster)) {
    let store = async |cluster: &Cluster| {
        let config = object_store::Config { bucket: "O".into(), ..Default::default() };
        jetstream::new(cluster.client().await).create_object_store(config).await.unwrap()
    };
    let (source, copy, content) = (store(a).await, store(b).await, vec![7; 400_000]);
    start(a, b).await;
    source.put("first", &mut content.as_slice()).await.unwrap();
    eventually!(SOON, "the first object", copy.info("first").await.is_ok());
    event(a, b).await;
    source.put("second", &mut content.as_slice()).await.unwrap();
    eventually!(SOON, "the second object", copy.info("second").await.is_ok());
    assert_eq!(b.stream_len("OBJ_O").await, a.stream_len("OBJ_O").await);
    let mut read = Vec::new();
    copy.get("first").await.unwrap().read_to_end(&mut read).await.unwrap();
    assert_eq!(read, content);
}
