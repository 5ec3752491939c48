//! Slow links and rate limits.

use std::time::{Duration, Instant};

use common::buckets::{Kind, bucket_pair, content, keys, put, wait_for_object};
use testkit::wan::{Line, Wan};
use testkit::{Cluster, eventually};

use super::{SOON, pair, pair_with_buckets};

/// 256 kbit/s with an RTT of 600 ms.
fn thin() -> Line {
    Line { queue: Duration::from_secs(1), ..Line::new(300, 256_000) }
}

/// Another publication. Stream and subjects have this name.
pub async fn add(a: &mut Cluster, b: &mut Cluster, name: &str) {
    let filter = format!("{name}.>");
    for cluster in [&*a, &*b] {
        cluster.create_stream(name, &[&filter]).await;
    }
    a.publish(&filter, name);
    b.subscribe(&filter, name, a);
}

pub fn assert_connected_once(cluster: &Cluster) {
    let connected = cluster.rhio.logs().iter().filter(|line| line.code() == "peer_connected").count();
    assert_eq!(connected, 1, "nothing takes the link for dead");
}

/// Publishes some messages one by one, and asserts that each arrives promptly.
pub async fn assert_few_are_fast(a: &Cluster, b: &Cluster) {
    let mut slowest = Duration::ZERO;
    let stored = b.stream_len("few").await;
    for count in stored + 1..=stored + 10 {
        common::publish(a, "few.x", &[], "now").await;
        let begun = Instant::now();
        eventually!(SOON, "a live message", b.stream_len("few").await == count);
        // The first one also waits for the subscriber to request the log.
        if count > 1 {
            slowest = slowest.max(begun.elapsed());
        }
    }
    println!("the slowest message took {slowest:?}");
    assert!(slowest < Duration::from_secs(3), "a message took {slowest:?}");
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_backlog_does_not_delay_live_messages() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    add(&mut a, &mut b, "few").await;
    wan.set_all(thin());
    // Ten minutes' worth.
    a.publisher(&["s.x"]).await.size(100_000).publish(200).await;
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "the bulk to move", wan.carried(0, 1).bytes > 300_000);
    assert_few_are_fast(&a, &b).await;
    assert_connected_once(&b);
    // Speed up the link, so that the backlog finishes.
    wan.set_all(Line::new(10, 100_000_000));
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_large_object_does_not_delay_live_messages() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair_with_buckets(&wan).await;
    add(&mut a, &mut b, "few").await;
    wan.set_all(thin());
    // Five minutes' worth.
    let object = content(1, 10_000_000);
    put(&a, "out", "large", object.clone()).await;
    common::start(&mut a, &mut b).await;
    eventually!(2 * SOON, "the object to move", wan.carried(0, 1).bytes > 300_000);
    assert_few_are_fast(&a, &b).await;
    assert!(keys(&b, "inbox").await.is_empty(), "the object was in flight throughout");
    assert_connected_once(&b);
    wan.set_all(Line::new(10, 100_000_000));
    wait_for_object(&b, "inbox", "large", &object).await;
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn catch_ups_survive_a_live_burst_that_saturates_the_link() {
    const NAMES: [&str; 5] = ["p1", "p2", "p3", "p4", "p5"];
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    for name in NAMES {
        add(&mut a, &mut b, name).await;
        a.publisher(&[&format!("{name}.x")]).await.size(50_000).publish(3).await;
    }
    common::publish(&a, "s.x", &[], "first").await;
    a.start().await;
    eventually!(SOON, "all to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= 16.0);
    // Messages that are no longer in memory have a lower priority than live ones.
    a.rhio.restart().await;
    wan.set_all(thin());
    b.start().await;
    eventually!(SOON, "the first message", b.stream_len("S").await == 1);
    // This saturates the link for 23 s. On a silent connection, a log times out after 20 s.
    a.publisher(&["s.y"]).await.size(50_000).publish(14).await;
    eventually!(2 * SOON, "the burst", b.stream_len("S").await == 15);
    let waiting = b.stream_len("p1").await + b.stream_len("p5").await;
    assert!(waiting < 6, "the burst did not go first");
    wan.set_all(Line::new(10, 100_000_000));
    for name in NAMES {
        a.check(name, &format!("{name}.>"), &b, name).await.until_clean(SOON).await.assert_clean();
    }
    assert_connected_once(&b);
    common::finish(a, b).await;
}

/// Bytes per second from `a` to `b`, over two seconds.
async fn rate(wan: &Wan) -> f64 {
    rate_to(wan, 1).await
}

async fn rate_to(wan: &Wan, site: usize) -> f64 {
    let (before, begun) = (wan.carried(0, site).bytes, Instant::now());
    tokio::time::sleep(Duration::from_secs(2)).await;
    (wan.carried(0, site).bytes - before) as f64 / begun.elapsed().as_secs_f64()
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_rate_for_one_node_slows_down_no_other() {
    let wan = Wan::new(3);
    let (mut a, mut b) = pair(&wan).await;
    let mut c = Cluster::at("c", wan.site(2)).await;
    c.create_stream("S", &["s.>"]).await;
    common::expect_departures(&mut c);
    testkit::link(&mut a, &mut c);
    c.subscribe("s.>", "S", &a);
    let nodes = |rate: &str| {
        let (b, c) = (b.rhio.public_key(), c.rhio.public_key());
        format!("[{{public_key: \"{b}\", max_rate: \"{rate}\"}}, {{public_key: \"{c}\"}}]")
    };
    a.rhio.set_env("RHIO_NODES", &nodes("8Mbit/s"));
    wan.set_all(Line::new(5, 40_000_000));
    a.publisher(&["s.x"]).await.size(50_000).publish(800).await;
    tokio::join!(a.start(), b.start(), c.start());
    eventually!(SOON, "both to move", wan.carried(0, 1).bytes > 1_000_000 && wan.carried(0, 2).bytes > 1_000_000);
    let (slow, fast) = tokio::join!(rate(&wan), rate_to(&wan, 2));
    assert!((600_000.0..1_150_000.0).contains(&slow), "{slow} bytes a second instead of a million");
    assert!(fast > 2.0 * slow, "{fast} bytes a second to the other one");
    for cluster in [&b, &c] {
        // Comparing 40 MB at every poll would keep a core busy.
        eventually!(2 * SOON, "all messages", cluster.stream_len("S").await >= 800);
        a.check("S", "s.>", cluster, "S").await.until_clean(SOON).await.assert_clean();
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn concurrent_objects_do_not_time_out_on_a_slow_link() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: \"4Mbit/s\" }".to_owned());
    // Each concurrent transfer waits longer than this for its next 64 KiB.
    b.rhio.set_env("RHIO_TEST_STALL_SECONDS", "2");
    for number in 0..40 {
        put(&a, "out", &format!("k{number}"), content(number, 100_000)).await;
    }
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "all objects", keys(&b, "inbox").await.len() == 40);
    // This also checks that no transfer timed out.
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn rate_limits_hold_and_can_be_reloaded() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    wan.set_all(Line::new(5, 100_000_000));
    a.publisher(&["s.x"]).await.size(50_000).publish(1000).await;
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: \"8Mbit/s\" }".to_owned());
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "the bulk to move", wan.carried(0, 1).bytes > 1_000_000);
    let capped = rate(&wan).await;
    assert!((600_000.0..1_150_000.0).contains(&capped), "{capped} bytes a second instead of a million");
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: \"24Mbit/s\" }".to_owned());
    a.rhio.reload();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    let raised = rate(&wan).await;
    assert!((2_000_000.0..3_400_000.0).contains(&raised), "{raised} bytes a second instead of three million");
    a.rhio.rewrite_config(|config| config.extra.clear());
    a.rhio.reload();
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}
