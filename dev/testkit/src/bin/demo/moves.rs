//! A mirrored stream and its consumer move from A to B and back.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use async_nats::jetstream::{self, consumer::pull};
use futures_util::StreamExt;
use serde_json::json;
use testkit::{Cluster, create_stream};

use crate::datasets::call;
use crate::screen::Screen;

const STREAM: &str = "orders";
const CONSUMER: &str = "billing";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Lets `site` mirror the stream while it is active at `peer`.
pub fn configure(site: &mut Cluster, peer: &Cluster) {
    let leaf_endpoint = site.nats.leaf_url().replace("nats-leaf://", "");
    site.rhio.rewrite_config(|config| config.nats_lines += &format!("  leaf_endpoint: '{leaf_endpoint}'\n"));
    let mut entry = json!({"match": format!("{STREAM}*"), "mirror": true, "consumers": ["*"]});
    site.rhio.set_env("RHIO_PUBLISH__STREAMS", &json!([entry]).to_string());
    entry["name"] = "standby".into();
    entry["public_key"] = peer.rhio.public_key().into();
    site.rhio.set_env("RHIO_SUBSCRIBE__STREAMS", &json!([entry]).to_string());
}

/// Declares the stream and the consumer, as an application does whenever it starts.
pub async fn start_application(site: &Cluster) -> anyhow::Result<jetstream::consumer::PullConsumer> {
    let client = site.client().await;
    create_stream(&client, STREAM, &[STREAM], json!({})).await?;
    let config = pull::Config { durable_name: Some(CONSUMER.to_owned()), ..Default::default() };
    Ok(jetstream::new(client).create_consumer_strict_on_stream(config, STREAM).await?)
}

/// Publishes two orders and processes one, so that each move has a backlog. `turn` counts from 1.
async fn work(screen: Screen, site: &Cluster, turn: u64) -> anyhow::Result<()> {
    let consumer = start_application(site).await?;
    let context = jetstream::new(site.client().await);
    for number in [2 * turn - 1, 2 * turn] {
        let stored = context.publish(STREAM, format!("order {number}").into()).await?.await?;
        ensure!(stored.sequence == number, "order {number} has sequence {}", stored.sequence);
    }
    let mut orders = consumer.batch().max_messages(1).expires(TIMEOUT).messages().await?;
    let order = orders.next().await.context("no order is pending")?.map_err(|error| anyhow!(error))?;
    order.double_ack().await.map_err(|error| anyhow!(error))?;
    let text = String::from_utf8_lossy(&order.payload);
    ensure!(text == format!("order {turn}"), "'{text}' came instead of order {turn}");
    let name = site.rhio.name().to_uppercase();
    screen.good(format_args!("in {name}, the application adds two orders, and {CONSUMER} processes {text}"));
    Ok(())
}

async fn wait_until_standby(site: &Cluster) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let output = site.rhio.cli(&["promote", "--all", "--dry-run"]).await;
        if output.status.success() {
            return Ok(());
        }
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(started.elapsed() < TIMEOUT, "{} is not a ready standby: {error}", site.rhio.name());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn show(screen: Screen, a: &Cluster, b: &Cluster) -> anyhow::Result<()> {
    screen.heading("B mirrors A's orders: move the application to B, and back");
    work(screen, a, 1).await?;
    for (turn, old, new) in [(2, a, b), (3, b, a)] {
        wait_until_standby(new).await?;
        call(screen, old, &["demote", "--all"]).await?;
        call(screen, new, &["promote", "--all"]).await?;
        work(screen, new, turn).await?;
    }
    wait_until_standby(b).await?;
    screen.good("B is the standby again");
    Ok(())
}
