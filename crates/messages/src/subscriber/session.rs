//! The event loop that replicates one signed log into a destination stream. [`open`] starts it.
//!
//! The provider sends batches, each an operation with its records. The
//! [`Applier`](rhio_messages_proto::subscriber::applier::Applier) verifies each, and the writer publishes it. Once the
//! destination has acknowledged them, operations are committed to the state stream as the checkpoint, and acknowledged
//! to the provider.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use rhio_core::id::{LocalSeq, LogId, OpSeq, PublicKey};
use rhio_core::jetstream::capabilities::SessionEnd;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::log::total::Total;
use rhio_core::sources::providers::Gap;
use rhio_core::wire::{Batch, CloseCode, Frame, LogState};
use rhio_messages_proto::subscriber::applier::{Applier, Cursor};
use rhio_messages_proto::subscriber::dedup::DedupGuard;
use rhio_messages_proto::subscriber::writer::ACK_TIMEOUT;
use rhio_nats::sink::{SinkError, TransformedRecords};
use rhio_nats::state::{LogSubject, StateError};
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use rhio_replication::client;
use rhio_replication::client::source_selection::Provider;
use rhio_replication::coalescing::DelayedAck;
use rhio_replication::control::DRAIN_TIMEOUT;
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::status::AbsenceRule;
use rhio_replication::status::traces::Received;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::error::ApplyError;
use super::recovery::{checkpoint, original};
use super::writer::StreamWriter;
use crate::subscriber::recovery::identity::DestinationIdentity;
use crate::{Context, Subscription};

mod batch;
mod commit;
mod fence;
mod frames;
mod open;
mod primaries;
mod pull;
mod recover;
mod tracker;
mod watchdog;

pub use fence::{claim, connect};
pub use open::run;
use primaries::{AwaitedOperation, Primaries};
use tracker::ReceiptTracker;
pub use watchdog::lag;
use watchdog::{PollFailures, Watchdog};

/// How long the author's advertised head counts for the lag while a replica serves.
const ADVERTISEMENT_TTL: Duration = Duration::from_secs(90);
/// How long to collect a replica's batches after an operation of which it lacks some records.
const GATHER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an interrupted session may take to finish a write, and then to commit. Both fit the worker's stop timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(800);

/// The provider's list of the author's logs, with their heads.
pub type LogList = watch::Receiver<Vec<LogState>>;

pub struct Assignment {
    /// The log, as the provider listed it when it was assigned.
    pub log: LogState,
    /// The provider's latest list.
    pub logs: LogList,
    pub provider: Provider,
    pub destination: DestinationIdentity,
    /// The subscription's `start` setting skips the messages up to here.
    pub start: Option<Position>,
    /// The source timestamp up to which earlier logs of the same messages were applied.
    pub earlier_logs_end: u64,
}

/// What the steps that open a session share.
#[derive(Clone, Copy)]
struct Opening<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    pub assignment: &'a Assignment,
    pub descriptor: &'a LogDescriptor,
    /// The subscription's id in the state stream.
    pub id: &'a str,
    /// Cancelled when the author recovers its log from this node, or another subscription needs the destination alone.
    pub halt: &'a CancellationToken,
}

/// A batch's arrival time, and the source timestamp of its oldest record in nanoseconds since the Unix epoch.
struct PendingBatch {
    seq: OpSeq,
    arrived: Instant,
    oldest: u64,
    /// The data of its trace span, if tracing is on.
    traced: Option<Box<Received>>,
}

struct Session<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    provider: &'a Provider,
    log: LogId,
    /// The subscription's id in the state stream.
    id: &'a str,
    /// The state stream subject of the log's commits.
    subject: LogSubject,
    /// This node's replica of the log, for forwarding.
    replica: Arc<LogReplica>,

    applier: Applier,
    writer: StreamWriter<'a>,
    /// Acknowledges commits to the provider.
    acks: FrameWriter,
    tracker: ReceiptTracker,
    /// Decides which absent messages count as lost.
    absence: AbsenceRule,

    /// The applier skips the messages that the provider, a replica, lacks, although the author may have them.
    skips_missing: bool,
    /// Stored messages that a subject transform hides from the applier.
    transformed: TransformedRecords,
    /// Checks batches while the destination may have their messages from another origin.
    guard: Option<DedupGuard>,
    /// The inputs for recognising messages that the earlier rhio implementation has delivered.
    original: original::Target<'a>,

    /// The position of the last record that the applier has verified.
    accepted: Position,
    /// Batches that are not committed yet.
    pending: VecDeque<PendingBatch>,
    /// The operations that the provider lacks. No further batch is accepted then.
    gap: Option<Gap>,

    /// The state stream sequence of the last commit; 0 for none.
    state_seq: u64,
    last_prune_seq: u64,
    commit_started_at: Instant,
    committed_at: Instant,
    /// The state stream has refused a commit, so the session is ending. `ApplyError::is_checkpoint_refused` is wider:
    /// it holds for any refused write to the state stream, such as the bookkeeping that precedes a batch's messages.
    is_commit_refused: bool,
    /// The longest time between two commits since the last poll in which others wrote to the stream, and the
    /// checkpoint's destination sequence before it. Their writes could hide a restore from a backup by reusing the lost
    /// sequences, so the next poll checks that the message at that sequence is still the author's.
    pause: Option<(Duration, LocalSeq)>,
}

