//! [`Overview`] holds everything that the HTTP server and the NATS service read: the current router, the health checks,
//! the role and the reloadable settings. It assembles the node's status from them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use p2panda_core::SigningKey;
use parking_lot::RwLock;
use rhio_api::model;
use rhio_api::times::rfc3339;
use rhio_collections::Collections;
use rhio_config::{Config, HealthFormat, RateInEffect, S3Gateway, Secret};
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_nats::client::Client;
use rhio_nats::state::{StateError, StateStore};
use rhio_router::{Diagnostic, ErrorCode, Metrics, Router, Status};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::certificates::Certificates;
use super::checks::Checks;
use super::collection_status;
use super::conditions::ReloadStatus;
use super::health::{self, Inputs};
use super::history::{INTERVAL, Recorder, Sample};
use super::indexes::IndexStatus;
use super::operations;
use super::progress::Progress;
use super::redundancy::Redundancy;
use super::role::RoleStatus;
use crate::validation::Validation;

const STATE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the count of operations is cached. Counting costs two requests for each log.
const COUNT_MAX_AGE: Duration = Duration::from_secs(2);
/// Commands that run at once; more are refused.
pub const MAX_COMMANDS: usize = 16;

/// The node's shared state. It exists from the start of the process, before there is a router.
pub struct Overview {
    me: PublicKey,
    /// See [`rhio_key::status_token`].
    pub status_token: Secret,
    network_id: String,
    listens: Vec<String>,
    pub started: SystemTime,
    pub checks: Checks,
    pub certificates: Certificates,
    pub reload: ReloadStatus,
    pub role: RoleStatus,
    pub indexes: IndexStatus,
    pub recorder: Recorder,
    pub metrics: Arc<Metrics>,
    /// A permit for each command that may run.
    pub commands: Arc<Semaphore>,
    pub gateway_traffic: GatewayTraffic,
    denied_subjects: RwLock<Vec<String>>,
    rate: RwLock<RateInEffect>,
    running: RwLock<Option<Running>>,
    standby: RwLock<Option<(Client, SigningKey)>>,
    configured: RwLock<Arc<Configured>>,
    cached_count: Mutex<Option<(Instant, Option<u64>)>>,
}

/// The parts of the node that exist once it has reached NATS.
#[derive(Clone)]
pub struct Running {
    pub router: Arc<Router>,
    pub client: Client,
    pub state: Arc<StateStore>,
    pub collections: Arc<Collections>,
    pub validation: Arc<Validation>,
}

/// What this process's S3 gateway has served, in either role.
#[derive(Default)]
pub struct GatewayTraffic {
    /// The number of requests, by operation and HTTP status.
    pub requests: parking_lot::Mutex<BTreeMap<(&'static str, u16), u64>>,
    pub sent_bytes: AtomicU64,
}

/// The settings that a reload can change.
#[derive(Default)]
struct Configured {
    name: Option<String>,
    api_token: Option<Secret>,
    require_token: bool,
    is_strict: bool,
    has_import_dirs: bool,
    health_format: HealthFormat,
    s3_gateway: Option<Arc<S3Gateway>>,
    redundancy: Redundancy,
}

impl Overview {
    pub fn new(key: &SigningKey, network_id: String, listens: Vec<String>, metrics: Arc<Metrics>) -> Self {
        Self {
            me: PublicKey::from(key.verifying_key()),
            status_token: rhio_key::status_token(key),
            network_id,
            listens,
            started: SystemTime::now(),
            checks: Checks::default(),
            certificates: Certificates::default(),
            reload: ReloadStatus::default(),
            role: RoleStatus::default(),
            indexes: IndexStatus::default(),
            recorder: Recorder::default(),
            metrics,
            commands: Arc::new(Semaphore::new(MAX_COMMANDS)),
            gateway_traffic: GatewayTraffic::default(),
            denied_subjects: RwLock::default(),
            rate: RwLock::default(),
            running: RwLock::default(),
            standby: RwLock::default(),
            configured: RwLock::default(),
            cached_count: Mutex::default(),
        }
    }

