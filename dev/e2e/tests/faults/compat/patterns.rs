//! A node with patterns beside one on 0.6.

use common::buckets::Kind;
use common::formats::patterns::{both_directions, move_site};
use common::formats::standby::consume;
use common::{admin, expect_restarts, finish, start};
use testkit::Cluster;

use crate::compat::versions::Version::{self, Current, V0_6};
use crate::compat::versions::cluster;

fn replicate_everything(site: &mut Cluster, peer: &Cluster) {
    let [publish, subscribe] = both_directions(peer);
    site.rhio.config.extra = format!("publish: {publish}\nsubscribe: {subscribe}\n");
    expect_restarts(site);
}

async fn move_and_back(primary: Version, standby: Version) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder, primary), cluster("b", Kind::Folder, standby));
    testkit::link(&mut a, &mut b);
    replicate_everything(&mut a, &b);
    replicate_everything(&mut b, &a);
    a.create_stream("S", &["s.>"]).await;
    admin::send(&a, 1..4).await;
    consume(&a, &["1"]).await;
    start(&mut a, &mut b).await;
    admin::holds(&b, 1..4).await;
    move_site(&a, &b).await;
    consume(&b, &["2"]).await;
    admin::send(&b, 4..5).await;
    admin::holds(&a, 1..5).await;
    move_site(&b, &a).await;
    consume(&a, &["3", "4"]).await;
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_whole_site_moves_to_an_upgraded_one_and_back() {
    move_and_back(V0_6, Current).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_whole_site_moves_to_a_released_one_and_back() {
    move_and_back(Current, V0_6).await;
}
