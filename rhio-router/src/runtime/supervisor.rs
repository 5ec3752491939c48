//! Keeps publications and subscriptions at work: begins what is configured, ends what is not any more, and has each one
//! try again, with growing waits, whatever happens to it.

use std::convert::Infallible;
use std::fmt::Display;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::status::EntryStatus;
use crate::status::diagnostic::Diagnostic;

/// The first wait after a failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The longest wait after a failure. What worked for longer than this begins with the first wait again.
pub const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A refusal less than this after the last one is another writer's doing.
const REFUSED_AGAIN: Duration = Duration::from_secs(10);
/// How long this process stands back after another one has written where only this one may.
const STAND_BACK: Duration = Duration::from_secs(10);
/// How often it is looked at whether something waits that has not been told of for a minute.
const REMIND: Duration = Duration::from_secs(5);

/// How long it is waited for what should pass by itself before that is told.
const TOLERATED: Duration = Duration::from_millis(1_500);
/// What fails for longer in the background is told.
const PASSING: Duration = Duration::from_secs(30);

/// Something that goes on in the background until it is stopped. Boxed here, it is compiled here, and not again by everybody
/// who spawns it: the data path is most of the program.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// See [`backoff`].
pub type Backoff = <ExponentialBuilder as BackoffBuilder>::Backoff;

/// The waits between attempts: each twice the one before, from 100 ms to 5 s, without an end.
pub fn backoff() -> Backoff {
    ExponentialBuilder::new().with_min_delay(MIN_BACKOFF).with_max_delay(MAX_BACKOFF).without_max_times().build()
}

/// Tries something in the background until it is done, at least every `longest`. Most of what fails there fails because NATS
/// or a bucket is away for a moment, which is told where it is noticed; what lasts is told here, once.
pub async fn retry<T, E, F>(what: &str, longest: Duration, mut attempt: impl FnMut() -> F) -> T
where
    E: Display,
    F: Future<Output = Result<T, E>>,
{
    let (begun, mut told) = (Instant::now(), false);
    let mut backoff =
        ExponentialBuilder::new().with_min_delay(MIN_BACKOFF).with_max_delay(longest).without_max_times().build();
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) if !told && begun.elapsed() >= PASSING => {
                told = true;
                warn!(code = "background_task_failed", %error, "{what}; retrying with backoff");
            }
            Err(error) => debug!(%error, "{what}; retrying with backoff"),
        }
        tokio::time::sleep(backoff.next().unwrap_or(longest)).await;
    }
}

/// A publication or a subscription.
pub trait Supervised: Send + Sync {
    /// What an operator sees of it.
    fn status(&self) -> &EntryStatus;
    /// Ends its task.
    fn stop(&self) -> &CancellationToken;
}

/// What is done about a failure.
#[derive(Debug)]
pub enum RetryAction {
    /// Nothing is wrong. It is begun anew at once.
    Immediately,
    /// Nothing is wrong. It is begun anew in a moment.
    Soon,
    /// Nothing is wrong when it happens now and then: then as [`Soon`](Self::Soon), else as
    /// [`Backoff`](Self::Backoff).
    Transient(Diagnostic),
    /// Something is wrong. It is told, and tried again with growing waits.
    Backoff(Diagnostic),
    /// Another process does what only one may do. It is told, and this one stands back for a while.
    Yield(Diagnostic),
}

/// Appends to the state stream that were refused, because another message was the last one. Once that may be this process's
/// own doing: sent, cut off from its answer, and stored after all; or the stream was created anew.
#[derive(Debug, Default)]
pub struct WriteConflicts(Option<Instant>);

impl WriteConflicts {
    /// What is to be done about one. `diagnostic`: another process writes there.
    pub fn classify_error(&mut self, diagnostic: Diagnostic) -> RetryAction {
        if self.0.is_some_and(|at| at.elapsed() <= REFUSED_AGAIN) {
            return RetryAction::Yield(diagnostic);
        }
        self.0 = Some(Instant::now());
        RetryAction::Soon
    }
}

/// What a publication or a subscription does.
pub trait Worker: Send {
    /// Why it could not go on.
    type Failure: Display + Send;

