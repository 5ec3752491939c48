//! A node without state continues what other subscribers have written.

use common::admin::{api, backup, caught_up, info, restore, work_off};
use common::ha::{self, Fault};
use common::{SOON, delete_stream, expect_restarts, records, texts, waits_with};
use serde_json::json;
use testkit::{Cluster, Rhio, eventually};

use super::{ALL, NORTH, SOUTH, Sites, configure, delivered, holds, keep_last, send, sites, subscribe};

/// Delivers the first northern message, and stops the subscriber before the author signs the second.
async fn fall_behind(sites: &mut Sites, subject: &str) {
    let Sites { authors, a, b, .. } = sites;
    send(a, 0, &[NORTH]).await;
    subscribe(&mut b.rhio, &authors[0], subject).await;
    delivered(b, &b.rhio, 1).await;
    b.rhio.terminate().await;
    send(a, 1, &[NORTH]).await;
    eventually!(SOON, "both to be signed", authors[0].get("/api/v1/operations/count").await.json()["count"] == 2);
}

/// Delivers a southern message, which is then all that the destination holds, and deletes the first subscriber's state.
/// If that one has only the northern `subject`, a subscriber with another state stream delivers it.
async fn keep_only_a_later_message(sites: &mut Sites, subject: &str) {
    let Sites { authors, second, a, b } = sites;
    send(a, 2, &[SOUTH]).await;
    if subject == NORTH {
        b.rhio.allow_event("history-unverified");
        second.rewrite_config(|config| config.nats_lines.push_str("  state: { stream: SECOND }\n"));
        subscribe(second, &authors[0], SOUTH).await;
        delivered(b, second, 2).await;
        second.terminate().await;
    } else {
        b.rhio.start().await;
        delivered(b, &b.rhio, 3).await;
        b.rhio.terminate().await;
    }
    keep_last(b, 1).await;
    delete_stream(b, "RHIO").await;
}

/// Expects a node without state to wait if the earlier subscriber had only the northern `subject`, and else to continue.
async fn resumes_without_a_loss(sites: Sites, subject: &str) {
    let Sites { authors, a, mut b, .. } = sites;
    send(&a, 3, &[NORTH, SOUTH]).await;
    if subject == NORTH {
        waits_with(&b, "history-unverified", "'start'").await;
        assert_eq!(info(&b, "S").await["state"]["last_seq"], 2);
        subscribe(&mut b.rhio, &authors[0], "s.>, start: 1").await;
        holds(&b, NORTH, &[0, 1, 3]).await;
    } else {
        holds(&b, NORTH, &[3]).await;
        holds(&b, SOUTH, &[2, 3]).await;
        assert_eq!(info(&b, "S").await["state"]["last_seq"], 5);
    }
    b.rhio.finish().await;
}

async fn start_second_log(sites: &mut Sites) {
    sites.authors[0].terminate().await;
    sites.a.nats.restart().await;
    sites.authors[0].start().await;
    sites.authors[0].wait_for_event("log_restarted_unconfirmed", SOON).await;
}

/// The commits that pass the first log must not end the presumption that older messages have expired.
#[tokio::test]
async fn a_node_without_state_repeats_no_expired_message_of_a_later_log() {
    let mut sites = sites(&[ALL]).await;
    fall_behind(&mut sites, ALL).await;
    start_second_log(&mut sites).await;
    let Sites { authors, a, mut b, .. } = sites;
    send(&a, 2, &[NORTH, SOUTH]).await;
    b.rhio.start().await;
    delivered(&b, &b.rhio, 4).await;
    b.rhio.terminate().await;
    keep_last(&b, 1).await;
    delete_stream(&b, "RHIO").await;

    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 3, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[3]).await;
    holds(&b, SOUTH, &[2, 3]).await;
    assert_eq!(info(&b, "S").await["state"]["last_seq"], 6);
    b.rhio.finish().await;
}

