//! Helpers of the cluster tests.

use std::time::Duration;

use common::expect_elections;
use serde_json::{Value, json};
use testkit::checker::{Publisher, Record, Witness, expected_of, read_stream};
use testkit::{Cluster, NatsOptions, eventually, link};

/// How long everything may take to arrive after the last fault. An election takes up to 9 s, and more than one may be due.
pub const SETTLED: Duration = Duration::from_secs(60);

/// The application stream and the state stream.
pub const STREAMS: [&str; 2] = ["S", "RHIO"];

/// A cluster with three servers whose state stream has three replicas.
pub async fn three(name: &str) -> Cluster {
    let replicated = |config: &mut testkit::RhioConfig| config.nats_lines.push_str("  state: { replicas: 3 }\n");
    let mut cluster = Cluster::of_three(name, NatsOptions::new(), |rhio| rhio.configure(replicated)).await;
    expect_elections(&mut cluster);
    cluster
}

/// Replicates stream S from `a` to `b`. Both have these settings, and by default one replica per server.
pub async fn connect(a: &mut Cluster, b: &mut Cluster, settings: Value) {
    for cluster in [&*a, &*b] {
        let mut settings = settings.clone();
        if settings.get("num_replicas").is_none() {
            settings["num_replicas"] = json!(cluster.servers());
        }
        cluster.create_stream_with("S", &["s.>"], settings).await;
    }
    link(a, b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", a);
}

/// Waits until everything that `a` holds is at `b` and a consumer there has seen it: each message once, and in order.
pub async fn everything_arrives(a: &Cluster, b: &Cluster, publisher: &Publisher, witness: &Witness) {
    let (at_a, at_b) = (a.client().await, b.client().await);
    if a.servers() > 1 {
        a.until_replicated(&at_a, &["S"]).await;
    }
    let source = eventually!(SETTLED, "the source to be readable", read_stream(&at_a, "S", "s.>").await);
    let expected = expected_of(&source, "s.>");
    assert!(expected.len() >= publisher.acknowledged.len() && !expected.is_empty());
    let seen = witness.until(expected.len(), SETTLED).await;
    let payloads = |records: &[Record]| records.iter().map(|record| record.payload.clone()).collect::<Vec<_>>();
    let (seen, expected) = (payloads(&seen), payloads(&expected));
    let differs = seen.iter().zip(&expected).position(|(seen, expected)| seen != expected);
    let at = differs.unwrap_or_default();
    let (saw, should) = (around(&seen, at), around(&expected, at));
    assert_eq!(
        differs,
        None,
        "of {} messages this one came out of its turn: {saw:?} instead of {should:?}",
        expected.len()
    );
    if b.servers() > 1 {
        b.until_replicated(&at_b, &["S"]).await;
    }
    a.check("S", "s.>", b, "S").await.until_clean(SETTLED).await.assert_clean();
    assert_eq!(witness.until(expected.len(), SETTLED).await.len(), expected.len(), "nothing came twice");
}

/// The prefixes of the payloads around index `at`.
fn around<T: AsRef<[u8]>>(payloads: &[T], at: usize) -> Vec<String> {
    let beside = payloads.iter().skip(at.saturating_sub(2)).take(6).map(AsRef::as_ref);
    beside.map(|payload| String::from_utf8_lossy(&payload[..payload.len().min(40)]).into_owned()).collect()
}

/// How many logs an author has started.
pub fn logs_begun(cluster: &Cluster) -> usize {
    cluster
        .rhio
        .logs()
        .iter()
        .filter(|line| matches!(line.code(), "log_started" | "source_lost_messages" | "log_restarted_unconfirmed"))
        .count()
}
