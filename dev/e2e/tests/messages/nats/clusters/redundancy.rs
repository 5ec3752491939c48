//! The replicas of rhio's own streams.

use common::admin::{holds, info, send};
use common::{SOON, expect_elections, finish, start, update_stream};
use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually};

use super::support::{SETTLED, connect};
use crate::nats::accounts::finding;

const OWN: [&str; 4] = ["RHIO", "KV_rhio_c", "RHIO_DELTAS_c", "RHIO_INDEX_c"];

/// Three servers, and a node with the collection `c`.
async fn with_collection(options: NatsOptions) -> Cluster {
    let mut cluster = Cluster::of_three("a", options, |rhio| rhio).await;
    cluster.rhio.rewrite_config(|config| config.extra = "collections: [{ name: c }]\n".into());
    expect_elections(&mut cluster);
    cluster
}

async fn assert_replicas(cluster: &Cluster, streams: &[&str], replicas: u32) {
    for stream in streams {
        assert_eq!(info(cluster, stream).await["config"]["num_replicas"], replicas, "{stream}");
    }
}

/// Asserts that the status and `check` have a command for exactly these streams.
async fn assert_reported(cluster: &Cluster, streams: &[&str]) {
    let commands: Vec<_> = streams.iter().map(|stream| format!("nats stream edit '{stream}' --replicas 3")).collect();
    eventually!(SOON, format!("the status to name {streams:?}"), {
        let status = cluster.rhio.get("/api/v1/status").await.json();
        status["under_replicated"].as_array().unwrap().iter().map(|stream| &stream["remedy"]).eq(&commands)
    });
    let text = String::from_utf8(cluster.rhio.cli(&["status"]).await.stdout).unwrap();
    assert_eq!(text.matches("has 1 of 3 replicas").count(), streams.len(), "{text}");
    let found = finding(cluster, "state_stream").await;
    assert_eq!(found["remedy"].as_str().unwrap_or_default(), commands.join("; "), "{found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn default_settings_survive_the_loss_of_the_state_streams_server() {
    let (mut a, mut b) = tokio::join!(with_collection(NatsOptions::new()), Cluster::new("b"));
    expect_elections(&mut b);
    connect(&mut a, &mut b, json!({})).await;
    let planned = finding(&a, "state_stream").await;
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    assert_replicas(&a, &OWN, 3).await;
    assert!(planned["detail"].to_string().contains("3 replicas"), "{planned}");
    assert_reported(&a, &[]).await;
    a.rhio.rewrite_config(|config| config.extra.clear());
    a.rhio.restart().await;
    send(&a, 0..5).await;
    holds(&b, 0..5).await;
    let leader = a.leader(&a.client().await, "RHIO").await.unwrap();
    a.server(leader).kill();
    send(&a, 5..10).await;
    eventually!(SETTLED, "replication to resume", b.stream_len("S").await >= 10);
    holds(&b, 0..10).await;
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn streams_fall_back_to_one_replica_and_are_reported() {
    let account = "accounts { A { jetstream { max_file: 100MB }, users [{ user: u, password: p }] } }\nno_auth_user: u";
    let mut a = with_collection(NatsOptions::new().config(account)).await;
    // Two replicas would fit.
    a.rhio.rewrite_config(|config| config.nats_lines.push_str("  state: { max_bytes: 40MiB }\n"));
    a.start().await;
    assert_replicas(&a, &OWN, 1).await;
    assert_reported(&a, &OWN).await;

    a.rhio.terminate().await;
    update_stream(&a, "RHIO", json!({"max_bytes": 10 << 20})).await;
    update_stream(&a, "RHIO", json!({"num_replicas": 3})).await;
    a.until_replicated(&a.client().await, &["RHIO"]).await;
    a.rhio.rewrite_config(|config| config.extra = "collections: [{ name: c }, { name: d }]\n".into());
    a.start().await;
    assert_replicas(&a, &["KV_rhio_d", "RHIO_DELTAS_d", "RHIO_INDEX_d"], 3).await;
    assert_reported(&a, &OWN[1..]).await;
    a.rhio.finish().await;
}
