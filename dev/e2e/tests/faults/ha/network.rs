//! Reaching the leader through a Service that also routes to standbys and to stopped replicas.

#[path = "../../../../../crates/net/tests/net/failover/balancer.rs"]
mod balancer;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use common::ha::{Fault, assert_replicated, flows, site};

use balancer::Balancer;

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_behind_a_service_follows_a_departing_standby_and_a_new_leader() {
    let (mut a, mut b) = common::replicating_pair().await;
    // Only the subscriber can dial.
    a.rhio.config.nodes = vec![common::by_key(&b)];
    let mut a = site(a, 3, &mut b).await;
    let service = Balancer::new(Duration::ZERO);
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![service.address.to_string()]);
    let backends: [Option<SocketAddr>; 3] = std::array::from_fn(|n| Some(a.replicas[n].endpoint().parse().unwrap()));
    a.start().await;
    let standby = a.standby().await;

    // Source affinity: every port of the peer leads to one standby.
    service.round_robin([backends[standby]]);
    b.start().await;
    let load = a.publisher(&["s.x"]).await.run(50);
    flows(&load, &b, "S").await;

    service.round_robin(backends);
    let start = Instant::now();
    a.replicas[standby].inject(Fault::Terminate).await;
    flows(&load, &b, "S").await;
    println!("resumed {:?} after the standby left", start.elapsed());

    // Two of the three backends are dead, and so is the one that the configured port is pinned to.
    let (start, ports) = (Instant::now(), service.sources().len());
    a.fail_over(Fault::Terminate).await;
    flows(&load, &b, "S").await;
    println!("resumed {:?} after the leader left", start.elapsed());
    assert!(service.sources().len() > ports, "the peer tried other source ports");

    let logs = b.rhio.logs();
    let disconnects: Vec<_> = logs.iter().filter(|line| line.code() == "peer_disconnected").collect();
    let timed_out = format!("{disconnects:?}").contains("timed out");
    assert!(!disconnects.is_empty() && !timed_out, "no link waited for its idle timeout: {disconnects:?}");
    assert_replicated(load, &a, &b).await;
    tokio::join!(a.finish(), b.rhio.finish());
}
