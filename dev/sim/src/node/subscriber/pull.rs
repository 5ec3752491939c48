//! Replicates one log: passes the provider's batches through rhio-core's applier and stream writer, and stores checkpoints.

use std::slice;
use std::time::Duration;

use rhio_core::id::{LocalSeq, LogId};
use rhio_core::jetstream::capabilities::SessionEnd;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::peers::grant::RetainedRange;
use rhio_core::sources::loss_bounds::LossBounds;
use rhio_core::sources::providers::Gap;
use rhio_core::wire::violation::Violation;
use rhio_core::wire::{Batch, Frame, LogState, Slot, Watermark};
use rhio_messages_proto::subscriber::acknowledged::Acknowledged;
use rhio_messages_proto::subscriber::applier::{Applier, PartialOperations, Write};
use rhio_messages_proto::subscriber::dedup::{DedupError, DedupGuard, GuardState};
use rhio_messages_proto::subscriber::intent::Stored;
use rhio_messages_proto::subscriber::peaks::watermarks as peak_watermarks;
use rhio_messages_proto::subscriber::resume;
use rhio_messages_proto::subscriber::resume::{Copies, ResumePoint};
use rhio_messages_proto::subscriber::write_strategy::Oversized;
use rhio_messages_proto::subscriber::writer::{
    CheckpointLen, Destination, Group, WriteError, WriteHistory, Writer, WriterConfig,
};

use super::error::SessionError;
use super::peer::Peer;
use super::recovery::Recovery;
use super::session::{RejectedRange, Session};
use super::sink::Sink;
use super::{dedup, early, peaks, rejections};
use crate::base::MS;
use crate::broken::Broken;
use crate::exec::{Job, ended};
use crate::invariant::Invariant;
use crate::model::publish::Rejection;
use crate::model::site::SKIPPED;
use crate::model::writes::Incident;
use crate::nats::{Lost, Request, Which};
use crate::network::Wire;
use crate::node::store::{descriptor_subject, source};

/// How long an oversized message blocks the rest.
const OVERSIZE_GRACE_MS: u64 = 1_000;
/// How long a pipelined record may wait for its ack. The daemon's timeout would take up most of a run.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an interrupted session may take to complete and checkpoint its writes.
const FLUSH_TIMEOUT: u64 = 800 * MS;

/// The log that is being replicated.
pub struct Pull<'a> {
    pub id: LogId,
    pub applier: Applier,
    session: Session<'a>,
    wire: Wire,
    writer: Writer,
    group: Group,
    history: WriteHistory,
    sink: Sink<'a>,
    guard: Option<DedupGuard>,
    /// The uncommitted messages that earlier sessions' intents show as stored.
    stored: Stored,
    /// The sequence of the last checkpoint in the state stream.
    state_seq: u64,
    committing: Option<Job<Result<Option<u64>, Lost>>>,
    /// The last accepted operation, and its last record.
    accepted: Option<(Head, Position)>,
    is_from_queue: bool,
    is_from_replica: bool,
    /// The provider may send false frames.
    is_from_liar: bool,
    /// What the provider lacks. The session ends once everything before it is committed.
    lacking: Option<Gap>,
}

/// Whether subscriptions have `missing: skip`.
fn skips_missing(session: &Session<'_>) -> bool {
    session.cx.with(|w| w.config.queue.as_ref().is_some_and(|queue| queue.skips_missing))
}

struct Recovered {
    applier: Applier,
    /// The sequence of the checkpoint in the state stream.
    state_seq: u64,
    guard: Option<DedupGuard>,
}