    /// What it is done for.
    fn entry(&self) -> &dyn Supervised;

    /// Does it, until it can't go on. Dropped at any point, what is stored is enough to go on from.
    fn attempt(&mut self) -> impl Future<Output = Result<Infallible, Self::Failure>> + Send;

    /// It is not being done for now.
    fn suspend(&self) {}

    /// What is to be done about a failure.
    fn classify_error(&mut self, failure: &Self::Failure) -> RetryAction;
}

/// Has a duty done until its entry is stopped.
pub async fn run(mut worker: impl Worker) {
    let (status, stop) = (worker.entry().status().clone(), worker.entry().stop().clone());
    // A task of its own: whatever the duty may hang in, what it waits for is told again.
    tokio::spawn(remind(status.clone(), stop.clone()));
    let mut policy = RetryPolicy::default();
    loop {
        let begun = Instant::now();
        let outcome = tokio::select! {
            () = stop.cancelled() => break,
            outcome = worker.attempt() => outcome,
        };
        worker.suspend();
        let Err(failure) = outcome;
        let (pause, diagnostic) = policy.after(begun.elapsed(), worker.classify_error(&failure));
        match diagnostic {
            Some(diagnostic) => status.waiting(diagnostic),
            None => debug!(parent: status.span(), error = %failure, "attempt ended; retrying"),
        }
        tokio::select! {
            () = stop.cancelled() => break,
            () = tokio::time::sleep(pause) => {}
        }
    }
    worker.suspend();
}

/// The one policy of waiting.
#[derive(Default)]
struct RetryPolicy {
    backoff: Option<Backoff>,
    /// How long what should pass has gone on.
    passing: Duration,
}

impl RetryPolicy {
    /// The wait after an attempt that lasted so long, and what is told.
    fn after(&mut self, lasted: Duration, action: RetryAction) -> (Duration, Option<Diagnostic>) {
        if lasted > MAX_BACKOFF {
            *self = Self::default();
        }
        let mut growing = || self.backoff.get_or_insert_with(backoff).next().unwrap_or(MAX_BACKOFF);
        match action {
            RetryAction::Immediately => (Duration::ZERO, None),
            RetryAction::Soon => (MIN_BACKOFF, None),
            RetryAction::Transient(diagnostic) => {
                let pause = growing();
                let before = self.passing;
                self.passing += pause;
                (pause, (before >= TOLERATED).then_some(diagnostic))
            }
            RetryAction::Backoff(diagnostic) => (growing(), Some(diagnostic)),
            RetryAction::Yield(diagnostic) => (STAND_BACK, Some(diagnostic)),
        }
    }
}

/// Tells each minute what an entry waits for.
async fn remind(status: EntryStatus, stop: CancellationToken) {
    let mut tick = tokio::time::interval(REMIND);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = tick.tick() => status.remind(),
        };
    }
}

/// Makes what runs match what is wanted: what `is` the same stays as it is, after `keep` has seen it, what is new is
/// begun, the rest is stopped. Returns what runs now, in the order of what is wanted. `begin` gives `None` for what can't
/// be begun.
pub fn reconcile<W, T: Supervised>(
    before: &[Arc<T>],
    wanted: &[W],
    is: impl Fn(&T, &W) -> bool,
    keep: impl Fn(&T, &W),
    begin: impl Fn(&W) -> Option<Arc<T>>,
) -> Vec<Arc<T>> {
    let same = |entry: &W| before.iter().find(|running| is(running, entry));
    let kept: Vec<&Arc<T>> = wanted.iter().filter_map(same).collect();
    // First, for what is begun may take over from it.
    for gone in before.iter().filter(|running| !kept.iter().any(|kept| Arc::ptr_eq(running, kept))) {
        gone.stop().cancel();
    }
    let go_on = |entry: &W| match same(entry) {
        Some(same) => {
            keep(same, entry);
            Some(Arc::clone(same))
        }
        None => begin(entry),
    };
    wanted.iter().filter_map(go_on).collect()
}

#[cfg(test)]
mod tests;
