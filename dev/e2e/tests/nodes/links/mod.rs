//! Clusters on an emulated WAN with loss, delay, NAT and firewalls. Everything must arrive once and in order, whatever
//! happens to the path.

mod bandwidth;
mod clocks;
mod compression;
mod drops;
mod handshake_flood;
mod invited;
mod message_drops;
mod metered;
mod metered_relays;
mod middleboxes;
mod names;
mod other_relays;
mod partitions;
mod path_changes;
mod proxies;
mod redirects;
mod refusals;
mod relays;
mod round_trips;
mod schedule;
mod transport;

use std::time::Duration;

use common::expect_departures;
use testkit::Cluster;
use testkit::wan::Wan;

/// The timeout for everything to arrive after the last fault.
const SOON: Duration = Duration::from_secs(30);

/// Like [`pair`], with folder buckets: `out` of `a` replicates to `inbox` of `b`.
async fn pair_with_buckets(wan: &Wan) -> (Cluster, Cluster) {
    let (a, b) = tokio::join!(Cluster::with_folder_at("a", wan.site(0)), Cluster::with_folder_at("b", wan.site(1)));
    let (mut a, mut b) = introduce(a, b).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    (a, b)
}

/// Two clusters at the first two sites. What `a` publishes under `s.>` goes to `b`, which dials.
async fn pair(wan: &Wan) -> (Cluster, Cluster) {
    let (a, b) = tokio::join!(Cluster::at("a", wan.site(0)), Cluster::at("b", wan.site(1)));
    introduce(a, b).await
}

async fn introduce(mut a: Cluster, mut b: Cluster) -> (Cluster, Cluster) {
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        expect_departures(cluster);
    }
    testkit::link(&mut a, &mut b);
    a.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    (a, b)
}
