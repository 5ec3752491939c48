//! Starts the daemon, follows its configuration, and shuts it down.
//!
//! | module | job |
//! | --- | --- |
//! | `node` | applies each revision: tests new settings, then updates or restarts the router |
//! | `replica` | runs the router or stands by, as the election decides |
//! | `port`, `identity` | the UDP port in either role; this process's name among the replicas |
//! | `listeners` | the TCP ports of the API and the S3 gateway |
//! | `instance` | one router with the tasks that use it |
//! | `collections` | what each configured collection needs of the engine and the router |
//! | `nats`, `s3` | connect at startup, and test new settings |
//! | `source` | loads the configuration on SIGHUP and when its files change |
//! | `revision` | what a reload changes; no IO |
//! | `reload_health`, `summary` | what health and the log say about the configuration |

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context, Result};
use p2panda_core::SigningKey;
use rhio_blobs::outboard::OutboardStore;
use rhio_config::{Config, Loaded, Overrides};
use rhio_core::id::PublicKey;
use rhio_process::signals::Signals;
use rhio_router::Metrics;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::status::checks::Subject;
use crate::status::overview::{self, Overview};

mod collection_peers;
mod collections;
mod identity;
mod instance;
mod listeners;
mod nats;
mod node;
mod port;
mod reload_health;
mod replica;
mod revision;
mod s3;
mod source;
mod summary;

use instance::Host;
use listeners::Listeners;
use node::Node;
use port::Port;
use reload_health::ReloadHealth;
use replica::Replica;
use revision::Update;
use source::Source;

/// Runs the daemon until a signal stops it. Fails if it cannot start, or cannot bind its UDP port after a change of role.
pub async fn run(loaded: Loaded, overrides: Overrides, key: SigningKey, signals: Signals) -> Result<()> {
    let config = &loaded.config;
    let me = PublicKey::from(key.verifying_key());
    summary::started(config, loaded.file.as_deref(), me);

    let listeners = Listeners::bind(config)?;
    let port = Port::bind(config, &key).await?;
    let outboards = OutboardStore::open_bounded(&config.blobs_dir, config.blobs_max_size)
        .with_context(|| format!("cannot use 'blobs_dir' {}", config.blobs_dir.display()))?;
    let overview = observe(config, me, &port)?;
    let host = Host { key, network_id: config.network_id.clone(), outboards, overview: Arc::clone(&overview) };
    let identity = config.ha_enabled.then(|| identity::record(port.number));
    let mut replica = Replica::new(host, port, identity);

    // HTTP answers while the node waits for NATS, and while the router restarts.
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    listeners.spawn(&tasks, &overview, &stop);
    tasks.spawn(overview::record(Arc::clone(&overview), stop.clone()));
    tasks.close();

    let health = ReloadHealth::new(Arc::clone(&overview));
    let (source, updates) = Source::new(loaded, overrides, &overview, &health);
    let mut node = None;
    let signal = tokio::select! {
        signal = source.run(signals) => signal,
        Err(error) = serve(&mut node, &mut replica, updates, &health) => return Err(error),
    };
    stop.cancel();
    let Some(node) = node else {
        info!(code = "startup_interrupted", signal, "stopping before startup completed");
        tokio::join!(tasks.wait(), replica.shut_down());
        return Ok(());
    };
    info!(code = "stopping", signal, "shutting down");
    tokio::join!(replica.shut_down(), tasks.wait());
    node.close().await;
    info!(code = "stopped", "rhio stopped");
    Ok(())
}

/// Starts the node and keeps it up to date. The node is left in `slot`, so that it can be closed after this is cancelled.
async fn serve(
    slot: &mut Option<Node>,
    replica: &mut Replica,
    mut updates: watch::Receiver<Update>,
    health: &ReloadHealth,
) -> Result<Infallible> {
    let node = Node::connect(replica, &mut updates).await?;
    slot.insert(node).follow(replica, updates, health).await
}

/// The node's status, with a check for everything that it needs.
fn observe(config: &Config, me: PublicKey, port: &Port) -> Result<Arc<Overview>> {
    let listens: Vec<String> = port.sockets().iter().map(ToString::to_string).collect();
    for socket in &listens {
        info!(code = "udp_listening", %socket, "listening for peers on UDP");
    }
    let overview = Overview::new(me, config.network_id.clone(), listens.clone(), Arc::new(Metrics::new()?));
    overview.configure(config);
    overview.checks.name(Subject::Network, listens.join(", "));
    summary::expect(&overview.checks, config);
    overview.checks.record(&Subject::Network, Ok(()));
    Ok(Arc::new(overview))
}
