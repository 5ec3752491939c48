//! Prunes this node's logs in the state stream. An operation is dropped once its messages have left the source stream.
//! It runs periodically, and at the start if the state stream is full.

use futures_util::future::BoxFuture;
use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::tail::Tail;
use rhio_core::subject::Filter;
use rhio_nats::source::SourceStream;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{LogSubject, StateError, StateStore};

use super::error::PublishError;
use super::identity::KnownLog;
use super::recovery::own_end;
use crate::publication::lineage::Lineage;
use crate::records::Alias;
use crate::{Context, Publication, records};

/// Records that the log of a deleted whole stream may be pruned. If its messages return, they are signed again.
pub fn retire<'a>(state: &'a StateStore, log: &'a LogDescriptor) -> BoxFuture<'a, Result<(), StateError>> {
    Box::pin(async move { state.put_record(&StateSubject::Retired(log.id()), &true).await })
}

pub async fn is_retired(state: &StateStore, log: &LogDescriptor) -> Result<bool, StateError> {
    Ok(state.record::<bool>(&StateSubject::Retired(log.id())).await?.1.is_some())
}

/// Whether a restore or a failback has brought back the messages of one of the publication's retired logs.
pub(super) async fn has_retired_messages(
    cx: &Context,
    publication: &Publication,
    lineage: &Lineage,
    logs: &[KnownLog],
) -> Result<bool, StateError> {
    for KnownLog { descriptor: log, .. } in logs {
        let is_whole = publication.filter == Filter::all() && log.filter() == Some(&publication.filter);
        if is_whole && lineage.has_messages_of(log) && is_retired(&cx.state, log).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Purges the reserve, which is padding in the state stream, and prunes the publication's logs before anything is
/// written. A full state stream rejects writes, so the session that prunes periodically could never start.
pub(super) async fn free_storage(
    cx: &Context,
    publication: &Publication,
    source: &SourceStream,
) -> Result<(), PublishError> {
    cx.state.release_reserve().await;
    // Logs name their source by its first `Created` time. If a restore has changed that, an alias has the first one.
    let (_, alias) = cx.state.record::<Alias>(&records::source_alias(&publication.stream, source.created())).await?;
    let id = alias.map_or(source.id(), |alias| alias.id);
    let first_retained = source.bounds().await?.first;
    for log in cx.state.descriptors(cx.me).await? {
        let is_ours = log.source().is_some_and(|about| {
            about.stream == publication.stream && about.filter == publication.filter && about.created == id
        });
        if is_ours && let Some((Tail { head: Some(head), .. }, _)) = own_end(cx, &log).await? {
            prune_log(&cx.state, &cx.state.own_subject(log.id()), first_retained, head.seq).await?;
        }
    }
    Ok(())
}

/// Drops the operations whose messages have left the stream. The last one stays, as it marks the end of the log.
pub(super) async fn prune_log(
    state: &StateStore,
    subject: &LogSubject,
    first_retained: SourceSeq,
    head: OpSeq,
) -> Result<(), PublishError> {
    // The state stream sequence, number and last source sequence of the first stored operation from `seq` on.
    let read = async |seq: OpSeq| -> Result<Option<(u64, OpSeq, SourceSeq)>, PublishError> {
        let Some(stored) = state.find(subject, seq).await? else { return Ok(None) };
        let operation = stored.operations(state)?.into_iter().next();
        Ok(operation.map(|op| (stored.seq, op.seq(), op.through().seq)))
    };
    let Some((oldest, first, last)) = read(OpSeq(0)).await? else { return Ok(()) };
    if last >= first_retained {
        return Ok(());
    }
    // A binary search for the first operation to keep. Everything at or before `low` is prunable, and `high` is kept.
    let mut low = first.0;
    let mut high = head.0;
    let mut keep = None;
    while low + 1 < high {
        let middle = low + (high - low) / 2;
        match read(OpSeq(middle)).await? {
            Some((_, _, last)) if last < first_retained => low = middle,
            Some((seq, _, _)) => (high, keep) = (middle, Some(seq)),
            None => break,
        }
    }
    if keep.is_none() {
        keep = read(OpSeq(high)).await?.map(|(seq, ..)| seq);
    }
    if let Some(keep) = keep.filter(|keep| *keep > oldest) {
        state.prune(subject, keep).await?;
        failpoint::hit("log-pruned");
    }
    Ok(())
}
