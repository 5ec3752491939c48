//! An author at its limit of direct subscribers redirects further ones to replicas.

use std::ops::Range;

use common::buckets::{Kind, cluster, content, put, wait_for_object};
use common::{SOON, publish, texts, wait_for_commits, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, Node, eventually};

/// Bytes of an object that the author refuses to a redirected reader.
const LARGE: usize = 16 << 20;
/// The initial number of messages in [`star`].
const MESSAGES: u32 = 3_000;
/// Bytes of a small object.
const SMALL: usize = 100_000;

/// `a` publishes, and serves one reader itself; `b` and `c` subscribe. All know each other.
async fn crowd(of_a: &str) -> [Cluster; 3] {
    let (mut a, mut b, mut c) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c"));
    for cluster in [&a, &b, &c] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    testkit::link(&mut a, &mut b);
    testkit::link(&mut a, &mut c);
    testkit::link(&mut b, &mut c);
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "max_direct": 1}]"#);
    a.rhio.rewrite_config(|config| config.extra = of_a.into());
    for reader in [&mut b, &mut c] {
        reader.subscribe("s.>", "S", &a);
        common::expect_departures(reader);
    }
    [a, b, c]
}

/// The subscriber lists the author, which has the subscriber's key but no address. Neither knows other nodes.
fn introduce(author: &mut Cluster, reader: &mut Cluster) {
    let (of_author, of_reader) = (author.rhio.as_node(), Node { endpoints: Vec::new(), ..reader.rhio.as_node() });
    reader.rhio.rewrite_config(|config| config.nodes.push(of_author));
    author.rhio.rewrite_config(|config| config.nodes.push(of_reader));
}

/// `a` publishes messages of a kilobyte each, and serves one reader itself. The others subscribe, and list only `a`.
async fn star() -> [Cluster; 4] {
    let (mut a, b, c, d) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c"), Cluster::new("d"));
    a.create_stream("S", &["s.>"]).await;
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "max_direct": 1}]"#);
    // What is sent is counted.
    a.rhio.rewrite_config(|config| config.extra = "network: { compression: never }".into());
    let mut readers = [b, c, d];
    for reader in &mut readers {
        reader.create_stream("S", &["s.>"]).await;
        introduce(&mut a, reader);
        reader.subscribe("s.>", "S", &a);
        common::expect_departures(reader);
    }
    a.publisher(&["s.x"]).await.size(1_000).publish(MESSAGES.into()).await;
    let [b, c, d] = readers;
    [a, b, c, d]
}

/// Waits until the first subscriber has everything and the author has its advertisement.
async fn start_first(a: &mut Cluster, b: &mut Cluster) {
    common::start(a, b).await;
    wait_for_commits(b, MESSAGES).await;
    eventually!(SOON, "the author to hear what its reader holds", held(b, a).await == Some(MESSAGES.into()));
}

/// Bytes that a node has sent.
async fn sent(by: &Cluster) -> u64 {
    let peers = by.rhio.get("/api/v1/peers").await.json();
    peers.as_array().expect("a list").iter().filter_map(|peer| peer["sent_bytes"].as_u64()).sum()
}

/// Whether a node has a connection with another one.
async fn is_connected(one: &Cluster, other: &Cluster) -> bool {
    let peers = one.rhio.get("/api/v1/peers").await.json();
    let mut peers = peers.as_array().expect("a list").iter();
    peers.any(|peer| peer["public_key"] == other.rhio.public_key().as_str() && peer["connected"] == true)
}

/// The subscription's status, which names its provider.
async fn subscription(cluster: &Cluster) -> Value {
    cluster.rhio.get("/api/v1/subscriptions").await.json()[0].clone()
}

/// The number of messages that one node advertises, as seen by another.
async fn held(by: &Cluster, heard_by: &Cluster) -> Option<u64> {
    let peers = heard_by.rhio.get("/api/v1/peers").await.json();
    let peer = peers.as_array()?.iter().find(|peer| peer["public_key"] == by.rhio.public_key().as_str())?;
    assert!(peer["holds"][0].is_null() || peer["holds"][0]["name"] == "s.>", "{peer}");
    peer["holds"][0]["messages"].as_u64()
}

