//! Puts the daemon together, keeps it together, and takes it apart.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use crate::config::{self, Access, Config, Loaded, Overrides};
use crate::config_file::Watched;
use crate::control::checks as check;
use crate::control::conditions::ReloadStatus;
use crate::control::overview::{self, Overview};
use crate::control::running::Running;
use crate::control::{http, service};
use crate::otlp::Export;
use crate::relay;
use crate::shutdown::{Signals, Told};
use rhio_net::endpoint::Network;
use rhio_router::{Metrics, ObjectStore, Resources, Router};

mod nats;

/// How long tasks may take to end when the process shuts down; Kubernetes gives 30 s for everything, users expect 10.
const GRACE: Duration = Duration::from_secs(5);
/// How long the connections may take to close after that. Over a slow link it takes a few round trips.
const CLOSE: Duration = Duration::from_secs(3);
/// How often the configuration file is looked at.
const WATCH_FILE: Duration = Duration::from_secs(2);

/// Everything that was started from one configuration.
struct App {
    running: Running,
    config: Config,
    tasks: TaskTracker,
    overview: Arc<Overview>,
    traces: Export,
}

/// Runs the daemon until it is told to stop.
///
/// # Errors
/// When it can't be started; once it runs, it goes on.
pub async fn run(loaded: Loaded, overrides: Overrides, key: SigningKey) -> Result<()> {
    let stop = CancellationToken::new();
    let mut signals = Signals::new().context("failed to install signal handlers")?;
    let Loaded { config, file, digest, .. } = loaded;
    let me = PublicKey::from(key.verifying_key());
    summarise(&config, file.as_deref(), me);
    let mut file = Watched::since(file, digest, WATCH_FILE);

    let listener = match config.http_bind_port {
        0 => None,
        port => Some(http::bind(config.http_bind_address, port).await?),
    };
    let (network, connections) =
        Network::bind_as(&key, &config.network_id, config.bind_port, &relay::transport(&config.network)?).await?;
    let overview = observe(&config, me, &network)?;
    // From now on whoever asks is told what the node waits for.
    let http = TaskTracker::new();
    if let Some(listener) = listener {
        http.spawn(http::run(listener, Arc::clone(&overview), stop.clone()));
    }
    http.close();
    let starting = start(&config, me, key, network.clone(), connections, Arc::clone(&overview), stop.clone());
    let mut put_off = None;
    let on_reload = |why| preview(&config, &overrides, &overview.reload, why);
    let mut app = tokio::select! {
        app = starting => app?,
        name = stopped(&mut signals, &mut file, &mut put_off, on_reload) => {
            info!(code = "startup_interrupted", signal = name, "stopping before startup completed");
            stop.cancel();
            http.wait().await;
            network.close(CLOSE).await;
            return Ok(());
        }
    };
    info!(code = "running", "rhio is running");
    if let Some(why) = put_off {
        file.mark_seen();
        app.reload(&overrides, why).await;
    }
    app.obey(&mut signals, &mut file, &overrides).await;
    stop.cancel();
    app.tasks.close();
    if tokio::time::timeout(GRACE, async { tokio::join!(app.running.router.shutdown(), app.tasks.wait()) })
        .await
        .is_err()
    {
        warn!(
            code = "shutdown_timeout",
            "tasks did not stop within the shutdown timeout; exiting anyway, no data is lost"
        );
    }
    http.wait().await;
    tokio::join!(network.close(CLOSE), app.traces.shutdown());
    let _ = tokio::time::timeout(Duration::from_millis(500), app.running.client.flush()).await;
    info!(code = "stopped", "rhio stopped");
    Ok(())
}

