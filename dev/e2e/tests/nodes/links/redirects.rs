//! An author redirects subscribers to each other, but there is no path between them.

use common::{publish, wait_for_commits, wait_for_records};
use testkit::wan::{Line, Nat, Wan};
use testkit::{Cluster, Node, eventually};

use super::SOON;

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_subscriber_falls_back_to_the_author_when_a_replica_is_unreachable() {
    let wan = Wan::new(3);
    for site in [1, 2] {
        wan.site(site).set_nat(Some(Nat::Symmetric));
    }
    let at = |name, site| Cluster::at(name, wan.site(site));
    let (mut a, mut b, mut c) = tokio::join!(at("a", 0), at("b", 1), at("c", 2));
    a.create_stream("S", &["s.>"]).await;
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", r#"[{"subject": "s.>", "stream": "S", "max_direct": 1}]"#);
    for reader in [&mut b, &mut c] {
        reader.create_stream("S", &["s.>"]).await;
        let (of_author, of_reader) = (a.rhio.as_node(), Node { endpoints: Vec::new(), ..reader.rhio.as_node() });
        reader.rhio.rewrite_config(|config| config.nodes.push(of_author));
        a.rhio.rewrite_config(|config| config.nodes.push(of_reader));
        reader.subscribe("s.>", "S", &a);
        common::expect_departures(reader);
    }
    wan.set_all(Line::new(10, 100_000_000));
    publish(&a, "s.x", &[], "one").await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 1).await;
    eventually!(SOON, "the author to hear what its reader holds", {
        let peers = a.rhio.get("/api/v1/peers").await.json();
        peers.as_array().is_some_and(|peers| peers.iter().any(|peer| peer["holds"][0]["messages"] == 1))
    });
    c.start().await;
    wait_for_records(&c, "S", 1).await;
    let fed = c.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
    assert_eq!(fed["provider"], a.rhio.public_key().as_str(), "{fed}");
    let peers = c.rhio.get("/api/v1/peers").await.json();
    let is_tried = |peer: &serde_json::Value| peer["public_key"] == b.rhio.public_key().as_str();
    assert!(!peers.as_array().is_some_and(|peers| peers.iter().any(is_tried)), "there is no connection: {peers}");
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}
