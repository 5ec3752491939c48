//! Finds the part of a signed log that the destination stream already has from another origin: a backup or mirror of
//! the source, the same author under an earlier key, or a failback. See `docs/design/stream-identity.md`.
//!
//! Before a log is replicated, its entries (*operations*) are fetched without payloads. Their *manifests* list messages
//! (*records*) by digest, and are compared with the destination's messages and checkpoints. A match is a *twin*. The
//! result is a *watermark* ([`Floor`]) in the request to the peer, up to which no payloads are transferred. A *rival*
//! is another author's subscription that writes the same subjects.

use std::time::Duration;

use holes::HoleSearch;
use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::messages::identity::prefix::TwinPrefix;
use rhio_core::messages::identity::source::precedes;
use rhio_core::messages::subscriber::applier::Cursor;
use rhio_core::messages::subscriber::resume::ResumePoint;
use rhio_core::messages::subscriber::start::Start;
use rhio_core::wire::{Batch, Floor, LogState, Slot};
use rhio_net::connection::Connection;
use rhio_replication::client::source_selection::Provider;
use tokio::sync::watch;
use tracing::info;
use twins::{Twins, Watermarks};

use super::checkpoint::Recovery;
use super::other_logs::{OtherLog, rivals};
use crate::subscriber::error::{ApplyError, Recheck};
use crate::subscriber::manifests::ManifestReader;
use crate::{Context, Subscription, records};

mod continuation;
mod holes;
mod same_source;
mod twins;

/// How long to wait for more manifests while the author may still be signing history.
const SIGNING_GRACE: Duration = Duration::from_secs(1);
/// The same wait while the author reports a backlog. A queue that waits for acknowledgements never clears it.
const BACKLOG_GRACE: Duration = Duration::from_secs(5);

/// Requests another comparison when a batch arrives that the last one did not cover.
#[derive(Debug)]
pub struct DedupGuard {
    descriptor: LogDescriptor,
    recheck: Recheck,
    /// The first operation that was not compared.
    compared: OpSeq,
    /// The latest source timestamp that a twin can have.
    horizon: Option<u64>,
    /// The source timestamp up to which later sessions have to scan the whole destination, because twins of records after
    /// their checkpoint may precede this session's writes.
    uncompared_until: Option<u64>,
    /// The timestamp up to which the subscriber had the log's messages, if the destination was scanned only from there.
    scanned_from: Option<u64>,
    /// The checkpoints of earlier authors that are probably in the same source stream, and that no twin confirms or refutes.
    unverified: Vec<Floor>,
    /// The session's watermarks, if there are such checkpoints.
    floors: Vec<Floor>,
}

/// How far the subscription is before a comparison.
struct Progress {
    /// The checkpoint, and the watermarks that cover all subjects.
    covered: Vec<Position>,
    /// Their latest source timestamp.
    reached: u64,
    /// The later one up to which an earlier comparison is unfinished.
    uncompared_until: Option<u64>,
}

impl Progress {
    fn new(recovery: &Recovery<'_>, point: &ResumePoint) -> Self {
        let Recovery { subscription, descriptor, .. } = *recovery;
        let is_whole = |floor: &&Floor| {
            floor.filter.covers(&subscription.filter) || descriptor.filter().is_some_and(|all| floor.filter.covers(all))
        };
        let covered: Vec<Position> =
            point.floors.iter().filter(is_whole).map(|floor| floor.through).chain([point.cursor.through]).collect();
        let reached = covered.iter().map(|through| through.time).max().unwrap_or_default();
        let uncompared_until = subscription.history.uncompared_until(descriptor).filter(|until| *until > reached);
        Self { covered, reached, uncompared_until }
    }
}

/// When a log began, in nanoseconds since the Unix epoch.
fn start_time(log: &LogDescriptor) -> u64 {
    log.epoch.saturating_mul(1_000_000)
}

/// Compares a log from the checkpoint in `point` on, and adds the resulting watermarks there. `logs` are those that
/// the peer announces, and `skipped` is the watermark of the `start` setting. `recheck.seen` is the operation at which a
/// guard requested this comparison, if one did.
pub async fn compare(
    recovery: &Recovery<'_>,
    point: &mut ResumePoint,
    skipped: Option<Position>,
    provider: &Provider,
    logs: &watch::Receiver<Vec<LogState>>,
    recheck: Recheck,
) -> Result<Option<DedupGuard>, ApplyError> {
    let Recovery { cx, subscription, descriptor, .. } = *recovery;
    if subscription.scope.is_covered() {
        // Other subscriptions write all of this one's subjects.
        return Ok(None);
    }
    let progress = Progress::new(recovery, point);
    let guard = find_watermarks(recovery, point, &progress, skipped, provider, logs, recheck).await?;
    let until = guard.as_ref().and_then(|guard| guard.uncompared_until).filter(|until| *until > progress.reached);
    if until != progress.uncompared_until {
        subscription.history.set_uncompared_until(&cx.state, descriptor, until).await?;
    }
    Ok(guard)
}

