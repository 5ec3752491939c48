//! Requests to a cluster that may be electing a leader.

use std::time::{Duration, Instant};

use async_nats::{Client, Request};
use common::admin::api;
use common::ha::FAILOVER;
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

/// Short, because NATS drops requests during a leader change. Every request here is safe to retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// NATS snapshots its Raft logs within three minutes, which ends a stalled catch-up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(240);
/// See [`Cluster::snapshot_raft_log`].
const FORCE_SNAPSHOT_AFTER: Duration = Duration::from_secs(15);

/// Returns the JSON reply. After an error, the request may still take effect.
pub async fn request(client: &Client, subject: String, request: Request) -> Result<Value, String> {
    let reply = tokio::time::timeout(REQUEST_TIMEOUT, client.send_request(subject, request)).await;
    let reply = reply.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let reply: Value = serde_json::from_slice(&reply.payload).map_err(|error| error.to_string())?;
    if reply.get("error").is_some() { Err(reply.to_string()) } else { Ok(reply) }
}

async fn stream_info(client: &Client, stream: &str) -> Result<Value, String> {
    request(client, format!("$JS.API.STREAM.INFO.{stream}"), Request::new()).await
}

pub async fn last_sequence(client: &Client, stream: &str) -> Option<u64> {
    stream_info(client, stream).await.ok()?["state"]["last_seq"].as_u64()
}

/// Changes the number of replicas, and waits until the change is complete.
pub async fn scale(cluster: &Cluster, client: &Client, stream: &str, replicas: usize) {
    let info = eventually!(FAILOVER, format!("NATS to describe {stream}"), stream_info(client, stream).await);
    let mut config = info["config"].clone();
    config["num_replicas"] = json!(replicas);
    api(client, &format!("STREAM.UPDATE.{stream}"), config).await;
    until_current(cluster, client, stream, replicas).await;
}

/// Waits until the stream has a leader, this many current replicas, and no pending change of its peers.
pub async fn until_current(cluster: &Cluster, client: &Client, stream: &str, replicas: usize) {
    let mut since = Instant::now();
    eventually!(CATCH_UP_TIMEOUT, format!("NATS to have {replicas} current replicas of {stream}"), {
        let info = stream_info(client, stream).await.unwrap_or_default();
        let group = &info["cluster"];
        let followers = group["replicas"].as_array().cloned().unwrap_or_default();
        let is_stable = group["leader"].is_string() && group["desired"].is_null() && followers.len() + 1 == replicas;
        let is_current = followers.iter().all(|peer| peer["current"] == true && peer["offline"] != true);
        if is_stable && !is_current && info["config"]["deny_purge"] != true && since.elapsed() > FORCE_SNAPSHOT_AFTER {
            cluster.snapshot_raft_log(client, stream).await;
            since = Instant::now();
        }
        if is_stable && is_current { Ok(()) } else { Err(group.to_string()) }
    });
}
