//! Recovers whole signed logs that rhio's state stream has lost, as after NATS was restored from a backup.
//!
//! It runs when a publication starts, if NATS may have lost writes, as when a single server restarts. Subscribers still
//! have the lost logs, and `reclaim` fetches their operations and stores them again. Without that, a later subscriber
//! would miss their messages unnoticed.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_messages_proto::publisher::signer::{KnownLog, TailRecord, tail_record};
use rhio_nats::read::Content;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_replication::recovery::{first_operation, query_logs};
use rhio_replication::selection::Selection;
use tracing::{debug, info, warn};

use super::error::PublishError;
use super::recovery::{SourceStreamEnd, own_end, reclaim, subscribers};
use crate::{Context, Publication};

/// The maximum number of logs that are recovered at once, because a subscriber could report any number.
const MAX_RECOVERED_LOGS: usize = 4;
/// The timeout for subscribers to report their logs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout when only subscribers' logs can identify a restored or earlier source stream, which prevents duplicates.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries the subscribers for logs of a publication that are missing here, and recovers them.
pub async fn find(cx: &Context, publication: &Publication, source: &SourceStream) -> Result<(), PublishError> {
    let known = cx.state.stream_logs(cx.me, &publication.stream).await?;
    let ours = |log: &&LogDescriptor| {
        let source = log.source().filter(|_| log.author == cx.me);
        source.is_some_and(|source| source.stream == publication.stream && source.filter == publication.filter)
    };
    let newest = known.iter().filter(ours).map(|log| log.epoch).max();
    let mut is_confirmed = false;
    for log in known.iter().filter(ours) {
        is_confirmed |= cx.state.log_storage(log.id()).await?.is_some_and(|(server, _)| server == cx.state_host_id());
    }
    if is_confirmed || newest.is_none() {
        // Either NATS has kept its storage since a log was written, or every log was lost and a new one starts.
        return Ok(());
    }
    let mut lost: Vec<LogDescriptor> = Vec::new();
    for LogState { descriptor: log, .. } in query_subscribers(cx, publication, QUERY_TIMEOUT).await {
        // Older logs were dropped on purpose.
        if ours(&&log) && Some(log.epoch) > newest && !lost.contains(&log) {
            lost.push(log);
        }
    }
    lost.sort_by_key(|log| log.epoch);
    lost.truncate(MAX_RECOVERED_LOGS);
    if lost.is_empty() {
        return Ok(());
    }
    let mut logs = Vec::new();
    for descriptor in known.iter().filter(ours) {
        let (tail, state_seq) = own_end(cx, descriptor).await?.unwrap_or_default();
        logs.push(KnownLog { descriptor: descriptor.clone(), tail, state_seq });
    }
    // The state stream has lost the end of its newest log too. Fetch that back, because the next log starts after it.
    if let Some(newest) = logs.last_mut() {
        reclaim(cx, publication, newest).await?;
    }
    for descriptor in lost {
        let previous = logs.iter().rfind(|log| log.tail.head.is_some() && log.descriptor.same_origin(&descriptor));
        let previous = previous.map(|log| log.tail).unwrap_or_default();
        logs.extend(restore(cx, publication, source, previous, descriptor).await?);
    }
    Ok(())
}

/// Recovers a log that follows the one that ends at `previous`. A log after a gap is skipped, because subscribers would
/// skip the gap too. The next log then covers both.
async fn restore(
    cx: &Context,
    publication: &Publication,
    source: &SourceStream,
    previous: Tail,
    descriptor: LogDescriptor,
) -> Result<Option<KnownLog>, PublishError> {
    let log = descriptor.id();
    let span = publication.status.span();
    if let Some(first) = first_position(cx, publication, log).await {
        if has_gap(source, &publication.filter, previous, first).await? {
            debug!(parent: span, log = %log.short(), "a lost log starts behind a gap; signing its messages again");
            return Ok(None);
        }
        cx.state.put_descriptor(&descriptor).await?;
        let mut found = KnownLog { descriptor, tail: Tail::default(), state_seq: 0 };
        reclaim(cx, publication, &mut found).await?;
        if found.tail.head.is_some() {
            warn!(
                parent: span,
                code = "log_recovered",
                log = %log.short(),
                "recovered a log from a subscriber after the state stream lost it; no action needed"
            );
            return Ok(Some(found));
        }
        cx.state.delete_log(&found.descriptor, &cx.state.own_subject(log), None).await?;
    }
    info!(
        parent: span,
        code = "log_recovery_skipped",
        log = %log.short(),
        "a subscriber reports a log that is missing from the state stream but did not return it; continuing \
         without it"
    );
    Ok(None)
}

/// The first message of one of this node's logs, from any subscriber that returns it.
async fn first_position(cx: &Context, publication: &Publication, log: LogId) -> Option<Position> {
    let connections = subscribers(cx, publication).filter_map(|peer| cx.replication.links.get(&peer));
    let mut responses: FuturesUnordered<_> =
        connections.map(|connection| first_operation(&cx.replication, connection, log)).collect();
    while let Some(response) = responses.next().await {
        if let Some(operation) = response {
            return Some(operation.first());
        }
    }
    None
}

/// Whether the source holds a message between the end of one log and the first message of the next.
async fn has_gap(source: &SourceStream, filter: &Filter, previous: Tail, next: Position) -> Result<bool, SourceError> {
    // `Forgotten` means that the source stream was truncated, and matches the log only up to `stored`.
    let covered = match tail_record(&SourceStreamEnd(source), previous).await? {
        TailRecord::Forgotten(stored) => stored,
        TailRecord::Stored | TailRecord::Expired => previous.through,
    };
    let between = covered.seq.next().0..=next.seq.0.saturating_sub(1);
    // A timestamp later than that of `next` is that of a reused sequence number.
    Ok(source
        .read_range(filter, between, Content::HeadersOnly)
        .next()
        .await?
        .is_some_and(|message| message.time <= next.time))
}

/// This node's logs under the publication's filter, from the subscribers that respond in time.
pub(super) async fn query_subscribers(cx: &Context, publication: &Publication, timeout: Duration) -> Vec<LogState> {
    let responses = join_all(subscribers(cx, publication).map(|peer| async move {
        let selection = Selection::messages(&publication.filter, Some(&publication.stream));
        let query = async { query_logs(&cx.replication.links.connect(&peer).await, cx.me, selection).await };
        tokio::time::timeout(timeout, query).await.ok().and_then(Result::ok).unwrap_or_default()
    }));
    responses.await.into_iter().flatten().collect()
}
