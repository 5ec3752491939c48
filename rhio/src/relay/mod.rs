//! `rhio relay`: forwards end-to-end encrypted packets between nodes that have no direct path.
//!
//! [`run`] is the server, and [`transport()`] configures a node to use relays.

mod acceptor;
mod admission;
mod clients;
mod connection;
mod expiry;
mod handshake;
mod metrics;
mod proxies;
mod sponsorship;
mod state;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, anyhow};
use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rhio_config::{Config, Loaded, Overrides};
use rhio_net::relay::address_discovery::AddressDiscovery;
use rhio_net::relay::tunnel::HttpProxy;
use rhio_net::relay::{certificates, system_certificates};
use rhio_net::settings::Transport;
use rhio_process::signals::{ControlEvent, Signals};
use ring::rand::SystemRandom;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use crate::certificate::{Certificate, Validity};
use crate::config_file::FileWatcher;
use crate::server::http::{self, BindError};
use acceptor::Acceptor;
use admission::Admission;
use metrics::Metrics;
use state::RelayState;

const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// For a relay that [admits nobody](rhio_config::Relay::admits_nobody).
pub const RELAY_REMEDY: &str = "list the URLs that nodes use for this relay in relay.urls, or set relay.tls";

/// Runs a relay until it receives a stop signal. Only an error at startup ends it.
pub async fn run(loaded: Loaded, overrides: Overrides, mut signals: Signals) -> Result<()> {
    let Loaded { mut config, file, digest, .. } = loaded;
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let state = start(&config, &stop, &tasks)?;
    if config.nodes.is_empty() {
        warn!(code = "relay_no_nodes", "no node is allowed to use this relay; add public keys to 'nodes'");
    }
    info!(code = "relay_running", nodes = config.nodes.len(), "the relay is running");
    let mut file = FileWatcher::since(file, digest, CONFIG_POLL_INTERVAL);
    let signal = loop {
        match file.next_event(&mut signals).await {
            ControlEvent::Stop(signal) => break signal,
            ControlEvent::Reload(_) => reload(&mut config, &overrides, &state),
        }
    };
    info!(code = "stopping", signal, "shutting down");
    stop.cancel();
    tasks.close();
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.wait()).await.is_err() {
        warn!(
            code = "shutdown_timeout",
            "tasks did not stop within the shutdown timeout; exiting anyway, no data is lost"
        );
    }
    info!(code = "stopped", "rhio stopped");
    Ok(())
}

fn start(config: &Config, stop: &CancellationToken, tasks: &TaskTracker) -> Result<Arc<RelayState>> {
    if config.relay.admits_nobody() {
        return Err(anyhow!(
            "no node could log in, because a login is bound to the relay's TLS session or URL; {RELAY_REMEDY}"
        ));
    }
    let metrics = Metrics::new()?;
    let id = ring::rand::generate(&SystemRandom::new()).map_err(|_| anyhow!("failed to generate a random id"))?;
    let state = Arc::new(RelayState::new(u64::from_be_bytes(id.expose()), config, metrics.clone()));
    if state.admits_invited {
        tasks.spawn(stop.clone().run_until_cancelled_owned(expire_guests(Arc::clone(&state))));
    }
    let relay = &config.relay;
    let listener = http::bind(config.bind_address, relay.bind_port).map_err(|BindError { address, reason }| {
        anyhow!("failed to bind relay address {address}: {reason}; free the port or change relay.bind_port")
    })?;
    let address = listener.local_addr()?;
    let mut tls = None;
    let certificate = relay.tls.as_ref().map(|files| Certificate::load("relay.tls", files)).transpose()?;
    if let Some(certificate) = certificate.clone() {
        tls = Some(certificate.acceptor()?);
        if relay.address_port != 0 {
            let discovery = bind_address_discovery(config.bind_address, relay.address_port, &certificate)?;
            tasks.spawn(discovery.run(stop.clone()));
        }
        tasks.spawn(stop.clone().run_until_cancelled_owned(expiry::announce(Arc::clone(&certificate))));
        tasks.spawn(reload_certificate(certificate, stop.clone()));
    }
    info!(
        code = "relay_listening",
        %address,
        tls = tls.is_some(),
        address_port = relay.address_port,
        require_bound_login = relay.require_bound_login,
        "listening for nodes on TCP"
    );
    let acceptor = Acceptor::new(relay, Arc::clone(&state), tls)?;
    tasks.spawn(acceptor.run(listener, stop.clone()));
    if config.http_bind_port != 0 {
        let listener = http::bind(config.http_bind_address, config.http_bind_port)?;
        info!(
            code = "relay_http_listening",
            address = %listener.local_addr()?,
            "serving HTTP: /livez, /readyz, /metrics"
        );
        tasks.spawn(http::serve(listener, None, router(metrics, certificate), stop.clone()));
    }
    Ok(state)
}