/// Yields the error of a poll that failed, which need not end the session.
type DestinationPoll = BoxFuture<'static, Result<Option<SinkError>, ApplyError>>;

type Committing = Option<BoxFuture<'static, Result<u64, StateError>>>;

fn end_of(cursor: &Cursor) -> Tail {
    Tail { head: cursor.head, through: cursor.through, total: cursor.total }
}

/// The size of a log according to its author's recent advertisement.
fn advertised_total(cx: &Context, author: &PublicKey, log: LogId) -> Option<Total> {
    cx.replication.gossip.advertiser()?.author_total(author, log, ADVERTISEMENT_TTL)
}

/// Whether to leave an idle replica: the author advertises more, or sends neither advertisements nor heartbeats.
/// If the author has no more, no other replica can help.
fn replica_may_lag(cx: &Context, provider: &Provider, subscription: &Subscription, log: LogId, applied: Total) -> bool {
    let advertised = provider.is_replica().then(|| advertised_total(cx, &subscription.author, log)).flatten();
    advertised.map_or_else(|| !subscription.replicas.reaches_author(), |end| end.items > applied.items)
}

impl Session<'_> {
    /// Runs, and resolves a commit in flight before it returns.
    async fn complete(
        &mut self,
        mut reader: FrameReader,
        logs: LogList,
        primaries: Option<Primaries<'_>>,
        halt: &CancellationToken,
    ) -> Result<(), ApplyError> {
        self.report_end();
        let mut committing: Committing = None;
        let mut outcome = self.run(&mut reader, logs, primaries.as_ref(), halt, &mut committing).await;
        if outcome.as_ref().is_err_and(ApplyError::is_checkpoint_refused) {
            // Read further batches only if the refused write was a commit. Any other may have left an accepted batch
            // unsent, and later ones would overtake it. Do not read either if each batch must first wait for the
            // overlapping subscriptions (`primaries`), because only `run` does that waiting.
            let reader = (self.is_commit_refused && primaries.is_none()).then_some(&mut reader);
            outcome = Box::pin(self.confirm_writes(reader, halt)).await.and(outcome);
        } else if outcome.as_ref().is_err_and(|error| !error.is_local()) {
            let timeout = if self.subscription.control.is_paused() { DRAIN_TIMEOUT } else { FLUSH_TIMEOUT };
            let _ = tokio::time::timeout(timeout, self.drain(&mut committing)).await;
        }
        // The commit's outcome must be known before the log's end is read. The next attempt starts after it, so its
        // messages and losses are counted here.
        if let Some(committing) = committing
            && let Ok(Ok(_)) = tokio::time::timeout(ACK_TIMEOUT, committing).await
        {
            self.committed();
        }
        match &outcome {
            Ok(()) => self.finish_original(true),
            Err(error) => self.failed(error),
        }
        // Store the range of any rejected write, and pass the parts of incomplete operations to the next session.
        Box::pin(self.writer.retry.rejections.flush(&self.cx.state)).await;
        self.writer.retry.partial_batches = Some((self.log, self.applier.take_pieces()));
        self.subscription.set_lag(self.log, None);
        outcome
    }

    /// Completes and commits the writes in flight. In a queue, the next attempt could not find them.
    async fn drain(&mut self, committing: &mut Committing) -> Result<(), ApplyError> {
        // An interrupted write may have left acknowledgements unprocessed.
        self.collect_stored();
        while !self.applier.is_idle() {
            self.advance(committing).await?;
        }
        Ok(())
    }

    /// Waits for the destination's acks after the state stream has refused a write, so that `failed` can keep the
    /// acknowledged position in memory instead of a checkpoint. The next session could not always find it by a scan:
    /// operators usually fix full storage by purging the destination, and the messages would then be written twice.
    async fn confirm_writes(
        &mut self,
        reader: Option<&mut FrameReader>,
        halt: &CancellationToken,
    ) -> Result<(), ApplyError> {
        if let Some(reader) = reader {
            // Recovery may have found uncommitted messages of an earlier session beyond the last accepted record
            // (`is_passed`). Keep reading until the log reaches them, so that the position covers them too.
            while self.applier.has_capacity()
                && self.gap.is_none()
                && self.applier.is_passed(self.accepted)
                && let Some(Ok(Ok(frame @ Some(_)))) =
                    halt.run_until_cancelled(tokio::time::timeout(GATHER_TIMEOUT, reader.next())).await
                && self.on_frames(frame, None, halt).await?.is_none()
            {}
        }
        halt.run_until_cancelled(self.writer.drain()).await.unwrap_or(Ok(()))
    }

    async fn run(
        &mut self,
        reader: &mut FrameReader,
        mut logs: LogList,
        primaries: Option<&Primaries<'_>>,
        halt: &CancellationToken,
        committing: &mut Committing,
    ) -> Result<(), ApplyError> {
        let mut poll = None::<DestinationPoll>;
        let mut failures = PollFailures::default();
        let mut watchdog = Watchdog::new(self.cx, self.applier.durable().next());
        let mut waiting: Option<(AwaitedOperation, Batch)> = None;
        let mut ack = DelayedAck::default();
        let mut memory = self.cx.budgets.staged.join();
        loop {
            memory.hold(self.applier.staged_bytes());
            let has_capacity = self.has_capacity(memory.limit());
            // Finish the earlier operations first.
            if let Some(gap) = self.gap.filter(|_| self.applier.is_idle()) {
                self.gather(reader, halt).await?;
                return Err(ApplyError::ReplicaGap { gap, after: self.applier.durable().through.seq });
            }
            let awaited =
                primaries.zip(waiting.as_ref()).map(|(primaries, (awaited, _))| primaries.committed(*awaited));
            tokio::select! {
                biased;
                advanced = self.advance(committing) => {
                    if let Some(head) = advanced? {
                        failures.clear();
                        // Delay acks only on a slow link. A source queue (`consumed`) needs them to release messages.
                        let may_delay = self.acks.is_compression_worthwhile() && logs.borrow().iter().all(|state| !state.consumed);
                        if ack.committed(head, self.applier.durable().total.bytes, may_delay) {
                            client::acknowledge::<ApplyError>(&mut self.acks, head).await?;
                        }
                        self.report_lag(logs.borrow().iter().find(|state| state.descriptor.id() == self.log));
                        failpoint::hit("applied-sent");
                    }
                }
                () = halt.cancelled() => return Err(ApplyError::Halted),
                head = ack.due() => client::acknowledge::<ApplyError>(&mut self.acks, head).await?,
                Some(result) = OptionFuture::from(poll.as_mut()) => {
                    poll = None;
                    // While writes are in flight, the writer reports failures.
                    match result?.filter(|_| self.applier.is_idle()) {
                        Some(error) => {
                            if matches!(error, SinkError::Missing(_)) {
                                watchdog.touch();
                            }
                            failures.record(error, Instant::now())?;
                        }
                        None => failures.clear(),
                    }
                }
                () = watchdog.tick() => {
                    if poll.is_none() && let Some(prune) = watchdog.take_due_poll(self.state_seq > 0) {
                        poll = Some(self.poll_destination(prune));
                    }
                    let state = logs.borrow().iter().find(|state| state.descriptor.id() == self.log).cloned();
                    if self.is_complete(state.as_ref()) {
                        return Ok(());
                    }
                    self.check(&mut watchdog, reader, state.as_ref())?;
                    self.finish_original(state.as_ref().is_some_and(|state| self.has_caught_up(state)));
                    // If the guard has locked out other subscriptions, restart without the lock once the log is idle.
                    if let Some(guard) = &self.guard {
                        guard.check_idle(self.applier.durable().next(), state.as_ref())?;
                    }
                }
                changed = logs.changed() => {
                    if changed.is_err() {
                        return Err(StreamError::Lost("the peer stopped sending its log list".to_owned()).into());
                    }
                    watchdog.touch();
                    let state = logs.borrow_and_update().iter().find(|s| s.descriptor.id() == self.log).cloned();
                    if self.is_complete(state.as_ref()) {
                        return Ok(());
                    }
                    self.report_lag(state.as_ref());
                }
                Some(committed) = OptionFuture::from(awaited) => {
                    committed?;
                    self.gap = self.on_frames(waiting.take().map(|(_, batch)| Frame::Batch(batch)), None, halt).await?;
                }
                frame = reader.next(), if has_capacity && self.gap.is_none() && waiting.is_none() => {
                    let frame = frame?;
                    watchdog.touch();
                    // The write strategy depends on the destination's configuration.
                    if watchdog.take_overdue_poll() {
                        halt.run_until_cancelled(self.poll_destination(false)).await.ok_or(ApplyError::Halted)??;
                    }
                    match frame {
                        Some(Frame::Batch(batch)) if primaries.is_some() => waiting = Some((AwaitedOperation::of(&batch), batch)),
                        frame => self.gap = self.on_frames(frame, Some((reader, memory.limit())), halt).await?,
                    }
                }
            }
        }
    }

    /// Whether everything that the provider has is committed.
    fn has_caught_up(&self, state: &LogState) -> bool {
        let is_signed = state.pending == Some(0) || self.provider.is_replica();
        is_signed && self.applier.is_idle() && state.head.is_none_or(|head| head.seq < self.applier.durable().next())
    }

    /// After a migration, messages that the earlier rhio implementation has delivered are recognised and skipped. This
    /// ends that comparison and frees its memory, once the log has caught up or is committed past the last of them.
    fn finish_original(&mut self, has_caught_up: bool) {
        self.writer.retry.delivered.finish(self.subscription, self.applier.durable().through.time, has_caught_up);
    }

    /// Passes to the next session why this one ended, and how far the destination has acknowledged uncommitted writes
    /// if those acks can be trusted. The next session then skips these messages, even if they were consumed or purged.
    fn failed(&mut self, error: &ApplyError) {
        self.collect_stored();
        self.writer.record_failure(error);
        if let ApplyError::Overwritten(local) = error {
            self.writer.retry.overwritten = Some((self.log, *local));
        }
        let acknowledged = self.writer.state().acknowledged().map(|(through, _)| through);
        // In a destination queue, a rejected message looks like a consumed one, so record the range that contains it.
        let has_rejected_job = self.writer.state().has_rejected_job();
        if has_rejected_job {
            let before = acknowledged.unwrap_or(self.applier.durable().through);
            self.writer.retry.rejections.add(&self.replica.descriptor, self.id, before, self.accepted);
        }
        // `Rejected` means that NATS refused a write but keeps what it has acknowledged, so the acks are trusted. That
        // also holds if another error, such as a lost peer, came with the refusal and is the one that is reported.
        let end = match error.session_end(!self.applier.is_idle()) {
            SessionEnd::Interrupted { .. } if self.is_commit_refused => SessionEnd::Rejected,
            _ if has_rejected_job => SessionEnd::Rejected,
            end => end,
        };
        // An `exclusive` stream needs no kept position, because its write-ahead records show exactly what is stored. A
        // position would also be unsafe there: it could cover a message whose sequence another client's write took.
        let is_trusted =
            !self.subscription.writes.exclusive && self.writer.sink().capabilities().trusts_acks_after(end);
        if let Some(through) = acknowledged.filter(|_| is_trusted) {
            let stored = self.tracker.acknowledged(through.seq, &self.writer.superseded);
            self.writer.keep_acknowledged(&self.replica.descriptor, &self.applier, stored);
        }
        self.acks.reset(CloseCode::Unavailable);
    }

    /// Checks that the destination is unchanged, and prunes the log replica if `prune` is set.
    fn poll_destination(&mut self, prune: bool) -> DestinationPoll {
        let state = Arc::clone(&self.cx.state);
        let subject = self.subject.clone();
        let mut last = self.state_seq;
        if prune && self.writer.sink().capabilities().is_queue {
            // Prune only up to the checkpoint of the previous pruning. A queue deletes consumed messages, so each
            // commit lists those that it stored. Another task persists these lists for the receipts, the signed
            // statements to the author of what is stored. If the process crashes before that, it needs the commits.
            std::mem::swap(&mut last, &mut self.last_prune_seq);
        }
        let polling = self.writer.sink().poll_state();
        let Cursor { total, local, .. } = self.applier.durable();
        let journal = Arc::clone(&self.subscription.journal);
        let paused = self.pause.take().map(|(_, local)| (local, self.writer.sink().is_overwritten(local)));
        Box::pin(async move {
            if let Some((local, is_overwritten)) = paused
                && is_overwritten.await
            {
                return Err(ApplyError::Overwritten(local));
            }
            let stream = match polling.await {
                Ok(stream) => stream,
                Err(error) => return Ok(Some(error)),
            };
            journal.polled(&stream);
            // Some NATS versions keep the Created time when an older backup is restored.
            if !stream.is_unchanged || stream.last < local {
                return Err(ApplyError::DestinationChanged);
            }
            if prune {
                checkpoint::prune(&state, stream, &subject, last, total.items).await?;
            }
            Ok(None)
        })
    }
}
