//! `rhio promote`: waits until the source is drained, then hands the consumers to this site's applications.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use rhio_api::CommandError;
use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_nats::consumers::ConsumerSnapshot;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::config;
use super::destination::{Destination, begin_move, display_name};
use super::round::{self, Options, Outcome, SCAN_BUDGET};
use super::snapshot::{self, FETCH_TIMEOUT};
use crate::messages::consumer_state::{Cache, age};
use crate::messages::context::Context;
use crate::messages::describe;
use crate::messages::subscription::Subscription;
use crate::runtime::progress::Progress;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the source must be unchanged to count as drained.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// How long a planned promotion waits for an author that does not reply.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
const FORCED_FETCH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub struct PromoteOptions {
    /// Move only this consumer.
    pub consumer: Option<String>,
    /// Evaluate once and change nothing.
    pub dry_run: bool,
    /// Do not wait for the source.
    pub force: bool,
    /// No attempt starts after this long.
    pub timeout: Duration,
}

/// What must stand still at the source.
#[derive(Default, PartialEq)]
struct Activity {
    published: Vec<u64>,
    /// The name, floor and last delivery of each consumer that could move.
    consumers: Vec<(String, u64, u64)>,
}

struct Promotion<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    options: PromoteOptions,
    started: Instant,
    /// When the author last replied.
    reached: Instant,
    /// The last activity, when it was first seen, and the blocker that names what changed.
    activity: Option<(Activity, Instant, &'static str)>,
    /// An error that waiting does not cure.
    refusal: Option<CommandError>,
    report: Move,
}

/// Safe to cancel and to repeat.
pub async fn promote(
    cx: &Context,
    subscription: &Subscription,
    options: PromoteOptions,
    progress: &Progress,
) -> Result<Move, CommandError> {
    if options.consumer.is_some() {
        return Err(CommandError::invalid("this node cannot move a single consumer"));
    }
    let (report, started) = (Move { dry_run: options.dry_run, ..begin_move(cx, subscription)? }, Instant::now());
    let mut promotion = Promotion {
        cx,
        subscription,
        options: options.clone(),
        started,
        reached: started,
        activity: None,
        refusal: None,
        report,
    };
    progress.phase("reading the source's consumers", None);
    loop {
        let (obstacle, error) = match Box::pin(promotion.attempt()).await {
            Ok(blockers) if blockers.is_empty() || options.dry_run => {
                promotion.report.notes.extend(blockers);
                return Ok(promotion.report);
            }
            Ok(blockers) => {
                let obstacle = blockers.into_iter().take(3).collect::<Vec<_>>().join("; ");
                let message = format!("not promoted within {} s: {obstacle}", options.timeout.as_secs());
                (obstacle, CommandError::conflict(message))
            }
            Err(error) => (
                error.to_string(),
                CommandError::unavailable(format!("failed to promote: {error}; repeat the command")),
            ),
        };
        if promotion.refusal.is_some() || options.dry_run || started.elapsed() >= options.timeout {
            return Err(promotion.refusal.unwrap_or(error));
        }
        progress.phase(&obstacle, None);
        sleep(POLL_INTERVAL).await;
    }
}

