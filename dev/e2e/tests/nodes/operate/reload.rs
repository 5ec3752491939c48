//! The configuration is read again on SIGHUP and when the file changes; unchanged entries keep running.

use std::collections::BTreeSet;

use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use common::{
    SOON, finish, pair, publish, records, replicating_pair, start, stream, subjects, texts, update_stream,
    wait_for_commits, wait_for_records,
};
use futures_util::StreamExt;
use serde_json::json;
use testkit::checker::{Record, Running, Witness};
use testkit::{Cluster, LogEvent, PortLease, Rhio, eventually};

mod access;
mod declared;
mod patterns;
mod settings;

const RELOADED: &str = "config_reloaded";
pub const PENDING: &str = "config_reload_pending";
pub const RESTARTING: &str = "router_restarting";

/// How often an event was logged.
pub fn count(cluster: &Cluster, code: &str) -> usize {
    cluster.rhio.logs().iter().filter(|line| line.code() == code).count()
}

/// Waits until a message that is published from now on is in the destination's stream `S`.
pub async fn flows(load: &Running, destination: &async_nats::Client) {
    let (sent, context) = (load.sent(), async_nats::jetstream::new(destination.clone()));
    eventually!(SOON, "new messages to arrive", {
        context.get_stream("S").await.is_ok_and(|stream| stream.cached_info().state.messages > sent)
    });
}

/// Waits until the node is ready, and degraded only by a configuration that is not in effect. Returns the reason.
pub async fn wait_for_pending(cluster: &Cluster) -> String {
    eventually!(SOON, "the reload to be refused", {
        let health = cluster.rhio.get("/health").await.json();
        let (problems, is_degraded) = (&health["problems"], health["status"] == "Degraded" && health["ready"] == true);
        let is_only = is_degraded && problems[0]["code"] == "config-reload-refused" && problems[1].is_null();
        problems[0]["problem"].as_str().filter(|_| is_only).map(ToOwned::to_owned).ok_or(health.to_string())
    })
}

pub async fn wait_until_healthy(cluster: &Cluster) {
    eventually!(SOON, "the node to be healthy", {
        let health = cluster.rhio.get("/health").await.json();
        if health["status"] == "Running" { Ok(()) } else { Err(health.to_string()) }
    });
}

/// Log lines about connections or entries that start or stop.
fn lifecycle_events(rhio: &Rhio, mark: usize) -> Vec<String> {
    let logs = rhio.logs();
    let entries = [LogEvent::publication(), LogEvent::subscription()].map(|entry| entry.field("subject", "s.>"));
    let late = logs.into_iter().skip(mark).filter(|line| {
        matches!(line.code(), "peer_connected" | "peer_disconnected")
            || entries.iter().any(|entry| entry.matches(line))
            || line.message.contains("'s.>'")
    });
    late.map(|line| line.raw).collect()
}

async fn add_streams(a: &Cluster, b: &Cluster) {
    for cluster in [a, b] {
        cluster.create_stream("OTHER", &["other.>"]).await;
    }
}

#[tokio::test]
async fn added_entries_start_without_disturbing_a_transfer() {
    let (mut a, mut b) = replicating_pair().await;
    add_streams(&a, &b).await;
    publish(&a, "other.x", &[], "history").await;
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(300);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 10));
    // A subscription becomes active at its first commit, which follows the messages that it covers.
    b.rhio.wait_for_event(LogEvent::code("replication_active").has("subscription").field("stream", "S"), SOON).await;

    let (mark_a, mark_b) = (a.rhio.logs().len(), b.rhio.logs().len());
    // The author reloads on a signal, the subscriber on the file change alone.
    a.publish("other.>", "OTHER");
    a.rhio.reload();
    b.subscribe("other.>", "OTHER", &a);
    assert_eq!(texts(&wait_for_records(&b, "OTHER", 1).await), ["history"]);
    let reload = b.rhio.wait_for_event(RELOADED, SOON).await;
    assert_eq!(reload.field("why").and_then(|why| why.as_str()), Some("the file changed"));
    publish(&a, "other.x", &[], "live").await;
    wait_for_records(&b, "OTHER", 2).await;
    let publisher = running.stop().await;
    let report = check.until_clean(SOON).await;
    assert_eq!(report.arrived as u64, publisher.sent());
    assert_eq!((lifecycle_events(&a.rhio, mark_a), lifecycle_events(&b.rhio, mark_b)), (vec![], vec![]));
    finish(a, b).await;
}

