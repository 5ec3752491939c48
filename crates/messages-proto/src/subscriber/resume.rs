//! Finds where a subscriber resumes a log: at the last commit that the destination stream confirms.
//!
//! A power cut can truncate the destination and the state stream independently, even after an acknowledgement. If the
//! destination is behind, the checkpoint rolls back to the last commit that it confirms. If the state stream is behind,
//! the records after the checkpoint are found in the destination and are not rewritten.
//!
//! All logs of one source stream incarnation are considered together, because the author may have lost a log and signed
//! the same messages into a new one.
//!
//! Checkpoints from the subscription's earlier filters count too. Messages that match only the new filter are appended
//! after those already stored.

use std::slice;

use rhio_core::id::{LocalSeq, OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::pull::{MAX_WATERMARKS, Watermark};
use rhio_core::wire::state::LogState;

use super::applier::{Cursor, EarlyRecords, FoundRecords};
use super::found::is_before;

/// Maximum rescans of a destination that is still changing.
const MAX_RESCANS: usize = 10;
/// Maximum logs of earlier stream incarnations to check against the destination, newest first.
const MAX_PAST_LOGS: usize = 32;

/// One commit of this node's copy of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its sequence number in the state stream.
    pub seq: u64,
    /// When the state stream stored it, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The checkpoint after this commit.
    pub cursor: Cursor,
}

/// This node's copies of one author's logs, in its state stream.
pub trait Copies {
    /// A failed state stream request.
    type Error;

    /// The author's logs that this node knows of, oldest epoch first.
    fn known(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// The last commit of a log.
    fn last(&self, log: &LogDescriptor) -> impl Future<Output = Result<Option<Committed>, Self::Error>>;

    /// Every commit of a log, in order. Called only when the destination does not confirm the last one.
    fn all(&self, log: &LogDescriptor) -> impl Future<Output = Result<Vec<Committed>, Self::Error>>;

    /// Appends a copy of the commit at state sequence `commit`, with compare-and-set on `end`. Returns the new
    /// sequence; `None` if the commit no longer exists.
    fn repeat(
        &self,
        log: &LogDescriptor,
        commit: u64,
        end: u64,
    ) -> impl Future<Output = Result<Option<u64>, Self::Error>>;

    /// Deletes a log's commits up to state sequence `end`.
    fn forget(&self, log: &LogDescriptor, end: u64) -> impl Future<Output = Result<(), Self::Error>>;

    /// Deletes commits up to `end` that another subscription has superseded, once the destination's records are
    /// durable.
    fn retire(&self, log: &LogDescriptor, end: u64) -> impl Future<Output = Result<(), Self::Error>>;
}

/// A subscription with the same author and destination, and an overlapping filter. The two never run concurrently: the
/// current one replaced it when the filter changed.
#[derive(Clone, Debug)]
pub struct EarlierSubscription<C> {
    /// The intersection of both filters.
    pub filter: Filter,
    /// The earlier filter also matched other subjects.
    pub is_wider: bool,
    /// The current filter also matches other subjects.
    pub is_narrower: bool,
    /// The earlier subscription's commits.
    pub copies: C,
}

/// Queries about one author's messages in the destination stream.
pub trait LocalStream {
    /// A failed destination request.
    type Error;

    /// Whether the destination confirms a commit: sequence `local` holds a record of this stream incarnation at or
    /// before `through`. A message that was since removed, other than by rhio, counts as held. `committed` is when the
    /// commit was stored, in nanoseconds since the Unix epoch.
    fn holds(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        committed: u64,
    ) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Scans for this stream incarnation's records after `after`, in destination order, skipping those that a watermark
    /// covers. Also returns the first record's source position.
    fn find(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        watermarks: &[Watermark],
    ) -> impl Future<Output = Result<(FoundRecords, Option<Position>), Self::Error>>;

    /// Waits until the server has stored the messages that it has received.
    fn rest(&self) -> impl Future<Output = Result<(), Self::Error>>;

