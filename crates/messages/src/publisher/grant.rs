//! The task that keeps a stream publication's forwarding grant up to date.
//!
//! The grant tells replicas who may read the publication, until when it may be forwarded, which logs it has, and which
//! of their messages the source still retains.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::peers::grant::{LogTerms, Offer, RetainedRange};
use rhio_core::wire::LogState;
use rhio_messages_proto::publisher::signer::{TailRecord, tail_record};
use rhio_replication::forwarding::grant_issuer::{GrantIssuer, Terms};
use rhio_replication::runtime::poll_timer::max_maintenance_delay;
use rhio_replication::runtime::supervisor::BoxedTask;
use tokio::sync::broadcast;
use tracing::debug;

use super::error::PublishError;
use super::recovery::SourceStreamEnd;
use crate::context::Context;
use crate::publication::live_log::LiveLog;
use crate::publication::{Logs, Publication};

/// Caches the last record of each closed log that the source has not lost. That never changes.
type RetainedEnds = BTreeMap<LogId, SourceSeq>;

pub fn run(cx: Arc<Context>, publication: Arc<Publication>) -> BoxedTask {
    Box::pin(async move {
        tokio::select! {
            () = publication.stop.cancelled() => {}
            () = maintain(&cx, &publication) => {}
        }
    })
}

async fn maintain(cx: &Context, publication: &Publication) {
    cx.replication.grants.loaded().await;
    let stream = publication.stream.clone();
    let filter = publication.filter.clone();
    let mut issuer = GrantIssuer::new(&cx.replication, Offer::Messages { stream, filter });
    let mut changes = publication.logs();
    let mut refreshes = cx.replication.grants.refresh_requests();
    let mut retained_ends = RetainedEnds::new();
    loop {
        let logs = changes.borrow_and_update().clone();
        let terms = match &logs.live {
            Some(live) => {
                let span = publication.status.span();
                let terms = terms(cx, publication, &logs, live, &mut retained_ends).await;
                if let Err(error) = &terms {
                    debug!(parent: span, %error, "failed to read the source stream's state for the forwarding grant");
                }
                terms.ok()
            }
            None => None,
        };
        let is_read = terms.is_some();
        let grant = match terms {
            Some(terms) => issuer.issue(&cx.replication, terms),
            // A removed subscriber must lose access at replicas too, even while NATS is unreachable.
            None => issuer.amend(&cx.replication, publication.grant(), &publication.access_list.allowed()),
        };
        if let Some(grant) = grant {
            publication.set_grant(grant);
        }
        // The next update may wait for `max_delay`, unless the stream's first sequence, as last polled, changes.
        let first = || logs.live.as_ref().and_then(|live| live.source.polled_first());
        let max_delay = if is_read { max_maintenance_delay(&cx.client) } else { Duration::ZERO };
        tokio::select! {
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = issuer.wait_for_change(max_delay, first) => {}
            () = refresh_requested(&mut refreshes, publication) => issuer.expedite().await,
        }
    }
}

/// Waits until a replica requests a fresh grant of this publication, or such a request may have been dropped.
async fn refresh_requested(requests: &mut broadcast::Receiver<LogId>, publication: &Publication) {
    while requests.recv().await.is_ok_and(|log| !publication.has(log)) {}
}

async fn terms(
    cx: &Context,
    publication: &Publication,
    logs: &Logs,
    live: &LiveLog,
    retained_ends: &mut RetainedEnds,
) -> Result<Terms, PublishError> {
    let first = live.source.bounds().await?.first;
    let created = |descriptor: &LogDescriptor| descriptor.source().map_or(0, |source| source.created);
    let mut all = Vec::with_capacity(logs.closed.len() + 1);
    for closed in &logs.closed {
        let is_of_this_stream = created(&closed.descriptor) == live.source.id();
        // A failback has copied the `returned` messages back from a subscriber. `last` is the newest one's sequence in
        // the present stream, which shows whether any is left. `from` is the lowest of their original sequences.
        let returned = logs.lineage.returned_in(&closed.descriptor).filter(|returned| returned.last >= first.0);
        // Of a deleted stream, only those are left. The present stream has some of its own if it was rolled back and
        // refilled. Its originals then start at `first`, and `retained_end` would cut off the returned ones after them.
        // As `to`, `u64::MAX` means that there is no upper limit; as `from`, that nothing is retained.
        let (from, to) = if let Some(returned) = returned {
            let from = SourceSeq(returned.from);
            (if is_of_this_stream { from.min(first) } else { from }, SourceSeq(u64::MAX))
        } else if is_of_this_stream {
            (first, retained_end(closed, live, retained_ends).await?)
        } else {
            (SourceSeq(u64::MAX), SourceSeq(u64::MAX))
        };
        all.push(log_terms(cx, &closed.descriptor, Some(closed.head), from, to).await?);
    }
    all.push(log_terms(cx, &live.descriptor, None, first, SourceSeq(u64::MAX)).await?);
    Ok(Terms { readers: publication.access_list.allowed(), logs: all })
}

/// The last record of a closed log that the source has not lost in a rollback. `Forgotten` reports such a loss.
async fn retained_end(
    closed: &LogState,
    live: &LiveLog,
    retained_ends: &mut RetainedEnds,
) -> Result<SourceSeq, PublishError> {
    let log = closed.descriptor.id();
    if let Some(known) = retained_ends.get(&log) {
        return Ok(*known);
    }
    let tail = Tail { head: closed.head, through: closed.through, total: closed.total };
    let to = match tail_record(&SourceStreamEnd(&live.source), tail).await? {
        TailRecord::Forgotten(through) if through != Position::default() => through.seq,
        // None were lost, or the source cannot show it, so set no limit.
        _ => SourceSeq(u64::MAX),
    };
    retained_ends.insert(log, to);
    Ok(to)
}

/// The terms of a log whose records from `from` through `to` the source retains. `closed` has the head of a closed log.
async fn log_terms(
    cx: &Context,
    descriptor: &LogDescriptor,
    closed: Option<Option<Head>>,
    from: SourceSeq,
    to: SourceSeq,
) -> Result<LogTerms, PublishError> {
    let created = descriptor.source().map_or(0, |source| source.created);
    // The oldest operation of the log that rhio's state stream still stores, searched from that stream's sequence 1.
    let oldest = cx.state.first(&cx.state.own_subject(descriptor.id()), 1).await?;
    let oldest = oldest.map(|stored| stored.operations(&cx.state)).transpose()?;
    let first = oldest.and_then(|operations| operations.first().map(Operation::seq)).unwrap_or_default();
    Ok(LogTerms { epoch: descriptor.epoch, created, closed, trimmed: RetainedRange { first, from, to } })
}