/// The northern messages are in a closed log, and the stored one is in the next.
async fn recover_across_two_logs(subject: &str) {
    let mut sites = sites(&[ALL]).await;
    fall_behind(&mut sites, subject).await;
    start_second_log(&mut sites).await;
    keep_only_a_later_message(&mut sites, subject).await;
    subscribe(&mut sites.b.rhio, &sites.authors[0], ALL).await;
    resumes_without_a_loss(sites, subject).await;
}

#[tokio::test]
async fn a_node_without_state_skips_no_backlog_in_a_closed_log() {
    tokio::join!(recover_across_two_logs(NORTH), recover_across_two_logs(ALL));
}

/// Adds a site that can forward the first author's log.
async fn sites_with_a_hub(published: &[&str]) -> (Sites, Cluster) {
    let (mut sites, mut hub) = tokio::join!(sites(published), Cluster::new("hub"));
    hub.create_stream("S", &[ALL]).await;
    expect_restarts(&mut hub);
    testkit::link(&mut hub, &mut sites.b);
    hub.rhio.rewrite_config(|config| config.nodes.push(sites.authors[0].as_node()));
    sites.authors[0].rewrite_config(|config| config.nodes.push(hub.rhio.as_node()));
    sites.authors[0].restart().await;
    (sites, hub)
}

/// Runs the hub until it can forward this many messages.
async fn fill_hub(hub: &mut Cluster, author: &Rhio, total: u64) {
    subscribe(&mut hub.rhio, author, ALL).await;
    delivered(hub, &hub.rhio, total).await;
    eventually!(SOON, "a grant", {
        hub.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string()
    });
    hub.rhio.terminate().await;
}

/// The first provider is a replica whose log ends before the stored message.
async fn recover_from_a_lagging_replica(subject: &str) {
    let (mut sites, mut hub) = sites_with_a_hub(&[ALL]).await;
    fall_behind(&mut sites, subject).await;
    fill_hub(&mut hub, &sites.authors[0], 2).await;
    keep_only_a_later_message(&mut sites, subject).await;

    sites.authors[0].terminate().await;
    hub.start().await;
    sites.b.rhio.allow_event("peer-unavailable");
    subscribe(&mut sites.b.rhio, &sites.authors[0], ALL).await;
    sites.b.rhio.wait_for_text("has no newer messages", SOON).await;
    assert_eq!(sites.b.rhio.get("/api/v1/operations/count").await.json()["count"], 0);
    sites.authors[0].start().await;
    resumes_without_a_loss(sites, subject).await;
}

#[tokio::test]
async fn a_node_without_state_skips_no_backlog_at_a_lagging_replica() {
    tokio::join!(recover_from_a_lagging_replica(NORTH), recover_from_a_lagging_replica(ALL));
}

async fn commit_forwarded(node: &Rhio, hub: &Cluster) {
    let forwarded = hub.rhio.get("/api/v1/operations/count").await.json()["count"].clone();
    eventually!(SOON, "the hub's part", node.get("/api/v1/operations/count").await.json()["count"] == forwarded);
}

