//! The relays: whether they answer. Whether they list this node, only a running daemon finds out.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use reqwest::{Certificate, Client, StatusCode, Url};
use tokio::time::Instant;

use super::world::World;
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::round_trip;
use crate::error_chain::cause;

/// How long a relay may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

pub(super) fn plan(plan: &mut Plan, world: &Arc<World>) {
    for relay in &world.config.network.relays {
        let (shared, url) = (Arc::clone(world), relay.clone());
        plan.add(Item::named("relay", "relay", relay), async move { look(&shared, &url).await });
    }
}

async fn look(world: &World, relay: &str) -> CheckResult {
    let begun = Instant::now();
    match ask(world, relay).await {
        Ok(StatusCode::OK) => CheckResult::ok(format!("responded in {}", round_trip(begun.elapsed().as_secs_f64()))),
        Ok(status) => CheckResult::fail(
            format!("not a relay: GET /ping returned {status}"),
            "check the URL in network.relays; an ingress must forward all paths",
        ),
        Err(error) => CheckResult::fail(
            format!("{error:#}"),
            "check that the relay is running, its TCP port is open, and its certificate is trusted (network.relay_ca)",
        ),
    }
}

/// Asks what nodes ask to find out how far away it is.
async fn ask(world: &World, relay: &str) -> Result<StatusCode> {
    let url = Url::parse(relay)?.join("/ping")?;
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder().timeout(ANSWER).no_proxy().http1_only();
    if url.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(file) = &world.config.network.relay_ca {
        let pem = std::fs::read(file).with_context(|| format!("failed to read network.relay_ca {}", file.display()))?;
        builder = builder.tls_certs_merge(Certificate::from_pem_bundle(&pem)?);
    }
    let answer = builder.build()?.get(url).send().await;
    Ok(answer.map_err(|error| anyhow::anyhow!(cause(&error)))?.status())
}
