//! `make soak-ha`: two sites with three NATS servers and a standby each replicate every kind of data on busy CPUs.
//!
//! The run ends after `RHIO_FAULTS` faults or `RHIO_CRASH_SECONDS`. `RHIO_CRASH_SEED` repeats the faults.

mod collection;
mod faults;
mod jetstream;
mod journal;
mod messages;
mod objects;
mod workloads;

use std::sync::Arc;
use std::time::{Duration, Instant};

use common::dice::{Dice, fresh, number};
use common::ha::{Site, sites};
use testkit::{Cluster, NatsOptions, ObjectServer};

use faults::Fault;
use journal::Journal;
use messages::FLOWS;
use workloads::Workloads;

/// Faults between two checks of the logs, which take longer as the logs grow.
const LOG_CHECK_INTERVAL: u64 = 10;

async fn cluster(name: &str) -> Cluster {
    let mut cluster = Cluster::of_three(name, NatsOptions::new(), |rhio| rhio).await;
    // Faults last up to 11 s, and an election or a lease follows, on busy CPUs.
    common::expect_stalls(&mut cluster);
    // A request of a former leader may arrive late, and an object may change while it is read.
    cluster.rhio.allow_events([
        "object_repaired",
        "object_hash_mismatch",
        "object-changing",
        "object-missed",
        "object-unread",
        "bucket-unavailable",
        "object-content-failed",
        "collection_member_problem",
    ]);
    cluster.keep_in(ObjectServer::versity(&[]).await);
    cluster.rhio.config.nats_lines.push_str("  state: { replicas: 3 }\n");
    cluster
}

async fn start_sites() -> [Site; 2] {
    let mut clusters: [Cluster; 2] = tokio::join!(cluster("a"), cluster("b")).into();
    for flow in FLOWS {
        flow.configure(&mut clusters).await;
    }
    collection::configure(&mut clusters);
    objects::configure(&mut clusters).await;
    let (mut a, mut b) = sites(clusters.into(), 2).await;
    tokio::join!(a.start(), b.start());
    [a, b]
}

/// Spins a thread per core until the returned guard is dropped.
fn occupy_cpus() -> Arc<()> {
    let guard = Arc::new(());
    for _ in 0..std::thread::available_parallelism().unwrap().get() {
        let guard = Arc::downgrade(&guard);
        std::thread::spawn(move || {
            while guard.strong_count() > 0 {
                std::hint::spin_loop();
            }
        });
    }
    guard
}

fn check_logs(sites: &[Site; 2]) {
    for replica in sites.iter().flat_map(|site| &site.replicas) {
        // The queue has no other writer, so this warning means that rhio did not recognise its own write.
        let shared = replica.logs().into_iter().filter(|line| line.code() == "stream-not-exclusive");
        let unexpected: Vec<_> = shared.chain(replica.loud_lines()).map(|line| line.raw).collect();
        assert!(unexpected.is_empty(), "rhio {} logged:\n{}", replica.name(), unexpected.join("\n"));
    }
}

async fn soak(seed: u64, count: u64, time_limit: Duration) {
    let mut sites = start_sites().await;
    let mut journal = Journal::new(seed, &mut sites);
    let mut workloads = Workloads::default();
    for flow in FLOWS {
        flow.start(&sites, &mut workloads).await;
    }
    collection::start(&sites, &mut workloads).await;
    objects::start(&sites, &mut workloads);
    workloads.until_progress().await;
    for site in &mut sites {
        workloads.supervise(faults::until_redundant(site)).await;
    }

    let (busy, started, mut dice) = (occupy_cpus(), Instant::now(), Dice(seed));
    for number in (1..=count).take_while(|_| started.elapsed() < time_limit) {
        let site = &mut sites[dice.draw(2) as usize];
        let fault = Fault::draw(&mut dice);
        journal.record(&format!("{number}/{count} at {}: {fault:?}", site.rhio.name()));
        workloads.supervise(fault.apply(site)).await;
        workloads.until_progress().await;
        workloads.supervise(faults::until_redundant(site)).await;
        if number.is_multiple_of(LOG_CHECK_INTERVAL) {
            check_logs(&sites);
        }
    }
    drop(busy);

    workloads.until_progress().await;
    workloads.drain().await;
    for flow in FLOWS {
        workloads.supervise(flow.until_equal(&sites)).await;
    }
    workloads.supervise(collection::until_equal(&sites)).await;
    check_logs(&sites);
    println!("verified in {:.0?}: {workloads}", started.elapsed());
    drop(workloads);
    let [a, b] = sites;
    tokio::join!(a.finish(), b.finish());
}

mod manual {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "twenty minutes: make soak-ha"]
    async fn consumers_see_every_message_once_and_in_order() {
        let seed = number("RHIO_CRASH_SEED").unwrap_or_else(fresh);
        let count = number("RHIO_FAULTS").unwrap_or(300);
        println!("RHIO_CRASH_SEED={seed} RHIO_FAULTS={count}");
        let time_limit = number("RHIO_CRASH_SECONDS").map_or(Duration::MAX, Duration::from_secs);
        Box::pin(soak(seed, count, time_limit)).await;
    }
}
