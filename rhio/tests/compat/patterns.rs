//! A node with patterns beside a released one.

use common::buckets::Kind;
use common::{SOON, finish, publish, start};
use testkit::eventually;

use crate::versions::Version::{self, Current};
use crate::versions::{cluster, with_each_release};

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

with_each_release!(a_released_node_reads_a_whole_stream_and_cannot_list_its_own);
