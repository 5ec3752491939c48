//! An edge site with `metered`, `rate_schedule` and `proxy` beside a released hub.

use std::time::Duration;

use common::buckets::Kind;
use common::{SOON, finish, publish, start};
use testkit::Cluster;

use crate::compat::versions::Version::{self, Current};
use crate::compat::versions::{cluster, with_releases_before_0_5};

async fn exchange(hub: &Cluster, edge: &Cluster) {
    for (author, subject, reader) in [(hub, "s.hub", edge), (edge, "s.edge", hub)] {
        publish(author, subject, &[], "reading").await;
        author.check("S", subject, reader, "S").await.until_clean(SOON).await.assert_clean();
    }
}

async fn a_metered_node_keeps_an_ordinary_connection(old: Version) {
    let (mut hub, mut edge) = tokio::join!(cluster("old", Kind::Folder, old), cluster("new", Kind::Folder, Current));
    testkit::link(&mut hub, &mut edge);
    // Only relays use the proxy, and there are none.
    let network = "network: { metered: true, rate_schedule: [{ max_rate: 1MB/s }], proxy: 'http://127.0.0.1:9' }";
    edge.rhio.rewrite_config(|config| config.extra = network.to_owned());
    edge.rhio.allow_event("config_warning");
    // The hub cannot dial, so the edge has to fall back.
    hub.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    for (cluster, subject) in [(&mut hub, "s.hub"), (&mut edge, "s.edge")] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.publish(subject, "S");
    }
    hub.subscribe("s.edge", "S", &edge);
    edge.subscribe("s.hub", "S", &hub);
    start(&mut hub, &mut edge).await;
    exchange(&hub, &edge).await;

    // Elapsed time is the subject: twice the hub's idle timeout.
    tokio::time::sleep(Duration::from_secs(16)).await;
    exchange(&hub, &edge).await;
    assert!(!edge.rhio.has_event("peer_disconnected"));
    assert_ne!(edge.rhio.get("/api/v1/peers").await.json()[0]["metered"], true);
    finish(hub, edge).await;
}

with_releases_before_0_5!(a_metered_node_keeps_an_ordinary_connection);