    /// Whether messages after `after` may already have been consumed or evicted.
    fn drops_soon(&self, after: LocalSeq) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether the stream has never removed a message.
    fn is_whole(&self) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Whether it is known to hold a message at every sequence between these two, both exclusive.
    fn is_contiguous(&self, _after: LocalSeq, _before: LocalSeq) -> impl Future<Output = Result<bool, Self::Error>> {
        async { Ok(false) }
    }

    /// Whether the record at this sequence was stored before the state stream knew any subscription to this stream. A later one
    /// may be an application's copy of another subscription's message.
    fn predates_state(&self, _at: LocalSeq) -> impl Future<Output = Result<bool, Self::Error>> {
        async { Ok(false) }
    }

    /// How many records a queue can have stored ahead of one that it has dropped.
    fn max_overtaking_jobs(&self) -> usize {
        0
    }

    /// If `found` may have overtaken a rejected write: the position up to which the records before that one were stored.
    fn gap_before(&self, _found: Position) -> impl Future<Output = Result<Option<Position>, Self::Error>> {
        async { Ok(None) }
    }

    /// The last range that [`Applier::passed_by`](super::applier::Applier::passed_by) has returned for a log with this
    /// filter, for this subscription and for each earlier one.
    fn early_records(&self, _log: &LogDescriptor) -> impl Future<Output = Result<Vec<EarlyRecords>, Self::Error>> {
        async { Ok(Vec::new()) }
    }
}

/// The state from which an applier resumes.
#[derive(Clone, Debug)]
pub struct ResumePoint {
    /// The confirmed checkpoint.
    pub cursor: Cursor,
    /// Sequence number of its commit in the state stream; 0 for none.
    pub state_seq: u64,
    /// The destination's uncommitted records.
    pub found: FoundRecords,
    /// Watermarks for the records that were already replicated.
    pub watermarks: Vec<Watermark>,
    /// Upper bound on newly detected destination losses from earlier stream incarnations, which the author cannot
    /// resend. Each loss is reported once.
    pub bygone: u64,
}

/// One log's checkpoint, reconciled with the destination.
#[derive(Clone, Copy, Debug, Default)]
struct Reconciled {
    cursor: Cursor,
    /// Sequence number of its commit in the state stream; 0 for none.
    state_seq: u64,
    /// The log had commits, and the destination confirms none.
    is_reset: bool,
    /// The source position of the last commit, if the destination does not confirm it.
    lost: Option<Position>,
}

/// The combined progress of the other logs that cover the same messages.
struct RelatedLogs {
    watermarks: Vec<Watermark>,
    /// The furthest source position.
    through: Position,
    /// The highest destination sequence.
    local: LocalSeq,
    /// None of the logs has a checkpoint.
    is_empty: bool,
}

/// An earlier subscription's progress in one log.
struct EarlierProgress<'a, C> {
    copies: &'a C,
    log: &'a LogDescriptor,
    reconciled: Reconciled,
    /// Its watermark, narrowed to the subjects of the current subscription and log.
    watermark: Watermark,
    /// It also replicated subjects outside that watermark.
    is_part: bool,
    /// It excluded subjects that are wanted now.
    is_narrower: bool,
}

impl<C> EarlierProgress<'_, C> {
    /// Whether a subscription with these watermarks, at destination sequence `local`, covers this progress.
    fn is_within(&self, watermarks: &[Watermark], local: LocalSeq) -> bool {
        let Watermark { filter, through } = &self.watermark;
        self.reconciled.cursor.local <= local && watermarks.iter().any(|watermark| watermark.covers(*through, filter))
    }
}

fn furthest(one: Position, other: Position) -> Position {
    Position { seq: one.seq.max(other.seq), time: one.time.max(other.time) }
}

/// Whether a log is closed and fully applied. The checkpoint may be past its head if the author lost the later
/// operations.
pub fn is_done(state: &LogState, cursor: &Cursor) -> bool {
    state.closed && state.head.is_none_or(|head| cursor.next() > head.seq)
}

