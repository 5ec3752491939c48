//! A collection whose member runs a release without collections.

use common::SOON;
use common::buckets::Kind;
use serde_json::json;
use testkit::eventually;

use crate::versions::{Version, cluster};

#[tokio::test]
#[ignore = "needs the released binary: make test-release"]
async fn a_member_with_an_older_release_is_reported_and_keeps_replicating() {
    let (mut new, mut old) =
        tokio::join!(cluster("new", Kind::Folder, Version::Current), cluster("old", Kind::Folder, Version::Previous));
    testkit::link(&mut new, &mut old);
    tokio::join!(new.create_stream("S", &["s.>"]), old.create_stream("S", &["s.>"]));
    new.publish("s.>", "S");
    old.subscribe("s.>", "S", &new);
    let collections = json!([{"name": "c", "members": [old.rhio.public_key()]}]);
    new.rhio.rewrite_config(|config| config.extra = format!("collections: {collections}"));
    new.rhio.allow_text("rhio-deltas.c");
    old.rhio.allow_text("rhio-deltas.c");
    common::start(&mut new, &mut old).await;
    eventually!(SOON, "the member to be reported", {
        new.rhio.get("/api/v1/status").await.json()["collections"][0]["members"][0]["state"] == "unsupported"
    });
    common::publish(&new, "s.1", &[], "one").await;
    common::wait_for_records(&old, "S", 1).await;
    common::finish(new, old).await;
}
