//! Patterns over hundreds of streams, and over a fleet.

use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::jetstream::{self, kv, stream};
use common::{finish, start, wait_for_records};
use testkit::checker::read_stream;
use testkit::eventually;

use super::{health_is, hub, join, sites};

const STREAMS: u32 = 300;
const ROUNDS: u32 = 8;
/// Streams that are deleted, and others that are created, in each round.
const CHURN: u32 = 10;
const CATCH_UP: Duration = Duration::from_secs(180);

/// A stream or KV bucket, and the subject and payload of each acknowledged write.
struct Source {
    stream: String,
    prefixes: [String; 2],
    written: Vec<(String, Vec<u8>)>,
}

impl Source {
    async fn create(nats: &jetstream::Context, number: u32) -> Self {
        if number.is_multiple_of(3) {
            nats.create_key_value(kv::Config { bucket: format!("k{number}"), ..Default::default() }).await.unwrap();
            let prefixes = ["a", "b"].map(|token| format!("$KV.k{number}.{token}"));
            return Self { stream: format!("KV_k{number}"), prefixes, written: Vec::new() };
        }
        let prefixes = ["a", "b"].map(|token| format!("{token}{number}"));
        let subjects = prefixes.iter().map(|prefix| format!("{prefix}.>")).collect();
        nats.create_stream(stream::Config { name: format!("S{number}"), subjects, ..Default::default() })
            .await
            .unwrap();
        Self { stream: format!("S{number}"), prefixes, written: Vec::new() }
    }

    async fn write(&mut self, nats: &jetstream::Context) {
        for prefix in &self.prefixes {
            let subject = format!("{prefix}.{}", self.written.len());
            let payload = subject.clone().into_bytes();
            nats.publish(subject.clone(), payload.clone().into()).await.unwrap().await.unwrap();
            self.written.push((subject, payload));
        }
    }

    async fn copy(&self, client: &async_nats::Client) -> Vec<(String, Vec<u8>)> {
        let records = read_stream(client, &self.stream, ">").await.unwrap_or_default();
        records.into_iter().map(|record| (record.subject, record.payload.to_vec())).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn three_hundred_streams_that_come_and_go_are_equal_after_crashes() {
    let (mut a, mut b) = sites().await;
    // Hundreds of sessions share the CPUs, so one can wait 20 s for its turn.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let nats = jetstream::new(a.client().await);
    let destination = b.client().await;
    let mut sources = BTreeMap::new();
    let mut deleted = Vec::new();
    for number in 0..STREAMS {
        sources.insert(number, Source::create(&nats, number).await);
    }
    // Two messages for each stream and second.
    let mut pace = tokio::time::interval(Duration::from_secs(1));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for round in 0..ROUNDS {
        for number in round * CHURN..(round + 1) * CHURN {
            let source = sources.remove(&number).unwrap();
            nats.delete_stream(&source.stream).await.unwrap();
            deleted.push(source);
            sources.insert(STREAMS + number, Source::create(&nats, STREAMS + number).await);
        }
        // The load lasts until the newest stream arrives, so that each crash hits replication in progress.
        eventually!(CATCH_UP, "the newest stream", {
            pace.tick().await;
            for source in sources.values_mut() {
                source.write(&nats).await;
            }
            !sources.values().last().unwrap().copy(&destination).await.is_empty()
        });
        if round % 2 == 0 {
            let site = if round % 4 == 0 { &mut b } else { &mut a };
            site.rhio.kill();
            site.start().await;
        }
    }
    for source in sources.values() {
        eventually!(CATCH_UP, &source.stream, source.copy(&destination).await.len() >= source.written.len());
    }
    health_is(&b, "Running").await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    for source in sources.values() {
        assert_eq!(source.copy(&destination).await, source.written, "{}", source.stream);
    }
    for source in deleted {
        assert!(source.written.starts_with(&source.copy(&destination).await), "{}", source.stream);
    }
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts fifty sites"]
async fn fifty_edges_join_a_hub_whose_configuration_never_changes() {
    let hub = hub().await;
    let mut edges = Vec::new();
    let mut expected = BTreeMap::new();
    for name in (0..50).map(|number| format!("edge-{number}")) {
        edges.push(join(&hub, &name).await);
        expected.insert(format!("edge.{name}.energy.meter"), name.into_bytes());
    }
    let stored = wait_for_records(&hub, "edges", 50).await.into_iter();
    assert_eq!(stored.map(|record| (record.subject, record.payload.to_vec())).collect::<BTreeMap<_, _>>(), expected);
    health_is(&hub, "Running").await;
    hub.rhio.cli_ok(&["verify", "edge-*"]).await;
    assert!(!hub.rhio.has_event("config_reloaded"));
    hub.rhio.finish().await;
    for edge in edges {
        edge.rhio.finish().await;
    }
}
