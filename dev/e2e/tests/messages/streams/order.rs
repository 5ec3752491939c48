//! KV buckets and object stores as destinations whose order the server enforces.

use common::{finish, records, start, texts, update_stream};
use serde_json::json;
use testkit::Cluster;

use crate::streams::removal::{buckets, put, stores, wait_for_value, wait_until_equal};

#[derive(Clone, Copy)]
enum Mode {
    Batched,
    Exclusive,
}

impl Mode {
    async fn configure(self, cluster: &mut Cluster, stream: &str) {
        match self {
            Self::Batched => update_stream(cluster, stream, json!({"allow_batched": true})).await,
            Self::Exclusive => cluster.rhio.config.subscribe[0].exclusive = true,
        }
    }
}

async fn kv_bucket(mode: Mode) {
    let (mut a, mut b, source, copy) = buckets().await;
    mode.configure(&mut b, "KV_K").await;
    for value in ["1", "2", "3"] {
        for key in ["deleted", "purged", "kept"] {
            source.put(key, value.into()).await.unwrap();
        }
    }
    start(&mut a, &mut b).await;
    wait_for_value(&copy, "kept", "3").await;
    source.delete("deleted").await.unwrap();
    source.purge("purged").await.unwrap();
    for value in ["4", "5", "6"] {
        source.put("kept", value.into()).await.unwrap();
    }
    wait_for_value(&copy, "kept", "6").await;
    for key in ["deleted", "purged"] {
        assert_eq!(copy.get(key).await.unwrap(), None, "{key}");
    }
    assert_eq!(texts(&records(&b, "KV_K").await), texts(&records(&a, "KV_K").await));
    finish(a, b).await;
}

async fn object_store(mode: Mode) {
    /// Four chunks.
    const LEN: usize = 400_000;
    let (mut a, mut b, source, copy) = stores().await;
    mode.configure(&mut b, "OBJ_O").await;
    put(&source, "deleted", 1, LEN).await;
    put(&source, "replaced", 2, LEN).await;
    start(&mut a, &mut b).await;
    wait_until_equal(&a, &b, &copy, &[("deleted", 1, LEN), ("replaced", 2, LEN)]).await;
    source.delete("deleted").await.unwrap();
    put(&source, "replaced", 3, LEN).await;
    wait_until_equal(&a, &b, &copy, &[("replaced", 3, LEN)]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn exclusive_kv_bucket_stays_equal() {
    kv_bucket(Mode::Exclusive).await;
}

#[tokio::test]
async fn exclusive_object_store_stays_equal() {
    object_store(Mode::Exclusive).await;
}

mod batched {
    use super::*;

    #[tokio::test]
    async fn kv_bucket_stays_equal() {
        kv_bucket(Mode::Batched).await;
    }

    #[tokio::test]
    async fn object_store_stays_equal() {
        object_store(Mode::Batched).await;
    }
}
