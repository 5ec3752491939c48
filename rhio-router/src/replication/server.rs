//! Serves a log to a subscriber, whatever the log is about. Where the payloads come from, its [`ServedLog`] knows.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::session::{Mismatch, Session, Step, Unsent};
use rhio_core::subject::Filter;
use rhio_core::wire::{Batch, CloseCode, Frame};
use rhio_nats::state::{LogSubject, StateReader};
use rhio_net::connection::Connection;
use rhio_net::links::Incoming;
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::context::Context;
use super::readership::{Presence, Readership};
use super::recovery;
use super::session_error::SessionError;
use crate::runtime::quotas::{Quotas, Share};
use crate::runtime::timeouts::{FRAME_TIMEOUT, PeerTimeout, RESPONSE_TIMEOUT, within};
use crate::status::{Count, EntryStatus};
use flow_control::FlowControl;

mod flow_control;

/// What is live goes after control frames.
pub const LIVE_PRIORITY: i32 = 1;
/// How long a subscriber has to apply what it was sent before a session ends that can't go on.
const LINGER: Duration = Duration::from_secs(5);
/// What is caught up goes after what is live.
pub const CATCH_UP_PRIORITY: i32 = 0;
/// Subscribers that a log and its payloads are read again for at once, in all and of one node. For each of them up to 3 MiB are
/// read ahead.
const MAX_CATCH_UPS: (usize, usize) = (256, 64);
/// How long one waits for its turn. It takes the connection for dead when nothing comes for twice as long.
const TURN: Duration = Duration::from_secs(10);

/// Bounds how many subscribers logs are read again for at once.
pub fn catch_ups() -> Quotas {
    Quotas::new(MAX_CATCH_UPS.0, MAX_CATCH_UPS.1)
}

/// What a subscriber asks for.
pub struct LogRequest {
    /// The log.
    pub log: LogId,
    /// The first operation that is lacking.
    pub next: OpSeq,
    /// The hash of the operation before that.
    pub held: Option<OpHash>,
}

/// An operation with what goes along, ready to be sent.
pub struct EncodedBatch {
    /// The frame.
    pub frame: Bytes,
    /// What is counted as sent.
    pub count: Count,
}

/// Where what one subscriber gets of a log comes from. This is what a kind of log implements to be served.
///
/// A session has a [`Watch`](Self::Watch) on the log's end all the time, and an [`Again`](Self::Again) while it reads
/// what the log and its payloads' place still hold.
pub trait ServedLog: Send + Sync {
    /// Notices when the log moves.
    type Watch: Send;
    /// Reads payloads again, of one operation after the other.
    type Again: Send;
    /// The streams' priority while operations are read again.
    const PRIORITY: i32;
    /// Whether old operations are dropped on purpose. Where they are not, one that is missing is lost.
    const IS_PRUNED: bool = true;

    /// The publication's state and counters.
    fn status(&self) -> &EntryStatus;
    /// Who may read it, and who does.
    fn readership(&self) -> &Readership;
    /// Whether a node may read it now.
    fn admits(&self, reader: &PublicKey) -> bool {
        self.readership().admits(reader)
    }
    /// The subjects that the subscriber gets, of messages.
    fn wanted(&self) -> Option<&Filter> {
        None
    }
    /// Where the log's operations are.
    fn subject(&self) -> &LogSubject;

    /// What a subscriber is told whose copy is not a beginning of this log.
    fn refuse(&self, refusal: Mismatch) -> CloseCode {
        match refusal {
            // It has got further elsewhere.
            Mismatch::Behind => CloseCode::Unavailable,
            Mismatch::Diverged => CloseCode::Diverged,
        }
    }
    /// Whether this node writes the log, so that it may have lost something of it.
    fn is_written(&self) -> bool {
        false
    }
    /// A subscriber has shown an operation that this node has signed, and that the log lacks: it must be recovered.
    fn lacks(&self, _refusal: Mismatch) {}

