//! Runs a job, a command that the client polls, on all selected subscriptions concurrently.
//!
//! `promote` and `demote` move JetStream consumers between sites in a failover. `verify` compares a destination with
//! its source. `resync --prune` re-fetches what a KV bucket lacks, and then removes the keys that the source no longer
//! has.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use rhio_api::CommandError;
use rhio_api::model::{Job, Move, Pruned, Verification};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::refresh::{self, FORCED_TIMEOUT};
use super::report::conclude;
use super::scope::{Refreshed, Scope, inapplicable};
use super::{Admission, JobEntry, JobKind, JobPart, MAX_WAIT};
use crate::messages::consumers::{self, Batch, PromoteOptions};
use crate::messages::subscription::{ResyncReport, Subscription};
use crate::router::Router;
use crate::router::commands::resync::{describe_unrestored, request_resync, resync_result};
use crate::router::commands::selection::Target;
use crate::router::contexts::Contexts;
use crate::router::notices::{annotate, bucket_scope, stream_scope};
use crate::router::patterns::listings::Listings;
use crate::router::reconcile::Reconciler;
use crate::runtime::progress::Progress;
use crate::status::State;
use crate::status::text::counted;
use crate::{messages, objects};

/// How long a prune waits for its resync.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the subscription may be blocked meanwhile.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a job waits for a pattern's new entry to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
const STOPPING: &str = "the node is stopping or failing over; repeat the command";

/// Starts a job, or joins an equal one that is running. Returns it once it has ended, or after `wait`.
pub async fn start(router: &Router, name: &str, kind: JobKind, wait: Duration) -> Result<Job, CommandError> {
    let Router { contexts, reconciler, listings, tasks, jobs, .. } = router;
    let requested = Instant::now();
    let refreshed = tasks.stop.run_until_cancelled(refresh::run(listings, reconciler, name, &kind)).await;
    let refreshed = refreshed.ok_or_else(|| CommandError::unavailable(STOPPING))?;
    let scope = Scope::of(contexts, reconciler, name, &kind, &refreshed)?;
    let wait = wait.min(MAX_WAIT).saturating_sub(requested.elapsed());
    let entry = match jobs.admit(kind, scope.parts(contexts), scope.gaps.clone(), requested)? {
        Admission::New(entry) => entry,
        Admission::Joined(id) => return jobs.poll(&id, wait).await,
    };
    let id = entry.id.clone();
    tasks.spawn(|stop| {
        let runner = Runner {
            contexts: contexts.clone(),
            reconciler: Arc::clone(reconciler),
            listings: Arc::clone(listings),
            refreshed,
            allows_empty: scope.has_whole_pattern,
            scan_lock: Arc::clone(&jobs.scan_lock),
            batch: Batch::default(),
            entry,
            stop,
        };
        runner.run(name.to_owned(), scope)
    });
    jobs.poll(&id, wait).await
}

enum Output {
    Moved(Move),
    Verified(Verification),
    Pruned(Pruned),
}

struct Runner {
    contexts: Contexts,
    reconciler: Arc<Reconciler>,
    listings: Arc<Listings>,
    /// From the start of the job.
    refreshed: Refreshed,
    /// Some of a pattern's sources may be empty, as long as the verification compares anything.
    allows_empty: bool,
    scan_lock: Arc<Mutex<()>>,
    batch: Batch,
    entry: Arc<JobEntry>,
    stop: CancellationToken,
}

impl Runner {
    async fn run(self, name: String, mut scope: Scope) {
        let mut running: Vec<BoxFuture<'_, Result<Output, String>>> = Vec::new();
        for (target, part) in scope.targets.iter().zip(&self.entry.parts) {
            running.push(Box::pin(self.run_part(target, part)));
        }
        let mut job = Job::default();
        for result in join_all(running).await {
            match result {
                Ok(Output::Moved(moved)) => job.moves.push(moved),
                Ok(Output::Verified(verification)) => job.verifications.push(verification),
                Ok(Output::Pruned(pruned)) => job.pruned.push(pruned),
                Err(error) => job.errors.push(error),
            }
        }
        let kind = &self.entry.kind;
        if job.errors.is_empty() && self.needs_recheck(&scope) {
            let refreshing = Box::pin(refresh::run(&self.listings, &self.reconciler, &name, kind));
            match self.stop.run_until_cancelled(refreshing).await {
                Some(refreshed) => {
                    scope.add_later_gaps(Scope::of(&self.contexts, &self.reconciler, &name, kind, &refreshed))
                }
                None => scope.gaps.push(STOPPING.to_owned()),
            }
        }
        if !kind.needs_source() {
            scope.notes.append(&mut scope.gaps);
        }
        job.errors.extend(scope.nothing_compared(&job));
        job.errors.extend(scope.nothing_moved(kind, &job));
        job.errors.splice(..0, scope.gaps);
        self.forget_stopped();
        self.entry.finish(conclude(kind, job, &self.entry.parts, &scope.notes));
    }

    /// Whether the scope is determined again at the end. An author that has failed is reported, and not awaited twice.
    fn needs_recheck(&self, scope: &Scope) -> bool {
        let is_needed = match self.entry.kind {
            JobKind::Demote { .. } => false,
            JobKind::Promote { .. } => true,
            JobKind::Verify { .. } | JobKind::Prune => scope.has_whole_pattern,
        };
        is_needed && self.refreshed.values().all(Result::is_ok)
    }