/// Finds where to resume in a destination that ends at `end`.
async fn recover(recovery: &Recovery<'_>, peer: &Peer<'_>, end: LocalSeq) -> Result<Recovered, SessionError> {
    let Recovery { session, log, .. } = *recovery;
    let mut point = resume::load(recovery, &[], recovery, log, false).await?;
    if session.breaks(Broken::IgnoreWatermarks) {
        point.watermarks.clear();
    }
    let filter = &source(log).filter;
    session.forget_refuted_acks(log, end).await?;
    let acknowledged = session.acknowledged(log, end);
    point
        .watermarks
        .extend(acknowledged.as_ref().map(|kept| Watermark { filter: filter.clone(), through: kept.through }));
    let mut guard = None;
    // Other runs make no requests for this, so that their seeds keep their runs.
    if session.cx.with(|w| w.config.discontinuity.is_some()) && !session.breaks(Broken::SkipComparison) {
        point.watermarks.extend(peak_watermarks(recovery, &recovery.known().await?, log).await?);
        guard = dedup::compare(recovery, peer, &mut point).await?.filter(|_| !session.breaks(Broken::SkipGuard));
    }
    let ResumePoint { mut cursor, state_seq, mut found, watermarks, bygone } = point;
    if found.presumed_start().is_some() {
        session.cx.with(|w| w.history.writes[session.cx.node].record(w.now, Incident::HistoryPresumed));
    }
    if bygone > 0 {
        session.cx.note(|| format!("has lost up to {bygone} records of earlier incarnations of the source"));
    }
    if session.breaks(Broken::OneLogOnly) {
        cursor.local = recovery.last(log).await?.map_or(LocalSeq(0), |commit| commit.cursor.local);
    }
    if session.destination.options.is_idempotent() {
        found = found.without_deletes();
    }
    // A conflict means that it is stored already.
    session.nats.put(&descriptor_subject(log.author, log.id()), log.encode(), Some(0)).await?;
    session
        .cx
        .note(|| format!("pulls {:?} from {:?}, found {found:?}, floors {watermarks:?}", log.id(), cursor.next()));
    let losses = acknowledged.filter(|_| !session.breaks(Broken::DropPendingLosses)).map(|kept| kept.losses);
    let applier =
        Applier::new((log.author, log.id(), filter.clone()), session.filter.clone(), watermarks, cursor, found);
    Ok(Recovered { applier: applier.with_pending_losses(losses.unwrap_or_default()), state_seq, guard })
}

impl<'a> Pull<'a> {
    /// Recovers a log's checkpoint, and pulls from there. `None` if the log is closed and complete. `conceded` is set if the
    /// provider is a replica.
    pub async fn start(
        session: Session<'a>,
        peer: &Peer<'_>,
        state: &LogState,
        conceded: Option<LossBounds>,
        pieces: PartialOperations,
    ) -> Result<Option<Self>, SessionError> {
        let Session { cx, nats, destination, .. } = session;
        let conn = peer.conn;
        let log = &state.descriptor;
        rejections::flush(&session).await;
        let info = nats.info(Which::Data).await?;
        if info.created != session.created && !session.breaks(Broken::SkipCreated) {
            return Err(WriteError::Changed.into());
        }
        let end = LocalSeq(info.last);
        let sink = Sink::new(session, log.clone(), end);
        let stored = if destination.options.exclusive { sink.open_intents().await? } else { Stored::default() };
        let mut recovery = Recovery { session, log, has_intents: !stored.is_empty(), lost_copies: None };
        recovery.lost_copies = dedup::lost_copies(&recovery, peer).await?;
        if state.closed && resume::is_done(state, &resume::end(&recovery, &[], &recovery, log).await?) {
            return Ok(None);
        }
        let Recovered { mut applier, state_seq, guard } = recover(&recovery, peer, end).await?;
        let cursor = applier.durable();
        sink.committed(cursor.through.seq);
        if let Some(conceded) = conceded {
            if state.head.is_none_or(|head| head.seq < cursor.next()) {
                return Err(SessionError::Exhausted);
            }
            let trimmed = if skips_missing(&session) { RetainedRange::ALL } else { conceded.trimmed };
            applier = applier.with_replica_provider(LossBounds { trimmed, ..conceded });
        }
        let wire = conn.open();
        wire.send(&Frame::Pull(applier.pull()));
        // A queue's author may have missed the last acknowledgement.
        if let Some(head) = cursor.head.filter(|_| state.consumed) {
            wire.send(&Frame::Applied(head));
        }
        let mut capabilities = destination.capabilities;
        capabilities.is_queue &= !session.breaks(Broken::IgnoreRetention);
        capabilities.may_drop &= !session.breaks(Broken::CountSequences);
        let options = destination.options;
        let config = WriterConfig { options, capabilities, replaces_by_subject: false, writers: 1, is_rewrite: false };
        Ok(Some(Self {
            id: log.id(),
            applier: applier.with_pieces(pieces),
            session,
            wire,
            writer: Writer::new(config, cursor.local.max(end)),
            group: Group::default(),
            history: session.retry.borrow().history,
            sink,
            guard,
            stored,
            state_seq,
            committing: None,
            accepted: None,
            is_from_queue: state.consumed,
            is_from_replica: conceded.is_some(),
            is_from_liar: cx.with(|w| w.config.replicas.as_ref().and_then(|replicas| replicas.liar)) == Some(conn.peer),
            lacking: None,
        }))
    }

