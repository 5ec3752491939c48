//! Puts together what the node says of itself.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use rhio_core::fork::Fork;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use rhio_nats::state::StateError;
use rhio_router::{Metrics, Status};

use super::checks::Checks;
use super::conditions::{self, ReloadStatus};
use super::describe;
use super::health::{self, Evidence};
use super::history::{INTERVAL, Recorder, Sample};
use super::model;
use super::running::Running;
use super::times::rfc3339;

/// How long the state stream may take to answer what an answer needs.
const DEADLINE: Duration = Duration::from_secs(2);
/// Operations are counted again after this long: it costs two requests for each log.
const COUNT_AGAIN: Duration = Duration::from_secs(2);

/// Where everything about the node can be asked, from the process's first moment on.
pub struct Overview {
    me: PublicKey,
    network_id: String,
    listens: Vec<String>,
    started: SystemTime,
    /// What the node needs, and how that is.
    pub checks: Checks,
    /// The outcome of the last reload.
    pub reload: ReloadStatus,
    /// The last minutes.
    pub recorder: Recorder,
    /// Counters.
    pub metrics: Arc<Metrics>,
    running: OnceLock<Running>,
    counted: Mutex<Option<(Instant, Option<u64>)>>,
}

/// A page of objects, and where the next one begins.
pub struct BlobPage {
    /// The objects.
    pub blobs: Vec<model::Blob>,
    /// The next page's cursor; `None` at the end.
    pub next: Option<String>,
}

impl Overview {
    /// An overview of a node that has not begun.
    pub fn new(me: PublicKey, network_id: String, listens: Vec<String>, metrics: Arc<Metrics>) -> Self {
        Self {
            me,
            network_id,
            listens,
            started: SystemTime::now(),
            checks: Checks::default(),
            reload: ReloadStatus::default(),
            recorder: Recorder::default(),
            metrics,
            running: OnceLock::new(),
            counted: Mutex::default(),
        }
    }

    /// The tasks run.
    pub fn set_running(&self, running: Running) {
        // A node starts once.
        let _ = self.running.set(running);
    }

    /// The tasks; `None` while the node has not reached NATS for the first time.
    pub fn running(&self) -> Option<&Running> {
        self.running.get()
    }

    /// When the process started.
    pub fn started(&self) -> SystemTime {
        self.started
    }

    /// The node's public key.
    pub fn public_key(&self) -> PublicKey {
        self.me
    }

    /// The router's state; empty until it has started.
    pub fn snapshot(&self) -> Status {
        self.running().map(|running| running.router.status()).unwrap_or_default()
    }

    /// Known nodes.
    pub fn peers(&self) -> Vec<model::Peer> {
        self.snapshot().peers.into_iter().map(describe::peer).collect()
    }

    /// The publications.
    pub fn publications(&self) -> Vec<model::Publication> {
        self.snapshot().publications.into_iter().map(describe::publication).collect()
    }

    /// The subscriptions.
    pub fn subscriptions(&self) -> Vec<model::Subscription> {
        self.snapshot().subscriptions.into_iter().map(describe::subscription).collect()
    }

    /// The failed objects of a bucket entry, by key, after `after`. `None` when no entry has this id.
    pub fn obstacles(&self, id: &str, after: Option<&str>, max: usize) -> Option<Vec<model::Obstacle>> {
        Some(describe::obstacles(self.running()?.router.object_failures(id, after, max)?))
    }

    /// Transfers in flight.
    pub fn transfers(&self) -> Vec<model::Transfer> {
        self.snapshot().transfers.iter().map(describe::transfer).collect()
    }

    /// Proofs that authors have signed two versions of a log.
    pub fn forks(&self) -> Vec<model::Fork> {
        self.snapshot().forks.iter().map(|fork| describe::fork(fork)).collect()
    }

    /// The recent ones, of authors that the configuration names.
    pub fn told_forks(&self) -> Vec<Arc<Fork>> {
        self.snapshot().recent_forks
    }

    /// How the node is.
    pub fn health(&self) -> model::Health {
        let (publications, subscriptions) = (self.publications(), self.subscriptions());
        self.judge(&publications, &subscriptions, &self.peers())
    }

