//! `move` does not count the receipts of a node on 0.6.

use common::buckets::{Kind, keys, put, wait_for_object, wait_until_gone};
use common::{SOON, entries, finish, start};
use serde_json::json;

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::{cluster, switch};

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn an_original_stays_until_its_hub_keeps_reused_names() {
    let (mut edge, mut hub) = tokio::join!(cluster("edge", Kind::Folder, Current), cluster("hub", Kind::Folder, V0_6));
    tokio::join!(edge.create_bucket("out"), hub.create_bucket("inbox"));
    let publication = json!({"bucket": "out", "move": {"nodes": ["hub"]}});
    let subscription = json!({"node": "edge", "remote_bucket": "out", "local_bucket": "inbox"});
    entries::configure(&mut edge, &[&hub], &json!({"publish": {"s3_buckets": [publication]}}));
    entries::configure(&mut hub, &[&edge], &json!({"subscribe": {"s3_buckets": [subscription]}}));
    edge.rhio.allow_event("move-blocked");
    put(&edge, "out", "0001.JPG", "picture").await;
    start(&mut edge, &mut hub).await;
    wait_for_object(&hub, "inbox", "0001.JPG", b"picture").await;
    edge.rhio.wait_for_text("upgrade it to 0.7", SOON).await;
    assert_eq!(keys(&edge, "out").await, ["0001.JPG"]);

    switch(&mut hub, Current).await;
    wait_until_gone(&edge, "out", "0001.JPG").await;
    finish(edge, hub).await;
}
