//! Drives the applier of one log: the provider's stream in, the local stream and the state stream out.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_core::apply::standing::Standing;
use rhio_core::apply::{Applier, Conceded, Cursor, Violation};
use rhio_core::charter::{Admission, Offer, Trimmed};
use rhio_core::id::{LocalSeq, LogId, OpSeq, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::total::Total;
use rhio_core::providers::Gap;
use rhio_core::record::Position;
use rhio_core::seal::Tail;
use rhio_core::subject::Filter;
use rhio_core::wire::{Batch, CloseCode, Floor, Frame, LogState, Slot};
use rhio_nats::sink::{Renamed, Sink, SinkError};
use rhio_nats::state::{LogSubject, StateError};
use rhio_net::stream::{FrameReader, FrameWriter, StreamError};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::checkpoint::{self, Of};
use super::dedup::{self, Guard};
use super::error::{ACK, ApplyError, Retry, STALL};
use super::identity::Destination;
use super::peaks;
use super::writer::{StreamWriter, writers};
use crate::messages::context::Context;
use crate::messages::subscription::Subscription;
use crate::replication::client;
use crate::replication::replica::LogReplica;
use crate::replication::source_selection::Provider;
use crate::runtime::timeouts::{PeerTimeout, RESPONSE_TIMEOUT};
use crate::status::traces::Received;
use crate::status::{AbsenceRule, Count};
use watchdog::Watchdog;

use rhio_nats::fault::{Limit, ServerFault};

mod commit;
mod watchdog;

/// How often progress is looked at.
const TICK: Duration = Duration::from_millis(500);
/// How long it is known how much there is after the author has said so, when it comes from a holder.
const HEARD: Duration = Duration::from_secs(90);
/// How long a holder is heard about what it has behind an operation that it does not have whole.
const GATHER: Duration = Duration::from_secs(2);
/// How long what has arrived may take to be written when no more is to come, and then to be committed. Together that is less
/// than `following::ENDING`.
const MOMENT: Duration = Duration::from_millis(800);

/// When a batch arrived, and when the oldest of its records came into the author's stream (nanoseconds since the Unix
/// epoch, by the author's clock).
struct Timed {
    seq: OpSeq,
    arrived: Instant,
    oldest: u64,
    /// What its trace will tell, when there is one.
    traced: Option<Box<Received>>,
}

struct Session<'a> {
    subscription: &'a Subscription,
    cx: &'a Context,
    local: StreamWriter<'a>,
    subject: LogSubject,
    log: LogId,
    applier: Applier,
    /// Which of the messages that do not come are no loss.
    absence: AbsenceRule,
    /// What is here already, though the applier can't find it.
    renamed: Renamed,
    /// Checks batches while the local stream may have their messages from another origin.
    guard: Option<Guard>,
    /// The subscription's id in the state stream.
    id: &'a str,
    /// When the last commit was stored.
    committed_at: Instant,
    /// The longest pause since the last poll in which others wrote to the stream, and the checkpoint before it. A restore
    /// in that pause does not show in the sequences.
    pause: Option<(Duration, LocalSeq)>,
    /// The last record of the last batch.
    accepted: Position,
    state_seq: u64,
    /// Batches that are not committed yet.
    timed: VecDeque<Timed>,
    /// When the commit was begun that is under way, or the last one.
    committing: Instant,
    writer: FrameWriter,
    provider: Provider,
    /// The copy, for others.
    held: Arc<LogReplica>,
}

/// What is known of the log at the author.
pub type Known = watch::Receiver<Vec<LogState>>;

type Upkeep = Option<Pin<Box<dyn Future<Output = Result<(), ApplyError>> + Send>>>;

type Committing = Option<Pin<Box<dyn Future<Output = Result<u64, StateError>> + Send>>>;

/// The conditions of one attempt to apply a log.
pub struct Attempt {
    /// The local stream.
    pub destination: Destination,
    /// What the attempt before it asked for.
    pub retry: Retry,
    /// Cancelled when another subscription needs exclusive access to the stream.
    pub preempted: CancellationToken,
}