    /// Applies the node's name and HTTP settings, at startup and after each reload.
    pub fn configure(&self, config: &Config) {
        let configured = Configured {
            name: config.name.clone(),
            api_token: config.api_token.clone(),
            require_token: config.api_require_token,
            is_strict: config.api_is_strict,
            has_import_dirs: !config.import.dirs.is_empty(),
            health_format: config.health_format,
            s3_gateway: config.s3_gateway.clone().map(Arc::new),
            redundancy: Redundancy::new(config),
        };
        *self.configured.write() = Arc::new(configured);
        self.certificates.configure(config);
    }

    fn configured(&self) -> Arc<Configured> {
        Arc::clone(&self.configured.read())
    }

    pub fn name(&self) -> Option<String> {
        self.configured().name.clone()
    }

    /// The bearer token of the HTTP routes for commands; without one they are disabled.
    pub fn api_token(&self) -> Option<Secret> {
        self.configured().api_token.clone()
    }

    /// Whether status, listings and NATS requests need the token too.
    pub fn requires_token(&self) -> bool {
        self.configured().require_token
    }

    /// Whether collections over NATS, and the names in the original's `/health`, need the token too.
    pub fn is_strict(&self) -> bool {
        self.configured().is_strict
    }

    /// Whether `rhio.import` needs the token.
    pub fn import_requires_token(&self) -> bool {
        let configured = self.configured();
        configured.is_strict || configured.require_token && !configured.has_import_dirs
    }

    /// The format of `/health` for a request that names none.
    pub fn health_format(&self) -> HealthFormat {
        self.configured().health_format
    }

    /// The S3 gateway's current keys and buckets; `None` without that section.
    pub fn s3_gateway(&self) -> Option<Arc<S3Gateway>> {
        self.configured().s3_gateway.clone()
    }

    /// Records the subjects for commands that the NATS user may not subscribe to.
    pub fn set_denied_subjects(&self, subjects: Vec<String>) {
        *self.denied_subjects.write() = subjects;
    }

    /// Records the send rate limit that the router applies.
    pub fn set_rate(&self, rate: RateInEffect) {
        *self.rate.write() = rate;
    }

    /// That limit; `None` if nothing sets one, and while there is no router.
    pub fn rate_limit(&self) -> Option<model::RateLimit> {
        let rate = *self.rate.read();
        let limit = model::RateLimit { bytes_per_second: rate.max_rate, schedule_index: rate.window };
        (rate != RateInEffect::default() && self.is_serving()).then_some(limit)
    }

    /// Sets the router that requests go to, replacing the previous one. `None` while it restarts.
    pub fn set_running(&self, running: Option<Running>) {
        *self.running.write() = running;
    }

    /// The current router; `None` until the node has reached NATS, and while the router restarts.
    pub fn running(&self) -> Option<Running> {
        self.running.read().clone()
    }

    /// Like [`Self::running`], but `None` as soon as the lease is lost.
    pub fn leading(&self) -> Option<Running> {
        self.running().filter(|_| self.is_active())
    }

    /// Sets what a standby needs to reach the leader. `None` on the leader.
    pub fn set_standby(&self, standby: Option<(Client, SigningKey)>) {
        *self.standby.write() = standby;
    }

    /// A standby's NATS client and the node's key.
    pub(crate) fn standby(&self) -> Option<(Client, SigningKey)> {
        self.standby.read().clone()
    }

    /// The NATS client, in either role.
    pub fn nats(&self) -> Option<Client> {
        self.running().map(|running| running.client).or_else(|| Some(self.standby()?.0))
    }

    /// Whether this replica may act for the node: it holds the lease, or `ha` is off.
    pub fn is_active(&self) -> bool {
        self.role.get().role == model::Role::Active
    }

    /// Whether it is active and has a router.
    pub fn is_serving(&self) -> bool {
        self.is_active() && self.running().is_some()
    }

