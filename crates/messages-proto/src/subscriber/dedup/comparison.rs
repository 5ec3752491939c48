//! The steps of a comparison: choose what to scan, read the manifests, search for holes, and derive the watermarks.

use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::record::Position;
use rhio_core::wire::Watermark;

use super::continuation::{BACKLOG_GRACE, SIGNING_GRACE};
use super::copies_end::CopiesEnd;
use super::error::{DedupError, Recheck};
use super::existing_copies::{ExistingCopies, ExistingCopy, Watermarks};
use super::guard::DedupGuard;
use super::holes::HoleSearch;
use super::io::{Io, Payloads, Rival};
use super::listing::state_of;
use super::other_logs::OtherLog;
use super::overtaken::Tail;
use super::same_source;
use super::target::{Target, start_time};
use super::undecided::{Trust, apply_start, refuse_refuted, refuse_unrecorded};
use crate::identity::prefix::CopyPrefix;
use crate::identity::source::precedes;
use crate::subscriber::applier::{Cursor, FoundRecords};
use crate::subscriber::readers::{OperationReader, ReadOperation};
use crate::subscriber::resume::ResumePoint;

/// The existing copies that earlier commits rely on, if the destination has lost some. Recovery must refute the commits
/// that they [support](CopiesEnd::supports).
pub async fn lost_copies<I: Io>(io: &I) -> Result<Option<CopiesEnd>, I::Error> {
    let Some(end) = io.copies_end() else { return Ok(None) };
    let stored_at = io.message(end.last).await?.map(|message| message.time);
    Ok(end.is_lost(io.last_seq().await?, stored_at).then_some(end))
}

/// Compares a log from the checkpoint in `point` on, and adds the resulting watermarks there. `recheck` is the request
/// of the previous session's guard, if there was one. `refuted` is what [`lost_copies`] returned before that checkpoint
/// was loaded.
pub async fn compare<I: Io>(
    target: &Target<'_, I>,
    predecessors: &[OtherLog<I::Subject>],
    point: &mut ResumePoint,
    recheck: Recheck,
    refuted: Option<CopiesEnd>,
) -> Result<Option<DedupGuard>, I::Error> {
    if target.scope.is_covered() {
        // Other subscriptions write all of this one's subjects.
        return Ok(None);
    }
    let comparison = Comparison::new(target, predecessors, point, recheck);
    let Outcome { guard, uncompared_until, copies_end } =
        comparison.find_watermarks(&mut point.watermarks, &mut point.found).await?;
    if copies_end.is_some() || refuted.is_some() {
        // The new record would hide a loss since the checkpoint was loaded.
        if refuted.is_none() && lost_copies(target.io).await?.is_some() {
            return Err(DedupError::Recheck(recheck).into());
        }
        target.io.set_copies_end(copies_end).await?;
    }
    let until = uncompared_until.filter(|until| *until > comparison.reached);
    if until != comparison.uncompared_until {
        target.io.set_uncompared_until(until).await?;
    }
    Ok(guard)
}

struct Outcome {
    guard: Option<DedupGuard>,
    /// The source timestamp up to which later sessions have to scan the whole destination, because existing copies of
    /// records after their checkpoint may precede this session's writes.
    uncompared_until: Option<u64>,
    /// `None` unless existing copies have given a watermark.
    copies_end: Option<CopiesEnd>,
}

impl Outcome {
    fn finished(guard: Option<DedupGuard>) -> Self {
        Self { guard, uncompared_until: None, copies_end: None }
    }
}

/// Which messages of the destination can be existing copies.
enum Scan {
    Nothing,
    After(LocalSeq),
}

/// How far the subscription is before a comparison.
struct Comparison<'a, I: Io> {
    target: &'a Target<'a, I>,
    predecessors: &'a [OtherLog<I::Subject>],
    rivals: Vec<Rival>,
    recheck: Recheck,
    cursor: Cursor,
    /// The stored message before which recovery skips the log.
    presumed_start: Option<Position>,
    /// The checkpoint, and the watermarks that cover all subjects.
    covered: Vec<Position>,
    /// Their latest source timestamp.
    reached: u64,
    /// The later one up to which an earlier comparison is unfinished.
    uncompared_until: Option<u64>,
}

