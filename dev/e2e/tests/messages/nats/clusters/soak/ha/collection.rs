//! The collection. Each site increments its own sum in one entity, where a lost or repeated delta shows.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_nats::{Client, Request};
use common::ha::{FAILOVER, Site};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};
use tokio::time::sleep;

use super::jetstream::request;
use super::workloads::{Progress, Workloads};

pub const STREAMS: [&str; 3] = ["RHIO_DELTAS_c", "RHIO_INDEX_c", "KV_rhio_c"];
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn configure(clusters: &mut [Cluster; 2]) {
    let members = clusters.each_ref().map(|cluster| cluster.rhio.public_key());
    let collection = json!({"name": "c", "members": members, "resolve": {"a": "sum", "b": "sum"}});
    for cluster in clusters {
        cluster.rhio.config.extra = format!("collections: [{collection}]\n");
    }
}

pub async fn start([a, b]: &[Site; 2], workloads: &mut Workloads) {
    for (property, source, destination) in [("a", a, b), ("b", b, a)] {
        let progress = workloads.register(&format!("sum {property}"));
        workloads.writers.spawn(increment(source.client().await, property, Arc::clone(&progress)));
        workloads.readers.spawn(watch(destination.client().await, property, progress));
    }
}

/// Returns the property's value in the reply.
async fn call(client: &Client, operation: &str, body: &Value, property: &str) -> Result<u64, String> {
    let message = Request::new().payload(body.to_string().into());
    let entity = request(client, format!("rhio.collections.c.{operation}"), message).await?;
    Ok(entity["properties"][property].as_u64().unwrap_or(0))
}

async fn increment(client: Client, property: &'static str, progress: Arc<Progress>) {
    loop {
        let number = progress.written.load(Relaxed) + 1;
        let key = format!("{property}-{number}");
        let patch = json!({"id": "total", "add": {property: 1}, "idempotency_key": key});
        let sum = eventually!(FAILOVER, format!("increment {key}"), call(&client, "patch", &patch, property).await);
        assert_eq!(sum, number, "sum {property} at its source");
        progress.written.store(number, Relaxed);
        sleep(WRITE_INTERVAL).await;
    }
}

async fn watch(client: Client, property: &'static str, progress: Arc<Progress>) {
    let get = json!({"id": "total"});
    loop {
        if let Ok(sum) = call(&client, "get", &get, property).await {
            // One increment may be in flight.
            let written = progress.written.load(Relaxed);
            assert!(sum <= written + 1, "sum {property} is {sum} at the destination after {written} increments");
            progress.verified.fetch_max(sum, Relaxed);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// After the writers have stopped: both sites have the same sums.
pub async fn until_equal([a, b]: &[Site; 2]) {
    let (a, b, get) = (a.client().await, b.client().await, json!({"id": "total"}));
    for property in ["a", "b"] {
        eventually!(FAILOVER, format!("sum {property} to be equal at both sites"), {
            let sums = [call(&a, "get", &get, property).await, call(&b, "get", &get, property).await];
            if sums[0].is_ok() && sums[0] == sums[1] { Ok(()) } else { Err(sums) }
        });
    }
}