    pub fn public_key(&self) -> PublicKey {
        self.me
    }

    /// The router's status; empty until it has started, and on a standby.
    pub fn router_status(&self) -> Status {
        self.leading().map(|running| running.router.status()).unwrap_or_default()
    }

    /// The router's status, with the fields of subscriptions that need the history. Its cost grows with
    /// the number of entries, so a request takes only one.
    pub fn snapshot(&self) -> Status {
        let mut status = self.router_status();
        let now = SystemTime::now();
        for entry in &mut status.subscriptions {
            let progress = Progress::of(entry, &status.buckets, &status.transfers);
            let active = progress.filter(|_| entry.state == model::EntryState::Active);
            entry.percent_complete = progress.map(Progress::percent);
            entry.seconds_remaining =
                active.and_then(|active| active.seconds_remaining(self.recorder.earlier_backlog(&entry.id, now)));
        }
        status
    }

    /// The collections; empty until they have started, and on a standby.
    pub fn collections(&self) -> Vec<model::CollectionStatus> {
        let Some(running) = self.leading() else { return Vec::new() };
        running.collections.status().into_iter().map(collection_status::describe).collect()
    }

    /// The voters and the validator; `None` without a `validation` section, and on a standby.
    pub fn validation(&self) -> Option<model::ValidationStatus> {
        self.leading()?.validation.status()
    }

    pub fn health(&self) -> model::Health {
        self.health_of(&self.router_status())
    }

    /// The node's health, given a [snapshot](Self::snapshot) that the caller also reports.
    pub fn health_of(&self, status: &Status) -> model::Health {
        let checks = self.checks.list();
        let mut conditions = self.reload.conditions();
        conditions.extend_from_slice(&status.conditions);
        conditions.extend(self.checks.s3_retries().map(|problem| ("S3 server".to_owned(), problem)));
        let certificates = self.certificates.problems().into_iter();
        conditions.extend(certificates.map(|(key, problem)| (format!("certificate '{key}.cert'"), problem)));
        // Without NATS every collection fails, and that is reported once.
        if self.nats().is_some_and(|client| client.is_connected()) {
            conditions.extend(self.collections().iter().flat_map(collection_status::conditions));
            let error = self.validation().and_then(|validation| validation.error);
            let failure = error.map(|error| Diagnostic::new(ErrorCode::ValidatorFailed, error));
            conditions.extend(failure.map(|failure| ("validator".to_owned(), failure)));
        }
        let mut health = health::evaluate(&Inputs {
            checks: &checks,
            publications: &status.publications,
            subscriptions: &status.subscriptions,
            peers: &status.peers,
            forks: &status.recent_forks,
            conditions: &conditions,
            unlisted_authors: &status.unlisted_authors,
        });
        if self.indexes.delays_readiness(Instant::now()) {
            health::add_building_indexes(&mut health);
        }
        health
    }

