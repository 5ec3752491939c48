//! Puts the daemon together, keeps it together, and takes it apart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::policy::Readers;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{error, info, warn};

use crate::config::{self, Access, Config, Loaded, Overrides};
use crate::config_file::Watched;
use crate::control::checks as check;
use crate::control::conditions::ReloadStatus;
use crate::control::overview::{self, Overview, Running};
use crate::control::{http, service};
use crate::meeting::Meeting;
use crate::otlp::Export;
use crate::relay;
use crate::shutdown::{Signals, Told};
use rhio_net::endpoint::Network;
use rhio_net::links::{Directory, Links};
use rhio_router::apply::following;
use rhio_router::apply::subscription::Subscription;
use rhio_router::blobs::follow::subscribing;
use rhio_router::blobs::follow::subscription::BucketSubscription;
use rhio_router::blobs::land::upload_note;
use rhio_router::blobs::named::{bringing, wishes::Wishes};
use rhio_router::blobs::publish::publication::BucketPublication;
use rhio_router::blobs::publish::{chartering as charters_of_buckets, notifications, publishing};
use rhio_router::blobs::store::Blobs;
use rhio_router::forks::Forks;
use rhio_router::forward::charters::Charters;
use rhio_router::forward::issuing;
use rhio_router::forward::shelf::Shelf;
use rhio_router::holdings::Holdings;
use rhio_router::metrics::Metrics;
use rhio_router::node::{Node, now_micros};
use rhio_router::publish::publication::Publication;
use rhio_router::publish::{chartering, sealing};
use rhio_router::streams;
use rhio_router::supervise::{self, until_done};

mod nats;

/// How long tasks may take to end when the process shuts down; Kubernetes gives 30 s for everything, users expect 10.
const GRACE: Duration = Duration::from_secs(5);
/// How long the connections may take to close after that. Over a slow link it takes a few round trips.
const CLOSE: Duration = Duration::from_secs(3);
/// How often it is tried at least to end uploads that were broken off; a bucket may refuse that for long.
const TIDY_AGAIN: Duration = Duration::from_secs(300);
/// How often the configuration file is looked at.
const WATCH_FILE: Duration = Duration::from_secs(2);

