//! Reads and conditional writes on rhio's own streams, most with three stream replicas.

use common::SOON;
use common::ha::FAILOVER;
use futures_util::StreamExt;
use futures_util::future::join_all;
use rhio_core::id::PublicKey;
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::managed::{Layout, ManagedStream, Spec};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore, SubscriptionScope};
use testkit::{Cluster, NatsOptions, eventually};

const STREAMS: [&str; 2] = ["RHIO", "M"];

/// Opens both streams through the first of three servers.
async fn open() -> (Cluster, StateStore, ManagedStream) {
    let cluster = Cluster::of_three("a", NatsOptions::new().no_advertise(), |rhio| rhio).await;
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
    let mut settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    settings.state.replicas = 3;
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let node = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
    let state = StateStore::open(&client, &settings.state, node).await.unwrap();
    let spec = Spec { name: "M".into(), prefix: "m".into(), description: "test".into(), layout: Layout::Log };
    let managed = ManagedStream::open(&client, &settings.state, &spec).await.unwrap();
    cluster.until_replicated(&cluster.client().await, &STREAMS).await;
    (cluster, state, managed)
}

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn concurrent_writes_conflict_and_the_losers_read_the_winner() {
    let (_cluster, state, _) = open().await;
    for round in 0..10 {
        let subject = StateSubject::Control(round.to_string());
        let (note, _) = state.record::<usize>(&subject).await.unwrap();
        let write = async |value: usize| match state.write_record(note.clone(), &value).await {
            Ok(()) => value,
            Err(StateError::Conflict { .. }) => state.record::<usize>(&subject).await.unwrap().1.expect("the winner"),
            Err(error) => panic!("not reported as a conflict: {error}"),
        };
        let winners = join_all((0..16).map(|value| Box::pin(write(value)))).await;
        assert!(winners.iter().all(|winner| *winner == winners[0]), "{winners:?}");
    }
}

#[tokio::test]
#[ignore = "needs NATS clusters: make test-all"]
async fn the_state_of_a_replica_without_a_leader_is_rejected() {
    let (mut cluster, state, managed) = open().await;
    cluster.server(1).kill();
    cluster.server(2).kill();
    let context = async_nats::jetstream::new(cluster.client().await);
    for name in STREAMS {
        eventually!(FAILOVER, format!("the last replica of {name} to respond without a leader"), {
            let stream = context.get_stream(name).await;
            stream.is_ok_and(|stream| stream.cached_info().cluster.as_ref().is_some_and(|it| it.leader.is_none()))
        });
    }
    let (logs, info, subjects) = tokio::join!(state.logs(), managed.info(), managed.subjects("m.>"));
    for error in [logs.unwrap_err().to_string(), info.unwrap_err().to_string(), subjects.unwrap_err().to_string()] {
        assert!(error.contains("no leader"), "{error}");
    }
}

#[tokio::test]
async fn a_node_reads_only_its_own_filters_from_a_shared_state_stream() {
    let cluster = Cluster::new("a").await;
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
    let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let node = |seed| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[seed; 32]).verifying_key());
    let scope = |filter| SubscriptionScope::parse(filter).unwrap();
    let ours = StateStore::open(&client, &settings.state, node(1)).await.unwrap();
    let theirs = StateStore::open(&client, &settings.state, node(2)).await.unwrap();
    ours.put_filter("S", 7, "b", &scope("s.old")).await.unwrap();
    theirs.put_filter("S", 7, "b", &scope("s.theirs")).await.unwrap();
    ours.put_filter("S", 7, "a", &scope("s.new")).await.unwrap();
    ours.put_filter("S", 8, "a", &scope("s.recreated")).await.unwrap();

    let observer = cluster.client().await;
    let mut requests = observer.subscribe("$JS.API.CONSUMER.CREATE.>").await.unwrap();
    // The server has the subscription once it responds to a later request.
    async_nats::jetstream::new(observer.clone()).query_account().await.unwrap();
    assert_eq!(ours.filters("S", 7).await.unwrap(), [scope("s.old"), scope("s.new")]);
    // The server does the filtering.
    let request = tokio::time::timeout(SOON, requests.next()).await.unwrap().unwrap();
    let request = String::from_utf8_lossy(&request.payload);
    assert!(request.contains(&format!("$RHIO.{}.", node(1))), "{request}");

    let all = [(node(1), scope("s.old")), (node(2), scope("s.theirs")), (node(1), scope("s.new"))];
    assert_eq!(ours.filters_of_all_nodes("S", 7).await.unwrap(), all);
}
