//! `rhio promote`: resumes this site's paused copies of the source's consumers, so that applications can move here.
//!
//! A planned promotion retries until nothing *blocks* it: the source is *drained* (idle and fully replicated), and each
//! copy has a *proof*, a comparison of both sites' pending messages that finds none skipped or replayed. `--force`
//! skips those checks, and falls back to the last stored snapshot of the source's consumers. A dry run only reports.
//! Each attempt runs a *round*, which moves the copies to the source's positions. A consumer then has a *plan* if it
//! exists at both sites and this subscription can manage it. The plan is `Prove` if it follows the source's consumer,
//! or if neither follows the other. The rest need no proof: either the source's is paused and follows this one, so that
//! the newest position is here, or both are active, and a planned promotion leaves them as they are.

mod decision;
mod drain;
mod proof;
mod report;
mod verdict;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use futures_util::future::BoxFuture;
use rhio_api::CommandError;
use rhio_api::model::{ConsumerRole, Move, Verification};
use rhio_messages_proto::consumers::promotion::{PromotionMode, PromotionPlan};
use rhio_messages_proto::consumers::roles::{Role, SiteRelation};
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::text::counted;
use tokio::time::{Instant, sleep};
use tracing::info;

use self::decision::{Changes, Decision};
use self::drain::QuietPeriod;
use self::proof::BacklogSource;
use self::report::Reporter;
use self::verdict::{Action, Blocker, ConsumerCheck};
use super::batch::Batch;
use super::destination::{Destination, begin_move};
use super::outcome::Outcome;
use super::round::{self, Options, Promoting, SCAN_BUDGET};
use super::snapshot::{self, FETCH_TIMEOUT};
use super::view;
use crate::consumer_state::{self, RoundCache};
use crate::{Context, Subscription};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a planned promotion waits for a source site that does not reply.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
const FORCED_FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long one attempt waits for the messages that its snapshot describes.
const REPLICATION_WAIT: Duration = Duration::from_secs(10);
/// Attempts that must agree before a refusal, and the most that a dry run makes. Both streams may be changing.
const CONFIRMATIONS: usize = 3;
/// The maximum number of blockers in one error message.
const MAX_LISTED: usize = 3;
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct PromoteOptions {
    /// Move only this consumer.
    pub consumer: Option<String>,
    /// Check readiness, and change no role.
    pub dry_run: bool,
    /// Do not wait for the source.
    pub force: bool,
    /// No attempt starts after this long.
    pub timeout: Duration,
    /// The command covers no other subscription, so none moves a consumer that this one does not manage.
    pub is_alone: bool,
}

impl PromoteOptions {
    fn mode(&self) -> PromotionMode {
        if self.force { PromotionMode::Forced } else { PromotionMode::Planned }
    }
}

/// One subscription's promotion: [`Self::prove`], [`Self::confirm`], then [`Self::activate`]. Each is safe to cancel.
pub struct Promotion<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    options: &'a PromoteOptions,
    batch: &'a Batch,
    /// It is a pattern's entry, and may have nothing to move. The job judges those entries together.
    is_expanded: bool,
    deadline: Instant,
    /// When the source last replied.
    replied_at: Instant,
    quiet: QuietPeriod,
    /// The consumers that this command has seen paused by `rhio demote` at the source.
    demoted: BTreeSet<String>,
    /// An error that ends the command at once.
    fatal_error: Option<CommandError>,
    /// No other subscription is waited for, so an attempt that finds no blocker activates the consumers itself.
    is_released: bool,
    /// The result of the last proof, until it is carried out or no longer holds.
    decision: Option<Decision>,
    /// Once they are stored, the report stands, even if a consumer then fails to resume.
    changes: Changes,
    /// Each copy that lacks part of its source's backlog, and how much.
    shortfalls: Vec<(String, u64)>,
    /// Why the last attempt has not compared every copy's backlog.
    not_compared: Option<String>,
    report: Move,
}

