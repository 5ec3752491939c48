//! Serves one log to one subscriber, on a QUIC stream. A log is an author's chain of signed operations, each of which
//! lists messages or objects; its head is the last one. This node is the author, or forwards a copy of the log.
//!
//! A session checks that the subscriber's replica of the log is a prefix. It then catches up from rhio's JetStream
//! state stream, where a commit holds one or more operations, and sends new ones from memory. A [`ServedLog`] adds the
//! payloads.

pub mod access_list;
mod flow_control;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use access_list::{AccessList, SessionGuard};
use bytes::Bytes;
use flow_control::FlowControl;
use parking_lot::Mutex;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::log::session::{Mismatch, Session, Step, Unsent};
use rhio_core::subject::Filter;
use rhio_core::wire::select::Selected;
use rhio_core::wire::{Batch, CloseCode, Frame};
use rhio_nats::state::{LogSubject, StateReader};
use rhio_net::protocol::skipped;
use rhio_net::{Connection, FrameReader, FrameWriter, Incoming, StreamError};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::context::Context;
use super::recovery;
use super::session_error::SessionError;
use crate::runtime::quotas::{QuotaPermit, Quotas};
use crate::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout, PeerTimeout, RESPONSE_TIMEOUT, within};
use crate::status::{Count, EntryStatus};

/// Live data goes after control frames.
pub const LIVE_PRIORITY: i32 = 1;
/// How long a failing session waits for the subscriber to apply what was sent.
const LINGER: Duration = Duration::from_secs(5);
/// Catch-up data goes after live data.
pub const CATCH_UP_PRIORITY: i32 = 0;
/// Concurrent catch-up sessions, in total and per peer. Each reads up to 3 MiB ahead.
const MAX_CATCH_UPS: (usize, usize) = (256, 64);
/// A catch-up session passes its permit to a waiting one after this long. Each turn creates two NATS consumers.
const CATCH_UP_TURN: Duration = Duration::from_secs(10);
/// An idle session frees its compression history after this long.
const HISTORY_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The operations and payload bytes at which a [group](ServedLog::is_grouped) is full.
const MAX_GROUP_OPERATIONS: usize = 64;
const MAX_GROUP_BYTES: u64 = 256 * 1024;

pub fn catch_ups() -> Quotas {
    Quotas::new(MAX_CATCH_UPS.0, MAX_CATCH_UPS.1)
}

pub struct LogRequest {
    pub log: LogId,
    /// The first missing operation.
    pub next: OpSeq,
    /// The hash of the operation before that.
    pub previous: Option<OpHash>,
}

pub struct EncodedBatch {
    /// The frame, in chunks.
    pub frame: Vec<Bytes>,
    pub count: Count,
    /// What the frame carries for each message. Empty for a catalog.
    pub selected: Vec<Selected>,
}

pub type PreparedBatch = (Arc<Operation>, EncodedBatch);

/// Where a served log is stored, how far it goes, and who may read it.
pub trait LogAccess: Send + Sync {
    /// Observes the log's head.
    type Watch: Send;

    fn status(&self) -> &EntryStatus;
    fn access_list(&self) -> &AccessList;
    fn admits(&self, reader: &PublicKey) -> bool {
        self.access_list().admits(reader)
    }
    /// Where the operations are stored.
    fn subject(&self) -> &LogSubject;

    fn watch(&self) -> Self::Watch;
    /// The last durable operation. Fails when the log is no longer served.
    fn head(&self, watch: &mut Self::Watch) -> Result<Option<Head>, CloseCode>;
    /// Waits until the head or the reader's access may have changed. Fails when the log is no longer served.
    fn changed(
        &self,
        watch: &mut Self::Watch,
        reader: &PublicKey,
    ) -> impl Future<Output = Result<(), CloseCode>> + Send;

    /// The state stream has lost a durable operation. A catalog's author starts a new log, and a forwarder refetches.
    fn state_lost(&self) {}
}

/// One subscriber's view of a log. Each kind of log implements it.
pub trait ServedLog: LogAccess {
    /// Reads the payloads of consecutive operations during catch-up.
    type PayloadReader: Send;
    /// The QUIC stream priority during catch-up.
    const PRIORITY: i32;
    /// Whether old operations are pruned. If not, a missing one is lost.
    const IS_PRUNED: bool = true;
    /// The subscriber's filter, for messages.
    fn wanted(&self) -> Option<&Filter> {
        None
    }

