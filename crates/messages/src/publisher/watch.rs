//! Serves a subscriber's *watch*, the long-lived QUIC stream on which it learns what there is to pull.
//!
//! It sends the list of this node's signed logs under the subscriber's filter, with each log's head, whenever that
//! changes. It also sends the forwarding grants of those logs, in `Charter` frames.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use rhio_core::id::PublicKey;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Frame, LogState, MAX_LOGS};
use rhio_net::links::Incoming;
use rhio_net::stream::StreamError;
use rhio_replication::coalescing::may_delay_list;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, RESPONSE_TIMEOUT, within};
use rhio_replication::selection::Selection;
use rhio_replication::session_error::SessionError;
use rhio_replication::status::State;
use tokio::sync::watch;
use tracing::warn;

use super::redirect::RedirectCheck;
use crate::context::Context;
use crate::offers::{self, Offers};
use crate::publication::live_log::LogProgress;
use crate::publication::{Publication, open_log_state};

const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the heads are checked when nothing else changes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a watch repeats its list for a publication that is starting. After that, the subscriber reports it.
const STARTUP_GRACE: Duration = Duration::from_secs(15);
/// The QUIC stream priority. Control frames are sent before all data.
const PRIORITY: i32 = 2;

/// Serves a watch until the subscriber leaves, or is redirected to a replica because this node serves too many itself.
pub fn serve(
    cx: &Context,
    incoming: Incoming,
    filter: Filter,
    stream: Option<String>,
) -> BoxFuture<'_, Result<(), SessionError>> {
    Box::pin(async move { run(cx, incoming, filter, stream, RedirectCheck::periodic()).await })
}

/// Like [`serve`], for a redirected subscriber that monitors whether its replica keeps up.
pub fn serve_without_redirect(
    cx: &Context,
    incoming: Incoming,
    filter: Filter,
    stream: Option<String>,
) -> BoxFuture<'_, Result<(), SessionError>> {
    Box::pin(async move { run(cx, incoming, filter, stream, RedirectCheck::NEVER).await })
}

async fn run(
    cx: &Context,
    mut incoming: Incoming,
    filter: Filter,
    stream: Option<String>,
    mut check: RedirectCheck,
) -> Result<(), SessionError> {
    let peer = incoming.peer;
    incoming.writer.set_priority(PRIORITY);
    let selection = Selection::messages(&filter, stream.as_deref());
    let mut published = cx.registry.watch_publications();
    let mut sent_logs: Option<Vec<LogState>> = None;
    let mut sent_at = tokio::time::Instant::now();
    let mut sent_grants: Vec<Bytes> = Vec::new();
    let opened = tokio::time::Instant::now();
    loop {
        published.borrow_and_update();
        let Offers { admitted, refused, unrelated, undecided } =
            offers::published(cx, &filter, stream.as_deref(), &peer).await;
        if admitted.len() > MAX_LOGS && admitted.iter().any(|publication| publication.status.has_pattern()) {
            let reason =
                format!("the subject matches more than {MAX_LOGS} streams; narrow it, or use 'subscribe.streams'");
            let refusal = Frame::Refused { code: CloseCode::Unavailable, reason };
            return within(RESPONSE_TIMEOUT, incoming.writer.send(&refusal)).await;
        }
        // Subscribed before the logs are read, so that no change is missed.
        let mut watches: Vec<_> = admitted.iter().chain(&refused).chain(&unrelated).map(|of| of.logs()).collect();
        let is_refused = admitted.is_empty() && undecided.is_none() && !refused.is_empty();
        if !is_refused && check.redirect(cx, &mut incoming, &admitted, &filter).await? {
            return Ok(());
        }
        let mut grants: Vec<_> = admitted.iter().filter_map(|publication| publication.grant()).collect();
        // Replicas must also learn that a publication has ended or has other subscribers now.
        let mut ended = cx.replication.grants.revocations(&selection, &peer);
        ended.retain(|grant| !grants.contains(grant));
        grants.append(&mut ended);
        // While NATS is unreachable, the stored grant still admits a removed subscriber, so `revocations` misses it.
        // Before it is refused, such a peer gets the publication's grant in memory, which is amended to exclude it.
        let was_subscriber = |grant: &Arc<SignedGrant>| {
            let stored = cx.replication.grants.get(cx.me, grant.statement().offer.name());
            stored.is_some_and(|stored| stored.statement().admission.admits(&peer))
        };
        grants.extend(refused.iter().filter_map(|publication| publication.grant()).filter(was_subscriber));
        for grant in grants.iter().filter(|grant| !sent_grants.contains(grant.raw())) {
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Charter(grant.raw().clone())))
                .await?;
        }
        if is_refused {
            refuse(cx, &mut incoming, &refused, peer).await?;
            return Ok(());
        }
        sent_grants = grants.iter().map(|grant| grant.raw().clone()).collect();
        let progress = admitted.iter().filter_map(|of| Some(of.logs().borrow().live.as_ref()?.progress())).collect();
        let logs = states(&admitted);
        // `pending` counts the messages that are not signed yet. On a slow link, a list may be delayed if the logs have
        // only grown a little, which the subscriber learns from the batches anyway.
        let is_idle = undecided.is_none()
            && sent_logs.as_ref() == Some(&logs)
            && logs.iter().all(|log| log.closed || log.pending == Some(0));
        let may_delay = |sent_logs: &Vec<_>| {
            incoming.writer.is_compression_worthwhile() && may_delay_list(sent_logs, &logs, sent_at.elapsed())
        };
        // Each list restarts the timeout after which a subscriber without an open log warns that nothing is published.
        let needs_keepalive = opened.elapsed() < STARTUP_GRACE
            && logs.iter().all(|log| log.closed)
            && (undecided.is_some() || admitted.iter().any(|of| of.status.report().state == State::Starting));
        if needs_keepalive || sent_logs.as_ref().is_none_or(|sent_logs| *sent_logs != logs && !may_delay(sent_logs)) {
            sent_at = tokio::time::Instant::now();
            within::<_, SessionError>(FRAME_TIMEOUT, incoming.writer.send(&Frame::Logs(logs.clone()))).await?;
            sent_logs = Some(logs);
        }
        let mut changes: FuturesUnordered<_> = watches.iter_mut().map(|watch| watch.changed()).collect();
        tokio::select! {
            frame = incoming.reader.next() => {
                return match frame? {
                    None => Ok(()),
                    Some(_) => Err(StreamError::Unexpected.into()),
                };
            }
            _ = published.changed() => {}
            Some(_) = changes.next() => {}
            () = refresh(cx, progress, is_idle) => {}
        }
        drop(changes);
        tokio::time::sleep(MIN_UPDATE_INTERVAL).await;
    }
}