/// Applies a log until it is complete, which a log that is still written never is.
///
/// # Errors
/// Whatever happens; the next call goes on from the last commit.
pub async fn apply(
    cx: &Context,
    subscription: &Subscription,
    Attempt { destination, retry, preempted }: Attempt,
    descriptor: LogDescriptor,
    mut known: Known,
    provider: Provider,
) -> Result<LogId, ApplyError> {
    let (log, id) = (descriptor.id(), &subscription.cursor_id(destination.id));
    if let Some((subject, other)) = subscription.mapped() {
        let stream = subscription.stream.clone();
        return Err(SinkError::Mapped { stream, subject, other }.into());
    }
    let mut sink = Sink::open(&cx.client, &subscription.stream, &subscription.filter, subscription.author).await?;
    if sink.created() != destination.created {
        return Err(ApplyError::Changed);
    }
    if let Some(refusal) = subscription.still_full(&sink) {
        return Err(refusal.into());
    }
    Box::pin(sink.guard(descriptor.source(), subscription.overlap(log))).await?;
    subscription.set_overlap(log, None);
    // While the author takes back what it lost, nothing is begun.
    let entering = tokio::time::timeout(RESPONSE_TIMEOUT, cx.replication.recovery.enter(subscription.author)).await;
    let (recalled, _permit) = entering.map_err(|_| ApplyError::PeerTimeout(PeerTimeout))?;
    let halt = recalled.child_token();
    let _preemption = cancel_with(halt.clone(), preempted);
    let subject = cx.state.applied(subscription.author, log, id);
    let earlier = checkpoint::earlier(cx, subscription, destination.id).await?;
    let mut disturbed = sink.claim(subject.as_str()).await?;
    for (id, _) in &earlier {
        disturbed |= sink.outlive(cx.state.applied(subscription.author, log, id).as_str()).await?;
    }
    let listed = known.borrow().clone();
    disturbed |= checkpoint::succeed((cx, subscription), (&descriptor, id), &listed, &mut sink).await?;
    let log_filter =
        descriptor.filter().cloned().ok_or(Violation::Frame("a non-message log for a subject subscription"))?;
    let of = Of { cx, subscription, id, earlier: &earlier, descriptor: &descriptor, sink: &sink, destination };
    let state = known.borrow().iter().find(|state| state.descriptor.id() == log).cloned();
    let is_consumed = state.as_ref().is_some_and(|state| state.consumed);
    let head = state.as_ref().and_then(|state| state.head);
    if let Some(state) = state
        && checkpoint::is_done(&of, &state).await?
    {
        return Ok(log);
    }
    // One that was deleted and created again holds nothing of it.
    let stream = format!("{} {}", sink.keeper(), destination.created);
    let remembered = subscription.written(log, &stream);
    let Standing { cursor, state_seq, found, mut floors, .. } = checkpoint::load(&of, disturbed).await?;
    let renamed = match writers(cx, subscription) {
        1 => Box::pin(sink.renamed(&descriptor.life(), cursor.local, found.len())).await?,
        // Each would read what all the others have written.
        _ => Renamed::default(),
    };
    checkpoint::make_room(&of, &subject, (state_seq, cursor.total.items)).await?;
    floors.extend(remembered.map(|through| Floor { filter: log_filter.clone(), through }));
    floors.extend(peaks::floors(&of).await?);
    let comparing = Box::pin(dedup::compare(&of, &cursor, &mut floors, (&provider.connection, &known), retry));
    let guard = halt.run_until_cancelled(comparing).await.ok_or(ApplyError::Recalled)??;
    let is_new = cursor.head.is_none() && floors.is_empty();
    let removes_by_design = replaces(&sink, &descriptor) || is_consumed && is_shared(cx, &descriptor);
    cx.state.put_descriptor(&descriptor).await?;
    failpoint::hit("descriptor-stored");
    let found = if sink.denies_deletes() || subscription.is_forbidden() { found.fixed() } else { found };
    let whose = (subscription.author, log, log_filter.clone());
    let mut applier = Applier::new(whose, subscription.filter.clone(), floors, cursor, found);
    let held = subscription.held.hold(&descriptor, &subject, end_of(&cursor));
    if let Some(conceded) = conceded(cx, subscription, &provider, &descriptor) {
        applier = applier.fed_by_holder(conceded);
        let is_short = || is_short(cx, &provider, subscription.author, log, cursor.total);
        wait_for_more(&provider, &mut known, (log, cursor.next()), is_short, &halt).await?;
    }

    let pulling = client::pull::<ApplyError>(&provider.connection, applier.pull(), cursor.head);
    let (writer, reader) = pulling.await?;
    debug!(parent: subscription.status.span(), log = %log.short(), from = cursor.next().0, "pulling log");
    let mut run = Session {
        subscription,
        cx,
        local: StreamWriter::new(sink, subscription, (descriptor.life(), log_filter, is_consumed), cx, cursor.local),
        subject,
        log,
        applier: applier.with_pieces(subscription.take_pieces(log)),
        absence: AbsenceRule::new(is_new, head, removes_by_design),
        renamed,
        guard,
        id,
        committed_at: Instant::now(),
        pause: None,
        accepted: cursor.through,
        state_seq,
        timed: VecDeque::new(),
        committing: Instant::now(),
        writer,
        provider,
        held,
    };
    run.complete(reader, known, &halt, stream).await.map(|()| log)
}

