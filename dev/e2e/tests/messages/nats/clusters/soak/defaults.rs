//! Random faults in two three-server clusters, each of which is author and subscriber. The second one's rhio uses a
//! fourth server, so it reaches both leaders when one is cut off.
//!
//! `make soak` runs it for half an hour. `RHIO_CRASH_SECONDS` sets the length, and `RHIO_CRASH_SEED` repeats the random
//! choices.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use common::dice::{Dice, fresh, number};
use serde_json::json;
use testkit::checker::{Running, Witness};
use testkit::{Cluster, LossyLink, NatsOptions, Node, RhioBuilder};

use crate::nats::clusters::support::{SETTLED, STREAMS};

/// How long faults are injected before everything must have arrived.
const ROUND: Duration = Duration::from_secs(60);
/// Messages per second on each side.
const PER_SECOND: u32 = 80;

/// A fault of one cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Killed(usize),
    Ended(usize),
    Paused(usize),
    CutOff(usize),
    SteppedDown,
    RhioKilled,
    RhioPaused,
    Link,
}

struct World {
    clusters: [Cluster; 2],
    links: [LossyLink; 2],
    down: Vec<(usize, Fault, Instant)>,
    log: VecDeque<String>,
    faults: usize,
    begun: Instant,
}

impl World {
    async fn new() -> Self {
        let (mut a, mut b) = tokio::join!(
            Cluster::of_three_with_gates("a", NatsOptions::new(), replicated),
            Cluster::of_three_with_frontend("b", replicated),
        );
        let links = [LossyLink::to(a.rhio.port()).await, LossyLink::to(b.rhio.port()).await];
        let keys = [&a, &b].map(|cluster| cluster.rhio.public_key());
        let node = |i: usize| Node { public_key: keys[i].clone(), endpoints: vec![links[i].endpoint()] };
        a.rhio.rewrite_config(|config| config.nodes.push(node(1)));
        b.rhio.rewrite_config(|config| config.nodes.push(node(0)));
        for cluster in [&mut a, &mut b] {
            cluster.create_stream_with("S", &["s.>"], json!({"num_replicas": 3})).await;
            cluster.publish("s.>", "S");
            common::expect_takeovers(cluster);
            // Faults overlap, and last up to 25 s.
            common::expect_stalls(cluster);
            cluster.rhio.allow_event(testkit::LogEvent::startup_retry());
        }
        a.subscribe("s.>", "S", &b);
        b.subscribe("s.>", "S", &a);
        common::start(&mut a, &mut b).await;
        Self { clusters: [a, b], links, down: Vec::new(), log: VecDeque::new(), faults: 0, begun: Instant::now() }
    }

    /// At most one server of a cluster is down at a time, so that the streams keep their quorum.
    async fn strike(&mut self, dice: &mut Dice) {
        let side = dice.draw(2) as usize;
        let server = dice.draw(3) as usize;
        let fault = match dice.draw(13) {
            0 | 1 => Fault::Killed(server),
            2 => Fault::Ended(server),
            3 => Fault::Paused(server),
            4 | 12 => Fault::CutOff(server),
            5..=7 => Fault::SteppedDown,
            8 | 9 => Fault::RhioKilled,
            10 => Fault::RhioPaused,
            _ => Fault::Link,
        };
        let of_server =
            |fault: &Fault| matches!(fault, Fault::Killed(_) | Fault::Ended(_) | Fault::Paused(_) | Fault::CutOff(_));
        let of_rhio = |fault: &Fault| matches!(fault, Fault::RhioKilled | Fault::RhioPaused);
        let busy = self.down.iter().filter(|(at, ..)| *at == side).any(|(_, other, _)| {
            of_server(&fault) && of_server(other) || of_rhio(&fault) && of_rhio(other) || fault == *other
        });
        if busy {
            return;
        }
        self.faults += 1;
        self.log.push_back(format!("{:.1} s: {side} {fault:?}", self.begun.elapsed().as_secs_f64()));
        self.log.truncate(1000);
        let cluster = &mut self.clusters[side];
        match fault {
            Fault::Killed(i) => cluster.server(i).kill(),
            Fault::Ended(i) => drop(cluster.server(i).stop().await),
            Fault::Paused(i) => cluster.server(i).pause(),
            Fault::CutOff(i) => cluster.isolate(i),
            Fault::SteppedDown => {
                let stream = STREAMS[dice.draw(2) as usize];
                if let Some(client) = cluster.try_client().await {
                    cluster.step_down(&client, stream).await;
                }
                return;
            }
            Fault::RhioKilled => cluster.rhio.kill(),
            Fault::RhioPaused => cluster.rhio.pause(),
            Fault::Link => self.links.iter().for_each(LossyLink::cut),
        }
        let length = match dice.draw(4) {
            0 => dice.millis(4_000, 15_000),
            // Until the isolated leader has had a successor for a while.
            1 | 2 if matches!(fault, Fault::CutOff(_)) => dice.millis(12_000, 25_000),
            _ => dice.millis(100, 3_000),
        };
        self.down.push((side, fault, Instant::now() + length));
    }