async fn find_watermarks(
    recovery: &Recovery<'_>,
    point: &mut ResumePoint,
    progress: &Progress,
    skipped: Option<Position>,
    provider: &Provider,
    logs: &watch::Receiver<Vec<LogState>>,
    recheck: Recheck,
) -> Result<Option<DedupGuard>, ApplyError> {
    let descriptor = recovery.descriptor;
    let ResumePoint { cursor, floors, found, .. } = point;
    let connection = &provider.connection;
    let wanted = &recovery.subscription.filter;
    let reached = progress.reached;
    let rivals = rivals(recovery.cx, recovery.subscription);
    // Copied messages predate the start of a log, or the time when the destination was recognised as restored
    // (`since`). So there is nothing to compare once this log has written past those times (`local` is 0 until its
    // first write).
    let rival_logs =
        rivals.iter().flat_map(|rival| rival.replicas.all()).map(|replica| start_time(&replica.descriptor));
    let last_copy = rival_logs.chain([start_time(descriptor), recovery.destination.since]).max().unwrap_or_default();
    let has_passed = cursor.local > LocalSeq(0) && reached >= last_copy && recheck.seen.is_none();
    // Later copies exist only if another author delivered the subjects before they moved back to this one.
    let ahead = Box::pin(delivered_ahead(recovery, reached, cursor, connection, logs)).await?;
    // With a checkpoint from another node, this one has never looked at the stream.
    let is_inherited = recovery.inherited_logs().next().is_some()
        && recovery.subscription.replicas.all().iter().all(|replica| replica.end().borrow().head.is_none());
    let mut guard = DedupGuard {
        descriptor: descriptor.clone(),
        recheck,
        compared: cursor.next(),
        horizon: ahead,
        uncompared_until: None,
        scanned_from: None,
        unverified: Vec::new(),
        floors: Vec::new(),
    };
    // The twins that the log has yet to reach precede whatever was written since the last comparison.
    let is_unfinished = progress.uncompared_until.is_some();
    if has_passed && !is_inherited && !is_unfinished {
        // Nothing is scanned until a message arrives that is older than that author's checkpoint.
        return Ok(ahead.map(|_| guard));
    }

    // A widened filter inherits a checkpoint, but its new subjects were never scanned. Nor need another author's
    // messages follow the checkpoint, which other subjects may have advanced.
    let is_unscanned = reached == 0 || reached < recovery.destination.since || is_inherited || ahead.is_some();
    let after = if recheck.full_scan || is_unscanned || is_unfinished { LocalSeq(0) } else { cursor.local };
    let mut twins = Twins::scan(recovery, &rivals, after, cursor.local).await?;
    let start = recovery.subscription.start;
    refuse_unrecorded(start, Vec::from_iter(twins.unrecorded()), floors)?;
    // The earlier rhio implementation has delivered messages here. Those are matched separately, not as twins.
    if twins.has_original {
        let Recovery { cx, subscription, destination, .. } = recovery;
        let marker = records::original(&subscription.stream, destination.id, subscription.author);
        cx.state.put_record(&marker, &true).await?;
    }
    let holes =
        HoleSearch { recovery, cursor, provider, logs, skipped, reached, presumed_start: found.presumed_start() };
    let horizon = twins.newest();
    let scanned_from = (after > LocalSeq(0)).then_some(reached);
    guard.horizon = horizon;
    guard.scanned_from = scanned_from;
    // Nothing is compared if no twin is possible, or if a partial scan found no candidate later than `reached`.
    let Some(horizon) = horizon.filter(|horizon| *horizon > reached || scanned_from.is_none()) else {
        let refuted = Box::pin(holes.find(&twins, recheck.seen)).await?;
        refuse_refuted(start, refuted, floors)?;
        return Ok(Some(DedupGuard { horizon: None, ..guard }));
    };

    let mut prefix = TwinPrefix::new(descriptor.source().map_or(0, |source| source.created));
    let mut manifests = ManifestReader::new(connection, descriptor, wanted, cursor.head);
    loop {
        let state = logs.borrow().iter().find(|state| state.descriptor == *descriptor).cloned();
        let announced = state.as_ref().and_then(|state| state.head).map(|head| head.seq).max(recheck.seen);
        // Past the announced end, wait only if the last record had no twin (`is_open`), as a later twin may cover it.
        let grace = match state {
            _ if announced >= Some(guard.compared) => None,
            Some(state) if prefix.is_open() && !state.closed => {
                Some(if state.pending.is_some_and(|pending| pending > 0) { BACKLOG_GRACE } else { SIGNING_GRACE })
            }
            _ => break,
        };
        let Some(operation) = manifests.next(grace).await? else { break };
        for record in operation.records() {
            if !progress.covered.iter().any(|through| precedes(record.position, *through)) {
                twins.compare(record, &mut prefix).await?;
            }
        }
        guard.compared = operation.seq().next();
        if operation.through().time >= horizon {
            guard.horizon = None;
            break;
        }
    }
    drop(manifests);
    let last_compared = guard.compared.0.checked_sub(1).map(OpSeq).max(recheck.seen);
    let refuted = Box::pin(holes.find(&twins, last_compared)).await?;
    if refuse_refuted(start, refuted, floors)? {
        return Ok(Some(guard));
    }
    let Watermarks { mut verified, unverified, unrecorded } = twins.watermarks(prefix).await?;
    refuse_unrecorded(start, unrecorded, &mut verified)?;
    guard.unverified = apply_start(start, unverified, &mut verified);
    let awaited = guard.awaited_until(&logs.borrow(), provider, cursor, progress);
    // Watermarks are not stored, so a session that ends before it has passed them leaves them to the next.
    let unpassed = verified.iter().map(|floor| floor.through.time).max();
    guard.uncompared_until = guard.horizon.and(twins.newest_unattributed_twin).max(awaited).max(unpassed);
    for floor in verified {
        info!(
            parent: recovery.subscription.status.span(),
            code = "history_already_present",
            through = floor.through.seq.0,
            "destination stream already contains the author's earlier messages; resuming after them"
        );
        floors.push(floor);
    }
    Ok(Some(guard))
}