/// The new author's log pauses at a replica, before the northern backlog. With `writes`, it has the first of that.
async fn continue_after_a_pause(writes: bool, restarts: bool) {
    let (Sites { mut authors, mut second, a, mut b }, mut hub) = sites_with_a_hub(&[ALL, ALL]).await;
    second.rewrite_config(|config| config.nats_lines.push_str("  state: { stream: SECOND }\n"));
    b.rhio.allow_events(["history-unverified", "peer-unavailable"]);
    send(&a, 0, &[NORTH, SOUTH]).await;
    subscribe(&mut b.rhio, &authors[1], NORTH).await;
    delivered(&b, &b.rhio, 1).await;
    b.rhio.terminate().await;
    if writes {
        send(&a, 1, &[NORTH]).await;
    }
    fill_hub(&mut hub, &authors[0], 2 + u64::from(writes)).await;
    send(&a, 2, &[NORTH, SOUTH]).await;
    subscribe(&mut second, &authors[1], SOUTH).await;
    delivered(&b, &second, 3).await;
    second.terminate().await;
    keep_last(&b, 2).await;
    delete_stream(&b, "RHIO").await;

    authors[0].terminate().await;
    hub.start().await;
    subscribe(&mut b.rhio, &authors[0], "s.>, missing: skip").await;
    commit_forwarded(&b.rhio, &hub).await;
    if restarts {
        b.rhio.terminate().await;
        b.rhio.start().await;
    }
    authors[0].start().await;
    waits_with(&b, "history-unverified", "'start'").await;
    assert_eq!(info(&b, "S").await["state"]["last_seq"], 3 + u64::from(writes));
    subscribe(&mut b.rhio, &authors[0], "s.>, start: 1").await;
    holds(&b, NORTH, if writes { &[1, 2] } else { &[2] }).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_node_without_state_keeps_checking_after_a_log_pauses() {
    tokio::join!(continue_after_a_pause(false, false), continue_after_a_pause(true, true));
}

/// The destination has rounds 2 and 3, from a backup or from another author. The new author is down, and the hub has its
/// rounds 0 and 1. The subscriber is configured, and has no state.
async fn pause_before_stored_messages(is_seeded: bool) -> (Sites, Cluster) {
    let (mut sites, mut hub) = sites_with_a_hub(&[ALL, ALL]).await;
    let Sites { authors, a, b, .. } = &mut sites;
    b.rhio.allow_event("peer-unavailable");
    for round in 0..4 {
        send(a, round, &[NORTH]).await;
        if round == 1 {
            fill_hub(&mut hub, &authors[0], 2).await;
            authors[0].terminate().await;
        }
    }
    if is_seeded {
        restore(b, &backup(a, "S").await).await;
        keep_last(b, 2).await;
    } else {
        // The missing rounds fit into the sequences of these.
        send(b, 0, &["s.local", "s.local"]).await;
        work_off(b, 2).await;
        subscribe(&mut b.rhio, &authors[1], "s.>, start: 3").await;
        delivered(b, &b.rhio, 4).await;
        b.rhio.terminate().await;
        delete_stream(b, "RHIO").await;
    }
    hub.start().await;
    configure(&mut b.rhio, &authors[0], "s.>, missing: skip");
    (sites, hub)
}

/// The subscriber is killed after it has written the hub's part, and returns with this subject.
async fn crash_during_a_pause(is_seeded: bool, subject: &str) {
    let (Sites { mut authors, a, mut b, .. }, mut hub) = pause_before_stored_messages(is_seeded).await;
    b.rhio.start().await;
    commit_forwarded(&b.rhio, &hub).await;
    holds(&b, NORTH, &[2, 3, 0, 1]).await;
    b.rhio.kill();
    hub.rhio.terminate().await;
    authors[0].start().await;
    subscribe(&mut b.rhio, &authors[0], subject).await;
    send(&a, 4, &[NORTH]).await;
    holds(&b, NORTH, &[2, 3, 0, 1, 4]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_crash_during_a_pause_repeats_no_message_of_another_author() {
    tokio::join!(crash_during_a_pause(false, ALL), crash_during_a_pause(false, NORTH));
}

#[tokio::test]
async fn a_crash_during_a_pause_repeats_no_message_of_a_seed() {
    crash_during_a_pause(true, ALL).await;
}

#[tokio::test]
async fn a_takeover_during_a_pause_repeats_no_message() {
    let (Sites { mut authors, a, b, .. }, mut hub) = pause_before_stored_messages(false).await;
    let mut b = ha::site(b, 2, &mut hub).await;
    authors[0].rewrite_config(|config| b.list_in(config));
    let leader = b.start().await;
    commit_forwarded(&b.replicas[leader], &hub).await;
    holds(&b, NORTH, &[2, 3, 0, 1]).await;
    b.fail_over(Fault::Terminate).await;
    authors[0].start().await;
    send(&a, 4, &[NORTH]).await;
    holds(&b, NORTH, &[2, 3, 0, 1, 4]).await;
    b.finish().await;
}

/// Makes the source an interest stream whose author signs only two messages ahead. A consumer keeps all messages.
async fn replace_with_queue(a: &Cluster) {
    delete_stream(a, "S").await;
    let queue = json!({ "retention": "interest", "consumer_limits": { "max_ack_pending": 2 } });
    a.create_stream_with("S", &[ALL], queue).await;
    let holder = json!({ "stream_name": "S", "config": { "durable_name": "app", "ack_policy": "explicit" } });
    api(&a.client().await, "CONSUMER.CREATE.S.app", holder).await;
}

#[tokio::test]
async fn a_queue_repeats_no_message_of_a_seed_that_lacks_its_first_window() {
    let Sites { mut authors, a, mut b, .. } = sites(&[ALL]).await;
    authors[0].terminate().await;
    replace_with_queue(&a).await;
    for round in 0..4 {
        send(&a, round, &[NORTH]).await;
    }
    restore(&b, &backup(&a, "S").await).await;
    keep_last(&b, 2).await;
    authors[0].start().await;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 4, &[NORTH]).await;
    holds(&b, NORTH, &[2, 3, 0, 1, 4]).await;
    b.rhio.finish().await;
}

/// The author signs two northern messages, and then waits for their acknowledgement.
#[tokio::test]
async fn a_node_without_state_skips_no_backlog_of_a_queue_that_pauses() {
    let Sites { mut authors, a, mut b, .. } = sites(&[SOUTH]).await;
    b.rhio.allow_event("history-unverified");
    authors[0].terminate().await;
    replace_with_queue(&a).await;
    for (round, subject) in (0..).zip([NORTH, NORTH, NORTH, SOUTH, SOUTH]) {
        send(&a, round, &[subject]).await;
    }
    authors[0].start().await;
    subscribe(&mut b.rhio, &authors[0], SOUTH).await;
    delivered(&b, &b.rhio, 2).await;
    tokio::join!(b.rhio.terminate(), authors[0].terminate());
    keep_last(&b, 1).await;
    tokio::join!(delete_stream(&a, "RHIO"), delete_stream(&b, "RHIO"));
    authors[0].rewrite_config(|config| config.publish[0].subject = ALL.into());
    authors[0].start().await;

    subscribe(&mut b.rhio, &authors[0], ALL).await;
    waits_with(&b, "history-unverified", "'start'").await;
    subscribe(&mut b.rhio, &authors[0], "s.>, start: 1").await;
    holds(&b, NORTH, &[0, 1, 2]).await;
    b.rhio.finish().await;
}

/// Expects a healthy node to report that it has skipped this many messages, also after a restart. Runs the command that it
/// suggests, and returns the output.
async fn resync_presumed(b: &mut Cluster, count: u64) -> String {
    b.rhio.wait_for_event("history_presumed_delivered", SOON).await;
    caught_up(b).await;
    b.rhio.restart().await;
    caught_up(b).await;
    let status = b.rhio.get("/api/v1/status").await.json();
    let notice = &status["subscriptions"][0]["notices"][0];
    assert_eq!(notice["code"], "history-presumed", "{status}");
    assert!(!status["health"].to_string().contains("history-presumed"), "{status}");
    let (text, name) = notice["problem"].as_str().unwrap().split_once("rhio resync ").unwrap();
    assert!(text.starts_with(&format!("up to {count} of")), "{text}");
    let output = b.rhio.cli_ok(&["resync", name.trim_matches('\'')]).await;
    eventually!(SOON, "no notice", b.rhio.get("/api/v1/subscriptions").await.json()[0]["notices"] == json!([]));
    b.rhio.restart().await;
    caught_up(b).await;
    assert_eq!(b.rhio.get("/api/v1/subscriptions").await.json()[0]["notices"], json!([]));
    output
}

/// The northern message was never delivered, but fits into the sequence of a removed local one.
async fn report_without_evidence(author: usize) {
    let Sites { authors, a, mut b, .. } = sites(&[ALL, ALL]).await;
    send(&b, 0, &["s.local"]).await;
    send(&a, 0, &[NORTH, SOUTH]).await;
    subscribe(&mut b.rhio, &authors[0], SOUTH).await;
    delivered(&b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    keep_last(&b, 1).await;
    delete_stream(&b, "RHIO").await;
    subscribe(&mut b.rhio, &authors[author], ALL).await;
    resync_presumed(&mut b, 1).await;
    holds(&b, NORTH, &[0]).await;
    holds(&b, SOUTH, &[0]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_node_without_state_reports_the_messages_that_it_presumes_delivered() {
    tokio::join!(report_without_evidence(0), report_without_evidence(1));
}

/// One of the two streams is an interest stream, in which an application's consumer keeps the messages.
async fn clear_presumed_of_a_queue(is_source: bool) {
    let Sites { mut authors, a, mut b, .. } = sites(&[ALL]).await;
    authors[0].terminate().await;
    let queue = if is_source { &a } else { &b };
    delete_stream(queue, "S").await;
    queue.create_stream_with("S", &[ALL], json!({ "retention": "interest" })).await;
    let app = json!({ "stream_name": "S", "config": { "durable_name": "app", "ack_policy": "explicit" } });
    api(&queue.client().await, "CONSUMER.CREATE.S.app", app).await;
    send(&a, 0, &[NORTH, SOUTH]).await;
    authors[0].start().await;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    delivered(&b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    keep_last(&b, 1).await;
    delete_stream(&b, "RHIO").await;
    b.rhio.start().await;
    let output = resync_presumed(&mut b, 1).await;
    assert!(
        output.contains("without fetching its 1 skipped message") || is_source && output.contains("is running"),
        "{output}"
    );
    assert_eq!(texts(&records(&b, "S").await), ["s.south 0"]);
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_resync_of_a_queue_only_clears_the_notice_of_presumed_messages() {
    tokio::join!(clear_presumed_of_a_queue(true), clear_presumed_of_a_queue(false));
}

#[tokio::test]
async fn a_node_without_state_reports_the_kv_values_that_it_presumes_delivered() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    testkit::link(&mut a, &mut b);
    for site in [&mut a, &mut b] {
        expect_restarts(site);
        site.create_stream_with("KV_k", &["$KV.k.>"], json!({ "max_msgs_per_subject": 1 })).await;
    }
    a.publish("$KV.k.>", "KV_k");
    b.subscribe("$KV.k.south", "KV_k", &a);
    send(&a, 0, &["$KV.k.north"]).await;
    common::start(&mut a, &mut b).await;
    for round in 1..=2 {
        send(&a, round, &["$KV.k.south"]).await;
        eventually!(SOON, "the value", info(&b, "KV_k").await["state"]["last_seq"] == round);
    }
    b.rhio.terminate().await;
    delete_stream(&b, "RHIO").await;
    b.rhio.rewrite_config(|config| config.subscribe.clear());
    b.subscribe("$KV.k.>", "KV_k", &a);
    b.rhio.start().await;
    resync_presumed(&mut b, 2).await;
    assert_eq!(texts(&records(&b, "KV_k").await), ["$KV.k.south 2", "$KV.k.north 0"]);
    common::finish(a, b).await;
}

/// One subscriber has written everything, and applications have consumed messages at the start and in the middle.
#[tokio::test]
async fn a_node_without_state_continues_one_subscribers_consumed_messages() {
    let Sites { authors, a, mut b, .. } = sites(&[ALL, ALL]).await;
    for round in 0..3 {
        send(&a, round, &[NORTH, SOUTH]).await;
    }
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    delivered(&b, &b.rhio, 6).await;
    b.rhio.terminate().await;
    keep_last(&b, 5).await;
    api(&b.client().await, "STREAM.PURGE.S", json!({ "filter": NORTH })).await;
    delete_stream(&b, "RHIO").await;
    subscribe(&mut b.rhio, &authors[1], ALL).await;
    send(&a, 3, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[3]).await;
    holds(&b, SOUTH, &[0, 1, 2, 3]).await;
    b.rhio.finish().await;
}