impl<'a, I: Io> Comparison<'a, I> {
    fn new(
        target: &'a Target<'a, I>,
        predecessors: &'a [OtherLog<I::Subject>],
        point: &ResumePoint,
        recheck: Recheck,
    ) -> Self {
        let is_whole = |watermark: &&Watermark| {
            watermark.filter.covers(&target.scope.filter) || target.is_log_within(&watermark.filter)
        };
        let whole = point.watermarks.iter().filter(is_whole).map(|watermark| watermark.through);
        let covered: Vec<Position> = whole.chain([point.cursor.through]).collect();
        let reached = covered.iter().map(|through| through.time).max().unwrap_or_default();
        Self {
            target,
            predecessors,
            rivals: target.io.rivals(),
            recheck,
            cursor: point.cursor,
            presumed_start: point.found.presumed_start(),
            covered,
            reached,
            uncompared_until: target.io.uncompared_until().filter(|until| *until > reached),
        }
    }

    async fn find_watermarks(
        &self,
        watermarks: &mut Vec<Watermark>,
        found: &mut FoundRecords,
    ) -> Result<Outcome, I::Error> {
        let Target { io, log, start, .. } = *self.target;
        let mut guard = DedupGuard::new(log, self.recheck, self.cursor.next());
        let ahead = Box::pin(self.delivered_ahead()).await?;
        let Scan::After(after) = self.choose_scan(ahead) else {
            // Nothing is scanned until a message arrives that is older than the other author's checkpoint.
            guard.horizon = ahead;
            return Ok(Outcome::finished(ahead.map(|_| guard)));
        };
        let mut existing_copies = ExistingCopies::scan(self.target, &self.rivals, after, self.cursor.local).await?;
        refuse_unrecorded(start, Vec::from_iter(existing_copies.unrecorded()), watermarks)?;
        if existing_copies.has_original {
            io.mark_original().await?;
        }
        let is_partial = after > LocalSeq(0);
        guard.scanned_from = is_partial.then_some(self.reached);
        // Nothing is compared if no existing copy is possible, or if a partial scan found no candidate later than `reached`.
        let Some(horizon) = existing_copies.newest().filter(|horizon| *horizon > self.reached || !is_partial) else {
            self.test_for_holes(&existing_copies, self.recheck.seen, watermarks).await?;
            return Ok(Outcome::finished(Some(guard)));
        };
        let mut tail = Tail::new(self.cursor.local);
        let prefix = self.read_manifests(&mut existing_copies, horizon, &mut guard, &mut tail).await?;
        let last_compared = guard.compared.0.checked_sub(1).map(OpSeq).max(self.recheck.seen);
        if self.test_for_holes(&existing_copies, last_compared, watermarks).await? == Trust::Withdrawn {
            return Ok(Outcome::finished(Some(guard)));
        }
        let Watermarks { mut verified, unverified, unrecorded } = existing_copies.watermarks(prefix).await?;
        refuse_unrecorded(start, unrecorded, &mut verified)?;
        guard.unverified = apply_start(start, unverified, &mut verified);
        // Watermarks are not stored, so a session that ends before it has passed them leaves them to the next.
        let unpassed = verified.iter().map(|watermark| watermark.through.time).max();
        let uncompared_until =
            guard.horizon.and(existing_copies.newest_unattributed_copy).max(self.awaited_until(&guard)).max(unpassed);
        let mut copies_end = None;
        if !verified.is_empty() {
            let stored_at = io.message(existing_copies.last).await?.map(|message| message.time);
            copies_end = Some(CopiesEnd { checkpoint: self.cursor.local, last: existing_copies.last, stored_at });
            if let Some(overtaken) =
                Box::pin(tail.find(self.target, self.cursor.head, existing_copies.copied_until)).await?
            {
                overtaken.apply(&mut verified, found);
            }
        }
        for watermark in verified {
            io.report_present(watermark.through);
            watermarks.push(watermark);
        }
        Ok(Outcome { guard: Some(guard), uncompared_until, copies_end })
    }

    /// The latest source timestamp after `reached` up to which another author has delivered the log's subjects, before they
    /// moved back to this one.
    async fn delivered_ahead(&self) -> Result<Option<u64>, I::Error> {
        let log = self.target.log;
        let (mut related, unconfirmed): (Vec<_>, Vec<_>) = self
            .predecessors
            .iter()
            .filter(|other| !other.descriptor.same_origin(log) && other.through.time > self.reached)
            .partition(|other| other.is_own || other.has_source_id_of(log));
        // Without a checkpoint, everything is compared anyway.
        if self.reached > 0 {
            related.extend(same_source::confirm(self.target, unconfirmed, &self.cursor).await?);
        }
        Ok(related.iter().map(|other| other.through.time).max())
    }