    /// Begins to watch the log.
    fn watch(&self) -> Self::Watch;
    /// The log's last durable operation.
    ///
    /// # Errors
    /// When the log is not served any more, with what the subscriber is told.
    fn head(&self, watch: &mut Self::Watch) -> Result<Option<Head>, CloseCode>;
    /// Waits until the log has moved since it was last looked at, or until this reader may have lost the right to it.
    ///
    /// # Errors
    /// When the log is not served any more, with what the subscriber is told.
    fn moved(&self, watch: &mut Self::Watch, reader: &PublicKey) -> impl Future<Output = Result<(), CloseCode>> + Send;

    /// Begins to read payloads again.
    fn again(&self) -> Self::Again;
    /// Takes the payloads of an operation that was read from the log, and makes sure that they are what was signed. With a
    /// copy of somebody else's log comes what its author has signed to have left out.
    ///
    /// # Errors
    /// When they can't be read, or are something else.
    fn load(
        &self,
        again: &mut Self::Again,
        operation: &Operation,
        omission: Option<&Bytes>,
    ) -> impl Future<Output = Result<EncodedBatch, SessionError>> + Send;

    /// The state stream has lost an operation that was durable.
    fn forgotten(&self) {}

    /// The hash of an operation that is cached in memory.
    fn cached_hash(&self, _seq: OpSeq) -> Option<OpHash> {
        None
    }
    /// The subscriber's part of operation `next`, if a session that began at `connected` may send it from memory.
    fn cached(&self, _next: OpSeq, _connected: Instant) -> Option<(Arc<Operation>, EncodedBatch)> {
        None
    }

    /// An operation has been handed to the connection, which began at this instant.
    fn sent(&self, operation: &Operation, peer: &PublicKey, begun: Instant, count: Count);
    /// The subscriber has everything durably up to here.
    fn applied(&self, _head: Head) {}
}

/// An operation that nothing goes along with.
pub fn bare(operation: &Operation, count: Count) -> EncodedBatch {
    EncodedBatch { frame: Frame::Batch(Batch::bare(operation.raw().clone())).encode(), count }
}

/// Serves a log until the subscriber leaves.
///
/// # Errors
/// When the stream breaks, the log can't be read, or the pull is not served.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    asked: &LogRequest,
    source: &impl ServedLog,
) -> Result<(), SessionError> {
    let Incoming { peer, writer, reader, connection } = incoming;
    let peer = *peer;
    let session = match begin(cx, source, (asked.next, asked.held)).await? {
        Ok(session) => session,
        Err(refusal) => {
            if source.is_written() {
                doubt(cx, peer, connection, asked, source, refusal).await?;
            }
            return Err(SessionError::Refused(source.refuse(refusal)));
        }
    };
    debug!(
        parent: source.status().span(),
        peer = %peer,
        log = %asked.log.short(),
        from = session.next().0,
        "serving log"
    );
    let from = session.next();
    let (session, lead) = (Mutex::new(session), Mutex::default());
    let serving = ServerSession { cx, peer, connection, source, session, lead, from, heard: Notify::new() };
    let presence = source.readership().enter(peer, source.wanted().cloned());
    tokio::select! {
        outcome = serving.send_or_linger(writer) => outcome,
        outcome = serving.hear(reader, &presence) => outcome,
    }
}

/// Begins a session, unless a copy that ends before `next` with the operation `held` is not a beginning of the log.
async fn begin(
    cx: &Context,
    source: &impl ServedLog,
    (next, held): (OpSeq, Option<OpHash>),
) -> Result<Result<Session, Mismatch>, SessionError> {
    let head = source.head(&mut source.watch()).map_err(SessionError::Refused)?;
    let before = hash_before(cx, source, head, next).await?;
    Ok(Session::open((next, held), head, before))
}