    /// The verdict on what was asked for already.
    pub fn judge(
        &self,
        publications: &[model::Publication],
        subscriptions: &[model::Subscription],
        peers: &[model::Peer],
    ) -> model::Health {
        let checks = self.checks.list();
        let status = self.snapshot();
        let conditions = &conditions::collect(&self.reload, &status.conditions);
        health::judge(&Evidence {
            checks: &checks,
            publications,
            subscriptions,
            peers,
            forks: &status.recent_forks,
            conditions,
        })
    }

    /// Everything.
    pub async fn status(&self) -> model::NodeStatus {
        let operations = self.operation_count().await;
        let (publications, subscriptions, peers) = (self.publications(), self.subscriptions(), self.peers());
        let now = SystemTime::now();
        model::NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            public_key: self.me.to_string(),
            network_id: self.network_id.clone(),
            time: rfc3339(now),
            started: rfc3339(self.started),
            uptime_seconds: now.duration_since(self.started).unwrap_or_default().as_secs_f64(),
            listens: self.listens.clone(),
            health: self.judge(&publications, &subscriptions, &peers),
            peers,
            publications,
            subscriptions,
            transfers: self.transfers(),
            operations,
            blobs: self.blob_totals(),
        }
    }

    /// How many operations the node holds.
    pub async fn operation_count(&self) -> model::OperationCount {
        // Whoever asks meanwhile waits for the same answer.
        let mut counted = self.counted.lock().await;
        if let Some((at, count)) = *counted
            && at.elapsed() < COUNT_AGAIN
        {
            return model::OperationCount { count };
        }
        let count = match self.running() {
            Some(running) => tokio::time::timeout(DEADLINE, running.state.count_operations()).await,
            None => return model::OperationCount { count: None },
        };
        let count = count.ok().and_then(Result::ok);
        *counted = Some((Instant::now(), count));
        model::OperationCount { count }
    }

    /// Operations of a log behind operation `after`. `None` while the state stream does not answer.
    pub async fn operations(&self, log: LogId, after: Option<OpSeq>, max: usize) -> Option<Vec<model::Operation>> {
        let state = &self.running()?.state;
        let held = tokio::time::timeout(DEADLINE, state.operations(log, after, max)).await.ok()?.ok()?;
        Some(held.iter().map(describe::operation).collect())
    }

    /// The first operations that are held of every log, at most `max` in all. `None` while the state stream does not
    /// answer.
    pub async fn first_operations(&self, max: usize) -> Option<Vec<model::Operation>> {
        let state = &self.running()?.state;
        let read = async {
            let mut held = Vec::new();
            for log in state.logs().await? {
                if held.len() >= max {
                    break;
                }
                held.extend(state.operations(log, None, max - held.len()).await?);
            }
            Ok::<_, StateError>(held)
        };
        let held = tokio::time::timeout(DEADLINE, read).await.ok()?.ok()?;
        Some(held.iter().map(describe::operation).collect())
    }

    /// All objects that are known.
    pub fn blob_totals(&self) -> model::BlobTotals {
        let Status { publications, subscriptions, .. } = self.snapshot();
        let all = publications.iter().map(|entry| entry.objects).chain(subscriptions.iter().map(|entry| entry.objects));
        all.fold(model::BlobTotals::default(), |total, objects| model::BlobTotals {
            count: total.count + objects.messages,
            bytes: total.bytes + objects.bytes,
        })
    }

    /// A page of the known objects: see [`Router::objects`](rhio_router::Router::objects).
    pub async fn blobs(&self, bucket: Option<&str>, cursor: Option<&str>, max: usize) -> Option<BlobPage> {
        let Some(running) = self.running() else { return Some(BlobPage { blobs: Vec::new(), next: None }) };
        let page = running.router.objects(bucket, cursor, max).await?;
        Some(BlobPage { blobs: page.objects.into_iter().map(describe::blob).collect(), next: page.next })
    }
}

/// Keeps the last minutes, until stopped.
pub async fn record(overview: Arc<Overview>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = tick.tick() => {}
        }
        let sample = |done: model::Totals, lag: model::Lag| Sample {
            messages: done.messages,
            bytes: done.bytes,
            lag: lag.messages.or(lag.objects),
            lag_seconds: lag.seconds,
        };
        let publications = overview.publications().into_iter().map(|p| (p.id, sample(p.sealed, p.lag)));
        let subscriptions = overview.subscriptions().into_iter().map(|s| (s.id, sample(s.applied, s.lag)));
        overview.recorder.record(SystemTime::now(), publications.chain(subscriptions));
    }
}