    /// `ahead` is the result of [`Self::delivered_ahead`].
    fn choose_scan(&self, ahead: Option<u64>) -> Scan {
        let Target { io, log, restored_at, .. } = *self.target;
        // Copied messages predate the start of a log, or the time when the destination was recognised as restored. So
        // there is nothing to compare once this log has written past those times (`local` is 0 until its first write).
        let rival_starts = self.rivals.iter().flat_map(|rival| &rival.logs).map(start_time);
        let last_copy = rival_starts.fold(start_time(log).max(restored_at), u64::max);
        let has_passed = self.cursor.local > LocalSeq(0) && self.reached >= last_copy && self.recheck.seen.is_none();
        // With a checkpoint from another node, this one has never looked at the stream.
        let is_inherited = self.predecessors.iter().any(|other| other.descriptor.same_origin(log))
            && io.own_logs().iter().all(|own| !own.has_checkpoint);
        // The existing copies that the log has yet to reach precede whatever was written since the last comparison.
        let is_unfinished = self.uncompared_until.is_some();
        if has_passed && !is_inherited && !is_unfinished {
            return Scan::Nothing;
        }
        // A widened filter inherits a checkpoint, but its new subjects were never scanned. Nor need another author's
        // messages follow the checkpoint, which other subjects may have advanced.
        let is_unscanned = self.reached == 0 || self.reached < restored_at || is_inherited || ahead.is_some();
        let is_full = self.recheck.full_scan || is_unscanned || is_unfinished;
        Scan::After(if is_full { LocalSeq(0) } else { self.cursor.local })
    }

    /// Looks for existing copies of the log's records up to the source timestamp `horizon`, and notes in `guard` how far
    /// that got.
    async fn read_manifests(
        &self,
        existing_copies: &mut ExistingCopies<'_, I>,
        horizon: u64,
        guard: &mut DedupGuard,
        tail: &mut Tail,
    ) -> Result<CopyPrefix<ExistingCopy>, I::Error> {
        let Target { io, log, .. } = *self.target;
        let mut prefix = CopyPrefix::new(log.source().map_or(0, |source| source.created));
        let mut manifests = io.read_log(log, self.cursor.head, Payloads::None);
        guard.horizon = Some(horizon);
        loop {
            let state = io.with_logs(|logs| state_of(logs, log));
            let announced = state.as_ref().and_then(|state| state.head).map(|head| head.seq).max(self.recheck.seen);
            // Past the announced end, wait only if the last record had no existing copy (`is_open`), as a later existing
            // copy may cover it.
            let grace = match state {
                _ if announced >= Some(guard.compared) => None,
                Some(state) if prefix.is_open() && !state.closed => {
                    Some(if state.pending.is_some_and(|pending| pending > 0) { BACKLOG_GRACE } else { SIGNING_GRACE })
                }
                _ => break,
            };
            let Some(ReadOperation { operation, .. }) = manifests.next(grace).await? else { break };
            for record in operation.records() {
                if !self.covered.iter().any(|through| precedes(record.position, *through)) {
                    tail.add(record.position, existing_copies.compare(record, &mut prefix).await?);
                }
            }
            guard.compared = operation.seq().next();
            if operation.through().time >= horizon {
                guard.horizon = None;
                break;
            }
        }
        Ok(prefix)
    }

    /// `seen` is an operation that the provider is known to have.
    async fn test_for_holes(
        &self,
        existing_copies: &ExistingCopies<'_, I>,
        seen: Option<OpSeq>,
        watermarks: &mut Vec<Watermark>,
    ) -> Result<Trust, I::Error> {
        let Self { target, cursor, reached, presumed_start, .. } = *self;
        let search = HoleSearch { target, existing_copies, cursor, reached, presumed_start, seen };
        let refuted = Box::pin(search.find()).await?;
        Ok(refuse_refuted(target.start, refuted, watermarks)?)
    }

    /// The source timestamp up to which history that the provider does not have yet may have existing copies, as in a seed.
    fn awaited_until(&self, guard: &DedupGuard) -> Option<u64> {
        let Target { io, log, .. } = *self.target;
        let at_author = io.with_logs(|logs| state_of(logs, log)).filter(|log| !log.closed && io.replica().is_none());
        if at_author.is_some_and(|log| log.pending == Some(0) && log.head.is_none_or(|head| head.seq < guard.compared))
        {
            None
        } else if self.cursor.local == LocalSeq(0) {
            guard.horizon
        } else {
            // Unrelated messages that are stored later must not prolong the comparison.
            guard.horizon.min(self.uncompared_until)
        }
    }
}
