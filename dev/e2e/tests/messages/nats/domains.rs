//! Streams in the JetStream domain of a hub, while rhio and its connections are at a leaf node.

use common::{SOON, expect_nats_outage, finish, start, wait_for_records};
use testkit::{Cluster, NatsOptions, NatsServer, eventually, link};

/// Messages in each part of the test.
const SOME: u64 = 300;

/// A hub with a stream S, and a rhio at its leaf node.
async fn hub_and_leaf(name: &str) -> (Cluster, NatsServer) {
    let mut hub = Cluster::with(name, NatsOptions::new().domain("hub").leaf_listener(), |rhio| rhio).await;
    let leaf = NatsServer::start(NatsOptions::new().domain("leaf").leaf_remote(&hub.nats.leaf_url())).await;
    hub.create_stream("S", &["s.>"]).await;
    hub.rhio.rewrite_config(|config| {
        config.nats_endpoint = leaf.address();
        config.nats_lines.push_str("  domain: hub\n");
    });
    expect_nats_outage(&mut hub);
    (hub, leaf)
}

/// The server that the author has recorded as storing the end of its log.
async fn recorded_server(cluster: &Cluster) -> String {
    let context = async_nats::jetstream::new(cluster.client().await);
    let state = context.get_stream("RHIO").await.expect("the state stream");
    let subject = format!("$RHIO.{}.server.*", cluster.rhio.public_key());
    let note = state.get_last_raw_message_by_subject(&subject).await.expect("a note");
    String::from_utf8_lossy(&note.payload).split(' ').next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn streams_behind_a_leaf_node_survive_hub_restarts() {
    let ((mut a, _leaf_a), (mut b, leaf_b)) = tokio::join!(hub_and_leaf("a"), hub_and_leaf("b"));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    publisher.publish(SOME).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", SOME as usize).await;
    let context = async_nats::jetstream::new(leaf_b.client().await);
    assert!(context.get_stream("S").await.is_err(), "nothing is kept at the leaf node");

    // Once during writes, then during reads.
    for round in 2..=3 {
        let publishing = publisher.publish(SOME);
        if round == 2 {
            let restarting = async { b.nats.restart().await };
            tokio::join!(publishing, restarting);
        } else {
            publishing.await;
            a.nats.restart().await;
        }
        let all = (round * SOME) as usize;
        eventually!(SOON, format!("{all} messages"), b.stream_len("S").await as usize >= all);
    }
    let report = a.check("S", "s.>", &b, "S").await.until_clean(SOON).await;
    report.assert_clean();
    assert_eq!(report.arrived as u64, 3 * SOME);
    // The leaf node kept running, but it is the hub that may have lost writes.
    eventually!(SOON, "the author to know that its hub is another one", {
        let (recorded, now) = (recorded_server(&a).await, a.client().await.server_info().server_id);
        if recorded == now { Ok(()) } else { Err(format!("{recorded} is not {now}")) }
    });
    finish(a, b).await;
}
