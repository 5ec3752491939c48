//! Subjects that move between the authors of one stream, and between the subscribers of one destination.

mod splits;
mod without_state;

use common::admin::{api, info, work_off};
use common::{SOON, delete_stream, expect_restarts, publish, records, texts, waits_with};
use serde_json::json;
use testkit::{Cluster, Rhio, eventually};

const ALL: &str = "s.>";
const NORTH: &str = "s.north";
const SOUTH: &str = "s.south";

/// Two sites with a stream `S`. The source's own node does not run, and the destination's is the first subscriber.
struct Sites {
    authors: Vec<Rhio>,
    /// The destination's second subscriber.
    second: Rhio,
    a: Cluster,
    b: Cluster,
}

/// Starts an author for each filter.
async fn sites(published: &[&str]) -> Sites {
    let (a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    tokio::join!(a.create_stream("S", &[ALL]), b.create_stream("S", &[ALL]));
    expect_restarts(&mut b);
    let mut second = Rhio::builder("second").nats(&b.nats).build();
    common::expect_nats_outage_at(&mut second);
    let mut authors = Vec::new();
    for (number, filter) in published.iter().enumerate() {
        let author = Rhio::builder(&format!("author{number}")).nats(&a.nats).publish(filter, "S");
        let mut author = author.node(b.rhio.as_node()).node(second.as_node()).start().await;
        common::expect_nats_outage_at(&mut author);
        author.allow_events([
            "log_entries_recovered",
            "log_recovered",
            "queue-held-up",
            "source_lost_messages",
            "subscriber_log_mismatch",
        ]);
        for subscriber in [&mut b.rhio, &mut second] {
            subscriber.rewrite_config(|config| config.nodes.push(author.as_node()));
        }
        authors.push(author);
    }
    Sites { authors, second, a, b }
}

/// Restarts a node with one subscription. Further settings may follow the subject.
async fn subscribe(node: &mut Rhio, author: &Rhio, subject: &str) {
    if node.is_running() {
        node.terminate().await;
    }
    configure(node, author, subject);
    node.start().await;
}

fn configure(node: &mut Rhio, author: &Rhio, subject: &str) {
    let entry = format!("{{ stream: S, public_key: '{}', subject: {subject} }}", author.public_key());
    node.rewrite_config(|config| config.extra = format!("subscribe:\n  nats_subjects: [{entry}]\n"));
}

/// Publishes one message on each subject.
async fn send(a: &Cluster, round: u32, subjects: &[&str]) {
    for subject in subjects {
        publish(a, subject, &[], format!("{subject} {round}")).await;
    }
}

/// Waits until the destination has stored this many messages, and the node has committed its own.
async fn delivered(b: &Cluster, node: &Rhio, total: u64) {
    eventually!(SOON, format!("{total} messages"), info(b, "S").await["state"]["last_seq"].as_u64() >= Some(total));
    eventually!(SOON, "no lag", node.get("/api/v1/subscriptions").await.json()[0]["lag"]["messages"] == 0);
}

/// Waits for the last of these rounds on a subject, and expects exactly these.
async fn holds(b: &Cluster, subject: &str, rounds: &[u32]) {
    let expected: Vec<_> = rounds.iter().map(|round| format!("{subject} {round}")).collect();
    let found = eventually!(SOON, format!("{expected:?}"), {
        let mut found = texts(&records(b, "S").await);
        found.retain(|text| text.starts_with(subject));
        if found.contains(expected.last().unwrap()) { Ok(found) } else { Err(format!("{found:?}")) }
    });
    assert_eq!(found, expected);
}

/// The northern share is behind when one subscription replaces both. The destination has consumed the first two rounds.
/// The numbers are the indexes of the authors.
async fn merge(published: &[&str], north: usize, south: usize, merged: usize) {
    let Sites { authors, mut second, a, mut b } = sites(published).await;
    send(&a, 0, &[NORTH, SOUTH]).await;
    tokio::join!(subscribe(&mut b.rhio, &authors[north], NORTH), subscribe(&mut second, &authors[south], SOUTH));
    delivered(&b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    work_off(&b, 2).await;
    send(&a, 1, &[NORTH, SOUTH]).await;
    delivered(&b, &second, 3).await;
    work_off(&b, 3).await;
    send(&a, 2, &[NORTH, SOUTH]).await;
    delivered(&b, &second, 4).await;
    second.terminate().await;

    subscribe(&mut b.rhio, &authors[merged], ALL).await;
    send(&a, 3, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[1, 2, 3]).await;
    holds(&b, SOUTH, &[2, 3]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn merged_shares_of_two_authors_lose_no_backlog() {
    merge(&[NORTH, SOUTH, ALL], 0, 1, 2).await;
}

#[tokio::test]
async fn merged_shares_of_one_author_lose_no_backlog() {
    merge(&[ALL], 0, 0, 0).await;
}

/// The southern share's subscriber has a state stream of its own, and is ahead of the northern one.
async fn merge_without_shared_state(published: &[&str], north: usize, south: usize, merged: usize) {
    let Sites { authors, mut second, a, mut b } = sites(published).await;
    second.rewrite_config(|config| config.nats_lines.push_str("  state: { stream: SECOND }\n"));
    b.rhio.allow_event("history-unverified");
    send(&a, 0, &[SOUTH]).await;
    subscribe(&mut second, &authors[south], SOUTH).await;
    delivered(&b, &second, 1).await;
    send(&a, 0, &[NORTH]).await;
    subscribe(&mut b.rhio, &authors[north], NORTH).await;
    delivered(&b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    send(&a, 1, &[NORTH, SOUTH]).await;
    delivered(&b, &second, 3).await;
    second.terminate().await;

    subscribe(&mut b.rhio, &authors[merged], ALL).await;
    let entry = waits_with(&b, "history-unverified", "'start'").await;
    assert!(entry.to_string().contains("subjects alone"), "{entry}");
    assert_eq!(b.stream_len("S").await, 3);

    subscribe(&mut b.rhio, &authors[merged], SOUTH).await;
    send(&a, 2, &[SOUTH]).await;
    delivered(&b, &b.rhio, 4).await;
    subscribe(&mut b.rhio, &authors[merged], ALL).await;
    send(&a, 3, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[0, 1, 3]).await;
    holds(&b, SOUTH, &[0, 1, 2, 3]).await;
    b.rhio.finish().await;
}

#[tokio::test]
async fn shares_of_two_authors_without_shared_state_merge_only_after_a_takeover() {
    merge_without_shared_state(&[NORTH, SOUTH, ALL], 0, 1, 2).await;
}

#[tokio::test]
async fn shares_of_one_author_without_shared_state_merge_only_after_a_takeover() {
    merge_without_shared_state(&[ALL], 0, 0, 0).await;
}

/// Two subscribers with state streams of their own have stopped, the northern one a message behind. The destination has
/// dropped its first message. Returns with a node that has no state, which waits for the author `merged`.
async fn merge_at_a_third_node(published: &[&str], north: usize, south: usize, merged: usize) -> Sites {
    let mut sites = sites(published).await;
    let Sites { authors, second, a, b } = &mut sites;
    second.rewrite_config(|config| config.nats_lines.push_str("  state: { stream: SECOND }\n"));
    b.rhio.allow_event("history-unverified");
    send(a, 0, &[SOUTH]).await;
    subscribe(second, &authors[south], SOUTH).await;
    delivered(b, second, 1).await;
    send(a, 0, &[NORTH]).await;
    subscribe(&mut b.rhio, &authors[north], NORTH).await;
    delivered(b, &b.rhio, 2).await;
    b.rhio.terminate().await;
    send(a, 1, &[NORTH, SOUTH]).await;
    delivered(b, second, 3).await;
    second.terminate().await;
    keep_last(b, 2).await;
    delete_stream(b, "RHIO").await;

    subscribe(&mut b.rhio, &authors[merged], ALL).await;
    let entry = waits_with(b, "history-unverified", "'start'").await;
    assert!(entry.to_string().contains("subjects alone"), "{entry}");
    assert_eq!(info(b, "S").await["state"]["last_seq"], 3);
    sites
}

async fn keep_last(b: &Cluster, messages: u64) {
    api(&b.client().await, "STREAM.PURGE.S", json!({ "keep": messages })).await;
}

#[tokio::test]
async fn a_third_node_merges_shares_of_one_author_only_after_a_takeover() {
    let Sites { authors, a, mut b, .. } = merge_at_a_third_node(&[ALL], 0, 0, 0).await;
    subscribe(&mut b.rhio, &authors[0], NORTH).await;
    delivered(&b, &b.rhio, 4).await;
    subscribe(&mut b.rhio, &authors[0], SOUTH).await;
    send(&a, 2, &[SOUTH]).await;
    delivered(&b, &b.rhio, 5).await;
    subscribe(&mut b.rhio, &authors[0], ALL).await;
    send(&a, 3, &[NORTH, SOUTH]).await;
    holds(&b, NORTH, &[0, 1, 3]).await;
    holds(&b, SOUTH, &[1, 2, 3]).await;
    assert_eq!(info(&b, "S").await["state"]["last_seq"], 7);
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_third_node_that_accepts_duplicates_loses_no_backlog_of_two_authors() {
    let Sites { authors, a, mut b, .. } = merge_at_a_third_node(&[NORTH, SOUTH, ALL], 0, 1, 2).await;
    subscribe(&mut b.rhio, &authors[2], "s.>, start: 1").await;
    send(&a, 2, &[NORTH]).await;
    holds(&b, NORTH, &[0, 0, 1, 2]).await;
    b.rhio.finish().await;
}