/// Reads a log's last commit, and rolls back if the destination does not confirm it. `limit` is the furthest source
/// position of the related logs.
async fn reconcile<C, L>(copies: &C, local: &L, log: &LogDescriptor, limit: Position) -> Result<Reconciled, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let Some(last) = copies.last(log).await? else { return Ok(Reconciled::default()) };
    if holds(local, log, &last, limit).await? {
        return Ok(Reconciled { cursor: last.cursor, state_seq: last.seq, ..Reconciled::default() });
    }
    Ok(Reconciled { lost: Some(last.cursor.through), ..roll_back(copies, local, log, last.seq, limit).await? })
}

async fn holds<L: LocalStream>(
    local: &L,
    log: &LogDescriptor,
    commit: &Committed,
    limit: Position,
) -> Result<bool, L::Error> {
    let through = furthest(commit.cursor.through, limit);
    local.holds(log, commit.cursor.local, through, commit.time).await
}

/// Rolls the checkpoint back to the last commit that the destination confirms.
async fn roll_back<C: Copies, L: LocalStream<Error = C::Error>>(
    copies: &C,
    local: &L,
    log: &LogDescriptor,
    end: u64,
    limit: Position,
) -> Result<Reconciled, C::Error> {
    let commits = copies.all(log).await?;
    // Refuting a commit also refutes those at or after its operation, even if other records now occupy their
    // destination sequences. An earlier rollback leaves such commits between valid ones.
    let mut refuted: Option<OpSeq> = None;
    let mut kept = None;
    for commit in commits.iter().rev() {
        let at = commit.cursor.head.map(|head| head.seq);
        if refuted.is_some() && at >= refuted {
            continue;
        }
        if holds(local, log, commit, limit).await? {
            kept = Some(commit);
            break;
        }
        refuted = at;
    }
    if let Some(commit) = kept
        && let Some(state_seq) = copies.repeat(log, commit.seq, end).await?
    {
        return Ok(Reconciled { cursor: commit.cursor, state_seq, ..Reconciled::default() });
    }
    copies.forget(log, end).await?;
    Ok(Reconciled { is_reset: true, ..Reconciled::default() })
}

/// A log's checkpoint, after reconciling it and the earlier subscriptions with the destination: see [`load`].
///
/// # Errors
/// When a stream request fails, or another process writes to a copy.
pub async fn end<C, L>(
    copies: &C,
    earlier: &[EarlierSubscription<C>],
    local: &L,
    descriptor: &LogDescriptor,
) -> Result<Cursor, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let mut limit = Position::default();
    if !earlier.is_empty() {
        reconcile_earlier(earlier, local, descriptor, &copies.known().await?, &mut limit).await?;
    }
    let Some(last) = copies.last(descriptor).await? else { return Ok(Cursor::default()) };
    if holds(local, descriptor, &last, limit).await? {
        return Ok(last.cursor);
    }
    // The checkpoint may name a later message that a related log has written.
    let others = reconcile_related(copies, local, descriptor, &copies.known().await?, limit).await?;
    Ok(reconcile(copies, local, descriptor, others.through).await?.cursor)
}

