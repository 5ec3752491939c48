//! Source streams that drop messages: queues, limits, purges.

use std::time::Duration;

use common::{
    SOON, finish, pair, publish, records, replicating_pair, start, stream, texts, update_stream, wait_for_records,
};
use rhio_core::log::commit::Commit;
use rhio_core::log::operation::Operation;
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually};

/// Two clusters: queue Q of `a` replicates to `b`, which retains the messages.
async fn queue_pair(retention: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = pair().await;
    a.create_stream_with("Q", &["q.>"], json!({"retention": retention})).await;
    b.create_stream("Q", &["q.>"]).await;
    a.publish("q.>", "Q");
    b.subscribe("q.>", "Q", &a);
    // Messages that a stopped process had not acknowledged are redelivered after this time.
    a.rhio.set_env("RHIO_TEST_ACK_WAIT_SECONDS", "1");
    common::expect_departures(&mut b);
    (a, b)
}

/// The last commit of an author's log in a node's state stream, when there is one.
async fn last_commit(node: &Cluster, author: &Cluster) -> Option<Commit> {
    let filter = format!("$RHIO.{}.ops.{}.>", node.rhio.public_key(), author.rhio.public_key());
    let state = testkit::checker::read_stream(&node.client().await, "RHIO", &filter).await.expect("it is there");
    state.last().map(|record| Commit::decode(record.payload.clone()).expect("a commit"))
}

/// How many records the subscriber has skipped because they were gone.
async fn gone(subscriber: &Cluster, author: &Cluster) -> u64 {
    last_commit(subscriber, author).await.map_or(0, |commit| commit.gone)
}

/// Waits until the author's log covers `through`, and restarts the author to empty its cache.
async fn sign_and_restart(author: &mut Cluster, through: u64) {
    eventually!(SOON, format!("everything up to {through} to be sealed"), {
        let commit = last_commit(author, author).await;
        let last = commit.and_then(|commit| Operation::read_stored(commit.operations.last()?.clone()).ok());
        last.is_some_and(|operation| operation.through().seq.0 == through)
    });
    author.rhio.restart().await;
}