#[tokio::test]
async fn a_removed_subscription_stops_alone_and_resumes() {
    let (mut a, mut b) = replicating_pair().await;
    add_streams(&a, &b).await;
    a.publish("other.>", "OTHER");
    b.subscribe("other.>", "OTHER", &a);
    start(&mut a, &mut b).await;
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(50).await;
    let check = a.check("S", "s.>", &b, "S").await;
    check.until_clean(SOON).await.assert_clean();

    let entry = b.rhio.config.subscribe[0].clone();
    b.rhio.rewrite_config(|config| drop(config.subscribe.remove(0)));
    b.rhio.reload();
    b.rhio.wait_for_event(RELOADED, SOON).await;
    publisher.publish(50).await;
    publish(&a, "other.x", &[], "goes on").await;
    wait_for_records(&b, "OTHER", 1).await;
    assert_eq!(b.stream_len("S").await, 50);

    b.rhio.rewrite_config(|config| config.subscribe.push(entry));
    b.rhio.reload();
    assert_eq!(check.until_clean(SOON).await.arrived, 100);
    finish(a, b).await;
}

#[tokio::test]
async fn a_removed_publication_stops_alone_and_resumes() {
    let (mut a, mut b) = replicating_pair().await;
    add_streams(&a, &b).await;
    a.publish("other.>", "OTHER");
    b.subscribe("other.>", "OTHER", &a);
    common::expect_restarts(&mut b);
    b.rhio.allow_event("not-published-for-us");
    start(&mut a, &mut b).await;
    let mut publisher = a.publisher(&["s.x"]).await;
    publisher.publish(50).await;
    let check = a.check("S", "s.>", &b, "S").await;
    check.until_clean(SOON).await.assert_clean();

    let entry = a.rhio.config.publish[0].clone();
    a.rhio.rewrite_config(|config| drop(config.publish.remove(0)));
    a.rhio.reload();
    a.rhio.wait_for_event(RELOADED, SOON).await;
    publisher.publish(50).await;
    publish(&a, "other.x", &[], "goes on").await;
    wait_for_records(&b, "OTHER", 1).await;
    b.rhio.wait_for_event("author-publishes-nothing", SOON).await;
    assert_eq!(b.stream_len("S").await, 50);

    a.rhio.rewrite_config(|config| config.publish.push(entry));
    a.rhio.reload();
    assert_eq!(check.until_clean(SOON).await.arrived, 100);
    finish(a, b).await;
}

#[tokio::test]
async fn a_widened_publication_backfills_without_duplicates() {
    let (mut a, mut b) = replicating_pair().await;
    a.rhio.rewrite_config(|config| config.publish[0].subject = "s.narrow.*".into());
    common::expect_restarts(&mut b);
    b.rhio.allow_event("not-published-for-us");
    start(&mut a, &mut b).await;
    for subject in ["s.narrow.1", "s.other.1", "s.narrow.2"] {
        publish(&a, subject, &[], "x").await;
    }
    assert_eq!(subjects(&wait_for_records(&b, "S", 2).await), ["s.narrow.1", "s.narrow.2"]);

    a.rhio.rewrite_config(|config| config.publish[0].subject = "s.>".into());
    a.rhio.reload();
    publish(&a, "s.narrow.3", &[], "x").await;
    let expected = ["s.narrow.1", "s.narrow.2", "s.other.1", "s.narrow.3"];
    assert_eq!(subjects(&wait_for_records(&b, "S", 4).await), expected);
    finish(a, b).await;
}

#[tokio::test]
async fn a_wider_publication_beside_a_narrow_one_takes_over_and_sends_nothing_twice() {
    let (mut a, mut b) = replicating_pair().await;
    a.rhio.rewrite_config(|config| config.publish[0].subject = "s.narrow.*".into());
    common::expect_restarts(&mut b);
    b.rhio.allow_event("not-published-for-us");
    start(&mut a, &mut b).await;
    publish(&a, "s.narrow.1", &[], "x").await;
    wait_for_records(&b, "S", 1).await;
    let running = a.publisher(&["s.narrow.2"]).await.run(200);
    for wide in [true, false, true] {
        let mark = a.rhio.log_mark();
        a.rhio.rewrite_config(|config| config.publish.truncate(1));
        if wide {
            a.publish("s.>", "S");
        }
        a.rhio.reload();
        a.rhio.wait_for_event_after(mark, RELOADED, SOON).await;
        let before = running.sent();
        eventually!(SOON, "more messages", running.sent() > before + 40);
    }
    running.stop().await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    finish(a, b).await;
}

