//! The time of a planned move of 300 mirrored streams, there and back: from the start of `rhio demote --all` to the end
//! of `rhio promote --all`. Each stream has a durable consumer with a backlog.

use std::time::{Duration, Instant};

use anyhow::ensure;
use async_nats::jetstream::{self, consumer::pull};
use serde_json::json;
use testkit::{Cluster, NatsOptions, create_stream, eventually, link};

use crate::options::Side;
use crate::report::Report;

const STREAMS: usize = 300;
const CONSUMER: &str = "app";
const READY_WITHIN: Duration = Duration::from_secs(300);

pub async fn run(report: &mut Report) -> anyhow::Result<()> {
    let site = |name| Cluster::try_with(name, NatsOptions::new().leaf_listener(), |rhio| rhio.allow_any_log());
    let mut a = site("a").await?;
    let mut b = site("b").await?;
    link(&mut a, &mut b);
    mirror(&mut a, &b);
    mirror(&mut b, &a);
    run_application(&a, 1).await?;
    a.rhio.try_start().await?;
    b.rhio.try_start().await?;
    for (key, turn, old, new) in [("move_there", 2, &a, &b), ("move_back", 3, &b, &a)] {
        eventually!(READY_WITHIN, "a ready standby", rhio(new, &["promote", "--all", "--dry-run"]).await);
        let started = Instant::now();
        rhio(old, &["demote", "--all"]).await?;
        rhio(new, &["promote", "--all"]).await?;
        let elapsed = started.elapsed();
        run_application(new, turn).await?;
        report.add(key, Side::Rhio, elapsed.as_secs_f64());
    }
    for site in [&mut a, &mut b] {
        ensure!(site.rhio.terminate().await.code() == Some(0), "rhio {} failed", site.rhio.name());
    }
    Ok(())
}

/// Lets `site` mirror the streams that are active at `peer`.
fn mirror(site: &mut Cluster, peer: &Cluster) {
    let leaf_endpoint = site.nats.leaf_url().replace("nats-leaf://", "");
    site.rhio.set_env("RHIO_NATS__LEAF_ENDPOINT", &leaf_endpoint);
    let mut entry = json!({"match": "*", "mirror": true, "consumers": ["*"]});
    site.rhio.set_env("RHIO_PUBLISH__STREAMS", &json!([entry]).to_string());
    entry["public_key"] = peer.rhio.public_key().into();
    site.rhio.set_env("RHIO_SUBSCRIBE__STREAMS", &json!([entry]).to_string());
}

/// Declares each stream and its consumer, and adds message number `turn`.
async fn run_application(site: &Cluster, turn: u64) -> anyhow::Result<()> {
    let client = site.client().await;
    let context = jetstream::new(client.clone());
    for stream in (0..STREAMS).map(|number| format!("S{number}")) {
        create_stream(&client, &stream, &[&stream], json!({})).await?;
        let config = pull::Config { durable_name: Some(CONSUMER.to_owned()), ..Default::default() };
        let consumer = context.create_consumer_strict_on_stream(config, &stream).await?;
        let info = consumer.cached_info();
        ensure!(info.num_pending + 1 == turn && !info.paused, "{stream} has the consumer {info:?}");
        let stored = context.publish(stream.clone(), "x".into()).await?.await?;
        ensure!(stored.sequence == turn, "{stream} continues at sequence {}", stored.sequence);
    }
    Ok(())
}

async fn rhio(site: &Cluster, arguments: &[&str]) -> anyhow::Result<()> {
    let output = site.rhio.cli(arguments).await;
    ensure!(output.status.success(), "rhio {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(())
}
