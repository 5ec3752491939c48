//! Discovery: clusters that know one address find the others, also after those move.

use common::{SOON, by_key, publish, texts, wait_for_records};
use testkit::{Cluster, Node, eventually};

fn knows(cluster: &mut Cluster, nodes: Vec<Node>, network: &str) {
    cluster.rhio.rewrite_config(|config| {
        config.nodes = nodes;
        config.extra = format!("network: {network}");
    });
}

/// How a node learnt where another one is.
async fn origin(cluster: &Cluster, of: &Cluster) -> Option<String> {
    let peers = cluster.rhio.get("/api/v1/peers").await.json();
    let peer = peers.as_array()?.iter().find(|peer| peer["public_key"] == of.rhio.public_key().as_str())?;
    peer["learnt_addresses"][0]["origin"].as_str().map(ToOwned::to_owned)
}

#[tokio::test]
async fn an_author_is_found_through_a_third_cluster_and_found_again_after_it_moved() {
    let (mut a, mut b, mut c) = tokio::join!(Cluster::new("a"), Cluster::new("b"), Cluster::new("c"));
    for cluster in [&a, &c] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    a.publish("s.>", "S");
    c.subscribe("s.>", "S", &a);
    let way_in = b.rhio.as_node();
    let (of_a, of_c) = (by_key(&a), by_key(&c));
    let discovery = "{ discovery: true }";
    knows(&mut a, vec![way_in.clone(), of_c.clone()], discovery);
    knows(&mut b, vec![of_a.clone(), of_c], discovery);
    knows(&mut c, vec![way_in, of_a], discovery);
    common::expect_departures(&mut c);
    b.rhio.allow_event("config_empty");
    publish(&a, "s.x", &[], "one").await;
    tokio::join!(a.start(), b.start(), c.start());
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["one"]);
    assert_eq!(origin(&c, &a).await.as_deref(), Some("told"));

    a.rhio.kill();
    a.rhio.rewrite_config(|config| config.bind_port = 0);
    a.start().await;
    publish(&a, "s.x", &[], "two").await;
    assert_eq!(texts(&wait_for_records(&c, "S", 2).await), ["one", "two"]);
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
async fn an_author_that_moves_finds_its_subscriber_by_its_stored_address() {
    let (mut a, mut c) = common::pair().await;
    a.publish("s.>", "S");
    c.subscribe("s.>", "S", &a);
    let (of_a, of_c) = (a.rhio.as_node(), by_key(&c));
    knows(&mut a, vec![of_c], "{ discovery: true }");
    knows(&mut c, vec![of_a], "{ discovery: true }");
    common::expect_departures(&mut c);
    publish(&a, "s.x", &[], "one").await;
    common::start(&mut a, &mut c).await;
    wait_for_records(&c, "S", 1).await;
    let kept = || async { common::stream(&a, "RHIO").await.get_last_raw_message_by_subject("$RHIO.*.address.*").await };
    eventually!(SOON, "it to be kept where the reader is", kept().await.is_ok());
    a.rhio.kill();
    a.rhio.rewrite_config(|config| config.bind_port = 0);
    a.start().await;
    publish(&a, "s.x", &[], "two").await;
    assert_eq!(texts(&wait_for_records(&c, "S", 2).await), ["one", "two"]);
    common::finish(a, c).await;
}

#[tokio::test]
async fn clusters_on_one_local_network_need_no_address() {
    let (mut a, mut c) = common::pair().await;
    a.publish("s.>", "S");
    c.subscribe("s.>", "S", &a);
    let (of_a, of_c) = (by_key(&a), by_key(&c));
    knows(&mut a, vec![of_c], "{ mdns: true }");
    knows(&mut c, vec![of_a], "{ mdns: true }");
    common::expect_departures(&mut c);
    publish(&a, "s.x", &[], "here").await;
    common::start(&mut a, &mut c).await;
    assert_eq!(texts(&wait_for_records(&c, "S", 1).await), ["here"]);
    assert_eq!(origin(&c, &a).await.as_deref(), Some("nearby"));
    common::finish(a, c).await;
}
