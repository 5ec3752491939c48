//! An edge site with `metered`, `rate_schedule` and `proxy` beside a hub on 0.6.

use common::buckets::Kind;
use common::{SOON, finish, publish, start};
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::cluster;

async fn exchange(hub: &Cluster, edge: &Cluster) {
    for (author, subject, reader) in [(hub, "s.hub", edge), (edge, "s.edge", hub)] {
        publish(author, subject, &[], "reading").await;
        author.check("S", subject, reader, "S").await.until_clean(SOON).await.assert_clean();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_metered_node_dials_a_metered_connection() {
    let (mut hub, mut edge) = tokio::join!(cluster("old", Kind::Folder, V0_6), cluster("new", Kind::Folder, Current));
    testkit::link(&mut hub, &mut edge);
    // Only relays use the proxy, and there are none.
    let network = "network: { metered: true, rate_schedule: [{ max_rate: 1MB/s }], proxy: 'http://127.0.0.1:9' }";
    edge.rhio.rewrite_config(|config| config.extra = network.to_owned());
    edge.rhio.allow_event("config_warning");
    hub.rhio.rewrite_config(|config| config.nodes[0].endpoints.clear());
    for (cluster, subject) in [(&mut hub, "s.hub"), (&mut edge, "s.edge")] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.publish(subject, "S");
    }
    hub.subscribe("s.edge", "S", &edge);
    edge.subscribe("s.hub", "S", &hub);
    start(&mut hub, &mut edge).await;
    exchange(&hub, &edge).await;

    for site in [&hub, &edge] {
        eventually!(SOON, "a metered connection", site.rhio.get("/api/v1/peers").await.json()[0]["metered"] == true);
    }
    finish(hub, edge).await;
}
