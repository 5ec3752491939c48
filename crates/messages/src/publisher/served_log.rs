//! Serves one of this node's signed logs, with its messages, to one subscriber.
//!
//! Recent batches come from a ring buffer. Older records are read from the source stream again and checked against
//! their digests. An [omission](rhio_core::log::omission) lists the records that the subscriber's filter leaves out.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_core::id::{LocalSeq, LogId, OpHash, OpSeq, PublicKey, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::losses::Lost;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::{Position, SourceRecord};
use rhio_core::log::session::Mismatch;
use rhio_core::log::tail::Tail;
use rhio_core::subject::Filter;
use rhio_core::wire::select::{Selected, Selection};
use rhio_core::wire::{CloseCode, Watermark, encode_batch_chunks};
use rhio_messages_proto::queue::LogOffset;
use rhio_messages_proto::queue::sent::RequestedPayloads;
use rhio_nats::lease::Lease;
use rhio_nats::sink::forwarded::{ForwardedReader, ForwardedRecords};
use rhio_nats::source::{History, SourceError, SourceStream};
use rhio_nats::state::LogSubject;
use rhio_net::Incoming;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::server::{
    self, CATCH_UP_PRIORITY, EncodedBatch, LogAccess, LogRequest, PreparedBatch, ServedLog,
};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::diagnostic::Diagnostic;
use rhio_replication::status::traces::Traces;
use rhio_replication::status::{Absence, AbsenceRule, Count, EntryStatus};
use tokio::sync::watch;
use tokio::time::Instant;

use super::sent::SentStore;
use crate::context::Context;
use crate::publication::lineage::Returned;
use crate::publication::live_log::{LiveLog, LogProgress};
use crate::publication::{Logs, Publication};

/// How long the source's first sequence is cached. There may be thousands of small operations per second.
const BOUNDS_TTL: Duration = Duration::from_millis(100);

/// One subscriber's view of a stream's log.
struct ServedMessages {
    publication: Arc<Publication>,
    traces: Traces,
    lease: Lease,
    log: LogId,
    epoch: u64,
    subject: LogSubject,
    /// The log's filter.
    filter: Filter,
    /// The records that the subscriber wants.
    selection: Selection,
    /// Tells lost messages from those that predate the subscriber (`History`), or that the source removes by design.
    absence: AbsenceRule,
    /// Signs omissions, so that the subscriber can forward the rest; `None` if forwarding is disabled.
    signer: Option<SigningKey>,
    /// `None` for a closed log.
    live: Option<Arc<LiveLog>>,
    progress: watch::Receiver<LogProgress>,
    /// `None` if the log's stream no longer exists, so that all its records are gone.
    source: Option<SourceStream>,
    /// The records of a closed log that were copied back from a subscriber, and so have other sequences now.
    returned: Option<ForwardedRecords>,
    /// The cached result of [`Self::first_retained`], and when it was read.
    first_retained: Mutex<Option<(SourceSeq, Instant)>>,
    /// For a queue: the stored record of which messages this subscriber was sent.
    sent: Option<SentStore>,
}

/// A subscriber's request for a log.
struct MessagePull {
    peer: PublicKey,
    log: LogId,
    /// The first operation that the subscriber lacks.
    next: OpSeq,
    filter: Filter,
    /// The watermarks up to which it has the records from earlier logs.
    watermarks: Vec<Watermark>,
}

pub fn serve<'a>(
    cx: &'a Context,
    incoming: &'a mut Incoming,
    request: &'a LogRequest,
    publication: Arc<Publication>,
    filter: Filter,
    watermarks: Vec<Watermark>,
) -> BoxFuture<'a, Result<(), SessionError>> {
    Box::pin(async move {
        let LogRequest { log, next, .. } = *request;
        let pull = MessagePull { peer: incoming.peer, log, next, filter, watermarks };
        let source = ServedMessages::open(cx, publication, pull).await?;
        server::serve(&cx.replication, incoming, request, &source).await
    })
}

/// Reads the records of consecutive operations.
pub struct Payloads {
    history: Option<History>,
    returned: Option<ForwardedReader>,
    /// The records of the operations that are loaded next.
    prefetched: Vec<SourceRecord>,
}

