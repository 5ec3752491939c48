//! Messages across failovers, and the fencing that keeps them once and in order.
//!
//! `RHIO_HA_SUBSCRIPTIONS` sets how many writers a frozen leader has. Run with `--nocapture` to see the failover times.

use std::time::{Duration, Instant};

use common::dice::number;
use common::ha::{self, FAILOVER, Fault, Site};
use common::{SOON, by_key, publish, stream};
use futures_util::StreamExt;
use futures_util::future::join_all;
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::lease::fence;
use rhio_nats::sink::{Sink, SinkError};
use serde_json::{Value, json};
use testkit::checker::Running;
use testkit::{Cluster, Gate, LogEvent, Node, Rhio, eventually, link};
use tokio::time::timeout;

/// A stream of each kind: its name, the prefix of its subjects, and its settings at the author and at the subscriber.
fn kinds() -> [(&'static str, &'static str, Value, Value); 4] {
    let kv = json!({"max_msgs_per_subject": 100_000, "allow_rollup_hdrs": true, "deny_delete": true, "discard": "new"});
    [
        // The previous leader's consumer takes the only slot.
        ("S", "s", json!({"max_consumers": 1}), json!({})),
        ("W", "w", json!({"retention": "workqueue"}), json!({})),
        ("I", "i", json!({"retention": "interest"}), json!({})),
        ("KV_K", "$KV.K", kv.clone(), kv),
    ]
}

/// An author and a subscriber of all kinds. The subscriber also lists a peer that is down, where it may search for a replica.
async fn pair_of_kinds() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    for (name, prefix, source, destination) in kinds() {
        let filter = format!("{prefix}.>");
        a.create_stream_with(name, &[&filter], source).await;
        b.create_stream_with(name, &[&filter], destination).await;
        a.publish(&filter, name);
        b.subscribe(&filter, name, &a);
    }
    let down = Rhio::builder("down").nats(&b.nats).build();
    b.rhio.config.nodes.push(Node { public_key: down.public_key(), endpoints: vec!["127.0.0.1:9".to_owned()] });
    (a, b)
}

async fn start_loads(author: &Cluster) -> Vec<Running> {
    for name in ["W", "I"] {
        // An interest stream keeps nothing before that.
        eventually!(SOON, "the queue's consumer", stream(author, name).await.cached_info().state.consumer_count == 1);
    }
    let mut loads = Vec::new();
    for (_, prefix, ..) in kinds() {
        loads.push(author.publisher(&[&format!("{prefix}.x")]).await.run(5));
    }
    loads
}