#[tokio::test]
async fn a_work_queue_keeps_its_messages_until_a_subscriber_has_them() {
    let (mut a, mut b) = queue_pair("workqueue").await;
    let mut publisher = a.publisher(&["q.a", "q.b"]).await;
    publisher.publish(300).await;
    a.start().await;
    a.rhio
        .wait_for_event(
            LogEvent::code("replication_active").has("publication").field("subject", "q.>").field("stream", "Q"),
            SOON,
        )
        .await;
    publisher.publish(100).await;
    // All are signed, and none is removed.
    let state = stream(&a, "Q").await;
    eventually!(SOON, "everything to be delivered", {
        let names: Vec<String> = futures_util::TryStreamExt::try_collect(state.consumer_names()).await.expect("names");
        let info = match names.first() {
            Some(name) => state.consumer_info(name).await.ok(),
            None => None,
        };
        info.is_some_and(|info| info.num_pending == 0 && info.num_ack_pending == 400)
    });
    assert_eq!(a.stream_len("Q").await, 400);

    b.start().await;
    let check = a.check("Q", ">", &b, "Q").await;
    check.until_clean_against(&publisher.acknowledged, SOON).await.assert_clean();
    eventually!(SOON, "the queue to be empty", a.stream_len("Q").await == 0);

    // Messages published while the subscriber is down stay in the queue.
    b.rhio.terminate().await;
    publisher.publish(200).await;
    assert_eq!(a.stream_len("Q").await, 200);
    a.rhio.restart().await;
    b.start().await;
    check.until_clean_against(&publisher.acknowledged, SOON).await.assert_clean();
    eventually!(SOON, "the queue to be empty", a.stream_len("Q").await == 0);
    assert_eq!(gone(&b, &a).await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn an_interest_stream_keeps_its_messages_until_a_subscriber_has_them() {
    let (mut a, mut b) = queue_pair("interest").await;
    a.start().await;
    // The stream has no interest until rhio's consumer exists.
    a.rhio
        .wait_for_event(
            LogEvent::code("replication_active").has("publication").field("subject", "q.>").field("stream", "Q"),
            SOON,
        )
        .await;
    let mut publisher = a.publisher(&["q.a"]).await;
    publisher.publish(200).await;
    assert_eq!(a.stream_len("Q").await, 200);
    a.rhio.terminate().await;
    publisher.publish(100).await;
    assert_eq!(a.stream_len("Q").await, 300);
    start(&mut a, &mut b).await;
    let check = a.check("Q", ">", &b, "Q").await;
    check.until_clean_against(&publisher.acknowledged, SOON).await.assert_clean();
    eventually!(SOON, "the stream to be empty", a.stream_len("Q").await == 0);
    finish(a, b).await;
}

/// This happens with a broken connection that the server has not yet noticed.
#[tokio::test]
async fn a_job_delivered_to_another_client_still_arrives_in_order() {
    let (mut a, mut b) = queue_pair("workqueue").await;
    start(&mut a, &mut b).await;
    a.rhio
        .wait_for_event(
            LogEvent::code("replication_active").has("publication").field("subject", "q.>").field("stream", "Q"),
            SOON,
        )
        .await;
    let queue = stream(&a, "Q").await;
    let names: Vec<String> = futures_util::TryStreamExt::try_collect(queue.consumer_names()).await.expect("names");
    let client = a.client().await;
    let _listens = client.subscribe("elsewhere").await.expect("it listens");
    // A second puller gets messages alternately with rhio.
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.Q.{}", names[0]);
    client.publish_with_reply(next, "elsewhere", "5".into()).await.expect("it is sent");
    client.flush().await.expect("the server has it");
    for number in 0..20 {
        publish(&a, "q.x", &[], number.to_string()).await;
    }
    let expected: Vec<_> = (0..20).map(|number| number.to_string()).collect();
    assert_eq!(texts(&wait_for_records(&b, "Q", 20).await), expected);
    eventually!(SOON, "the queue to be empty", a.stream_len("Q").await == 0);
    assert_eq!(gone(&b, &a).await, 0);
    finish(a, b).await;
}

#[tokio::test]
async fn payloads_that_wait_in_a_queue_take_no_memory() {
    let mut a = Cluster::new("a").await;
    a.create_stream_with("Q", &["q.>"], json!({"retention": "workqueue"})).await;
    a.publish("q.>", "Q");
    a.start().await;
    a.rhio
        .wait_for_event(
            LogEvent::code("replication_active").has("publication").field("subject", "q.>").field("stream", "Q"),
            SOON,
        )
        .await;
    let before = a.rhio.rss_bytes();
    // 150 MB without a subscriber.
    a.publisher(&["q.a"]).await.size(50_000).publish(3000).await;
    eventually!(SOON, "all of it to be sealed", common::counted(&a, "rhio_sealed_messages_total").await >= 3000.0);
    let grown = a.rhio.rss_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "the memory grew by {} MiB", grown >> 20);
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_queue_at_max_ack_pending_resumes_at_once_after_a_restart() {
    let (mut a, mut b) = pair().await;
    let settings = json!({"retention": "workqueue", "consumer_limits": {"max_ack_pending": 10}});
    a.create_stream_with("Q", &["q.>"], settings).await;
    b.create_stream("Q", &["q.>"]).await;
    a.publish("q.>", "Q");
    b.subscribe("q.>", "Q", &a);
    a.rhio.allow_event("queue-held-up");
    common::expect_departures(&mut b);
    let mut publisher = a.publisher(&["q.a"]).await;
    publisher.publish(50).await;
    a.start().await;
    eventually!(SOON, "ten to be sealed", common::counted(&a, "rhio_sealed_messages_total").await >= 10.0);
    a.rhio.restart().await;
    b.start().await;
    // Long before the consumer delivers them again by itself.
    let check = a.check("Q", ">", &b, "Q").await;
    check.until_clean_against(&publisher.acknowledged, Duration::from_secs(15)).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn retained_jobs_do_not_block_the_rest_of_a_queue() {
    let (mut a, mut b) = pair().await;
    b.rhio.allow_events([
        LogEvent::code("message-not-replicable"),
        LogEvent::code("messages-lost").text("not replicable"),
    ]);
    let settings = json!({"retention": "workqueue", "allow_msg_schedules": true,
                          "consumer_limits": {"max_ack_pending": 10}});
    a.create_stream_with("Q", &["q.>"], settings).await;
    b.create_stream("Q", &["q.>"]).await;
    a.publish("q.>", "Q");
    b.subscribe("q.>", "Q", &a);
    a.rhio.allow_events([
        LogEvent::code("message-not-replicable"),
        LogEvent::code("messages-lost").text("not replicable"),
    ]);
    a.rhio.set_env("RHIO_TEST_ACK_WAIT_SECONDS", "1");
    common::expect_departures(&mut b);
    // Twice the limit of unacknowledged deliveries: schedules, and messages with invalid signatures.
    for number in 0..10 {
        let target = format!("q.out.{number}");
        let schedule = [("Nats-Schedule", "@every 1h"), ("Nats-Schedule-Target", target.as_str())];
        publish(&a, &format!("q.schedule.{number}"), &schedule, "later").await;
        publish(&a, "q.forged", &[("P2panda-Header", "nonsense")], "forged").await;
    }
    let numbers = |count: usize| (0..count).map(|number| number.to_string()).collect::<Vec<_>>();
    for text in numbers(15) {
        publish(&a, "q.plain", &[], text).await;
    }
    start(&mut a, &mut b).await;
    assert_eq!(texts(&wait_for_records(&b, "Q", 15).await), numbers(15));
    a.rhio.restart().await;
    for text in &numbers(30)[15..] {
        publish(&a, "q.plain", &[], text.clone()).await;
    }
    assert_eq!(texts(&wait_for_records(&b, "Q", 30).await), numbers(30));
    eventually!(SOON, "the queue to have nothing but what stays", a.stream_len("Q").await == 20);
    finish(a, b).await;
}

#[tokio::test]
async fn a_work_queue_that_refuses_a_second_consumer_is_reported() {
    let (mut a, b) = queue_pair("workqueue").await;
    let other = json!({
        "stream_name": "Q",
        "config": {"name": "app", "durable_name": "app", "ack_policy": "explicit", "filter_subject": "q.>"},
    });
    let client = a.client().await;
    client.request("$JS.API.CONSUMER.CREATE.Q.app.q.>", other.to_string().into()).await.expect("an answer");
    a.rhio.allow_text("failed to create a consumer for 'q.>' on source stream 'Q'");
    a.start().await;
    a.rhio.wait_for_text("failed to create a consumer for 'q.>' on source stream 'Q'", SOON).await;
    let mut publisher = a.publisher(&["q.x"]).await;
    publisher.publish(10).await;
    stream(&a, "Q").await.delete_consumer("app").await.expect("it is deleted");
    let mut b = b;
    b.start().await;
    let check = a.check("Q", ">", &b, "Q").await;
    check.until_clean_against(&publisher.acknowledged, SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn messages_deleted_before_sending_are_skipped_and_counted() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
    }
    common::expect_departures(&mut b);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "1").await;
    wait_for_records(&b, "S", 1).await;
    b.rhio.terminate().await;
    for text in ["2", "3", "4", "5", "6"] {
        publish(&a, "s.x", &[], text).await;
    }
    sign_and_restart(&mut a, 6).await;
    let source = stream(&a, "S").await;
    for sequence in [3, 5, 6] {
        source.delete_message(sequence).await.expect("it is deleted");
    }
    publish(&a, "s.x", &[], "7").await;
    b.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 4).await), ["1", "2", "4", "7"]);
    eventually!(SOON, "the count", gone(&b, &a).await == 3);
    finish(a, b).await;
}