/// The parts of [`ServedMessages`] that differ between the live log and a closed one.
struct LogSource<'a> {
    descriptor: &'a LogDescriptor,
    filter: &'a Filter,
    progress: watch::Receiver<LogProgress>,
    source: Option<SourceStream>,
    returned: Option<ForwardedRecords>,
}

async fn open_closed<'a>(
    cx: &Context,
    publication: &Publication,
    logs: &'a Logs,
    log: LogId,
) -> Result<LogSource<'a>, SessionError> {
    let unavailable = || SessionError::Refused(CloseCode::Unavailable);
    let closed = logs.closed.iter().find(|closed| closed.descriptor.id() == log).ok_or_else(unavailable)?;
    let about = closed.descriptor.source().ok_or_else(unavailable)?;
    let filter = &about.filter;
    let name = &publication.stream;
    // A missing or unidentified stream may be in the middle of a restore, so its records are not known to be gone.
    let stream = match SourceStream::open(&cx.client, name, &publication.filter).await {
        Ok(stream) if stream.created() == logs.lineage.created => stream,
        Ok(_) | Err(SourceError::Missing(_)) => return Err(unavailable()),
        Err(error) => return Err(error.into()),
    };
    // A stream's id is its first `Created` time. A log with another id belongs to a deleted stream of the same name.
    let source = (about.created == logs.lineage.id).then_some(stream);
    let returned = match logs.lineage.returned_in(&closed.descriptor) {
        Some(Returned { incarnation, first, last, .. }) => {
            let records = ForwardedRecords::open(&cx.client, name, filter, incarnation.clone(), filter.clone()).await?;
            Some(records.within(LocalSeq(*first), LocalSeq(*last)))
        }
        None => None,
    };
    let tail = Tail { head: closed.head, through: closed.through, total: closed.total };
    // The sender can be dropped, because a closed log never changes.
    let (_, progress) = watch::channel(LogProgress { tail, pending: Some(0), is_signing: false });
    Ok(LogSource { descriptor: &closed.descriptor, filter, progress, source, returned })
}

impl ServedMessages {
    /// Opens one of the publication's logs for a pull. Fails if the publication no longer has the log.
    async fn open(cx: &Context, publication: Arc<Publication>, pull: MessagePull) -> Result<Self, SessionError> {
        let MessagePull { peer, log, next, filter, watermarks } = pull;
        let logs = publication.logs().borrow().clone();
        let is_new = next == OpSeq(0) && watermarks.is_empty();
        let is_shared = publication.is_shared();
        let wanted = RequestedPayloads::new(&filter, &watermarks);
        // Messages leave by design if newer ones replace them, or if another subscriber may take them from a queue.
        let removes = |source: &SourceStream| source.info().replaces || source.is_queue() && is_shared;
        let live = logs.live.clone().filter(|live| live.log == log);
        let LogSource { descriptor, filter: covered, progress, source, returned } = match &live {
            Some(live) => LogSource {
                descriptor: &live.descriptor,
                filter: &publication.filter,
                progress: live.progress(),
                source: Some(live.source.clone()),
                returned: None,
            },
            None => open_closed(cx, &publication, &logs, log).await?,
        };
        let head = progress.borrow().tail.head;
        let sent = match &source {
            Some(source) => Box::pin(SentStore::open(cx, &publication, descriptor, source, peer, wanted)).await?,
            None => None,
        };
        Ok(Self {
            absence: AbsenceRule::new(is_new, head, source.as_ref().is_some_and(removes)),
            log,
            epoch: descriptor.epoch,
            subject: cx.state.own_subject(log),
            filter: covered.clone(),
            selection: Selection::new(filter, watermarks, covered),
            signer: (!cx.replication.forwarding.valid_for.is_zero()).then(|| cx.key.clone()),
            traces: cx.traces.clone(),
            lease: cx.lease.clone(),
            live,
            progress,
            source,
            returned,
            first_retained: Mutex::default(),
            sent,
            publication,
        })
    }

