//! A subscriber that stops has lost nothing, so its receipts stay as they are.

use common::buckets::{Kind, bucket_pair, put};
use common::{SOON, publish};
use serde_json::Value;
use testkit::{Cluster, eventually};

/// Many subscriptions take longer to stop, also in a release build, which ignores the test setting.
const SUBJECTS: usize = 16;

/// The author's receipts, if it has this many and all are synced.
async fn synced(author: &Cluster, count: usize) -> Result<Value, String> {
    let receipts = author.rhio.get("/api/v1/receipts").await.json();
    let synced = receipts.as_array().unwrap().iter().filter(|row| row["state"] == "synced");
    if synced.count() == count { Ok(receipts) } else { Err(receipts.to_string()) }
}

#[tokio::test]
async fn a_stopping_subscriber_withdraws_no_receipt() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    for number in 0..SUBJECTS {
        let subject = format!("s.{number}");
        a.publish(&subject, "S");
        b.subscribe(&subject, "S", &a);
        publish(&a, &subject, &[], "one").await;
    }
    put(&a, "out", "key", "content").await;
    b.rhio.set_env("RHIO_TEST_SUBSCRIPTIONS_STOP_FIRST_MILLIS", "500");
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "all receipts", synced(&a, SUBJECTS + 1).await);

    assert_eq!(b.rhio.terminate().await.code(), Some(0));
    a.rhio.wait_for_event("peer_disconnected", SOON).await;
    synced(&a, SUBJECTS + 1).await.unwrap();
    a.rhio.finish().await;
}

#[tokio::test]
async fn removing_a_subscription_withdraws_only_its_receipt() {
    let (mut a, mut b) = common::pair().await;
    for subject in ["s.kept", "s.removed"] {
        a.publish(subject, "S");
        b.subscribe(subject, "S", &a);
        publish(&a, subject, &[], "one").await;
    }
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "both receipts", synced(&a, 2).await);

    b.rhio.rewrite_config(|config| config.subscribe.truncate(1));
    b.rhio.reload();
    let receipts = eventually!(SOON, "the withdrawal", synced(&a, 1).await);
    assert_eq!([&receipts[0]["state"], &receipts[1]["state"]], ["synced", "behind"], "{receipts}");
    common::expect_departures(&mut b);
    common::finish(a, b).await;
}
