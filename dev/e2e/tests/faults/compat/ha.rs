//! Replicas with a lease of this version and of 0.6.

use common::ha::{Fault, assert_replicated, flows, site};
use common::replicating_pair;
use testkit::{Node, Rhio};

use crate::compat::versions::Version::{self, Current, V0_6};

/// The same node with another executable and port.
fn with_version(rhio: &Rhio, version: Version) -> Rhio {
    rhio.replica(&format!("{}-{version:?}", rhio.name())).binary(version.binary()).open_api().build()
}

/// A site with two `instances` fails over twice, while it replicates both ways with a `peer`.
async fn replicates_across_failovers(instances: [Version; 2], peer: Version, is_only_through_a_standby: bool) {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio = with_version(&b.rhio, peer);
    a.rhio.config.nodes = vec![if is_only_through_a_standby { common::by_key(&b) } else { b.rhio.as_node() }];
    tokio::join!(a.create_stream("T", &["t.>"]), b.create_stream("T", &["t.>"]));
    b.publish("t.>", "T");
    a.subscribe("t.>", "T", &b);
    let mut a = site(a, 2, &mut b).await;
    for (instance, version) in a.replicas.iter_mut().zip(instances) {
        instance.rhio = with_version(&instance.rhio, version);
    }
    let listed = a.replicas.iter().map(|instance| instance.endpoint()).collect();
    b.rhio.config.nodes = vec![Node { public_key: a.rhio.public_key(), endpoints: listed }];
    a.start().await;
    if is_only_through_a_standby {
        b.rhio.config.nodes = vec![a.replicas[a.standby().await].as_node()];
    }
    b.start().await;
    let (there, back) = (a.publisher(&["s.x"]).await.run(50), b.publisher(&["t.x"]).await.run(50));
    tokio::join!(flows(&there, &b, "S"), flows(&back, &a, "T"));

    // The second failover makes the first standby a standby again.
    for fault in [Fault::Kill, Fault::Terminate] {
        let started = std::time::Instant::now();
        let (former, _) = a.fail_over(fault).await;
        a.replicas[former].recover().await;
        tokio::join!(flows(&there, &b, "S"), flows(&back, &a, "T"));
        println!("{fault:?}: {:?}", started.elapsed());
    }
    assert_replicated(there, &a, &b).await;
    back.stop().await;
    b.check("T", ">", &a, "T").await.until_clean(common::SOON).await.assert_clean();
    tokio::join!(a.finish(), b.rhio.finish());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_peer_replicates_both_ways_across_failovers() {
    replicates_across_failovers([Current; 2], V0_6, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_peer_that_knows_only_a_standby_replicates_both_ways() {
    replicates_across_failovers([Current; 2], V0_6, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_current_peer_replicates_both_ways_across_failovers_of_a_released_site() {
    replicates_across_failovers([V0_6; 2], Current, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn instances_of_both_versions_take_over_from_each_other() {
    replicates_across_failovers([V0_6, Current], Current, false).await;
}