/// The latest source timestamp after `reached` up to which another author has delivered the log's subjects.
async fn delivered_ahead(
    recovery: &Recovery<'_>,
    reached: u64,
    cursor: &Cursor,
    connection: &Connection,
    logs: &watch::Receiver<Vec<LogState>>,
) -> Result<Option<u64>, ApplyError> {
    let descriptor = recovery.descriptor;
    let (mut related, unconfirmed): (Vec<&OtherLog>, Vec<&OtherLog>) = recovery
        .predecessors
        .iter()
        .filter(|other| !other.descriptor.same_origin(descriptor) && other.through.time > reached)
        .partition(|other| other.is_own || other.has_source_id_of(descriptor));
    // Without a checkpoint, everything is compared anyway.
    if reached > 0 {
        related.extend(same_source::confirm(recovery, unconfirmed, cursor, connection, logs).await?);
    }
    Ok(related.iter().map(|other| other.through.time).max())
}

/// Where no message can decide whether watermarks hold, the operator does with `start`. Adds those that it confirms to
/// `floors`, and returns those that it leaves open.
fn apply_start(start: Start, doubtful: Vec<Floor>, floors: &mut Vec<Floor>) -> Vec<Floor> {
    let mut undecided = Vec::new();
    for floor in doubtful {
        match start {
            Start::Sequence(1) => {}
            Start::Sequence(first) if first > floor.through.seq.0 => floors.push(floor),
            _ => undecided.push(floor),
        }
    }
    undecided
}

/// Fails on the watermarks of an unknown subscriber, unless `start` decides. That must precede the first commit, after
/// which its messages look like this subscription's.
fn refuse_unrecorded(start: Start, unrecorded: Vec<Floor>, floors: &mut Vec<Floor>) -> Result<(), ApplyError> {
    let through = apply_start(start, unrecorded, floors).iter().map(|floor| floor.through.seq).max();
    through.map_or(Ok(()), |through| Err(ApplyError::HistoryUnrecorded(through)))
}

/// Fails on a watermark that a [hole](holes) refutes, unless `start` decides. Returns whether the operator accepts
/// duplicates. No watermark holds then, because any may rest on the same messages.
fn refuse_refuted(start: Start, refuted: Option<Floor>, floors: &mut Vec<Floor>) -> Result<bool, ApplyError> {
    let repeats = refuted.is_some() && start == Start::Sequence(1);
    if repeats {
        floors.clear();
    }
    refuse_unrecorded(start, Vec::from_iter(refuted), floors)?;
    Ok(repeats)
}