/// Changes the filter of the only subscription while rhio runs.
async fn resubscribe(b: &mut Cluster, filter: &str) {
    let mark = b.rhio.log_mark();
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = filter.into());
    b.rhio.reload();
    b.rhio.wait_for_event_after(mark, RELOADED, SOON).await;
}

/// A stream's last sequence: the number of messages that it has ever stored.
async fn last_number(cluster: &Cluster, name: &str) -> u64 {
    stream(cluster, name).await.cached_info().state.last_sequence
}

#[tokio::test]
async fn a_subscription_that_is_widened_and_narrowed_under_load_gets_each_message_once() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.one".into());
    start(&mut a, &mut b).await;
    let witness = Witness::of(&b.client().await, "S");
    let running = a.publisher(&["s.one", "s.two"]).await.run(300);
    for (turn, filter) in ["s.one", "s.>", "s.one", "s.*", "s.>"].into_iter().enumerate() {
        if turn > 0 {
            resubscribe(&mut b, filter).await;
        }
        // Once this arrives, all earlier messages have arrived.
        publish(&a, "s.one", &[], filter).await;
        eventually!(SOON, format!("what came under {filter}"), {
            let there = records(&b, "S").await;
            there.iter().filter(|record| record.payload.starts_with(b"s.")).count() == turn + 1
        });
    }
    running.stop().await;
    let sent = records(&a, "S").await;
    let seen = witness.until(sent.len(), SOON).await;
    let under = |subject: &str, all: &[Record]| {
        let some: Vec<_> = all.iter().filter(|record| record.subject == subject).cloned().collect();
        texts(&some)
    };
    for subject in ["s.one", "s.two"] {
        assert!(under(subject, &seen) == under(subject, &sent), "each message on {subject} once, and in order");
    }
    assert_eq!(last_number(&b, "S").await, sent.len() as u64);
    finish(a, b).await;
}

#[tokio::test]
async fn a_narrowed_subscription_does_not_refetch_dropped_messages() {
    let (mut a, mut b) = replicating_pair().await;
    update_stream(&b, "S", json!({"max_msgs": 10})).await;
    start(&mut a, &mut b).await;
    a.publisher(&["s.one", "s.two"]).await.publish(40).await;
    wait_for_commits(&b, 40).await;

    resubscribe(&mut b, "s.one").await;
    publish(&a, "s.two", &[], "unwanted").await;
    publish(&a, "s.one", &[], "wanted").await;
    eventually!(SOON, "what came since", {
        texts(&records(&b, "S").await).last().is_some_and(|last| last == "wanted")
    });
    assert_eq!(last_number(&b, "S").await, 41);
    finish(a, b).await;
}

/// Consumes and acknowledges the worker's next messages.
async fn work(worker: &PullConsumer, count: usize) -> Vec<String> {
    let mut done = Vec::new();
    eventually!(SOON, format!("{count} messages for the worker"), {
        let mut batch = worker.fetch().max_messages(count - done.len()).messages().await.expect("messages");
        while let Some(message) = batch.next().await {
            let message = message.expect("a message");
            message.double_ack().await.expect("it is acknowledged");
            done.push(String::from_utf8_lossy(&message.payload).into_owned());
        }
        done.len() == count
    });
    done
}

