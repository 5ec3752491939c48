//! Receipts between this version and 0.6.

use common::buckets::{Kind, keys, put, wait_for_object, wait_until_gone};
use common::{SOON, entries, finish, publish, start, wait_for_records};
use serde_json::json;

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::{cluster, switch};

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn a_wait_ends_at_either_version() {
    let (mut new, mut old) = tokio::join!(cluster("new", Kind::Folder, Current), cluster("old", Kind::Folder, V0_6));
    testkit::link(&mut new, &mut old);
    for (cluster, subject) in [(&mut new, "s.new"), (&mut old, "s.old")] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.publish(subject, "S");
        publish(cluster, subject, &[], "first").await;
    }
    new.subscribe("s.old", "S", &old);
    old.subscribe("s.new", "S", &new);
    start(&mut new, &mut old).await;
    tokio::join!(wait_for_records(&new, "S", 2), wait_for_records(&old, "S", 2));
    for (author, subscriber) in [(&new, &old), (&old, &new)] {
        author.rhio.cli_ok(&["wait", "S", "--node", &subscriber.rhio.public_key(), "--timeout", "30s"]).await;
    }
    finish(new, old).await;
}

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
