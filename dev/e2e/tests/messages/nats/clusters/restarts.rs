//! Rolling restarts of a cluster's servers while messages flow.

use common::{SOON, expect_elections, start};
use serde_json::json;
use testkit::checker::Witness;
use testkit::{Cluster, NatsOptions, eventually};

use super::support::{SETTLED, STREAMS, connect, everything_arrives, logs_begun, three};

/// How a server is stopped.
#[derive(Clone, Copy, Debug)]
enum End {
    Term,
    LameDuck,
    Kill,
}

/// Restarts a server as soon as the streams can do without it.
async fn restart(cluster: &mut Cluster, index: usize, end: End) {
    let client = cluster.client().await;
    cluster.until_replicated(&client, &STREAMS).await;
    let server = cluster.server(index);
    match end {
        End::Term => drop(server.stop().await),
        End::LameDuck => drop(server.retire().await),
        End::Kill => server.kill(),
    }
    server.restart().await;
}

async fn wait_for_some(b: &Cluster) {
    eventually!(SOON, "the first messages", b.stream_len("S").await > 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn leaders_are_killed_in_turn_and_a_listed_server_is_down_at_startup() {
    let (mut a, mut b) = tokio::join!(three("a"), three("b"));
    connect(&mut a, &mut b, json!({})).await;
    let witness = Witness::of(&b.client().await, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    wait_for_some(&b).await;
    for side in [&mut b, &mut a] {
        let client = side.client().await;
        side.until_replicated(&client, &STREAMS).await;
        let leader = eventually!(SETTLED, "a leader", side.leader(&client, "S").await);
        side.server(leader).kill();
        // The server is in rhio's list, but down when rhio starts.
        side.rhio.restart().await;
        eventually!(SETTLED, "another leader", side.leader(&client, "S").await.is_some_and(|now| now != leader));
        side.server(leader).restart().await;
    }
    restart(&mut b, 1, End::Kill).await;
    let publisher = running.stop().await;
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn discovered_servers_replace_the_only_listed_one() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    expect_elections(&mut a);
    connect(&mut a, &mut b, json!({})).await;
    let listed = b.nats.address();
    b.rhio.rewrite_config(|config| config.nats_endpoint = listed);
    let witness = Witness::of(&b.client().await, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    wait_for_some(&b).await;
    b.nats.stop().await;
    let before = witness.until(0, SETTLED).await.len();
    // Far more than the witness's backlog.
    witness.until(before + 600, SETTLED).await;
    b.nats.restart().await;
    let publisher = running.stop().await;
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn restarting_the_only_replica_leaves_no_gap() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    expect_elections(&mut a);
    connect(&mut a, &mut b, json!({"num_replicas": 1})).await;
    let client = b.client().await;
    let witness = Witness::of(&client, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    wait_for_some(&b).await;
    // rhio may be connected to this server or to another.
    for end in [End::Term, End::Kill, End::Term] {
        let leader = eventually!(SETTLED, "a leader", b.leader(&client, "S").await);
        restart(&mut b, leader, end).await;
    }
    let publisher = running.stop().await;
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_leader_that_is_cut_off_from_the_others_keeps_nothing_to_itself() {
    let (mut a, mut b) =
        tokio::join!(Cluster::new("a"), Cluster::of_three_with_gates("b", NatsOptions::new(), |rhio| rhio));
    expect_elections(&mut a);
    expect_elections(&mut b);
    connect(&mut a, &mut b, json!({})).await;
    let client = b.client().await;
    let witness = Witness::of(&client, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    wait_for_some(&b).await;
    b.until_replicated(&client, &["S"]).await;
    let leader = eventually!(SETTLED, "a leader", b.leader(&client, "S").await);
    let majority = async_nats::connect(b.server((leader + 1) % 3).url()).await.expect("the server is up");
    let log = b.server(leader).log_path();
    let lost_quorum = || std::fs::read_to_string(&log).expect("a log").matches("> S' has NO quorum").count();
    let before = lost_quorum();
    b.isolate(leader);
    eventually!(SETTLED, "another leader", b.leader(&majority, "S").await.is_some_and(|now| now != leader));
    // The rest takes up to 20 s. A lower rate keeps writes in flight without a large backlog.
    let running = running.stop().await.run(20);
    eventually!(SETTLED, "the isolated leader to step down", lost_quorum() > before);
    b.snapshot_raft_log(&majority, "S").await;
    b.rejoin(leader);
    let publisher = running.stop().await;
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_stream_is_scaled_and_moved_while_it_is_written_to() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    expect_elections(&mut a);
    connect(&mut a, &mut b, json!({})).await;
    let client = b.client().await;
    let witness = Witness::of(&client, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(300);
    wait_for_some(&b).await;
    for replicas in [1, 3, 1, 3] {
        common::update_stream(&b, "S", json!({"num_replicas": replicas})).await;
        let before = b.stream_len("S").await;
        eventually!(SETTLED, "more to arrive", b.stream_len("S").await > before + 300);
    }
    let publisher = running.stop().await;
    everything_arrives(&a, &b, &publisher, &witness).await;
    common::finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn restarts_on_both_sides_start_no_new_log() {
        let (mut a, mut b) = tokio::join!(three("a"), three("b"));
        connect(&mut a, &mut b, json!({})).await;
        // Another allowed subscriber, which stays offline throughout.
        let mut late = Cluster::new("late").await;
        expect_elections(&mut late);
        late.create_stream("S", &["s.>"]).await;
        testkit::link(&mut a, &mut late);
        late.subscribe("s.>", "S", &a);
        let witness = Witness::of(&b.client().await, "S");
        // An election takes up to 9 s, and more than one may be due.
        common::expect_stalls(&mut b);
        start(&mut a, &mut b).await;
        let running = a.publisher(&["s.a", "s.b"]).await.run(300);
        wait_for_some(&b).await;
        for index in 0..3 {
            restart(&mut a, index, End::Term).await;
            restart(&mut b, index, if index == 0 { End::LameDuck } else { End::Term }).await;
        }
        let publisher = running.stop().await;
        everything_arrives(&a, &b, &publisher, &witness).await;
        assert_eq!(logs_begun(&a), 1, "a restart of a server is no reason for another log");
        let loud = [&a, &b].map(|cluster| cluster.rhio.logs().iter().filter(|line| line.is_loud()).count());
        assert!(loud.iter().all(|loud| *loud < 60), "{loud:?} loud lines");
        late.start().await;
        a.check("S", "s.>", &late, "S").await.until_clean(SETTLED).await.assert_clean();
        common::finish(a, b).await;
        late.rhio.finish().await;
    }

    /// `scripts/nats-matrix` runs this on NATS 2.10, which places a third of all new consumers on the missing server.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn many_publications_start_while_a_server_is_down() {
        let (mut a, mut b) = tokio::join!(three("a"), Cluster::new("b"));
        expect_elections(&mut b);
        a.create_stream_with("S", &["s.>"], json!({"num_replicas": 3})).await;
        b.create_stream("S", &["s.>"]).await;
        testkit::link(&mut a, &mut b);
        let subjects = ["s.0", "s.1", "s.2", "s.3", "s.4", "s.5", "s.6", "s.7", "s.8"];
        subjects.iter().for_each(|subject| a.publish(subject, "S"));
        b.subscribe("s.>", "S", &a);
        // An election takes up to 9 s, and more than one may be due.
        common::expect_stalls(&mut b);
        start(&mut a, &mut b).await;
        a.publisher(&subjects).await.publish(9).await;
        eventually!(SETTLED, "the first messages", b.stream_len("S").await == 9);
        a.rhio.terminate().await;
        a.publisher(&subjects).await.publish(90).await;
        a.until_replicated(&a.client().await, &STREAMS).await;
        a.server(2).kill();
        a.rhio.start().await;
        eventually!(2 * SETTLED, "the messages of all publications", b.stream_len("S").await >= 99);
        assert_eq!(b.stream_len("S").await, 99);
        common::finish(a, b).await;
    }
}