    /// Ends the faults that have lasted long enough.
    async fn recover(&mut self, all: bool) {
        let down = std::mem::take(&mut self.down);
        let (due, later): (Vec<_>, Vec<_>) = down.into_iter().partition(|(.., until)| all || *until <= Instant::now());
        self.down = later;
        for (side, fault, _) in due {
            let cluster = &mut self.clusters[side];
            match fault {
                Fault::Killed(i) | Fault::Ended(i) => cluster.server(i).restart().await,
                Fault::Paused(i) => cluster.server(i).resume(),
                Fault::CutOff(i) => cluster.rejoin(i),
                Fault::SteppedDown => {}
                Fault::RhioKilled => cluster.rhio.spawn().expect("rhio starts"),
                Fault::RhioPaused => cluster.rhio.resume(),
                Fault::Link => self.links.iter().for_each(LossyLink::heal),
            }
        }
    }

    /// Asserts that both sides have every message, once and in order.
    async fn settle(&self) -> usize {
        let [a, b] = &self.clusters;
        for cluster in [a, b] {
            let client = cluster.client().await;
            for stream in STREAMS {
                cluster.snapshot_raft_log(&client, stream).await;
            }
            cluster.until_replicated(&client, &STREAMS).await;
        }
        let (there, back) = (a.check("S", "s.>", b, "S").await, b.check("S", "s.>", a, "S").await);
        let (there, back) = tokio::join!(there.until_clean(SETTLED), back.until_clean(SETTLED));
        there.arrived + back.arrived
    }
}

fn replicated(rhio: RhioBuilder) -> RhioBuilder {
    rhio.configure(|config| config.nats_lines.push_str("  state: { replicas: 3 }\n"))
}

/// Prints diagnostics when a check fails.
impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let last = self.log.iter().rev().take(30).rev().cloned().collect::<Vec<_>>();
            eprintln!("the last of {} faults:\n{}", self.faults, last.join("\n"));
        }
    }
}

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "half an hour: make soak"]
    async fn everything_fails_at_random_in_two_clusters_of_three() {
        let seconds = number("RHIO_CRASH_SECONDS").unwrap_or(1800);
        let seed = number("RHIO_CRASH_SEED").unwrap_or_else(fresh);
        println!("RHIO_CRASH_SEED={seed} RHIO_CRASH_SECONDS={seconds}");
        let (mut dice, mut world) = (Dice(seed), World::new().await);
        let mut witnesses = Vec::new();
        for cluster in &world.clusters {
            witnesses.push(Witness::of(&cluster.client().await, "S"));
        }
        while world.begun.elapsed() < Duration::from_secs(seconds) {
            let mut running: Vec<Running> = Vec::new();
            for (cluster, subject) in world.clusters.iter().zip(["s.a", "s.b"]) {
                running.push(cluster.publisher(&[subject, "s.both"]).await.sizes(20..=2000).run(PER_SECOND));
            }
            let end = Instant::now() + ROUND.min(Duration::from_secs(seconds));
            while Instant::now() < end {
                tokio::time::sleep(dice.millis(50, 3_000)).await;
                world.strike(&mut dice).await;
                world.recover(false).await;
            }
            world.recover(true).await;
            for publisher in running {
                publisher.stop().await;
            }
            let (healed, arrived) = (Instant::now(), world.settle().await);
            // The consumer received exactly what the stream holds now, so no message was removed.
            for (cluster, witness) in world.clusters.iter().zip(&witnesses) {
                let held = cluster.stream_len("S").await as usize;
                let seen = witness.until(held, SETTLED).await.len();
                assert_eq!(seen, held, "a consumer of {} saw what is not there any more", cluster.rhio.name());
            }
            let minutes = world.begun.elapsed().as_secs_f64() / 60.0;
            println!(
                "{minutes:.1} min: {} faults, {arrived} arrived, {:.1?} after the last",
                world.faults,
                healed.elapsed()
            );
        }
    }
}
