//! What an author's `rhio status` says about its subscribers, and what it and `rhio check` leave out by default.

use std::time::SystemTime;

use common::buckets::{keys, put};
use common::{SOON, by_key, expect_departures, finish, publish, start, stream};
use futures_util::TryStreamExt;
use rhio_api::model::SubscriberState::{Behind, NotReading, Partial, Unknown, UpToDate};
use rhio_api::model::{Bound, NodeStatus, Subscriber, SubscriberState, Verdict};
use rhio_api::times::rfc3339;
use rhio_core::receipts::format::Receipt;
use testkit::{Cluster, Node, eventually, link};

async fn site(name: &str) -> Cluster {
    let mut cluster = Cluster::with_folder(name).await;
    cluster.create_stream("S", &["s.>", "local.>"]).await;
    cluster.create_bucket("files").await;
    expect_departures(&mut cluster);
    cluster
}

fn subscribe(subscriber: &mut Cluster, author: &Cluster) {
    subscriber.subscribe("s.>", "S", author);
    subscriber.subscribe_bucket("files", "files", author);
}

/// An author of one message and one object, and a linked node.
async fn linked() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    a.publish_bucket("files");
    write(&a, 1, &["first"]).await;
    (a, b)
}

/// Unpublished messages in between keep the stream's sequences from giving the lag away.
async fn write(author: &Cluster, messages: u64, objects: &[&str]) {
    for _ in 0..messages {
        publish(author, "local.x", &[], "stays").await;
        publish(author, "s.x", &[], "travels").await;
    }
    for key in objects {
        put(author, "files", key, "content").await;
    }
}

/// Waits for this state, and this lag in messages and objects.
async fn shows(author: &Cluster, node: &Cluster, state: SubscriberState, lag: Option<(u64, u64)>) -> Subscriber {
    eventually!(SOON, format!("{state:?} with {lag:?}"), {
        let status: NodeStatus = serde_json::from_value(author.rhio.get("/api/v1/status").await.json()).unwrap();
        let found = status.subscribers.iter().find(|one| {
            let counts = one.lag.filter(|lag| lag.bound != Bound::AtLeast).map(|lag| (lag.messages, lag.objects));
            one.public_key == node.rhio.public_key() && one.state == state && counts == lag
        });
        let is_healthy = status.health.ready && status.health.status == Verdict::Running;
        found.filter(|_| is_healthy).cloned().ok_or_else(|| format!("{:?} {:?}", status.subscribers, status.health))
    })
}

/// Waits until `rhio status` prints all of these. It must succeed throughout.
async fn prints(author: &Cluster, texts: &[&str]) -> String {
    eventually!(SOON, format!("{texts:?}"), {
        let shown = author.rhio.cli_ok(&["status"]).await;
        if texts.iter().all(|text| shown.contains(text)) { Ok(shown) } else { Err(shown) }
    })
}

/// Waits until the author's state stream has receipts for the first message and the first object.
async fn receipts_are_stored(author: &Cluster) {
    let state = stream(author, "RHIO").await;
    eventually!(SOON, "stored receipts", {
        let mut subjects = state.info_with_subjects("$RHIO.*.receipt.*").await.unwrap();
        let mut covered = 0;
        while let Some((subject, _)) = subjects.try_next().await.unwrap() {
            let stored = state.get_last_raw_message_by_subject(&subject).await.unwrap();
            covered += Receipt::decode(stored.payload).unwrap().numbers().count().min(1);
        }
        covered == 2
    });
}

