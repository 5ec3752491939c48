//! The second step in replicating a signed log, after earlier writers are fenced: finds what the destination already has.
//!
//! That is the checkpoint, and the watermarks ([`Watermark`]) up to which something else has delivered the messages, so
//! that they are not written. From these it builds the applier, which verifies the provider's batches.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::peers::grant::{Admission, Offer, RetainedRange};
use rhio_core::sources::loss_bounds::LossBounds;
use rhio_core::subject::Filter;
use rhio_core::wire::{LogState, Watermark};
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::applier::FoundRecords;
use rhio_messages_proto::subscriber::applier::{Applier, Cursor};
use rhio_messages_proto::subscriber::dedup;
use rhio_messages_proto::subscriber::dedup::{DedupGuard, Recheck, StoredScope, Target, other_logs};
use rhio_messages_proto::subscriber::resume::ResumePoint;
use rhio_nats::sink::{Sink, TransformedRecords};
use rhio_replication::status::AbsenceRule;

use super::fence::Fenced;
use super::tracker::ReceiptTracker;
use super::{Assignment, Opening};
use crate::context::Context;
use crate::records;
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::checkpoint::{self, Recovery};
use crate::subscriber::recovery::dedup::DedupIo;
use crate::subscriber::recovery::peaks;
use crate::subscriber::recovery::retry::RetryState;
use crate::subscriber::writer::count_writers;

pub(super) enum Recovered {
    /// The log is closed, and applied up to this checkpoint.
    Complete(Cursor),
    Incomplete(Box<Resumption>),
}

pub(super) struct Resumption {
    pub checkpoint: Cursor,
    /// The state stream sequence of the checkpoint's commit; 0 for none.
    pub state_seq: u64,
    pub applier: Applier,
    pub tracker: ReceiptTracker,
    /// Decides which absent messages count as lost.
    pub absence: AbsenceRule,
    /// Stored messages that a subject transform hides from the applier.
    pub transformed: TransformedRecords,
    /// Checks batches while the destination may have their messages from another origin.
    pub guard: Option<DedupGuard>,
    /// The watermarks of the messages that the subscription never wants.
    pub unwanted: Vec<Watermark>,
    /// Which missing messages count as lost. `Some` only if the provider is a replica.
    pub loss_bounds: Option<LossBounds>,
}

/// `state` is the log as the provider lists it now, and `filter` has its subjects. `recheck` is how the previous
/// attempt asked this one to compare the log with the destination, for example by scanning the whole stream.
pub(super) async fn recover(
    opening: Opening<'_>,
    fenced: &Fenced,
    state: &LogState,
    filter: Filter,
    retry: &mut RetryState,
    recheck: Recheck,
) -> Result<Recovered, ApplyError> {
    let Opening { cx, subscription, assignment, descriptor, id, .. } = opening;
    let Fenced { sink, exclusive, scopes, is_interrupted } = fenced;
    let log = descriptor.id();
    let destination = assignment.destination;
    let has_intents = exclusive.as_ref().is_some_and(|exclusive| !exclusive.stored.is_empty());
    let Assignment { provider, logs, .. } = assignment;
    let io = DedupIo { cx, subscription, id, descriptor, sink, destination, provider, logs };
    let target = io.target(scopes, assignment.start);
    let predecessors = match retry.has_passed_predecessors {
        true => Vec::new(),
        false => Box::pin(other_logs::predecessors(&target)).await?,
    };
    for StoredScope { id, .. } in scopes.earlier.iter().rev() {
        subscription.history.inherit(&cx.state, records::history(subscription.author, id)).await?;
    }
    Box::pin(retry.forget_refuted_acks(descriptor, sink)).await?;
    let recovery = Recovery {
        cx,
        subscription,
        id,
        scopes,
        predecessors: &predecessors,
        inherited: None,
        lost_copies: Box::pin(dedup::lost_copies(&io)).await?,
        descriptor,
        sink,
        destination,
        retry,
        has_intents,
    };
    if let Some(end) = checkpoint::completed(&recovery, state).await? {
        return Ok(Recovered::Complete(end));
    }
    let (point, transformed, guard) =
        find_stored(opening, &recovery, &target, &filter, *is_interrupted, recheck).await?;
    let ResumePoint { cursor: checkpoint, state_seq, found, mut watermarks, .. } = point;
    // Recovery has now rewound to before any committed message of this log that a restore had replaced.
    retry.overwritten.take_if(|(of, _)| *of == log);
    retry.has_passed_predecessors = predecessors.iter().all(|other| precedes(other.through, checkpoint.through));

    // The previous session's writes that NATS acknowledged and that no checkpoint covers.
    let acknowledged = retry.acknowledged(descriptor, sink);
    let losses = acknowledged.map(|kept| kept.writes.losses.clone());
    // A subscription is new without a checkpoint or watermark, apart from the watermark of its own uncommitted writes.
    let is_new = checkpoint.head.is_none() && watermarks.len() == usize::from(acknowledged.is_some());
    // A message's absence is no loss if a newer one replaced it, or another reader of a queue (`consumed`) took it.
    let removes_by_design = replaces(sink, descriptor) || state.consumed && is_shared(cx, descriptor);
    let absence = AbsenceRule::new(is_new, state.head, removes_by_design);
    // Receipts count those writes only in a queue. Any other stream may have been purged since, and is audited instead.
    let inherited = acknowledged.filter(|_| sink.capabilities().is_queue).map(|kept| kept.stored.clone());
    let tracker =
        ReceiptTracker::new(sink.created(), &checkpoint, &watermarks, assignment.start, inherited.unwrap_or_default());
    // It never wants what its `start` setting skips, or what an overlapping subscription writes in its place.
    let skipped = assignment.start.map(|through| Watermark { filter: subscription.filter.clone(), through });
    let unwanted: Vec<Watermark> = skipped.into_iter().chain(subscription.scope.watermarks()).collect();
    watermarks.splice(..0, unwanted.iter().cloned());
    let guard = guard.map(|guard| guard.with_watermarks(&watermarks));

    cx.state.put_descriptor(descriptor).await?;
    failpoint::hit("descriptor-stored");
    // A stream that only rhio writes has a write-ahead log (intents), which can now forget what the checkpoint covers.
    if let Some(exclusive) = exclusive {
        exclusive.committed(checkpoint.through.seq);
    }
    // `found` holds the stored messages that no checkpoint covers. If they are out of order, the applier deletes them
    // and writes them again, unless permissions or a duplicate check could refuse that write.
    let may_reorder = sink.capabilities().deletes && !retry.is_denied() && !subscription.writes.is_idempotent();
    let found = if may_reorder { found } else { found.without_deletes() };
    let mut applier =
        Applier::new((subscription.author, log, filter), subscription.filter.clone(), watermarks, checkpoint, found)
            .with_history(absence.history_through)
            .with_pending_losses(losses.unwrap_or_default());
    let loss_bounds = loss_bounds(opening);
    if let Some(bounds) = loss_bounds {
        applier = applier.with_replica_provider(bounds);
    }
    let resumption =
        Resumption { checkpoint, state_seq, applier, tracker, absence, transformed, guard, unwanted, loss_bounds };
    Ok(Recovered::Incomplete(Box::new(resumption)))
}