/// Waits until the logs are to be compared again. On a node with many streams, idle ones wait longer unless one grows.
async fn refresh(cx: &Context, mut logs: Vec<watch::Receiver<LogProgress>>, is_idle: bool) {
    let backoff = cx.client.idle_interval().saturating_sub(REFRESH_INTERVAL);
    if is_idle && !backoff.is_zero() {
        let mut growth: FuturesUnordered<_> = logs.iter_mut().map(watch::Receiver::changed).collect();
        let _ = tokio::time::timeout(backoff, growth.next()).await;
    }
    tokio::time::sleep(REFRESH_INTERVAL).await;
}

async fn refuse(
    cx: &Context,
    incoming: &mut Incoming,
    matching: &[Arc<Publication>],
    peer: PublicKey,
) -> Result<(), SessionError> {
    let names: Vec<_> = matching.iter().map(|p| p.filter.to_string()).collect();
    if cx.replication.log_throttle.should_log(peer, &names.join(", ")) {
        warn!(
            code = "subject_subscription_denied",
            peer = %peer,
            subjects = names.join(", "),
            "denied a peer's subscription: it is not allowed to read these subjects; to allow it, add its public key \
             to 'nodes' or to the publication's 'allow' (for a collection, to its 'members')"
        );
    }
    let is_collection = matching.iter().any(|publication| publication.status.is_collection());
    let list = if is_collection { "the collection's 'members'" } else { "'nodes' or 'allow'" };
    let reason =
        format!("{peer} is not allowed to read '{}'; the author must add this key to {list}", names.join(", "));
    within(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::Refused { code: CloseCode::Refused, reason })).await
}

fn states(publications: &[Arc<Publication>]) -> Vec<LogState> {
    let mut states: Vec<LogState> = Vec::new();
    for publication in publications {
        let logs = publication.logs().borrow().clone();
        // Without a live log the source may be a queue, so subscribers must not skip anything.
        let consumed = logs.live.as_ref().is_none_or(|live| live.source.is_queue());
        states.extend(logs.closed.into_iter().map(|closed| LogState { consumed, ..closed }));
        states.extend(logs.live.map(|live| {
            let progress = *live.progress().borrow();
            LogState { pending: progress.unsigned(), consumed, ..open_log_state(&live.descriptor, progress.tail) }
        }));
    }
    // A frame holds only so many. The open ones matter most, and then the newest.
    states.sort_by_key(|state| (!state.closed, state.descriptor.epoch));
    states.drain(..states.len().saturating_sub(MAX_LOGS));
    states.sort_by_key(|state| state.descriptor.epoch);
    states
}