    /// Handles the frames and replies that have arrived. Returns whether a checkpoint was stored.
    pub async fn step(&mut self) -> Result<bool, SessionError> {
        let mut has_committed = self.advance()?;
        while let Some(frame) = self.next_frame()? {
            let outcome = self.on_frames(frame).await;
            self.write_group().await?;
            outcome?;
            has_committed |= self.advance()?;
        }
        if self.writer.is_overdue(ACK_TIMEOUT, self.sink.now()) {
            return Err(WriteError::Unacknowledged.into());
        }
        let Some(gap) = self.lacking.filter(|_| self.applier.is_idle()) else { return Ok(has_committed) };
        while self.applier.gathers()
            && let Some(Frame::Batch(batch)) = self.wire.receive()?
        {
            let gathered = self.applier.gather(batch);
            self.check(gathered)?;
        }
        Err(SessionError::Lacking(gap))
    }

    /// The next frame, if it has arrived and may be handled.
    fn next_frame(&mut self) -> Result<Option<Frame>, SessionError> {
        let has_capacity = self.applier.has_capacity() && self.writer.has_capacity() && self.lacking.is_none();
        Ok(if has_capacity { self.wire.receive()? } else { None })
    }

    /// Handles a frame, and those that have arrived and can join its group.
    async fn on_frames(&mut self, first: Frame) -> Result<(), SessionError> {
        let mut next = Some(first);
        while let Some(frame) = next {
            let accepted = match frame {
                Frame::Batch(batch) => self.accept(batch).await?,
                Frame::Pruned { first } => self.applier.pruned(first),
                _ => return Err(SessionError::Refused),
            };
            match accepted {
                Err(Violation::Lacking { from, until }) => self.lacking = Some(Gap { log: self.id, from, until }),
                accepted => self.check(accepted)?,
            }
            next = if self.group.wants_more() { self.next_frame()? } else { None };
        }
        Ok(())
    }

    async fn write_group(&mut self) -> Result<(), SessionError> {
        let group = std::mem::take(&mut self.group);
        if group.writes().is_empty() {
            return Ok(());
        }
        self.writer.write(&mut self.sink, &mut self.history, group.writes()).await
    }

    /// Verifies a batch. If it is valid, writes its records or adds them to the group.
    async fn accept(&mut self, batch: Batch) -> Result<Result<(), Violation>, SessionError> {
        if let Some(guard) = &self.guard
            && guard.check(&[], &batch)? == GuardState::Done
        {
            self.guard = None;
        }
        let previous = self.accepted.map_or(self.applier.durable().through, |(_, through)| through);
        let lacks_records = batch.slots.contains(&Slot::Gone);
        let checkpoint_len = CheckpointLen::of(&batch);
        let expected = self.accepted.map_or(self.applier.durable().next(), |(head, _)| head.seq.next());
        let mut write = match self.applier.accept(batch) {
            Ok(write) => write,
            Err(violation) => return Ok(Err(violation)),
        };
        self.accepted = Some((write.operation.head(), write.operation.through()));
        peaks::store(&self.session, previous, &write.operation).await?;
        if self.is_from_replica {
            self.record_skip(&write, lacks_records || write.operation.seq() > expected).await?;
        }
        self.skip_oversized(&mut write).await?;
        self.applier.place_among(&mut write, |record| self.stored.contains(record.position, &record.parts.subject));
        if let Some(passed) = self.applier.passed_by(&write) {
            early::store(&self.session, &self.sink.log, passed).await?;
        }
        write.records.retain(|record| !self.stored.contains(record.position, &record.parts.subject));
        if self.writer.groups_operations(&self.history, self.sink.allows_batches(), self.sink.now())
            && self.group.admits(&write, checkpoint_len)
        {
            self.group.push(write, checkpoint_len);
        } else {
            self.write_group().await?;
            self.write_alone(write).await?;
        }
        if self.session.breaks(Broken::CommitBeforeWritten) {
            self.applier.written(None);
        }
        Ok(Ok(()))
    }

