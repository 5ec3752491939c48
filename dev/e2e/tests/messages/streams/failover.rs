//! The runbook `docs/operations/consumer-failover.md`, step by step, on single servers.

use common::failover::drills;
use testkit::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_moves_skip_and_repeat_nothing() {
    let (a, b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    Box::pin(drills::planned(a, b)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_move_skips_nothing_and_the_application_moves_back() {
    let (a, b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    Box::pin(drills::primary_killed(a, b)).await;
}