    /// The code for a subscriber whose replica is not a prefix of this log.
    fn refuse(&self, mismatch: Mismatch) -> CloseCode {
        match mismatch {
            // This node's log is the shorter one: the subscriber got further through another peer.
            Mismatch::Behind => CloseCode::Unavailable,
            Mismatch::Diverged => CloseCode::Diverged,
        }
    }
    /// Whether this node is the author, and so may have to recover the log.
    fn is_author(&self) -> bool {
        false
    }
    /// A subscriber has proven that the log lacks an operation that this node signed.
    fn recover(&self, _refusal: Mismatch) {}

    fn payload_reader(&self) -> Self::PayloadReader;
    /// Whether loading and sending cost round trips, which consecutive operations should share. Otherwise a backlog of
    /// small operations would grow faster than it is sent.
    fn is_grouped(&self) -> bool {
        false
    }
    /// These operations are loaded next.
    fn prefetch(
        &self,
        _payloads: &mut Self::PayloadReader,
        _operations: &[&Operation],
    ) -> impl Future<Output = Result<(), SessionError>> + Send {
        async { Ok(()) }
    }
    /// Reads an operation's payloads and verifies them. In a forwarded log, `omission` is the author's signed list of
    /// the operation's messages that its source no longer has.
    fn load(
        &self,
        payloads: &mut Self::PayloadReader,
        operation: &Operation,
        omission: Option<&Bytes>,
    ) -> impl Future<Output = Result<EncodedBatch, SessionError>> + Send;

    /// The subscriber is about to learn that the operations before `first` are pruned.
    fn skipping_to(&self, _first: &Operation) -> impl Future<Output = ()> + Send {
        async {}
    }

    fn cached_hash(&self, _seq: OpSeq) -> Option<OpHash> {
        None
    }
    /// The subscriber's part of operation `next`, if a session that began at `connected` may send it from memory.
    fn cached(&self, _next: OpSeq, _connected: Instant) -> Option<PreparedBatch> {
        None
    }

    /// The subscriber's replica is a prefix of the log, and ends before `next`.
    fn resumed(&self, _next: OpSeq) -> impl Future<Output = Result<(), SessionError>> + Send {
        async { Ok(()) }
    }
    /// These batches are about to be written to the connection.
    fn sending(&self, _group: &[PreparedBatch]) -> impl Future<Output = Result<(), SessionError>> + Send {
        async { Ok(()) }
    }
    /// An operation has been written to the connection. Preparing it began at `started`.
    fn sent(&self, operation: &Operation, peer: &PublicKey, started: Instant, count: Count);
    /// The subscriber has acknowledged everything up to `head`. It may have skipped the messages up to `skipped`.
    fn applied(&self, _head: Head, _skipped: Position) {}
}

pub fn without_payloads(operation: &Operation, count: Count) -> EncodedBatch {
    let frame = vec![Frame::Batch(Batch::bare(operation.raw().clone())).encode()];
    EncodedBatch { frame, count, selected: Vec::new() }
}

pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    request: &LogRequest,
    source: &impl ServedLog,
) -> Result<(), SessionError> {
    let Incoming { peer, writer, reader, connection } = incoming;
    let peer = *peer;
    let session = match open_session(cx, source, request.next, request.previous).await? {
        Ok(session) => session,
        Err(mismatch) => {
            if source.is_author() {
                verify_mismatch(cx, peer, connection, request, source, mismatch).await?;
            }
            return Err(SessionError::Refused(source.refuse(mismatch)));
        }
    };
    let from = session.next();
    debug!(parent: source.status().span(), %peer, log = %request.log.short(), from = from.0, "serving log");
    source.resumed(from).await?;
    let session = Mutex::new(session);
    let flow = Mutex::default();
    let serving = ServerSession { cx, peer, connection, source, session, flow, from, acked: Notify::new() };
    let guard = source.access_list().register(peer, source.wanted().cloned());
    tokio::select! {
        outcome = serving.send_or_linger(writer) => outcome,
        outcome = serving.receive_acks(reader, &guard) => outcome,
    }
}

