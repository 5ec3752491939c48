//! rhio stays within the limits of streams, accounts and servers.

use std::ops::Range;
use std::time::{Duration, Instant};

use async_nats::jetstream;
use common::{SOON, expect_nats_outage, finish, publish, start, texts, wait_for_records};
use serde_json::{Value, json};
use testkit::checker::Witness;
use testkit::{Cluster, NatsOptions, eventually, link};

/// Enough to need several requests and a catch-up.
const MESSAGES: usize = 300;

async fn pair(source: NatsOptions, settings: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::with("a", source, |rhio| rhio), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], settings).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    (a, b)
}

async fn publish_numbers(cluster: &Cluster, numbers: Range<usize>) {
    let context = jetstream::new(cluster.client().await);
    for number in numbers {
        let sent = context.publish("s.x", number.to_string().into()).await;
        sent.expect("it is sent").await.expect("it is stored");
    }
}

async fn arrive_before_and_after_the_start(source: NatsOptions, settings: Value) {
    let what = settings.to_string();
    let (mut a, mut b) = pair(source, settings).await;
    publish_numbers(&a, 0..MESSAGES).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", MESSAGES).await;
    publish_numbers(&a, MESSAGES..2 * MESSAGES).await;
    let found = texts(&wait_for_records(&b, "S", 2 * MESSAGES).await);
    let expected: Vec<_> = (0..2 * MESSAGES).map(|number| number.to_string()).collect();
    assert_eq!(found, expected, "{what}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_limits_its_consumers_is_read() {
    let inactive = json!({"consumer_limits": {"inactive_threshold": 30_000_000_000_u64}});
    arrive_before_and_after_the_start(NatsOptions::new(), inactive).await;
    let both = json!({"consumer_limits": {"inactive_threshold": 1_000_000_000_u64, "max_ack_pending": 7}});
    arrive_before_and_after_the_start(NatsOptions::new(), both).await;
}

#[tokio::test]
async fn a_work_queue_with_max_ack_pending_is_read() {
    let settings = json!({"retention": "workqueue", "consumer_limits": {"max_ack_pending": 10}});
    arrive_before_and_after_the_start(NatsOptions::new(), settings).await;
}

#[tokio::test]
async fn a_server_with_request_and_ack_limits_is_read() {
    let server = || NatsOptions::new().jetstream("  limits { max_request_batch: 10, max_ack_pending: 20 }");
    arrive_before_and_after_the_start(server(), json!({})).await;
    arrive_before_and_after_the_start(server(), json!({"retention": "workqueue"})).await;
}

#[tokio::test]
async fn an_account_that_limits_consumers_and_streams_is_read() {
    // Two streams: the apps' and rhio's own.
    for limit in ["max_ack_pending: 20", "max_consumers: 3", "max_streams: 2"] {
        let server = || {
            NatsOptions::new().config(&format!(
                "no_auth_user: app\naccounts {{ A {{ users: [{{ user: app, password: app }}], \
                 jetstream: {{ max_mem: -1, max_file: -1, {limit} }} }} }}"
            ))
        };
        arrive_before_and_after_the_start(server(), json!({})).await;
        arrive_before_and_after_the_start(server(), json!({"retention": "workqueue"})).await;
    }
}

/// The state is pruned periodically, as the streams drop messages. Here it fills up before that.
#[tokio::test]
async fn a_full_state_stream_is_pruned_and_replication_continues() {
    let (mut a, mut b) = pair(NatsOptions::new(), json!({"max_msgs": 100})).await;
    common::update_stream(&b, "S", json!({"max_msgs": 100})).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.rewrite_config(|config| config.nats_lines.push_str("  state: { max_bytes: 1MiB }\n"));
        cluster.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "3600");
        cluster.rhio.allow_event("messages-lost");
        cluster.rhio.allow_text("maximum bytes exceeded");
        common::expect_departures(cluster);
        cluster.rhio.allow_event("author-publishes-nothing");
    }
    start(&mut a, &mut b).await;
    let full = async |cluster: &Cluster| cluster.rhio.has_text("maximum bytes exceeded");
    let mut sent = 0;
    while !full(&a).await || !full(&b).await {
        publish_numbers(&a, sent..sent + 100).await;
        sent += 100;
        assert!(sent < 50_000, "it is never full");
    }
    publish(&a, "s.x", &[], "end").await;
    eventually!(SOON, "the last message to arrive", {
        let found = texts(&common::records(&b, "S").await);
        found.last().is_some_and(|last| last == "end")
    });
    finish(a, b).await;
}

async fn wait_for_reserve(cluster: &Cluster) {
    let (client, subject) = (cluster.client().await, format!("$RHIO.{}.reserve", cluster.rhio.public_key()));
    eventually!(SOON, "a complete reserve", {
        let info = common::admin::api(&client, "STREAM.INFO.RHIO", json!({"subjects_filter": subject})).await;
        info["state"]["subjects"][&subject] == 8
    });
}

