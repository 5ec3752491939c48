//! Finds the objects that lack this node's vote, and asks the validator (the user's NATS service) about each. Three loops
//! share one queue: one follows changes, one scans the catalogs, and one sends the requests. While idle it holds no timer.

use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use rhio_core::id::BlobHash;
use rhio_core::throttle::Throttle;
use rhio_router::{CandidateCursor, Verdicts};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info, warn};

use super::attempt::Validator;
use super::queue::{Outcome, Queue};

const SCAN_PAGE: usize = 256;
/// The least time between two scans, and before a failed one is retried.
const SCAN_PAUSE: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct State {
    pub queue: Queue,
    pub recorded: u64,
    pub failures: u64,
}

/// The state that the worker's loops and the status share.
#[derive(Default)]
pub struct Progress {
    state: Mutex<State>,
    wake_dispatcher: Notify,
    wake_scanner: Notify,
}

impl Progress {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn update(&self, change: impl FnOnce(&mut Queue, Instant)) {
        change(&mut self.lock().queue, Instant::now());
        self.wake_dispatcher.notify_one();
        self.wake_scanner.notify_one();
    }
}

/// Runs until it is dropped.
pub async fn run(validator: &Validator<'_>, progress: &Progress) {
    tokio::join!(listen(validator, progress), scan_on_request(validator, progress), dispatch(validator, progress));
}

async fn listen(validator: &Validator<'_>, progress: &Progress) {
    // The router and the source own the senders and outlast this loop, so an error is a lag.
    let mut objects = validator.router.candidate_changes();
    let mut votes = validator.verdicts.changes();
    progress.update(Queue::request_scan);
    loop {
        tokio::select! {
            object = objects.recv() => match object {
                Ok(Some(candidate)) => progress.update(|queue, now| queue.offer(candidate.hash, now)),
                _ => progress.update(Queue::request_scan),
            },
            vote = votes.recv() => match vote {
                Ok(Some(hash)) => progress.update(|queue, now| queue.recheck(hash, now)),
                _ => progress.update(Queue::request_scan),
            },
        }
    }
}

async fn scan_on_request(validator: &Validator<'_>, progress: &Progress) {
    loop {
        let due = progress.lock().queue.scan_due();
        tokio::select! {
            () = progress.wake_scanner.notified(), if due.is_none_or(|due| due > Instant::now()) => continue,
            () = at(due) => {}
        }
        progress.lock().queue.begin_scan();
        if let Err(error) = scan(validator, progress).await {
            debug!(error, "failed to scan for objects that need a vote; retrying");
            progress.update(Queue::request_scan);
        }
        sleep(SCAN_PAUSE).await;
    }
}

/// Queues all objects that need a vote, as fast as the queue drains.
async fn scan(validator: &Validator<'_>, progress: &Progress) -> Result<(), String> {
    let votes = validator.verdicts.votes().ok_or("the votes have not started")?;
    let mut next = Some(CandidateCursor::default());
    while let Some(cursor) = next {
        while !progress.lock().queue.has_room_for_scan() {
            progress.wake_scanner.notified().await;
        }
        let candidates;
        (candidates, next) = validator.router.candidates(&cursor, SCAN_PAGE).await;
        let hashes: Vec<BlobHash> = candidates.iter().map(|candidate| candidate.hash).collect();
        let tallies = votes.tallies(&hashes).await.map_err(|error| error.message)?;
        progress.update(|queue, now| {
            for (candidate, tally) in candidates.iter().zip(tallies) {
                if tally.needs_vote(votes.node(), candidate.author) {
                    queue.offer(candidate.hash, now);
                }
            }
        });
    }
    Ok(())
}

async fn dispatch(validator: &Validator<'_>, progress: &Progress) {
    let mut attempts = FuturesUnordered::new();
    let mut warnings = Throttle::new(WARN_INTERVAL);
    let mut has_warned = false;
    loop {
        let due = {
            let queue = &mut progress.lock().queue;
            let now = Instant::now();
            while let Some(hash) = queue.start(now) {
                attempts.push(async move { (hash, validator.attempt(hash).await) });
            }
            queue.next_due()
        };
        let (hash, outcome) = tokio::select! {
            Some(finished) = attempts.next() => finished,
            () = progress.wake_dispatcher.notified() => continue,
            () = at(due) => continue,
        };
        match &outcome {
            Outcome::Recorded => progress.lock().recorded += 1,
            Outcome::Failed(error) | Outcome::Unreachable(error) => {
                progress.lock().failures += 1;
                if warnings.allow(Instant::now()) {
                    has_warned = true;
                    warn!(code = "validator_failed", error, "the validator gave no vote; retrying");
                } else {
                    debug!(error, "the validator gave no vote; retrying");
                }
            }
            Outcome::Skipped | Outcome::Deferred => {}
        }
        progress.update(|queue, now| queue.finish(hash, outcome, now));
        if has_warned && progress.lock().queue.error().is_none() {
            has_warned = false;
            info!(code = "validator_recovered", "no object is waiting for a failed validator request any more");
        }
    }
}

async fn at(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}
