//! Sites whose NATS servers have leaf node links of their own.

use async_nats::Client;
use common::admin::api;
use common::{SOON, entries, expect_nats_outage, finish, publish, records, start, update_stream, wait_for_records};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, NatsServer, eventually, link};
use tokio::time::timeout;

use super::sites::{
    delete, describe, identical, identical_within, kept_streams, leaf_site, pair, send, standby, subscribe,
};
use crate::nats::leaves::until_linked;

/// Of the server at the near end of a link, in bytes.
const MAX_PAYLOAD: usize = 65_536;
/// Their list exceeds that.
const HOLES: u64 = 15_000;

/// A site whose streams are at a hub, while its node is connected to a leaf node.
async fn behind_link(name: &str) -> (Cluster, NatsServer) {
    let mut hub = Cluster::with(name, NatsOptions::new().domain("hub").leaf_listener(), |rhio| rhio).await;
    let options = NatsOptions::new().domain("leaf").max_payload(MAX_PAYLOAD).leaf_remote(&hub.nats.leaf_url());
    let leaf = NatsServer::start(options).await;
    until_linked(&hub.nats, &leaf).await;
    hub.rhio.rewrite_config(|config| {
        config.nats_endpoint = leaf.address();
        config.nats_lines.push_str("  domain: hub\n");
    });
    (hub, leaf)
}

/// Stream S has five messages, with many holes before the last.
async fn author_with_holes() -> (Cluster, NatsServer) {
    let (a, leaf) = behind_link("a").await;
    a.create_stream_with("S", &["s.*"], json!({"max_msgs_per_subject": 1})).await;
    let client = a.client().await;
    for subject in ["s.1", "s.2", "s.3", "s.4"] {
        send(&client, subject, 0..1).await;
    }
    send(&client, "s.replaced", 0..HOLES + 1).await;
    (a, leaf)
}

fn assert_link_stayed(leaf: &NatsServer) {
    let log = std::fs::read_to_string(leaf.log_path()).unwrap();
    assert!(!log.contains("maximum payload exceeded"), "{log}");
}

#[tokio::test]
async fn a_mirror_of_a_stream_with_many_holes_does_not_close_the_authors_link() {
    let ((mut a, leaf), mut b) = tokio::join!(author_with_holes(), standby(NatsOptions::new()));
    pair(&mut a, &mut b);
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;
    delete(&a.client().await, "S", 2).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 4);
    a.rhio.cli_ok(&["wait", "S", "--node", "b", "--timeout", "30s"]).await;
    assert_link_stayed(&leaf);
    finish(a, b).await;
}

#[tokio::test]
async fn a_wait_for_a_copy_of_that_stream_does_not_close_it_either() {
    let ((mut a, leaf), mut b) = tokio::join!(author_with_holes(), Cluster::new("b"));
    b.create_stream("S", &["s.*"]).await;
    link(&mut a, &mut b);
    a.publish("s.*", "S");
    b.subscribe("s.*", "S", &a);
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 5).await;
    a.rhio.cli_ok(&["wait", "S", "--node", &b.rhio.public_key(), "--timeout", "30s"]).await;
    assert_link_stayed(&leaf);
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_store_with_many_subjects_does_not_close_the_subscribers_link() {
    let (mut a, (mut b, leaf)) = tokio::join!(Cluster::new("a"), behind_link("b"));
    for site in [&a, &b] {
        site.create_stream_with("OBJ_O", &["$O.O.C.>", "$O.O.M.>"], json!({"allow_rollup_hdrs": true})).await;
    }
    let client = b.client().await;
    for number in 0..400 {
        send(&client, &format!("$O.O.C.{number:0>200}"), 0..1).await;
    }
    link(&mut a, &mut b);
    a.publish("$O.O.>", "OBJ_O");
    b.subscribe("$O.O.>", "OBJ_O", &a);
    publish(&a, "$O.O.C.new", &[], "chunk").await;
    start(&mut a, &mut b).await;
    // The search for orphaned chunks lists them all, before the first write.
    eventually!(SOON, "the new chunk", b.stream_len("OBJ_O").await == 401);
    assert_link_stayed(&leaf);
    finish(a, b).await;
}

/// It fits into a message, but not in base64.
fn large(fill: u8) -> Vec<u8> {
    vec![fill; MAX_PAYLOAD - 1024]
}

