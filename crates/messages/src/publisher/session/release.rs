//! Hands a work queue over to its local workers when its publication has `consumers`, which asks for site failover of
//! those workers. rhio then must not consume the queue's jobs itself.
//!
//! A subscriber may have stored any job that a signed log lists. So rhio keeps its consumer until those jobs have left the
//! queue, and signs no further one.

use std::sync::Arc;

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::record::Position;
use rhio_nats::read::Content;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::StateStore;
use rhio_replication::status::diagnostic::Diagnostic;
use tracing::debug;

use crate::publisher::error::PublishError;
use crate::publisher::identity::KnownLog;
use crate::{Context, Publication};

/// Why rhio must not take a work queue's jobs.
///
/// An interest stream is published anyway. It keeps each message for every consumer, and would keep none for an absent rhio.
pub(super) fn workers_conflict(publication: &Publication, source: &SourceStream) -> Option<Diagnostic> {
    source.is_work_queue().then(|| publication.consumers_conflict(source)).flatten()
}

/// A handover that waits for the signed jobs to leave the queue.
pub(super) struct Handover {
    /// The logs that can list the publication's jobs.
    logs: Vec<LogId>,
    /// The last sequence that they have reached.
    pub signed: SourceSeq,
}

impl Handover {
    /// `None` without a conflict. Once no signed job is left, deletes rhio's consumer and fails with the conflict.
    pub async fn begin(
        cx: &Context,
        publication: &Publication,
        source: &SourceStream,
        logs: &[KnownLog],
    ) -> Result<Option<Arc<Self>>, PublishError> {
        let Some(conflict) = workers_conflict(publication, source) else { return Ok(None) };
        let mut release = Self { logs: Vec::new(), signed: SourceSeq(0) };
        for log in logs.iter().filter(|log| log.stream_id() == source.id()) {
            if log.descriptor.filter().is_some_and(|filter| filter.overlaps(&publication.filter)) {
                release.logs.push(log.descriptor.id());
                release.signed = release.signed.max(log.through.seq);
            }
        }
        if release.is_waiting(&cx.state, publication, source).await? {
            return Ok(Some(Arc::new(release)));
        }
        if let Err(error) = source.release_work_queue(cx.me).await {
            debug!(%error, "failed to delete the work queue's consumer; the next attempt retries");
        }
        Err(PublishError::ConsumersOnQueue(conflict.to_string()))
    }

    /// Whether the queue still holds a signed job. A rejected message stays there too, but no log lists it.
    pub async fn is_waiting(
        &self,
        state: &StateStore,
        publication: &Publication,
        source: &SourceStream,
    ) -> Result<bool, PublishError> {
        // A job's position is enough to look it up.
        let mut queued = source.read_range(&publication.filter, 1..=self.signed.0, Content::HeadersOnly);
        while let Some(message) = queued.next().await.map_err(SourceError::from)? {
            for log in &self.logs {
                if lists(state, *log, message.position()).await? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

async fn lists(state: &StateStore, log: LogId, job: Position) -> Result<bool, PublishError> {
    let subject = state.own_subject(log);
    let Some(commit) = state.find_by(&subject, |last| last.through().seq >= job.seq).await? else { return Ok(false) };
    let operations = commit.operations(state)?;
    Ok(operations.iter().any(|operation| operation.records().iter().any(|record| record.position == job)))
}
