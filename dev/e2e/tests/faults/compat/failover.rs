//! `create`, `consumers`, `promote` and `verify` for copies, between this version and 0.6.

use common::buckets::Kind;
use common::failover::drills;
use testkit::Cluster;

use crate::compat::versions::Version::{self, Current, V0_6};
use crate::compat::versions::cluster;

async fn sites(primary: Version, standby: Version) -> (Cluster, Cluster) {
    tokio::join!(cluster("primary", Kind::Folder, primary), cluster("standby", Kind::Folder, standby))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn an_upgraded_primary_follows_its_successor_after_a_forced_move() {
    let (primary, standby) = sites(Current, V0_6).await;
    drills::primary_killed(primary, standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_primary_follows_its_successor_after_a_forced_move() {
    let (primary, standby) = sites(V0_6, Current).await;
    drills::primary_killed(primary, standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn an_application_moves_to_an_upgraded_site_and_back() {
    let (primary, standby) = sites(V0_6, Current).await;
    drills::planned(primary, standby).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn an_application_moves_to_a_released_site_and_back() {
    let (primary, standby) = sites(Current, V0_6).await;
    drills::planned(primary, standby).await;
}