async fn expire_guests(state: Arc<RelayState>) {
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        state.update(Admission::expire);
    }
}

/// Applies renewed certificates until stopped.
async fn reload_certificate(certificate: Arc<Certificate>, stop: CancellationToken) {
    while let Some(outcome) = stop.run_until_cancelled(certificate.reload_on_change()).await {
        match outcome {
            Ok(()) => info!(
                code = "relay_certificate_reloaded",
                certificate = %certificate.files.cert.display(),
                "reloaded the TLS certificate"
            ),
            Err(error) => warn!(
                code = "relay_certificate_reload_failed",
                error = format!("{error:#}"),
                "failed to reload the TLS certificate; keeping the previous one until the files change again"
            ),
        }
    }
}

/// Opens the UDP port that reports their public addresses to nodes. Listens on `address`, or on IPv6 and IPv4 where the system has both.
fn bind_address_discovery(
    address: Option<IpAddr>,
    port: u16,
    certificate: &Arc<Certificate>,
) -> Result<AddressDiscovery> {
    let bind = |ip: IpAddr| AddressDiscovery::bind(SocketAddr::new(ip, port), Arc::<Certificate>::clone(certificate));
    let opened = match address {
        Some(address) => bind(address),
        None => bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into())),
    };
    opened.context("failed to listen on relay.address_port")
}

fn router(metrics: Metrics, certificate: Option<Arc<Certificate>>) -> Router {
    let validity = move || certificate.as_ref().and_then(|certificate| certificate.leaf_validity());
    let exported = validity.clone();
    let scrape = move || async move { metrics_response(&metrics, exported()) };
    // The relay has no dependencies, but no node can connect while its certificate is invalid.
    let ready = move || async move {
        match validity().and_then(|validity| expiry::unusable(validity, SystemTime::now())) {
            Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
            None => (StatusCode::OK, "ok\n".to_owned()),
        }
    };
    Router::new().route("/livez", get(|| async { "ok\n" })).route("/readyz", get(ready)).route("/metrics", get(scrape))
}

fn metrics_response(metrics: &Metrics, validity: Option<Validity>) -> Response {
    match metrics.render(validity) {
        Ok(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Applies `nodes`, `relay.max_rate` and `log_level`. Everything else waits for a restart.
fn reload(config: &mut Config, overrides: &Overrides, state: &RelayState) {
    let new = match rhio_config::load(overrides, &rhio_config::environment()) {
        Ok(loaded) => loaded.config,
        Err(failure) => {
            return failure.problems().iter().for_each(|problem| {
                error!(
                    code = "config_reload_failed",
                    "failed to reload configuration, keeping the previous one: {problem}"
                )
            });
        }
    };
    if (rhio_config::Relay { max_rate: new.relay.max_rate, ..config.relay.clone() }) != new.relay {
        warn!(
            code = "relay_restart_required",
            "'relay' keys other than max_rate cannot be reloaded; restart the relay to apply them"
        );
    }
    crate::telemetry::logging::set_level(&new.log_level);
    state.reload(&new);
    (config.nodes, config.relay.max_rate) = (new.nodes, new.relay.max_rate);
    info!(code = "config_reloaded", nodes = config.nodes.len(), "configuration reloaded");
}

/// A node's transport settings, including its relays. Loads the certificates in `network.relay_ca`, and this host's.
pub fn transport(config: &Config) -> Result<Transport> {
    let network = &config.network;
    let mut relay_roots = network.relay_ca.as_deref().map(certificates).transpose()?.unwrap_or_default();
    if !network.relays.is_empty() {
        relay_roots.extend(system_certificates());
    }
    Ok(Transport {
        bind_address: config.bind_address,
        compression: network.compression,
        relays: network.relays.clone(),
        relay_roots,
        proxies: proxies(config),
        metered: network.metered,
    })
}

/// The HTTP proxy of each relay that has one.
pub fn proxies(config: &Config) -> BTreeMap<String, HttpProxy> {
    let network = &config.network;
    proxies::choose(&network.proxy, network.proxy_key, &network.relays, |name| std::env::var(name).ok())
}
