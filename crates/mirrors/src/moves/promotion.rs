//! Takes all selected streams through the steps of a promotion. A step starts once the last has ended for all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use rhio_nats::listing;
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::Config;
use rhio_replication::runtime::progress::Progress;
use tokio::time::{Instant, sleep};

use super::activation::Activation;
use super::assessment::{Action, Assessor, Plan};
use super::order;
use super::rules::Refusal;
use super::selection::{Options, Outcome, Selected, for_each, run_steps, step};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Hold;
use crate::roles::Intent;
use crate::subscriber::local;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a forced promotion retries a local failure, and how long any retries a step after its proof.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const UNFINISHED: &str = "the promotion is unfinished; repeat the command, or undo it with `rhio demote`";
const HANDED_OVER: &str =
    "the source may have handed streams over; repeat the command, or use `rhio promote --force` there";

pub struct Promotion<'a> {
    cx: &'a Context,
    options: &'a Options,
    progress: &'a Progress,
    streams: Vec<(&'a Selected, Plan)>,
    /// Those of the streams that were left behind.
    errors: Vec<String>,
}

impl<'a> Promotion<'a> {
    /// Decides for every stream, and changes nothing. A forced promotion goes on without the streams that it cannot take.
    pub fn prove(
        cx: &'a Context,
        selected: &'a [Selected],
        options: &'a Options,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Self, Vec<String>>> {
        Box::pin(async move {
            let mut promotion = Self { cx, options, progress, streams: Vec::new(), errors: Vec::new() };
            promotion.assess(selected).await;
            promotion.check_subjects().await?;
            if promotion.errors.is_empty() || options.force { Ok(promotion) } else { Err(promotion.errors) }
        })
    }

    /// Whether no stream comes from the other site, as when a move is cancelled.
    pub fn takes_nothing(&self) -> bool {
        self.streams.iter().all(|(_, plan)| matches!(plan.action, Action::Cancel | Action::Finish | Action::Skip))
    }

    async fn assess(&mut self, selected: &'a [Selected]) {
        let Self { cx, options, progress, .. } = *self;
        progress.phase("comparing with the source", Some(selected.len() as u64));
        let timeout = if options.force { STEP_TIMEOUT } else { options.timeout };
        let deadline = Instant::now() + timeout;
        let mut steps = Vec::new();
        for stream in selected {
            steps.push(step(stream, async move {
                let mut assessor = Assessor::new(cx, stream, options);
                loop {
                    if let Some(plan) = settle(assessor.assess().await, deadline, timeout).await? {
                        progress.add(1);
                        return Ok::<_, String>(plan);
                    }
                }
            }));
        }
        for (stream, result) in selected.iter().zip(run_steps(steps).await) {
            match result {
                Ok(plan) => self.streams.push((stream, plan)),
                Err(error) => self.errors.push(error),
            }
        }
        let is_drill = self.streams.iter().any(|(_, plan)| intent(plan).is_some_and(|intent| intent.is_drill));
        // The primary would get it back.
        self.streams.retain(|(_, plan)| !is_drill || plan.action != Action::ForceOrphan);
    }

    /// NATS refuses a stream whose subjects another one captures.
    async fn check_subjects(&mut self) -> Result<(), Vec<String>> {
        if self.streams.iter().all(|(_, plan)| config(plan).is_none()) {
            return Ok(());
        }
        let listed = listing::streams(&self.cx.client).await;
        let mut open = listed.map_err(|error| vec![format!("failed to list the streams: {error}")])?;
        open.retain(|_, stream| !stream.is_demoted && !stream.subjects.is_empty());
        self.streams.retain(|(stream, plan)| {
            let wanted = config(plan).map(order::subjects).unwrap_or_default();
            let is_wanted = |subject| wanted.iter().any(|own| own.overlaps(subject));
            let other =
                open.iter().find(|(name, other)| **name != stream.stream && other.subjects.iter().any(is_wanted));
            let error =
                other.map(|(name, _)| format!("{}: its subjects overlap the local stream '{name}'", stream.title));
            self.errors.extend(error);
            other.is_none()
        });
        Ok(())
    }

