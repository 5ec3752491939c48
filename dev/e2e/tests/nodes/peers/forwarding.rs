//! Replicas forward an author's messages: three clusters, one of which knows only the replica's address.

use std::time::Duration;

use common::{SOON, by_key, publish, texts, wait_for_commits, wait_for_records, waits_with};
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually};

/// `a` publishes; `b` and `c` subscribe. `a` and `c` know each other's keys but connect only through `b`.
pub async fn chain() -> [Cluster; 3] {
    let (mut a, mut b, mut c) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c"));
    for cluster in [&a, &b, &c] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    testkit::link(&mut a, &mut b);
    testkit::link(&mut b, &mut c);
    let (of_a, of_c) = (by_key(&a), by_key(&c));
    a.rhio.rewrite_config(|config| config.nodes.push(of_c));
    c.rhio.rewrite_config(|config| config.nodes.push(of_a));
    a.publish("s.>", "S");
    for reader in [&mut b, &mut c] {
        reader.subscribe("s.>", "S", &a);
        common::expect_departures(reader);
    }
    [a, b, c]
}

/// Like `chain`, with a path between every pair.
pub async fn triangle() -> [Cluster; 3] {
    let [mut a, b, mut c] = chain().await;
    let (of_a, of_c) = (a.rhio.as_node(), c.rhio.as_node());
    a.rhio.rewrite_config(|config| config.nodes.retain(|node| node.public_key != of_c.public_key));
    a.rhio.rewrite_config(|config| config.nodes.push(of_c));
    c.rhio.rewrite_config(|config| config.nodes.retain(|node| node.public_key != of_a.public_key));
    c.rhio.rewrite_config(|config| config.nodes.push(of_a));
    [a, b, c]
}

pub async fn finish([a, b, c]: [Cluster; 3]) {
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

/// The subscription's current provider.
async fn provider(cluster: &Cluster) -> Option<String> {
    let status = cluster.rhio.get("/api/v1/subscriptions").await.json();
    status[0]["provider"].as_str().map(ToOwned::to_owned)
}

/// Waits until this subscriber has a forwarding grant.
pub async fn wait_for_grant(reader: &Cluster) {
    eventually!(SOON, "a grant", {
        let status = reader.rhio.get("/api/v1/subscriptions").await.json();
        status[0]["forwardable_until"].is_string()
    });
}

#[tokio::test]
async fn a_replica_serves_messages_while_the_author_is_down() {
    let [mut a, mut b, mut c] = chain().await;
    a.publisher(&["s.x", "s.y.z"]).await.sizes(0..=3_000).header("K", "v").publish(1_500).await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 1_500).await;
    a.rhio.kill();
    // The replica's log and grant survive a restart.
    b.rhio.kill();
    b.start().await;
    c.start().await;
    let report = a.check("S", ">", &c, "S").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 1_500);
    assert_eq!(provider(&c).await, Some(b.rhio.public_key()));

    // The author is back but still unreachable, so new messages also come through the replica.
    a.start().await;
    a.publisher(&["s.x"]).await.publish(200).await;
    assert_eq!(a.check("S", ">", &c, "S").await.until_clean(SOON).await.arrived, 1_700);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_subscriber_switches_to_a_replica_and_back_mid_stream() {
    let [mut a, mut b, mut c] = triangle().await;
    a.publisher(&["s.x", "s.y"]).await.sizes(0..=2_000).publish(20_000).await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 20_000).await;
    c.start().await;
    let check = a.check("S", ">", &c, "S").await;
    eventually!(SOON, "the first ones", c.stream_len("S").await > 100);
    a.rhio.kill();
    assert_eq!(check.until_clean(SOON).await.arrived, 20_000);
    eventually!(SOON, "the replica to be asked", provider(&c).await == Some(b.rhio.public_key()));
    a.start().await;
    let running = a.publisher(&["s.x"]).await.run(300);
    eventually!(SOON, "the author to be asked again", provider(&c).await == Some(a.rhio.public_key()));
    running.stop().await;
    check.until_clean(SOON).await.assert_clean();
    finish([a, b, c]).await;
}