/// Cancels `token` when `cause` is cancelled, as long as the handle is held.
fn cancel_with(token: CancellationToken, cause: CancellationToken) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        cause.cancelled().await;
        token.cancel();
    }))
}

/// Whether newer messages replace older ones at the source. The author does not say: the local stream's settings do, or the
/// name that NATS gives the stream of a KV bucket or an object store.
fn replaces(sink: &Sink, descriptor: &LogDescriptor) -> bool {
    let is_store = |stream: &str| stream.starts_with("KV_") || stream.starts_with("OBJ_");
    sink.info().replaces || descriptor.source().is_some_and(|source| is_store(&source.stream))
}

/// Whether the author lets more than one node read a log.
fn is_shared(cx: &Context, descriptor: &LogDescriptor) -> bool {
    let charter = cx.replication.grants.get(descriptor.author, Offer::of(descriptor).name());
    charter.is_some_and(
        |charter| !matches!(&charter.said().admission, Admission::Marked { marks, .. } if marks.len() <= 1),
    )
}

/// What counts as gone of a log that comes from a holder.
fn conceded(
    cx: &Context,
    subscription: &Subscription,
    provider: &Provider,
    descriptor: &LogDescriptor,
) -> Option<Conceded> {
    let mut conceded = provider.conceded(descriptor)?;
    // An author that answers is not gone for good.
    if subscription.skips_missing() && cx.replication.links.get(&subscription.author).is_none() {
        conceded.trimmed = Trimmed::ALL;
    }
    Some(conceded)
}

fn end_of(cursor: &Cursor) -> Tail {
    Tail { head: cursor.head, through: cursor.through, total: cursor.total }
}

/// Whether a holder that brings nothing is to be left for another one: the author says that there is more, or is not heard.
/// Where it says that everything is here, changing helps nobody.
fn is_short(cx: &Context, provider: &Provider, author: PublicKey, log: LogId, here: Total) -> bool {
    let claiming = cx.replication.gossip.claiming().filter(|_| provider.is_holder());
    claiming.and_then(|claiming| claiming.end(&author, log, HEARD)).is_none_or(|end| end.items > here.items)
}

/// Waits until a holder has more of a log than is here.
async fn wait_for_more(
    provider: &Provider,
    known: &mut Known,
    (log, next): (LogId, OpSeq),
    is_short: impl Fn() -> bool,
    halt: &CancellationToken,
) -> Result<(), ApplyError> {
    let has_more = |logs: &Vec<LogState>| {
        let state = logs.iter().find(|state| state.descriptor.id() == log);
        state.and_then(|state| state.head).is_some_and(|head| head.seq >= next)
    };
    loop {
        let waiting = async { known.wait_for(has_more).await.map(|_| ()) };
        tokio::select! {
            outcome = tokio::time::timeout(provider.turn().unwrap_or(STALL), waiting) => match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(_)) => return Err(StreamError::Closed(CloseCode::Done).into()),
                Err(_) if is_short() => return Err(ApplyError::Exhausted(provider.peer)),
                Err(_) => {}
            },
            () = halt.cancelled() => return Err(ApplyError::Recalled),
        }
    }
}

