//! The background task of site failover. For every subscription with `consumers`, it runs a *round* every two seconds:
//! it fetches a snapshot of the source site's consumers, and moves their paused local copies to the same positions.
//! On a node with many streams, rounds that find no change back off.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::poll_timer::{IdleBackoff, aligned};
use rhio_replication::runtime::quotas::Quotas;
use rhio_replication::runtime::supervisor::BoxedTask;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::destination::{Destination, check_server};
use super::round::{self, Options, SCAN_BUDGET};
use super::snapshot::{self, FETCH_TIMEOUT};
use crate::consumer_state::{Follower, MAX_AGE_SECONDS, RoundCache};
use crate::{Context, Subscription};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a round waits for the messages that its snapshot counts, to compare the backlogs.
const REPLICATION_WAIT: Duration = Duration::from_secs(1);
const MAX_ROUNDS: usize = 8;
/// The longest interval between idle rounds. A position must not become too old in between.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(MAX_AGE_SECONDS * 2 / 3);
/// Concurrent fetches, in total and per author. An author serves eight requests of a peer, and commands need some.
const MAX_FETCHES: (usize, usize) = (1024, 6);

struct Permits {
    fetches: Quotas,
    rounds: Semaphore,
}

/// Never returns.
pub fn run(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let permits =
            Permits { fetches: Quotas::new(MAX_FETCHES.0, MAX_FETCHES.1), rounds: Semaphore::new(MAX_ROUNDS) };
        let mut ids: HashSet<String> = HashSet::new();
        let mut running: FuturesUnordered<BoxFuture<'_, String>> = FuturesUnordered::new();
        loop {
            for subscription in cx.registry.subscriptions() {
                let id = subscription.status.id();
                if !ids.contains(id) && !subscription.consumers().is_empty() {
                    ids.insert(id.to_owned());
                    running.push(Box::pin(follow(&cx, subscription, &permits)));
                }
            }
            tokio::select! {
                Some(id) = running.next() => {
                    cx.consumers.forget(&id);
                    ids.remove(&id);
                }
                () = sleep(DISCOVERY_INTERVAL) => {}
            }
        }
    })
}

/// Returns the subscription's id once it has stopped or selects no consumers.
async fn follow(cx: &Context, subscription: Arc<Subscription>, permits: &Permits) -> String {
    let follower = cx.consumers.follower(subscription.status.id());
    // Keeps the stream's record of which subscription manages which consumer in memory between rounds.
    let _record = cx.consumers.record(&subscription.stream);
    let mut backoff = IdleBackoff::new(&cx.client);
    let mut due = Instant::now();
    let mut last_activity = None;
    loop {
        let started = Instant::now();
        let next = aligned(&cx.client, started + ROUND_INTERVAL);
        // Replicated messages, commands and reloads end the backoff.
        let roles: Vec<_> = follower.view.lock().rows.iter().map(|row| row.consumer.role).collect();
        let activity = Some((subscription.status.report().last_progress, roles, subscription.consumers()));
        if activity != last_activity {
            last_activity = activity;
            backoff.touch();
            due = started;
        }
        if started >= due && !subscription.control.is_paused() {
            let round = Box::pin(poll(cx, &subscription, &follower, permits));
            if subscription.stop.run_until_cancelled(round).await != Some(true) {
                backoff.touch();
            }
            let renewal = follower.cache.try_lock().map_or(Some(started), |it| it.renewals.values().min().copied());
            due = started + backoff.current().min(MAX_ROUND_INTERVAL);
            due = renewal.map_or(due, |renewal| renewal.min(due));
        }
        sleep_until(next).await;
        if subscription.stop.is_cancelled() || subscription.consumers().is_empty() {
            return subscription.status.id().to_owned();
        }
    }
}

/// Runs one round. The status shows its error as the `failure`, and a missing feature or setting as the `problem`.
/// Returns whether it was idle: the source is unchanged, and nothing is left to do.
async fn poll(cx: &Context, subscription: &Subscription, follower: &Follower, permits: &Permits) -> bool {
    if let Err(problem) = check_server(cx) {
        follower.view.lock().problem = Some(problem);
        return false;
    }
    // A command holds the cache for long, and must not wait behind other subscriptions' fetches either.
    drop(follower.cache.lock().await);
    let permit = permits.fetches.acquire(subscription.author).await;
    let mut cache = follower.cache.lock().await;
    let fetch_error = snapshot::refresh(cx, subscription, &mut cache, FETCH_TIMEOUT).await.err();
    drop(permit);
    let is_unchanged = cache.is_stored;
    let source_replied = fetch_error.is_none();
    let is_replicated = source_replied && snapshot::track_replication(subscription, &mut cache, REPLICATION_WAIT).await;
    let options = Options { source_replied, is_replicated, budget: SCAN_BUDGET, ..Options::default() };
    let applied = Box::pin(apply(cx, subscription, &mut cache, options, permits)).await;

    let error = applied.err().map(|error| error.to_string()).or_else(|| fetch_error.as_ref().map(ToString::to_string));
    let mut view = follower.view.lock();
    let since = view.failure.as_ref().map_or_else(now_millis, |(since, _)| *since);
    view.failure = error.map(|error| (since, error));
    view.problem = cache.snapshot.as_ref().and_then(snapshot::problem);
    let is_settled = view.rows.iter().all(|row| row.consumer.reason.is_none() && row.shortfall.unwrap_or(0) == 0);
    is_unchanged && is_replicated && is_settled && view.failure.is_none()
}

async fn apply(
    cx: &Context,
    subscription: &Subscription,
    cache: &mut RoundCache,
    options: Options<'_>,
    permits: &Permits,
) -> Result<()> {
    // If the source has not responded since the start, the round uses the last stored snapshot. A new one is stored.
    snapshot::load(cx, subscription, cache).await?;
    snapshot::store(cx, subscription, cache).await?;
    let record = cx.consumers.record(&subscription.stream);
    let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
    let _permit = permits.rounds.acquire().await?;
    Box::pin(round::run(&mut destination, cache, options)).await?;
    Ok(())
}
