//! Overlapping subscriptions of one author into one stream.

use common::{SOON, expect_restarts, finish, pair, publish, records, start, texts};
use serde_json::json;
use testkit::{Cluster, eventually, link};

const SUBJECTS: [&str; 4] = ["s.a.a", "s.a.b", "s.b.a", "s.b.b"];

/// Subscribes to each subject, which further settings may follow.
fn subscribe(b: &mut Cluster, author: &Cluster, entries: &[&str]) {
    let key = author.rhio.public_key();
    let entries = entries.iter().map(|entry| format!("    - {{ stream: S, public_key: '{key}', subject: {entry} }}\n"));
    let entries: String = entries.collect();
    b.rhio.rewrite_config(|config| config.extra = format!("subscribe:\n  nats_subjects:\n{entries}"));
    expect_restarts(b);
    b.rhio.allow_event("overlap-behind");
}

/// Publishes one message on each subject.
async fn send(a: &Cluster, round: usize) {
    for subject in SUBJECTS {
        publish(a, subject, &[], format!("{subject} {round}")).await;
    }
}

/// Waits until these entries are listed and have caught up, and expects each message of the given number of rounds
/// once.
async fn holds(b: &Cluster, entries: &[&str], rounds: [usize; 4]) {
    let expected =
        SUBJECTS.iter().zip(rounds).flat_map(|(subject, rounds)| (0..rounds).map(move |n| format!("{subject} {n}")));
    let expected: Vec<_> = expected.collect();
    let mut found = eventually!(SOON, format!("{entries:?} to catch up"), {
        let listed = b.rhio.get("/api/v1/subscriptions").await.json();
        let idle = listed.as_array().unwrap().iter().filter(|entry| entry["lag"]["messages"] == 0);
        let is_idle = idle.map(|entry| entry["name"].as_str().unwrap()).eq(entries.iter().copied());
        let found = texts(&records(b, "S").await);
        if is_idle && found.len() >= expected.len() { Ok(found) } else { Err(format!("{found:?} {listed}")) }
    });
    // Stable, so the order within a subject counts.
    found.sort_by_key(|text| text[..5].to_owned());
    assert_eq!(found, expected, "{entries:?}");
}

#[tokio::test]
async fn each_message_arrives_once_while_overlapping_entries_come_and_go() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    subscribe(&mut b, &a, &["s.a.b"]);
    send(&a, 0).await;
    start(&mut a, &mut b).await;
    holds(&b, &["s.a.b"], [0, 1, 0, 0]).await;
    let steps: [(&[&str], [usize; 4]); 7] = [
        (&["s.a.b", "s.a.*"], [2, 2, 0, 0]),
        (&["s.a.b", "s.a.*", "s.*.b"], [3, 3, 0, 3]),
        (&["s.a.b", "s.a.*"], [4, 4, 0, 3]),
        (&["s.a.b"], [4, 5, 0, 3]),
        (&["s.a.*", "s.*.b"], [6, 6, 0, 6]),
        (&["s.a.*", "s.*.b", "s.>"], [7, 7, 7, 7]),
        (&["s.a.*", "s.*.b"], [8, 8, 7, 8]),
    ];
    for (round, (entries, rounds)) in (1..).zip(steps) {
        subscribe(&mut b, &a, entries);
        b.rhio.reload();
        eventually!(SOON, "the reload", {
            b.rhio.get("/api/v1/subscriptions").await.json().as_array().unwrap().len() == entries.len()
        });
        send(&a, round).await;
        holds(&b, entries, rounds).await;
    }
    b.rhio.kill();
    send(&a, 8).await;
    b.rhio.set_env("RHIO_FAILPOINTS", "record-published:2");
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("it dies");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    holds(&b, &["s.a.*", "s.*.b"], [9, 9, 7, 9]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_narrower_entry_gets_its_history_beside_one_that_starts_now() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    subscribe(&mut b, &a, &["s.>, start: new", "s.a.b"]);
    send(&a, 0).await;
    start(&mut a, &mut b).await;
    holds(&b, &["s.>", "s.a.b"], [0, 1, 0, 0]).await;
    publish(&a, "s.a.b", &[], "s.a.b 1").await;
    publish(&a, "s.b.b", &[], "s.b.b 0").await;
    holds(&b, &["s.>", "s.a.b"], [0, 2, 0, 1]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_queue_keeps_what_a_paused_primary_has_not_stored() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    subscribe(&mut b, &a, &["s.a.*", "s.>, name: wide"]);
    start(&mut a, &mut b).await;
    b.rhio.cli_ok(&["pause", "wide"]).await;
    send(&a, 0).await;
    common::waits_with(&b, "overlap-behind", "resume").await;
    assert_eq!(a.stream_len("S").await, 4);
    b.rhio.cli_ok(&["resume", "wide"]).await;
    holds(&b, &["s.a.*", "s.>"], [1; 4]).await;
    finish(a, b).await;
}