/// Opens a session if the subscriber's replica is a prefix of the log. It ends before `next`, with the hash `previous`.
async fn open_session(
    cx: &Context,
    source: &impl ServedLog,
    next: OpSeq,
    previous: Option<OpHash>,
) -> Result<Result<Session, Mismatch>, SessionError> {
    let head = source.head(&mut source.watch()).map_err(SessionError::Refused)?;
    let before = hash_before(cx, source, head, next).await?;
    Ok(Session::open((next, previous), head, before))
}

/// Handles a subscriber that reports operations that the author lacks. Recovery stops the log for all readers, so it
/// starts only if the subscriber presents a signed one.
async fn verify_mismatch(
    cx: &Context,
    peer: PublicKey,
    connection: &Connection,
    request: &LogRequest,
    source: &impl ServedLog,
    mismatch: Mismatch,
) -> Result<(), SessionError> {
    let reason = match mismatch {
        Mismatch::Behind => "ahead of this node",
        Mismatch::Diverged => "conflicting",
    };
    let topic = format!("{}: {reason}", source.status().name());
    if cx.log_throttle.should_log(peer, &topic) {
        warn!(
            parent: source.status().span(),
            code = "subscriber_log_mismatch",
            peer = %peer,
            reason,
            "subscriber reports a log position that this node does not have; requesting signed proof before \
             recovering"
        );
    }
    let Some(last) = request.next.0.checked_sub(1).map(OpSeq) else { return Ok(()) };
    if let Some(proof) = recovery::request_proof(cx, connection, request.log, last).await
        && let Err(mismatch) = open_session(cx, source, proof.seq.next(), Some(proof.hash)).await?
    {
        source.recover(mismatch);
    }
    Ok(())
}

async fn hash_before(
    cx: &Context,
    source: &impl ServedLog,
    head: Option<Head>,
    next: OpSeq,
) -> Result<Option<OpHash>, SessionError> {
    let Some(wanted) = next.0.checked_sub(1).map(OpSeq) else { return Ok(None) };
    if let Some(hash) = source.cached_hash(wanted) {
        return Ok(Some(hash));
    }
    if let Some(head) = head.filter(|head| head.seq == wanted) {
        return Ok(Some(head.hash));
    }
    Ok(cx.state.hash_of(source.subject(), wanted).await?)
}

struct ServerSession<'a, S> {
    cx: &'a Context,
    peer: PublicKey,
    connection: &'a Connection,
    source: &'a S,
    session: Mutex<Session>,
    flow: Mutex<FlowControl>,
    /// The first operation requested.
    from: OpSeq,
    acked: Notify,
}

struct CatchUp<A> {
    reader: StateReader,
    payloads: A,
    next: OpSeq,
    _permit: QuotaPermit,
    turn_ends: Instant,
}

