//! Many publications of one stream share a consumer.

use common::admin::{backup, info, restore};
use common::{SOON, expect_nats_outage, finish, start};
use p2panda_core::SigningKey;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_core::subject::Filter;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::source::{Follower, SharedReaders, SourceStream};
use serde_json::json;
use testkit::checker::subject_matches;
use testkit::{Cluster, eventually, link};

const SUBJECTS: [&str; 9] = ["s.0.x", "s.1.x", "s.2.x", "s.3.x", "s.4.x", "s.5.x", "s.6.x", "s.7.x", "s.8.x"];

fn filter(number: usize) -> String {
    format!("s.{number}.>")
}

/// `a` has a publication for each of the subjects.
async fn sites(retention: &str) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    (0..SUBJECTS.len()).for_each(|number| a.publish(&filter(number), "S"));
    b.subscribe("s.>", "S", &a);
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    (a, b)
}

async fn consumers(cluster: &Cluster) -> u64 {
    info(cluster, "S").await["state"]["consumer_count"].as_u64().unwrap()
}

/// Waits until `b` has `count` messages, which are those of these publications, each once and in order.
async fn arrive(a: &Cluster, b: &Cluster, count: u64, publications: impl Iterator<Item = usize>) {
    eventually!(2 * SOON, format!("{count} messages"), b.stream_len("S").await >= count);
    for number in publications {
        a.check("S", &filter(number), b, "S").await.until_clean(SOON).await.assert_clean();
    }
    assert_eq!(b.stream_len("S").await, count);
}

#[tokio::test]
async fn publications_share_a_consumer_through_a_reload_a_crash_and_a_restore() {
    let (mut a, mut b) = sites("limits").await;
    let (mut all, mut late) = (a.publisher(&SUBJECTS).await, a.publisher(&["s.9.x"]).await);
    late.publish(20).await;
    all.publish(90).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the backlog", b.stream_len("S").await == 90);
    eventually!(SOON, "one consumer", consumers(&a).await == 1);
    // No further message ends its round.
    a.publisher(&["s.3.x"]).await.publish(1).await;
    eventually!(SOON, "the lone message", b.stream_len("S").await == 91);

    // The new publication's backlog rewinds the consumer.
    a.publish(&filter(9), "S");
    a.rhio.rewrite_config(|config| config.publish.retain(|entry| entry.subject != filter(8)));
    a.rhio.reload();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    eventually!(SOON, "the new publication's backlog", b.stream_len("S").await >= 111);
    eventually!(SOON, "one consumer again", consumers(&a).await == 1);

    let running = a.publisher(&SUBJECTS[..8]).await.run(400);
    eventually!(SOON, "live messages", b.stream_len("S").await >= 150);
    a.rhio.kill();
    b.rhio.kill();
    let count = 111 + running.stop().await.sent();
    start(&mut a, &mut b).await;
    eventually!(2 * SOON, "the messages of the crash", b.stream_len("S").await >= count);

    restore(&a, &backup(&a, "S").await).await;
    late.publish(5).await;
    a.publisher(&SUBJECTS[..8]).await.publish(16).await;
    arrive(&a, &b, count + 21, 0..10).await;
    finish(a, b).await;
}

#[tokio::test]
async fn publications_of_a_queue_keep_their_own_consumers() {
    let replicate = async |retention| {
        let (mut a, mut b) = sites(retention).await;
        start(&mut a, &mut b).await;
        eventually!(SOON, "a consumer for each", consumers(&a).await == 9);
        a.publisher(&SUBJECTS).await.publish(45).await;
        eventually!(SOON, "an empty queue", a.stream_len("S").await == 0);
        assert_eq!((b.stream_len("S").await, consumers(&a).await), (45, 9));
        finish(a, b).await;
    };
    tokio::join!(replicate("workqueue"), replicate("interest"));
}

/// Publishes a message on each subject, and adds its sequence and subject to `sent`.
async fn send(cluster: &Cluster, subjects: &[&'static str], size: usize, sent: &mut Vec<(u64, &'static str)>) {
    let context = async_nats::jetstream::new(cluster.client().await);
    for &subject in subjects {
        sent.push((context.publish(subject, vec![0; size].into()).await.unwrap().await.unwrap().sequence, subject));
    }
}

/// Checks that the follower's next messages are those of `sent` under its filter.
async fn receives(filter: &str, follower: &mut Follower, sent: &[(u64, &str)]) {
    for (seq, _) in sent.iter().filter(|(_, subject)| subject_matches(filter, subject)) {
        let delivered = tokio::time::timeout(SOON, follower.next()).await.expect(filter).unwrap();
        assert_eq!(delivered.position.seq.0, *seq, "{filter}");
    }
}

#[tokio::test]
async fn a_blocked_publication_and_unpublished_traffic_end_the_sharing_without_a_loss() {
    let cluster = Cluster::new("a").await;
    cluster.create_stream("S", &["s.>"]).await;
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
    let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let (readers, node) = (SharedReaders::default(), PublicKey::from(SigningKey::from_bytes(&[7; 32]).verifying_key()));
    let mut followers = Vec::new();
    // The last one lies inside another.
    for filter in (0..7).map(filter).chain(["s.1.x".to_owned()]) {
        let source = SourceStream::open(&client, "S", &Filter::parse(&filter).unwrap()).await.unwrap();
        let follower = source.follow(node, SourceSeq(1), &[]).await.unwrap();
        followers.push((filter, follower.share(&readers, &source, 8)));
    }
    eventually!(SOON, "one consumer", consumers(&cluster).await == 1);

    let mut sent = Vec::new();
    send(&cluster, &["s.0.x"; 20], 1_000_000, &mut sent).await;
    send(&cluster, &["s.1.y", "s.0.x", "s.1.x", "s.2.x", "s.6.x"], 10, &mut sent).await;
    // The first follower reads nothing until the others have everything.
    for (filter, follower) in followers.iter_mut().rev() {
        receives(filter, follower, &sent).await;
    }

    sent.clear();
    send(&cluster, &["s.unpublished"; 36], 1_000_000, &mut sent).await;
    eventually!(SOON, "a consumer for each", consumers(&cluster).await == 8);
    send(&cluster, &SUBJECTS, 10, &mut sent).await;
    for (filter, follower) in &mut followers {
        receives(filter, follower, &sent).await;
    }
}