#[tokio::test]
async fn replica_and_subscriber_resume_after_a_kill() {
    let [mut a, mut b, mut c] = chain().await;
    a.publisher(&["s.x"]).await.sizes(0..=4_000).publish(15_000).await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 15_000).await;
    a.rhio.kill();
    c.start().await;
    let check = a.check("S", ">", &c, "S").await;
    for (step, arrived) in [300, 3_000, 6_000].into_iter().enumerate() {
        eventually!(SOON, format!("{arrived} messages"), c.stream_len("S").await >= arrived);
        let killed = if step % 2 == 0 { &mut b } else { &mut c };
        killed.rhio.kill();
        killed.start().await;
    }
    assert_eq!(check.until_clean(SOON).await.arrived, 15_000);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn messages_that_a_replica_dropped_come_from_the_author() {
    let [mut a, mut b, mut c] = triangle().await;
    for text in ["one", "two", "three"] {
        publish(&a, "s.x", &[], text).await;
    }
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 3).await;
    a.rhio.kill();
    common::stream(&b, "S").await.delete_message(2).await.unwrap();
    c.rhio.allow_event("held-by-nobody");
    c.start().await;
    waits_with(&c, "held-by-nobody", "start the author").await;
    assert!(common::records(&c, "S").await.len() <= 1, "a replica cannot cause a skip");
    a.start().await;
    assert_eq!(texts(&wait_for_records(&c, "S", 3).await), ["one", "two", "three"]);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn unavailable_messages_can_be_skipped_once_the_author_is_gone() {
    let [mut a, mut b, mut c] = triangle().await;
    for text in ["one", "two", "three"] {
        publish(&a, "s.x", &[], text).await;
    }
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 3).await;
    a.rhio.kill();
    common::stream(&b, "S").await.delete_message(2).await.unwrap();
    let entry = json!([{"subject": "s.>", "stream": "S", "public_key": a.rhio.public_key(), "missing": "skip"}]);
    c.rhio.set_env("RHIO_SUBSCRIBE__NATS_SUBJECTS", &entry.to_string());
    c.start().await;
    assert_eq!(texts(&wait_for_records(&c, "S", 2).await), ["one", "three"]);
    let lost = || async { common::counted(&c, "rhio_subscription_lost_messages_total").await };
    eventually!(SOON, "the loss to be counted", lost().await == 1.0);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_full_replica_serves_a_narrower_filter() {
    let [mut a, mut b, mut c] = chain().await;
    c.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.wanted.*".into());
    a.publisher(&["s.wanted.x", "s.other"]).await.publish(400).await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 400).await;
    a.rhio.kill();
    c.start().await;
    let report = a.check("S", "s.wanted.*", &c, "S").await.until_clean(SOON).await;
    assert_eq!((report.arrived, c.stream_len("S").await), (200, 200));
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_partial_replica_serves_filters_that_it_covers() {
    let [mut a, mut b, mut c] = chain().await;
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.wanted.>".into());
    c.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.wanted.*".into());
    a.publisher(&["s.wanted.x", "s.other", "s.wanted.y.z"]).await.publish(600).await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 600).await;
    // Cover both paths: messages that the author read back, and ones that it has just signed.
    a.publisher(&["s.other", "s.wanted.x"]).await.publish(200).await;
    wait_for_commits(&b, 800).await;
    a.rhio.kill();
    c.start().await;
    let report = a.check("S", "s.wanted.*", &c, "S").await.until_clean(SOON).await;
    assert_eq!((report.arrived, c.stream_len("S").await), (300, 300));
    finish([a, b, c]).await;
}

