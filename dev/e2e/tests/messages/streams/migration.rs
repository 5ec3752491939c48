//! Streams that hold messages which the original rhio delivered.

use async_nats::{HeaderMap, jetstream};
use common::admin::caught_up;
use common::{
    SOON, counted, expect_nats_outage, expect_restarts, finish, publish, records, replicating_pair, start, stream,
    texts, wait_for_commits,
};
use testkit::{Cluster, eventually};

/// Publishes messages. With an author, as the original delivers them.
async fn store_all(cluster: &Cluster, author: Option<&str>, payloads: impl IntoIterator<Item = impl ToString>) {
    let (mut context, mut headers) = (jetstream::new(cluster.client().await), HeaderMap::new());
    context.set_timeout(SOON);
    if let Some(author) = author {
        headers.insert("X-Rhio-Signature", "5".repeat(128));
        headers.insert("X-Rhio-PublicKey", author);
    }
    let payloads: Vec<_> = payloads.into_iter().map(|payload| payload.to_string()).collect();
    for chunk in payloads.chunks(500) {
        let mut acks = Vec::new();
        for payload in chunk {
            acks.push(context.publish_with_headers("s.x", headers.clone(), payload.clone().into()).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }
}

/// Publishes a last message, and returns what this rhio has written before it.
async fn written(a: &Cluster, b: &Cluster, last: &str) -> Vec<String> {
    publish(a, "s.x", &[], last.to_owned()).await;
    eventually!(SOON, format!("'{last}' to arrive"), {
        let mut records = records(b, "S").await;
        records.retain(|record| record.header("X-Rhio-Source").is_some());
        let texts = texts(&records);
        texts.strip_suffix(&[last.to_owned()]).map(<[String]>::to_vec).ok_or_else(|| format!("{texts:?}"))
    })
}

async fn reported(b: &Cluster) -> [u64; 3] {
    let event = b.rhio.wait_for_event("original_messages_recognized", SOON).await;
    ["messages", "expired", "missing"].map(|name| event.field(name).unwrap().as_u64().unwrap())
}

#[tokio::test]
async fn only_undelivered_messages_arrive_in_both_directions() {
    let (mut a, mut b) = replicating_pair().await;
    b.publish("s.>", "S");
    a.subscribe("s.>", "S", &b);
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    let (key_a, key_b, signature) = (a.rhio.public_key(), b.rhio.public_key(), "5".repeat(128));
    store_all(&a, None, ["expired", "1", "same", "gap", "same", "2", "same"]).await;
    publish(&a, "s.x", &[("A", "1"), ("Nats-Msg-Id", "m")], "headers").await;
    publish(&a, "s.x", &[("A", "2")], "headers").await;
    store_all(&b, Some(&key_a), ["2", "expired", "same", "1", "same"]).await;
    let reordered = [("Nats-Msg-Id", "m"), ("X-Rhio-PublicKey", &key_a), ("A", "1"), ("X-Rhio-Signature", &signature)];
    publish(&b, "s.x", &reordered, "headers").await;
    store_all(&b, Some(&"7".repeat(64)), ["gap"]).await;
    store_all(&b, None, ["local", "gap"]).await;
    store_all(&a, Some(&key_b), ["local"]).await;
    stream(&a, "S").await.delete_message(1).await.unwrap();
    store_all(&a, None, ["expired"]).await;

    start(&mut a, &mut b).await;
    assert_eq!(reported(&b).await, [5, 0, 4]);
    assert_eq!(written(&a, &b, "new").await, ["gap", "same", "headers", "expired"]);
    assert_eq!(written(&b, &a, "back").await, ["gap"]);
    assert_eq!(counted(&b, "rhio_unreplicable_messages_total").await, 0.0);

    // A resync restores a deleted copy, and nothing else.
    wait_for_commits(&b, 10).await;
    stream(&b, "S").await.delete_message(4).await.unwrap();
    b.rhio.cli_ok(&["resync", "S"]).await;
    b.rhio.wait_for_event("stream_resynced", SOON).await;
    b.rhio.kill();
    b.start().await;
    assert_eq!(written(&a, &b, "later").await, ["gap", "same", "headers", "expired", "new", "1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn expired_messages_do_not_come_back() {
    let (mut a, mut b) = replicating_pair().await;
    store_all(&a, None, 0..30).await;
    store_all(&b, Some(&a.rhio.public_key()), (0..28).filter(|number| *number != 25)).await;
    stream(&b, "S").await.purge().keep(7).await.unwrap();
    start(&mut a, &mut b).await;
    assert_eq!(reported(&b).await, [7, 20, 3]);
    assert_eq!(written(&a, &b, "new").await, ["25", "28", "29"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_history_longer_than_the_window_is_matched_across_kills() {
    let (mut a, mut b) = replicating_pair().await;
    expect_restarts(&mut b);
    // Every third message is equal, and the destination lacks the last 100 of those.
    let payload = |number: u32| if number.is_multiple_of(3) { "same".to_owned() } else { number.to_string() };
    let is_missing = |number: &u32| number % 900 == 1 || *number >= 8_700 && number.is_multiple_of(3);
    let all = 0..9_000;
    store_all(&a, None, all.clone().map(payload)).await;
    store_all(&b, Some(&a.rhio.public_key()), all.clone().filter(|number| !is_missing(number)).map(payload)).await;
    b.rhio.set_env("RHIO_TEST_ORIGINAL_WINDOW", "4096");
    a.start().await;
    for point in ["record-published:6", "record-published:20"] {
        b.rhio.set_env("RHIO_FAILPOINTS", point);
        b.rhio.spawn().unwrap();
        b.rhio.wait_exit(SOON).await.expect("it dies");
    }
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.rhio.allow_event("original_messages_unverified");
    b.start().await;
    assert_eq!(reported(&b).await, [8_890, 0, 110]);
    assert_eq!(written(&a, &b, "new").await, all.filter(is_missing).map(payload).collect::<Vec<_>>());
    b.rhio.wait_for_event("original_messages_unverified", SOON).await;
    caught_up(&b).await;
    finish(a, b).await;
}