/// Adds to the result of `rhio verify` the missing messages that a consumer still needs, even if the destination's
/// retention explains their absence. The result is inconclusive if a backlog could not be compared.
pub async fn verify_backlog(
    cx: &Context,
    subscription: &Subscription,
    mut verification: Verification,
    progress: &Progress,
) -> Verification {
    let options =
        PromoteOptions { consumer: None, dry_run: true, force: false, timeout: VERIFY_TIMEOUT, is_alone: false };
    let batch = Batch::default();
    let Ok(mut promotion) = Promotion::new(cx, subscription, &options, &batch) else { return verification };
    if cx.replication.links.get(&subscription.author).is_some() {
        // Only the shortfalls matter here. Other blockers are not differences between the streams.
        let _ = promotion.prove(progress).await;
    } else {
        promotion.not_compared = Some("the source is not connected".to_owned());
    }
    for (name, count) in &promotion.shortfalls {
        verification.missing = verification.missing.max(*count);
        verification
            .notes
            .push(format!("this site lacks {} that consumer '{name}' has yet to process", counted(*count, "message")));
    }
    let not_compared =
        promotion.not_compared.map(|reason| format!("the consumers' backlogs were not compared: {reason}"));
    let reason = verification.reason.take().or(not_compared);
    verification.finish(reason)
}

fn list(blockers: &[Blocker]) -> String {
    blockers.iter().take(MAX_LISTED).map(|blocker| blocker.text.as_str()).collect::<Vec<_>>().join("; ")
}

impl<'a> Promotion<'a> {
    pub fn new(
        cx: &'a Context,
        subscription: &'a Subscription,
        options: &'a PromoteOptions,
        batch: &'a Batch,
    ) -> Result<Self, CommandError> {
        Ok(Self {
            cx,
            subscription,
            options,
            batch,
            is_expanded: subscription.status.pattern().is_some(),
            deadline: Instant::now() + options.timeout,
            replied_at: Instant::now(),
            quiet: QuietPeriod::default(),
            demoted: BTreeSet::new(),
            fatal_error: None,
            is_released: options.force,
            decision: None,
            changes: Changes::default(),
            shortfalls: Vec::new(),
            not_compared: None,
            report: Move { dry_run: options.dry_run, ..begin_move(cx, subscription)? },
        })
    }

    pub fn into_report(self) -> Move {
        self.report
    }

    /// What it has changed, for the error of a promotion that has not completed.
    pub fn changes(&self) -> Option<String> {
        self.changes.describe()
    }

    /// Returns whether the proof still holds. If not, [`Self::prove`] has to run again.
    pub fn confirm<'f>(&'f mut self, progress: &'f Progress) -> BoxFuture<'f, Result<bool, CommandError>> {
        Box::pin(async move {
            let Some(decision) = self.decision.take() else { return Ok(false) };
            progress.phase("confirming that nothing has changed", None);
            match Box::pin(self.recheck(&decision)).await {
                Ok(()) => self.decision = Some(decision),
                Err(error) if Instant::now() >= self.deadline => return Err(self.timed_out(&error.to_string())),
                Err(_) => {}
            }
            Ok(self.decision.is_some())
        })
    }

    /// Carries out the decision. After a failure it proves and retries on its own, since others may be active already.
    pub fn activate<'f>(&'f mut self, progress: &'f Progress) -> BoxFuture<'f, Result<(), CommandError>> {
        Box::pin(async move {
            self.is_released = true;
            progress.phase("activating the consumers", None);
            let is_standby_copy = decision::is_standby_copy(self.cx, &self.subscription.stream);
            if let Some(decision) = self.decision.take()
                && ((decision.is_empty() && !is_standby_copy)
                    || Box::pin(self.lock_and_commit(&decision)).await.is_ok())
            {
                return Ok(());
            }
            self.prove(progress).await
        })
    }