/// A subscriber says that it holds what this node, which writes the log, does not have. Anybody can say so, and recovery stops
/// the log for all. So it has to show an operation: nobody else can have signed that.
async fn doubt(
    cx: &Context,
    peer: PublicKey,
    connection: &Connection,
    asked: &LogRequest,
    source: &impl ServedLog,
    refusal: Mismatch,
) -> Result<(), SessionError> {
    let what = match refusal {
        Mismatch::Behind => "ahead of this node",
        Mismatch::Diverged => "conflicting",
    };
    let topic = format!("{}: {what}", source.status().name());
    if cx.log_throttle.should_log(peer, &topic) {
        warn!(
            parent: source.status().span(),
            code = "subscriber_log_mismatch",
            peer = %peer,
            reason = what,
            "subscriber reports a log position that this node does not have; requesting signed proof before \
             recovering"
        );
    }
    let Some(last) = asked.next.0.checked_sub(1).map(OpSeq) else { return Ok(()) };
    if let Some(shown) = recovery::shown(cx, connection, asked.log, last).await
        && let Err(refusal) = begin(cx, source, (shown.seq.next(), Some(shown.hash))).await?
    {
        source.lacks(refusal);
    }
    Ok(())
}

/// The hash that the log has for the operation before `next`.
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

/// One subscriber's session.
struct ServerSession<'a, S> {
    cx: &'a Context,
    peer: PublicKey,
    connection: &'a Connection,
    source: &'a S,
    session: Mutex<Session>,
    lead: Mutex<FlowControl>,
    /// The first operation that was to be sent.
    from: OpSeq,
    /// The subscriber has said how far it is.
    heard: Notify,
}

/// Reads the log and its payloads again.
struct CatchUp<A> {
    reader: StateReader,
    again: A,
    next: OpSeq,
    _share: Share,
}

