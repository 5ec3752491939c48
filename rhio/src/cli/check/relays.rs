//! Checks that each relay responds. Only a running daemon can find out whether a relay lists this node.

use std::time::Duration;

use anyhow::{Context as _, Result};
use data_encoding::BASE64;
use reqwest::{Certificate, Client, RequestBuilder, Response, StatusCode, Url, header};
use rhio_net::relay::login::ProtocolVersion;
use tokio::time::Instant;

use super::environment::Environment;
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::round_trip;
use crate::error_chain::root_cause;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    for relay in env.config.network.relays.clone() {
        plan.add(Item::named("relay", "relay", &relay), |env| async move { check(&env, &relay).await });
    }
}

async fn check(env: &Environment, relay: &str) -> CheckResult {
    probe(env, relay).await.unwrap_or_else(|error| {
        CheckResult::fail(
            format!("{error:#}"),
            "check that the relay is running, its TCP port is open, and its certificate is trusted (network.relay_ca)",
        )
    })
}

/// Sends a node's first two requests. Any web server may answer the latency probe, but only a relay accepts the upgrade.
async fn probe(env: &Environment, relay: &str) -> Result<CheckResult> {
    let url = Url::parse(relay)?;
    let client = client(env, &url)?;
    let begun = Instant::now();
    let status = send(client.get(url.join("/ping")?)).await?.status();
    let took = round_trip(begun.elapsed().as_secs_f64());
    if status != StatusCode::OK {
        return Ok(CheckResult::fail(
            format!("not a relay: GET /ping returned {status}"),
            "check the URL in network.relays; an ingress must forward all paths",
        ));
    }
    let versions: Vec<_> = ProtocolVersion::ALL.iter().map(|version| version.to_str()).collect();
    let upgrade = client
        .get(url.join("/relay")?)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, BASE64.encode(&fastrand::u128(..).to_le_bytes()))
        .header(header::SEC_WEBSOCKET_PROTOCOL, versions.join(", "));
    let response = send(upgrade).await?;
    let chosen = response.headers().get(header::SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS && chosen.is_some_and(|chosen| versions.contains(&chosen)) {
        return Ok(CheckResult::ok(format!("responded in {took} (admission not tested)")));
    }
    Ok(CheckResult::fail(
        format!("not a relay: the WebSocket upgrade at /relay returned {} without a relay protocol", response.status()),
        "check the URL in network.relays; an ingress must forward WebSockets",
    ))
}

async fn send(request: RequestBuilder) -> Result<Response> {
    request.send().await.map_err(|error| anyhow::anyhow!(root_cause(&error)))
}

fn client(env: &Environment, url: &Url) -> Result<Client> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut builder = Client::builder().timeout(REQUEST_TIMEOUT).no_proxy().http1_only();
    if url.scheme() == "http" {
        // Without TLS the system's certificates need not exist.
        builder = builder.tls_certs_only([]);
    } else if let Some(file) = &env.config.network.relay_ca {
        let pem = std::fs::read(file).with_context(|| format!("failed to read network.relay_ca {}", file.display()))?;
        builder = builder.tls_certs_merge(Certificate::from_pem_bundle(&pem)?);
    }
    Ok(builder.build()?)
}
