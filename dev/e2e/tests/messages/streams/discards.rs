//! Existing destinations that discard what rhio takes from a queue.

use common::admin::api;
use common::queues::{fill, work};
use common::{SOON, expect_departures, finish, start, stream, update_stream, wait_for_commits, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

const CODE: &str = "stream-discards-jobs";
const HOUR: u64 = 3_600_000_000_000;

async fn sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    expect_departures(&mut b);
    (a, b)
}

/// Replicates the stream `name`, which captures `name.>` at both sites.
async fn replicate(a: &mut Cluster, b: &mut Cluster, name: &str, source: Value, destination: Value) {
    let subjects = format!("{name}.>");
    a.create_stream_with(name, &[&subjects], source).await;
    b.create_stream_with(name, &[&subjects], destination).await;
    a.publish(&subjects, name);
    b.subscribe(&subjects, name, a);
}

/// The streams that a list of problems names with [`CODE`], sorted.
fn named<'a>(problems: impl Iterator<Item = &'a Value>) -> Vec<String> {
    let found = problems.filter(|problem| problem["code"] == CODE);
    let mut names: Vec<String> =
        found.map(|problem| problem["problem"].as_str().unwrap().split('\'').nth(1).unwrap().to_owned()).collect();
    names.sort();
    names
}

async fn wait_until_named(cluster: &Cluster, degrading: &[&str], noticed: &[&str]) {
    eventually!(SOON, format!("the status to name {noticed:?}"), {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        let subscriptions = status["subscriptions"].as_array().unwrap().iter();
        let notices = named(subscriptions.flat_map(|entry| entry["notices"].as_array().unwrap()));
        let problems = named(status["health"]["problems"].as_array().unwrap().iter());
        if problems == degrading && notices == noticed { Ok(()) } else { Err((problems, notices)) }
    });
}

#[tokio::test]
async fn status_and_check_name_every_limit_that_discards_a_queues_messages() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event(CODE);
    let queue = json!({"retention": "workqueue", "max_age": HOUR});
    let with = |setting: &str, value: u64| json!({"retention": "workqueue", setting: value});
    for (name, destination) in [
        ("AGE", with("max_age", HOUR / 2)),
        ("ARCHIVE", json!({"max_bytes": 300_000_000})),
        ("BYTES", with("max_bytes", 1000)),
        ("FILTERED", json!({"retention": "interest"})),
        ("MESSAGES", with("max_msgs", 10)),
        ("RING", json!({"max_msgs": 10})),
        ("SUBJECT", json!({"retention": "workqueue", "discard": "new", "max_msgs_per_subject": 1})),
        ("SAFE", json!({"retention": "workqueue", "discard": "new", "max_msgs": 10, "max_age": HOUR})),
    ] {
        replicate(&mut a, &mut b, name, queue.clone(), destination).await;
    }
    replicate(&mut a, &mut b, "KEPT", json!({}), json!({"max_msgs": 10})).await;
    let client = b.client().await;
    let consumer = async |filter: &str| {
        let config = json!({"durable_name": "app", "ack_policy": "explicit", "filter_subject": filter});
        let request = json!({"stream_name": "FILTERED", "config": config});
        api(&client, "CONSUMER.DURABLE.CREATE.FILTERED.app", request).await;
    };
    consumer("FILTERED.a").await;

    let before = b.rhio.cli(&["check", "--json"]);
    let (before, ()) = tokio::join!(before, a.start());
    let before: Vec<Value> = serde_json::from_slice(&before.stdout).unwrap();
    for name in ["BYTES", "MESSAGES", "SUBJECT"] {
        let finding = before.iter().find(|finding| finding["name"] == name).unwrap();
        assert!(finding["result"] == "warn" && finding.to_string().contains("discards unprocessed"), "{finding}");
    }

    b.start().await;
    let noticed = ["AGE", "ARCHIVE", "BYTES", "FILTERED", "MESSAGES", "RING", "SUBJECT"];
    wait_until_named(&b, &["AGE", "BYTES", "FILTERED", "MESSAGES", "RING", "SUBJECT"], &noticed).await;
    for command in ["status", "check"] {
        let shown = String::from_utf8(b.rhio.cli(&[command]).await.stdout).unwrap();
        for name in noticed {
            assert!(shown.contains(&format!("'{name}' discards")), "{name} in {shown}");
        }
    }

    consumer("FILTERED.>").await;
    update_stream(&a, "AGE", json!({"max_age": HOUR / 2})).await;
    update_stream(&b, "SUBJECT", json!({"discard_new_per_subject": true})).await;
    for name in ["BYTES", "MESSAGES", "RING"] {
        update_stream(&b, name, json!({"discard": "new"})).await;
    }
    wait_until_named(&b, &[], &["ARCHIVE"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn jobs_stay_in_their_queue_while_an_interest_stream_has_no_consumer() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event("stream-without-consumers");
    replicate(&mut a, &mut b, "Q", json!({"retention": "workqueue"}), json!({"retention": "interest"})).await;
    start(&mut a, &mut b).await;
    // The second round follows the deletion of the consumer.
    for round in 0..2 {
        let jobs = fill(&a, "Q.x", round * 10..round * 10 + 10).await;
        waits_with(&b, "stream-without-consumers", "nats consumer add").await;
        assert_eq!(a.stream_len("Q").await, 10);
        assert_eq!(work(&b, "Q", 10).await, jobs);
        wait_for_commits(&b, round * 10 + 10).await;
        eventually!(SOON, "the jobs to be released", a.stream_len("Q").await == 0);
        stream(&b, "Q").await.delete_consumer("worker").await.unwrap();
    }
    finish(a, b).await;
}