    /// Waits while a pattern's entry is starting. After a timeout, the work itself reports what the entry lacks.
    async fn await_start(&self, target: &Target, progress: &Progress) {
        let status = target.status();
        if !status.has_pattern() || !self.refreshed.get(&target.author()).is_some_and(Result::is_ok) {
            return;
        }
        let timeout = match self.entry.kind {
            JobKind::Promote { force: true, .. } => FORCED_TIMEOUT,
            JobKind::Promote { timeout, .. } => timeout.min(START_TIMEOUT),
            _ => START_TIMEOUT,
        };
        let started = Instant::now();
        while status.report().state == State::Starting && !target.is_stopped() && started.elapsed() < timeout {
            progress.phase("waiting for the subscription to start", None);
            sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Drops the consumer state of targets that have no worker to do so.
    fn forget_stopped(&self) {
        let cx = &self.contexts.messages;
        let running = cx.registry.subscriptions();
        let ids: BTreeSet<&str> = running.iter().map(|entry| entry.status.id()).collect();
        for part in self.entry.parts.iter().filter(|part| !ids.contains(part.id.as_str())) {
            cx.consumers.forget(&part.id);
        }
    }

    async fn run_part(&self, target: &Target, part: &JobPart) -> Result<Output, String> {
        let result = tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(STOPPING.to_owned()),
            reason = self.entry.cancelled() => Err(reason.to_owned()),
            result = self.execute(target, &part.progress) => result.map_err(|error| error.reason),
        };
        part.progress.phase("", None);
        result.map_err(|reason| format!("{}: {reason}", part.title))
    }

    /// Runs the job on one subscription. `annotate` adds warnings about items that the author does not publish.
    async fn execute(&self, target: &Target, progress: &Progress) -> Result<Output, CommandError> {
        self.await_start(target, progress).await;
        let cx = &*self.contexts.messages;
        match (&self.entry.kind, target) {
            (&JobKind::Promote { ref consumer, dry_run, force, timeout }, Target::Stream(entry)) => {
                let is_alone = self.entry.parts.len() == 1;
                let options = PromoteOptions { consumer: consumer.clone(), dry_run, force, timeout, is_alone };
                Box::pin(consumers::promote(cx, entry, options, &self.batch, progress)).await.map(Output::Moved)
            }
            (JobKind::Demote { consumer }, Target::Stream(entry)) => {
                Box::pin(consumers::demote(cx, entry, consumer.as_deref(), &self.batch)).await.map(Output::Moved)
            }
            (&JobKind::Verify { deep }, Target::Stream(entry)) => {
                let _guard = self.lock_scans(progress).await;
                let verification = Box::pin(messages::verify::run(cx, entry, deep, self.allows_empty, progress)).await;
                let verification = Box::pin(consumers::verify_backlog(cx, entry, verification, progress)).await;
                let annotating = Box::pin(annotate(&self.contexts, entry.author, stream_scope(entry), verification));
                Ok(Output::Verified(annotating.await))
            }
            (&JobKind::Verify { deep }, Target::Bucket(entry)) => {
                let _guard = self.lock_scans(progress).await;
                let verification =
                    Box::pin(objects::verify::run(&self.contexts.objects, entry, deep, self.allows_empty, progress))
                        .await;
                let annotating = Box::pin(annotate(&self.contexts, entry.author, bucket_scope(entry), verification));
                Ok(Output::Verified(annotating.await))
            }
            (JobKind::Prune, Target::Stream(entry)) => {
                progress.phase("restoring missing messages", None);
                let report = resync(&self.contexts, entry).await?;
                let _guard = self.lock_scans(progress).await;
                let mut pruned = Box::pin(messages::verify::prune(cx, entry, progress)).await?;
                if report.restored > 0 {
                    pruned.notes.push(format!("restored {}", counted(report.restored, "missing message")));
                }
                pruned.notes.extend(describe_unrestored(report));
                Ok(Output::Pruned(pruned))
            }
            (kind, Target::Bucket(_)) => Err(inapplicable(kind)),
        }
    }

    async fn lock_scans(&self, progress: &Progress) -> MutexGuard<'_, ()> {
        progress.phase("waiting for another verify or prune", None);
        let guard = self.scan_lock.lock().await;
        progress.phase("starting", None);
        guard
    }
}

async fn resync(contexts: &Contexts, subscription: &Subscription) -> Result<ResyncReport, CommandError> {
    let refuse = |reason: &str| CommandError::conflict(format!("nothing was pruned: {reason}"));
    if subscription.control.is_paused() {
        return Err(refuse("the subscription is paused"));
    }
    let require_author = || match contexts.replication.links.get(&subscription.author) {
        Some(_) => Ok(()),
        None => Err(refuse("pruning needs a direct connection to the author, which is not connected")),
    };
    require_author()?;
    let id = request_resync(contexts, subscription, async {}).await?;
    let started = Instant::now();
    let mut unblocked = Instant::now();
    while started.elapsed() < RESYNC_TIMEOUT && !subscription.control.is_paused() {
        // `resync_result` waits for the outcome and returns `None` after a timeout, which paces this loop.
        if let Some(result) = resync_result(subscription, id).await {
            return result.map_err(|failure| refuse(&format!("the resync failed: {failure}")));
        }
        require_author()?;
        match subscription.status.report().state {
            State::Waiting(diagnostic) if unblocked.elapsed() >= BLOCKED_TIMEOUT => {
                return Err(refuse(&format!("the resync is queued but blocked: {diagnostic}")));
            }
            State::Waiting(_) => {}
            _ => unblocked = Instant::now(),
        }
    }
    Err(refuse("the resync is paused or still running; repeat the command later"))
}
