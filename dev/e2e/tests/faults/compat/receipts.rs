//! Receipts beside `1b73891` nodes, which neither send nor accept them.

use common::buckets::Kind;
use common::{finish, publish, start, wait_for_records};

use crate::compat::versions::Version::{Current, V0_2};
use crate::compat::versions::cluster;

#[tokio::test]
#[ignore = "needs the released binary: make test-release"]
async fn an_old_peer_replicates_and_shows_as_not_supporting_receipts() {
    let (mut new, mut old) = tokio::join!(cluster("new", Kind::Folder, Current), cluster("old", Kind::Folder, V0_2));
    testkit::link(&mut new, &mut old);
    for (cluster, subject) in [(&mut new, "s.new"), (&mut old, "s.old")] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.publish(subject, "S");
        publish(cluster, subject, &[], "first").await;
    }
    new.subscribe("s.old", "S", &old);
    old.subscribe("s.new", "S", &new);
    start(&mut new, &mut old).await;
    tokio::join!(wait_for_records(&new, "S", 2), wait_for_records(&old, "S", 2));

    assert!(new.rhio.cli_ok(&["receipts"]).await.contains("receipts not supported"));
    let wait = new.rhio.cli(&["wait", "S", "--node", &old.rhio.public_key(), "--timeout", "1h"]).await;
    assert_eq!(wait.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&wait.stderr).contains("receipts not supported"));

    publish(&old, "s.old", &[], "second").await;
    wait_for_records(&new, "S", 3).await;
    // The old node would have logged a protocol violation for any new frame.
    finish(new, old).await;
}
