//! Runs a [job](super::JobKind) on all selected subscriptions concurrently.
//!
//! A planned promotion and a demotion decide for all subscriptions before they change any.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use rhio_api::CommandError;
use rhio_api::model::{Job, Move};
use rhio_messages::consumers::{Batch, Demotion, PromoteOptions, Promotion};
use rhio_messages::readiness::Producers;
use rhio_messages::subscription::Subscription;
use rhio_mirrors::moves::{self, Outcome, Selected};
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::State;
use rhio_replication::verify::Empty;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::refresh::{self, FORCED_TIMEOUT};
use super::report::conclude;
use super::scope::Scope;
use super::{Admission, JobEntry, JobKind, JobPart, MAX_WAIT, Refreshed, mirrored, readiness};
use crate::Router;
use crate::commands::replies::MAX_LISTED;
use crate::commands::selection::Target;
use crate::contexts::Contexts;
use crate::long_command::STOPPING;
use crate::patterns::listings::Listings;
use crate::reconcile::Reconciler;

mod drills;
mod scans;

/// How long a job waits for a pattern's new entry to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROMOTED: &str = "promoted";
const DEMOTED: &str = "demoted";

/// Starts a job, or joins an equal one that is running. Returns it once it has ended, or after `wait`.
pub async fn start(router: &Router, name: &str, kind: JobKind, wait: Duration) -> Result<Job, CommandError> {
    let Router { contexts, reconciler, listings, tasks, jobs, .. } = router;
    let requested = Instant::now();
    let refreshed = tasks.stop.run_until_cancelled(refresh::run(listings, reconciler, name, &kind)).await;
    let refreshed = refreshed.ok_or_else(|| CommandError::unavailable(STOPPING))?;
    if !kind.is_scan() && reconciler.expansion.borrow().reports.iter().any(|report| report.is_mirror) {
        let loading = contexts.mirrors.roles.load().await;
        loading.map_err(|error| CommandError::unavailable(format!("failed to read the streams' roles: {error}")))?;
    }
    let scope = Scope::of(contexts, reconciler, name, &kind, &refreshed)?;
    if matches!(kind, JobKind::Restore(_)) && scope.targets.len() > 1 {
        let names: Vec<_> = scope.targets.iter().take(MAX_LISTED).map(|it| format!("'{}'", it.destination())).collect();
        return Err(CommandError::conflict(format!(
            "that selects several subscriptions; give one of {}",
            names.join(", ")
        )));
    }
    let wait = wait.min(MAX_WAIT).saturating_sub(requested.elapsed());
    let entry = match jobs.admit(kind, scope.parts(contexts), scope.gaps.clone(), requested)? {
        Admission::New(entry) => entry,
        Admission::Joined(id) => return jobs.poll(&id, wait).await,
    };
    let id = entry.id.clone();
    tasks.spawn_with_stop("job", |stop| {
        let runner = Runner {
            contexts: contexts.clone(),
            reconciler: Arc::clone(reconciler),
            listings: Arc::clone(listings),
            refreshed,
            empty: if scope.has_whole_pattern { Empty::IsEqualIfWhole } else { Empty::Fails },
            scan_lock: Arc::clone(&jobs.scan_lock),
            batch: Batch::default(),
            progress: entry.parts.get(scope.targets.len()).map(|part| part.progress.clone()).unwrap_or_default(),
            entry,
            stop,
        };
        runner.run(name.to_owned(), scope)
    });
    jobs.poll(&id, wait).await
}

struct Runner {
    contexts: Contexts,
    reconciler: Arc<Reconciler>,
    listings: Arc<Listings>,
    /// From the start of the job.
    refreshed: Refreshed,
    /// Some of a pattern's sources may be empty, as long as the verification compares anything.
    empty: Empty,
    scan_lock: Arc<Mutex<()>>,
    batch: Batch,
    /// That of all mirrored streams, in the first one's part.
    progress: Progress,
    entry: Arc<JobEntry>,
    stop: CancellationToken,
}