#[tokio::test]
async fn a_purged_source_continues_after_the_gap() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
    }
    common::expect_departures(&mut b);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "before").await;
    wait_for_records(&b, "S", 1).await;
    b.rhio.terminate().await;
    a.publisher(&["s.x"]).await.publish(500).await;
    sign_and_restart(&mut a, 501).await;
    stream(&a, "S").await.purge().await.expect("it is purged");
    publish(&a, "s.x", &[], "after").await;
    b.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["before", "after"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_that_keeps_its_last_messages_only_sends_those() {
    let (mut a, mut b) = replicating_pair().await;
    a.rhio.allow_event("messages-lost");
    update_stream(&a, "S", json!({"max_msgs": 50})).await;
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(300).await;
    a.start().await;
    a.rhio.wait_for_event("replication_active", SOON).await;
    publisher.publish(300).await;
    sign_and_restart(&mut a, 600).await;
    b.start().await;
    let expected = &publisher.acknowledged[550..];
    a.check("S", ">", &b, "S").await.until_clean_against(expected, SOON).await.assert_clean();
    assert_eq!(records(&a, "S").await.len(), 50);
    finish(a, b).await;
}

#[tokio::test]
async fn messages_that_expired_before_they_were_sent_are_skipped() {
    let (mut a, mut b) = replicating_pair().await;
    update_stream(&a, "S", json!({"max_age": 1_000_000_000, "duplicate_window": 1_000_000_000})).await;
    a.start().await;
    a.publisher(&["s.x"]).await.publish(100).await;
    sign_and_restart(&mut a, 100).await;
    eventually!(Duration::from_secs(10), "the source to be empty", a.stream_len("S").await == 0);
    b.start().await;
    b.rhio.wait_for_event("replication_active", SOON).await;
    publish(&a, "s.x", &[], "young").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["young"]);
    eventually!(SOON, "the count", gone(&b, &a).await == 100);
    finish(a, b).await;
}

