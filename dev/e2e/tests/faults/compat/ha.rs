//! Replicas with a lease beside released versions. 0.2 has no lease.

use common::ha::{Fault, assert_replicated, flows, site, upgrade_to_replicas};
use common::replicating_pair;

use crate::compat::versions::{Version, with_each_release};

#[tokio::test]
#[ignore = "too slow for CI: make test-release"]
async fn replicas_stay_standby_beside_a_released_process_and_then_take_over() {
    upgrade_to_replicas(replicating_pair().await, Some(&Version::V0_2.binary())).await;
}

async fn replicates_with_a_released_peer(old: Version, is_only_through_a_standby: bool) {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio = b.rhio.replica("released").binary(old.binary()).allow_any_log().build();
    a.rhio.config.nodes = vec![if is_only_through_a_standby { common::by_key(&b) } else { b.rhio.as_node() }];
    tokio::join!(a.create_stream("T", &["t.>"]), b.create_stream("T", &["t.>"]));
    b.publish("t.>", "T");
    a.subscribe("t.>", "T", &b);
    let mut a = site(a, 2, &mut b).await;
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

async fn a_released_peer_replicates_both_ways_across_failovers(old: Version) {
    replicates_with_a_released_peer(old, false).await;
}

async fn a_released_peer_that_knows_only_a_standby_replicates_both_ways(old: Version) {
    replicates_with_a_released_peer(old, true).await;
}

with_each_release!(
    a_released_peer_replicates_both_ways_across_failovers,
    a_released_peer_that_knows_only_a_standby_replicates_both_ways
);
