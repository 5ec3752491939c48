//! Lost messages are counted on both sides, by cause.

use async_nats::jetstream;
use common::{SOON, finish, publish, start, stream, texts, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, eventually, link};

/// A stream S at both ends, published under `filter`.
async fn pair(subjects: &[&str], filter: &str, settings: Value) -> (Cluster, Cluster) {
    pair_of(subjects, filter, filter, settings).await
}

/// Like [`pair`], with the subscription filter `wanted`.
async fn pair_of(subjects: &[&str], filter: &str, wanted: &str, settings: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", subjects, settings).await;
    b.create_stream("S", subjects).await;
    link(&mut a, &mut b);
    a.publish(filter, "S");
    b.subscribe(wanted, "S", &a);
    (a, b)
}

async fn publish_numbers(cluster: &Cluster, count: usize) {
    let context = jetstream::new(cluster.client().await);
    for number in 0..count {
        let sent = context.publish("s.x", number.to_string().into()).await;
        sent.expect("it is sent").await.expect("it is stored");
    }
}

/// The loss counters of the publication and the subscription.
async fn loss_reports(a: &Cluster, b: &Cluster) -> [Value; 2] {
    let of = async |cluster: &Cluster, list: &str| {
        cluster.rhio.get(&format!("/api/v1/{list}")).await.json()[0]["losses"].clone()
    };
    [of(a, "publications").await, of(b, "subscriptions").await]
}

/// The report for an unknown number of messages lost before signing, with this upper bound.
fn unknown_loss(at_most: u64) -> Value {
    let unknown = Value::Null;
    json!({
        "gone_before_signing": unknown, "gone_before_fetching": 0, "not_replicable": 0, "at_least": 0, "at_most": at_most
    })
}

/// The losses of the publication and the subscription: before signing, before fetching, not replicable.
async fn losses(a: &Cluster, b: &Cluster) -> [[u64; 3]; 2] {
    let mut both = [[0; 3]; 2];
    for (of, (cluster, list)) in both.iter_mut().zip([(a, "publications"), (b, "subscriptions")]) {
        let entry = cluster.rhio.get(&format!("/api/v1/{list}")).await.json()[0].clone();
        let names = ["gone_before_signing", "gone_before_fetching", "not_replicable"];
        *of = names.map(|name| entry["losses"][name].as_u64().expect("a number"));
        assert_eq!(entry["gone"], of[0] + of[1], "{entry}");
        assert_eq!(entry["unreplicable"], of[2], "{entry}");
    }
    both
}

#[tokio::test]
async fn messages_dropped_before_the_first_start_count_as_gone() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({"max_msgs": 100})).await;
    publish_numbers(&a, 1000).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 100).await;
    eventually!(SOON, "both to count", losses(&a, &b).await == [[900, 0, 0]; 2]);
    // The author reports its signing lag separately from the messages.
    eventually!(SOON, "no lag", {
        let lag = b.rhio.get("/api/v1/subscriptions").await.json()[0]["lag"].clone();
        if lag["messages"] == 0 && lag["bytes"] == 0 { Ok(()) } else { Err(lag.to_string()) }
    });
    assert_eq!(b.rhio.get("/api/v1/subscriptions").await.json()[0]["applied"]["messages"], 100);
    let metrics = b.rhio.get("/metrics").await.body;
    let counted = metrics.lines().find(|line| line.contains("lost_messages") && line.contains("gone-before-signing"));
    assert!(counted.is_some_and(|line| line.ends_with(" 900")), "{counted:?}");
    for cluster in [&a, &b] {
        // History from before replication began is no loss: no warning, and health is unaffected.
        cluster.rhio.wait_for_event("messages_skipped", SOON).await;
        eventually!(SOON, "it to be healthy", cluster.rhio.get("/health").await.json()["status"] == "Running");
    }
    // The count survives a restart, and is not doubled.
    b.rhio.restart().await;
    publish(&a, "s.x", &[], "behind").await;
    wait_for_records(&b, "S", 101).await;
    eventually!(SOON, "the subscriber to go on", losses(&a, &b).await == [[900, 0, 0], [0, 0, 0]]);
    finish(a, b).await;
}