impl Runner {
    async fn run(self, name: String, mut scope: Scope) {
        let kind = &self.entry.kind;
        let mut job = match *kind {
            JobKind::Demote { ref consumer } => Box::pin(self.demote(&mut scope, consumer.as_deref())).await,
            JobKind::Promote { ref consumer, dry_run, force, timeout } => {
                let is_alone = self.entry.parts.len() == 1;
                let options = PromoteOptions { consumer: consumer.clone(), dry_run, force, timeout, is_alone };
                if dry_run || force {
                    Box::pin(self.promote_each(&name, &mut scope, &options)).await
                } else {
                    Box::pin(self.promote_all(&name, &mut scope, &options)).await
                }
            }
            JobKind::Verify { .. } | JobKind::Prune | JobKind::Restore(_) => {
                Box::pin(self.scan_each(&name, &mut scope)).await
            }
        };
        // The applications may start as soon as the command returns.
        self.reconciler.update_role();
        if !kind.needs_source() {
            scope.notes.append(&mut scope.gaps);
        }
        job.errors.extend(scope.nothing_compared(&job));
        if job.errors.is_empty() && scope.gaps.is_empty() {
            scope.notes.extend(scope.bucket_notes(kind));
        }
        // A promotion that a gap has stopped reports no move.
        if !job.moves.is_empty() {
            job.errors.extend(scope.nothing_moved(kind, &job));
        }
        job.errors.splice(..0, scope.gaps);
        self.forget_stopped();
        self.entry.finish(conclude(kind, job, &self.entry.parts, &scope.notes));
    }

    /// A dry run, or a forced promotion, which moves what it can. No subscription waits for another.
    async fn promote_each(&self, name: &str, scope: &mut Scope, options: &PromoteOptions) -> Job {
        let mut running: Vec<BoxFuture<'_, Result<Move, String>>> = Vec::new();
        for ((entry, target), part) in streams(scope).into_iter().zip(&scope.targets).zip(&self.entry.parts) {
            running.push(Box::pin(async move {
                self.run_part(part, self.await_start(target, &part.progress).map(Ok)).await?;
                let promotion = Promotion::new(&self.contexts.messages, &entry, options, &self.batch);
                let mut promotion = promotion.map_err(|error| part_error(part, &error.reason))?;
                let result = self.run_part(part, promotion.prove(&part.progress)).await;
                result.map_err(|error| with_changes(error, promotion.changes()))?;
                Ok(promotion.into_report())
            }));
        }
        let (results, mirrored) = tokio::join!(join_all(running), Box::pin(self.promote_mirrors(&scope.mirrored)));
        let mut job = Job { moves: mirrored.moves, errors: mirrored.errors, ..Job::default() };
        for result in results {
            match result {
                Ok(moved) => job.moves.push(moved),
                Err(error) => job.errors.push(error),
            }
        }
        if job.errors.is_empty() {
            self.collect_gaps(name, scope).await;
        }
        job
    }

    /// The mirrors' half of [`Self::promote_each`].
    async fn promote_mirrors(&self, selected: &[Selected]) -> Outcome {
        let mut options = self.mirror_options();
        let promoting = async {
            if options.force {
                options.probe_silent(&self.contexts.mirrors, selected).await;
            }
            let promotion = moves::Promotion::prove(&self.contexts.mirrors, selected, &options, &self.progress).await?;
            Ok(if options.dry_run { promotion.into_report() } else { promotion.activate().await })
        };
        self.run_mirrors(promoting).await.unwrap_or_else(|errors| Outcome { moves: Vec::new(), errors })
    }

    fn mirror_options(&self) -> moves::Options {
        mirrored::options(&self.reconciler.expansion.borrow(), &self.entry.kind, &self.refreshed)
    }

    /// Runs one step of all mirrored streams, until the job is cancelled.
    async fn run_mirrors<T>(&self, work: impl Future<Output = Result<T, Vec<String>>>) -> Result<T, Vec<String>> {
        let mut work = Box::pin(work);
        // Without such streams a step ends at once, and a cancellation is for the subscriptions to report.
        let result = match (&mut work).now_or_never() {
            Some(result) => result,
            None => self.until_cancelled(work).await.unwrap_or_else(|reason| Err(vec![reason])),
        };
        self.progress.phase("", None);
        result
    }

    /// A planned promotion. It activates nothing unless every subscription is proven and the scope has no gap.
    async fn promote_all(&self, name: &str, scope: &mut Scope, options: &PromoteOptions) -> Job {
        if let Err(errors) = self.await_starts(scope).await {
            return refused(scope, PROMOTED, errors);
        }
        let streams = streams(scope);
        let mut promotions = Vec::new();
        for entry in &streams {
            promotions.push(Promotion::new(&self.contexts.messages, entry, options, &self.batch));
        }
        let mut promotions = match self.all_parts(promotions) {
            Ok(promotions) => promotions,
            Err(errors) => return refused(scope, PROMOTED, errors),
        };
        let selected = scope.mirrored.clone();
        let mirror_options = self.mirror_options();
        let deciding = async {
            let proving = moves::Promotion::prove(&self.contexts.mirrors, &selected, &mirror_options, &self.progress);
            let mut mirrors = self.run_mirrors(proving).await?;
            Box::pin(self.decide(name, scope, &mut promotions, &mirrors)).await?;
            self.run_mirrors(mirrors.hand_over()).await.map(|()| mirrors)
        };
        let mirrors = match deciding.await {
            Ok(mirrors) => mirrors,
            Err(errors) => return refused(scope, PROMOTED, errors),
        };
        let mut job = self.job_of(mirrors.activate()).await;
        let mut running: Vec<BoxFuture<'_, _>> = Vec::new();
        for (promotion, part) in promotions.iter_mut().zip(&self.entry.parts) {
            running.push(Box::pin(self.run_part(part, promotion.activate(&part.progress))));
        }
        let results = join_all(running).await;
        for (promotion, result) in promotions.into_iter().zip(results) {
            match result {
                Ok(()) => job.moves.push(promotion.into_report()),
                Err(error) => job.errors.push(with_changes(error, promotion.changes())),
            }
        }
        job
    }