/// Everything that was started from one configuration.
struct App {
    node: Node,
    config: Config,
    stop: CancellationToken,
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
    app.tasks.spawn(tidy_up(app.node.clone(), stop.clone()));
    info!(code = "running", "rhio is running");
    if let Some(why) = put_off {
        file.mark_seen();
        app.reload(&overrides, why).await;
    }
    app.obey(&mut signals, &mut file, &overrides).await;
    stop.cancel();
    app.tasks.close();
    if tokio::time::timeout(GRACE, app.tasks.wait()).await.is_err() {
        warn!(
            code = "shutdown_timeout",
            "tasks did not stop within the shutdown timeout; exiting anyway, no data is lost"
        );
    }
    http.wait().await;
    tokio::join!(network.close(CLOSE), app.traces.shutdown());
    let _ = tokio::time::timeout(Duration::from_millis(500), app.node.client.flush()).await;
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

/// Ends uploads with which nobody goes on, such as those of files that were being imported when the process ended.
async fn tidy_up(node: Node, stop: CancellationToken) {
    let goes_on = |record: &upload_note::UploadNote| {
        record.is_running_import(&node) || (!record.is_import() && node.blobs.is_destination(&record.bucket))
    };
    let sweep = || upload_note::sweep(&node, goes_on);
    let tidying = until_done("failed to abort incomplete multipart uploads", TIDY_AGAIN, sweep);
    let _ = stop.run_until_cancelled(tidying).await;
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
    let blobs = Blobs::open(config.s3.as_ref(), &config.blobs_dir, Arc::clone(&metrics), tasks.clone())?;
    let client = nats::reach(&config.nats, &overview.checks).await?;
    let state = Arc::new(nats::open_state(&client, &config.nats.state, me, &overview.checks).await);
    let (streams, incoming) = mpsc::channel(64);
    let links = Links::new(me, network, Arc::<Metrics>::clone(&metrics), streams, stop.clone());
    // Before the first connection is looked at.
    links.set_directory(directory(config));
    let charters = Arc::new(Charters::new(me, Arc::clone(&state)));
    let forks = Arc::new(Forks::new(Arc::clone(&state)));
    if config.forwarding.enabled {
        links.set_guests(Arc::<Charters>::clone(&charters));
    }
    let holdings = Arc::new(Holdings::default());
    let shelf = Shelf::new(me, Arc::clone(&holdings), Arc::clone(&charters), config.forwarding.enabled);
    let meeting = Meeting::new(config, &key, &links, shelf);
    let node = Node {
        me,
        key,
        client,
        links: links.clone(),
        metrics,
        telemetry,
        holdings,
        wishes: Arc::new(Wishes::new(Arc::clone(&state))),
        state,
        blobs: Arc::new(blobs),
        started: now_micros() / 1000,
        poll_interval: config.s3.as_ref().map_or(config::DEFAULT_S3_POLL_INTERVAL, |s3| s3.poll_interval),
        settle: config.s3.as_ref().map_or(Duration::ZERO, config::S3::settle),
        budgets: Arc::default(),
        quiet: Arc::default(),
        writers: Arc::default(),
        refused: Arc::default(),
        catch_ups: rhio_router::serving::catch_ups(),
        charters: Arc::clone(&charters),
        forks: Arc::clone(&forks),
        gossip: Arc::clone(&meeting.gossip),
        forwarding: config.forwarding,
    };
    tasks.spawn(async move { links.run(connections).await });
    meeting.begin(&node, &config.network_id, &tasks, &stop);
    let token = stop.clone();
    tasks.spawn(async move { charters.keep(token).await });
    let token = stop.clone();
    tasks.spawn(async move { forks.load(token).await });
    let mut app = App { node, config: config.clone(), stop, tasks, overview, traces };
    app.answer();
    app.reconcile().await;
    app.tasks.spawn(bringing::run(app.node.clone(), config.import.clone(), app.stop.clone()));
    // Only now it is known what there is for whom.
    app.tasks.spawn(streams::serve(app.node.clone(), incoming, app.stop.clone(), app.tasks.clone()));
    Ok(app)
}

fn summarise(config: &Config, file: Option<&std::path::Path>, me: PublicKey) {
    let source = file.map_or_else(|| "defaults (no config.yaml found)".to_owned(), |path| path.display().to_string());
    info!(code = "config_loaded", public_key = %me, configuration = source, network = config.network_id, "configuration loaded");
    let readers = |allow: &Option<Vec<PublicKey>>| match (allow, config.access) {
        (Some(keys), _) => format!("{} listed nodes", keys.len()),
        (None, Access::Known) => format!("{} known nodes", config.nodes.len()),
        (None, Access::Open) => "any node".to_owned(),
    };
    for entry in &config.publish.nats_subjects {
        let readers = readers(&entry.allow);
        info!(code = "config_publish_subject", subject = %entry.subject, stream = entry.stream, readers, "publishing subject");
    }
    for entry in &config.subscribe.nats_subjects {
        info!(code = "config_subscribe_subject", subject = %entry.subject, stream = entry.stream, author = %entry.public_key, "subscribing to subject");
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
        info!(code = "config_subscribe_bucket", bucket = entry.remote_bucket, into = entry.local_bucket, author = %entry.public_key, "subscribing to bucket");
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

fn directory(config: &Config) -> Directory {
    let subjects = config.publish.nats_subjects.iter().map(|entry| &entry.allow);
    let buckets = config.publish.s3_buckets.iter().map(|entry| &entry.allow);
    let wanted = config.subscribe.nats_subjects.iter().map(|entry| entry.public_key);
    Directory {
        nodes: config.nodes.iter().map(|node| (node.public_key, node.endpoints.clone())).collect(),
        open: config.access == Access::Open,
        allowed: subjects.chain(buckets).flatten().flatten().copied().collect(),
        wanted: wanted.chain(config.subscribe.s3_buckets.iter().map(|entry| entry.public_key)).collect(),
        keeps_company: config.network.discovery,
        max_rate: config.network.max_rate,
        max_rates: config.nodes.iter().filter_map(|node| Some((node.public_key, node.max_rate?))).collect(),
    }
}

impl App {
    /// Starts what answers whoever asks about the node, or asks it for something.
    fn answer(&self) {
        let Self { node, config, stop, tasks, overview, .. } = self;
        let (subscriptions, buckets) =
            (node.holdings.watch_subscriptions(), node.holdings.watch_bucket_subscriptions());
        overview.set_running(Running { node: node.clone(), subscriptions, buckets: buckets.clone() });
        tasks.spawn(check::run(node.clone(), overview.checks.clone(), stop.clone()));
        tasks.spawn(overview::record(Arc::clone(overview), stop.clone()));
        let asked = service::ServiceContext {
            import: config.import.clone(),
            subscriptions: buckets,
            overview: Arc::clone(overview),
        };
        tasks.spawn(service::run(node.clone(), asked, stop.clone()));
        if let Some(subject) = config.s3.as_ref().and_then(|s3| s3.events.clone()) {
            tasks.spawn(notifications::run(node.clone(), subject, stop.clone()));
        }
    }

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

    /// Makes what runs match the configuration; what is unchanged goes on undisturbed.
    async fn reconcile(&mut self) {
        let known: BTreeSet<PublicKey> = self.config.nodes.iter().map(|node| node.public_key).collect();
        self.node.links.set_directory(directory(&self.config));
        expect(&self.overview, &self.config);
        self.reconcile_messages(&known);
        self.reconcile_buckets(&known);
        self.tasks.spawn(issuing::end_unpublished(self.node.clone(), self.stop.clone()));
    }

    fn reconcile_buckets(&self, known: &BTreeSet<PublicKey>) {
        let blobs = &self.node.blobs;
        let (published, subscribed) = (&self.config.publish.s3_buckets, &self.config.subscribe.s3_buckets);
        // First who brings objects here, so that they are not taken for local ones.
        blobs.set_destinations(subscribed.iter().map(|entry| entry.local_bucket.clone()).collect());
        let publications = supervise::reconcile(
            &self.node.holdings.buckets(),
            published,
            |running, entry| running.bucket.name() == entry.bucket,
            |running, entry| {
                running.set_max_direct(entry.max_direct);
                running.set_readers(self.readers(known, entry.allow.as_deref()));
            },
            |entry| {
                let readers = self.readers(known, entry.allow.as_deref());
                let (publication, requests) =
                    BucketPublication::new(blobs.bucket(&entry.bucket)?, readers, self.stop.child_token());
                publication.set_max_direct(entry.max_direct);
                let publication = Arc::new(publication);
                self.tasks.spawn(publishing::run(self.node.clone(), Arc::clone(&publication), requests));
                self.tasks.spawn(charters_of_buckets::run(self.node.clone(), Arc::clone(&publication)));
                Some(publication)
            },
        );
        self.node.holdings.set_buckets(publications);
        let subscriptions = supervise::reconcile(
            &self.node.holdings.bucket_subscriptions(),
            subscribed,
            |running, entry| {
                running.remote == entry.remote_bucket
                    && running.bucket.name() == entry.local_bucket
                    && running.author == entry.public_key
                    && running.deletes == entry.deletes
            },
            |_, _| {},
            |entry| {
                let (bucket, remote) = (blobs.bucket(&entry.local_bucket)?, entry.remote_bucket.clone());
                let stop = self.stop.child_token();
                let subscription = BucketSubscription::new(remote, bucket, entry.public_key, entry.deletes, stop);
                let subscription = Arc::new(subscription);
                self.tasks.spawn(subscribing::run(self.node.clone(), Arc::clone(&subscription)));
                Some(subscription)
            },
        );
        self.node.holdings.set_bucket_subscriptions(subscriptions);
        if published.is_empty() {
            // What an earlier process lent to others.
            blobs.sweep_outboards(Vec::new());
        }
    }

    fn reconcile_messages(&self, known: &BTreeSet<PublicKey>) {
        let publications = supervise::reconcile(
            &self.node.holdings.messages(),
            &self.config.publish.nats_subjects,
            |running, entry| running.filter == entry.subject && running.stream == entry.stream,
            |running, entry| {
                running.set_max_direct(entry.max_direct);
                running.set_readers(self.readers(known, entry.allow.as_deref()));
                running.demand(entry.signatures);
            },
            |entry| {
                let readers = self.readers(known, entry.allow.as_deref());
                let (filter, stream) = (entry.subject.clone(), entry.stream.clone());
                let publication = Arc::new(Publication::new(filter, stream, readers, self.stop.child_token()));
                publication.set_max_direct(entry.max_direct);
                publication.demand(entry.signatures);
                self.tasks.spawn(sealing::run(self.node.clone(), Arc::clone(&publication)));
                self.tasks.spawn(chartering::run(self.node.clone(), Arc::clone(&publication)));
                Some(publication)
            },
        );
        self.node.holdings.set_messages(publications);
        let subscriptions = supervise::reconcile(
            &self.node.holdings.subscriptions(),
            &self.config.subscribe.nats_subjects,
            |running, entry| {
                running.filter == entry.subject && running.stream == entry.stream && running.author == entry.public_key
            },
            |running, entry| running.set_missing(entry.missing),
            |entry| {
                let (filter, stream) = (entry.subject.clone(), entry.stream.clone());
                let stop = self.stop.child_token();
                let subscription = Arc::new(Subscription::new(filter, stream, entry.public_key, stop));
                subscription.set_missing(entry.missing);
                self.tasks.spawn(following::run(self.node.clone(), Arc::clone(&subscription)));
                Some(subscription)
            },
        );
        self.node.holdings.set_subscriptions(subscriptions);
    }

    fn readers(&self, known: &BTreeSet<PublicKey>, allow: Option<&[PublicKey]>) -> Readers {
        Readers::of(self.config.access == Access::Open, known, allow)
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
        self.reconcile().await;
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