impl Promotion<'_> {
    /// Promotes, or returns what prevents it.
    async fn attempt(&mut self) -> Result<Vec<String>> {
        let (cx, subscription) = (self.cx, self.subscription);
        let PromoteOptions { dry_run, force, timeout, .. } = self.options;
        let (follower, record) =
            (cx.consumers.follower(subscription.status.id()), cx.consumers.record(&subscription.stream));
        let mut cache = follower.cache.lock().await;
        // Before the destination's end is read, so that the scan includes everything that has been found replicated.
        let (is_fresh, mut blockers) = Box::pin(self.check_source(&mut cache)).await?;
        let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
        let was_promoted = destination.is_promoted();
        let counts = dry_run || (!force && blockers.is_empty());
        let budget = if counts || force { timeout.saturating_sub(self.started.elapsed()) } else { Duration::ZERO };
        let options = Options { is_fresh, is_promoting: true, counts, dry_run, budget: budget.max(SCAN_BUDGET) };
        let mut outcomes = Box::pin(round::run(&mut destination, &mut cache, options)).await?;
        let warnings: Vec<String> = outcomes.iter().filter_map(|outcome| warning(&destination, outcome)).collect();
        let moves_nothing =
            outcomes.iter().all(|outcome| matches!(outcome.role, ConsumerRole::Local | ConsumerRole::Unsupported));
        if moves_nothing && !warnings.is_empty() && is_fresh && !force && !was_promoted {
            let message =
                format!("nothing to promote: {}", warnings.into_iter().take(3).collect::<Vec<_>>().join("; "));
            self.refusal.get_or_insert(CommandError::conflict(message.clone()));
            bail!(message);
        }
        self.report.notes = if was_promoted { Vec::new() } else { warnings };
        self.report.notes.extend(source_notes(&outcomes, is_fresh));
        if was_promoted {
            blockers.clear();
            self.report.notes.push("already promoted".to_owned());
        } else if force {
            self.report.notes.append(&mut blockers);
            self.report.notes.extend(lag_note(subscription, &cache));
        } else if is_fresh {
            blockers.extend(outcomes.iter().filter_map(blocker));
            if blockers.is_empty() && !dry_run {
                // The source may have moved during the scan.
                blockers = Box::pin(self.check_source(&mut cache)).await?.1;
            }
        }
        self.report.drained = !force && blockers.is_empty();
        self.report.ready = self.report.drained;
        let time = cache.snapshot.as_ref().map(|snapshot| snapshot.time);
        // An earlier attempt may have stored the promotion and failed to resume a consumer. Its report stands.
        if !was_promoted || self.report.consumers.is_empty() {
            self.report.consumers = outcomes.iter().map(|outcome| self.moved(&destination, outcome, time)).collect();
        }
        if blockers.is_empty() && !dry_run {
            cache.lookbacks.clear();
            Box::pin(commit(&mut destination, &mut outcomes)).await?;
            info!(parent: subscription.status.span(), code = "consumers_promoted", force, "resumed the consumers; they no longer follow the source");
        }
        Ok(blockers)
    }

    /// Refreshes the snapshot. Returns whether that succeeded, and why the source is not drained.
    async fn check_source(&mut self, cache: &mut Cache) -> Result<(bool, Vec<String>)> {
        let timeout = if self.options.force { FORCED_FETCH_TIMEOUT } else { FETCH_TIMEOUT };
        if let Err(error) = snapshot::refresh(self.cx, self.subscription, cache, timeout).await {
            snapshot::load(self.cx, self.subscription, cache).await?;
            return Ok((false, vec![self.unreachable(&error)]));
        }
        self.reached = Instant::now();
        let mut blockers =
            Vec::from_iter(cache.snapshot.as_ref().and_then(snapshot::problem).map(|problem| problem.to_string()));
        if !self.options.force {
            self.refusal = blockers.first().cloned().map(CommandError::conflict);
            blockers.extend(self.observe(Activity::of(cache)));
            blockers.extend(self.unreplicated(cache).await?);
        }
        let streams = cache.snapshot.iter().flat_map(|snapshot| &snapshot.description.streams);
        for name in streams.filter_map(|stream| stream.leaderless.as_ref()) {
            blockers.push(format!("consumer '{name}' has no leader at the source, so its position is unknown"));
        }
        Ok((true, blockers))
    }

    fn unreachable(&mut self, error: &Diagnostic) -> String {
        if self.options.force {
            return format!("using the last known positions: {error}");
        }
        let message = format!("{error}; to promote without the source, use --force");
        if error.cause() == ErrorCode::PeerLacksFeature || self.reached.elapsed() >= UNREACHABLE_TIMEOUT {
            self.refusal = Some(CommandError::unavailable(message.clone()));
        }
        message
    }

    /// Returns a blocker until the source has been unchanged for the quiet period.
    fn observe(&mut self, activity: Activity) -> Option<String> {
        let blocker = match &self.activity {
            _ if self.options.dry_run => return None,
            None => "checking that the source is idle",
            Some((last, since, blocker)) if *last == activity => {
                return (since.elapsed() < QUIET_PERIOD).then(|| (*blocker).to_owned());
            }
            Some((last, ..)) if last.published != activity.published => {
                "the source stream is still growing; stop its producers"
            }
            Some(_) => "consumers are still active at the source; stop their applications",
        };
        self.activity = Some((activity, Instant::now(), blocker));
        Some(blocker.to_owned())
    }

    /// Names a subscription from this author into the stream that lacks messages.
    async fn unreplicated(&self, cache: &Cache) -> Result<Option<String>> {
        for other in self.cx.registry.subscriptions() {
            if other.author != self.subscription.author || other.stream != self.subscription.stream {
                continue;
            }
            let description = match &cache.snapshot {
                Some(snapshot) if other.status.id() == self.subscription.status.id() => snapshot.description.clone(),
                _ => Box::pin(describe::fetch(self.cx, &other, false)).await.map_err(|error| anyhow!("{error}"))?,
            };
            if !description.streams.iter().all(|stream| describe::is_applied(&other, stream)) {
                let state =
                    if other.control.is_paused() { "is paused and lacks messages" } else { "is still replicating" };
                return Ok(Some(format!("subscription '{}' {state}", display_name(&other))));
            }
        }
        Ok(None)
    }

    fn moved(&self, destination: &Destination<'_>, outcome: &Outcome, time: Option<u64>) -> MovedConsumer {
        let local = destination.consumers.get(&outcome.name);
        let mut moved = MovedConsumer {
            name: outcome.name.clone(),
            role: outcome.role,
            next_sequence: outcome.cursor.as_ref().map(|cursor| cursor.next).or(local.map(ConsumerSnapshot::position)),
            pending: local.map(ConsumerSnapshot::backlog),
            reason: outcome.reason.clone(),
            ..MovedConsumer::default()
        };
        if outcome.role == ConsumerRole::Following {
            // One that could not be created has no position.
            moved.role = if moved.next_sequence.is_some() { ConsumerRole::Promoted } else { ConsumerRole::Unsupported };
            if let Some(cursor) = outcome.completed().filter(|_| self.options.dry_run) {
                moved.pending = Some(cursor.pending);
            }
            moved.replayed = if self.report.drained && outcome.source.is_some() { Some(0) } else { moved.pending };
            moved.age_seconds = outcome.cursor.as_ref().and(time).map(age);
        }
        moved
    }
}