    /// What the promotion has done, or in a dry run would do.
    pub fn into_report(self) -> Outcome {
        Outcome { moves: self.streams.into_iter().map(|(_, plan)| plan.report).collect(), errors: self.errors }
    }

    /// Has the source give up each stream. Only `--force` activates it there again.
    pub fn hand_over(&mut self) -> BoxFuture<'_, Result<(), Vec<String>>> {
        Box::pin(async move {
            let Self { cx, options, progress, .. } = *self;
            progress.phase("taking over from the source", Some(self.streams.len() as u64));
            let deadline = Instant::now() + STEP_TIMEOUT.max(options.timeout);
            let mut steps = Vec::new();
            for (stream, plan) in &mut self.streams {
                let stream = *stream;
                let (Action::TakeOver(proven), Some(mirror)) = (plan.action, &stream.mirror) else { continue };
                steps.push(step(stream, async move {
                    let assessor = Assessor::new(cx, stream, options);
                    loop {
                        let outcome = assessor.hand_over(mirror, proven).await;
                        if let Some(confirmed) = settle(outcome, deadline, options.timeout).await? {
                            *plan = confirmed;
                            progress.add(1);
                            return Ok::<_, String>(());
                        }
                    }
                }));
            }
            for_each(steps).await.map(drop).map_err(|errors| [errors, vec![HANDED_OVER.to_owned()]].concat())
        })
    }

    /// A stream that fails does not hold back the others, since those have been handed over.
    pub fn activate(mut self) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let alone = self.cx.moves.lock().await;
            let holds = self.hold().await;
            if let Err(errors) = self.record_intents().await {
                return Outcome { moves: Vec::new(), errors: [errors, vec![UNFINISHED.to_owned()]].concat() };
            }
            let failed_before = self.errors.len();
            self.progress.phase("promoting the streams", None);
            self.advance(|_| true, |it| Box::pin(async move { it.prepare_consumers().await.map(no_notes) })).await;
            // A stream opens before those that feed it, and consumers resume last, so that no message finds its stream closed.
            let configs = self.streams.iter().filter_map(|(stream, plan)| Some((*stream, config(plan)?)));
            let groups = order::upstream_first(configs);
            for group in groups.iter().rev() {
                let names: BTreeSet<&str> = group.iter().map(|stream| stream.stream.as_str()).collect();
                self.advance(|name| names.contains(name), |it| Box::pin(async move { it.open().await })).await;
            }
            self.progress.phase("resuming the consumers", None);
            self.advance(|_| true, |it| Box::pin(async move { it.resume_consumers().await.map(no_notes) })).await;
            self.advance(|_| true, |it| Box::pin(async move { it.finish().await.map(no_notes) })).await;
            self.cx.streams_changed.notify_one();
            if self.errors.len() > failed_before {
                self.errors.push(UNFINISHED.to_owned());
            }
            drop((holds, alone));
            self.confirm_sole().await;
            self.into_report()
        })
    }

    /// A repeated command takes nothing from the other site, which may have been promoted by force since the first.
    async fn confirm_sole(&mut self) {
        let Self { cx, options, .. } = *self;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut steps = Vec::new();
        for (stream, _) in self.streams.iter().filter(|(_, plan)| plan.action == Action::Finish && !options.force) {
            steps.push(step(stream, async move {
                let assessor = Assessor::new(cx, stream, options);
                loop {
                    match assessor.confirm_sole().await {
                        Err(Refusal::Wait(_)) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
                        Err(Refusal::Wait(reason) | Refusal::Gap(reason)) => return Err(reason),
                        Ok(()) => return Ok(()),
                    }
                }
            }));
        }
        self.errors.extend(for_each(steps).await.err().unwrap_or_default());
    }

    async fn hold(&self) -> Vec<Hold> {
        let mut holds = Vec::new();
        for (stream, _) in &self.streams {
            holds.extend(OptionFuture::from(stream.mirror.as_ref().map(|mirror| mirror.hold())).await);
        }
        holds
    }

    async fn record_intents(&self) -> Result<(), Vec<String>> {
        let cx = self.cx;
        let _no_handover = cx.handovers.write().await;
        let mut checks = Vec::new();
        for (stream, plan) in &self.streams {
            checks.push(step(stream, check_unchanged(cx, stream, plan)));
        }
        for_each(checks).await?;
        let mut writes = Vec::new();
        for (stream, plan) in &self.streams {
            let Some(record) = &plan.record else { continue };
            writes.push(step(stream, async move {
                cx.require_lease()?;
                cx.roles.set(record.clone()).await?;
                failpoint::hit("move-intent-recorded");
                Ok::<_, Error>(())
            }));
        }
        for_each(writes).await.map(drop)
    }

    /// Takes the wanted streams through a step, and leaves those behind for which it fails.
    async fn advance(&mut self, is_wanted: impl Fn(&str) -> bool, action: ActivationStep) {
        let cx = self.cx;
        let mut steps = Vec::new();
        for (stream, plan) in &self.streams {
            let recorded = plan.record.as_ref().zip(intent(plan)).filter(|_| is_wanted(&stream.stream));
            steps.push(step(stream, async move {
                let Some((record, intent)) = recorded else { return Ok(Vec::new()) };
                retry(action, Activation { cx, record, intent }).await
            }));
        }
        let results = run_steps(steps).await;
        for ((stream, mut plan), result) in std::mem::take(&mut self.streams).into_iter().zip(results) {
            match result {
                Ok(notes) => {
                    plan.report.notes.extend(notes);
                    self.streams.push((stream, plan));
                }
                Err(error) => self.errors.push(error),
            }
        }
    }
}

