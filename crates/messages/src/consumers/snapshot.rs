//! Fetches snapshots of the source site's streams and consumers, from which a standby site updates its paused copies.
//!
//! The last snapshot is stored in rhio's state stream, so that a forced promotion can use it when the source is gone.

use std::time::Duration;

use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::de::IgnoredAny;
use tokio::time::Instant;

use super::batch::timed_out;
use crate::consumer_state::{MAX_AGE_SECONDS, RoundCache, Snapshot, age};
use crate::{Context, Subscription, describe};

/// A cluster takes 4 s to list consumers while one of them is unavailable.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(7);
/// The bytes of `max_payload` that are reserved for the stored record's headers.
const HEADER_RESERVE: usize = 1024;

/// Caches a new snapshot from the author, with its consumers. One that has changed has to be stored again.
pub async fn refresh(
    cx: &Context,
    subscription: &Subscription,
    cache: &mut RoundCache,
    timeout: Duration,
) -> Result<(), Diagnostic> {
    let time = now_millis();
    let fetched = tokio::time::timeout(timeout, describe::fetch(cx, subscription, describe::Consumers::Included)).await;
    let description = fetched.map_err(|_| timed_out(timeout))??;
    cache.is_stored &= cache.snapshot.as_ref().is_some_and(|known| known.description == description);
    cache.snapshot = Some(Snapshot { description, time });
    Ok(())
}

/// Waits for the messages that the cached snapshot describes, and returns whether all are here. Under a steady lag they
/// never are, so one earlier snapshot is kept as `cache.awaited` until it is replicated. `cache.replicated` is the time
/// of the last snapshot whose messages have all arrived.
pub async fn track_replication(subscription: &Subscription, cache: &mut RoundCache, wait: Duration) -> bool {
    let Some(snapshot) = &cache.snapshot else { return false };
    if describe::wait_until_applied(subscription, &snapshot.description, Instant::now() + wait).await {
        cache.replicated = Some(snapshot.time);
        cache.awaited = None;
        return true;
    }
    let is_applied = |it: &mut Snapshot| it.description.streams.iter().all(|it| describe::is_applied(subscription, it));
    if let Some(earlier) = cache.awaited.take_if(is_applied) {
        cache.replicated = Some(earlier.time);
    }
    // A snapshot with messages that the source has not signed yet can never be found replicated.
    let is_signed = snapshot.description.streams.iter().all(|stream| stream.unsigned == Some(0));
    if is_signed && cache.awaited.as_ref().is_none_or(|earlier| age(earlier.time) > MAX_AGE_SECONDS) {
        cache.awaited = Some(snapshot.clone());
    }
    false
}

/// Loads the stored snapshot if none is cached, even one that was stored under an earlier key of this node.
pub async fn load(cx: &Context, subscription: &Subscription, cache: &mut RoundCache) -> Result<(), StateError> {
    if cache.snapshot.is_none() {
        cache.snapshot = cx.state.inherited_record::<Option<Snapshot>>(&subject(subscription)).await?.flatten();
    }
    Ok(())
}

/// Stores the cached snapshot if it has changed. One that is too large only clears the record: the consumers keep their
/// positions without it.
pub async fn store(cx: &Context, subscription: &Subscription, cache: &mut RoundCache) -> Result<(), StateError> {
    let Some(snapshot) = cache.snapshot.as_ref().filter(|_| !cache.is_stored) else { return Ok(()) };
    let fits = serde_json::to_vec(snapshot).is_ok_and(|json| json.len() + HEADER_RESERVE <= cx.client.max_payload());
    let (handle, _) = cx.state.record::<IgnoredAny>(&subject(subscription)).await?;
    cx.state.write_record(handle, &fits.then_some(snapshot)).await?;
    cache.is_stored = true;
    Ok(())
}

/// Why the source's list of consumers is incomplete, if it is.
pub fn problem(snapshot: &Snapshot) -> Option<Diagnostic> {
    let streams = &snapshot.description.streams;
    if !streams.iter().any(|stream| stream.shares_consumers) {
        let message = "the author's publication does not set 'consumers'";
        return Some(Diagnostic::new(ErrorCode::ConsumersNotShared, message));
    }
    let message = "too many consumers match at the source; narrow the 'consumers' patterns";
    streams.iter().any(|stream| stream.is_truncated).then(|| Diagnostic::new(ErrorCode::ConsumerUnsupported, message))
}

fn subject(subscription: &Subscription) -> StateSubject {
    StateSubject::Snapshot(subscription.status.state_key())
}
