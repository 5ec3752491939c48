//! Starts the session that signs a publication's source stream, at startup and after each error.
//!
//! It identifies the stream, recovers what a restore or failback has changed, finds the end of the signed log, and
//! starts a NATS consumer (the [`Follower`]) after it. The messages that a failback has returned are signed in closed
//! logs, which precede the live one.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_core::id::SourceSeq;
use rhio_core::log::losses::Lost;
use rhio_core::subject::Filter;
use rhio_messages_proto::publisher::ingest::losses::LossHistory;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::publisher::ingest::{Ingest, SourceAtStart};
use rhio_messages_proto::publisher::signer::Signer;
use rhio_messages_proto::queue::AckLedger;
use rhio_nats::source::{Follower, QueueConsumer, SourceStream};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::diagnostic::Diagnostic;
use tokio::time::Instant;

use super::Session;
use super::release::Handover;
use super::standby_copy::LocalWrites;
use crate::context::Context;
use crate::publication::live_log::LiveLog;
use crate::publication::{Logs, Publication};
use crate::publisher::error::PublishError;
use crate::publisher::recovery::{Recovered, find_log};
use crate::publisher::stamps::CopiedHeaderDetector;
use crate::publisher::{failback, identity, lost_logs, pruning};

impl Session {
    /// Recovers the log and offers it to subscribers. `losses` is what earlier sessions have counted as lost.
    pub async fn open(
        cx: &Arc<Context>,
        publication: &Arc<Publication>,
        reason: RecoveryCause,
        losses: LossHistory,
    ) -> Result<(Self, Follower), PublishError> {
        let _starting = cx.budgets.starts.acquire(&publication.status).await;
        let server = cx.server_id();
        cx.state.ensure().await?;
        let stream = SourceStream::open(&cx.client, &publication.stream, &publication.filter).await?;
        publication.stream_subjects.set(&stream.info().subjects);
        if publication.status.is_state_full() {
            pruning::free_storage(cx, publication, &stream).await?;
        }
        Box::pin(lost_logs::find(cx, publication, &stream)).await?;
        let logs = identity::own_logs(cx, &publication.stream).await?;
        let stream = Box::pin(identity::resolve(cx, publication, stream, &logs)).await?;
        // `Some` while a work queue is handed over to local workers, and still holds messages that are signed.
        let release = Box::pin(Handover::begin(cx, publication, &stream, &logs)).await?;
        let lineage = Arc::new(Box::pin(failback::prepare(cx, publication, &stream, &logs)).await?);
        let is_retired = Box::pin(pruning::has_retired_messages(cx, publication, &lineage, &logs)).await?;
        let Recovered { descriptor, tail, after, state_seq, closed, .. } =
            find_log(cx, publication, &stream, reason, is_retired).await?;
        // `find_log` has started over, and dropped the returned messages' logs. The next attempt signs them again.
        if closed.is_empty() && tail.head.is_none() && !lineage.returned.is_empty() {
            return Err(RecoveryCause::FailbackDropped.into());
        }
        // Storage that can be freed later, so that a full account cannot keep the queue from draining.
        if stream.is_queue() {
            cx.state.fill_reserve().await;
        }
        let former = if stream.is_queue() { former_filters(cx, publication).await? } else { Vec::new() };
        let mut follower = stream.follow(cx.me, after.seq.next(), &former).await?;
        // If a log with a former filter has consumed the queue since this one last ran, the gaps it left are no losses.
        for log in logs.iter().filter(|log| log.stream_id() == stream.id() && log.through.time > after.time) {
            if log.descriptor.filter().is_some_and(|filter| former.contains(filter)) {
                follower.ignore_gaps_through(log.through.seq);
            }
        }
        let publications = cx.registry.publications_of(&publication.stream).len();
        let follower = follower.share(&cx.readers, &stream, publications);
        if cx.server_id() != server {
            return Err(RecoveryCause::ServerRestarted.into());
        }
        let checkpoint = match losses.checkpoint(descriptor.id()) {
            Some(checkpoint) => checkpoint,
            None => cx.state.loss_checkpoint(descriptor.id()).await?.unwrap_or_default(),
        };
        let source = SourceAtStart {
            created: stream.created(),
            first_ever: stream.configured_first_seq(),
            is_empty: stream.range().1 == SourceSeq(0),
            is_destination: cx.registry.subscriptions().iter().any(|other| other.stream == publication.stream),
            after: after.seq,
            counts_gaps: follower.counts_losses(),
            checkpoint,
            process_started: cx.started,
        };
        let signer = Signer::new(cx.key.clone(), descriptor.clone(), tail, after);
        // Tracks a queue's unacknowledged messages, from its first sequence. The 0 is now, on the session's clock.
        let ledger = AckLedger::new(follower.consumer().map_or(usize::MAX, QueueConsumer::limit), stream.range().0, 0);
        let mut ingest = Ingest::new(signer, ledger, &closed, source, losses);
        if after.seq == SourceSeq(0) {
            // Subscribers count messages that expired unsigned as a loss, unless the log's first entry reports them.
            let has_backlog = false;
            let unsigned = ingest.polled(&stream.bounds().await?, has_backlog, now_nanos());
            publication.status.count_possibly_lost(Lost { unsigned, ..Lost::default() });
        }
        let live = Arc::new(LiveLog::new(descriptor, stream, tail, cx.budgets.rings.join()));
        live.set_pending(follower.pending, false);
        live.set_read_through(after.seq);
        let now = Instant::now();
        let has_published = tail.total.items > 0 || closed.iter().any(|log| log.total.items > 0);
        let session = Self {
            cx: Arc::clone(cx),
            publication: Arc::clone(publication),
            server,
            live: Arc::clone(&live),
            ingest,
            copied_headers: CopiedHeaderDetector::default(),
            last_returned: SourceSeq(lineage.returned.iter().map(|returned| returned.last).max().unwrap_or_default()),
            memory: cx.budgets.unsigned.join(),
            state_seq,
            append: None,
            staged: None,
            rejected_append: None,
            opened_at: now,
            signed_at: now,
            pruned_at: now,
            is_stalled: false,
            release,
            local_writes: if has_published { LocalWrites::Published } else { LocalWrites::Unseen },
        };
        publication.set_logs(Logs { closed, live: Some(live), lineage });
        publication.status.set_active();
        if let Some(diagnostic) = Diagnostic::inactive_threshold(&session.live.source.info()) {
            publication.status.report_error(&diagnostic);
        }
        Ok((session, follower))
    }
}

/// Filters under which this node has published messages of the same stream, and no longer does.
async fn former_filters(cx: &Context, publication: &Publication) -> Result<Vec<Filter>, PublishError> {
    let published = cx.registry.publications();
    let is_published = |filter: &Filter| {
        *filter == publication.filter
            || published.iter().any(|other| {
                // A removed publication stays in the list for a moment.
                other.stream == publication.stream && other.filter == *filter && !other.stop.is_cancelled()
            })
    };
    let logs = cx.state.descriptors(cx.me).await?;
    let sources = logs.iter().filter_map(|log| log.source()).filter(|source| source.stream == publication.stream);
    let filters: BTreeSet<&str> = sources.map(|source| source.filter.as_str()).collect();
    let former = filters.into_iter().filter_map(|filter| Filter::parse(filter).ok());
    Ok(former.filter(|filter| !is_published(filter)).collect())
}
