//! Selects the log that an author writes to: the newest if it can be continued safely, otherwise a new one.

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::record::Position;
use rhio_core::log::session::Mismatch;
use rhio_core::log::start::next_epoch;
use rhio_core::log::tail::Tail;
use rhio_core::wire::state::LogState;

use super::recover::{Continuity, Evidence, RolloverReason, TailRecord, recover};
use super::source::{SourceEnd, tail_record};

/// Maximum closed logs retained for late subscribers.
pub const MAX_CLOSED: usize = 32;

/// A non-empty log of this node.
#[derive(Clone, Debug)]
pub struct KnownLog {
    /// The log's descriptor.
    pub descriptor: LogDescriptor,
    /// Where it ends.
    pub tail: Tail,
    /// Sequence number of its last commit in the state stream.
    pub state_seq: u64,
}

/// Access to an author's logs in its state stream, and to their subscribers.
pub trait OwnLogs {
    /// A failed request.
    type Error;

    /// The descriptors of all of this node's logs, oldest epoch first.
    fn descriptors(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// Where a log ends, and the sequence number of its last commit; `None` when it is empty.
    fn end(&self, log: &LogDescriptor) -> impl Future<Output = Result<Option<(Tail, u64)>, Self::Error>>;

    /// The position stored by [`note`](Self::note); `None` if there is none from the current run of the NATS server.
    fn noted(&self, log: LogId) -> impl Future<Output = Result<Option<Position>, Self::Error>>;

    /// Records that a log was started or continued after a position, in the current run of the NATS server.
    fn note(&self, log: LogId, after: Position) -> impl Future<Output = Result<(), Self::Error>>;

    /// Stores a new log's descriptor.
    fn describe(&self, log: &LogDescriptor) -> impl Future<Output = Result<(), Self::Error>>;

    /// Deletes a log and its metadata.
    fn forget(&self, log: &LogDescriptor) -> impl Future<Output = Result<(), Self::Error>>;

    /// [Reclaims](rhio_core::wire::reclaim::take_back) lost operations from every subscriber and appends them. Returns whether all
    /// responded.
    fn take_back(&self, log: &mut KnownLog) -> impl Future<Output = Result<bool, Self::Error>>;
}

/// The parameters of [`find_log`].
#[derive(Clone, Debug)]
pub struct WantedLog {
    /// The author.
    pub author: PublicKey,
    /// The source stream and filter.
    pub about: Source,
    /// A mismatch between a subscriber's copy and the newest log, which puts its tail in doubt.
    pub doubt: Option<Mismatch>,
    /// Milliseconds since the Unix epoch.
    pub now: u64,
    /// Maximum closed logs to retain, normally [`MAX_CLOSED`]. With 0, a new log replaces all existing ones.
    pub max_closed: usize,
}

/// How the writable log was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The newest log is continued.
    Continued,
    /// An empty log from an earlier rollover is reused.
    Spare,
    /// A new log was started.
    Begun(RolloverReason),
}

/// A log to write to.
#[derive(Clone, Debug)]
pub struct Writable {
    /// The log's descriptor.
    pub descriptor: LogDescriptor,
    /// Where it ends.
    pub tail: Tail,
    /// The consumer starts after this position.
    pub after: Position,
    /// Sequence number of its last commit in the state stream; 0 for none.
    pub state_seq: u64,
    /// The logs before it.
    pub closed: Vec<LogState>,
    /// How the log was chosen.
    pub origin: Origin,
}

struct Logs {
    /// The non-empty logs, oldest first.
    known: Vec<KnownLog>,
    /// An empty log from the server's current run, with its start position.
    spare: Option<(LogDescriptor, Position)>,
    /// The highest epoch, including empty logs.
    epoch: Option<u64>,
}

impl KnownLog {
    fn closed(&self) -> LogState {
        LogState {
            descriptor: self.descriptor.clone(),
            closed: true,
            head: self.tail.head,
            through: self.tail.through,
            total: self.tail.total,
            pending: Some(0),
            consumed: false,
            settled: None,
        }
    }
}

/// Whether a log belongs to this incarnation of its stream.
fn is_same_incarnation(descriptor: &LogDescriptor, about: &Source) -> bool {
    descriptor.source().is_some_and(|source| source.created == about.created)
}

/// Finds the log to continue, or starts one.
///
/// # Errors
/// When a stream request fails, or another process writes to the log.
pub async fn find_log<L, S>(own: &L, source: &S, wanted: &WantedLog) -> Result<Writable, L::Error>
where
    L: OwnLogs,
    S: SourceEnd,
    L::Error: From<S::Error>,
{
    let mut logs = known_logs(own, wanted).await?;
    let plan = match wanted.max_closed {
        0 => Continuity::Begin { after: Position::default(), reason: RolloverReason::Outgrown },
        _ => recover(gather_evidence(own, source, wanted, &mut logs).await?),
    };
    match (plan, logs.known.pop()) {
        (Continuity::Continue(tail), Some(last)) => {
            own.note(last.descriptor.id(), tail.through).await?;
            let closed = logs.known.iter().map(KnownLog::closed).collect();
            let KnownLog { descriptor, state_seq, .. } = last;
            Ok(Writable { descriptor, tail, after: tail.through, state_seq, closed, origin: Origin::Continued })
        }
        (plan, last) => {
            logs.known.extend(last);
            roll_over(own, wanted, logs, plan).await
        }
    }
}