    /// Runs the step that changes the mirrored streams.
    async fn job_of(&self, changing: BoxFuture<'_, Outcome>) -> Job {
        match self.run_mirrors(changing.map(Ok)).await {
            Ok(Outcome { moves, errors }) => Job { moves, errors, ..Job::default() },
            Err(errors) => Job { errors, ..Job::default() },
        }
    }

    /// Proves every subscription, collects the scope's gaps, and confirms that the proofs still hold. It fails with the
    /// subscriptions' errors, of which there are none if the scope has a gap.
    async fn decide(
        &self,
        name: &str,
        scope: &mut Scope,
        promotions: &mut [Promotion<'_>],
        mirrors: &moves::Promotion<'_>,
    ) -> Result<(), Vec<String>> {
        loop {
            let mut proving: Vec<BoxFuture<'_, _>> = Vec::new();
            for (promotion, part) in promotions.iter_mut().zip(&self.entry.parts) {
                proving.push(Box::pin(self.run_part(part, promotion.prove(&part.progress))));
            }
            all(join_all(proving).await)?;
            let takes_no_stream =
                mirrors.takes_nothing() && (promotions.is_empty() || Promotion::cancel_a_move(promotions));
            if takes_no_stream && !scope.has_only_buckets() {
                scope.notes.append(&mut scope.gaps);
            } else {
                self.collect_gaps(name, scope).await;
            }
            if !scope.gaps.is_empty() {
                return Err(Vec::new());
            }
            let mut confirming: Vec<BoxFuture<'_, _>> = Vec::new();
            for (promotion, part) in promotions.iter_mut().zip(&self.entry.parts) {
                confirming.push(Box::pin(self.run_part(part, promotion.confirm(&part.progress))));
            }
            if all(join_all(confirming).await)?.into_iter().all(|holds| holds) {
                return Ok(());
            }
        }
    }

    /// Changes nothing unless every subscription and stream can be demoted.
    async fn demote(&self, scope: &mut Scope, only: Option<&str>) -> Job {
        let streams = streams(scope);
        let mut demotions = Vec::new();
        for entry in &streams {
            demotions.push(Demotion::new(&self.contexts.messages, entry, only, &self.batch));
        }
        let mut demotions = match self.all_parts(demotions) {
            Ok(demotions) => demotions,
            Err(errors) => return refused(scope, DEMOTED, errors),
        };
        let mut checking: Vec<BoxFuture<'_, _>> = Vec::new();
        for (demotion, part) in demotions.iter_mut().zip(&self.entry.parts) {
            checking.push(Box::pin(self.run_part(part, demotion.check())));
        }
        if let Err(errors) = all(join_all(checking).await) {
            return refused(scope, DEMOTED, errors);
        }
        let selected = scope.mirrored.clone();
        let unreached = mirrored::unreached(&self.reconciler.expansion.borrow(), &selected);
        let checking = self.run_mirrors(moves::Demotion::check(&self.contexts.mirrors, &selected, &self.progress));
        let mirrors = match checking.await {
            Ok(mirrors) if unreached.is_empty() => mirrors,
            checked => return refused(scope, DEMOTED, [unreached, checked.err().unwrap_or_default()].concat()),
        };
        match self.run_mirrors(self.undo_drill(&selected)).await {
            Ok(notes) => scope.notes.extend(notes),
            Err(errors) => return refused(scope, DEMOTED, errors),
        }
        let mut running: Vec<BoxFuture<'_, _>> = Vec::new();
        for (demotion, part) in demotions.iter_mut().zip(&self.entry.parts) {
            running.push(Box::pin(self.run_part(part, demotion.pause())));
        }
        let results = join_all(running).await;
        let mut job = self.job_of(mirrors.run()).await;
        for (demotion, result) in demotions.into_iter().zip(results) {
            match result {
                Ok(()) => job.moves.push(demotion.into_report()),
                Err(error) => job.errors.push(with_changes(error, demotion.changes())),
            }
        }
        job
    }

    /// Adds the gaps in a planned move's data, and those that the scope has by now. A planned promotion does this between
    /// proving and acting, and other jobs at their end.
    async fn collect_gaps(&self, name: &str, scope: &mut Scope) {
        if !self.needs_recheck(scope) {
            return;
        }
        let kind = &self.entry.kind;
        if let (JobKind::Promote { force: false, dry_run, .. }, Some(part)) = (kind, self.entry.parts.first()) {
            let producers = if *dry_run { Producers::MayRun } else { Producers::MustBeStopped };
            let comparing = Box::pin(readiness::gaps(&self.contexts, scope, producers, &part.progress)).map(Ok);
            let found = self.run_part(part, comparing).await;
            scope.gaps.extend(found.unwrap_or_else(|error| vec![error]));
            scope.is_compared = true;
        }
        let refreshing = Box::pin(refresh::run(&self.listings, &self.reconciler, name, kind));
        match self.stop.run_until_cancelled(refreshing).await {
            Some(refreshed) => {
                scope.add_later_gaps(Scope::of(&self.contexts, &self.reconciler, name, kind, &refreshed))
            }
            None => scope.gaps.push(STOPPING.to_owned()),
        }
    }

    /// One value for each part, or the errors.
    fn all_parts<T>(&self, results: Vec<Result<T, CommandError>>) -> Result<Vec<T>, Vec<String>> {
        let titled = results.into_iter().zip(&self.entry.parts);
        all(titled.map(|(result, part)| result.map_err(|error| part_error(part, &error.reason))).collect())
    }

    /// Whether the scope is determined again. An author that has failed is reported, and not awaited twice.
    fn needs_recheck(&self, scope: &Scope) -> bool {
        let is_needed = match self.entry.kind {
            JobKind::Demote { .. } | JobKind::Restore(_) => false,
            JobKind::Promote { .. } => true,
            JobKind::Verify { .. } | JobKind::Prune => scope.has_whole_pattern,
        };
        is_needed && self.refreshed.values().all(Result::is_ok)
    }

    async fn await_starts(&self, scope: &Scope) -> Result<(), Vec<String>> {
        let mut waiting: Vec<BoxFuture<'_, _>> = Vec::new();
        for (target, part) in scope.targets.iter().zip(&self.entry.parts) {
            waiting.push(Box::pin(self.run_part(part, self.await_start(target, &part.progress).map(Ok))));
        }
        all(join_all(waiting).await).map(drop)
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

    /// Runs one step of a part, until the job is cancelled.
    async fn run_part<T>(
        &self,
        part: &JobPart,
        work: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<T, String> {
        let result = self.until_cancelled(work).await.and_then(|result| result.map_err(|error| error.reason));
        part.progress.phase("", None);
        result.map_err(|reason| part_error(part, &reason))
    }

    /// Fails with the reason why the job is no longer wanted.
    async fn until_cancelled<T>(&self, work: impl Future<Output = T>) -> Result<T, String> {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Err(STOPPING.to_owned()),
            reason = self.entry.cancelled() => Err(reason.to_owned()),
            output = work => Ok(output),
        }
    }
}

/// The targets of a move, which are all streams.
fn streams(scope: &Scope) -> Vec<Arc<Subscription>> {
    let stream = |target: &Target| match target {
        Target::Stream(entry) => Some(Arc::clone(entry)),
        Target::Mirror(_) | Target::Bucket(_) => None,
    };
    scope.targets.iter().filter_map(stream).collect()
}

/// All values, or else all errors.
fn all<T>(results: Vec<Result<T, String>>) -> Result<Vec<T>, Vec<String>> {
    let errors: Vec<String> = results.iter().filter_map(|result| result.as_ref().err().cloned()).collect();
    if errors.is_empty() { Ok(results.into_iter().flatten().collect()) } else { Err(errors) }
}

fn part_error(part: &JobPart, reason: &str) -> String {
    format!("{}: {reason}", part.title)
}

fn with_changes(error: String, changes: Option<String>) -> String {
    match changes {
        Some(changes) => format!("{error} ({changes})"),
        None => error,
    }
}

/// The result of a move that has changed nothing.
fn refused(scope: &mut Scope, verb: &str, errors: Vec<String>) -> Job {
    let subject = if scope.mirrored.is_empty() && !scope.has_only_buckets() { "no consumer" } else { "nothing" };
    scope.notes.push(format!("{subject} was {verb}"));
    Job { errors, ..Job::default() }
}
