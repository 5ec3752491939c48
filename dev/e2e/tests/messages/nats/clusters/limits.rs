//! Clusters whose servers have different limits, and limits on consumer replicas.

use async_nats::jetstream::consumer::{AckPolicy, pull};
use common::{SOON, expect_elections, finish, publish, start, stream, texts, wait_for_records};
use futures_util::StreamExt;
use serde_json::json;
use testkit::{Cluster, eventually, link};

use super::support::{connect, three};

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_message_within_only_one_servers_max_payload_arrives() {
    const LARGE: usize = 512 * 1024;
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    connect(&mut a, &mut b, json!({})).await;
    expect_elections(&mut a);
    b.rhio.allow_event("message-too-large");
    for server in 0..2 {
        b.server(server).configure(|options| options.max_payload(64 * 1024));
        b.server(server).restart().await;
        let client = b.client().await;
        b.until_replicated(&client, &["S"]).await;
    }
    start(&mut a, &mut b).await;
    let mut expected = Vec::new();
    for number in 0..20 {
        publish(&a, "s.x", &[], format!("{number}")).await;
        expected.push(number.to_string());
        if number % 5 == 4 {
            let large = number.to_string().repeat(LARGE / 2);
            publish(&a, "s.x", &[], large.clone()).await;
            expected.push(large);
        }
    }
    let arrived = texts(&wait_for_records(&b, "S", expected.len()).await);
    assert!(arrived == expected, "all of them, in order");
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

/// NATS requires consumers of such a stream to have as many replicas as the stream.
#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_replicated_interest_stream_accepts_more_after_it_is_consumed() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], json!({"retention": "interest", "num_replicas": 3})).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_elections(&mut a);
    let ack_policy = AckPolicy::Explicit;
    let config = pull::Config { durable_name: Some("app".into()), ack_policy, ..Default::default() };
    let app = eventually!(SOON, "a consumer", stream(&b, "S").await.create_consumer(config.clone()).await);
    start(&mut a, &mut b).await;
    let mut consumed = 0;
    for round in 1..=3 {
        for number in 0..5 {
            publish(&a, "s.x", &[], format!("{round}.{number}")).await;
        }
        eventually!(SOON, format!("the messages of round {round}"), {
            let mut batch = app.fetch().max_messages(5).messages().await.expect("messages");
            while let Some(message) = batch.next().await {
                message.expect("a message").double_ack().await.expect("it is acknowledged");
                consumed += 1;
            }
            consumed == round * 5
        });
        b.rhio.restart().await;
    }
    finish(a, b).await;
}
