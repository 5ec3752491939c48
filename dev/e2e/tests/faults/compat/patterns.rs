//! A node with patterns beside a released one.

use common::buckets::Kind;
use common::failover::runbook;
use common::formats::patterns::{both_directions, move_site};
use common::formats::standby::consume;
use common::{SOON, admin, expect_restarts, finish, publish, start};
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{self, Current};
use crate::compat::versions::{cluster, with_release, with_releases_before_0_5};

async fn a_released_node_reads_a_whole_stream_and_cannot_list_its_own(old: Version) {
    let (mut old, mut new) = tokio::join!(cluster("old", Kind::Folder, old), cluster("new", Kind::Folder, Current));
    testkit::link(&mut old, &mut new);
    let subscribe = format!("subscribe: {{ streams: [{{ public_key: '{}', match: '*' }}] }}", old.rhio.public_key());
    new.rhio.rewrite_config(|config| config.extra = format!("publish: {{ streams: ['*'] }}\n{subscribe}"));
    new.rhio.allow_event("peer-lacks-feature");
    // More logs than a subscriber is offered at once.
    for number in 0..=rhio_core::wire::MAX_LOGS {
        new.create_stream(&format!("S{number}"), &[&format!("s{number}")]).await;
    }
    old.create_stream("S0", &["s0"]).await;
    old.subscribe("s0", "S0", &new);
    publish(&new, "s0", &[], "reading").await;
    start(&mut old, &mut new).await;
    new.check("S0", "s0", &old, "S0").await.until_clean(SOON).await.assert_clean();
    eventually!(SOON, "the reason in status", {
        new.rhio.get("/api/v1/status").await.json()["patterns"][1]["code"] == "peer-lacks-feature"
    });
    finish(old, new).await;
}

async fn a_released_author_is_named_to_a_subscriber_of_mirrors(old: Version) {
    let (mut old, mut new) = tokio::join!(cluster("old", Kind::Folder, old), cluster("new", Kind::Folder, Current));
    testkit::link(&mut old, &mut new);
    new.nats.configure(testkit::NatsOptions::leaf_listener);
    new.nats.restart().await;
    new.rhio.config.nats_lines = format!("  leaf_endpoint: {}", new.nats.leaf_url().replace("nats-leaf://", ""));
    let entry = format!("{{ public_key: '{}', match: '*', mirror: true }}", old.rhio.public_key());
    new.rhio.config.extra = format!("subscribe: {{ streams: [{entry}] }}");
    new.rhio.allow_events(["peer-lacks-feature", "pattern-refused"]);
    expect_restarts(&mut new);
    old.create_stream("S", &["s"]).await;
    old.publish("s", "S");
    start(&mut old, &mut new).await;
    eventually!(SOON, "the reason in health", {
        let problems = new.rhio.get("/health").await.json()["problems"].to_string();
        if problems.contains("upgrade") { Ok(()) } else { Err(problems) }
    });
    assert_eq!(new.try_len("S").await, None);
    finish(old, new).await;
}

fn replicate_everything(site: &mut Cluster, peer: &Cluster) {
    let [publish, subscribe] = both_directions(peer);
    site.rhio.config.extra = format!("publish: {publish}\nsubscribe: {subscribe}\n");
    expect_restarts(site);
}

/// A current node cannot prove a move from a released one, which sends no inventory.
async fn move_to(version: Version, from: &Cluster, to: &Cluster) {
    if version != Current {
        return move_site(from, to).await;
    }
    runbook::wait_for_role(&to.rhio, "following", None).await;
    runbook::job(&from.rhio, "demote --all").await;
    let refused = to.rhio.cli(&["promote", "--all"]).await;
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("upgrade it"),
        "{refused:?}"
    );
    runbook::job(&to.rhio, "promote --all --force").await;
    runbook::wait_for_role(&from.rhio, "following", None).await;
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
    move_to(standby, &a, &b).await;
    consume(&b, &["2"]).await;
    admin::send(&b, 4..5).await;
    admin::holds(&a, 1..5).await;
    move_to(primary, &b, &a).await;
    consume(&a, &["3", "4"]).await;
    finish(a, b).await;
}

async fn a_whole_site_moves_to_an_upgraded_one_and_back(old: Version) {
    move_and_back(old, Current).await;
}

async fn a_whole_site_moves_to_a_released_one_and_back(old: Version) {
    move_and_back(Current, old).await;
}

with_release!(
    v0_5,
    V0_5,
    a_whole_site_moves_to_an_upgraded_one_and_back,
    a_whole_site_moves_to_a_released_one_and_back,
    a_released_author_is_named_to_a_subscriber_of_mirrors
);
with_releases_before_0_5!(a_released_node_reads_a_whole_stream_and_cannot_list_its_own);