    /// The sequence before which the source's limits have dropped all messages; `u64::MAX` if the stream is gone. It is
    /// 0 for a log with `returned` records, whose sequences are not comparable with the stream's.
    async fn first_retained(&self) -> Result<SourceSeq, SourceError> {
        if self.returned.is_some() {
            return Ok(SourceSeq(0));
        }
        let Some(source) = &self.source else { return Ok(SourceSeq(u64::MAX)) };
        let known = *self.first_retained.lock();
        if let Some((first, read_at)) = known
            && read_at.elapsed() < BOUNDS_TTL
        {
            return Ok(first);
        }
        let read_at = Instant::now();
        let bounds = source.bounds().await?;
        // A queue without limits drops nothing. Its missing messages were consumed.
        let first = if bounds.is_queue && !bounds.may_lose { SourceSeq(0) } else { bounds.first };
        *self.first_retained.lock() = Some((first, read_at));
        Ok(first)
    }

    /// Adds the records that the stream holds as returned messages and not at their own sequences.
    async fn add_returned(
        &self,
        reader: &mut Option<ForwardedReader>,
        operation: &Operation,
        records: &mut Vec<SourceRecord>,
    ) -> Result<(), SourceError> {
        let Some(returned) = &self.returned else { return Ok(()) };
        records.retain(|record| {
            operation.records().binary_search_by_key(&record.position, |entry| entry.position).is_ok()
        });
        let is_read = |position: Position| records.binary_search_by_key(&position, |record| record.position).is_ok();
        let mut missing = operation.records().to_vec();
        missing.retain(|entry| !self.selection.is_below_watermarks(entry.position) && !is_read(entry.position));
        let Some(first) = missing.first() else { return Ok(()) };
        let reader = match reader {
            Some(reader) => reader,
            None => reader.insert(returned.seek(first.position.seq).await?),
        };
        records.extend(reader.records(&missing).await?);
        records.sort_unstable_by_key(|record| record.position);
        Ok(())
    }

    /// Whether the log is unchanged since the session began. A recovery replaces the `LiveLog` even if it keeps the
    /// log's id.
    fn is_served(&self, logs: &Logs) -> bool {
        match &self.live {
            Some(live) => logs.live.as_ref().is_some_and(|now| Arc::ptr_eq(now, live)),
            None => logs.closed.iter().any(|closed| closed.descriptor.id() == self.log),
        }
    }

    fn frame(&self, operation: &Operation, selected: &[Selected], records: &[SourceRecord]) -> Vec<Bytes> {
        let signed = self.signer.as_ref().and_then(|key| {
            let omission = self.selection.omission(operation, selected)?;
            Some(SignedOmission::sign(key, omission))
        });
        let slots = selected.iter().map(|slot| slot.slot(records));
        encode_batch_chunks(operation.raw(), slots, signed.as_ref().map(SignedOmission::raw))
    }

    /// Reports that the stream has another message than the signed one.
    fn altered(&self, position: Position) -> SessionError {
        let error = SessionError::Altered { stream: self.publication.stream.clone(), position };
        self.publication.status.report_error(&Diagnostic::from(&error));
        error
    }
}

/// Tells the generic log server where the log is stored, what its head is, and who may read it.
impl LogAccess for ServedMessages {
    type Watch = (watch::Receiver<LogProgress>, watch::Receiver<Logs>);

    fn status(&self) -> &EntryStatus {
        &self.publication.status
    }

    fn access_list(&self) -> &AccessList {
        &self.publication.access_list
    }

    fn subject(&self) -> &LogSubject {
        &self.subject
    }

    fn watch(&self) -> Self::Watch {
        (self.progress.clone(), self.publication.logs())
    }

    fn head(&self, watch: &mut Self::Watch) -> Result<Option<Head>, CloseCode> {
        let (progress, _) = watch;
        Ok(progress.borrow_and_update().tail.head)
    }

    /// Waits until the head or the subscriber's access may have changed. Fails once the log is no longer served.
    async fn changed(&self, watch: &mut Self::Watch, _: &PublicKey) -> Result<(), CloseCode> {
        let (progress, logs) = watch;
        // This also sees a change that happened during a send.
        if !self.is_served(&logs.borrow()) {
            return Err(CloseCode::Unavailable);
        }
        let changed = tokio::select! {
            changed = progress.changed(), if self.live.is_some() => changed,
            changed = logs.changed() => changed,
        };
        changed.map_err(|_| CloseCode::Unavailable)
    }
}