/// Reconciles all related checkpoints with the destination, and returns the log's resume point.
///
/// `earlier` lists the subscriptions that this one replaced, oldest first. `interrupted` means that a connection has
/// just ended, so its writes may still be in flight.
///
/// # Errors
/// When a stream request fails, or another process writes to a copy.
pub async fn load<C, L>(
    copies: &C,
    earlier: &[EarlierSubscription<C>],
    local: &L,
    descriptor: &LogDescriptor,
    interrupted: bool,
) -> Result<ResumePoint, C::Error>
where
    C: Copies,
    L: LocalStream<Error = C::Error>,
{
    let all = copies.known().await?;
    let mut limit = Position::default();
    let inherited = reconcile_earlier(earlier, local, descriptor, &all, &mut limit).await?;
    let others = reconcile_related(copies, local, descriptor, &all, limit).await?;
    let reconciled = reconcile(copies, local, descriptor, others.through).await?;
    let mut cursor = reconciled.cursor;
    // This log skips the records that related logs wrote, so its checkpoint depends on their writes too.
    cursor.local = cursor.local.max(others.local);
    let is_first = !all.contains(descriptor) && others.is_empty && inherited.is_empty();
    let is_reset = (is_first || reconciled.is_reset) && cursor.head.is_none();
    let has_begun = cursor.head.is_some() || !others.is_empty;

    let mut watermarks = others.watermarks;
    let own = descriptor.filter().filter(|_| cursor.head.is_some());
    let own = own.map(|filter| Watermark { filter: filter.clone(), through: cursor.through });
    let mut stored: Vec<Watermark> = watermarks.iter().cloned().chain(own).collect();
    let ahead = retire_covered(inherited, &stored, cursor.local).await?;
    // Each writer's uncommitted records follow its own checkpoint, so scan from the earliest.
    let ends = ahead.iter().map(|copy| copy.reconciled.cursor.local);
    let after = ends.clone().chain(has_begun.then_some(cursor.local)).min().unwrap_or_default();
    cursor.local = ends.fold(cursor.local, LocalSeq::max);
    let inherited_watermarks = ahead.iter().map(|copy| copy.watermark.clone());
    watermarks.extend(inherited_watermarks.clone());
    // An earlier subscription may have committed far past this checkpoint. Exclude those records from the scan.
    stored.extend(inherited_watermarks);
    let committed = if ahead.is_empty() { &[][..] } else { &stored };
    let (mut found, first) = find(local, descriptor, after, committed, interrupted).await?;
    // A message that an application republished is no evidence of expiry.
    let is_new = |position: &Position| *position != cursor.through && !is_before(*position, cursor.through);
    let first = first.and_then(|first| match is_new(&first) {
        true => Some(first),
        false => found.since(cursor.through).map(|(position, _)| position).find(is_new),
    });
    // The log may be known only through another subscription, so that this one has no checkpoint to lose. Or
    // the commits since a reset have only skipped expired records, and refer to no stored one yet.
    let is_reset = match first.and_then(|first| found.local_of(first)) {
        Some(at) if !is_reset && (!has_begun || after == LocalSeq(0)) && ahead.is_empty() => {
            local.predates_state(at).await?
        }
        _ => is_reset,
    };
    watermarks = watermarks.split_off(watermarks.len().saturating_sub(MAX_WATERMARKS - 1));
    // A record beyond the lost commit was written after a restore, and says nothing about those before it.
    if let Some(first) = first.filter(|first| reconciled.lost.is_none_or(|lost| !is_before(lost, *first)))
        && let Some(filter) = written_under(&ahead, descriptor, first)
        && (is_reset || local.drops_soon(after).await?)
        && may_have_expired(local, after, found.local_of(first)).await?
        && let Some(through) = stored_before(local, &found, first, is_reset).await?
    {
        // The records up to there were stored and have expired or been consumed since. If nothing was removed there, they
        // were rejected, dropped, or written to an earlier incarnation of the stream, and must be written again.
        watermarks.push(Watermark { filter: filter.clone(), through });
        found.presumed_start = is_reset.then_some(first);
    }
    if let Some(start) = early_start(local, descriptor, &all, &stored, after).await? {
        // The records before these are known to be missing, so nothing is presumed from this scan.
        let (with_early, _) = local.find(descriptor, start, &stored).await?;
        if with_early.records.front().is_some_and(|first| first.local <= after) {
            found = with_early.without_deletes();
        }
    }
    if ahead.iter().any(|copy| copy.is_narrower) {
        // The stored records were in order under the narrower filter, and applications may have consumed them.
        found = found.without_deletes();
    }
    let bygone = reconcile_past_incarnations(copies, local, descriptor, &all).await?;
    Ok(ResumePoint { cursor, state_seq: reconciled.state_seq, found, watermarks, bygone })
}

/// Where uncommitted records may start that a late write has left before `after`. `stored` covers the committed ones.
async fn early_start<L: LocalStream>(
    local: &L,
    descriptor: &LogDescriptor,
    all: &[LogDescriptor],
    stored: &[Watermark],
    after: LocalSeq,
) -> Result<Option<LocalSeq>, L::Error> {
    let mut filters = Vec::new();
    let mut start = after;
    for log in all.iter().filter(|log| after.0 > 0 && log.same_origin(descriptor) && log.overlaps(descriptor)) {
        let Some(filter) = log.filter().filter(|filter| !filters.contains(filter)) else { continue };
        filters.push(filter);
        let is_committed =
            |last| stored.iter().any(|stored| stored.filter.covers(filter) && !is_before(stored.through, last));
        let ranges = local.early_records(log).await?.into_iter().filter(|early| !is_committed(early.last));
        start = ranges.map(|early| early.after).fold(start, LocalSeq::min);
    }
    Ok((start < after).then_some(start))
}