/// Waits until each stream has a message that was published after this call. Returns the times since `since`.
async fn resumed(loads: &[Running], subscriber: &async_nats::Client, since: Instant) -> Vec<(&'static str, Duration)> {
    let context = &async_nats::jetstream::new(subscriber.clone());
    let flows = async |((name, ..), sent): ((&'static str, _, _, _), u64)| {
        eventually!(FAILOVER, format!("new messages in {name}"), {
            context.get_stream(name).await.is_ok_and(|stream| stream.cached_info().state.last_sequence > sent)
        });
        (name, since.elapsed())
    };
    let sent: Vec<u64> = loads.iter().map(Running::sent).collect();
    join_all(kinds().into_iter().zip(sent).map(flows)).await
}

/// Applies each fault to the leader, and brings it back once its successor replicates.
async fn survive_faults(site: &mut Site, loads: &[Running], subscriber: &async_nats::Client) {
    resumed(loads, subscriber, Instant::now()).await;
    for fault in [Fault::Terminate, Fault::Kill, Fault::Freeze, Fault::Cut] {
        site.standby().await;
        let (old, since) = (site.leader().await, Instant::now());
        site.replicas[old].inject(fault).await;
        site.leader().await;
        let elected = since.elapsed();
        println!("{fault:?}: elected after {elected:.2?}, resumed {:.2?}", resumed(loads, subscriber, since).await);
        site.replicas[old].recover().await;
    }
    site.standby().await;
    resumed(loads, subscriber, Instant::now()).await;
    assert_no_second_key(site);
}

fn assert_no_second_key(site: &Site) {
    for replica in &site.replicas {
        assert!(
            !replica.has_event(LogEvent::containing("same-key-twice")),
            "{} reports a second process with its key",
            replica.name()
        );
    }
}

async fn assert_replicated(loads: Vec<Running>, author: &Cluster, subscriber: &Cluster) {
    for ((name, ..), publisher) in kinds().into_iter().zip(join_all(loads.into_iter().map(Running::stop)).await) {
        assert!(publisher.uncertain.is_empty(), "{name} took everything");
        let check = author.check(name, ">", subscriber, name).await;
        check.until_clean_against(&publisher.acknowledged, FAILOVER).await.assert_clean();
    }
    for name in ["W", "I"] {
        // Shorter than the ack wait.
        eventually!(SOON, format!("queue {name} to be empty"), author.stream_len(name).await == 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_stream_survives_the_authors_failovers() {
    let (a, mut b) = pair_of_kinds().await;
    let mut a = ha::site(a, 2, &mut b).await;
    tokio::join!(a.start(), b.start());
    let loads = start_loads(&a).await;
    survive_faults(&mut a, &loads, &b.client().await).await;
    assert_replicated(loads, &a, &b).await;
    tokio::join!(a.finish(), b.rhio.finish());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_stream_survives_the_subscribers_failovers() {
    let (mut a, b) = pair_of_kinds().await;
    let mut b = ha::site(b, 2, &mut a).await;
    tokio::join!(a.start(), b.start());
    let (loads, subscriber) = (start_loads(&a).await, b.client().await);
    survive_faults(&mut b, &loads, &subscriber).await;
    assert_replicated(loads, &a, &b).await;
    tokio::join!(a.rhio.finish(), b.finish());
}

/// More writers than get the large flood, on three servers, with two standbys and a subscriber that hides "no responders".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_with_many_writers_is_evicted() {
    let count = number("RHIO_HA_SUBSCRIPTIONS").unwrap_or(12);
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::of_three("b", Default::default(), |rhio| rhio));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream("S", &["s.>"]).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    let subjects: Vec<String> = (0..count).map(|index| format!("s.{index}")).collect();
    subjects.iter().for_each(|subject| b.subscribe(subject, "S", &a));
    let direct: Vec<String> = (0..3).map(|server| b.server(server).address()).collect();
    let mut b = ha::site(b, 3, &mut a).await;
    b.configure(|config| config.nats_endpoint = direct.join(","));
    let client = b.client().await;
    let mut listener = client.subscribe("_INBOX.rhio-writes.>").await.unwrap();
    let _listener = client.subscribe("_INBOX.rhio-replica.*").await.unwrap();
    tokio::join!(a.start(), b.start());
    let round = async |b: &Site, rounds: u64| {
        for subject in &subjects {
            publish(&a, subject, &[], format!("{subject} {rounds}")).await;
        }
        eventually!(FAILOVER, "every subscription to deliver", b.stream_len("S").await >= rounds * count);
    };
    round(&b, 1).await;

    let memory = |b: &mut Site| (0..3).map(|server| b.cluster.server(server).rss_peak_bytes() >> 20).sum::<u64>();
    let (before, since) = (memory(&mut b), Instant::now());
    let (old, _) = b.fail_over(Fault::Freeze).await;
    round(&b, 2).await;
    println!("{count} writers resumed after {:.2?}; NATS grew by {} MiB", since.elapsed(), memory(&mut b) - before);
    b.replicas[old].recover().await;
    eventually!(FAILOVER, "the old leader to step down", b.replicas[old].is_standby());
    round(&b, 3).await;

    listener.unsubscribe().await.unwrap();
    let flooded: usize = listener.map(|message| message.payload.len()).collect::<Vec<_>>().await.into_iter().sum();
    println!("the new leader's writers sent {} KiB of their own", flooded >> 10);
    for subject in &subjects {
        a.check("S", subject, &b, "S").await.until_clean(FAILOVER).await.assert_clean();
    }
    assert_no_second_key(&b);
    tokio::join!(a.rhio.finish(), b.finish());
}

/// A client of the replica with this id.
async fn replica(port: u16, id: &str) -> Client {
    let endpoint = vec![Endpoint { host: "127.0.0.1".into(), port, ..Endpoint::default() }];
    let client = connect(&Nats { endpoint, ..Nats::default() }, id, ConnectSettings::default()).await.unwrap();
    fence::register(&client, id);
    client
}

async fn open_sink(client: &Client, cluster: &Cluster) -> Sink {
    let author = by_key(cluster).public_key.parse().unwrap();
    Sink::open(client, "S", &Filter::parse("s.>").unwrap(), author).await.unwrap()
}

#[tokio::test]
async fn one_of_several_racing_writers_gets_the_claim() {
    let cluster = Cluster::new("a").await;
    cluster.create_stream("S", &["s.>"]).await;
    let client = replica(cluster.nats.port(), "one").await;
    let mut sinks = join_all((0..3).map(|_| open_sink(&client, &cluster))).await;
    let claims = join_all(sinks.iter_mut().map(|sink| sink.claim("log"))).await;
    let refused = claims.iter().filter(|claim| matches!(claim, Err(SinkError::NotEvicted(_)))).count();
    assert!(refused == 2 && claims.iter().any(Result::is_ok), "{claims:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_leader_survives_an_eviction_and_an_evicted_one_removes_nothing() {
    let cluster = Cluster::new("a").await;
    cluster.create_stream("S", &["s.>"]).await;
    let (gate, port) = (Gate::to(cluster.nats.port()).await, cluster.nats.port());
    let (leader, first, second) = tokio::join!(replica(gate.port(), "leader"), replica(port, "1"), replica(port, "2"));
    let mut sink = open_sink(&leader, &cluster).await;
    sink.claim("log").await.unwrap();
    let (remover, subject) = (sink.remover(), Filter::parse("s.x").unwrap());
    let observer = cluster.client().await;
    let mut flood = observer.subscribe("_INBOX.rhio-replica.*.flood.*").await.unwrap();
    observer.flush().await.unwrap();

    gate.stall();
    let evicting = async { tokio::join!(fence::evict(&first, "leader"), fence::evict(&second, "leader")) };
    let recovering = async {
        let mut bytes = 0;
        while bytes < 8 << 20 {
            bytes += flood.next().await.unwrap().payload.len();
        }
        gate.open();
        // The response arrives after the flood.
        sink.claim("another log").await.unwrap();
        publish(&cluster, "s.x", &[], "old").await;
        remover.purge(&subject, None).await.unwrap();
        flood.unsubscribe().await.unwrap();
        flood.count().await
    };
    tokio::select! {
        _ = evicting => panic!("the eviction of a live leader ended"),
        more = recovering => assert_eq!((more, cluster.stream_len("S").await), (0, 0), "one flood, one purge"),
    }

    gate.stall();
    let mut successor = open_sink(&first, &cluster).await;
    timeout(FAILOVER, fence::evict(&first, "leader")).await.unwrap();
    assert!(!successor.claim("log").await.unwrap(), "the claim is vacant");
    publish(&cluster, "s.x", &[], "new").await;
    gate.open();
    assert!(remover.purge(&subject, None).await.is_err());
    assert_eq!(cluster.stream_len("S").await, 1);
}

/// To NATS, a proxy that buffers a frozen leader's flood looks like this leader, which reads it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_outlasts_the_flood_is_flooded_again() {
    let cluster = Cluster::new("a").await;
    cluster.create_stream("S", &["s.>"]).await;
    let (leader, standby) = tokio::join!(replica(cluster.nats.port(), "leader"), replica(cluster.nats.port(), "1"));
    let mut sink = open_sink(&leader, &cluster).await;
    sink.claim("log").await.unwrap();
    let observer = cluster.client().await;
    let mut flood = observer.subscribe("_INBOX.rhio-replica.*.flood.*").await.unwrap();
    observer.flush().await.unwrap();
    let two_floods = async {
        let mut bytes = 0;
        while bytes < 16 << 20 {
            bytes += flood.next().await.unwrap().payload.len();
        }
    };
    tokio::select! {
        () = fence::evict(&standby, "leader") => panic!("the eviction ended without a second flood"),
        () = two_floods => {}
    }
}
