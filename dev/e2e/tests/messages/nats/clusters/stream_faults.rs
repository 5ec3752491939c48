//! Each fault is applied in turn to the application stream and the state stream, at the author and at the subscriber.

use std::time::Duration;

use common::{SOON, start};
use serde_json::json;
use testkit::checker::{Running, Witness};
use testkit::{Cluster, eventually};

use super::support::{SETTLED, STREAMS, connect, everything_arrives, three};

const PER_SECOND: u32 = 300;

/// Two three-server clusters that replicate under load, and a consumer at the second.
async fn under_load(replicas: u32) -> (Cluster, Cluster, Running, Witness) {
    let (mut a, mut b) = tokio::join!(three("a"), three("b"));
    connect(&mut a, &mut b, json!({"num_replicas": replicas})).await;
    let witness = Witness::of(&b.client().await, "S");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.a", "s.b"]).await.run(PER_SECOND);
    eventually!(SOON, "the first messages", b.stream_len("S").await > 100);
    (a, b, running, witness)
}

/// Waits until messages published after this call arrive.
async fn flows(a: &Cluster, b: &Cluster) {
    let held = eventually!(SETTLED, "the source to answer", a.try_len("S").await);
    eventually!(SETTLED, "what is published now to arrive", b.try_len("S").await.is_some_and(|len| len > held));
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "takes a minute on NATS clusters: make test-release"]
    async fn the_leader_of_each_stream_is_killed_in_turn() {
        let (mut a, mut b, running, witness) = under_load(3).await;
        for stream in STREAMS {
            for is_author in [true, false] {
                let side = if is_author { &mut a } else { &mut b };
                let client = side.client().await;
                side.until_replicated(&client, &STREAMS).await;
                let leader = eventually!(SETTLED, "a leader", side.leader(&client, stream).await);
                side.server(leader).kill();
                eventually!(
                    SETTLED,
                    "another leader",
                    side.leader(&client, stream).await.is_some_and(|now| now != leader)
                );
                flows(&a, &b).await;
                let side = if is_author { &mut a } else { &mut b };
                side.server(leader).restart().await;
            }
        }
        let publisher = running.stop().await;
        everything_arrives(&a, &b, &publisher, &witness).await;
        common::finish(a, b).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn the_leader_of_each_stream_steps_down_every_two_seconds() {
        let (a, b, running, witness) = under_load(3).await;
        let clients = [a.client().await, b.client().await];
        let mut steps = 0;
        for round in 0..12 {
            // The interval of the test's name.
            tokio::time::sleep(Duration::from_secs(2)).await;
            for (side, client) in [&a, &b].into_iter().zip(&clients) {
                steps += usize::from(side.step_down(client, STREAMS[round % 2]).await);
            }
        }
        let publisher = running.stop().await;
        assert!(steps > 12, "{steps} of 24 leaders stepped down");
        everything_arrives(&a, &b, &publisher, &witness).await;
        common::finish(a, b).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "takes a minute on NATS clusters: make test-release"]
    async fn each_stream_moves_to_another_server_and_back() {
        let (a, b, running, witness) = under_load(2).await;
        for _ in 0..2 {
            for side in [&a, &b] {
                let client = side.client().await;
                side.until_replicated(&client, &STREAMS).await;
                // The leader is removed, and the server without a replica replaces it.
                let leader = eventually!(SETTLED, "a leader", side.leader(&client, "S").await);
                assert!(side.move_leader(&client, "S").await, "it can be moved");
                eventually!(
                    SETTLED,
                    "another leader",
                    side.leader(&client, "S").await.is_some_and(|now| now != leader)
                );
                side.until_replicated(&client, &["S"]).await;
                flows(&a, &b).await;
            }
        }
        for replicas in [3, 1, 3] {
            for side in [&a, &b] {
                common::update_stream(side, "S", json!({"num_replicas": replicas})).await;
                flows(&a, &b).await;
            }
        }
        let publisher = running.stop().await;
        everything_arrives(&a, &b, &publisher, &witness).await;
        common::finish(a, b).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "takes a minute on NATS clusters: make test-release"]
    async fn the_leader_of_each_stream_enters_lame_duck_mode() {
        let (mut a, mut b, running, witness) = under_load(3).await;
        for stream in STREAMS {
            for side in [&mut a, &mut b] {
                let client = side.client().await;
                side.until_replicated(&client, &STREAMS).await;
                let leader = eventually!(SETTLED, "a leader", side.leader(&client, stream).await);
                side.server(leader).retire().await;
                side.server(leader).restart().await;
            }
            flows(&a, &b).await;
        }
        let publisher = running.stop().await;
        everything_arrives(&a, &b, &publisher, &witness).await;
        common::finish(a, b).await;
    }
}