    /// The response of `/api/v1/status`.
    pub async fn status(&self) -> model::NodeStatus {
        let configured = self.configured();
        // Boxed, because each caller would copy these large futures on the stack.
        let (operations, under_replicated, report) = tokio::join!(
            Box::pin(self.operation_count()),
            Box::pin(configured.redundancy.status(self.nats())),
            Box::pin(async { Some(self.leading()?.router.subscribers().await) }),
        );
        let report = report.unwrap_or_default();
        let revision = self.reload.revision().filter(|_| self.is_serving());
        let status = self.snapshot();
        // The lists are empty if the router has stopped in between.
        let config_revision = revision.filter(|_| self.is_serving());
        let health = self.health_of(&status);
        let Status { site, peers, invites, patterns, mut publications, subscriptions, buckets, transfers, .. } = status;
        for publication in &mut publications {
            publication.delivery = report.deliveries.get(&publication.id).copied();
        }
        let blobs = model::BlobTotals {
            count: buckets.values().map(|bucket| bucket.objects.messages).sum(),
            bytes: buckets.values().map(|bucket| bucket.objects.bytes).sum(),
        };
        let now = SystemTime::now();
        let role = self.role.get();
        let leader = role.leader.map(|leader| leader.replica);
        let ha = model::Ha { replica: role.replica, leader, term: role.term, indexes: self.indexes.get() };
        model::NodeStatus {
            role: role.role,
            ha: role.enabled.then_some(ha),
            site,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            name: configured.name.clone(),
            public_key: self.me.to_string(),
            network_id: self.network_id.clone(),
            config_revision,
            time: rfc3339(now),
            started: rfc3339(self.started),
            uptime_seconds: now.duration_since(self.started).unwrap_or_default().as_secs_f64(),
            listens: self.listens.clone(),
            rate_limit: self.rate_limit(),
            commands_enabled: configured.api_token.is_some(),
            denied_subjects: self.denied_subjects.read().clone(),
            under_replicated,
            health,
            peers,
            invites,
            patterns,
            is_truncated: false,
            publications,
            subscribers: report.subscribers,
            subscriptions,
            collections: self.collections(),
            validation: self.validation(),
            transfers,
            operations,
            blobs,
        }
    }

    pub async fn operation_count(&self) -> model::OperationCount {
        // Concurrent callers wait for the same count.
        let mut cached_count = self.cached_count.lock().await;
        if let Some((at, count)) = *cached_count
            && at.elapsed() < COUNT_MAX_AGE
        {
            return model::OperationCount { count };
        }
        let Some(running) = self.running() else { return model::OperationCount { count: None } };
        let count = tokio::time::timeout(STATE_TIMEOUT, running.state.count_operations()).await;
        let count = count.ok().and_then(Result::ok);
        *cached_count = Some((Instant::now(), count));
        model::OperationCount { count }
    }

    /// A log's operations after `after`. `None` while the state stream is unavailable.
    pub async fn operations(&self, log: LogId, after: Option<OpSeq>, max: usize) -> Option<Vec<model::Operation>> {
        let state = self.running()?.state;
        let found = tokio::time::timeout(STATE_TIMEOUT, state.operations(log, after, max)).await.ok()?.ok()?;
        Some(found.iter().map(operations::operation).collect())
    }

    /// The first stored operations of every log, at most `max` in total. `None` while the state stream is unavailable.
    pub async fn first_operations(&self, max: usize) -> Option<Vec<model::Operation>> {
        let state = self.running()?.state;
        let read = async {
            let mut found = Vec::new();
            for log in state.logs().await? {
                if found.len() >= max {
                    break;
                }
                found.extend(state.operations(log, None, max - found.len()).await?);
            }
            Ok::<_, StateError>(found)
        };
        let found = tokio::time::timeout(STATE_TIMEOUT, read).await.ok()?.ok()?;
        Some(found.iter().map(operations::operation).collect())
    }
}

/// Samples every entry into the history and checks the certificates, until stopped.
pub async fn record(overview: Arc<Overview>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    while stop.run_until_cancelled(tick.tick()).await.is_some() {
        overview.certificates.refresh();
        let sample = |done: model::Totals, lag: model::Lag, backlog| Sample {
            messages: done.messages,
            bytes: done.bytes,
            lag: lag.messages.or(lag.objects),
            lag_seconds: lag.seconds,
            backlog,
        };
        let status = overview.leading().map(|running| running.router.progress()).unwrap_or_default();
        let publications =
            status.publications.into_iter().map(|entry| (entry.id, sample(entry.sealed, entry.lag, None)));
        let subscriptions = status.subscriptions.into_iter().map(|entry| {
            let progress = Progress::of(&entry, &status.buckets, &status.transfers);
            let backlog = progress.filter(|_| entry.state == model::EntryState::Active).map(|active| active.backlog);
            (entry.id, sample(entry.applied, entry.lag, backlog))
        });
        overview.recorder.record(SystemTime::now(), publications.chain(subscriptions));
    }
}