    /// Retries until nothing blocks the promotion. A planned one then changes no role, and a forced one is complete.
    pub fn prove<'f>(&'f mut self, progress: &'f Progress) -> BoxFuture<'f, Result<(), CommandError>> {
        Box::pin(async move {
            if self.decision.is_some() {
                return Ok(());
            }
            progress.phase("reading the source's consumers", None);
            let mut attempts = 0;
            let mut refusals = 0;
            loop {
                let result = Box::pin(self.attempt()).await;
                if let Err(error) = &result {
                    self.not_compared = Some(error.to_string());
                }
                if let Some(fatal_error) = self.fatal_error.take() {
                    return Err(fatal_error);
                }
                attempts += 1;
                let is_last = Instant::now() >= self.deadline || (self.options.dry_run && attempts >= CONFIRMATIONS);
                let blocker = match result {
                    Ok(blockers) if blockers.is_empty() || (is_last && self.options.dry_run) => {
                        self.report.notes.extend(blockers.into_iter().map(|blocker| blocker.text));
                        return Ok(());
                    }
                    Ok(mut blockers) => {
                        blockers.sort_by_key(|blocker| !blocker.is_final);
                        refusals = if blockers.iter().any(|blocker| blocker.is_final) { refusals + 1 } else { 0 };
                        if refusals >= CONFIRMATIONS {
                            blockers.retain(|blocker| blocker.is_final);
                            let is_any_moved = self.report.consumers.iter().any(|it| it.role == ConsumerRole::Promoted);
                            let verdict = if is_any_moved { "not promoted" } else { "nothing to promote" };
                            return Err(CommandError::conflict(format!("{verdict}: {}", list(&blockers))));
                        }
                        if is_last {
                            return Err(self.timed_out(&list(&blockers)));
                        }
                        list(&blockers)
                    }
                    Err(error) if is_last => {
                        let message =
                            format!("failed to promote: {error}; check 'rhio status', and repeat the command");
                        return Err(CommandError::unavailable(message));
                    }
                    Err(error) => error.to_string(),
                };
                progress.phase(&blocker, None);
                sleep(POLL_INTERVAL).await;
            }
        })
    }

    /// Whether proven promotions only resume consumers that were demoted here, and take none from the other site.
    pub fn cancel_a_move(all: &[Self]) -> bool {
        let decisions = || all.iter().filter_map(|promotion| promotion.decision.as_ref());
        decisions().any(Decision::resumes_demoted) && !decisions().any(|decision| decision.needs_drain)
    }

    fn timed_out(&self, reason: &str) -> CommandError {
        CommandError::conflict(format!("not promoted within {} s: {reason}", self.options.timeout.as_secs()))
    }

    /// Decides, or returns what prevents that. A final blocker is one that retrying cannot remove: a refusal.
    async fn attempt(&mut self) -> Result<Vec<Blocker>> {
        let PromoteOptions { dry_run, force, .. } = *self.options;
        let mode = self.options.mode();
        let only = self.options.consumer.as_deref();
        let follower = self.cx.consumers.follower(self.subscription.status.id());
        let record = self.cx.consumers.record(&self.subscription.stream);
        let mut cache = follower.cache.lock().await;
        let queued = Instant::now();
        let _permit = self.batch.permit().await;
        // Time in the queue does not count against the source.
        self.replied_at += queued.elapsed();
        self.shortfalls.clear();
        let unreachable = self.refresh(&mut cache).await?;
        let source_replied = unreachable.is_none();
        self.not_compared.clone_from(&unreachable);
        if let Some(text) = unreachable.clone().filter(|_| !force) {
            return Ok(vec![Blocker { text, is_final: false }]);
        }
        // Before the destination's end is read, so that the scan includes everything that has been found replicated.
        let drain_blockers = Box::pin(self.drain_blockers(&cache)).await?;
        let is_drained = !force && drain_blockers.is_empty();
        let mut destination = Box::pin(Destination::lock(self.cx, self.subscription, &record)).await?;
        let budget = if is_drained || force { self.remaining() } else { SCAN_BUDGET };
        let promotion = (!dry_run).then_some(Promoting { consumer: only, mode });
        // Makes the round check again whether a local stream captures a push consumer's delivery subject.
        cache.targets.clear();
        let options = Options { source_replied, is_replicated: is_drained, promotion, budget };
        let mut outcomes = Box::pin(round::run(&mut destination, &mut cache, options)).await?;
        // The subscription's `consumers` patterns that match nothing at either site.
        let unmatched = view::unmatched(&destination, &outcomes);
        outcomes.retain(|outcome| only.is_none_or(|only| only == outcome.name));

        let mut checks: Vec<ConsumerCheck<'_>> =
            outcomes.iter().map(|outcome| check_consumer(&destination, &cache, outcome)).collect();
        if is_drained || force {
            Box::pin(self.compare_backlogs(&destination, &mut cache, &mut checks, source_replied)).await?;
        }
        let fatal_error = self.fatal_error.take().or_else(|| self.cancellation(&outcomes));
        self.fatal_error = fatal_error.or_else(|| self.nothing_to_do(&checks, &unmatched));
        let leaderless = leaderless(&cache);
        self.not_compared = leaderless.clone().or_else(|| {
            let name = &checks.iter().find(|check| check.lacks_proof())?.outcome.name;
            Some(drain_blockers.first().cloned().unwrap_or_else(|| format!("consumer '{name}' is not ready")))
        });
        let mut blockers = self.blockers(&checks, &drain_blockers, leaderless);
        if !self.changes.is_stored {
            let reporter = Reporter { destination: &destination, cache: &cache, source_replied, dry_run, mode };
            Box::pin(reporter.fill(&mut self.report, &checks)).await;
            if force {
                self.report.notes.extend(unreachable.into_iter().chain(drain_blockers));
            }
        }
        if only.is_none() && !unmatched.is_empty() {
            let text = consumer_state::unmatched(&unmatched);
            // A misspelt pattern must fail a readiness check, but must not stop a real move of the other consumers.
            if dry_run && !force {
                blockers.push(Blocker { text, is_final: true });
            } else {
                self.report.notes.push(text);
            }
        }
        self.report.ready = blockers.is_empty();
        self.report.drained = !force && blockers.is_empty();
        if !blockers.is_empty() || dry_run || self.fatal_error.is_some() {
            return Ok(blockers);
        }
        let decision = Decision::new(&destination, &checks, decision::sources(&cache, only), mode);
        if !self.is_released {
            self.decision = Some(decision);
            return Ok(blockers);
        }
        if !force {
            Box::pin(self.recheck_source(&decision, &mut cache)).await?;
        }
        Box::pin(self.commit(&decision, &mut destination, &mut cache)).await?;
        Ok(blockers)
    }