#[tokio::test]
async fn a_subscriber_that_is_down_stays_behind_across_a_restart_of_the_author() {
    let (mut a, mut b) = linked().await;
    subscribe(&mut b, &a);
    let started = Some(rfc3339(SystemTime::now()));
    a.start().await;
    shows(&a, &b, Unknown, Some((1, 1))).await;
    b.start().await;
    receipts_are_stored(&a).await;
    assert!(shows(&a, &b, UpToDate, Some((0, 0))).await.connected);

    let stopping = Some(rfc3339(SystemTime::now()));
    b.rhio.terminate().await;
    write(&a, 7, &["second", "third"]).await;
    let down = shows(&a, &b, Behind, Some((7, 2))).await;
    assert!(!down.connected && down.last_contact >= stopping, "{down:?}");
    prints(&a, &["Running, ready: 1 subscriber behind\n", " ago ", "7 messages, 2 changes", "files: 2 changes"]).await;

    a.rhio.terminate().await;
    write(&a, 1, &[]).await;
    a.start().await;
    let restarted = shows(&a, &b, Behind, Some((8, 2))).await;
    assert!(started <= restarted.last_contact && restarted.last_contact <= down.last_contact, "{restarted:?}");

    b.start().await;
    shows(&a, &b, UpToDate, Some((0, 0))).await;
    assert_eq!((b.stream_len("S").await, keys(&b, "files").await.len()), (9, 3));
    prints(&a, &["Running, ready: no problems\n", "up to date"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_behind_a_replica_is_unknown_until_it_confirms() {
    let ((mut a, mut b), mut c) = tokio::join!(linked(), site("c"));
    link(&mut b, &mut c);
    a.rhio.config.nodes.push(by_key(&c));
    c.rhio.config.nodes.push(by_key(&a));
    // Otherwise `c` would learn the author's address.
    c.rhio.config.extra.push_str("network: { gossip: false }\n");
    subscribe(&mut b, &a);
    subscribe(&mut c, &a);
    start(&mut a, &mut b).await;
    assert_eq!(shows(&a, &c, Unknown, Some((1, 1))).await.last_contact, None);
    prints(&a, &["ready: lag unknown for 1 subscriber\n", "none known", "s.>: up to 1 message not confirmed"]).await;

    c.start().await;
    eventually!(SOON, "both receipts", shows(&a, &c, UpToDate, Some((0, 0))).await.publications == 2);
    prints(&a, &["no problems", &format!("replicates through {}", &b.rhio.public_key()[..10])]).await;

    c.rhio.terminate().await;
    write(&a, 3, &["second"]).await;
    assert!(shows(&a, &c, Behind, Some((3, 1))).await.last_contact.is_some());
    shows(&a, &b, UpToDate, Some((0, 0))).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_node_that_wants_nothing_or_only_a_part_is_no_problem() {
    let ((mut a, mut b), mut c) = tokio::join!(linked(), site("c"));
    link(&mut a, &mut c);
    b.subscribe_bucket("files", "files", &a);
    b.rhio.config.subscribe_bucket_options = vec![(0, "fetch: on_demand".to_owned())];
    c.publish("local.>", "S");
    a.subscribe("local.>", "S", &c);
    tokio::join!(start(&mut a, &mut b), c.start());
    shows(&a, &b, Partial, None).await;
    shows(&a, &c, NotReading, None).await;
    prints(&a, &["no problems", "partial copy", "not reading"]).await;
    tokio::join!(finish(a, b), c.rhio.finish());
}

#[tokio::test]
async fn lag_keeps_its_age_while_a_paused_subscriber_follows_the_catalog() {
    let (mut a, mut b) = linked().await;
    b.subscribe_bucket("files", "files", &a);
    start(&mut a, &mut b).await;
    shows(&a, &b, UpToDate, Some((0, 0))).await;
    b.rhio.cli_ok(&["pause", "files"]).await;
    let mut written = 0;
    eventually!(SOON, "a lag that is older than the receipts", {
        written += 1;
        write(&a, 0, &[&written.to_string()]).await;
        a.rhio.get("/api/v1/status").await.json()["subscribers"][0]["lag"]["seconds"].as_f64() > Some(3.0)
    });
    finish(a, b).await;
}

#[tokio::test]
async fn two_hundred_subscribers_fit_a_screen() {
    let (mut a, _) = linked().await;
    let key = |seed| p2panda_core::SigningKey::from_bytes(&[seed; 32]).verifying_key().to_string();
    a.rhio.config.nodes = (0..200).map(|seed| Node { public_key: key(seed), endpoints: Vec::new() }).collect();
    a.start().await;
    eventually!(SOON, "readiness", a.rhio.cli(&["status"]).await.status.success());
    let shown = prints(&a, &["lag unknown for 200 subscribers", "190 more (190 unknown) not shown"]).await;
    assert!(shown.lines().count() < 60, "{shown}");
    let all = a.rhio.cli_ok(&["status", "--all"]).await;
    assert!((0..200).all(|seed| all.matches(&key(seed)[..10]).count() == 2), "{all}");
    a.rhio.finish().await;
}

#[tokio::test]
async fn internals_need_verbose() {
    let (mut a, mut b) = linked().await;
    subscribe(&mut b, &a);
    start(&mut a, &mut b).await;
    eventually!(SOON, "both receipts", shows(&a, &b, UpToDate, Some((0, 0))).await.publications == 2);
    eventually!(SOON, "readiness", b.rhio.cli(&["status"]).await.status.success());
    for (command, internals) in
        [("status", ["forwarding grant", "signed operation"]), ("check", ["writes:", "duplicates after a crash"])]
    {
        let short = b.rhio.cli_ok(&[command]).await;
        assert!(!internals.iter().any(|internal| short.contains(internal)), "{short}");
        // Paths vary in length.
        let mut passed = short.lines().filter(|line| line.starts_with("ok") && !line.contains('/'));
        assert!(passed.all(|line| line.chars().count() <= 160), "{short}");
        eventually!(SOON, format!("{internals:?}"), {
            let verbose = b.rhio.cli_ok(&[command, "--verbose"]).await;
            if internals.iter().all(|internal| verbose.contains(internal)) { Ok(()) } else { Err(verbose) }
        });
    }
    finish(a, b).await;
}
