//! A mirror stays identical through crashes and takeovers. `release` has the same for clusters.

use std::time::Duration;

use common::ha::{self, FAILOVER, Fault};
use common::{expect_elections, expect_nats_outage, finish, start};
use testkit::{Cluster, NatsOptions, eventually};

use super::sites::{delete, identical, identical_within, kept_streams, pair, send, sites, use_leaf_ports};

#[tokio::test]
async fn kills_of_either_node_and_a_power_cut_at_the_standby_lose_nothing() {
    let (mut a, mut b) = sites().await;
    expect_nats_outage(&mut b);
    b.rhio.allow_events(["leaf-unreachable", "no-progress"]);
    a.create_stream("S", &["s"]).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;
    let load = a.publisher(&["s"]).await.run(50);
    ha::flows(&load, &b, "S").await;
    let disk = b.nats.snapshot_store();

    for site in [&mut a, &mut b] {
        site.rhio.kill();
        site.start().await;
    }
    ha::flows(&load, &b, "S").await;
    b.nats.kill();
    b.nats.restore_store(&disk);
    b.nats.restart().await;
    ha::flows(&load, &b, "S").await;
    load.stop().await;
    identical_within(Duration::from_secs(60), &a.client().await, &b.client().await, "S").await;
    assert_eq!(kept_streams(&b).await, [""; 0]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_standby_replica_takes_over_the_feed() {
    let (mut a, b) = sites().await;
    a.create_stream("S", &["s"]).await;
    let mut b = ha::Site::new(b, 2).await;
    let listed = format!("\"{}\"", b.rhio.endpoint());
    let endpoints = b.replicas.iter().map(|replica| format!("\"{}\"", replica.endpoint())).collect::<Vec<_>>();
    a.rhio.rewrite_config(|config| config.extra = config.extra.replace(&listed, &endpoints.join(",")));
    common::expect_takeovers(&mut a);
    tokio::join!(a.start(), b.start());
    let load = a.publisher(&["s"]).await.run(50);

    for fault in [Fault::Terminate, Fault::Freeze] {
        ha::flows(&load, &b, "S").await;
        let (old, _) = b.fail_over(fault).await;
        ha::flows(&load, &b, "S").await;
        b.replicas[old].recover().await;
    }
    ha::flows(&load, &b, "S").await;
    load.stop().await;
    identical_within(FAILOVER, &a.client().await, &b.client().await, "S").await;
    assert_eq!(kept_streams(&b).await, [""; 0]);
    tokio::join!(a.rhio.finish(), b.finish());
}

#[tokio::test]
#[ignore = "needs a NATS cluster: make test-extra"]
async fn a_replicated_mirror_follows_through_an_election_and_is_verified() {
    let standby = Cluster::of_three("b", NatsOptions::new().leaf_listener(), |rhio| rhio);
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), standby);
    use_leaf_ports(&mut b);
    pair(&mut a, &mut b);
    expect_elections(&mut b);
    let source = a.client().await;
    let mirror = b.client().await;
    a.create_stream("S", &["s"]).await;
    send(&source, "s", 0..100).await;
    start(&mut a, &mut b).await;
    identical_within(FAILOVER, &source, &mirror, "S").await;

    eventually!(FAILOVER, "the leader to step down", b.step_down(&mirror, "S").await);
    send(&source, "s", 100..200).await;
    delete(&source, "S", 50).await;
    identical_within(FAILOVER, &source, &mirror, "S").await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}
