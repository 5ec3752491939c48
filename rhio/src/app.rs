//! Starts the daemon, follows its configuration, and shuts it down.
//!
//! | module | job |
//! | --- | --- |
//! | `node` | applies each revision: tests new settings, then updates or restarts the router |
//! | `instance` | runs the router or stands by, as the election decides |
//! | `port` | the UDP port in either role |
//! | `services` | one router with the tasks that use it |
//! | `collections` | what each configured collection needs of the engine and the router |
//! | `send_rate` | applies the rate limit and its schedule |
//! | `nats` | connects at startup, and tests new settings |
//! | `source` | loads the configuration on SIGHUP and when its files change |
//! | `revision` | what a reload changes; no IO |
//! | `reload_health`, `summary` | what health and the log say about the configuration |

mod collection_peers;
mod collections;
mod instance;
mod nats;
mod node;
mod patterns;
mod port;
mod reload_health;
mod revision;
mod send_rate;
mod services;
mod source;
mod summary;

use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use p2panda_core::SigningKey;
use rhio_blobs::outboard::OutboardStore;
use rhio_config::{Config, Loaded, Overrides};
use rhio_core::id::PublicKey;
use rhio_process::reserve::Reserve;
use rhio_process::signals::Signals;
use rhio_router::{IndexDir, Metrics};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::certificate::Certificate;
use crate::server::http::{self, BindError};
use crate::status::checks::Subject;
use crate::status::overview::{self, Overview};

use instance::Instance;
use node::Node;
use port::Port;
use reload_health::ReloadHealth;
use revision::Update;
use services::Host;
use source::Source;

/// Runs the daemon until a signal stops it. Fails if it cannot start, or cannot bind its UDP port after a change of role.
pub async fn run(loaded: Loaded, overrides: Overrides, key: SigningKey, signals: Signals) -> Result<()> {
    let config = &loaded.config;
    let me = PublicKey::from(key.verifying_key());
    summary::started(config, loaded.file.as_deref(), me);

    let listeners = Listeners::bind(config)?;
    let port = Port::bind(config, &key).await?;
    // NATS may need that space before a mover can start. After a failure, the mover tries again.
    let _ = Reserve::in_dir(&config.blobs_dir).release();
    let outboards = OutboardStore::open_bounded(&config.blobs_dir, config.blobs_max_size)
        .with_context(|| format!("cannot use 'blobs_dir' {}", config.blobs_dir.display()))?;
    let overview = observe(config, &key, &port)?;
    let indexes = IndexDir::new(&config.blobs_dir, me, config.bind_port, config.index_max_size, &overview.metrics);
    let network_id = config.network_id.clone();
    let host = Host { key, network_id, outboards, indexes: indexes.clone(), overview: Arc::clone(&overview) };
    let identity = config.ha_enabled.then(|| instance::lease_record(port.number));
    let mut instance = Instance::new(host, port, identity);

    // HTTP answers while the node waits for NATS, and while the router restarts.
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    listeners.spawn(&tasks, &overview, &stop);
    tasks.spawn(overview::record(Arc::clone(&overview), stop.clone()));
    tasks.spawn(stop.clone().run_until_cancelled_owned(indexes.remove_unused()));
    tasks.close();

    let health = ReloadHealth::new(Arc::clone(&overview));
    let (source, updates) = Source::new(loaded, overrides, &overview, &health);
    let mut node = None;
    let signal = tokio::select! {
        signal = source.run(signals) => signal,
        Err(error) = serve(&mut node, &mut instance, updates, &health) => return Err(error),
    };
    stop.cancel();
    let Some(node) = node else {
        info!(code = "startup_interrupted", signal, "stopping before startup completed");
        tokio::join!(tasks.wait(), instance.shut_down());
        return Ok(());
    };
    info!(code = "stopping", signal, "shutting down");
    tokio::join!(instance.shut_down(), tasks.wait());
    node.close().await;
    info!(code = "stopped", "rhio stopped");
    Ok(())
}

/// Starts the node and keeps it up to date. The node is left in `slot`, so that it can be closed after this is cancelled.
async fn serve(
    slot: &mut Option<Node>,
    instance: &mut Instance,
    mut updates: watch::Receiver<Update>,
    health: &ReloadHealth,
) -> Result<!> {
    let node = Node::connect(instance, &mut updates).await?;
    slot.insert(node).follow(instance, updates, health).await
}

/// The node's status, with a check for everything that it needs.
fn observe(config: &Config, key: &SigningKey, port: &Port) -> Result<Arc<Overview>> {
    let listens: Vec<String> = port.sockets().iter().map(ToString::to_string).collect();
    for socket in &listens {
        info!(code = "udp_listening", %socket, "listening for peers on UDP");
    }
    let overview = Overview::new(key, config.network_id.clone(), listens.clone(), Arc::new(Metrics::new()?));
    overview.configure(config);
    overview.checks.name(Subject::Network, listens.join(", "));
    summary::expect(&overview.checks, config);
    overview.checks.record(&Subject::Network, Ok(()));
    Ok(Arc::new(overview))
}

/// The TCP ports of the API and the S3 gateway, which share an address and a certificate.
struct Listeners {
    api: Option<TcpListener>,
    gateway: Option<TcpListener>,
    certificate: Option<Arc<Certificate>>,
    tls: Option<TlsAcceptor>,
}

impl Listeners {
    fn bind(config: &Config) -> Result<Self> {
        let address = config.http_bind_address;
        let api = match config.http_bind_port {
            0 => None,
            port => Some(http::bind(address, port)?),
        };
        let gateway = config.s3_gateway.as_ref().map(|settings| http::bind(address, settings.bind_port));
        let gateway = gateway.transpose().map_err(gateway_error)?;
        let tls_files = config.api_tls.as_ref().filter(|_| api.is_some() || gateway.is_some());
        let certificate = tls_files.map(|files| Certificate::load("api.tls", files)).transpose()?;
        let tls = certificate.as_ref().map(Certificate::acceptor).transpose()?;
        Ok(Self { api, gateway, certificate, tls })
    }

    fn spawn(self, tasks: &TaskTracker, overview: &Arc<Overview>, stop: &CancellationToken) {
        if let Some(listener) = self.api {
            tasks.spawn(http::run(listener, self.tls.clone(), Arc::clone(overview), stop.clone()));
        }
        if let Some(listener) = self.gateway {
            tasks.spawn(http::run_s3_gateway(listener, self.tls, Arc::clone(overview), stop.clone()));
        }
        if let Some(certificate) = self.certificate {
            overview.certificates.set_served(Arc::clone(&certificate));
            tasks.spawn(http::reload_certificate(certificate, stop.clone()));
        }
    }
}

fn gateway_error(BindError { address, reason }: BindError) -> anyhow::Error {
    anyhow!("failed to bind S3 gateway address {address}: {reason}; free the port or change s3_gateway.bind_port")
}