impl ServedLog for ServedMessages {
    type PayloadReader = Payloads;
    const PRIORITY: i32 = CATCH_UP_PRIORITY;

    fn wanted(&self) -> Option<&Filter> {
        Some(self.selection.filter())
    }

    /// Whether a subscriber that is ahead of this node makes it `recover` the log. That is needless for a closed log.
    fn is_author(&self) -> bool {
        self.live.is_some()
    }

    /// A subscriber has proven that it has a signed operation which this log lacks. Wakes the signer to recover it.
    fn recover(&self, refusal: Mismatch) {
        let Some(live) = &self.live else { return };
        match refusal {
            Mismatch::Behind => live.behind.notify_one(),
            Mismatch::Diverged => live.diverged.notify_one(),
        }
    }

    fn payload_reader(&self) -> Self::PayloadReader {
        // A narrower filter reads less; a wider one must not read what the log does not cover.
        let wanted = self.selection.filter();
        let filter = if self.filter.covers(wanted) { wanted } else { &self.filter };
        let history = self.source.as_ref().map(|source| source.history(filter));
        Payloads { history, returned: None, prefetched: Vec::new() }
    }

    /// A queue is read with individual requests, and what is sent is recorded first. Both are cheaper in groups.
    fn is_grouped(&self) -> bool {
        self.sent.is_some()
    }

    /// Reads from the source stream the records of the operations that `load` gets next.
    async fn prefetch(&self, payloads: &mut Payloads, operations: &[&Operation]) -> Result<(), SessionError> {
        let Some(history) = &mut payloads.history else { return Ok(()) };
        let entries: Vec<_> = operations.iter().flat_map(|operation| operation.records()).copied().collect();
        payloads.prefetched =
            history.records(&entries, |position| self.selection.is_below_watermarks(position)).await?;
        Ok(())
    }

    /// Verifies an operation's prefetched records, counts the missing ones, and encodes the frame to send.
    async fn load(
        &self,
        payloads: &mut Payloads,
        operation: &Operation,
        _: Option<&Bytes>,
    ) -> Result<EncodedBatch, SessionError> {
        let Payloads { returned, prefetched, .. } = payloads;
        let listed = prefetched.partition_point(|record| record.position.seq <= operation.through().seq);
        let mut records: Vec<_> = prefetched.drain(..listed).collect();
        self.add_returned(returned, operation, &mut records).await?;
        // The stream was read under the subscriber's filter, so unwanted records are absent too (`Outside`). Those
        // before the stream's first sequence become `Dropped`, because they may have been wanted.
        let mut selected = self.selection.select(operation, &records);
        check(operation, &selected, &records).map_err(|position| self.altered(position))?;
        if selected.contains(&Selected::Outside) {
            self.selection.mark_dropped(operation, &mut selected, self.first_retained().await?);
        }
        // A stale leader would report as lost what its successor has delivered and removed from the queue.
        if !self.lease.is_held() {
            return Err(SessionError::Refused(CloseCode::Shutdown));
        }
        let gone = selected.iter().filter(|slot| matches!(slot, Selected::Gone | Selected::Dropped)).count() as u64;
        let gone = Lost { unfetched: gone, ..Lost::default() };
        // Under a narrower filter than the log's, a missing record may be unwanted, so it is only possibly lost.
        match self.selection.is_whole() {
            true => self.publication.status.count_absent(gone, self.absence.of(operation.seq())),
            false if self.absence.of(operation.seq()) == Absence::History => {}
            false => self.publication.status.count_possibly_lost(gone),
        }
        let frame = self.frame(operation, &selected, &records);
        Ok(EncodedBatch { frame, count: count_selected(&selected, &records), selected })
    }

    fn cached_hash(&self, seq: OpSeq) -> Option<OpHash> {
        Some(self.live.as_ref()?.recent(seq)?.operation.hash())
    }

    /// Operation `next` from the ring buffer, if it was just signed and not before the session began (`connected`), or
    /// if it has left a queue. Any other is read from the stream again, where its messages may have been erased. The
    /// ring holds the bytes that were hashed, so they need no verification.
    fn cached(&self, next: OpSeq, connected: Instant) -> Option<PreparedBatch> {
        let live = self.live.as_ref()?;
        live.record_sent(next);
        let recent = live.sendable(next, connected)?;
        let selected = self.selection.select(&recent.operation, &recent.records);
        let frame = self.frame(&recent.operation, &selected, &recent.records);
        let count = count_selected(&selected, &recent.records);
        Some((Arc::clone(&recent.operation), EncodedBatch { frame, count, selected }))
    }