#[tokio::test]
async fn a_redirected_subscriber_uses_a_replica_and_falls_back() {
    let [mut a, mut b, mut c] = crowd("").await;
    a.publisher(&["s.x"]).await.publish(500).await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 500).await;
    eventually!(SOON, "the author to hear what its reader holds", held(&b, &a).await == Some(500));
    c.start().await;
    assert_eq!(a.check("S", ">", &c, "S").await.until_clean(SOON).await.arrived, 500);
    assert_eq!(subscription(&c).await["provider"], b.rhio.public_key().as_str());

    // New messages take the same path, and the lag is known.
    publish(&a, "s.x", &[], "new").await;
    wait_for_records(&c, "S", 501).await;
    eventually!(SOON, "the lag to be known", subscription(&c).await["lag"]["messages"] == 0);
    assert_eq!(subscription(&c).await["provider"], b.rhio.public_key().as_str());

    b.rhio.kill();
    publish(&a, "s.x", &[], "newer").await;
    wait_for_records(&c, "S", 502).await;
    assert_eq!(subscription(&c).await["provider"], a.rhio.public_key().as_str());
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// Replicates 50 messages under `s.x` to `b`, and waits until the author has its advertisement.
async fn feed_replica(a: &mut Cluster, b: &mut Cluster) {
    a.publisher(&["s.x"]).await.publish(50).await;
    common::start(a, b).await;
    wait_for_commits(b, 50).await;
    eventually!(SOON, "the author to hear how far its reader is", {
        let peers = a.rhio.get("/api/v1/peers").await.json();
        peers.as_array().expect("a list").iter().any(|peer| peer["holds"][0]["messages"] == 50)
    });
}

/// Replicates them from `b` to `c`, which has a short timeout for replicas.
async fn feed_through_replica(a: &mut Cluster, b: &mut Cluster, c: &mut Cluster) {
    feed_replica(a, b).await;
    c.rhio.set_env("RHIO_TEST_BEHIND_SECONDS", "3");
    c.start().await;
    wait_for_records(c, "S", 50).await;
    assert_eq!(subscription(c).await["provider"], b.rhio.public_key().as_str());
}

