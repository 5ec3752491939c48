//! Forwarding by a replica that holds a log partially, out of order, or through several subscriptions.

use common::{SOON, wait_for_commits, wait_for_records};
use futures_util::StreamExt;
use testkit::{Cluster, eventually};

use super::forwarding::{chain, finish, wait_for_grant};

/// The API subject for creating a consumer.
const CONSUMERS: &str = "$JS.API.CONSUMER.CREATE";

#[tokio::test]
async fn a_replica_merges_several_subscriptions_when_forwarding() {
    for (streams, wanted, count) in
        [(["S", "S"], "s.>", 600), (["ONE", "TWO"], "s.>", 600), (["ONE", "TWO"], "s.one", 300)]
    {
        let [mut a, mut b, mut c] = chain().await;
        b.rhio.rewrite_config(|config| config.subscribe.clear());
        if streams[0] != "S" {
            common::delete_stream(&b, "S").await;
        }
        for (stream, subject) in streams.into_iter().zip(["s.one", "s.two"]) {
            if stream != "S" {
                b.create_stream(stream, &[subject]).await;
            }
            b.subscribe(subject, stream, &a);
        }
        c.rhio.rewrite_config(|config| config.subscribe[0].subject = wanted.into());
        a.publisher(&["s.one", "s.two"]).await.publish(600).await;
        common::start(&mut a, &mut b).await;
        wait_for_grant(&b).await;
        wait_for_commits(&b, 1_200).await;
        a.rhio.kill();
        c.start().await;
        let report = a.check("S", wanted, &c, "S").await.until_clean(SOON).await;
        assert_eq!((report.arrived, common::records(&c, "S").await.len()), (count, count));
        finish([a, b, c]).await;
    }
}

/// The expiry of a subscriber's forwarding grant.
async fn forwardable_until(reader: &Cluster) -> Option<String> {
    let status = reader.rhio.get("/api/v1/subscriptions").await.json();
    status[0]["forwardable_until"].as_str().map(ToOwned::to_owned)
}

#[tokio::test]
async fn a_replica_forwards_in_the_authors_order() {
    let [mut a, mut b, mut c] = chain().await;
    a.rhio.rewrite_config(|config| config.publish[0].subject = "s.narrow".into());
    common::expect_restarts(&mut b);
    // More than one operation holds, so that other messages lie between its records.
    a.publisher(&["s.narrow", "s.other"]).await.publish(3_000).await;
    common::start(&mut a, &mut b).await;
    wait_for_commits(&b, 1_500).await;
    wait_for_grant(&b).await;
    let narrow = forwardable_until(&b).await;
    a.rhio.rewrite_config(|config| config.publish[0].subject = "s.>".into());
    a.rhio.reload();
    wait_for_commits(&b, 4_500).await;
    eventually!(SOON, "the wider grant", forwardable_until(&b).await.is_some_and(|wide| Some(wide) > narrow));
    a.rhio.kill();
    c.start().await;
    let report = a.check("S", ">", &c, "S").await.until_clean(SOON).await;
    assert_eq!((report.arrived, c.stream_len("S").await), (3_000, 3_000));
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_partial_replica_does_not_rescan_its_stream_for_each_operation() {
    let [mut a, mut b, mut c] = chain().await;
    for reader in [&mut b, &mut c] {
        reader.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.wanted".into());
    }
    let mut publisher = a.publisher(&["s.wanted", "s.other"]).await;
    publisher.publish(400).await;
    tokio::join!(a.start(), b.start(), c.start());
    wait_for_records(&c, "S", 200).await;
    let client = b.client().await;
    let mut asked = client.subscribe(format!("{CONSUMERS}.>")).await.expect("it can be listened to");
    for number in 1..=5 {
        // Several share an operation, and the replica has half of them.
        publisher.publish(40).await;
        wait_for_records(&c, "S", 200 + 20 * number).await;
    }
    // A marker that follows all requests so far.
    client.publish(format!("{CONSUMERS}.S.end"), "{}".into()).await.expect("it is sent");
    let (mut begun, mut anew) = (0, 0);
    loop {
        let message = tokio::time::timeout(SOON, asked.next()).await.expect("it is heard").expect("a message");
        if message.subject.ends_with(".end") {
            break;
        }
        let question: serde_json::Value = serde_json::from_slice(&message.payload).expect("JSON");
        if question["stream_name"] == "S" {
            begun += 1;
            anew += u32::from(question["config"]["opt_start_seq"] == 1);
        }
    }
    assert!(begun > 0 && anew == 0, "of {begun} times it began {anew} times at the first message");
    finish([a, b, c]).await;
}