/// Whether the destination may have removed a message between the checkpoint at `after` and the first record found after it.
async fn may_have_expired<L: LocalStream>(
    local: &L,
    after: LocalSeq,
    first: Option<LocalSeq>,
) -> Result<bool, L::Error> {
    if first == Some(after.next()) || local.is_whole().await? {
        return Ok(false);
    }
    if let Some(first) = first {
        return Ok(!local.is_contiguous(after, first).await?);
    }
    Ok(true)
}

/// The position up to which the records before `first`, the first one found, count as stored. `None` if `first` may have
/// overtaken a dropped one. Without any checkpoint (`is_reset`) the whole history would be repeated, so it is presumed stored.
async fn stored_before<L: LocalStream>(
    local: &L,
    found: &FoundRecords,
    first: Position,
    is_reset: bool,
) -> Result<Option<Position>, L::Error> {
    {
        let recorded = local.gap_before(first).await?;
        if recorded.is_some() || !is_reset && !found.has_more_since(first, local.max_overtaking_jobs()) {
            return Ok(recorded);
        }
    }
    Ok(Some(first.just_before()))
}

/// Reconciles the logs of earlier stream incarnations with the destination, and returns how many records were rolled
/// back. Nothing else checks such a log once the author stops listing it.
async fn reconcile_past_incarnations<C: Copies, L: LocalStream<Error = C::Error>>(
    copies: &C,
    local: &L,
    descriptor: &LogDescriptor,
    all: &[LogDescriptor],
) -> Result<u64, C::Error> {
    // These logs precede the current one, so no applier is running for them.
    let is_past =
        |log: &&LogDescriptor| log.epoch < descriptor.epoch && log.overlaps(descriptor) && !log.same_origin(descriptor);
    // Any record of that incarnation confirms the commit: the log that wrote it reconciled this one first.
    let limit = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
    let mut lost = 0_u64;
    for log in all.iter().rev().filter(is_past).take(MAX_PAST_LOGS) {
        if let Some(last) = copies.last(log).await?
            && !holds(local, log, &last, limit).await?
        {
            let reconciled = roll_back(copies, local, log, last.seq, limit).await?;
            lost = lost.saturating_add(last.cursor.total.items.saturating_sub(reconciled.cursor.total.items));
        }
    }
    Ok(lost)
}

async fn reconcile_related<C: Copies, L: LocalStream<Error = C::Error>>(
    copies: &C,
    local: &L,
    descriptor: &LogDescriptor,
    all: &[LogDescriptor],
    through: Position,
) -> Result<RelatedLogs, C::Error> {
    let mut found = RelatedLogs { watermarks: Vec::new(), through, local: LocalSeq(0), is_empty: true };
    let related =
        |other: &&LogDescriptor| *other != descriptor && other.same_origin(descriptor) && other.overlaps(descriptor);
    let others: Vec<_> = all.iter().filter(related).collect();
    for (index, other) in others.iter().copied().enumerate() {
        let Some(last) = copies.last(other).await? else { continue };
        let mut cursor = last.cursor;
        if !holds(local, other, &last, found.through).await? {
            // The checkpoint may name a later message, of a log that has not been reconciled yet.
            let mut limit = found.through;
            for later in others.iter().copied().skip(index + 1).chain([descriptor]) {
                if let Some(last) = copies.last(later).await?
                    && holds(local, later, &last, limit).await?
                {
                    limit = furthest(limit, last.cursor.through);
                }
            }
            cursor = reconcile(copies, local, other, limit).await?.cursor;
        }
        if cursor.head.is_some() {
            found.is_empty = false;
            found.through = furthest(found.through, cursor.through);
            found.local = found.local.max(cursor.local);
            let watermark = |filter: &Filter| Watermark { filter: filter.clone(), through: cursor.through };
            found.watermarks.extend(other.filter().map(watermark));
        }
    }
    Ok(found)
}