/// Fills the source's storage with jobs of this size while its rhio is stopped. Returns the jobs.
async fn full_queue(server: NatsOptions, size: usize) -> (Cluster, Cluster, Vec<String>) {
    let (mut a, mut b) = pair(server, json!({"retention": "workqueue"})).await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    a.rhio.allow_events(["nats-storage-full", "state-full"]);
    a.start().await;
    wait_for_reserve(&a).await;
    a.rhio.terminate().await;
    let (context, mut jobs) = (jetstream::new(a.client().await), Vec::new());
    loop {
        let job = format!("{:0size$}", jobs.len());
        if let Err(error) = context.publish("s.x", job.clone().into()).await.expect("it is sent").await {
            assert!(error.to_string().contains("resource"), "{error}");
            return (a, b, jobs);
        }
        jobs.push(job);
    }
}

async fn assert_drains(a: Cluster, b: Cluster, jobs: &[String]) {
    eventually!(4 * SOON, "the queue to drain", a.stream_len("S").await == 0);
    assert!(texts(&wait_for_records(&b, "S", jobs.len()).await) == jobs, "each job once and in order");
    wait_for_reserve(&a).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_that_fills_the_server_or_the_account_drains() {
    let account =
        "no_auth_user: app\naccounts { A { jetstream: { max_file: 4MB }, users: [{ user: app, password: app }] } }";
    for server in [NatsOptions::new().jetstream("  max_file_store: 4MB"), NatsOptions::new().config(account)] {
        let (mut a, mut b, jobs) = full_queue(server, 4000).await;
        start(&mut a, &mut b).await;
        assert_drains(a, b, &jobs).await;
    }
}

/// The operations of these small jobs need several times the reserve.
#[tokio::test]
async fn a_full_queue_drains_after_a_restart_with_the_reserve_used_up() {
    let (mut a, mut b, jobs) = full_queue(NatsOptions::new().jetstream("  max_file_store: 3MB"), 100).await;
    a.start().await;
    eventually!(SOON, "the reserve to be used", common::counted(&a, "rhio_sealed_messages_total").await > 5000.0);
    common::waits_with(&a, "nats-storage-full", "free space").await;
    a.rhio.restart().await;
    assert_eq!(a.stream_len("S").await, jobs.len() as u64, "no subscriber has stored a job");
    b.start().await;
    assert_drains(a, b, &jobs).await;
}

#[tokio::test]
async fn a_message_above_the_source_limit_arrives_if_the_destination_accepts_it() {
    const LARGE: usize = 5 * 1024 * 1024;
    let (mut a, mut b) = tokio::join!(
        Cluster::with("a", NatsOptions::new().max_payload(2 * LARGE), |rhio| rhio),
        Cluster::with("b", NatsOptions::new().max_payload(2 * LARGE), |rhio| rhio),
    );
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    for number in 0..3 {
        publish(&a, "s.x", &[], format!("before {number}")).await;
    }
    publish(&a, "s.x", &[], vec![b'x'; LARGE]).await;
    for number in 0..3 {
        publish(&a, "s.x", &[], format!("behind {number}")).await;
    }
    expect_nats_outage(&mut a);
    a.rhio.start().await;
    eventually!(SOON, "all of it to be sealed", common::counted(&a, "rhio_sealed_messages_total").await >= 7.0);
    a.rhio.terminate().await;
    a.nats.configure(|options| options.max_payload(1024 * 1024));
    a.nats.restart().await;
    start(&mut a, &mut b).await;
    let records = wait_for_records(&b, "S", 7).await;
    assert_eq!(records[3].payload.len(), LARGE);
    finish(a, b).await;
}

/// Asserts that everything arrives once and in order, also for a live consumer, with few warnings.
async fn overrun(server: NatsOptions, destination: Value, count: u64) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", server, |rhio| rhio));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], destination).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    common::expect_nats_outage(&mut b);
    // An overloaded server is slow to release the claim of a closed connection.
    b.rhio.allow_events(["nats-overrun", "same-key-twice"]);
    let mut publisher = a.publisher(&["s.a", "s.b"]).await;
    publisher.publish(count).await;
    let witness = Witness::of(&b.client().await, "S");
    start(&mut a, &mut b).await;
    let check = a.check("S", "s.>", &b, "S").await;
    wait_for_records(&b, "S", count as usize).await;
    let report = check.until_clean(SOON).await;
    report.assert_clean();
    assert_eq!(report.arrived as u64, count);
    let last = common::stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(last, count, "nothing was taken out and written again");
    assert_eq!(witness.until(count as usize, SOON).await.len() as u64, count);
    let loud = b.rhio.logs().iter().filter(|line| line.is_loud()).count();
    assert!(loud < 20, "{loud} loud lines");
    finish(a, b).await;
}

#[tokio::test]
async fn writes_slow_down_when_the_server_drops_them() {
    let server = || NatsOptions::new().jetstream("  max_buffered_msgs: 200");
    overrun(server(), json!({}), 30_000).await;
    // A stream that may reject records.
    overrun(server(), json!({"max_msg_size": 100_000}), 10_000).await;
    // Less than a burst.
    overrun(NatsOptions::new().jetstream("  max_buffered_msgs: 50"), json!({}), 3_000).await;
}