#[tokio::test]
async fn several_partial_replicas_serve_one_subscription() {
    let [mut a, mut b, mut c] = chain().await;
    let mut d = Cluster::new("d").await;
    d.create_stream("S", &["s.>"]).await;
    testkit::link(&mut a, &mut d);
    testkit::link(&mut c, &mut d);
    d.subscribe("s.two.>", "S", &a);
    common::expect_departures(&mut d);
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.one".into());
    a.publisher(&["s.one", "s.two.x", "s.one", "s.two.y"]).await.sizes(0..=3_000).publish(3_000).await;
    common::start(&mut a, &mut b).await;
    d.start().await;
    for replica in [&b, &d] {
        wait_for_grant(replica).await;
        wait_for_commits(replica, 3_000).await;
    }
    a.rhio.kill();
    c.start().await;
    let report = a.check("S", ">", &c, "S").await.until_clean(SOON).await;
    assert_eq!((report.arrived, c.stream_len("S").await), (3_000, 3_000));
    d.rhio.finish().await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_removed_publication_is_no_longer_forwarded() {
    let [mut a, mut b, mut c] = chain().await;
    publish(&a, "s.x", &[], "once for all").await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 1).await;
    // Over a restart, as when a chart's values change.
    a.rhio.kill();
    a.rhio.rewrite_config(|config| {
        config.publish[0].subject = "s.public.>".into();
        config.extra = "forwarding: { valid_for: 0 }".into();
    });
    a.start().await;
    eventually!(SOON, "the replica to lose its grant", {
        let status = b.rhio.get("/api/v1/subscriptions").await.json();
        status[0]["forwardable_until"].is_null()
    });
    a.rhio.kill();
    a.rhio.rewrite_config(|config| config.extra.clear());
    a.start().await;
    wait_for_grant(&b).await;
    publish(&a, "s.public.x", &[], "for all").await;
    wait_for_records(&b, "S", 2).await;
    a.rhio.kill();
    c.start().await;
    assert_eq!(
        texts(&wait_for_records(&c, "S", 1).await),
        ["for all"],
        "the old log hides nothing, and nobody gets it"
    );
    assert_eq!(c.stream_len("S").await, 1);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn an_unauthorised_node_gets_nothing_from_a_replica() {
    let [mut a, mut b, mut c] = chain().await;
    let key = b.rhio.public_key();
    a.rhio.rewrite_config(|config| config.publish[0].allow = Some(vec![key]));
    publish(&a, "s.x", &[], "not for c").await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 1).await;
    a.rhio.kill();
    c.start().await;
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    assert_eq!(c.stream_len("S").await, 0);

    // The author changes the allow list, and the replica receives the new grant.
    let keys = vec![b.rhio.public_key(), c.rhio.public_key()];
    a.rhio.rewrite_config(|config| config.publish[0].allow = Some(keys));
    a.start().await;
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["not for c"]);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_refused_replica_serves_nothing_until_it_is_readmitted() {
    let [mut a, mut b, mut c] = chain().await;
    for cluster in [&mut a, &mut b, &mut c] {
        cluster.rhio.allow_events([
            LogEvent::code("peer_unknown"),
            LogEvent::code("subject_subscription_denied"),
            LogEvent::code("peer_rejected_this_node"),
            LogEvent::containing("access denied"),
        ]);
        common::expect_restarts(cluster);
        cluster.rhio.allow_events(["not-published-for-us", "peer-refuses-us"]);
    }
    publish(&a, "s.x", &[], "before").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&c, "S", 1).await;
    let mut nodes = Vec::new();
    a.rhio.rewrite_config(|config| nodes = std::mem::take(&mut config.nodes));
    a.rhio.reload();
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    a.rhio.rewrite_config(|config| config.nodes = nodes);
    a.rhio.reload();
    publish(&a, "s.x", &[], "after").await;
    wait_for_records(&c, "S", 2).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_revoked_replica_stops_serving_other_revoked_nodes() {
    let [mut a, mut b, mut c] = chain().await;
    a.rhio.allow_event("subject_subscription_denied");
    for reader in [&mut b, &mut c] {
        reader.rhio.allow_text("access denied");
        reader.rhio.allow_text("request rejected by the peer");
    }
    publish(&a, "s.x", &[], "before").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&c, "S", 1).await;
    let serves = || async {
        let status = b.rhio.get("/api/v1/subscriptions").await.json();
        status[0]["readers"].as_array().is_some_and(|readers| !readers.is_empty())
    };
    eventually!(SOON, "the replica to serve the other one", serves().await);
    let somebody = testkit::Rhio::builder("somebody else").build().public_key();
    a.rhio.rewrite_config(|config| config.publish[0].allow = Some(vec![somebody]));
    a.rhio.reload();
    eventually!(SOON, "the replica to end that", !serves().await);
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn revocation_reaches_replicas_while_the_authors_nats_is_down() {
    let [mut a, mut b, mut c] = chain().await;
    [&mut a, &mut b, &mut c].into_iter().for_each(common::expect_nats_outage);
    c.rhio.allow_text("access denied");
    publish(&a, "s.x", &[], "before").await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&c, "S", 1).await;
    eventually!(SOON, "the replica to feed it", provider(&c).await == Some(b.rhio.public_key()));
    a.nats.kill();
    let is_written = || async { a.rhio.get("/api/v1/publications").await.json()[0]["position"].is_object() };
    eventually!(SOON, "the publication to wait", !is_written().await);
    let key = b.rhio.public_key();
    a.rhio.rewrite_config(|config| config.publish[0].allow = Some(vec![key]));
    a.rhio.reload();
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;

    // A subscriber may hold what NATS has lost but cannot be queried, so the log must not be continued.
    a.nats.restart().await;
    a.rhio.wait_for_event("log_restarted_unconfirmed", SOON).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_replica_forwards_until_its_grant_expires() {
    let [mut a, mut b, mut c] = chain().await;
    a.rhio.rewrite_config(|config| config.extra = "forwarding: { valid_for: 4s }".into());
    publish(&a, "s.x", &[], "in time").await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    c.start().await;
    wait_for_records(&c, "S", 1).await;
    c.rhio.kill();
    publish(&a, "s.x", &[], "too late").await;
    wait_for_commits(&b, 2).await;
    a.rhio.kill();
    // Let the grant expire.
    tokio::time::sleep(Duration::from_secs(5)).await;
    c.start().await;
    waits_with(&c, "peer-no-address", "add 'endpoints'").await;
    assert_eq!(texts(&common::records(&c, "S").await), ["in time"]);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_replica_keeps_forwarding_while_its_grant_is_renewed() {
    let [mut a, mut b, mut c] = chain().await;
    a.rhio.rewrite_config(|config| config.extra = "forwarding: { valid_for: 6s }".into());
    publish(&a, "s.x", &[], "before").await;
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    c.start().await;
    wait_for_records(&c, "S", 1).await;
    let held = b.rhio.get("/api/v1/subscriptions").await.json();
    let until = held[0]["forwardable_until"].as_str().expect("a time");
    // The timestamps have a fixed width, so they compare as text.
    eventually!(SOON, "that grant to expire", {
        let status = b.rhio.get("/api/v1/status").await.json();
        status["time"].as_str().expect("a time") > until
    });
    publish(&a, "s.x", &[], "after").await;
    assert_eq!(texts(&wait_for_records(&c, "S", 2).await), ["before", "after"]);
    assert_eq!(provider(&c).await, Some(b.rhio.public_key()));
    finish([a, b, c]).await;
}

#[tokio::test]
async fn forwarding_can_be_forbidden_or_turned_off() {
    for (forbidden, turned_off) in [("forwarding: { valid_for: 0 }", ""), ("", "forwarding: { enabled: false }")] {
        let [mut a, mut b, mut c] = chain().await;
        a.rhio.rewrite_config(|config| config.extra = forbidden.into());
        b.rhio.rewrite_config(|config| config.extra = turned_off.into());
        publish(&a, "s.x", &[], "here").await;
        common::start(&mut a, &mut b).await;
        wait_for_commits(&b, 1).await;
        c.start().await;
        waits_with(&c, "peer-no-address", "add 'endpoints'").await;
        assert_eq!(c.stream_len("S").await, 0);
        finish([a, b, c]).await;
    }
}