impl<S: ServedLog> ServerSession<'_, S> {
    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lead(&self) -> MutexGuard<'_, FlowControl> {
        self.lead.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends what the subscriber lacks, for ever. When one operation can't be sent, the stream is broken off, and what is
    /// on its way there is lost with it. It would be lost each time, so the subscriber is given time to apply it.
    async fn send_or_linger(&self, writer: &mut FrameWriter) -> Result<(), SessionError> {
        let outcome = self.send(writer).await;
        if matches!(outcome, Err(SessionError::Altered { .. })) {
            let applied = async {
                while !self.is_applied() {
                    self.heard.notified().await;
                }
            };
            let _ = tokio::time::timeout(LINGER, applied).await;
        }
        outcome
    }

    /// Whether the subscriber has everything durably that it was sent.
    fn is_applied(&self) -> bool {
        let session = self.session();
        session.next() == self.from || session.durable().is_some_and(|head| head.seq.next() >= session.next())
    }

    /// Sends what the subscriber lacks, for ever.
    async fn send(&self, writer: &mut FrameWriter) -> Result<(), SessionError> {
        let (mut watch, connected) = (self.source.watch(), Instant::now());
        let mut catch_up: Option<CatchUp<S::Again>> = None;
        loop {
            let head = self.source.head(&mut watch).map_err(SessionError::Refused)?;
            if !self.source.admits(&self.peer) {
                return Err(SessionError::Refused(CloseCode::Refused));
            }
            let (next, begun) = (self.session().next(), Instant::now());
            let cached = self.source.cached(next, connected);
            let step = self.session().step(head, cached.is_some().then_some(next));
            match step {
                Step::Ring(_) => {
                    let Some((operation, batch)) = cached else { continue };
                    catch_up = None;
                    writer.set_priority(LIVE_PRIORITY);
                    self.deliver(writer, &operation, batch, begun).await?;
                }
                Step::Log(seq) => {
                    writer.set_priority(S::PRIORITY);
                    let open = match catch_up.take().filter(|open| open.next == seq) {
                        Some(open) => open,
                        None => self.open(writer, seq).await?,
                    };
                    catch_up = self.send_commit(writer, open).await?;
                }
                Step::Wait => {
                    catch_up = None;
                    self.source.moved(&mut watch, &self.peer).await.map_err(SessionError::Refused)?;
                }
            }
        }
    }

    /// Begins to read the log at an operation, or behind it when it was pruned.
    async fn open(&self, writer: &mut FrameWriter, seq: OpSeq) -> Result<CatchUp<S::Again>, SessionError> {
        let share = tokio::time::timeout(TURN, self.cx.catch_ups.take(self.peer)).await;
        let share = share.ok().flatten().ok_or(SessionError::Refused(CloseCode::Unavailable))?;
        let (state, subject) = (&self.cx.state, self.source.subject());
        let Some(stored) = state.find(subject, seq).await? else {
            self.source.forgotten();
            return Err(SessionError::Refused(CloseCode::Unavailable));
        };
        // A holder's commit may go on behind a gap of its log.
        let held = stored.operations(state)?;
        let first = held.iter().map(Operation::seq).find(|held| *held >= seq).unwrap_or(seq);
        if first > seq {
            if !S::IS_PRUNED {
                self.source.forgotten();
                return Err(SessionError::Refused(CloseCode::Unavailable));
            }
            within::<_, SessionError>(RESPONSE_TIMEOUT, writer.send(&Frame::Pruned { first })).await?;
            self.session().skip_to(first);
        }
        let reader = state.read(subject, stored.seq).await?;
        Ok(CatchUp { reader, again: self.source.again(), next: first, _share: share })
    }

    /// Sends the next commit's operations; `None` at what was the end when reading began.
    async fn send_commit(
        &self,
        writer: &mut FrameWriter,
        mut open: CatchUp<S::Again>,
    ) -> Result<Option<CatchUp<S::Again>>, SessionError> {
        let Some(stored) = open.reader.next().await? else { return Ok(None) };
        for (index, operation) in stored.operations(&self.cx.state)?.into_iter().enumerate() {
            if operation.seq() < open.next {
                continue;
            }
            if operation.seq() > open.next {
                // What lies between was pruned meanwhile. The subscriber is told when reading begins again.
                return Ok(None);
            }
            let begun = Instant::now();
            let batch = self.source.load(&mut open.again, &operation, stored.commit.omission(index)).await?;
            self.deliver(writer, &operation, batch, begun).await?;
            open.next = operation.seq().next();
        }
        Ok(Some(open))
    }

    async fn deliver(
        &self,
        writer: &mut FrameWriter,
        operation: &Operation,
        batch: EncodedBatch,
        begun: Instant,
    ) -> Result<(), SessionError> {
        // Before it is under way: the answer may be here first.
        self.session().sent(operation.seq());
        // As long as it moves, it may take as long as a thin link needs.
        writer.send_bytes(batch.frame).await?;
        self.source.status().sent(batch.count);
        self.source.sent(operation, &self.peer, begun, batch.count);
        self.lead().sent(operation.seq(), writer.written());
        tokio::time::timeout(FRAME_TIMEOUT, self.room()).await.map_err(|_| PeerTimeout.into())
    }

    /// Waits until the subscriber has applied enough of what it was sent.
    async fn room(&self) {
        loop {
            let applied = self.session().durable().map(|head| head.seq);
            if self.lead().has_room(applied, self.connection.path_bytes()) {
                return;
            }
            self.heard.notified().await;
        }
    }

    /// Hears what the subscriber has applied, until it leaves.
    async fn hear(&self, reader: &mut FrameReader, presence: &Presence) -> Result<(), SessionError> {
        loop {
            let head = match reader.next().await? {
                Some(Frame::Applied(head)) => head,
                Some(_) => return Err(StreamError::Unexpected.into()),
                None => return Ok(()),
            };
            self.session().applied(head).map_err(|Unsent| SessionError::Refused(CloseCode::Protocol))?;
            presence.applied(head.seq);
            self.heard.notify_one();
            self.source.applied(head);
        }
    }
}