/// Loads the checkpoint, and gathers the watermarks of everything else that has written the same messages.
async fn find_stored(
    opening: Opening<'_>,
    recovery: &Recovery<'_>,
    target: &Target<'_, DedupIo<'_>>,
    filter: &Filter,
    is_interrupted: bool,
    recheck: Recheck,
) -> Result<(ResumePoint, TransformedRecords, Option<DedupGuard>), ApplyError> {
    let Recovery { cx, subscription, descriptor, sink, retry, .. } = *recovery;
    let Assignment { earlier_logs_end, .. } = opening.assignment;
    // Related logs and previous filters.
    let mut point = checkpoint::load(recovery, is_interrupted).await?;
    let transformed = match count_writers(cx, subscription) {
        1 => {
            Box::pin(sink.find_transformed(
                &descriptor.incarnation(),
                point.cursor.local,
                point.found.len(),
                FoundRecords::MAX,
            ))
            .await?
        }
        // With several subscriptions on this stream, each would read what all the others have written.
        _ => TransformedRecords::default(),
    };
    checkpoint::prune_if_full(recovery, point.state_seq, point.cursor.total.items).await?;
    // The previous session's uncommitted writes.
    let acknowledged = retry.acknowledged(descriptor, sink);
    point
        .watermarks
        .extend(acknowledged.map(|kept| Watermark { filter: filter.clone(), through: kept.writes.through }));
    // Related logs, before the source's clock went back.
    point.watermarks.extend(peaks::watermarks(recovery).await?);
    // No session notices a power cut between two logs. The messages that it took from the earlier one must come first.
    if point.cursor.through.time < *earlier_logs_end
        && point.watermarks.iter().all(|watermark| watermark.through.time < *earlier_logs_end)
    {
        return Err(ApplyError::DestinationChanged);
    }
    // Other origins: a backup or mirror, the author's earlier key, or a failback.
    let comparing = Box::pin(dedup::compare(target, recovery.predecessors, &mut point, recheck, recovery.lost_copies));
    let guard = opening.halt.run_until_cancelled(comparing).await.ok_or(ApplyError::Halted)??;
    Ok((point, transformed, guard))
}

/// Whether newer messages replace older ones at the source. The author does not report that. It is inferred from
/// the destination's settings, or from the name that NATS gives the stream of a KV bucket or an object store.
fn replaces(sink: &Sink, descriptor: &LogDescriptor) -> bool {
    let is_store = |stream: &str| stream.starts_with("KV_") || stream.starts_with("OBJ_");
    sink.info().replaces || descriptor.source().is_some_and(|source| is_store(&source.stream))
}

/// Whether the author's grant lets more than one node read a log. It admits anyone, or has one mark for each node.
fn is_shared(cx: &Context, descriptor: &LogDescriptor) -> bool {
    let grant = cx.replication.grants.get(descriptor.author, Offer::of(descriptor).name());
    grant.is_some_and(
        |grant| !matches!(&grant.statement().admission, Admission::Marked { marks, .. } if marks.len() <= 1),
    )
}

/// Which of a log's missing records count as lost, if the provider is a replica.
fn loss_bounds(opening: Opening<'_>) -> Option<LossBounds> {
    let Opening { cx, subscription, assignment, descriptor, .. } = opening;
    let mut bounds = assignment.provider.loss_bounds(descriptor)?;
    // With `missing: skip`, all that the replica lacks counts as lost, unless a connected author may still have it.
    if subscription.skips_missing() && cx.replication.links.get(&subscription.author).is_none() {
        bounds.trimmed = RetainedRange::ALL;
    }
    Some(bounds)
}