/// It returns notes for the report.
type ActivationStep = for<'a> fn(Activation<'a>) -> BoxFuture<'a, Result<Vec<String>, Error>>;

fn no_notes((): ()) -> Vec<String> {
    Vec::new()
}

fn intent(plan: &Plan) -> Option<&Intent> {
    plan.record.as_ref()?.intent()
}

fn config(plan: &Plan) -> Option<&Config> {
    intent(plan)?.config.as_ref()
}

/// Fails if the plan no longer fits the stream, which has been replaced, promoted or handed over since.
async fn check_unchanged(cx: &Context, stream: &Selected, plan: &Plan) -> Result<(), Error> {
    let Some(record) = &plan.record else { return Ok(()) };
    let found = local::find(cx, &stream.stream).await?.filter(|local| local.state.created == record.created);
    let fits = found.is_some_and(|local| match plan.action {
        Action::TakeOver(source) => local::author(&local).is_some() && local.state.last == source.last,
        Action::Force | Action::ForceOrphan => local::author(&local).is_some(),
        Action::Cancel => fence::of(&local.config).is_some_and(|fence| fence.successor.is_none()),
        Action::Finish | Action::Skip => true,
    });
    if fits { Ok(()) } else { Err(Error::Restart("the stream has changed meanwhile; repeat the command")) }
}

/// `None` after a delay, if the attempt is to be repeated.
async fn settle<T>(outcome: Result<T, Refusal>, deadline: Instant, timeout: Duration) -> Result<Option<T>, String> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(Refusal::Gap(reason)) => Err(reason),
        Err(Refusal::Wait(reason)) if Instant::now() >= deadline => {
            Err(format!("not promoted within {} s: {reason}", timeout.as_secs()))
        }
        Err(Refusal::Wait(_)) => {
            sleep(RETRY_INTERVAL).await;
            Ok(None)
        }
    }
}

/// Retries a step through an election.
async fn retry(action: ActivationStep, activation: Activation<'_>) -> Result<Vec<String>, Error> {
    let started = Instant::now();
    loop {
        match action(activation).await {
            Err(Error::Failed(_)) if started.elapsed() < STEP_TIMEOUT => sleep(RETRY_INTERVAL).await,
            outcome => return outcome,
        }
    }
}