/// What the node says of itself, with the names of all that it needs.
fn observe(config: &Config, me: PublicKey, network: &Network) -> Result<Arc<Overview>> {
    let listens: Vec<String> = network.sockets().iter().map(ToString::to_string).collect();
    for socket in &listens {
        info!(code = "udp_listening", %socket, "listening for peers on UDP");
    }
    let overview = Overview::new(me, config.network_id.clone(), listens.clone(), Arc::new(Metrics::new()?));
    let servers: Vec<String> = config.nats.endpoint.iter().map(ToString::to_string).collect();
    overview.checks.name(check::Subject::Network, listens.join(", "));
    overview.checks.name(check::Subject::State, config.nats.state.stream.clone());
    overview.checks.name(check::Subject::Nats, servers.join(", "));
    expect(&overview, config);
    Ok(Arc::new(overview))
}

/// Waits for a signal to stop while the daemon starts, which may take as long as NATS is away. There is nothing to reload
/// yet: why it was asked for is kept in `put_off`, and `preview` says what will come of it.
async fn stopped(
    signals: &mut Signals,
    file: &mut Watched,
    put_off: &mut Option<&'static str>,
    preview: impl Fn(&'static str),
) -> &'static str {
    loop {
        match signals.next_or_changed(file).await {
            Told::Stop(name) => return name,
            Told::Reload(why) => {
                file.mark_seen();
                preview(why);
                *put_off = Some(why);
            }
        }
    }
}

/// Whoever corrects the address of a NATS that the daemon waits for must hear that this takes a restart.
fn preview(config: &Config, overrides: &Overrides, status: &ReloadStatus, why: &'static str) {
    if load(config, overrides, status).is_some() {
        info!(code = "config_reload_deferred", why, "configuration will be reloaded once startup completes");
    }
}

/// The configuration as it is now, unless it has errors. Errors, and keys that can't be reloaded, are logged and degrade
/// health until a later load finds none.
fn load(running: &Config, overrides: &Overrides, status: &ReloadStatus) -> Option<Config> {
    let new = match config::load(overrides, &config::environment()) {
        Ok(loaded) => loaded.config,
        Err(failure) => {
            status.refused(&failure.to_string());
            failure.problems().iter().for_each(|problem| {
                error!(
                    code = "config_reload_failed",
                    "failed to reload configuration, keeping the previous one: {problem}"
                )
            });
            return None;
        }
    };
    let restart = running.needs_restart(&new);
    status.accepted(&restart);
    if !restart.is_empty() {
        warn!(
            code = "config_restart_required",
            keys = restart.join(", "),
            "changed keys cannot be reloaded; restart rhio to apply them"
        );
    }
    Some(new)
}

async fn start(
    config: &Config,
    me: PublicKey,
    key: SigningKey,
    network: Network,
    connections: mpsc::Receiver<rhio_net::connection::Connection>,
    overview: Arc<Overview>,
    stop: CancellationToken,
) -> Result<App> {
    let tasks = TaskTracker::new();
    let metrics = Arc::clone(&overview.metrics);
    let exporting = Export::start(config.tracing.as_ref(), me, &metrics);
    let (telemetry, traces) =
        exporting.map_err(|reason| anyhow::anyhow!("cannot export traces: {reason}; check the 'tracing' section"))?;
    let store = ObjectStore::open(config.s3.as_ref(), &config.blobs_dir, Arc::clone(&metrics))?;
    let client = nats::reach(&config.nats, &overview.checks).await?;
    let state = Arc::new(nats::open_state(&client, &config.nats.state, me, &overview.checks).await);
    let resources = Resources {
        key,
        client: client.clone(),
        state: Arc::clone(&state),
        store,
        network,
        connections,
        metrics,
        traces: telemetry,
    };
    let router = Arc::new(Router::start(config.router_settings(), resources, &config.desired()));
    let running = Running { router, client, state };
    overview.set_running(running.clone());
    tasks.spawn(check::run(running.clone(), overview.checks.clone(), stop.clone()));
    tasks.spawn(overview::record(Arc::clone(&overview), stop.clone()));
    tasks.spawn(service::run(running.clone(), Arc::clone(&overview), stop));
    Ok(App { running, config: config.clone(), tasks, overview, traces })
}