#[tokio::test]
async fn a_changed_subscription_does_not_redeliver_consumed_jobs() {
    let (mut a, mut b) = pair().await;
    a.create_stream("Q", &["q.>"]).await;
    b.create_stream_with("Q", &["q.>"], json!({"retention": "workqueue"})).await;
    a.publish("q.>", "Q");
    b.subscribe("q.one", "Q", &a);
    start(&mut a, &mut b).await;
    for number in 1..=6 {
        publish(&a, if number % 2 == 1 { "q.one" } else { "q.two" }, &[], number.to_string()).await;
    }
    let config = pull::Config {
        durable_name: Some("worker".into()),
        ack_policy: AckPolicy::Explicit,
        ..pull::Config::default()
    };
    let worker = stream(&b, "Q").await.create_consumer(config).await.expect("a consumer");
    assert_eq!(work(&worker, 3).await, ["1", "3", "5"]);
    wait_for_commits(&b, 6).await;

    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "q.>".into());
    b.rhio.restart().await;
    publish(&a, "q.one", &[], "7").await;
    assert_eq!(work(&worker, 4).await, ["2", "4", "6", "7"]);
    wait_for_commits(&b, 7).await;

    resubscribe(&mut b, "q.two").await;
    publish(&a, "q.one", &[], "unwanted").await;
    publish(&a, "q.two", &[], "8").await;
    assert_eq!(work(&worker, 1).await, ["8"]);
    assert_eq!(last_number(&b, "Q").await, 8);
    finish(a, b).await;
}

#[tokio::test]
async fn a_filters_state_is_dropped_once_a_wider_one_catches_up() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.set_env("RHIO_TEST_CERTAIN_SECONDS", "0");
    b.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.one".into());
    start(&mut a, &mut b).await;
    for subject in ["s.one", "s.two"] {
        publish(&a, subject, &[], "x").await;
    }
    wait_for_commits(&b, 2).await;
    resubscribe(&mut b, "s.>").await;
    publish(&a, "s.one", &[], "x").await;
    assert_eq!(subjects(&wait_for_records(&b, "S", 3).await), ["s.one", "s.two", "s.one"]);
    wait_for_commits(&b, 3).await;

    b.rhio.restart().await;
    let copies = format!("$RHIO.{}.ops.{}.>", b.rhio.public_key(), a.rhio.public_key());
    eventually!(SOON, "one copy of the log", {
        let state = testkit::checker::read_stream(&b.client().await, "RHIO", &copies).await;
        let kept: BTreeSet<String> = state.expect("it is there").into_iter().map(|record| record.subject).collect();
        if kept.len() == 1 { Ok(()) } else { Err(format!("there are {}", kept.len())) }
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_corrected_peer_address_takes_effect() {
    let (mut a, mut b) = replicating_pair().await;
    common::expect_departures(&mut b);
    let nobody = PortLease::take();
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![format!("127.0.0.1:{}", nobody.port())]);
    publish(&a, "s.x", &[], "one").await;
    start(&mut a, &mut b).await;
    b.rhio.wait_for_event("peer-not-connected", SOON).await;
    let endpoint = a.rhio.endpoint();
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![endpoint]);
    b.rhio.reload();
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_broken_file_is_reported_with_its_line_and_changes_nothing() {
    let (mut a, mut b) = replicating_pair().await;
    a.rhio.allow_event("config_reload_failed");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    wait_for_records(&b, "S", 1).await;
    let good = std::fs::read_to_string(a.rhio.config_path()).expect("it can be read");
    let line = good.lines().position(|line| line.contains("\"s.>\"")).expect("the entry") + 1;
    a.rhio.write_config_text(&good.replace("\"s.>\"", "\"s..x\""));
    a.rhio.reload();
    let error = a.rhio.wait_for_event("config_reload_failed", SOON).await;
    assert_eq!(error.level, "ERROR");
    let place = format!("config.yaml:{line}: publish.nats_subjects");
    assert!(error.message.contains(&place), "{place} in {}", error.message);
    publish(&a, "s.x", &[], "two").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);

    a.rhio.write_config_text(&good);
    let mark = a.rhio.log_mark();
    a.rhio.reload();
    a.rhio.wait_for_event_after(mark, "config_unchanged", SOON).await;
    finish(a, b).await;
}

#[tokio::test]
async fn settings_that_need_a_restart_are_reported() {
    let (mut a, mut b) = replicating_pair().await;
    a.rhio.allow_event("config_restart_required");
    start(&mut a, &mut b).await;
    a.rhio.rewrite_config(|config| {
        config.network_id = "other".into();
        config.access = Some("open".into());
        config.extra = "network: { compression: never }".into();
    });
    a.rhio.reload();
    let warning = a.rhio.wait_for_event("config_restart_required", SOON).await;
    assert_eq!(warning.field("keys").and_then(|keys| keys.as_str()), Some("network_id, network.compression"));
    a.rhio.wait_for_event(RELOADED, SOON).await;
    finish(a, b).await;
}