#[tokio::test]
async fn earlier_losses_are_counted_on_an_idle_stream() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({})).await;
    publish_numbers(&a, 100).await;
    stream(&a, "S").await.purge().await.expect("it is purged");
    start(&mut a, &mut b).await;
    eventually!(SOON, "the author to count", losses(&a, &b).await == [[100, 0, 0], [0; 3]]);
    // Subscribers learn of it with the next message, and neither side counts it twice.
    publish(&a, "s.x", &[], "behind").await;
    wait_for_records(&b, "S", 1).await;
    eventually!(SOON, "both to count", losses(&a, &b).await == [[100, 0, 0]; 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn purges_and_deletes_during_downtime_count_as_gone() {
    let (mut a, mut b) = pair(&["s.>", "other"], ">", json!({})).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
    }
    publish_numbers(&a, 10).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    a.rhio.terminate().await;
    publish_numbers(&a, 30).await;
    let source = stream(&a, "S").await;
    source.purge().sequence(31).await.expect("it is purged");
    source.delete_message(35).await.expect("it is deleted");
    a.rhio.start().await;
    wait_for_records(&b, "S", 19).await;
    // 11 to 30, and 35.
    eventually!(SOON, "both to count", losses(&a, &b).await == [[21, 0, 0]; 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn queue_losses_during_downtime_count_as_gone() {
    for retention in ["workqueue", "interest"] {
        let (mut a, mut b) = pair(&["s.>"], "s.>", json!({"retention": retention})).await;
        for cluster in [&mut a, &mut b] {
            cluster.rhio.allow_event("messages-lost");
        }
        start(&mut a, &mut b).await;
        a.rhio.wait_for_event("log_started", SOON).await;
        eventually!(SOON, "rhio to work on the queue", {
            let info = stream(&a, "S").await.cached_info().state.consumer_count;
            info > 0
        });
        publish_numbers(&a, 10).await;
        wait_for_records(&b, "S", 10).await;
        a.rhio.kill();
        publish_numbers(&a, 30).await;
        stream(&a, "S").await.purge().await.expect("it is purged");
        a.rhio.start().await;
        publish(&a, "s.x", &[], "behind").await;
        wait_for_records(&b, "S", 11).await;
        eventually!(SOON, format!("both to count: {retention}"), losses(&a, &b).await == [[30, 0, 0]; 2]);
        finish(a, b).await;
    }
}

#[tokio::test]
async fn unused_sequences_and_other_subjects_are_no_losses() {
    for (settings, filter, stored) in [
        (json!({"first_seq": 5_000_000_000_u64}), "s.>", 20),
        (json!({"max_msgs_per_subject": 3}), "s.>", 3),
        (json!({}), "s.x", 20),
    ] {
        let (mut a, mut b) = pair(&["s.>"], filter, settings).await;
        publish_numbers(&a, 20).await;
        start(&mut a, &mut b).await;
        wait_for_records(&b, "S", stored).await;
        assert_eq!(losses(&a, &b).await, [[0; 3]; 2], "{filter}");
        finish(a, b).await;
    }
}

#[tokio::test]
async fn losses_on_unknown_subjects_are_reported_as_a_bound() {
    let (mut a, mut b) = pair(&["s.>"], "s.x", json!({"max_msgs": 10})).await;
    publish_numbers(&a, 30).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 10).await;
    eventually!(SOON, "the author to report it", loss_reports(&a, &b).await[0] == unknown_loss(20));
    // To the subscriber those were history, unlike the next ones.
    common::wait_for_commits(&b, 10).await;
    common::expect_departures(&mut b);
    a.rhio.terminate().await;
    publish_numbers(&a, 30).await;
    a.start().await;
    eventually!(SOON, "the author to report it again", loss_reports(&a, &b).await[0] == unknown_loss(20));
    wait_for_records(&b, "S", 20).await;
    publish(&a, "s.x", &[], "behind").await;
    eventually!(SOON, "the subscriber to report it", loss_reports(&a, &b).await[1] == unknown_loss(20));
    for (cluster, entry) in [(&a, "publication"), (&b, "subscription")] {
        let metrics = cluster.rhio.get("/metrics").await.body;
        let bound = format!("rhio_{entry}_lost_messages_at_most{{");
        let bound = metrics.lines().find(|line| line.starts_with(&bound));
        assert!(bound.is_some_and(|line| line.ends_with(" 20")), "{bound:?}");
        assert!(!metrics.contains("gone-before-signing"), "what is unknown is absent");
        cluster.rhio.wait_for_event("messages_possibly_lost", SOON).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn queue_losses_before_rhios_consumer_are_reported_as_a_bound() {
    // An interest stream keeps nothing without a consumer. Other consumers may have taken what a bounded queue lacks.
    for (settings, left) in
        [(json!({"retention": "interest"}), 0), (json!({"retention": "workqueue", "max_msgs": 10}), 10)]
    {
        let (mut a, mut b) = pair(&["s.>"], "s.>", settings).await;
        publish_numbers(&a, 30).await;
        start(&mut a, &mut b).await;
        wait_for_records(&b, "S", left).await;
        eventually!(SOON, "the author to report it", loss_reports(&a, &b).await[0] == unknown_loss(30 - left as u64));
        publish(&a, "s.x", &[], "behind").await;
        common::wait_for_commits(&b, u32::try_from(left).unwrap() + 1).await;
        assert_eq!(loss_reports(&a, &b).await[1]["at_most"], 0, "it predates the subscription");
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_purge_of_mixed_subjects_is_reported_as_a_bound() {
    let (mut a, mut b) = pair(&["s.>"], "s.x", json!({})).await;
    publish(&a, "s.other", &[], "before").await;
    publish_numbers(&a, 10).await;
    publish(&a, "s.other", &[], "behind").await;
    stream(&a, "S").await.purge().filter("s.x").await.expect("it is purged");
    start(&mut a, &mut b).await;
    eventually!(SOON, "the author to report it", loss_reports(&a, &b).await[0] == unknown_loss(10));
    finish(a, b).await;
}

#[tokio::test]
async fn jobs_consumed_by_others_are_no_loss_to_a_filtered_subscription() {
    let (mut a, mut b) = pair_of(&["s.>"], "s.>", "s.y", json!({"retention": "workqueue"})).await;
    for _ in 0..5 {
        publish(&a, "s.y", &[], "for the first").await;
    }
    publish(&a, "s.x", &[], "for the second").await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 5).await;
    eventually!(SOON, "the queue to have nothing else", a.stream_len("S").await == 1);
    // Clear the cache of recently signed messages.
    a.rhio.restart().await;
    b.subscribe("s.x", "S", &a);
    b.rhio.restart().await;
    wait_for_records(&b, "S", 6).await;
    for (cluster, list) in [(&a, "publications"), (&b, "subscriptions")] {
        for entry in cluster.rhio.get(&format!("/api/v1/{list}")).await.json().as_array().expect("a list") {
            assert_eq!(entry["losses"]["at_most"], 0, "{entry}");
        }
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_filtered_subscription_gets_a_bound_on_its_losses() {
    let (mut a, mut b) = pair_of(&["s.>"], "s.>", "s.x", json!({"max_msgs": 100})).await;
    a.rhio.allow_event("messages-lost");
    common::expect_departures(&mut b);
    publish_numbers(&a, 1).await;
    start(&mut a, &mut b).await;
    common::wait_for_commits(&b, 1).await;
    a.rhio.terminate().await;
    publish_numbers(&a, 1000).await;
    a.start().await;
    wait_for_records(&b, "S", 101).await;
    eventually!(SOON, "the subscriber to report it", loss_reports(&a, &b).await[1] == unknown_loss(900));
    assert_eq!(loss_reports(&a, &b).await[0]["gone_before_signing"], 900);
    finish(a, b).await;
}

#[tokio::test]
async fn a_filtered_subscription_counts_losses_after_signing() {
    let (mut a, mut b) = pair_of(&["s.>"], "s.>", "s.x", json!({})).await;
    start(&mut a, &mut b).await;
    publish(&a, "s.y", &[], "first").await;
    eventually!(SOON, "a checkpoint", b.rhio.get("/api/v1/subscriptions").await.json()[0]["applied"]["messages"] == 1);
    b.rhio.terminate().await;
    for number in 0..10 {
        publish(&a, if number % 2 == 0 { "s.x" } else { "s.y" }, &[], number.to_string()).await;
    }
    eventually!(SOON, "all to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= 11.0);
    // Clear the cache of recently signed messages.
    a.rhio.restart().await;
    stream(&a, "S").await.purge().sequence(8).await.expect("it is purged");
    b.start().await;
    wait_for_records(&b, "S", 2).await;
    // Losses are counted with the checkpoint, which follows the write.
    eventually!(SOON, "the last checkpoint", loss_reports(&a, &b).await[1]["at_most"].as_u64() >= Some(3));
    let both = loss_reports(&a, &b).await;
    assert_eq!(both[1]["gone_before_fetching"], Value::Null, "{both:?}");
    // 2, 4 and 6 were wanted.
    assert!((3..=6).contains(&both[1]["at_most"].as_u64().expect("a number")), "{both:?}");
    finish(a, b).await;
}

/// The position up to which the author has recorded scanning its stream.
async fn seen(a: &Cluster) -> u64 {
    checkpoint(a).await[0]
}

/// The author's stored loss checkpoint: next sequence, holes, and possible losses that no operation reports.
async fn checkpoint(a: &Cluster) -> Vec<u64> {
    let state = stream(a, "RHIO").await;
    let subject = format!("$RHIO.{}.seen.*", a.rhio.public_key());
    let Ok(message) = state.get_last_raw_message_by_subject(&subject).await else { return vec![0; 3] };
    String::from_utf8_lossy(&message.payload).split(' ').map(|number| number.parse().expect("a number")).collect()
}

#[tokio::test]
async fn a_restart_before_the_periodic_checkpoint_neither_invents_nor_hides_a_possible_loss() {
    let (mut a, mut b) = pair(&["s.>"], "s.y", json!({"max_msgs": 100})).await;
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "3600");
    start(&mut a, &mut b).await;
    publish(&a, "s.y", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    // Another subject fills the stream, and then replaces a part of it.
    publish_numbers(&a, 100).await;
    eventually!(SOON, "a checkpoint", seen(&a).await > 50);
    publish_numbers(&a, 30).await;
    a.rhio.restart().await;
    publish(&a, "s.y", &[], "second").await;
    wait_for_records(&b, "S", 2).await;
    assert_eq!(losses(&a, &b).await, [[0; 3]; 2]);

    a.rhio.kill();
    publish(&a, "s.y", &[], "lost").await;
    publish_numbers(&a, 109).await;
    a.rhio.start().await;
    eventually!(SOON, "a checkpoint with the loss", checkpoint(&a).await[2] == 10);
    a.rhio.restart().await;
    publish(&a, "s.y", &[], "third").await;
    eventually!(SOON, "the subscriber to report it", loss_reports(&a, &b).await[1] == unknown_loss(10));
    finish(a, b).await;
}

#[tokio::test]
async fn other_subjects_cause_no_possible_loss_across_a_restart() {
    let (mut a, mut b) = pair(&["s.>"], "s.x", json!({"max_msgs": 1000})).await;
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    let context = jetstream::new(a.client().await);
    for round in 1..=4 {
        for _ in 0..500 {
            let sent = context.publish("s.other", "".into()).await;
            sent.expect("it is sent").await.expect("it is stored");
        }
        eventually!(SOON, "rhio to have scanned them", seen(&a).await > round * 500);
    }
    a.rhio.restart().await;
    publish(&a, "s.x", &[], "second").await;
    wait_for_records(&b, "S", 2).await;
    assert_eq!(losses(&a, &b).await, [[0; 3]; 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn subjects_added_during_a_read_are_no_losses() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({})).await;
    start(&mut a, &mut b).await;
    publish_numbers(&a, 5).await;
    common::update_stream(&a, "S", json!({"subjects": ["s.>", "t.>"]})).await;
    for _ in 0..5 {
        publish(&a, "t.x", &[], "another's").await;
        publish(&a, "s.x", &[], "one more").await;
    }
    wait_for_records(&b, "S", 10).await;
    assert_eq!(losses(&a, &b).await, [[0; 3]; 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn evicted_replicas_of_other_authors_are_no_losses() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({"max_msgs": 10})).await;
    b.publish("s.>", "S");
    a.subscribe("s.>", "S", &b);
    common::expect_departures(&mut b);
    start(&mut a, &mut b).await;
    // A message that leaves before the publisher has read it counts as possibly lost, so never more than ten are unread.
    let source = stream(&a, "S").await;
    for count in (10..=100).step_by(10) {
        publish_numbers(&b, 10).await;
        eventually!(SOON, format!("the publisher to read {count} messages"), {
            let consumers: Vec<_> = futures_util::TryStreamExt::try_collect(source.consumers()).await.expect("a list");
            consumers.iter().any(|info| info.name.starts_with("reader-") && info.delivered.stream_sequence >= count)
        });
    }
    publish(&a, "s.x", &[], "behind").await;
    wait_for_records(&b, "S", 101).await;
    a.rhio.restart().await;
    publish(&a, "s.x", &[], "behind that").await;
    wait_for_records(&b, "S", 102).await;
    assert_eq!(losses(&a, &b).await, [[0; 3]; 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn messages_received_from_an_earlier_log_are_not_lost() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({"max_msgs": 50})).await;
    publish_numbers(&a, 40).await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 40).await;
    a.rhio.terminate().await;
    // 40 are there, 41 to 60 follow, and 1 to 10 are dropped, which the subscriber has. The author begins a new log.
    publish_numbers(&a, 20).await;
    let context = jetstream::new(a.client().await);
    context.delete_stream("RHIO").await.expect("it is deleted");
    a.rhio.allow_events([
        "log_entries_recovered",
        "log_recovered",
        "log_restarted_unconfirmed",
        "messages-lost",
        "state_stream_recreated",
        "subscriber_log_mismatch",
    ]);
    common::expect_departures(&mut a);
    a.rhio.start().await;
    wait_for_records(&b, "S", 60).await;
    assert_eq!(losses(&a, &b).await[1], [0; 3]);
    finish(a, b).await;
}

#[tokio::test]
async fn oversized_headers_block_nothing_and_stay_in_a_queue() {
    let (mut a, mut b) = pair(&["s.>"], "s.>", json!({"retention": "workqueue"})).await;
    b.rhio.allow_events([
        LogEvent::code("message-not-replicable"),
        LogEvent::code("messages-lost").text("not replicable"),
    ]);
    a.rhio.allow_events([
        LogEvent::code("message-not-replicable"),
        LogEvent::code("messages-lost").text("not replicable"),
    ]);
    let (most, too_many) = ("v".repeat(65_000), "v".repeat(65_400));
    publish(&a, "s.x", &[("X-Long", most.as_str())], "before").await;
    publish(&a, "s.x", &[("X-Long", too_many.as_str())], "too much").await;
    publish(&a, "s.x", &[], "behind").await;
    start(&mut a, &mut b).await;
    let found = texts(&wait_for_records(&b, "S", 2).await);
    assert_eq!(found, ["before", "behind"]);
    eventually!(SOON, "both to count it", losses(&a, &b).await == [[0, 0, 1]; 2]);
    eventually!(SOON, "the queue to have nothing else", a.stream_len("S").await == 1);
    let entry = a.rhio.get("/api/v1/publications").await.json()[0].clone();
    assert_eq!(entry["last_error_code"], "message-not-replicable", "{entry}");
    let lag = async || b.rhio.get("/api/v1/subscriptions").await.json()[0]["lag"]["messages"].clone();
    eventually!(SOON, "nothing to be missing", lag().await == 0);
    finish(a, b).await;
}

#[tokio::test]
async fn values_that_were_replaced_while_a_subscriber_was_away_do_not_degrade_health() {
    let newest = json!({"max_msgs_per_subject": 1});
    let (mut a, mut b) = pair(&["s.>"], "s.>", newest.clone()).await;
    common::update_stream(&b, "S", newest).await;
    common::expect_departures(&mut b);
    start(&mut a, &mut b).await;
    publish(&a, "s.other", &[], "first").await;
    common::wait_for_commits(&b, 1).await;
    b.rhio.terminate().await;
    for signed in [2.0, 3.0] {
        publish(&a, "s.x", &[], "value").await;
        eventually!(SOON, "it to be signed", common::counted(&a, "rhio_sealed_messages_total").await >= signed);
    }
    // Clear the cache of recently signed messages.
    a.rhio.restart().await;
    b.start().await;
    eventually!(SOON, "both to count it", losses(&a, &b).await == [[0, 1, 0]; 2]);
    for cluster in [&a, &b] {
        eventually!(SOON, "it to be healthy", cluster.rhio.get("/health").await.json()["status"] == "Running");
    }
    finish(a, b).await;
}