#[tokio::test]
async fn a_redirected_subscriber_gets_a_publication_that_its_replica_lacks() {
    let [mut a, mut b, mut c] = crowd("").await;
    let publishing =
        |more: &str| format!("publish:\n  nats_subjects: [{{subject: s.x, stream: S, max_direct: 1}}{more}]");
    a.rhio.remove_env("RHIO_PUBLISH__NATS_SUBJECTS");
    a.rhio.rewrite_config(|config| config.extra = publishing(""));
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.x".into());
    feed_through_replica(&mut a, &mut b, &mut c).await;
    a.rhio.rewrite_config(|config| config.extra = publishing(", {subject: s.y, stream: S}"));
    a.rhio.reload();
    publish(&a, "s.y", &[], "new").await;
    assert_eq!(texts(&wait_for_records(&c, "S", 51).await)[50], "new");
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_redirected_subscriber_leaves_a_slow_replica() {
    let [mut a, mut b, mut c] = crowd("network: { compression: never }").await;
    let nodes =
        json!([{"public_key": b.rhio.public_key(), "max_rate": "1Mbit/s"}, {"public_key": c.rhio.public_key()}]);
    a.rhio.set_env("RHIO_NODES", &nodes.to_string());
    feed_through_replica(&mut a, &mut b, &mut c).await;
    // The replica needs four minutes for this.
    a.publisher(&["s.x"]).await.size(30_000).publish(1_000).await;
    assert_eq!(a.check("S", ">", &c, "S").await.until_clean(SOON).await.arrived, 1_050);
    assert!(b.stream_len("S").await < 1_050);
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_redirected_subscriber_skips_nothing_that_the_author_has() {
    let [mut a, mut b, mut c] = crowd("").await;
    feed_replica(&mut a, &mut b).await;
    common::stream(&b, "S").await.delete_message(5).await.expect("it is deleted");
    let entry = json!([{"subject": "s.>", "stream": "S", "public_key": a.rhio.public_key(), "missing": "skip"}]);
    c.rhio.set_env("RHIO_SUBSCRIBE__NATS_SUBJECTS", &entry.to_string());
    c.start().await;
    assert_eq!(a.check("S", ">", &c, "S").await.until_clean(SOON).await.arrived, 50);
    c.rhio.wait_for_event("replica_selected", SOON).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn no_redirect_to_a_replica_with_a_narrower_filter() {
    let [mut a, mut b, mut c] = crowd("").await;
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.x".into());
    a.publisher(&["s.x", "s.y"]).await.publish(500).await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 500).await;
    eventually!(SOON, "the author to hear how far its reader is", held(&b, &a).await == Some(500));
    c.start().await;
    assert_eq!(a.check("S", ">", &c, "S").await.until_clean(SOON).await.arrived, 500);
    assert!(!c.rhio.has_event("replica_selected"), "the author serves it at once");
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn subscribers_of_a_stalled_replica_do_not_deadlock() {
    let [mut a, mut b, mut c] = crowd("").await;
    let mut d = Cluster::new("d").await;
    d.create_stream("S", &["s.>"]).await;
    [&mut a, &mut b, &mut c].into_iter().for_each(|other| testkit::link(other, &mut d));
    d.subscribe("s.>", "S", &a);
    [&mut b, &mut c, &mut d].into_iter().for_each(common::expect_nats_outage);
    a.publisher(&["s.x"]).await.publish(500).await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 500).await;
    eventually!(SOON, "the author to hear what its reader holds", held(&b, &a).await == Some(500));
    tokio::join!(c.start(), d.start());
    for reader in [&c, &d] {
        wait_for_records(reader, "S", 500).await;
    }
    // Its rhio keeps running and advertising.
    b.nats.kill();
    publish(&a, "s.x", &[], "new").await;
    for reader in [&c, &d] {
        wait_for_records(reader, "S", 501).await;
    }
    b.nats.restart().await;
    wait_for_records(&b, "S", 501).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

#[tokio::test]
async fn simultaneous_subscribers_soon_serve_each_other() {
    let [mut a, mut b, mut c] = crowd("").await;
    a.publisher(&["s.x"]).await.publish(500).await;
    tokio::join!(a.start(), b.start(), c.start());
    let providers =
        || async { [subscription(&b).await["provider"].clone(), subscription(&c).await["provider"].clone()] };
    eventually!(SOON, "one of them to be fed by the other", {
        let fed = providers().await;
        fed == [a.rhio.public_key(), b.rhio.public_key()] || fed == [c.rhio.public_key(), a.rhio.public_key()]
    });
    publish(&a, "s.x", &[], "new").await;
    for reader in [&b, &c] {
        assert_eq!(a.check("S", ">", reader, "S").await.until_clean(SOON).await.arrived, 501);
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn without_gossip_an_author_serves_everybody_itself() {
    let [mut a, mut b, mut c] = crowd("network: { gossip: false }").await;
    publish(&a, "s.x", &[], "one").await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    c.start().await;
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["one"]);
    assert_eq!(subscription(&c).await["provider"], a.rhio.public_key().as_str());
    assert_eq!(held(&b, &a).await, None);
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn readers_that_list_only_their_author_get_everything_from_each_other() {
    let [mut a, mut b, mut c, mut d] = star().await;
    start_first(&mut a, &mut b).await;
    tokio::join!(c.start(), d.start());
    for reader in [&c, &d] {
        assert_eq!(a.check("S", ">", reader, "S").await.until_clean(SOON).await.arrived, MESSAGES as usize);
        eventually!(SOON, "it to be shown who feeds it", {
            let fed = subscription(reader).await;
            let is_fed = fed["provider"] == b.rhio.public_key().as_str() && fed["state"] == "active";
            if is_fed { Ok(()) } else { Err(fed.to_string()) }
        });
    }
    let (sent, copy) = (sent(&a).await, u64::from(MESSAGES) * 1_000);
    assert!(sent < copy * 3 / 2, "{sent} bytes left the author, and all messages have {copy}");

    // The replica that serves the others dies mid-stream.
    let running = a.publisher(&["s.y"]).await.run(200);
    for reader in [&c, &d] {
        eventually!(SOON, "what is new to arrive", reader.stream_len("S").await > u64::from(MESSAGES) + 100);
    }
    b.rhio.kill();
    let before = [c.stream_len("S").await, d.stream_len("S").await];
    for (reader, before) in [&c, &d].into_iter().zip(before) {
        eventually!(2 * SOON, "the others to go on", reader.stream_len("S").await > before + 100);
    }
    running.stop().await;
    for reader in [&c, &d] {
        a.check("S", ">", reader, "S").await.until_clean(2 * SOON).await.assert_clean();
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish(), d.rhio.finish());
}

#[tokio::test]
async fn a_revoked_subscriber_gets_nothing_more_from_replicas() {
    let [mut a, mut b, mut c, d] = star().await;
    for cluster in [&mut a, &mut b, &mut c] {
        cluster.rhio.allow_events([
            LogEvent::code("peer_unknown"),
            LogEvent::code("subject_subscription_denied"),
            LogEvent::code("bucket_subscription_denied"),
            LogEvent::code("peer_rejected_this_node"),
            LogEvent::code("peer-refuses-us"),
            LogEvent::containing("access denied"),
        ]);
    }
    start_first(&mut a, &mut b).await;
    c.start().await;
    wait_for_records(&c, "S", MESSAGES as usize).await;
    assert!(is_connected(&b, &c).await, "it is fed there");

    let key = c.rhio.public_key();
    a.rhio.rewrite_config(|config| config.nodes.retain(|node| node.public_key != key));
    a.rhio.reload();
    eventually!(SOON, "its replica to turn it away", !is_connected(&b, &c).await);
    publish(&a, "s.x", &[], "new").await;
    wait_for_records(&b, "S", MESSAGES as usize + 1).await;
    eventually!(SOON, "it to say why", subscription(&c).await["code"] == "peer-refuses-us");
    assert!(!is_connected(&b, &c).await && !is_connected(&a, &c).await);
    assert_eq!(c.stream_len("S").await, u64::from(MESSAGES));
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
    drop(d);
}

#[tokio::test]
async fn a_large_object_leaves_its_author_once_for_two_readers() {
    large_object(|a, b, c| {
        testkit::link(a, b);
        testkit::link(a, c);
        testkit::link(b, c);
    })
    .await;
}

#[tokio::test]
async fn a_large_object_leaves_its_author_once_for_two_readers_that_list_nobody_else() {
    large_object(|a, b, c| {
        introduce(a, b);
        introduce(a, c);
    })
    .await;
}

#[tokio::test]
async fn small_objects_are_sent_once_and_fall_back_to_the_author() {
    let [mut a, mut b, mut c] = bucket_crowd(|a, b, c| {
        introduce(a, b);
        introduce(a, c);
    })
    .await;
    common::start(&mut a, &mut b).await;
    small_objects(&a, &b, 0..1).await;
    c.start().await;
    eventually!(SOON, "the second reader to be referred to the first", is_connected(&c, &b).await);
    // Meanwhile it receives the replica's advertisement.
    small_objects(&a, &c, 1..2).await;

    let before = sent(&a).await;
    small_objects(&a, &c, 2..42).await;
    let (sent, copy) = (sent(&a).await - before, 40 * SMALL as u64);
    assert!(sent < copy * 3 / 2, "{sent} bytes left the author, and all objects have {copy}");

    b.rhio.kill();
    small_objects(&a, &c, 42..52).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// Puts objects into the author's bucket, and waits until a reader has them.
async fn small_objects(author: &Cluster, reader: &Cluster, numbers: Range<u64>) {
    for number in numbers.clone() {
        put(author, "out", &format!("k{number}"), content(number, SMALL)).await;
    }
    for number in numbers {
        wait_for_object(reader, "inbox", &format!("k{number}"), &content(number, SMALL)).await;
    }
}

/// `a` publishes a bucket for `b` and `c`, and serves one reader itself.
async fn bucket_crowd(link: impl FnOnce(&mut Cluster, &mut Cluster, &mut Cluster)) -> [Cluster; 3] {
    let kind = Kind::Folder;
    let (mut a, mut b, mut c) = tokio::join!(cluster("a", kind), cluster("b", kind), cluster("c", kind));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    link(&mut a, &mut b, &mut c);
    a.rhio.set_env("RHIO_PUBLISH__S3_BUCKETS", r#"[{"bucket": "out", "max_direct": 1}]"#);
    for reader in [&mut b, &mut c] {
        reader.subscribe_bucket("out", "inbox", &a);
        common::expect_departures(reader);
    }
    [a, b, c]
}

/// Both readers get a large object.
async fn large_object(link: impl FnOnce(&mut Cluster, &mut Cluster, &mut Cluster)) {
    let [mut a, mut b, mut c] = bucket_crowd(link).await;
    common::start(&mut a, &mut b).await;
    c.start().await;
    for reader in [&b, &c] {
        eventually!(SOON, "the reader to know what it may hand on", {
            subscription(reader).await["forwardable_until"].is_string()
        });
    }
    let large = content(1, 24 << 20);
    put(&a, "out", "large", large.clone()).await;
    tokio::join!(wait_for_object(&b, "inbox", "large", &large), wait_for_object(&c, "inbox", "large", &large));
    let sent = sent(&a).await;
    assert!(sent < 36 << 20, "{sent} bytes left the author");
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// Starts the author, then the first reader, and the second one once the first has the catalog.
async fn start_in_order(a: &mut Cluster, b: &mut Cluster, c: &mut Cluster) {
    common::start(a, b).await;
    small_objects(a, b, 0..1).await;
    c.start().await;
    small_objects(a, c, 0..1).await;
}

/// Publishes a large object, and checks that the reader gets it without running into the author's timeout.
async fn large_object_without_timeout(author: &Cluster, reader: &Cluster, number: u64) {
    let (key, large) = (format!("large{number}"), content(number, LARGE));
    put(author, "out", &key, large.clone()).await;
    wait_for_object(reader, "inbox", &key, &large).await;
    assert!(!author.rhio.has_event("redirect_timed_out"));
}

#[tokio::test]
async fn no_reader_is_redirected_to_one_that_does_not_forward() {
    let [mut a, mut b, mut c] = bucket_crowd(|a, b, c| {
        testkit::link(a, b);
        testkit::link(a, c);
        testkit::link(b, c);
    })
    .await;
    for cluster in [&a, &b, &c] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "max_direct": 1}]"#);
    b.subscribe("s.>", "S", &a);
    c.subscribe("s.>", "S", &a);
    publish(&a, "s.x", &[], "one").await;
    // The first reader advertises both logs, and the author still remembers that after it stops forwarding.
    common::start(&mut a, &mut b).await;
    small_objects(&a, &b, 0..1).await;
    eventually!(SOON, "both advertisements", {
        let peers = a.rhio.get("/api/v1/peers").await.json();
        peers.as_array().expect("a list").iter().any(|peer| peer["holds"][1].is_object())
    });
    b.rhio.terminate().await;
    b.rhio.rewrite_config(|config| config.extra = "forwarding: { enabled: false }".into());
    b.start().await;
    publish(&a, "s.x", &[], "two").await;
    tokio::join!(small_objects(&a, &b, 1..2), wait_for_records(&b, "S", 2));

    c.start().await;
    wait_for_records(&c, "S", 2).await;
    small_objects(&a, &c, 2..5).await;
    large_object_without_timeout(&a, &c, 1).await;
    assert!(!a.rhio.has_event("subscriber_redirected") && !a.rhio.has_event("object_redirected"));
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_reader_that_cannot_reach_its_replica_falls_back_to_the_author() {
    // An open author does not introduce replicas that are not open themselves.
    let [mut a, mut b, mut c] = bucket_crowd(|a, b, c| {
        a.rhio.rewrite_config(|config| config.access = Some("open".into()));
        for reader in [b, c] {
            let author = a.rhio.as_node();
            reader.rhio.rewrite_config(|config| config.nodes.push(author));
        }
    })
    .await;
    start_in_order(&mut a, &mut b, &mut c).await;
    a.rhio.wait_for_event("subscriber_fell_back", SOON).await;
    large_object_without_timeout(&a, &c, 1).await;
    assert!(!a.rhio.has_event("object_redirected") && !is_connected(&c, &b).await);
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn a_large_object_comes_from_the_author_when_the_replica_has_lost_it_or_is_killed() {
    let [mut a, mut b, mut c] = bucket_crowd(|a, b, c| {
        introduce(a, b);
        introduce(a, c);
    })
    .await;
    common::start(&mut a, &mut b).await;
    large_object_without_timeout(&a, &b, 1).await;
    std::fs::remove_file(b.folder().join("inbox/large1")).expect("it can be deleted");
    c.start().await;
    wait_for_object(&c, "inbox", "large1", &content(1, LARGE)).await;
    a.rhio.wait_for_event("subscriber_fell_back", SOON).await;
    assert!(!a.rhio.has_event("redirect_timed_out"));

    // A restart makes the author forget the fallback. The second reader is down meanwhile, to keep the order.
    c.rhio.kill();
    a.rhio.terminate().await;
    a.start().await;
    small_objects(&a, &b, 0..1).await;
    c.start().await;
    a.rhio.wait_for_event("subscriber_redirected", SOON).await;
    b.rhio.kill();
    large_object_without_timeout(&a, &c, 2).await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}