    /// Fails if either site has changed since the decision.
    async fn recheck(&mut self, decision: &Decision) -> Result<()> {
        let follower = self.cx.consumers.follower(self.subscription.status.id());
        let record = self.cx.consumers.record(&self.subscription.stream);
        let mut cache = follower.cache.lock().await;
        let _permit = self.batch.permit().await;
        // The wait for other subscriptions does not count against the source.
        self.replied_at = Instant::now();
        if !decision.is_empty() {
            decision.check_local(&Box::pin(Destination::lock(self.cx, self.subscription, &record)).await?)?;
        }
        Box::pin(self.recheck_source(decision, &mut cache)).await
    }

    async fn recheck_source(&mut self, decision: &Decision, cache: &mut RoundCache) -> Result<()> {
        let only = self.options.consumer.as_deref();
        let unreachable = self.refresh(cache).await?;
        let problem = unreachable.or_else(|| leaderless(cache));
        if let Some(reason) = problem.or_else(|| decision.needs_drain.then(|| self.quiet.observe(cache, only))?) {
            bail!(reason);
        }
        decision.check_sources(&decision::sources(cache, only))
    }

    async fn lock_and_commit(&mut self, decision: &Decision) -> Result<()> {
        let follower = self.cx.consumers.follower(self.subscription.status.id());
        let record = self.cx.consumers.record(&self.subscription.stream);
        let mut cache = follower.cache.lock().await;
        let _permit = self.batch.permit().await;
        let mut destination = Box::pin(Destination::lock(self.cx, self.subscription, &record)).await?;
        decision.check_local(&destination)?;
        Box::pin(self.commit(decision, &mut destination, &mut cache)).await
    }

    async fn commit(
        &mut self,
        decision: &Decision,
        destination: &mut Destination<'_>,
        cache: &mut RoundCache,
    ) -> Result<()> {
        decision.commit(destination, cache, &mut self.changes).await?;
        let force = self.options.force;
        info!(parent: self.subscription.status.span(), code = "consumers_promoted", force, "resumed the consumers; they no longer follow the source");
        Ok(())
    }