    async fn write_alone(&mut self, mut write: Write) -> Result<(), SessionError> {
        if self.session.breaks(Broken::DeleteOldestFirst) {
            write.delete.reverse();
        }
        for local in &write.delete {
            self.session.nats.call(Request::Delete(Which::Data, local.0)).await?;
        }
        self.writer.write(&mut self.sink, &mut self.history, slice::from_ref(&write)).await
    }

    /// The destination's size limit. It is lifted when the faults end.
    fn max_payload(&self) -> Option<usize> {
        self.session.destination.max_payload.filter(|_| self.session.cx.with(|w| w.faulty))
    }

    /// Records that messages of a queue may be skipped in or before a replica's batch.
    async fn record_skip(&self, write: &Write, is_incomplete: bool) -> Result<(), SessionError> {
        let Session { cx, nats, .. } = self.session;
        let limit = self.max_payload().filter(|_| cx.with(|w| w.config.queue.is_some()));
        let is_oversized =
            limit.is_some_and(|limit| write.records.iter().any(|record| record.parts.payload.len() > limit));
        if is_oversized || is_incomplete && skips_missing(&self.session) {
            let through = write.operation.through().max(cx.with(|w| w.sites[cx.node].skipped()));
            nats.put(SKIPPED, serde_json::to_vec(&(through.seq.0, through.time)).expect("JSON").into(), None).await?;
        }
        Ok(())
    }

    /// Removes the records that exceed the size limit, or fails if one of them may not be skipped yet.
    async fn skip_oversized(&mut self, write: &mut Write) -> Result<(), SessionError> {
        let Some(limit) = self.max_payload() else { return Ok(()) };
        let is_from_queue = self.is_from_queue && !self.session.breaks(Broken::SkipOversizedInQueue);
        for record in write.records.iter().filter(|record| record.parts.payload.len() > limit) {
            let position = record.position;
            let is_passed = self.applier.is_passed(position);
            let message = Oversized { position, limit, is_from_queue, is_passed, is_limit_current: true };
            let is_skipped =
                self.session.retry.borrow_mut().oversize.skips(message, OVERSIZE_GRACE_MS, self.sink.now());
            if !is_skipped {
                self.writer.drain(&mut self.sink).await?;
                return Err(SessionError::Oversized);
            }
        }
        write.records.retain(|record| record.parts.payload.len() <= limit);
        Ok(())
    }

    /// Handles the acks that have arrived, and checkpoints what is stored. Returns whether a checkpoint was stored.
    fn advance(&mut self) -> Result<bool, SessionError> {
        while let Some(ack) = self.sink.ready_ack() {
            self.writer.on_ack(ack, self.sink.now())?;
        }
        self.take_stored();
        let mut has_committed = false;
        loop {
            self.start_commit();
            if !self.poll_commit()? {
                return Ok(has_committed);
            }
            has_committed = true;
        }
    }

    fn take_stored(&mut self) {
        while let Some(stored) = self.writer.pop_stored() {
            if !self.session.breaks(Broken::CommitBeforeWritten) {
                self.applier.stored(stored.last, stored.may_checkpoint);
            }
        }
    }

    fn start_commit(&mut self) {
        let Some(commit) = self.applier.commit() else { return };
        let nats = self.session.nats.clone();
        let subject = self.session.subject(self.id);
        let expected = (!self.session.breaks(Broken::NoCompareAndSet)).then_some(self.state_seq);
        self.committing = Some(Box::pin(async move { nats.put(&subject, commit.encode(), expected).await }));
        if let Some((head, _)) = self.accepted.filter(|_| self.session.breaks(Broken::AcknowledgeBeforeCommit)) {
            self.acknowledge(head);
        }
    }