/// The records that came with a batch.
fn count(batch: &Batch) -> Count {
    let present = batch.slots.iter().filter_map(|slot| match slot {
        Slot::Present(record, _) => Some(record.as_bytes().len() as u64),
        Slot::Gone | Slot::LeftOut | Slot::Proven(..) => None,
    });
    present.fold(Count::default(), |sum, bytes| Count { messages: sum.messages + 1, bytes: sum.bytes + bytes })
}

impl Session<'_> {
    /// Runs, and leaves nothing behind whose outcome is not known. `stream`: which local stream it is.
    async fn complete(
        &mut self,
        reader: FrameReader,
        known: Known,
        halt: &CancellationToken,
        stream: String,
    ) -> Result<(), ApplyError> {
        self.show_end();
        let mut committing: Committing = None;
        let outcome = self.run(reader, known, halt, &mut committing).await;
        if outcome.as_ref().is_err_and(|error| !error.is_local()) {
            let _ = tokio::time::timeout(MOMENT, self.settle(&mut committing)).await;
        }
        // What becomes of it must be known before anybody reads where the log ends. The next attempt begins behind it, so its
        // messages and losses are counted here.
        if let Some(committing) = committing
            && let Ok(Ok(_)) = tokio::time::timeout(ACK, committing).await
        {
            self.committed();
        }
        if let Err(error) = &outcome {
            self.failed(error, stream);
        }
        self.subscription.keep_pieces(self.log, self.applier.take_pieces());
        self.subscription.forget_lag(self.log);
        outcome
    }

    /// Brings to its end what is under way. Where workers empty the local stream, the next attempt would not find it there.
    async fn settle(&mut self, committing: &mut Committing) -> Result<(), ApplyError> {
        // An attempt may have ended while it was writing, with answers that nobody has looked at.
        self.settle_written();
        while !self.applier.is_idle() {
            self.advance(committing).await?;
        }
        Ok(())
    }

    async fn run(
        &mut self,
        mut reader: FrameReader,
        mut known: Known,
        halt: &CancellationToken,
        committing: &mut Committing,
    ) -> Result<(), ApplyError> {
        let mut upkeep: Upkeep = None;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut watchdog = Watchdog::new(self.applier.durable().next());
        let mut lacking: Option<Gap> = None;
        let mut memory = self.cx.budgets.staged.join();
        loop {
            memory.hold(self.applier.held());
            let has_room = self.applier.has_room() && self.local.has_room() && self.applier.held() < memory.limit();
            // What came before it is brought to its end first.
            if let Some(gap) = lacking.filter(|_| self.applier.is_idle()) {
                self.gather(&mut reader, halt).await?;
                return Err(ApplyError::Lacking { gap, after: self.applier.durable().through.seq });
            }
            tokio::select! {
                biased;
                advanced = self.advance(committing) => {
                    if let Some(head) = advanced? {
                        client::tell::<ApplyError>(&mut self.writer, head).await?;
                        self.note_lag(known.borrow().iter().find(|state| state.descriptor.id() == self.log));
                        failpoint::hit("applied-sent");
                    }
                }
                () = halt.cancelled() => return Err(ApplyError::Recalled),
                Some(result) = OptionFuture::from(upkeep.as_mut()) => {
                    upkeep = None;
                    result?;
                }
                _ = tick.tick() => {
                    if upkeep.is_none() && let Some(prune) = watchdog.looks(self.state_seq > 0) {
                        upkeep = Some(self.upkeep(prune));
                    }
                    let state = known.borrow().iter().find(|state| state.descriptor.id() == self.log).cloned();
                    if self.is_complete(state.as_ref()) {
                        return Ok(());
                    }
                    self.check(&mut watchdog, &reader, state.as_ref())?;
                    if let Some(guard) = &self.guard {
                        guard.check_idle(self.applier.durable().next(), state.as_ref())?;
                    }
                }
                changed = known.changed() => {
                    if changed.is_err() {
                        return Err(StreamError::Lost("the peer stopped sending its log list".to_owned()).into());
                    }
                    let state = known.borrow_and_update().iter().find(|s| s.descriptor.id() == self.log).cloned();
                    if self.is_complete(state.as_ref()) {
                        return Ok(());
                    }
                    self.note_lag(state.as_ref());
                }
                frame = reader.next(), if has_room && lacking.is_none() => {
                    match self.take(frame?, halt).await {
                        Err(ApplyError::Violation(Violation::Lacking { from, until })) => {
                            lacking = Some(Gap { log: self.log, from, until });
                        }
                        taken => taken?,
                    }
                }
            }
        }
    }

    /// Keeps what a holder has behind an operation that it does not have whole: the next holder may have the rest of several
    /// at once.
    async fn gather(&mut self, reader: &mut FrameReader, halt: &CancellationToken) -> Result<(), ApplyError> {
        let gathering = async {
            while self.applier.gathers()
                && let Ok(Some(Frame::Batch(batch))) = reader.next().await
            {
                self.applier.gather(batch)?;
            }
            Ok::<_, Violation>(())
        };
        tokio::select! {
            gathered = tokio::time::timeout(GATHER, gathering) => Ok(gathered.unwrap_or(Ok(()))?),
            () = halt.cancelled() => Err(ApplyError::Recalled),
        }
    }

    /// Takes what the provider sends.
    async fn take(&mut self, frame: Option<Frame>, halt: &CancellationToken) -> Result<(), ApplyError> {
        match frame {
            // A stream without a leader may hold this up for a while.
            Some(Frame::Batch(batch)) => tokio::select! {
                biased;
                written = self.write(batch) => written,
                () = async { halt.cancelled().await; tokio::time::sleep(MOMENT).await } => Err(ApplyError::Recalled),
            },
            Some(Frame::Pruned { first }) => Ok(self.applier.pruned(first)?),
            Some(_) => Err(StreamError::Unexpected.into()),
            None => Err(StreamError::Closed(CloseCode::Done).into()),
        }
    }

    /// Takes note, for the next attempt, of why this one ended. `stream`: which local stream it was.
    fn failed(&mut self, error: &ApplyError, stream: String) {
        let fault = if let ApplyError::Sink(SinkError::Refused { fault, .. }) = error { Some(fault) } else { None };
        let is_full = fault.is_some_and(|fault| {
            matches!(fault, ServerFault::Overrun | ServerFault::Full(Limit::Storage | Limit::Messages | Limit::Bytes))
        });
        // What may take one record and refuse the next gets few at a time.
        if is_full || matches!(error, ApplyError::Dropped) {
            let limit = self.subscription.overrun(self.local.waiting());
            debug!(parent: self.subscription.status.span(), limit, "reducing the number of messages in flight");
        }
        if let ApplyError::Sink(SinkError::Refused { fault, reason, .. }) = error {
            self.subscription.note_full(&self.local.sink, *fault, reason);
        }
        let is_forbidden = matches!(error, ApplyError::Sink(SinkError::Denied(_)));
        if is_forbidden {
            self.subscription.note_forbidden();
        }
        if let ApplyError::Sink(SinkError::Mapped { subject, other, .. }) = error {
            self.subscription.note_mapped((subject.clone(), other.clone()));
        }
        let overlap = if let ApplyError::Sink(SinkError::Overlap(overlap)) = error { Some(&**overlap) } else { None };
        self.subscription.set_overlap(self.log, overlap.cloned());
        if let ApplyError::Overwritten(local) = error {
            self.subscription.set_overwritten(self.log, Some(*local));
        }
        // What could not be committed in time: workers may have taken it when the next attempt looks for it.
        let is_left = !error.is_local() && !self.applier.is_idle() && self.local.sink.drops_consumed();
        // A refusal leaves what was acknowledged before it where it is; a lost connection may mean that the server forgot.
        let is_too_large = matches!(error, ApplyError::Sink(SinkError::TooLarge { .. } | SinkError::TooLong(_)));
        if (fault.is_some() || is_too_large || is_forbidden || is_left || overlap.is_some())
            && let Some(through) = self.local.written()
        {
            self.subscription.note_written(self.log, stream, through);
        }
        self.writer.reset(CloseCode::Unavailable);
    }

    /// Looks at the local stream, and prunes the copy of the log when that is due.
    fn upkeep(&mut self, prune: bool) -> Pin<Box<dyn Future<Output = Result<(), ApplyError>> + Send>> {
        let (state, subject, last) = (Arc::clone(&self.cx.state), self.subject.clone(), self.state_seq);
        let (looking, Cursor { total, local, .. }) = (self.local.sink.look(), self.applier.durable());
        let paused = self.pause.take().map(|(_, local)| (local, self.local.sink.is_overwritten(local)));
        Box::pin(async move {
            if let Some((local, is_overwritten)) = paused
                && is_overwritten.await
            {
                return Err(ApplyError::Overwritten(local));
            }
            // Nobody may lead it at this moment; whoever writes to it notices what is wrong.
            let Ok(look) = looking.await else { return Ok(()) };
            // Some NATS versions keep the Created time when an older backup is restored.
            if !look.alike || look.last < local {
                return Err(ApplyError::Changed);
            }
            if prune { checkpoint::prune(&state, look, &subject, (last, total.items)).await } else { Ok(()) }
        })
    }

    /// Verifies a batch, and sends its records to the local stream.
    async fn write(&mut self, batch: Batch) -> Result<(), ApplyError> {
        let arrived = Instant::now();
        let present = count(&batch);
        if let Some(guard) = &self.guard
            && !guard.check(self.cx, self.subscription, &batch)?
        {
            self.guard = None;
        }
        let mut write = self.applier.accept(batch)?;
        let previous = std::mem::replace(&mut self.accepted, write.operation.through());
        let found = rhio_identity::peaks::find(previous, write.operation.records().iter().map(|entry| entry.position));
        if !found.is_empty() {
            Box::pin(peaks::store(&self.cx.state, self.log, self.id, found)).await?;
        }
        write.records.retain(|record| !self.renamed.has(record.position));
        let keys = self.local.keys(self.is_contested());
        self.local.sink.check_route(&write.records).await?;
        self.local.prepare(&write, &self.cx.state).await?;
        self.local.leave_out(&mut write, keys, |position| self.applier.is_passed(position));
        self.applier.place_among(&mut write, |record| keys.decide(record));
        self.cx.blob_requests.enqueue(self.subscription.author, &write.records).await?;
        self.subscription.status.verified(present);
        let (seq, oldest) = (write.operation.seq(), write.operation.first().time);
        let traced = self.cx.traces.received(&write.operation, &self.subscription.stream, arrived, present);
        self.timed.push_back(Timed { seq, arrived, oldest, traced });
        self.local.write(&write, keys).await?;
        self.settle_written();
        Ok(())
    }

    /// Whether one key may get values from several sides: apps here publish to the same subjects, or other authors are brought.
    fn is_contested(&self) -> bool {
        let (registry, Subscription { filter, stream, author, .. }) = (&self.cx.registry, self.subscription);
        let is_same = |other: &str, subjects: &Filter| other == stream && subjects.overlaps(filter);
        registry.publications().iter().any(|own| is_same(&own.stream, &own.filter))
            || registry
                .subscriptions()
                .iter()
                .any(|other| other.author != *author && is_same(&other.stream, &other.filter))
    }

    /// Takes note of the operations that the local stream has whole by now.
    fn settle_written(&mut self) {
        while let Some(last) = self.local.stored() {
            self.applier.written(last);
            self.note_stored();
            failpoint::hit("records-acknowledged");
        }
    }

    /// The operation is stored that was the first one in flight until now; those in flight are the last of the timed.
    fn note_stored(&mut self) {
        let stored = self.timed.len().checked_sub(self.local.in_flight() + 1);
        if let Some(traced) = stored.and_then(|index| self.timed.get_mut(index)?.traced.as_mut()) {
            traced.stored();
        }
    }
}
