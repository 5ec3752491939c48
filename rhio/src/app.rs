//! Starts the daemon, follows its configuration, and shuts it down.
//!
//! | module | job |
//! | --- | --- |
//! | `node` | applies each revision: tests new settings, then updates or restarts the router |
//! | `instance` | one router with the tasks that use it |
//! | `nats`, `s3` | connect at startup, and test new settings |
//! | `source` | loads the configuration on SIGHUP and when its files change |
//! | `revision` | what a reload changes; no IO |
//! | `reload_health`, `summary` | what health and the log say about the configuration |

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use p2panda_core::SigningKey;
use rhio_blobs::outboard::OutboardStore;
use rhio_core::id::PublicKey;
use rhio_net::endpoint::Network;
use rhio_router::Metrics;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::config::{Config, Loaded, Overrides};
use crate::control::checks::Subject;
use crate::control::http;
use crate::control::overview::{self, Overview};
use crate::relay;
use crate::shutdown::Signals;

mod instance;
mod nats;
mod node;
mod reload_health;
mod revision;
mod s3;
mod source;
mod summary;

use instance::Host;
use node::Node;
use reload_health::ReloadHealth;
use revision::Update;
use source::Source;

/// How long peer connections may take to close. Over a slow link it takes a few round trips.
const CLOSE: Duration = Duration::from_secs(3);

/// Runs the daemon until a signal stops it.
///
/// # Errors
/// When it cannot start. Once it runs, no error ends it.
pub async fn run(loaded: Loaded, overrides: Overrides, key: SigningKey) -> Result<()> {
    let signals = Signals::new().context("failed to install signal handlers")?;
    let (config, me) = (&loaded.config, PublicKey::from(key.verifying_key()));
    summary::started(config, loaded.file.as_deref(), me);

    let listener = match config.http_bind_port {
        0 => None,
        port => Some(http::bind(config.http_bind_address, port).await?),
    };
    let (network, connections) =
        Network::bind_as(&key, &config.network_id, config.bind_port, &relay::transport(&config.network)?).await?;
    let outboards = OutboardStore::open(&config.blobs_dir)
        .with_context(|| format!("cannot use 'blobs_dir' {}", config.blobs_dir.display()))?;
    let overview = observe(config, me, &network)?;
    let host = Host {
        key,
        network_id: config.network_id.clone(),
        network: network.clone(),
        connections: Arc::new(Mutex::new(connections)),
        outboards,
        overview: Arc::clone(&overview),
    };

    // HTTP answers while the node waits for NATS, and while the router restarts.
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
    if let Some(listener) = listener {
        tasks.spawn(http::run(listener, Arc::clone(&overview), stop.clone()));
    }
    tasks.spawn(overview::record(Arc::clone(&overview), stop.clone()));
    tasks.close();

    let health = ReloadHealth::new(Arc::clone(&overview));
    let (source, updates) = Source::new(loaded, overrides, &overview, &health);
    let mut node = None;
    let signal = tokio::select! {
        signal = source.run(signals) => signal,
        Err(error) = serve(&mut node, host, updates, &health) => return Err(error),
    };
    stop.cancel();
    let Some(node) = node else {
        info!(code = "startup_interrupted", signal, "stopping before startup completed");
        tokio::join!(tasks.wait(), network.close(CLOSE));
        return Ok(());
    };
    info!(code = "stopping", signal, "shutting down");
    tokio::join!(node.drain(), tasks.wait());
    tokio::join!(network.close(CLOSE), node.close());
    info!(code = "stopped", "rhio stopped");
    Ok(())
}

/// Starts the node and keeps it up to date. The node is left in `slot`, so that it can be drained after this is cancelled.
async fn serve(
    slot: &mut Option<Node>,
    host: Host,
    mut updates: watch::Receiver<Update>,
    health: &ReloadHealth,
) -> Result<Infallible> {
    let node = Node::connect(host, &mut updates).await?;
    Ok(slot.insert(node).follow(updates, health).await)
}

/// The node's status, with a check for everything that it needs.
fn observe(config: &Config, me: PublicKey, network: &Network) -> Result<Arc<Overview>> {
    let listens: Vec<String> = network.sockets().iter().map(ToString::to_string).collect();
    for socket in &listens {
        info!(code = "udp_listening", %socket, "listening for peers on UDP");
    }
    let overview = Overview::new(me, config.network_id.clone(), listens.clone(), Arc::new(Metrics::new()?));
    overview.configure(config);
    overview.checks.name(Subject::Network, listens.join(", "));
    summary::expect(&overview.checks, config);
    overview.checks.note(&Subject::Network, Ok(()));
    Ok(Arc::new(overview))
}
