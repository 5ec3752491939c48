//! Keeps a standby's bucket indexes current, so that a takeover replays only the tail of each catalog.
//!
//! The follower only reads the state stream. It works in rounds, one entry at a time, on a thread of its own, because
//! the runtime may have a single worker, which also has to watch the lease.

mod entry;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use entry::{Entry, Source};
use p2panda_core::SigningKey;
use rhio_api::model::StandbyIndexes;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{self, Facts};
use rhio_core::peers::stored_roster::StoredRoster;
use rhio_core::settings::router::DesiredEntries;
use rhio_core::throttle::Throttle;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_objects::index::IndexDir;
use rhio_objects::store::buckets::Buckets;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{debug, warn};
use versions::Descriptors;

use super::patterns::records::RecordStore;
use super::reconcile::names;
use super::roster::Roster;

/// The pause after a round is this many times its duration, within the bounds.
const PAUSE_FACTOR: u32 = 3;
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(5 * 60);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a process that exits waits for the open index to close.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub struct FollowerReport {
    pub indexes: StandbyIndexes,
    /// Not every index has been tried yet.
    pub is_first_round: bool,
}

/// The running follower. Dropping it ends the round in progress, and closes the open index shortly afterwards.
pub struct IndexFollower {
    configured: watch::Sender<Configured>,
    report: watch::Receiver<FollowerReport>,
    stop: oneshot::Sender<!>,
    task: JoinHandle<()>,
}

#[derive(Clone)]
struct Configured {
    entries: DesiredEntries,
    /// A subscription is built around its bucket. The follower only lists the buckets, for patterns.
    buckets: Buckets,
}

impl Configured {
    fn count(&self) -> u64 {
        let DesiredEntries { publish, subscribe, .. } = &self.entries;
        let patterns = publish.bucket_patterns.len() + subscribe.bucket_patterns.len();
        (publish.s3_buckets.len() + subscribe.s3_buckets.len() + patterns) as u64
    }
}

impl IndexFollower {
    pub fn start(
        key: SigningKey,
        state: Arc<StateStore>,
        indexes: IndexDir,
        entries: DesiredEntries,
        buckets: Buckets,
    ) -> Self {
        let (configured, changes) = watch::channel(Configured { entries, buckets });
        let building = configured.borrow().count();
        let counts = StandbyIndexes { building, ..StandbyIndexes::default() };
        let (reports, report) = watch::channel(FollowerReport { indexes: counts, is_first_round: building > 0 });
        let rounds = Rounds {
            key,
            state,
            indexes,
            entries: Vec::new(),
            listing_error: None,
            descriptors: Descriptors::default(),
            reports,
            warnings: Throttle::new(LOG_INTERVAL),
        };
        let (stop, stopped) = oneshot::channel();
        let runtime = Handle::current();
        let task = tokio::task::spawn_blocking(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = rounds.run(changes) => {}
                }
            });
        });
        Self { configured, report, stop, task }
    }

    /// Applies a reloaded configuration in the next round. A change ends the pause before it.
    pub fn configure(&self, entries: DesiredEntries, buckets: Buckets) {
        self.configured.send_if_modified(|configured| {
            let is_changed = configured.entries != entries;
            *configured = Configured { entries, buckets };
            is_changed
        });
    }

    pub fn report(&self) -> watch::Receiver<FollowerReport> {
        self.report.clone()
    }

    /// Stops it, and waits for its thread, which must not use the runtime once that shuts down.
    pub async fn shut_down(self) {
        drop(self.stop);
        // An index survives an exit at any point.
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.task).await;
    }
}

struct Rounds {
    key: SigningKey,
    state: Arc<StateStore>,
    indexes: IndexDir,
    entries: Vec<Entry>,
    /// Why the buckets that patterns publish are unknown.
    listing_error: Option<Diagnostic>,
    descriptors: Descriptors,
    reports: watch::Sender<FollowerReport>,
    warnings: Throttle<Instant>,
}