#[tokio::test]
async fn a_publication_of_a_queue_can_be_widened() {
    for retention in ["workqueue", "interest"] {
        let (mut a, mut b) = queue_pair(retention).await;
        a.rhio.rewrite_config(|config| config.publish[0].subject = "q.a.*".into());
        common::expect_restarts(&mut b);
        b.rhio.allow_event("not-published-for-us");
        a.rhio.allow_text("failed to create a consumer");
        start(&mut a, &mut b).await;
        // The stream has no interest until rhio's consumer exists.
        a.rhio
            .wait_for_event(
                LogEvent::code("replication_active").has("publication").field("subject", "q.a.*").field("stream", "Q"),
                SOON,
            )
            .await;
        publish(&a, "q.a.1", &[], "1").await;
        wait_for_records(&b, "Q", 1).await;

        a.rhio.rewrite_config(|config| config.publish[0].subject = "q.>".into());
        a.rhio.reload();
        a.rhio
            .wait_for_event(
                LogEvent::code("replication_active").has("publication").field("subject", "q.>").field("stream", "Q"),
                SOON,
            )
            .await;
        for number in 2..5 {
            publish(&a, &format!("q.{}.{number}", if number == 3 { "b" } else { "a" }), &[], number.to_string()).await;
        }
        assert_eq!(texts(&wait_for_records(&b, "Q", 4).await), ["1", "2", "3", "4"], "{retention}");
        eventually!(SOON, format!("the {retention} stream to be empty"), a.stream_len("Q").await == 0);
        finish(a, b).await;
    }
}

#[tokio::test]
async fn unsubscribed_jobs_that_block_a_queue_are_reported() {
    let (mut a, mut b) = pair().await;
    let settings = json!({"retention": "workqueue", "consumer_limits": {"max_ack_pending": 10}});
    a.create_stream_with("Q", &["q.>"], settings).await;
    b.create_stream("Q", &["q.>"]).await;
    a.publish("q.>", "Q");
    b.subscribe("q.a.>", "Q", &a);
    a.rhio.allow_event("queue-held-up");
    common::expect_departures(&mut b);
    for _ in 0..10 {
        publish(&a, "q.b.x", &[], "nobody's").await;
    }
    publish(&a, "q.a.x", &[], "behind").await;
    start(&mut a, &mut b).await;
    let entry = common::waits_with(&a, "queue-held-up", "subscribe").await;
    assert!(entry.to_string().contains("'q.b.x'"), "{entry}");

    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "q.>".into());
    b.rhio.reload();
    wait_for_records(&b, "Q", 11).await;
    eventually!(SOON, "the publication to be active", {
        a.rhio.get("/api/v1/publications").await.json()[0]["state"] == "active"
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_lagging_subscriber_continues_after_signing_restarts() {
    let (mut a, mut b) = replicating_pair().await;
    // A few seconds' worth.
    a.rhio.rewrite_config(|config| config.extra = "network: { max_rate: \"8Mbit/s\" }".to_owned());
    a.publisher(&["s.x"]).await.size(50_000).publish(80).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "it to move", b.stream_len("S").await > 5);
    // The signer reads the stream with one of these consumers.
    let source = stream(&a, "S").await;
    let names = async || -> Vec<String> {
        futures_util::TryStreamExt::try_collect(source.consumer_names()).await.expect("names")
    };
    let before = names().await;
    for name in &before {
        source.delete_consumer(name).await.expect("it is deleted");
    }
    eventually!(SOON, "sealing to begin anew", names().await.iter().any(|name| name.starts_with("reader-")));
    publish(&a, "s.x", &[], "last").await;
    // No stall is reported.
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_that_returns_to_an_earlier_filter_reports_no_loss() {
    let (mut a, mut b) = queue_pair("workqueue").await;
    b.start().await;
    let filters = ["q.>", "q.*", "q.>"];
    for filter in filters {
        a.rhio.config.publish[0].subject = filter.into();
        a.rhio.restart().await;
        publish(&a, "q.x", &[], filter).await;
        eventually!(SOON, "the queue to be empty", a.stream_len("Q").await == 0);
        a.rhio.terminate().await;
    }
    assert_eq!(texts(&records(&b, "Q").await), filters);
    assert!(!a.rhio.has_event("messages-lost") && !b.rhio.has_event("messages-lost"));
}