/// Loads the publication's logs and deletes the empty ones. The newest empty log is kept as a spare if it is from the
/// server's current run and the current stream incarnation, and no non-empty log follows it.
async fn known_logs<L: OwnLogs>(own: &L, wanted: &WantedLog) -> Result<Logs, L::Error> {
    let mut logs = Logs { known: Vec::new(), spare: None, epoch: None };
    let ours = |about: &Source| about.stream == wanted.about.stream && about.filter == wanted.about.filter;
    for descriptor in own.descriptors().await? {
        if !descriptor.source().is_some_and(ours) {
            continue;
        }
        logs.epoch = logs.epoch.max(Some(descriptor.epoch));
        if let Some((tail, state_seq)) = own.end(&descriptor).await? {
            logs.known.push(KnownLog { descriptor, tail, state_seq });
            continue;
        }
        let usable = own.noted(descriptor.id()).await?.filter(|_| is_same_incarnation(&descriptor, &wanted.about));
        let unused = match usable {
            Some(after) => logs.spare.replace((descriptor, after)).map(|(before, _)| before),
            None => Some(descriptor),
        };
        if let Some(unused) = unused {
            own.forget(&unused).await?;
        }
    }
    let followed = |spare: &mut (LogDescriptor, Position)| {
        logs.known.last().is_some_and(|last| spare.0.epoch < last.descriptor.epoch)
    };
    if let Some((unused, _)) = logs.spare.take_if(followed) {
        own.forget(&unused).await?;
    }
    Ok(logs)
}

/// Collects the evidence for continuing the newest log. Reclaimed operations advance its tail.
async fn gather_evidence<L, S>(own: &L, source: &S, wanted: &WantedLog, logs: &mut Logs) -> Result<Evidence, L::Error>
where
    L: OwnLogs,
    S: SourceEnd,
    L::Error: From<S::Error>,
{
    let mut evidence = Evidence { tail: None, same_server: true, all_answered: true, record: TailRecord::Stored };
    let Some(last) = logs.known.last_mut().filter(|log| is_same_incarnation(&log.descriptor, &wanted.about)) else {
        return Ok(evidence);
    };
    if logs.spare.is_some() {
        // The spare shows that an earlier recovery already closed this log.
        (evidence.same_server, evidence.all_answered) = (false, false);
    } else {
        evidence.same_server = wanted.doubt.is_none() && own.noted(last.descriptor.id()).await?.is_some();
        if !evidence.same_server {
            evidence.all_answered = own.take_back(last).await? && wanted.doubt != Some(Mismatch::Diverged);
        }
    }
    evidence.tail = Some(last.tail);
    evidence.record = tail_record(source, last.tail).await?;
    Ok(evidence)
}

/// Starts a new log, or reuses the spare.
async fn roll_over<L: OwnLogs>(
    own: &L,
    wanted: &WantedLog,
    logs: Logs,
    plan: Continuity,
) -> Result<Writable, L::Error> {
    let Logs { known, spare, epoch } = logs;
    let (mut after, reason) = match plan {
        Continuity::Begin { after, reason } => (after, reason),
        Continuity::Continue(tail) => (tail.through, RolloverReason::First),
    };
    let full = known.len() >= wanted.max_closed;
    // Sign the whole stream again: the point of divergence is unknown, and records listed only by deleted logs would
    // never reach a late subscriber. Subscribers skip duplicates.
    if wanted.doubt == Some(Mismatch::Diverged) || full {
        after = Position::default();
    }
    let mut closed: Vec<_> = known.iter().map(KnownLog::closed).collect();
    let tail = Tail::default();
    let state_seq = 0;
    if let Some((descriptor, noted)) = spare.filter(|_| !full && wanted.doubt.is_none()) {
        // A restore may have shortened the stream since, without a restart of the server.
        let after = if after.seq < noted.seq { after } else { noted };
        return Ok(Writable { descriptor, tail, after, state_seq, closed, origin: Origin::Spare });
    }
    let descriptor = LogDescriptor::messages(wanted.author, next_epoch(wanted.now, epoch), wanted.about.clone());
    own.describe(&descriptor).await?;
    // The new log skips what the earlier logs cover, so check that they still exist. If the state stream was lost since
    // they were read, a late subscriber would miss their records. Any later loss removes the new log too.
    if after != Position::default() {
        let stored = own.descriptors().await?;
        if !known.iter().all(|log| stored.contains(&log.descriptor)) {
            after = Position::default();
            closed.retain(|log| stored.contains(&log.descriptor));
        }
    }
    own.note(descriptor.id(), after).await?;
    if full {
        closed.clear();
        for log in &known {
            own.forget(&log.descriptor).await?;
        }
    }
    Ok(Writable { descriptor, tail, after, state_seq, closed, origin: Origin::Begun(reason) })
}

#[cfg(test)]
mod tests;
