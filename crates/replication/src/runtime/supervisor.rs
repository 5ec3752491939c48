//! Runs the worker of each entry, that is, of each publication and subscription. Retries it with backoff after any
//! failure, shows the failure in its status, and starts and stops workers to match the configuration.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::{Backoff, Delays};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::status::{Diagnostic, EntryStatus};

/// The delay after a first failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum delay between attempts. An attempt that runs longer than this resets the backoff.
pub const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A second write conflict within this time means that another process is writing.
const CONFLICT_WINDOW: Duration = Duration::from_secs(10);
/// How long this process yields to another writer.
const YIELD_DELAY: Duration = Duration::from_secs(10);
/// How often an entry is checked for a failure that is due to be logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5);

/// How long a transient failure may last before it is reported.
const TRANSIENT_GRACE: Duration = Duration::from_millis(1_500);
/// How long a background retry may fail before it is logged.
const BACKGROUND_GRACE: Duration = Duration::from_secs(30);

/// A background task. Boxing it here keeps callers from compiling the data path again.
pub type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Exponential backoff from 100 ms to 5 s, without a retry limit.
pub fn backoff() -> Delays {
    Backoff::new(MIN_BACKOFF, MAX_BACKOFF).start()
}

/// Retries a background operation until it succeeds, with delays up to `max_delay`. Short outages of NATS or a bucket
/// are reported elsewhere, so only a persistent failure is logged, once.
pub async fn retry<T, E, F>(what: &str, max_delay: Duration, mut attempt: impl FnMut() -> F) -> T
where
    E: Display,
    F: Future<Output = Result<T, E>>,
{
    let started = Instant::now();
    let mut has_warned = false;
    let mut backoff = Backoff::new(MIN_BACKOFF, max_delay).start();
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) if !has_warned && started.elapsed() >= BACKGROUND_GRACE => {
                has_warned = true;
                warn!(code = "background_task_failed", %error, "{what}; retrying with backoff");
            }
            Err(error) => debug!(%error, "{what}; retrying with backoff"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// A publication or a subscription.
pub trait Supervised: Send + Sync {
    fn status(&self) -> &EntryStatus;
    /// Cancelling it stops the worker.
    fn stop(&self) -> &CancellationToken;
}

#[derive(Debug)]
pub enum RetryAction {
    /// Not an error: restart now.
    Immediately,
    /// Not an error: restart after the minimum delay.
    Soon,
    /// Retry with backoff, and report the error only once the delays add up to `TRANSIENT_GRACE`.
    Transient(Diagnostic),
    /// Report the error and retry with backoff.
    Backoff(Diagnostic),
    /// Another process with this node's private key is writing: report it, and pause.
    Yield(Diagnostic),
}

/// Failed compare-and-set appends to the state stream. A single one is normal: an append whose
/// acknowledgement was lost may have been stored, or the stream may have been re-created.
#[derive(Debug, Default)]
pub struct WriteConflicts(Option<Instant>);

impl WriteConflicts {
    /// Classifies a conflict. `diagnostic` is reported if another process is writing.
    pub fn classify_error(&mut self, diagnostic: Diagnostic) -> RetryAction {
        if self.0.is_some_and(|at| at.elapsed() <= CONFLICT_WINDOW) {
            return RetryAction::Yield(diagnostic);
        }
        self.0 = Some(Instant::now());
        RetryAction::Soon
    }
}

pub trait Worker: Send {
    /// What ends an attempt.
    type Failure: Display + Send;

    /// Its publication or subscription.
    fn entry(&self) -> &dyn Supervised;

    /// Runs until it fails. Cancel-safe: the next attempt resumes from the stored state.
    fn attempt(&mut self) -> impl Future<Output = Result<!, Self::Failure>> + Send;

    /// Called between attempts.
    fn suspend(&self) {}

    fn classify_error(&mut self, failure: &Self::Failure) -> RetryAction;
}

pub async fn run(mut worker: impl Worker) {
    let status = worker.entry().status().clone();
    let stop = worker.entry().stop().clone();
    // A separate task, so that a hung worker's failure is still logged.
    tokio::spawn(stop.clone().run_until_cancelled_owned(log_reminders(status.clone())));
    let mut policy = RetryPolicy::default();
    loop {
        let started = Instant::now();
        let outcome = tokio::select! {
            () = stop.cancelled() => break,
            outcome = worker.attempt() => outcome,
        };
        worker.suspend();
        let Err(failure) = outcome;
        let (delay, diagnostic) = policy.next(started.elapsed(), worker.classify_error(&failure));
        match diagnostic {
            Some(diagnostic) => status.set_waiting(diagnostic),
            None => debug!(parent: status.span(), error = %failure, "attempt ended; retrying"),
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep(delay) => {}
        }
    }
    worker.suspend();
}

struct RetryPolicy {
    backoff: Delays,
    /// How long the current transient failure has lasted.
    transient_for: Duration,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self { backoff: backoff(), transient_for: Duration::ZERO }
    }
}

impl RetryPolicy {
    /// The delay after an attempt that ran for `duration`, and the error to report.
    fn next(&mut self, duration: Duration, action: RetryAction) -> (Duration, Option<Diagnostic>) {
        if duration > MAX_BACKOFF {
            *self = Self::default();
        }
        match action {
            RetryAction::Immediately => (Duration::ZERO, None),
            RetryAction::Soon => (MIN_BACKOFF, None),
            RetryAction::Transient(diagnostic) => {
                let delay = self.backoff.next_delay();
                let before = self.transient_for;
                self.transient_for += delay;
                (delay, (before >= TRANSIENT_GRACE).then_some(diagnostic))
            }
            RetryAction::Backoff(diagnostic) => (self.backoff.next_delay(), Some(diagnostic)),
            RetryAction::Yield(diagnostic) => (YIELD_DELAY, Some(diagnostic)),
        }
    }
}

/// Logs a persistent failure every minute.
async fn log_reminders(status: EntryStatus) {
    let mut tick = tokio::time::interval(REMINDER_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        status.log_reminder();
    }
}

/// Makes the running entries match the wanted ones, and returns them in that order. An entry that `matches` a wanted
/// one keeps running and is passed to `update`; the rest are stopped. `start` creates a new one, or returns `None` if
/// it cannot.
pub fn reconcile<W, T: Supervised>(
    before: &[Arc<T>],
    wanted: &[W],
    matches: impl Fn(&T, &W) -> bool,
    update: impl Fn(&T, &W),
    start: impl Fn(&W) -> Option<Arc<T>>,
) -> Vec<Arc<T>> {
    let existing = |entry: &W| before.iter().find(|running| matches(running, entry));
    let kept: Vec<&Arc<T>> = wanted.iter().filter_map(existing).collect();
    // Stop first: a new entry may take over from an old one.
    for removed in before.iter().filter(|running| !kept.iter().any(|kept| Arc::ptr_eq(running, kept))) {
        removed.stop().cancel();
    }
    let update_or_start = |entry: &W| match existing(entry) {
        Some(existing) => {
            update(existing, entry);
            Some(Arc::clone(existing))
        }
        None => start(entry),
    };
    wanted.iter().filter_map(update_or_start).collect()
}

#[cfg(test)]
mod tests;