impl Activity {
    fn of(cache: &Cache) -> Self {
        let mut activity = Self::default();
        for stream in cache.snapshot.iter().flat_map(|snapshot| &snapshot.description.streams) {
            activity.published.push(stream.last_published);
            for consumer in stream.consumers.iter().filter(|consumer| cache.cursors.contains_key(&consumer.name)) {
                activity.consumers.push((consumer.name.clone(), consumer.floor(), consumer.delivered));
            }
        }
        activity
    }
}

/// Why promoting this consumer now could repeat messages.
fn blocker(outcome: &Outcome) -> Option<String> {
    let Outcome { name, role: ConsumerRole::Following, reason, .. } = outcome else { return None };
    let problem = match (&outcome.source, outcome.completed()) {
        (None, _) => return None,
        (Some(source), _) if source.ack_pending > 0 => {
            format!(
                "has unacknowledged messages at the source ({}); let the application acknowledge them",
                source.ack_pending
            )
        }
        (_, None) => format!("is not ready ({}); try again", reason.as_deref().unwrap_or_default()),
        (_, Some(cursor)) if cursor.replayed == 0 => return None,
        (_, Some(cursor)) => match reason {
            Some(reason) => {
                format!("would replay {} messages, because {reason}; replicate or delete it", cursor.replayed)
            }
            None => format!(
                "would replay {} messages; let the application finish its backlog at the source",
                cursor.replayed
            ),
        },
    };
    Some(format!("consumer '{name}' {problem}, or use --force"))
}

/// The consequence and the remedy for a consumer that does not get its source's position.
fn warning(destination: &Destination<'_>, outcome: &Outcome) -> Option<String> {
    let problem = match outcome.role {
        ConsumerRole::Local if round::rival(destination, &outcome.name).is_none() => {
            "is already active here and keeps its own position, so it may repeat or skip messages; if this site is \
             the standby, run 'rhio demote' here and promote again, otherwise promote at the other site"
        }
        ConsumerRole::Unsupported => {
            "cannot follow, so it may repeat or skip messages; create it here at the right position before its \
             application starts"
        }
        ConsumerRole::Following if outcome.source.is_none() => {
            "is not reported by the source and keeps its last position; delete it here if it is no longer used"
        }
        _ => return None,
    };
    Some(format!("consumer '{}' {problem}", outcome.name))
}

/// Notes about the moved consumers that are not demoted at the source.
fn source_notes(outcomes: &[Outcome], is_fresh: bool) -> Vec<String> {
    let following = outcomes.iter().filter(|outcome| outcome.role == ConsumerRole::Following);
    let active: Vec<_> =
        following.filter_map(|outcome| outcome.source.as_ref()).filter(|source| !source.is_standby).collect();
    let mut notes = Vec::new();
    if is_fresh && !active.is_empty() {
        notes.push(
            "the source's consumers are still active; run 'rhio demote' there, or keep their applications stopped"
                .to_owned(),
        );
    }
    for source in active {
        notes.extend(config::pause_warning(source));
        if source.waiting > 0 {
            notes.push(format!("an application was still pulling from consumer '{}' at the source", source.name));
        }
    }
    notes
}

fn lag_note(subscription: &Subscription, cache: &Cache) -> Option<String> {
    let streams = &cache.snapshot.as_ref()?.description.streams;
    let note = "the source has messages that are not replicated yet; they are not counted here, and are delivered \
                when they arrive, even if they were acknowledged there";
    streams.iter().any(|stream| !describe::is_applied(subscription, stream)).then(|| note.to_owned())
}

/// Stores the promotion, then resumes the consumers. After a crash in between, the next round resumes them.
async fn commit(destination: &mut Destination<'_>, outcomes: &mut [Outcome]) -> Result<()> {
    for outcome in outcomes.iter_mut() {
        if outcome.role == ConsumerRole::Following && destination.consumers.contains_key(&outcome.name) {
            destination.own(&outcome.name)?.is_promoted = true;
            *outcome = Outcome::new(outcome.name.clone(), ConsumerRole::Promoted);
        }
    }
    destination.ownership.promoted.insert(destination.key.clone());
    destination.save().await?;
    round::resume_promoted(destination, outcomes).await?;
    round::show(destination, outcomes, None);
    Ok(())
}