/// This many subscriptions catch up into one stream. Returns how often one restarted in the middle of a write.
async fn share_a_stream(server: NatsOptions, subscriptions: usize) -> usize {
    const COUNT: u64 = 12_000;
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", server, |rhio| rhio));
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    link(&mut a, &mut b);
    let subjects: Vec<_> = (0..subscriptions).map(|number| format!("s.{number}")).collect();
    for subject in &subjects {
        a.publish(subject, "S");
        b.subscribe(subject, "S", &a);
    }
    // Probing the ingest queue may cost another subscription a write to the state stream.
    common::expect_nats_outage(&mut b);
    // An overloaded server is slow to release the claim of a closed connection.
    b.rhio.allow_events(["nats-overrun", "same-key-twice"]);
    a.publisher(&subjects.iter().map(String::as_str).collect::<Vec<_>>()).await.publish(COUNT).await;
    start(&mut a, &mut b).await;
    eventually!(3 * SOON, "all of them to arrive", b.stream_len("S").await >= COUNT);
    for subject in &subjects {
        a.check("S", subject, &b, "S").await.until_clean(SOON).await.assert_clean();
    }
    let last = common::stream(&b, "S").await.cached_info().state.last_sequence;
    assert_eq!(last, COUNT, "nothing was taken out and written again");
    let interrupted = common::buckets::lines_with(&b, "uncommitted_messages_found");
    finish(a, b).await;
    interrupted
}

#[tokio::test]
async fn subscriptions_into_one_stream_share_a_short_queue() {
    share_a_stream(NatsOptions::new().jetstream("  max_buffered_msgs: 200"), 8).await;
}

#[tokio::test]
async fn subscriptions_into_one_stream_do_not_interrupt_each_other() {
    assert_eq!(share_a_stream(NatsOptions::new(), 30).await, 0);
}

/// How many messages the server stores sequentially in this time.
async fn stored_within(cluster: &Cluster, time: Duration) -> u64 {
    const SOME: u32 = 50;
    cluster.create_stream("T", &["t.x"]).await;
    let context = jetstream::new(cluster.client().await);
    let begun = Instant::now();
    for _ in 0..SOME {
        context.publish("t.x", "".into()).await.expect("it is sent").await.expect("it is stored");
    }
    (f64::from(SOME) * time.as_secs_f64() / begun.elapsed().as_secs_f64()) as u64
}

/// Interrupts a subscription while the server still stores what it was sent.
async fn interrupt_while_it_stores(is_killed: bool) {
    let slow = NatsOptions::new().sync_interval("always");
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::with("b", slow, |rhio| rhio));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    b.rhio.allow_event("nats-overrun");
    let count = stored_within(&b, Duration::from_secs(5)).await.clamp(500, 20_000);
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(count).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "a part to be stored", b.stream_len("S").await > count / 10);
    if is_killed {
        b.rhio.kill();
        b.start().await;
    } else {
        a.rhio.restart().await;
    }
    // Any duplicate would arrive before this message.
    publisher.publish(1).await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn writes_queued_at_a_slow_server_are_not_resent() {
    tokio::join!(interrupt_while_it_stores(true), interrupt_while_it_stores(false));
}

#[tokio::test]
async fn writes_respect_a_small_server_buffer() {
    overrun(NatsOptions::new().jetstream("  max_buffered_size: 300000"), json!({}), 20_000).await;
}

#[tokio::test]
async fn a_last_message_near_max_pending_blocks_nothing() {
    let server = || NatsOptions::new().config("max_payload: 100KB\nmax_pending: 100KB");
    let (mut a, mut b) =
        tokio::join!(Cluster::with("a", server(), |rhio| rhio), Cluster::with("b", server(), |rhio| rhio));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "before").await;
    publish(&a, "s.x", &[], vec![b'x'; 90_000]).await;
    common::wait_for_commits(&b, 2).await;
    a.rhio.restart().await;
    b.rhio.restart().await;
    publish(&a, "s.x", &[], "behind").await;
    wait_for_records(&b, "S", 3).await;
    finish(a, b).await;
}

#[tokio::test]
async fn reads_respect_a_small_max_pending() {
    let server = NatsOptions::new().config("max_payload: 64KB\nmax_pending: 100KB");
    let (mut a, mut b) = pair(server, json!({})).await;
    expect_nats_outage(&mut a);
    let expected: Vec<_> = (0..5000).map(|number| format!("{number:01000}")).collect();
    let context = jetstream::new(a.client().await);
    for text in &expected {
        context.publish("s.x", text.clone().into()).await.expect("it is sent").await.expect("it is stored");
    }
    start(&mut a, &mut b).await;
    assert!(texts(&wait_for_records(&b, "S", expected.len()).await) == expected);
    finish(a, b).await;
}