impl<S: ServedLog> ServerSession<'_, S> {
    /// Runs [`send`](Self::send). If a source message has changed since it was signed, every attempt fails there and
    /// resets the stream. That discards the data in flight, so the subscriber first gets time to apply it.
    async fn send_or_linger(&self, writer: &mut FrameWriter) -> Result<(), SessionError> {
        let outcome = self.send(writer).await;
        if matches!(outcome, Err(SessionError::Altered { .. })) {
            let applied = async {
                while !self.is_applied() {
                    self.acked.notified().await;
                }
            };
            let _ = tokio::time::timeout(LINGER, applied).await;
        }
        outcome
    }

    /// Whether everything sent is acknowledged.
    fn is_applied(&self) -> bool {
        let session = self.session.lock();
        session.next() == self.from || session.durable().is_some_and(|head| head.seq.next() >= session.next())
    }

    async fn send(&self, writer: &mut FrameWriter) -> Result<(), SessionError> {
        let mut watch = self.source.watch();
        let connected = Instant::now();
        let mut catch_up: Option<CatchUp<S::PayloadReader>> = None;
        loop {
            let head = self.source.head(&mut watch).map_err(SessionError::Refused)?;
            if !self.source.admits(&self.peer) {
                return Err(SessionError::Refused(CloseCode::Refused));
            }
            let next = self.session.lock().next();
            let started = Instant::now();
            let cached = self.source.cached(next, connected);
            let step = self.session.lock().step(head, cached.is_some().then_some(next));
            match step {
                // The operation is in the ring buffer of recent batches.
                Step::Ring(_) => {
                    let mut group = Vec::from_iter(cached);
                    while let Some(next) = self.next_in_group(group.iter().map(|(operation, _)| &**operation), head)
                        && let Some(prepared) = self.source.cached(next, connected)
                    {
                        group.push(prepared);
                    }
                    catch_up = None;
                    writer.set_priority(LIVE_PRIORITY);
                    self.deliver(writer, group, started).await?;
                }
                Step::Log(seq) => {
                    writer.set_priority(S::PRIORITY);
                    let open = match catch_up.take().filter(|open| open.next == seq) {
                        Some(open) => open,
                        None => Box::pin(self.open(writer, seq)).await?,
                    };
                    catch_up = Box::pin(self.send_commits(writer, open, head)).await?;
                    catch_up
                        .take_if(|open| Instant::now() >= open.turn_ends && self.cx.catch_ups.is_contended(self.peer));
                }
                Step::Wait => {
                    catch_up = None;
                    let mut changed = pin!(self.source.changed(&mut watch, &self.peer));
                    let outcome = tokio::select! {
                        biased;
                        outcome = &mut changed => outcome,
                        () = tokio::time::sleep(HISTORY_IDLE_TIMEOUT), if writer.has_history() => {
                            writer.release_history();
                            changed.await
                        }
                    };
                    outcome.map_err(SessionError::Refused)?;
                }
            }
        }
    }

    /// Waits for a catch-up permit, for half the time after which the subscriber would report a stall and reconnect.
    async fn wait_for_turn(&self) -> Result<QuotaPermit, SessionError> {
        let mut timeout = IdleTimeout::new(RESPONSE_TIMEOUT / 2, FRAME_TIMEOUT / 2).outbound();
        let permit = timeout.run(self.connection, self.cx.catch_ups.acquire(self.peer)).await;
        // The log or the access to it may have ended meanwhile.
        self.source.head(&mut self.source.watch()).map_err(SessionError::Refused)?;
        if !self.source.admits(&self.peer) {
            return Err(SessionError::Refused(CloseCode::Refused));
        }
        permit.flatten().ok_or(SessionError::Refused(CloseCode::Unavailable))
    }

    /// Starts reading at `seq`, or at the first operation that is not pruned.
    async fn open(&self, writer: &mut FrameWriter, seq: OpSeq) -> Result<CatchUp<S::PayloadReader>, SessionError> {
        let permit = self.wait_for_turn().await?;
        let state = &self.cx.state;
        let subject = self.source.subject();
        let Some(stored) = state.find(subject, seq).await? else {
            self.source.state_lost();
            return Err(SessionError::Refused(CloseCode::Unavailable));
        };
        // In a forwarded log, one commit may have operations from both sides of a pruned gap.
        let operations = stored.operations(state)?;
        let oldest = operations.iter().find(|operation| operation.seq() >= seq);
        let first = oldest.map_or(seq, Operation::seq);
        if let Some(oldest) = oldest
            && first > seq
        {
            if !S::IS_PRUNED {
                self.source.state_lost();
                return Err(SessionError::Refused(CloseCode::Unavailable));
            }
            self.source.skipping_to(oldest).await;
            within::<_, SessionError>(RESPONSE_TIMEOUT, writer.send(&Frame::Pruned { first })).await?;
            self.session.lock().skip_to(first);
        }
        let reader = state.read(subject, stored.seq).await?;
        let turn_ends = Instant::now() + CATCH_UP_TURN;
        Ok(CatchUp { reader, payloads: self.source.payload_reader(), next: first, _permit: permit, turn_ends })
    }

    /// The operation after a group, if it may join it.
    fn next_in_group<'o>(&self, group: impl Iterator<Item = &'o Operation>, head: Option<Head>) -> Option<OpSeq> {
        let head = head.filter(|_| self.source.is_grouped())?;
        let mut count = 0;
        let mut bytes = 0;
        let mut next = None;
        for operation in group {
            count += 1;
            bytes += operation.body().content.amount().bytes;
            next = Some(operation.seq().next());
        }
        next.filter(|next| *next <= head.seq && count < MAX_GROUP_OPERATIONS && bytes < MAX_GROUP_BYTES)
    }

    /// Sends the next commit's operations, and those that join their group; `None` when the read has to be reopened.
    async fn send_commits(
        &self,
        writer: &mut FrameWriter,
        mut open: CatchUp<S::PayloadReader>,
        head: Option<Head>,
    ) -> Result<Option<CatchUp<S::PayloadReader>>, SessionError> {
        let mut group = Vec::new();
        'commits: while let Some(stored) = open.reader.next().await? {
            for (index, operation) in stored.operations(&self.cx.state)?.into_iter().enumerate() {
                if operation.seq() < open.next {
                    continue;
                }
                if operation.seq() > open.next {
                    // Pruned meanwhile. Reopening reports it to the subscriber.
                    break 'commits;
                }
                open.next = operation.seq().next();
                group.push((operation, stored.commit.omission(index).cloned()));
                if self.next_in_group(group.iter().map(|(operation, _)| operation), head).is_none() {
                    self.load_and_deliver(writer, &mut open.payloads, std::mem::take(&mut group)).await?;
                }
            }
            if group.is_empty() {
                return Ok(Some(open));
            }
        }
        self.load_and_deliver(writer, &mut open.payloads, group).await?;
        Ok(None)
    }

    /// Sends stored operations with their omissions, up to the first one that fails to load.
    async fn load_and_deliver(
        &self,
        writer: &mut FrameWriter,
        payloads: &mut S::PayloadReader,
        stored: Vec<(Operation, Option<Bytes>)>,
    ) -> Result<(), SessionError> {
        let started = Instant::now();
        let operations: Vec<_> = stored.iter().map(|(operation, _)| operation).collect();
        self.source.prefetch(payloads, &operations).await?;
        let mut group = Vec::new();
        let mut loaded = Ok(());
        for (operation, omission) in stored {
            let batch = self.source.load(payloads, &operation, omission.as_ref()).await;
            loaded = batch.map(|batch| group.push((Arc::new(operation), batch)));
            if loaded.is_err() {
                break;
            }
        }
        self.deliver(writer, group, started).await.and(loaded)
    }

    async fn deliver(
        &self,
        writer: &mut FrameWriter,
        group: Vec<PreparedBatch>,
        started: Instant,
    ) -> Result<(), SessionError> {
        self.source.sending(&group).await?;
        for (index, (operation, batch)) in group.into_iter().enumerate() {
            // Access may have been revoked during the wait for capacity.
            if index > 0 && !self.source.admits(&self.peer) {
                return Err(SessionError::Refused(CloseCode::Refused));
            }
            // Recorded first, because the acknowledgement may arrive before the write returns.
            self.session.lock().sent(operation.seq());
            // No total timeout: a low-bandwidth link may take long.
            writer.send_batch(self.connection, batch.frame).await?;
            self.source.status().count_sent(batch.count);
            self.source.sent(&operation, &self.peer, started, batch.count);
            self.flow.lock().sent(operation.seq(), writer.written());
            self.wait_for_capacity().await?;
        }
        Ok(())
    }

    async fn wait_for_capacity(&self) -> Result<(), PeerTimeout> {
        let started = Instant::now();
        loop {
            let applied = self.session.lock().durable().map(|head| head.seq);
            if self.flow.lock().has_capacity(applied, self.connection.bdp()) {
                return Ok(());
            }
            let deadline = started + FRAME_TIMEOUT + self.flow.lock().transit_timeout();
            tokio::time::timeout_at(deadline, self.acked.notified()).await.map_err(|_| PeerTimeout)?;
        }
    }

    async fn receive_acks(&self, reader: &mut FrameReader, guard: &SessionGuard) -> Result<(), SessionError> {
        // A subscriber of a work queue may first report the source position up to which it has skipped messages.
        let notice = reader.optional_extension(skipped::NOTICE, skipped::LEN).await?;
        let skipped = notice.map(skipped::decode).transpose().map_err(StreamError::from)?.unwrap_or_default();
        loop {
            let head = match reader.next().await? {
                Some(Frame::Applied(head)) => head,
                Some(_) => return Err(StreamError::Unexpected.into()),
                None => return Ok(()),
            };
            self.session.lock().applied(head).map_err(|Unsent| SessionError::Refused(CloseCode::Protocol))?;
            guard.applied(head.seq);
            self.acked.notify_one();
            self.source.applied(head, skipped);
        }
    }
}