    /// Returns whether the commit in flight has been stored.
    fn poll_commit(&mut self) -> Result<bool, SessionError> {
        let Some(result) = ended(&mut self.committing) else { return Ok(false) };
        self.state_seq = result.map_err(|Lost| SessionError::Checkpoint)?.ok_or(SessionError::Conflict)?;
        // A session that has lost NATS reports nothing more: the server may have lost the checkpoint since.
        if let Some(head) = self.applier.committed().filter(|_| self.session.nats.check().is_ok()) {
            self.acknowledge(head);
        }
        let through = self.applier.durable().through;
        self.sink.committed(through.seq);
        self.session.retry.borrow_mut().acknowledged.take_if(|(_, kept)| kept.is_covered_by(&self.sink.log, through));
        Ok(true)
    }

    fn acknowledge(&self, head: Head) {
        let cx = self.session.cx;
        cx.note(|| format!("acknowledges {:?} up to {}, {} gone", self.id, head.seq, self.applier.durable().gone));
        cx.with(|w| w.history.acknowledged(cx.node, self.id, head, w.now, &w.sites));
        self.wire.send(&Frame::Applied(head));
    }

    /// Only a liar may send what the applier rejects.
    fn check(&self, accepted: Result<(), Violation>) -> Result<(), SessionError> {
        let Err(violation) = accepted else { return Ok(()) };
        if self.is_from_liar {
            return Err(SessionError::Lied);
        }
        let detail = format!("node {} rejects an honest provider's frame: {violation}", self.session.cx.node);
        self.session.cx.with(|w| w.history.fail(Invariant::ValidFrames, detail));
        Ok(())
    }

    /// Ends the pull of a complete log.
    pub fn finish(&self) {
        self.wire.finish();
        self.session.retry.borrow_mut().history = self.history;
    }

    /// Ends the pull after an error, and leaves what it has learned to the next one. Returns whether everything is committed.
    pub async fn abort(mut self, error: &SessionError) -> bool {
        let cx = self.session.cx;
        if error.allows_flush() {
            cx.timeout(FLUSH_TIMEOUT, || (self.advance().is_err() || self.applier.is_idle()).then_some(())).await;
        }
        cx.until(|| (self.poll_commit().is_err() || self.committing.is_none()).then_some(())).await;
        self.take_stored();
        match error {
            SessionError::Write(WriteError::Dropped) | SessionError::Rejected(Rejection::Overrun) => {
                self.history.throttle.overrun(self.writer.unacknowledged(), self.sink.now());
            }
            SessionError::Write(WriteError::Recreated) => self.session.retry.borrow_mut().acknowledged = None,
            SessionError::Dedup(DedupError::Recheck(recheck)) => {
                self.session.retry.borrow_mut().recheck = Some((self.id, *recheck));
            }
            _ => {}
        }
        self.keep_acknowledged(error);
        self.finish();
        rejections::flush(&self.session).await;
        self.applier.is_idle()
    }

    /// Keeps how far the destination has acknowledged the log, if the next session may rely on that.
    fn keep_acknowledged(&self, error: &SessionError) {
        let Session { destination, retry, .. } = self.session;
        let log = &self.sink.log;
        let durable = self.applier.durable().through;
        let mut end = error.session_end(!self.applier.is_idle());
        if let Some((_, sent)) = self.accepted.filter(|_| self.writer.has_rejected_job()) {
            let acknowledged = self.writer.acknowledged().map_or(durable, |(through, _)| through);
            rejections::add(&self.session, log, RejectedRange { acknowledged, sent });
            end = SessionEnd::Rejected;
        }
        let is_trusted = !destination.options.exclusive && destination.capabilities.trusts_acks_after(end);
        if let Some(kept) = Acknowledged::of(log, &self.writer, &self.applier)
            && (is_trusted || self.session.breaks(Broken::TrustLostAcks))
            && self.session.acknowledged(log, kept.local).is_none_or(|earlier| earlier.is_covered_by(log, kept.through))
        {
            retry.borrow_mut().acknowledged = Some((self.session.store_id(), kept));
        }
    }
}