    /// The subscriber has the log up to, but not including, operation `next`.
    async fn resumed(&self, next: OpSeq) -> Result<(), SessionError> {
        let Some(sent) = &self.sent else { return Ok(()) };
        Ok(Box::pin(sent.resume(next)).await?)
    }

    /// Runs before these batches are sent. For a queue, it first stores which messages they contain.
    async fn sending(&self, group: &[PreparedBatch]) -> Result<(), SessionError> {
        let Some(sent) = &self.sent else { return Ok(()) };
        Ok(Box::pin(sent.add(group)).await?)
    }

    fn sent(&self, operation: &Operation, peer: &PublicKey, started: Instant, count: Count) {
        self.traces.sent(operation, peer, started, count);
        failpoint::hit("operation-sent");
    }

    /// The subscriber has acknowledged the log up to `head`, and may have skipped the messages up to `skipped`. For a
    /// queue, this reports which of the messages sent to it can now be acknowledged there.
    fn applied(&self, head: Head, skipped: Position) {
        failpoint::hit("applied-heard");
        let Some(sent) = &self.sent else { return };
        let logs = self.publication.logs();
        let logs = logs.borrow();
        if let Some(live) = logs.live.as_ref().filter(|live| live.source.is_queue() && self.is_served(&logs)) {
            live.record_commit(sent.acknowledged(LogOffset { epoch: self.epoch, operation: head.seq }, skipped));
        }
    }
}

/// Checks every selected record against its signed digest. The error is the position of the first mismatch.
fn check(operation: &Operation, selected: &[Selected], records: &[SourceRecord]) -> Result<(), Position> {
    let mut slots = operation.records().iter().zip(selected);
    let altered = slots.find(|(signed, slot)| slot.slot(records).is_ok_and(|it| it.digest() != signed.digest));
    altered.map_or(Ok(()), |(signed, _)| Err(signed.position))
}

pub fn count_selected(selected: &[Selected], records: &[SourceRecord]) -> Count {
    let slots = selected.iter().filter_map(|slot| slot.slot(records).ok());
    slots.fold(Count::default(), |sum, record| Count {
        messages: sum.messages + 1,
        bytes: sum.bytes + record.as_bytes().len() as u64,
    })
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_core::log::body::Body;
    use rhio_core::log::manifest::{Manifest, ManifestEntry};
    use rhio_core::log::record::CanonicalRecord;
    use rhio_core::log::total::Total;

    use super::*;

    fn record(seq: u64, text: &str) -> SourceRecord {
        let record = CanonicalRecord::encode("s.x", b"", text.as_bytes()).unwrap();
        SourceRecord { position: Position { seq: SourceSeq(seq), time: seq }, record }
    }

    fn signed(records: &[SourceRecord]) -> Operation {
        let entry = |record: &SourceRecord| ManifestEntry { position: record.position, digest: record.record.digest() };
        let content = Manifest::new(10, records.iter().map(entry).collect()).unwrap().into();
        let body = Body { before: Total::default(), content };
        Operation::sign(&SigningKey::from_bytes(&[7; 32]), LogId::from_bytes([1; 32]), None, 1, body)
    }

    #[test]
    fn a_record_that_differs_from_its_digest_is_not_sent() {
        let records = [record(1, "a"), record(2, "b"), record(4, "c")];
        let operation = signed(&records);
        let whole = Filter::parse("s.>").unwrap();
        let selection = Selection::new(whole.clone(), Vec::new(), &whole);
        let checked = |records: &[SourceRecord]| check(&operation, &selection.select(&operation, records), records);
        assert_eq!(checked(&records), Ok(()));
        assert_eq!(checked(&records[..2]), Ok(()), "a missing record is not sent");
        let altered = [records[0].clone(), record(2, "B"), records[2].clone()];
        assert_eq!(checked(&altered), Err(records[1].position));
    }
}