impl Rounds {
    async fn run(mut self, mut changes: watch::Receiver<Configured>) {
        loop {
            let started = Instant::now();
            let configured = changes.borrow_and_update().clone();
            let worked = match self.round(&configured).await {
                Ok(()) => started.elapsed(),
                Err(error) => {
                    // The election logs that the state stream fails.
                    debug!(%error, "failed to read the joined peers; updating the indexes later");
                    self.reports.send_modify(|report| set_error(&mut report.indexes, &Diagnostic::from(&error)));
                    Duration::ZERO
                }
            };
            let min = failpoint::setting("RHIO_TEST_FOLLOWER_PAUSE_MILLIS").map_or(MIN_PAUSE, Duration::from_millis);
            let pause = (worked * PAUSE_FACTOR).min(MAX_PAUSE).max(min);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    async fn round(&mut self, configured: &Configured) -> Result<(), StateError> {
        let roster = if configured.count() == 0 { Roster::default() } else { self.roster().await? };
        let facts = self.facts(configured).await?;
        self.reconcile(configured, &roster, &facts);
        self.descriptors.start_round();
        for position in 0..self.entries.len() {
            self.update(position).await;
        }
        self.publish();
        self.reports.send_modify(|report| report.is_first_round = false);
        Ok(())
    }

    /// The peers that joined by invite. Like the leader, it continues without them if their record is damaged or
    /// not signed.
    async fn roster(&self) -> Result<Roster, StateError> {
        match self.state.record::<StoredRoster>(&StateSubject::Peers).await {
            Ok((_, stored)) => Ok(stored.and_then(|stored| stored.verify(self.state.node()).ok()).unwrap_or_default()),
            Err(StateError::Corrupt { .. }) => Ok(Roster::default()),
            Err(error) => Err(error),
        }
    }

    /// What the leader expands bucket patterns from. The sources that it has stored stand in for its peers' listings.
    async fn facts(&mut self, Configured { entries, buckets }: &Configured) -> Result<Facts, StateError> {
        let mut facts = Facts::default();
        if !entries.subscribe.bucket_patterns.is_empty() {
            facts.records = RecordStore::load(Arc::clone(&self.state), self.key.verifying_key().into()).await?.stored;
        }
        self.listing_error = None;
        if !entries.publish.bucket_patterns.is_empty() {
            facts.buckets = buckets.names().await.map_err(|error| self.listing_error = Some(error)).ok();
        }
        Ok(facts)
    }

    /// Keeps the unchanged entries. One that the leader cannot start is left out.
    fn reconcile(&mut self, configured: &Configured, roster: &Roster, facts: &Facts) {
        let me = PublicKey::from(self.key.verifying_key());
        let expansion = patterns::expand(&configured.entries, &roster.nodes(&configured.entries.nodes), me, facts);
        let desired = names::resolve(&expansion.entries, roster, me).desired;
        let mut before = std::mem::take(&mut self.entries);
        for source in Source::all(&desired, &configured.buckets, me) {
            let unchanged = before.iter().position(|entry| entry.source.is_same(&source));
            let kept = unchanged.map(|position| before.swap_remove(position));
            self.entries.push(kept.unwrap_or_else(|| Entry::new(source, &self.indexes)));
        }
    }

    async fn update(&mut self, position: usize) {
        let Some(entry) = self.entries.get_mut(position) else { return };
        let Some(version) = entry.check(&self.state, &mut self.descriptors).await.transpose() else { return };
        // The update may take minutes.
        self.publish();
        let Some(entry) = self.entries.get_mut(position) else { return };
        let outcome = match version {
            Ok(version) => entry.follow(&self.state, &self.key, version).await,
            Err(error) => Err(error),
        };
        let Err(error) = outcome else { return };
        // A single failure is normal: the leader may have deleted the epoch that was being read.
        if entry.fail(error.clone()) > 1 && self.warnings.allow(Instant::now()) {
            warn!(
                code = "standby_index_failed",
                entry = entry.source.id(),
                error_code = error.code(),
                %error,
                "failed to update the standby's index; retrying with backoff; a takeover may be slow"
            );
        } else {
            debug!(entry = entry.source.id(), %error, "failed to update the standby's index; retrying with backoff");
        }
    }

    fn publish(&self) {
        let mut indexes = StandbyIndexes::default();
        if let Some(error) = &self.listing_error {
            indexes.failed += 1;
            set_error(&mut indexes, error);
        }
        for entry in &self.entries {
            match entry.error() {
                Some(error) => {
                    indexes.failed += 1;
                    set_error(&mut indexes, &error.clone().with_message(format!("{}: {error}", entry.source.id())));
                }
                None if entry.is_current() => indexes.current += 1,
                None => indexes.building += 1,
            }
        }
        self.reports.send_modify(|report| report.indexes = indexes);
    }
}

fn set_error(indexes: &mut StandbyIndexes, error: &Diagnostic) {
    indexes.error = Some(error.to_string());
    indexes.code = Some(error.code().to_owned());
}
