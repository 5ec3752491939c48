//! Messages that a source discarded before a subscription began are no loss to it.

use common::{SOON, counted, finish, publish, start, stream};
use testkit::{Cluster, eventually, link};

/// Subscribes to `s.x` of a stream that has discarded 15 of 20 messages. Returns both nodes' `rhio status`.
async fn subscribe_late(published: &str, was_signed: bool) -> [String; 2] {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    link(&mut a, &mut b);
    a.publish(published, "S");
    b.subscribe("s.x", "S", &a);
    a.publisher(&["s.x"]).await.publish(20).await;
    if was_signed {
        a.start().await;
        eventually!(SOON, "all to be signed", counted(&a, "rhio_sealed_messages_total").await >= 20.0);
        a.rhio.terminate().await;
    }
    stream(&a, "S").await.purge().keep(5).await.unwrap();
    start(&mut a, &mut b).await;
    if !was_signed {
        eventually!(SOON, "the author to count them", {
            a.rhio.get("/api/v1/publications").await.json()[0]["losses"]["at_most"] == 15
        });
    }
    publish(&a, "s.x", &[], "next").await;
    common::wait_for_records(&b, "S", 6).await;
    common::admin::caught_up(&b).await;
    assert_eq!(b.rhio.get("/api/v1/subscriptions").await.json()[0]["losses"]["at_most"], 0);
    let statuses = [a.rhio.cli(&["status"]).await, b.rhio.cli(&["status"]).await];
    finish(a, b).await;
    statuses.map(|output| String::from_utf8(output.stdout).unwrap())
}

#[tokio::test]
async fn a_new_subscription_to_part_of_a_publication_reports_no_loss() {
    for was_signed in [false, true] {
        for status in subscribe_late("s.>", was_signed).await {
            assert!(status.contains("s.") && !status.contains("messages lost"), "{status}");
        }
    }
}

#[tokio::test]
async fn a_new_subscription_to_a_publication_of_part_of_a_stream_reports_no_loss() {
    let [_, status] = subscribe_late("s.x", false).await;
    assert!(status.contains("s.x") && !status.contains("messages lost"), "{status}");
}