/// The earlier subscriptions' progress on the same messages. Advances `limit` to the furthest source position.
async fn reconcile_earlier<'a, C: Copies, L: LocalStream<Error = C::Error>>(
    earlier: &'a [EarlierSubscription<C>],
    local: &L,
    descriptor: &LogDescriptor,
    all: &'a [LogDescriptor],
    limit: &mut Position,
) -> Result<Vec<EarlierProgress<'a, C>>, C::Error> {
    let mut inherited = Vec::new();
    for subscription in earlier {
        for log in all.iter().filter(|log| log.same_origin(descriptor)) {
            let both = log.filter().and_then(|covered| covered.intersection(&subscription.filter));
            let wanted = both.as_ref().zip(descriptor.filter()).and_then(|(both, covered)| both.intersection(covered));
            let Some(filter) = wanted else { continue };
            let reconciled = reconcile(&subscription.copies, local, log, *limit).await?;
            if reconciled.cursor.head.is_some() {
                *limit = furthest(*limit, reconciled.cursor.through);
                let is_part = subscription.is_wider || both.is_some_and(|both| !filter.covers(&both));
                let watermark = Watermark { filter, through: reconciled.cursor.through };
                let copies = &subscription.copies;
                let is_narrower = subscription.is_narrower;
                inherited.push(EarlierProgress { copies, log, reconciled, watermark, is_part, is_narrower });
            }
        }
    }
    Ok(inherited)
}

/// Returns the progress that `watermarks` and `local` do not cover, and retires the rest. A wider subscription keeps
/// its last commit, in case its other subjects are subscribed to again.
async fn retire_covered<'a, C: Copies>(
    inherited: Vec<EarlierProgress<'a, C>>,
    watermarks: &[Watermark],
    local: LocalSeq,
) -> Result<Vec<EarlierProgress<'a, C>>, C::Error> {
    let mut ahead: Vec<EarlierProgress<'a, C>> = Vec::new();
    for copy in inherited {
        let end = copy.reconciled.state_seq;
        let is_within = |other: &EarlierProgress<'a, C>| {
            copy.is_within(slice::from_ref(&other.watermark), other.reconciled.cursor.local)
        };
        if copy.is_within(watermarks, local) {
            copy.copies.retire(copy.log, end - u64::from(copy.is_part)).await?;
        } else if !ahead.iter().any(is_within) {
            ahead.retain(|other| !other.is_within(slice::from_ref(&copy.watermark), copy.reconciled.cursor.local));
            ahead.push(copy);
        }
    }
    Ok(ahead)
}

/// The filter of the subscription, earlier or current, that wrote `first` and the records before it. `None` if that is
/// ambiguous.
fn written_under<'a, C>(
    ahead: &'a [EarlierProgress<'_, C>],
    descriptor: &'a LogDescriptor,
    first: Position,
) -> Option<&'a Filter> {
    let mut writers = ahead.iter().filter(|copy| is_before(copy.watermark.through, first));
    match (writers.next(), writers.next()) {
        (None, _) => descriptor.filter(),
        (Some(writer), None) => Some(&writer.watermark.filter),
        (Some(_), Some(_)) => None,
    }
}

/// Scans the destination for uncommitted records, and repeats until writes in flight no longer change the result.
async fn find<L: LocalStream>(
    local: &L,
    log: &LogDescriptor,
    after: LocalSeq,
    watermarks: &[Watermark],
    interrupted: bool,
) -> Result<(FoundRecords, Option<Position>), L::Error> {
    let mut found = local.find(log, after, watermarks).await?;
    for _ in 0..MAX_RESCANS {
        if found.0.is_empty() && !interrupted {
            break;
        }
        local.rest().await?;
        let again = local.find(log, after, watermarks).await?;
        let is_stable = again.0 == found.0;
        found = again;
        if is_stable {
            break;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
