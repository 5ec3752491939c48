//! Current nodes and nodes on 0.6 in one network.

use common::buckets::{ALWAYS_MULTIPART, Kind, content, delete, put, wait_for_keys, wait_for_object, wait_until_gone};
use common::{SOON, by_key, finish, start, wait_for_commits};
use serde_json::Value;
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{self, Current, V0_6};
use crate::compat::versions::cluster;

/// Empty, below one chunk group, with a hash tree, and uploaded in parts.
const OBJECTS: [(&str, usize); 4] = [("empty", 0), ("small", 100), ("tree", 200_000), ("parts", ALWAYS_MULTIPART)];

async fn put_objects(author: &Cluster, seed: u64) {
    for (key, len) in OBJECTS {
        put(author, "out", key, content(seed, len)).await;
    }
}

async fn wait_for_objects(reader: &Cluster, seed: u64) {
    for (key, len) in OBJECTS {
        wait_for_object(reader, "inbox", key, &content(seed, len)).await;
    }
}

async fn publish_messages(author: &Cluster, subject: &str, count: u64) {
    let id = format!("{count}-{{n}}");
    author.publisher(&[subject]).await.sizes(0..=3_000).header("Nats-Msg-Id", &id).publish(count).await;
}

/// Asserts that the reader gets the given number of messages, each once, in order and unchanged.
async fn assert_replicated(author: &Cluster, filter: &str, reader: &Cluster, count: usize) {
    let report = author.check("S", filter, reader, "S").await.until_clean(SOON).await;
    report.assert_clean();
    assert_eq!(report.arrived, count);
}

async fn capabilities_of_peer(node: &Cluster) -> Vec<Value> {
    node.rhio.get("/api/v1/peers").await.json()[0]["capabilities"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn messages_and_objects_replicate_in_both_directions() {
    let (mut a, mut b) = tokio::join!(cluster("old", Kind::Versity, V0_6), cluster("new", Kind::Versity, Current));
    testkit::link(&mut a, &mut b);
    for (cluster, subject) in [(&mut a, "s.a"), (&mut b, "s.b")] {
        cluster.create_stream("S", &["s.>"]).await;
        tokio::join!(cluster.create_bucket("out"), cluster.create_bucket("inbox"));
        cluster.publish(subject, "S");
        cluster.publish_bucket("out");
    }
    a.subscribe("s.b", "S", &b);
    b.subscribe("s.a", "S", &a);
    a.subscribe_bucket_with("out", "inbox", &b, Some("follow"));
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    tokio::join!(publish_messages(&a, "s.a", 1_500), publish_messages(&b, "s.b", 1_500));
    tokio::join!(put_objects(&a, 1), put_objects(&b, 2));
    start(&mut a, &mut b).await;

    for (author, subject, seed, reader) in [(&a, "s.a", 1, &b), (&b, "s.b", 2, &a)] {
        assert_replicated(author, subject, reader, 1_500).await;
        wait_for_objects(reader, seed).await;
        assert!(reader.bucket("inbox").unwrap().is_multipart("parts").await);

        publish_messages(author, subject, 200).await;
        put(author, "out", "small", "overwritten").await;
        delete(author, "out", "tree").await;
        assert_replicated(author, subject, reader, 1_700).await;
        wait_for_object(reader, "inbox", "small", b"overwritten").await;
        wait_until_gone(reader, "inbox", "tree").await;

        // A delta transfer.
        let appended = content(seed, ALWAYS_MULTIPART + (1 << 20));
        put(author, "out", "parts", appended.clone()).await;
        wait_for_object(reader, "inbox", "parts", &appended).await;
    }
    let sent = capabilities_of_peer(&a).await;
    let unsent: Vec<_> = capabilities_of_peer(&b).await.into_iter().filter(|name| !sent.contains(name)).collect();
    assert!(unsent.is_empty(), "0.6 checks {unsent:?}");
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn narrowing_a_publication_deletes_nothing_at_an_old_subscriber() {
    let (mut a, mut b) = tokio::join!(cluster("new", Kind::Folder, Current), cluster("old", Kind::Folder, V0_6));
    testkit::link(&mut a, &mut b);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    let mut keys = vec!["other", "team/a.tmp", "team/b", "team/c", "team/d"];
    for key in &keys {
        put(&a, "out", key, *key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &keys).await;

    let filter = ["prefix: team/", "exclude: ['*.tmp']"].map(|option| (0, option.to_owned()));
    a.rhio.rewrite_config(|config| config.publish_bucket_options = filter.into());
    // Each round starts an epoch.
    for _ in 0..2 {
        a.rhio.terminate().await;
        a.nats.restart().await;
        delete(&a, "out", keys.pop().unwrap()).await;
        a.start().await;
        wait_for_keys(&b, "inbox", &keys).await;
        eventually!(SOON, "lag 0", b.rhio.get("/api/v1/subscriptions").await.json()[0]["lag"]["objects"] == 0);
        wait_for_keys(&b, "inbox", &keys).await;
    }
    finish(a, b).await;
}

/// The author and the reader run `ends`. Neither knows the other's address, so everything goes through the replica.
async fn through_a_replica(ends: Version, middle: Version) {
    let (mut author, mut replica, mut reader) = tokio::join!(
        cluster("author", Kind::Folder, ends),
        cluster("replica", Kind::Folder, middle),
        cluster("reader", Kind::Folder, ends)
    );
    testkit::link(&mut author, &mut replica);
    testkit::link(&mut replica, &mut reader);
    author.rhio.config.nodes.push(by_key(&reader));
    reader.rhio.config.nodes.push(by_key(&author));
    tokio::join!(author.create_stream("S", &["s.>"]), author.create_bucket("out"));
    author.publish("s.>", "S");
    author.publish_bucket("out");
    for cluster in [&mut replica, &mut reader] {
        tokio::join!(cluster.create_stream("S", &["s.>"]), cluster.create_bucket("inbox"));
        cluster.subscribe("s.>", "S", &author);
        cluster.subscribe_bucket_with("out", "inbox", &author, Some("follow"));
    }
    tokio::join!(publish_messages(&author, "s.x", 1_500), put_objects(&author, 1));
    start(&mut author, &mut replica).await;
    wait_for_objects(&replica, 1).await;
    wait_for_commits(&replica, 1_500 + OBJECTS.len() as u32).await;
    eventually!(SOON, "the replica to hold both grants", {
        let status = replica.rhio.get("/api/v1/subscriptions").await.json();
        status[0]["forwardable_until"].is_string() && status[1]["forwardable_until"].is_string()
    });

    author.rhio.terminate().await;
    reader.start().await;
    assert_replicated(&author, ">", &reader, 1_500).await;
    wait_for_objects(&reader, 1).await;

    author.start().await;
    publish_messages(&author, "s.x", 200).await;
    put(&author, "out", "small", "overwritten").await;
    delete(&author, "out", "tree").await;
    assert_replicated(&author, ">", &reader, 1_700).await;
    wait_for_object(&reader, "inbox", "small", b"overwritten").await;
    wait_until_gone(&reader, "inbox", "tree").await;
    let status = reader.rhio.get("/api/v1/subscriptions").await.json();
    assert_eq!(status[0]["provider"], replica.rhio.public_key(), "{status}");
    tokio::join!(author.rhio.finish(), replica.rhio.finish(), reader.rhio.finish());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_new_replica_serves_an_old_author_to_an_old_reader() {
    through_a_replica(V0_6, Current).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn an_old_replica_serves_a_new_author_to_a_new_reader() {
    through_a_replica(Current, V0_6).await;
}