#[tokio::test]
async fn a_mirror_of_large_messages_does_not_close_the_authors_link() {
    let ((mut a, leaf), mut b) = tokio::join!(behind_link("a"), standby(NatsOptions::new()));
    a.create_stream("S", &["s"]).await;
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue", "allow_direct": true})).await;
    for subject in ["s", "q"] {
        for payload in [large(1), b"small".to_vec(), large(2)] {
            publish(&a, subject, &[("Kind", "scan")], payload).await;
        }
    }
    pair(&mut a, &mut b);
    start(&mut a, &mut b).await;
    tokio::join!(identical(&a, &b, "S"), identical(&a, &b, "Q"));

    // The author looks up the last message of a mirror that continues.
    b.rhio.restart().await;
    for (stream, subject) in [("S", "s"), ("Q", "q")] {
        publish(&a, subject, &[], large(3)).await;
        assert_eq!(identical(&a, &b, stream).await.len(), 4);
    }
    assert_link_stayed(&leaf);
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_that_may_have_a_large_job_waits_for_direct_get() {
    let ((mut a, leaf), mut b) = tokio::join!(behind_link("a"), standby(NatsOptions::new()));
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue", "allow_direct": false})).await;
    // The average is small.
    send(&a.client().await, "q", 0..20).await;
    publish(&a, "q", &[], large(1)).await;
    // This one is larger in all, but its limit rules out a large job.
    let bounded = json!({"retention": "workqueue", "allow_direct": false, "max_msg_size": MAX_PAYLOAD / 2});
    a.create_stream_with("BOUNDED", &["bounded"], bounded).await;
    for fill in 0..5 {
        publish(&a, "bounded", &[], vec![fill; MAX_PAYLOAD / 3]).await;
    }
    pair(&mut a, &mut b);
    for site in [&mut a, &mut b] {
        site.rhio.allow_events(["stream-failed", "source-unavailable"]);
    }
    start(&mut a, &mut b).await;
    eventually!(SOON, "the cause", {
        assert_link_stayed(&leaf);
        let statuses = [a.rhio.get("/api/v1/status").await.json(), b.rhio.get("/api/v1/status").await.json()];
        let statuses = json!(statuses).to_string();
        if statuses.contains("set allow_direct") { Ok(()) } else { Err(statuses) }
    });
    identical(&a, &b, "BOUNDED").await;
    update_stream(&a, "Q", json!({"allow_direct": true})).await;
    identical(&a, &b, "Q").await;
    assert_link_stayed(&leaf);
    finish(a, b).await;
}

#[tokio::test]
async fn check_names_a_queue_that_needs_direct_get() {
    let (mut a, _leaf) = behind_link("a").await;
    a.create_stream_with("Q", &["q"], json!({"retention": "workqueue", "allow_direct": false})).await;
    a.publish("q", "Q");
    entries::finding(&entries::findings(&a).await, "publish_stream", "warn", "without allow_direct");
    update_stream(&a, "Q", json!({"allow_direct": true})).await;
    assert!(!json!(entries::findings(&a).await).to_string().contains("allow_direct"));
}

#[tokio::test]
async fn replacing_a_large_value_does_not_close_the_subscribers_link() {
    let run = async |allow_direct: bool| {
        let (mut a, (mut b, leaf)) = tokio::join!(Cluster::new("a"), behind_link("b"));
        for site in [&a, &b] {
            let settings = json!({"max_msgs_per_subject": 1, "allow_rollup_hdrs": true, "allow_direct": allow_direct});
            site.create_stream_with("KV_K", &["$KV.K.>"], settings).await;
        }
        link(&mut a, &mut b);
        a.publish("$KV.K.>", "KV_K");
        b.subscribe("$KV.K.>", "KV_K", &a);
        b.publish("$KV.K.>", "KV_K");
        // In a bucket with several writers, the later value of a key wins.
        publish(&b, "$KV.K.replaced", &[], large(1)).await;
        publish(&a, "$KV.K.kept", &[], "older").await;
        publish(&b, "$KV.K.kept", &[], large(2)).await;
        publish(&a, "$KV.K.replaced", &[], "newer").await;
        start(&mut a, &mut b).await;
        eventually!(SOON, "the later values", {
            let values: Vec<_> = records(&b, "KV_K").await.into_iter().map(|record| record.payload).collect();
            let sizes: Vec<_> = values.iter().map(|value| value.len()).collect();
            if values == [large(2), b"newer".to_vec()] { Ok(()) } else { Err(format!("values of {sizes:?} bytes")) }
        });
        assert_link_stayed(&leaf);
        finish(a, b).await;
    };
    tokio::join!(run(true), run(false));
}

async fn hub() -> NatsServer {
    NatsServer::start(NatsOptions::new().leaf_listener()).await
}

async fn origin_of(site: &Cluster, stream: &str) -> Value {
    describe(&site.client().await, stream).await.unwrap()["config"]["mirror"]["external"].take()
}

#[tokio::test]
async fn two_standbys_at_one_hub_are_each_fed_by_their_own_node() {
    let hub = hub().await;
    let site = |name| leaf_site(name, NatsOptions::new().leaf_remote(&hub.leaf_url()));
    let (mut a, mut b, mut c) = tokio::join!(Cluster::new("a"), site("b"), site("c"));
    let publication = json!({"match": "*", "mirror": true, "consumers": ["*"], "allow": ["b", "c"]});
    entries::configure(&mut a, &[&b, &c], &json!({"publish": {"streams": [publication]}}));
    for standby in [&mut b, &mut c] {
        subscribe(standby, &a, true);
        until_linked(&hub, &standby.nats).await;
    }
    let source = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&source, "s", 0..5).await;
    tokio::join!(a.start(), b.start(), c.start());
    tokio::join!(identical(&a, &b, "S"), identical(&a, &c, "S"));
    let (of_b, of_c) = tokio::join!(origin_of(&b, "S"), origin_of(&c, "S"));
    assert!(of_b["api"] != of_c["api"] && of_b["deliver"] != of_c["deliver"], "{of_b} and {of_c}");

    c.rhio.cli_ok(&["pause", "all"]).await;
    send(&source, "s", 5..10).await;
    identical(&a, &b, "S").await;
    assert_eq!(c.stream_len("S").await, 5);
    c.rhio.cli_ok(&["resume", "all"]).await;
    identical(&a, &c, "S").await;
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// Creates the mirror S as 0.6 did, with subjects that name only the author.
async fn create_released_mirror(client: &Client, author: &Cluster) {
    let api_prefix = format!("$RHIO_MIRROR.{}", author.rhio.public_key());
    let deliver = format!("$JS.M.rhio.{}", &blake3::hash(b"S").to_hex()[..16]);
    let mirror = json!({"name": "S", "external": {"api": api_prefix, "deliver": deliver}});
    api(client, "STREAM.CREATE.S", json!({"name": "S", "mirror": mirror, "storage": "file"})).await;
}

#[tokio::test]
async fn a_mirror_of_0_6_keeps_filling_and_ignores_its_twin_in_another_domain() {
    let hub = hub().await;
    let leaf = |domain| NatsOptions::new().domain(domain).leaf_remote(&hub.leaf_url());
    let (mut a, mut b, other) = tokio::join!(Cluster::new("a"), standby(leaf("b")), NatsServer::start(leaf("c")));
    pair(&mut a, &mut b);
    expect_nats_outage(&mut b);
    b.rhio.allow_events(["leaf-unreachable", "no-progress"]);
    let source = a.client().await;
    let mirror = b.client().await;
    a.create_stream("S", &["s"]).await;
    send(&source, "s", 0..5).await;
    create_released_mirror(&mirror, &a).await;
    let origin = origin_of(&b, "S").await;
    start(&mut a, &mut b).await;
    // The server's first request had no response, and it would wait 30 s before the next.
    b.rhio.wait_for_event("leaf_connected", SOON).await;
    b.nats.restart().await;
    identical_within(2 * SOON, &source, &mirror, "S").await;

    tokio::join!(until_linked(&hub, &b.nats), until_linked(&hub, &other));
    let twin = other.client().await;
    let mut requests = mirror.subscribe("$RHIO_MIRROR.>").await.unwrap();
    eventually!(SOON, "the subscription to reach the other site", {
        twin.publish("$RHIO_MIRROR.ping", "".into()).await.unwrap();
        timeout(SOON / 300, requests.next()).await.is_ok()
    });
    create_released_mirror(&twin, &a).await;
    let request = async { while requests.next().await.unwrap().reply.is_none() {} };
    timeout(SOON, request).await.expect("the other site's request arrives");
    send(&source, "s", 5..10).await;
    identical(&a, &b, "S").await;
    assert_eq!(describe(&twin, "S").await.unwrap()["state"]["last_seq"], 0);
    assert_eq!(origin_of(&b, "S").await, origin);
    assert_eq!(kept_streams(&b).await, [""; 0]);
    finish(a, b).await;
}
