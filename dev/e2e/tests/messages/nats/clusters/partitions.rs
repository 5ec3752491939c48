//! Partial partitions: a server is cut off from the other two, and rhio reaches all three, the isolated one first.

use common::{expect_elections, finish, start};
use serde_json::{Value, json};
use testkit::checker::Running;
use testkit::{Cluster, Subscribe, eventually, link};

use super::support::{SETTLED, STREAMS, connect, logs_begun};

/// A single server and a cluster. A state stream with a replica on the isolated server would stop all reads once that replica
/// knows no leader, and hide what a deposed leader of another stream does.
async fn sites(state_replicas: u8) -> (Cluster, Cluster) {
    let (mut single, mut clustered) =
        tokio::join!(Cluster::new("single"), Cluster::of_three_with_frontend("clustered", |rhio| rhio));
    let state = format!("  state: {{ replicas: {state_replicas} }}\n");
    clustered.rhio.rewrite_config(|config| config.nats_lines.push_str(&state));
    expect_elections(&mut single);
    expect_elections(&mut clustered);
    // A deposed leader keeps responding for up to 20 s, and rhio pauses its streams meanwhile.
    common::expect_stalls(&mut single);
    common::expect_stalls(&mut clustered);
    (single, clustered)
}

async fn host(cluster: &Cluster, stream: &str) -> usize {
    let client = cluster.client().await;
    eventually!(SETTLED, format!("a leader of {stream}"), cluster.leader(&client, stream).await)
}

/// A cluster that has replicated one message of its stream S to a single server, and the server that runs rhio's consumer.
async fn clustered_author(state_replicas: u8) -> (Cluster, Cluster, usize) {
    let (mut b, mut a) = sites(state_replicas).await;
    connect(&mut a, &mut b, json!({})).await;
    start(&mut a, &mut b).await;
    a.publisher(&["s.a"]).await.publish(1).await;
    eventually!(SETTLED, "the first message", b.stream_len("S").await == 1);
    let list = a.client().await.request("$JS.API.CONSUMER.LIST.S", "".into()).await.unwrap();
    let list: Value = serde_json::from_slice(&list.payload).unwrap();
    let is_reader = |consumer: &&Value| consumer["name"].as_str().unwrap().starts_with("reader-");
    let server = list["consumers"].as_array().unwrap().iter().find(is_reader).unwrap()["cluster"]["leader"].as_str();
    (a, b, server.unwrap().rsplit('-').next().unwrap().parse().unwrap())
}

/// Isolates the leader of these streams under load, until it has stepped down. Then kills it.
async fn depose(cluster: &mut Cluster, streams: &[&str], server: usize, running: Running) {
    cluster.isolate(server);
    cluster.until_deposed(streams, server).await;
    running.stop().await;
    cluster.server(server).kill();
}

/// Waits until the destination holds what the source does, in order. The isolated server must be gone, because the checker
/// could read from it.
async fn until_equal(source: &Cluster, destination: &Cluster, stream: &str, subject: &str) {
    let published = eventually!(SETTLED, format!("the length of {stream}"), source.try_len(stream).await);
    eventually!(SETTLED, format!("{stream} to catch up"), destination.try_len(stream).await >= Some(published));
    assert_eq!(eventually!(SETTLED, "a leader", destination.try_len(stream).await), published, "{stream}");
    // The checker's consumer cannot read a work queue.
    if stream != "queue" {
        source.check(stream, subject, destination, stream).await.until_clean(SETTLED).await.assert_clean();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_deposed_leader_of_the_destination_causes_no_duplicates_in_any_write_mode() {
    let (mut a, mut b) = sites(1).await;
    let entry = |name: &str| Subscribe::new(name, name, a.rhio.public_key());
    let modes = [
        (entry("plain"), json!({})),
        (entry("queue"), json!({"retention": "workqueue"})),
        (entry("batched"), json!({"allow_batched": true})),
        (entry("strict").strict_order(), json!({})),
        (entry("deduplicate").deduplicate(), json!({})),
        (entry("exclusive").exclusive(), json!({})),
    ];
    let names = modes.clone().map(|(entry, _)| entry.stream);
    let names = names.each_ref().map(String::as_str);
    for (entry, mut settings) in modes {
        settings["num_replicas"] = 3.into();
        // A duplicate cannot be removed again, so the final contents show what a live consumer has seen.
        settings["deny_delete"] = true.into();
        a.create_stream(&entry.stream, &[&entry.subject]).await;
        b.create_stream_with(&entry.stream, &[&entry.subject], settings).await;
        a.publish(&entry.subject, &entry.stream);
        b.rhio.config.subscribe.push(entry);
    }
    link(&mut a, &mut b);
    start(&mut a, &mut b).await;
    let client = b.client().await;
    let isolated = (host(&b, "RHIO").await + 1) % 3;
    b.elect(&client, &names, isolated).await;
    let running = a.publisher(&names).await.run(30);
    for name in names {
        eventually!(SETTLED, format!("the first message of {name}"), b.try_len(name).await > Some(0));
    }

    depose(&mut b, &names, isolated, running).await;
    for name in names {
        until_equal(&a, &b, name, name).await;
    }
    assert!(!b.rhio.has_event("destination_lost_messages") && !b.rhio.has_event("stream-not-exclusive"));
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_deposed_leader_of_the_source_starts_no_epoch() {
    let (mut a, b, consumer) = clustered_author(1).await;
    let state = host(&a, "RHIO").await;
    let isolated = (0..3).find(|server| ![consumer, state].contains(server)).unwrap();
    a.elect(&a.client().await, &["S"], isolated).await;
    let running = a.publisher(&["s.a"]).await.run(20);
    depose(&mut a, &["S"], isolated, running).await;
    until_equal(&a, &b, "S", "s.>").await;
    assert_eq!(logs_begun(&a), 1);
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn a_publication_whose_consumer_is_on_an_isolated_replica_goes_on() {
    let (a, b, consumer) = clustered_author(3).await;
    a.elect(&a.client().await, &STREAMS, (consumer + 1) % 3).await;
    a.isolate_far(consumer);
    a.publisher(&["s.a"]).await.publish(9).await;
    // NATS may place the next consumers on the isolated server too.
    eventually!(2 * SETTLED, "all messages", b.stream_len("S").await == 10);
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn a_deposed_leader_of_the_state_stream_causes_no_write_conflict() {
        let (mut a, mut b) = sites(3).await;
        connect(&mut a, &mut b, json!({"num_replicas": 1})).await;
        start(&mut a, &mut b).await;
        let isolated = (host(&b, "S").await + 1) % 3;
        b.elect(&b.client().await, &["RHIO"], isolated).await;
        let running = a.publisher(&["s.a"]).await.run(20);
        eventually!(SETTLED, "the first message", b.try_len("S").await > Some(0));
        depose(&mut b, &["RHIO"], isolated, running).await;
        until_equal(&a, &b, "S", "s.>").await;
        let conflicts = b.rhio.logs().into_iter().filter(|line| line.raw.contains("write conflict"));
        assert_eq!(conflicts.map(|line| line.raw).collect::<Vec<_>>(), [""; 0]);
        finish(a, b).await;
    }
}