    /// The time until the deadline, but at least `SCAN_BUDGET`, for which a routine round scans the stream.
    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).max(SCAN_BUDGET)
    }

    /// Fetches a new snapshot of the source's consumers. On failure, falls back to the stored one and returns the reason.
    async fn refresh(&mut self, cache: &mut RoundCache) -> Result<Option<String>> {
        let timeout = if self.options.force { FORCED_FETCH_TIMEOUT } else { FETCH_TIMEOUT };
        let request = snapshot::refresh(self.cx, self.subscription, cache, Duration::MAX);
        let Err(error) = self.batch.request(self.subscription, timeout, request).await else {
            self.replied_at = Instant::now();
            return Ok(None);
        };
        snapshot::load(self.cx, self.subscription, cache).await?;
        if self.options.force {
            return Ok(Some(format!(
                "using the last known positions, so what the source has stored or processed since is unknown: {error}"
            )));
        }
        let message = format!("{error}; to promote without the source, use --force");
        if self.replied_at.elapsed() >= UNREACHABLE_TIMEOUT {
            self.fatal_error = Some(CommandError::unavailable(message.clone()));
        }
        Ok(Some(message))
    }

    /// The reasons why the source is not drained yet.
    async fn drain_blockers(&mut self, cache: &RoundCache) -> Result<Vec<String>> {
        let mut reasons = Vec::from_iter(cache.snapshot.as_ref().and_then(snapshot::problem).map(|it| it.to_string()));
        if !self.options.force {
            self.fatal_error = reasons.first().cloned().map(CommandError::conflict);
            if !self.options.dry_run && cache.streams().iter().any(|stream| !stream.consumers.is_empty()) {
                reasons.extend(self.quiet.observe(cache, self.options.consumer.as_deref()));
            }
            let wait = if reasons.is_empty() { REPLICATION_WAIT } else { Duration::ZERO };
            let deadline = self.deadline.min(Instant::now() + wait);
            reasons.extend(drain::unreplicated(self.cx, self.subscription, cache, deadline).await?);
        }
        reasons.extend(leaderless(cache));
        Ok(reasons)
    }

    /// Compares both sites' backlogs, except where the source's consumer follows this site's (`Leads`). If a copy would
    /// skip messages, the whole local stream is searched for them before they count as a shortfall.
    async fn compare_backlogs(
        &mut self,
        destination: &Destination<'_>,
        cache: &mut RoundCache,
        checks: &mut [ConsumerCheck<'_>],
        source_replied: bool,
    ) -> Result<()> {
        let force = self.options.force;
        let backlog = match source_replied {
            false => BacklogSource::Reported,
            true if force => BacklogSource::PreferCounted,
            true => BacklogSource::Counted,
        };
        let is_compared = |check: &&ConsumerCheck<'_>| {
            check.plan().is_some() && check.outcome.relation() != Some(SiteRelation::Leads)
        };
        let compared: Vec<&Outcome> = checks.iter().filter(is_compared).map(|check| check.outcome).collect();
        // A forced move does not wait long for its report.
        let deadline = Instant::now() + if force { SCAN_BUDGET } else { self.remaining() };
        let proofs = match Box::pin(proof::measure(destination, cache, &compared, backlog, deadline)).await {
            Err(_) if force => return Ok(()),
            proofs => proofs?,
        };
        for check in checks {
            check.proof = proofs.get(&check.outcome.name).copied();
            let skipped = check.proof.map_or(0, |proof| proof.skipped);
            // The count is final only once the round's scan has `completed` moving the copy past acknowledged messages.
            if skipped > 0 && !force && check.outcome.completed().is_some() {
                check.is_searching = proof::search_whole_stream(cache, check.outcome);
                self.shortfalls.extend((!check.is_searching).then(|| (check.outcome.name.clone(), skipped)));
            }
        }
        Ok(())
    }

    /// The error of a planned move whose source has been activated again while it waited.
    fn cancellation(&mut self, outcomes: &[Outcome]) -> Option<CommandError> {
        let is_planned = !self.options.force && !self.options.dry_run && !self.changes.is_stored;
        for outcome in outcomes.iter().filter(|_| is_planned) {
            let name = &outcome.name;
            match outcome.source.as_ref().map(|source| source.site.role) {
                Some(Role::Demoted) => self.demoted.extend([name.clone()]),
                Some(Role::Active) if self.demoted.contains(name) => {
                    let message = format!("not promoted: the move of consumer '{name}' was cancelled at the source");
                    return Some(CommandError::conflict(message));
                }
                _ => {}
            }
        }
        None
    }

    /// The error of a command that would report success without having moved or checked anything. `is_left` means that
    /// the command leaves a consumer as it is, and not because another subscription manages it (`has_other_owner`).
    fn nothing_to_do(&self, checks: &[ConsumerCheck<'_>], unmatched: &[String]) -> Option<CommandError> {
        let PromoteOptions { ref consumer, dry_run, force, .. } = *self.options;
        let mode = self.options.mode();
        let is_left = |check: &ConsumerCheck<'_>| check.action(mode) == Action::Leave && !check.outcome.has_other_owner;
        let is_done =
            |check: &ConsumerCheck<'_>| check.outcome.role == ConsumerRole::Promoted || check.outcome.starts_at_end;
        let was_forced = checks.iter().any(|check| check.plan() == Some(PromotionPlan::RefuseForced));
        let reason = match consumer {
            _ if checks.is_empty() && self.is_expanded => return None,
            Some(name) if checks.is_empty() => format!("neither site has a consumer '{name}'"),
            None if checks.is_empty() && !unmatched.is_empty() => consumer_state::unmatched(unmatched),
            None if checks.is_empty() => "no selected consumer exists here".to_owned(),
            _ if self.options.is_alone && checks.iter().all(|check| check.outcome.has_other_owner) => {
                "every selected consumer belongs to another subscription; promote that one, or use --all".to_owned()
            }
            _ if force || self.changes.is_stored || !checks.iter().all(is_left) => return None,
            // Nothing would move. If a consumer has a blocker, as when both sites are active, that reports the cause.
            _ if checks.iter().any(|check| check.blocker(dry_run).is_some()) => return None,
            _ if self.is_expanded && !was_forced => return None,
            _ if dry_run => "every selected consumer is active here; run the check at the standby".to_owned(),
            // A repeated command succeeds, unless the earlier one was forced and lost the source's position. A consumer
            // with deliver policy `new` (`starts_at_end`) is never marked as promoted, so it is done once it exists.
            _ if checks.iter().any(is_done) && !was_forced => return None,
            // The consumers are active through such a forced promotion, or without any, as at the primary site.
            _ => checks.iter().filter_map(|check| check.note(mode)).take(MAX_LISTED).collect::<Vec<_>>().join("; "),
        };
        Some(CommandError::conflict(format!("nothing to promote: {reason}")))
    }

    fn blockers(
        &self,
        checks: &[ConsumerCheck<'_>],
        drain_blockers: &[String],
        leaderless: Option<String>,
    ) -> Vec<Blocker> {
        if self.options.force {
            return Vec::new();
        }
        // A stream without consumers, such as a KV bucket, moves with its site, so its data must be here.
        let is_data_only = checks.is_empty() && self.options.consumer.is_none();
        // A consumer without a leader is missing from the snapshot, so no check shows that it needs a drain.
        let awaited = if is_data_only || checks.iter().any(ConsumerCheck::needs_drain) {
            drain_blockers
        } else {
            leaderless.as_slice()
        };
        let mut blockers: Vec<_> = awaited.iter().map(|text| Blocker { text: text.clone(), is_final: false }).collect();
        let is_decidable =
            |check: &&ConsumerCheck<'_>| drain_blockers.is_empty() || check.plan() != Some(PromotionPlan::Prove);
        blockers.extend(checks.iter().filter(is_decidable).filter_map(|check| check.blocker(self.options.dry_run)));
        blockers
    }
}

/// Names a selected consumer that the snapshot lacks because it has no leader.
fn leaderless(cache: &RoundCache) -> Option<String> {
    let name = cache.streams().iter().find_map(|stream| stream.leaderless.as_ref())?;
    Some(format!("consumer '{name}' has no leader at the source, so its position is unknown"))
}

/// The source's consumer is idle if it has delivered nothing beyond the ack floor that the copy last followed.
fn check_consumer<'a>(destination: &'a Destination<'_>, cache: &RoundCache, outcome: &'a Outcome) -> ConsumerCheck<'a> {
    let followed = destination.ownership.entries.get(&outcome.name).and_then(|entry| entry.source.as_ref());
    let is_source_idle = followed.zip(outcome.source.as_ref()).is_some_and(|((incarnation, floor), source)| {
        source.stream(cache).is_ok_and(|it| it.incarnation == *incarnation) && *floor == source.consumer.delivered
    });
    let local = destination.consumers.get(&outcome.name);
    let is_shared = destination.shares(&outcome.name);
    ConsumerCheck { outcome, local, is_source_idle, is_shared, proof: None, is_searching: false }
}
