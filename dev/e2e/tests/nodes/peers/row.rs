//! A chain of five clusters, each connected only to its neighbours.

use common::{SOON, expect_departures};
use testkit::{Cluster, eventually};

use common::by_key;

/// The first one publishes. The others subscribe, and know its key.
async fn row() -> Vec<Cluster> {
    let mut row = futures_util::future::join_all(["a", "b", "c", "d", "e"].map(Cluster::new)).await;
    for at in 1..row.len() {
        let (before, behind) = row.split_at_mut(at);
        testkit::link(&mut before[at - 1], &mut behind[0]);
    }
    let author = by_key(&row[0]);
    let (first, readers) = row.split_at_mut(1);
    first[0].create_stream("S", &["s.>"]).await;
    first[0].publish("s.>", "S");
    for (at, reader) in readers.iter_mut().enumerate() {
        reader.create_stream("S", &["s.>"]).await;
        reader.subscribe("s.>", "S", &first[0]);
        expect_departures(reader);
        if at > 0 {
            let of_reader = by_key(reader);
            first[0].rhio.rewrite_config(|config| config.nodes.push(of_reader));
            reader.rhio.rewrite_config(|config| config.nodes.push(author.clone()));
        }
    }
    row
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_gets_everything_through_kills_and_without_the_author() {
    let mut row = row().await;
    row[0].publisher(&["s.history"]).await.sizes(0..=2_000).publish(3_000).await;
    // Each replica is killed while it forwards.
    for replica in [1, 2] {
        row[replica].rhio.set_env("RHIO_FAILPOINTS", "operation-forwarded:2");
    }
    for cluster in &mut row[..4] {
        cluster.rhio.spawn().expect("it starts");
    }
    let running = row[0].publisher(&["s.live"]).await.run(200);
    for replica in [1, 2] {
        let cluster = &mut row[replica];
        cluster.rhio.wait_exit(2 * SOON).await.expect("it dies");
        cluster.rhio.remove_env("RHIO_FAILPOINTS");
        cluster.start().await;
    }
    let expected = running.stop().await.acknowledged.len() + 3_000;
    let report = row[0].check("S", ">", &row[3], "S").await.until_clean(2 * SOON).await;
    assert_eq!(report.arrived, expected);
    eventually!(SOON, "the last replica to have a grant", {
        let status = row[3].rhio.get("/api/v1/subscriptions").await.json();
        status[0]["forwardable_until"].is_string()
    });
    common::wait_for_commits(&row[3], 1).await;

    // The last node never runs at the same time as the author.
    row[0].rhio.kill();
    row[4].start().await;
    assert_eq!(row[0].check("S", ">", &row[4], "S").await.until_clean(2 * SOON).await.arrived, expected);
    // NATS is dropped last.
    let finish = |cluster: Cluster| async move {
        let cluster = cluster;
        cluster.rhio.finish().await;
    };
    futures_util::future::join_all(row.into_iter().map(finish)).await;
}
