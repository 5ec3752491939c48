//! Messages of any size that the servers allow.

use common::{SOON, finish, publish, records, replicating_pair, start, texts, wait_for_records};
use testkit::{Cluster, LogEvent, NatsOptions, eventually, link, until_drained};

/// Bytes that rhio's own headers may add to a message.
const HEADROOM: usize = 512;
const MIB: usize = 1 << 20;

/// Two clusters with these `max_payload` limits. Stream W replicates from `a` to `b`.
async fn with_payloads(a: usize, b: usize) -> (Cluster, Cluster) {
    let server = |max| NatsOptions::new().max_payload(max);
    let (mut a, mut b) = tokio::join!(Cluster::with("a", server(a), |r| r), Cluster::with("b", server(b), |r| r));
    link(&mut a, &mut b);
    for cluster in [&a, &b] {
        cluster.create_stream("W", &["w.>"]).await;
    }
    a.publish("w.>", "W");
    b.subscribe("w.>", "W", &a);
    (a, b)
}

/// Two clusters whose destination stream S has this limit, and skips a larger message after this grace period.
async fn with_max_msg_size(max: usize, grace_seconds: &str) -> (Cluster, Cluster) {
    let (a, mut b) = replicating_pair().await;
    common::update_stream(&b, "S", serde_json::json!({"max_msg_size": max})).await;
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", grace_seconds);
    b.rhio.allow_events(["message-not-replicable", "message-too-large", "messages-lost"]);
    common::expect_departures(&mut b);
    (a, b)
}

fn body(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n % 251) as u8).collect()
}

#[tokio::test]
async fn sizes_from_zero_to_the_default_limit() {
    let (mut a, mut b) = replicating_pair().await;
    // Around the size of a batch, and up to the server's limit of 1 MiB.
    let sizes = [0, 1, 1024, 64 * 1024, MIB / 2 - 60, MIB / 2, MIB / 2 + 1, MIB - HEADROOM];
    for size in sizes {
        publish(&a, "s.history", &[], body(size)).await;
    }
    start(&mut a, &mut b).await;
    for size in sizes {
        publish(&a, "s.live", &[], body(size)).await;
    }
    let arrived = wait_for_records(&b, "S", 2 * sizes.len()).await;
    for (record, size) in arrived.iter().zip(sizes.iter().chain(&sizes)) {
        assert!(record.payload == body(*size), "{size} bytes came as {}", record.payload.len());
    }
    a.check("S", ">", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn several_mebibytes_where_the_servers_allow_it() {
    let (mut a, mut b) = with_payloads(8 * MIB, 8 * MIB).await;
    let sizes = [MIB, 3 * MIB, 100, 8 * MIB - HEADROOM];
    for size in sizes {
        publish(&a, "w.history", &[], body(size)).await;
    }
    start(&mut a, &mut b).await;
    for size in sizes {
        publish(&a, "w.live", &[("a", "header")], body(size - 20)).await;
    }
    let report = a.check("W", ">", &b, "W").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 8);
    finish(a, b).await;
}

#[tokio::test]
async fn an_oversized_message_waits_until_the_limit_is_raised() {
    let (mut a, mut b) = with_payloads(4 * MIB, MIB).await;
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "600");
    common::expect_nats_outage(&mut b);
    b.rhio.allow_event("message-too-large");
    publish(&a, "w.small", &[], "before").await;
    publish(&a, "w.large", &[], body(2 * MIB)).await;
    publish(&a, "w.small", &[], "after").await;
    start(&mut a, &mut b).await;
    let line = b.rhio.wait_for_event("message-too-large", SOON).await;
    assert!(LogEvent::subscription().field("subject", "w.>").field("stream", "W").matches(&line), "{}", line.raw);
    for words in ["raise max_payload", "waiting", &(MIB).to_string()] {
        assert!(line.message.contains(words), "{words} in {}", line.message);
    }
    // The other entry keeps running.
    publish(&a, "s.x", &[], "not held up").await;
    wait_for_records(&b, "S", 1).await;

    b.nats.configure(|options| options.max_payload(4 * MIB));
    b.nats.restart().await;
    let report = a.check("W", ">", &b, "W").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 3);
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_that_stays_oversized_is_skipped_and_reported() {
    let (mut a, mut b) = with_payloads(4 * MIB, MIB).await;
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "1");
    b.rhio.allow_events(["message-not-replicable", "message-too-large", "messages-lost"]);
    common::expect_departures(&mut b);
    publish(&a, "w.small", &[], "before").await;
    publish(&a, "w.large", &[], body(2 * MIB)).await;
    publish(&a, "w.small", &[], "after").await;
    start(&mut a, &mut b).await;
    assert_eq!(texts(&wait_for_records(&b, "W", 2).await), ["before", "after"]);
    b.rhio.wait_for_text("skipped source message 2 ('w.large'): it is 209", SOON).await;
    // After a crash, the later messages are still known to be stored.
    b.rhio.kill();
    b.rhio.start().await;
    publish(&a, "w.large", &[], body(2 * MIB)).await;
    publish(&a, "w.small", &[], "at last").await;
    assert_eq!(texts(&wait_for_records(&b, "W", 3).await), ["before", "after", "at last"]);
    let lost = &b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["losses"];
    assert!(lost["not_replicable"].as_u64() >= Some(1), "{lost}");
    finish(a, b).await;
}