fn summarise(config: &Config, file: Option<&std::path::Path>, me: PublicKey) {
    let source = file.map_or_else(|| "defaults (no config.yaml found)".to_owned(), |path| path.display().to_string());
    info!(code = "config_loaded", public_key = %me, configuration = source, network = config.network_id, "configuration loaded");
    let readers = |allow: &Option<Vec<config::PeerRef>>| match (allow, config.access) {
        (Some(keys), _) => format!("{} listed nodes", keys.len()),
        (None, Access::Known) => format!("{} known nodes", config.nodes.len()),
        (None, Access::Open) => "any node".to_owned(),
    };
    for entry in &config.publish.nats_subjects {
        let readers = readers(&entry.allow);
        info!(code = "config_publish_subject", subject = %entry.subject, stream = entry.stream, readers, "publishing subject");
    }
    for entry in &config.subscribe.nats_subjects {
        info!(code = "config_subscribe_subject", subject = %entry.subject, stream = entry.stream, author = %entry.author, "subscribing to subject");
    }
    for entry in &config.publish.s3_buckets {
        info!(
            code = "config_publish_bucket",
            bucket = entry.bucket,
            readers = readers(&entry.allow),
            "publishing bucket"
        );
    }
    for entry in &config.subscribe.s3_buckets {
        info!(code = "config_subscribe_bucket", bucket = entry.remote_bucket, into = entry.local_bucket, author = %entry.author, "subscribing to bucket");
    }
    if config.publish == config::Publish::default() && config.subscribe == config::Subscribe::default() {
        warn!(
            code = "config_empty",
            "nothing to replicate; add entries to 'publish' or 'subscribe' in the configuration"
        );
    }
}

/// Says which streams and buckets must be there.
fn expect(overview: &Overview, config: &Config) {
    let published = config.publish.nats_subjects.iter().map(|entry| &entry.stream);
    let streams = published.chain(config.subscribe.nats_subjects.iter().map(|entry| &entry.stream));
    let offered = config.publish.s3_buckets.iter().map(|entry| &entry.bucket);
    let buckets = offered.chain(config.subscribe.s3_buckets.iter().map(|entry| &entry.local_bucket));
    overview.checks.expect(streams.cloned().collect(), buckets.cloned().collect());
    overview.checks.note(&check::Subject::Network, Ok(()));
}

impl App {
    /// Reloads the configuration when that is asked for or its file has changed, until the process is to stop.
    async fn obey(&mut self, signals: &mut Signals, file: &mut Watched, overrides: &Overrides) {
        loop {
            match signals.next_or_changed(file).await {
                Told::Stop(name) => {
                    info!(code = "stopping", signal = name, "shutting down");
                    return;
                }
                Told::Reload(why) => {
                    file.mark_seen();
                    self.reload(overrides, why).await;
                }
            }
        }
    }

    async fn reload(&mut self, overrides: &Overrides, why: &str) {
        let Some(new) = load(&self.config, overrides, &self.overview.reload) else { return };
        if new == self.config {
            info!(code = "config_unchanged", why, "configuration is unchanged; nothing to reload");
            return;
        }
        self.config.network.max_rate = new.network.max_rate;
        self.config.nodes = new.nodes;
        self.config.publish = new.publish;
        self.config.subscribe = new.subscribe;
        expect(&self.overview, &self.config);
        self.running.router.reconcile(&self.config.desired());
        info!(
            code = "config_reloaded",
            why,
            publications = self.config.publish.nats_subjects.len() + self.config.publish.s3_buckets.len(),
            subscriptions = self.config.subscribe.nats_subjects.len() + self.config.subscribe.s3_buckets.len(),
            nodes = self.config.nodes.len(),
            "configuration reloaded"
        );
    }
}