impl DedupGuard {
    /// The source timestamp up to which history that the provider does not have yet may have twins, as in a seed.
    fn awaited_until(
        &self,
        logs: &[LogState],
        provider: &Provider,
        cursor: &Cursor,
        progress: &Progress,
    ) -> Option<u64> {
        let at_author =
            logs.iter().find(|log| log.descriptor == self.descriptor && !log.closed && !provider.is_replica());
        if at_author.is_some_and(|log| log.pending == Some(0) && log.head.is_none_or(|head| head.seq < self.compared)) {
            None
        } else if cursor.local == LocalSeq(0) {
            self.horizon
        } else {
            // Unrelated messages that are stored later must not prolong the comparison.
            self.horizon.min(progress.uncompared_until)
        }
    }

    /// Sets the watermarks below which the session writes nothing.
    pub fn with_floors(self, floors: &[Floor]) -> Self {
        if self.unverified.is_empty() { self } else { Self { floors: floors.to_vec(), ..self } }
    }

    /// Checks a batch before it is applied. Returns whether later ones need checking too.
    /// Fails with [`ApplyError::Recheck`] if the log has to be compared again first.
    pub fn check(&self, cx: &Context, subscription: &Subscription, batch: &Batch) -> Result<bool, ApplyError> {
        // The applier rejects what does not decode or verify.
        let Ok(operation) = Operation::read_stored(batch.operation.clone()) else { return Ok(true) };
        let mut records = operation.records().iter().zip(&batch.slots);
        let Some((first, _)) = records.find(|(_, slot)| matches!(slot, Slot::Present(..))) else { return Ok(true) };
        let time = first.position.time;
        let is_copied = self.copied_before(cx, subscription).is_some_and(|before| time < before);
        let needs_full_scan = self.scanned_from.is_some_and(|from| time < from);
        let is_uncompared = operation.seq() >= self.compared && self.horizon.is_some_and(|horizon| time <= horizon);
        // Records that a rival may write too need the destination's exclusive lock, and other records must release it.
        if is_copied != self.recheck.exclusive || needs_full_scan || is_uncompared {
            let full_scan = self.recheck.full_scan || needs_full_scan;
            return Err(ApplyError::Recheck(Recheck { exclusive: is_copied, full_scan, seen: Some(operation.seq()) }));
        }
        self.check_unverified(&operation, batch)?;
        Ok(self.recheck.exclusive
            || time < start_time(&self.descriptor).max(self.horizon.unwrap_or_default())
            || self.unverified.iter().any(|floor| time <= floor.through.time))
    }

    /// Refuses a message that an earlier author has probably delivered. Skipping it could lose it, because two streams
    /// can have one id, and writing it could repeat it.
    fn check_unverified(&self, operation: &Operation, batch: &Batch) -> Result<(), ApplyError> {
        for (entry, slot) in operation.records().iter().zip(&batch.slots) {
            let Slot::Present(record, _) = slot else { continue };
            let holds = |floor: &&Floor| floor.holds(entry.position, record.subject());
            if let Some(floor) = self.unverified.iter().filter(holds).max_by_key(|floor| floor.through.seq)
                && !self.floors.iter().any(|floor| holds(&floor))
            {
                return Err(ApplyError::HistoryUnverified { filter: floor.filter.clone(), through: floor.through.seq });
            }
        }
        Ok(())
    }

    /// Whether the other subscriptions of the destination wait for this one.
    pub fn is_exclusive(&self) -> bool {
        self.recheck.exclusive
    }

    /// Ends exclusive access once the log is committed up to `next` and has nothing more.
    /// The [`ApplyError::Recheck`] restarts the session with shared access.
    pub fn check_idle(&self, next: OpSeq, state: Option<&LogState>) -> Result<(), ApplyError> {
        let announced = state.and_then(|state| state.head).map(|head| head.seq).max(self.recheck.seen);
        if self.recheck.exclusive && announced < Some(next) {
            Err(ApplyError::Recheck(Recheck::default()))
        } else {
            Ok(())
        }
    }

    /// The timestamp before which the log's records may be copies of a rival's. Two subscriptions that wrote those at
    /// the same time would not see each other's.
    fn copied_before(&self, cx: &Context, subscription: &Subscription) -> Option<u64> {
        let source = self.descriptor.source()?;
        let rivals = rivals(cx, subscription);
        // Copies predate the source's Created time, but some NATS versions keep that in a restore. So if a rival has an
        // earlier log with the same time (the original), they are only known to predate the start of this log.
        let is_original = |log: &LogDescriptor| {
            log.epoch < self.descriptor.epoch && log.source().is_some_and(|other| other.created == source.created)
        };
        let has_original =
            rivals.iter().flat_map(|rival| rival.replicas.all()).any(|replica| is_original(&replica.descriptor));
        (!rivals.is_empty()).then(|| if has_original { start_time(&self.descriptor) } else { source.created })
    }
}