#[tokio::test]
async fn many_oversized_messages_are_counted_and_some_are_logged() {
    let (mut a, mut b) = with_max_msg_size(100, "0").await;
    a.publisher(&["s.a"]).await.publish(3_000).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "all of them to be counted", {
        b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["losses"]["not_replicable"] == 3_000
    });
    let named = b.rhio.logs().iter().filter(|line| line.message.contains("skipped source message")).count();
    assert!((1..=20).contains(&named), "{named}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_that_blocks_is_counted_although_a_later_one_needs_no_grace_period() {
    let (mut a, mut b) = with_max_msg_size(1000, "1").await;
    publish(&a, "s.payload", &[], body(2000)).await;
    // One of these leaves room for rhio's headers but not for a message id. The author rejects the longer ones.
    b.rhio.config.subscribe[0].deduplicate = true;
    a.rhio.allow_events(["message-not-replicable", "messages-lost"]);
    for len in (65_200..65_400).step_by(40) {
        publish(&a, "s.headers", &[("long", &"v".repeat(len))], "x").await;
    }
    publish(&a, "s.small", &[], "after").await;
    start(&mut a, &mut b).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["after"]);
    b.rhio.wait_for_text("exceeds the NATS header size limit", SOON).await;
    eventually!(SOON, "all of them to be counted", {
        b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["losses"]["not_replicable"] == 6
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_batch_of_many_and_one_large_message_keeps_its_order() {
    let (mut a, mut b) = replicating_pair().await;
    let mut publisher = a.publisher(&["s.a"]).await.sizes(1..=100);
    publisher.publish(1100).await;
    publish(&a, "s.a", &[], body(900_000)).await;
    publisher.publish(1100).await;
    start(&mut a, &mut b).await;
    let report = a.check("S", ">", &b, "S").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 2201);
    finish(a, b).await;
}

#[tokio::test]
async fn headers_count_as_much_as_payloads() {
    let (mut a, mut b) = replicating_pair().await;
    let value = "v".repeat(20_000);
    publish(&a, "s.x", &[("one", &value), ("two", &value), ("three", &value)], "x").await;
    let many: Vec<(String, String)> = (0..1000).map(|n| (format!("h{n}"), n.to_string())).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    publish(&a, "s.x", &many, "x").await;
    start(&mut a, &mut b).await;
    a.check("S", ">", &b, "S").await.until_clean(SOON).await.assert_clean();
    assert_eq!(records(&b, "S").await.len(), 2);
    finish(a, b).await;
}

/// With the bounds of one publication for each, the author would keep all 160 MiB, and twice.
#[tokio::test]
async fn many_publications_with_a_backlog_share_their_memory() {
    const PUBLICATIONS: usize = 40;
    const EACH: u64 = 256;
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    for number in 0..PUBLICATIONS {
        let (stream, subject) = (format!("W{number}"), format!("w.{number}"));
        for cluster in [&a, &b] {
            cluster.create_stream(&stream, &[&subject]).await;
        }
        a.publish(&subject, &stream);
        b.subscribe(&subject, &stream, &a);
        a.publisher(&[&subject]).await.size(16 * 1024).publish(EACH).await;
    }
    start(&mut a, &mut b).await;
    until_drained(SOON, "the backlog to arrive", async || {
        let mut lengths = Vec::new();
        for number in 0..PUBLICATIONS {
            lengths.push(b.stream_len(&format!("W{number}")).await);
        }
        (lengths.iter().map(|length| length.abs_diff(EACH) as usize).sum(), format!("stream lengths {lengths:?}"))
    })
    .await;
    let peaks = [&a, &b].map(|cluster| cluster.rhio.rss_peak_bytes() >> 20);
    assert!(peaks.iter().all(|peak| *peak < 256), "author and subscriber took {peaks:?} MiB");
    println!("author and subscriber took {peaks:?} MiB");
    finish(a, b).await;
}
