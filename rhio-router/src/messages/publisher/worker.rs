//! Drives the sealer of one publication: stream in, state stream and ring out.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use rhio_core::apply::Lost;
use rhio_core::budget::Allotment;
use rhio_core::headers::{Lifetimes, Stamp};
use rhio_core::id::{OpHash, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::manifest::{MAX_RECORDS, Manifest};
use rhio_core::record::{Position, SourceRecord};
use rhio_core::seal::Sealer;
use rhio_core::signed::Signatures;
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::state::{LogSubject, StateError};
use tokio::time::Instant;
use tracing::debug;

use super::error::{Doubt, PublishError};
use super::possible_losses::PossibleLosses;
use super::pruning::{self, prune_log};
use super::queue::lookup::{self, LogRange, Outcome};
use super::queue::{Queue, drained};
use super::recovery::{Recovered, find_log};
use super::stamps::{COPIED_HEADERS, Stamps};
use super::{failback, identity, lost_logs};
use crate::messages::context::Context;
use crate::messages::publication::live_log::LiveLog;
use crate::messages::publication::{Logs, Publication};
use crate::runtime::clock::{now_micros, now_millis};
use crate::runtime::supervisor::{self, Job, RetryAction, Supervised, Worker, WriteConflicts};
use crate::status::diagnostic::Diagnostic;
use crate::status::{Absence, Count, EntryStatus};

use rhio_nats::source::{Bounds, Delivered, Follower, SourceError, SourceStream};

/// How long NATS may take to take an acknowledgement over.
const SEND: Duration = Duration::from_secs(10);
/// How often the stream and the server are looked at.
const CHECK: Duration = Duration::from_secs(1);
/// How often the log is pruned.
const PRUNE: Duration = Duration::from_secs(30);
/// How long it may be believed that missing numbers tell of losses.
const CERTAIN: Duration = Duration::from_millis(100);
/// A log is kept for so long at least, however much of it has been replaced: another one interrupts its readers.
const YOUNG: Duration = Duration::from_secs(600);
/// Messages taken at once before anything else is looked at.
const BURST: usize = 512;

/// Seals one publication until stopped.
pub fn run(cx: Arc<Context>, publication: Arc<Publication>) -> Job {
    Box::pin(async move {
        supervisor::run(MessagePublisher { cx, publication, doubt: Doubt::None, conflicts: WriteConflicts::default() })
            .await;
    })
}

/// What a publication of messages does.
struct MessagePublisher {
    cx: Arc<Context>,
    publication: Arc<Publication>,
    /// What the last attempt left in doubt.
    doubt: Doubt,
    conflicts: WriteConflicts,
}

impl Worker for MessagePublisher {
    type Failure = PublishError;

    fn entry(&self) -> &dyn Supervised {
        &*self.publication
    }

    async fn attempt(&mut self) -> Result<Infallible, PublishError> {
        let doubt = std::mem::replace(&mut self.doubt, Doubt::None);
        seal(&self.cx, &self.publication, doubt).await
    }

    fn suspend(&self) {
        self.publication.suspend();
    }

    fn classify_error(&mut self, failure: &PublishError) -> RetryAction {
        match failure {
            PublishError::Recover(_, why) => {
                self.doubt = *why;
                RetryAction::Immediately
            }
            // A server that was started anew does that once; what goes on is a trouble.
            PublishError::Source(SourceError::Interrupted(_)) => RetryAction::Transient(failure.into()),
            PublishError::OtherWriter => self.conflicts.classify_error(failure.into()),
            PublishError::Source(_) | PublishError::State(_) | PublishError::Stuck => {
                RetryAction::Backoff(failure.into())
            }
        }
    }
}

type Pending<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

/// The result of the periodic poll.
struct Polled {
    bounds: Bounds,
    /// How many deliveries a queue's consumer has made.
    deliveries: u64,
}

/// What the loop holds besides the sealer.
struct Session<'a> {
    cx: &'a Context,
    publication: &'a Publication,
    entry: &'a EntryStatus,
    /// The run of the server that everything read here must come from.
    server: String,
    live: Arc<LiveLog>,
    subject: LogSubject,
    state_seq: u64,
    /// The stream had no message yet when it was identified.
    was_empty: bool,
    /// The sequence of the last returned message.
    last_returned: SourceSeq,
    stamps: Stamps,
    /// When the last operation was signed.
    signed: Instant,
    /// Memory for records that wait to be sealed.
    unsealed: Allotment,
    /// Messages of a queue that nobody has acknowledged.
    queue: Queue,
    /// The publication's earlier logs, in which a redelivered message may be.
    closed: Vec<LogRange>,
    /// The sequence number after which this log started or resumed.
    resumed_after: SourceSeq,
    /// Deliveries went elsewhere; the next upkeep has the consumer redeliver them.
    needs_redelivery: bool,
    /// What is asked of apps' signatures.
    signatures: Signatures,
    /// As long as what is added to a record's headers where it arrives.
    stamp: Stamp,
    /// Messages that came through rhio are in the stream, too, so that a missing number may have been one of them.
    is_mixed: bool,
    /// Whether missing numbers tell of losses, and when the stream was asked for that.
    tells_losses: Option<(bool, Instant)>,
    /// What may be lost where they do not.
    possible_losses: PossibleLosses,
}

async fn seal(cx: &Context, publication: &Publication, doubt: Doubt) -> Result<Infallible, PublishError> {
    // Whatever is read from here on must come from this one.
    let server = cx.server_id();
    cx.state.ensure().await?;
    let source = SourceStream::open(&cx.client, &publication.stream, &publication.filter).await?;
    if publication.status.lacks_room() {
        pruning::make_room(cx, publication, &identity::known(cx, publication, source.clone()).await?).await?;
    }
    lost_logs::find(cx, publication).await?;
    let logs = identity::own_logs(cx, &publication.stream).await?;
    let source = Box::pin(identity::resolve(cx, publication, source, &logs)).await?;
    let lineage = Arc::new(Box::pin(failback::prepare(cx, publication, &source, &logs)).await?);
    let recovered = find_log(cx, publication, &source, doubt).await?;
    let Recovered { descriptor, tail, after, state_seq, closed, .. } = recovered;
    if closed.is_empty() && tail.head.is_none() && !lineage.returned.is_empty() {
        return Err(PublishError::Recover("the logs of the failback messages were dropped", Doubt::None));
    }
    let last_returned = lineage.returned.iter().map(|returned| SourceSeq(returned.last)).max().unwrap_or_default();
    let former = if source.is_queue() { former(cx, publication).await? } else { Vec::new() };
    let follower = source.follow(cx.me, after.seq.next(), &former).await?;
    let live = Arc::new(LiveLog::new(descriptor.clone(), source, tail, cx.budgets.rings.join()));
    if cx.server_id() != server {
        return Err(restarted());
    }
    let counts_losses = follower.counts_losses();
    let possible_losses =
        PossibleLosses::recall(cx, publication, (live.log, after.seq), (&live.source, counts_losses)).await?;
    live.set_pending(Some(follower.pending));
    let range =
        |log: &LogState| LogRange { log: log.descriptor.id(), epoch: log.descriptor.epoch, through: log.through };
    let earlier = closed.iter().map(range).collect();
    publication.set_logs(Logs { closed, live: Some(Arc::clone(&live)), lineage });
    publication.status.active();
    if let Some(diagnostic) = Diagnostic::foreseen(&live.source.info()) {
        publication.status.diagnostic(&diagnostic);
    }

    let mut run = Session {
        cx,
        publication,
        entry: &publication.status,
        server,
        subject: cx.state.own(live.log),
        was_empty: live.source.range().1 == SourceSeq(0),
        last_returned,
        stamps: Stamps::default(),
        live,
        state_seq,
        signed: Instant::now(),
        unsealed: cx.budgets.unsealed.join(),
        queue: Queue::new(follower.worker().cloned()),
        closed: earlier,
        resumed_after: after.seq,
        needs_redelivery: false,
        signatures: publication.signatures(),
        stamp: Stamp::new(cx.me, &descriptor.life(), OpHash::from_bytes([0; 32])),
        is_mixed: cx.registry.subscriptions().iter().any(|other| other.stream == publication.stream),
        tells_losses: None,
        possible_losses,
    };
    let mut sealer = Sealer::new(cx.key.clone(), descriptor, tail, after);
    sealer.doubt(run.possible_losses.unsaid());
    run.complete(follower, sealer).await
}

/// Filters under which this node has published messages of the same stream, and does not any more.
async fn former(cx: &Context, publication: &Publication) -> Result<Vec<Filter>, PublishError> {
    let published = cx.registry.publications();
    let is_published = |filter: &Filter| {
        *filter == publication.filter
            || published.iter().any(|other| {
                // One that was taken out of the configuration is in the list for a moment still.
                other.stream == publication.stream && other.filter == *filter && !other.stop.is_cancelled()
            })
    };
    let logs = cx.state.descriptors(cx.me).await?;
    let sources = logs.iter().filter_map(|log| log.source()).filter(|source| source.stream == publication.stream);
    let filters: BTreeSet<&str> = sources.map(|source| source.filter.as_str()).collect();
    let former = filters.into_iter().filter_map(|filter| Filter::parse(filter).ok());
    Ok(former.filter(|filter| !is_published(filter)).collect())
}

fn restarted() -> PublishError {
    PublishError::Recover("the NATS server restarted", Doubt::None)
}

impl Session<'_> {
    /// Runs, and leaves nothing behind whose outcome is not known: it counts, and is where the log ends.
    async fn complete(&mut self, follower: Follower, mut sealer: Sealer) -> Result<Infallible, PublishError> {
        let mut append = None;
        let outcome = self.run(follower, &mut sealer, &mut append).await;
        if let Some(append) = append
            && let Ok(stored) = tokio::time::timeout(SEND, append).await
        {
            // Whatever is wrong with it shows when the log's end is read again.
            let _ = self.stored(stored, &mut sealer);
        }
        // What another log that begins at the beginning does not find any more was told of, and is not lost.
        self.publication.misses(sealer.durable().through.seq, 0);
        outcome
    }

    async fn run(
        &mut self,
        mut follower: Follower,
        sealer: &mut Sealer,
        append: &mut Pending<Result<u64, StateError>>,
    ) -> Result<Infallible, PublishError> {
        let mut upkeep: Pending<Result<Polled, PublishError>> = None;
        let mut lookup = None;
        let mut committed = self.live.committed();
        let mut check = tokio::time::interval(CHECK);
        check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pruned = Instant::now();
        let prune_every = failpoint::setting("RHIO_TEST_PRUNE_SECONDS").map_or(PRUNE, Duration::from_secs);
        loop {
            let ahead = self.live.is_ahead();
            if append.is_none()
                && !ahead
                && let Some(operation) = sealer.seal(now_micros())
            {
                *append = Some(self.append(operation.raw().clone()));
                self.signed = Instant::now();
            }
            self.unsealed.hold(sealer.held());
            if lookup.is_none() {
                lookup = self.look_up(sealer);
            }
            if upkeep.is_none() && self.queue.is_crowded() {
                check.reset_immediately();
            }
            tokio::select! {
                biased;
                Some(stored) = OptionFuture::from(append.as_mut()) => {
                    *append = None;
                    self.stored(stored, sealer)?;
                }
                _ = committed.changed() => self.acknowledge().await?,
                Some(outcomes) = OptionFuture::from(lookup.as_mut()) => {
                    lookup = None;
                    for seq in self.queue.resolve(outcomes?) {
                        self.leave_out(seq, "it was delivered after later messages were signed; it stays in the \
                             queue, so republish it");
                    }
                    self.acknowledge().await?;
                }
                () = self.live.behind.notified() => {
                    return Err(PublishError::Recover("a subscriber is ahead of this node's log", Doubt::Behind));
                }
                () = self.live.diverged.notified() => {
                    return Err(PublishError::Recover("a subscriber has a conflicting log", Doubt::Diverged));
                }
                Some(result) = OptionFuture::from(upkeep.as_mut()) => {
                    upkeep = None;
                    let Polled { bounds, deliveries } = result?;
                    self.look_for_losses(sealer, &mut follower, bounds);
                    self.queue.truncate(bounds.first);
                    self.needs_redelivery = follower.poll_missed(deliveries, sealer.is_idle());
                    match self.queue.standstill() {
                        Some(Some(diagnostic)) => self.entry.waiting(diagnostic),
                        Some(None) => self.entry.active(),
                        None => {}
                    }
                }
                () = self.live.wait_for_pace(), if ahead => {}
                _ = check.tick(), if upkeep.is_none() => {
                    self.is_same_server()?;
                    let prune = pruned.elapsed() >= prune_every;
                    if prune {
                        pruned = Instant::now();
                    }
                    upkeep = Some(self.upkeep(prune));
                }
                delivered = follower.next(), if sealer.has_room_within(self.unsealed.limit()) => {
                    let delivered = delivered?;
                    // What a server that was started anew delivers may have taken the place of what was sealed.
                    self.is_same_server()?;
                    self.take_burst(sealer, delivered, &mut follower).await?;
                }
            }
        }
    }

    fn is_same_server(&self) -> Result<(), PublishError> {
        if self.cx.server_id() == self.server { Ok(()) } else { Err(restarted()) }
    }

    /// The state stream has answered for the operation that was signed last: it may be shown now.
    fn stored(&mut self, stored: Result<u64, StateError>, sealer: &mut Sealer) -> Result<(), PublishError> {
        self.state_seq = stored.map_err(|error| match error {
            // A server that forgot the end of the log refuses as well.
            StateError::Refused { .. } if self.cx.server_id() != self.server => restarted(),
            error => error.into(),
        })?;
        failpoint::hit("operation-stored");
        if let Some(sealed) = sealer.appended() {
            let bytes = sealed.operation.body().content.amount().bytes;
            let losses = sealed.operation.body().manifest().map(Manifest::losses).unwrap_or_default();
            self.possible_losses.said(self.publication, losses.unclear);
            self.entry.progress(Count { messages: sealed.records.len() as u64, bytes });
            self.entry.sealed_operation();
            self.cx.metrics.seal_seconds.observe(self.signed.elapsed().as_secs_f64());
            self.cx.traces.sealed(&self.live.descriptor, &sealed, self.signed);
            self.queue.signed(self.live.descriptor.epoch, &sealed.operation);
            self.live.release(sealed);
            failpoint::hit("operation-released");
        }
        Ok(())
    }

    /// Takes a message, and those that are there already.
    async fn take_burst(
        &mut self,
        sealer: &mut Sealer,
        first: Delivered,
        follower: &mut Follower,
    ) -> Result<(), PublishError> {
        self.signatures = self.publication.signatures();
        let (mut pending, limit) = (first.pending, self.unsealed.limit());
        self.take(sealer, first).await?;
        for _ in 0..BURST {
            if !sealer.has_room_within(limit) {
                break;
            }
            let Some(delivered) = follower.next().now_or_never().transpose()? else { break };
            pending = delivered.pending;
            self.take(sealer, delivered).await?;
        }
        self.live.set_pending(Some(pending));
        Ok(())
    }

    fn append(&self, raw: Bytes) -> Pin<Box<dyn Future<Output = Result<u64, StateError>> + Send>> {
        let (state, subject, expected) = (Arc::clone(&self.cx.state), self.subject.clone(), self.state_seq);
        let commit = Commit::own(raw);
        let live = Arc::clone(&self.live);
        Box::pin(async move { state.append_own(&live.descriptor, &subject, &commit, expected).await })
    }

    async fn take(&mut self, sealer: &mut Sealer, delivered: Delivered) -> Result<(), PublishError> {
        let position = delivered.position;
        if self.was_empty && position.time < self.live.source.created() {
            return Err(PublishError::Recover(
                "a mirror is filling the source stream; identifying the stream again",
                Doubt::None,
            ));
        }
        self.was_empty = false;
        let is_new = self.publication.takes(position);
        self.possible_losses.came(position.seq);
        // Boxed, because it is large and rare, and this future is made for each message.
        if delivered.gone > 0 && Box::pin(self.tells_losses()).await? {
            self.lose(sealer, position, delivered.gone);
        }
        let mut record = delivered.record.map_err(|error| error.to_string());
        let source = &self.live.source;
        if let Some(message) = &delivered.stamped {
            if Box::pin(self.stamps.is_copied(self.cx, self.publication, source, message)).await? {
                record = Err(COPIED_HEADERS.to_owned());
            }
        } else if position.seq < self.last_returned
            && let Ok(Some(native)) = &record
            && Box::pin(failback::is_superseded(source, native.subject(), self.cx.me)).await?
        {
            record = Ok(None);
        }
        let admitted = record.and_then(|record| {
            if let Some(record) = &record {
                self.signatures.admit(record, delivered.is_signed).map_err(|error| error.to_string())?;
                // No subscriber could store it, and a queue would lose it.
                if !self.stamp.has_room(record.headers(), MAX_RECORDS - 1, position, Lifetimes::None) {
                    return Err("it exceeds the NATS header size limit once rhio's headers are added; republish it \
                         with smaller headers"
                        .to_owned());
                }
            }
            Ok(record)
        });
        match admitted {
            Ok(Some(record)) => {
                if let Some(ack) = delivered.ack {
                    self.queue.deliver(position, record.subject(), ack);
                }
                sealer.deliver(SourceRecord { position, record });
            }
            // Came through rhio: not ours to pass on, and on a queue not ours to take.
            Ok(None) => {
                self.is_mixed = true;
                sealer.pass(position, false);
                self.queue.pass(position.seq, delivered.ack);
            }
            Err(reason) => {
                // After a break it is taken again.
                if sealer.pass(position, true) && is_new {
                    self.leave_out(position.seq, &reason);
                }
                self.queue.pass(position.seq, delivered.ack);
            }
        }
        Ok(())
    }

    /// The stream lost so many messages before the one at this position.
    fn lose(&self, sealer: &mut Sealer, position: Position, gone: u64) {
        if gone > 0 && sealer.gone_before(position, gone) {
            let unsealed = self.publication.misses(position.seq, gone);
            let absence = self.absence_before(sealer, position);
            self.entry.missing(Lost { unsealed, ..Lost::default() }, absence);
        }
    }

    /// What had left the stream before its first log began is history, not a loss.
    fn absence_before(&self, sealer: &Sealer, position: Position) -> Absence {
        let began = self.live.descriptor.epoch;
        let is_first_log = self.publication.logs().borrow().closed.is_empty();
        let has_read_nothing = began >= self.cx.started && sealer.durable().head.is_none() && sealer.is_idle();
        // The time is 0 where no message follows the gap.
        let is_older = (1..began.saturating_mul(1_000_000)).contains(&position.time);
        if is_first_log && (has_read_nothing || is_older) { Absence::History } else { Absence::Loss }
    }

    /// Whether a number that is missing was a message of ours. What is in the stream may have been changed a moment ago.
    async fn tells_losses(&mut self) -> Result<bool, PublishError> {
        if self.is_mixed {
            return Ok(false);
        }
        if let Some((tells, at)) = self.tells_losses
            && at.elapsed() < CERTAIN
        {
            return Ok(tells);
        }
        let tells = self.live.source.bounds().await?.tells_losses;
        self.tells_losses = Some((tells, Instant::now()));
        // What is mixed once stays so.
        self.is_mixed = !tells;
        Ok(tells)
    }

    /// Messages that went before they were delivered are noticed when the next one comes. While none does, the beginning of the
    /// stream tells of them. Subscribers hear it with the next one.
    fn look_for_losses(&mut self, sealer: &mut Sealer, follower: &mut Follower, bounds: Bounds) {
        let Bounds { first, last, tells_losses, .. } = bounds;
        // What was on its way and has left the stream is not waited for any more.
        if first > last && sealer.is_idle() {
            self.live.set_pending(Some(0));
        }
        let is_told = tells_losses && !self.is_mixed;
        let backoff = self.live.progress().borrow().pending != Some(0);
        // Where rhio writes, it also takes out what is out of place.
        let bounds = Bounds { holes: if self.is_mixed { 0 } else { bounds.holes }, ..bounds };
        let (unclear, new) =
            self.possible_losses.look(self.publication, &bounds, sealer.is_idle() && !backoff, is_told);
        sealer.doubt(unclear);
        self.entry.may_have_lost(Lost { unsealed: new, ..Lost::default() });
        if is_told && sealer.is_idle() {
            let gone = follower.gone_before(first);
            self.lose(sealer, Position { seq: first, ..Position::default() }, gone);
        }
    }

    /// Counts and names a message that is not replicated.
    fn leave_out(&mut self, sequence: SourceSeq, reason: &str) {
        self.entry.unreplicable(&format!("cannot replicate source message {sequence}: {reason}"));
    }

    /// Acknowledges the queue's messages that a subscriber has stored.
    async fn acknowledge(&mut self) -> Result<(), PublishError> {
        let acks = self.queue.release(&self.live.committed().borrow());
        for ack in acks {
            // One that gets lost is delivered again after the consumer's wait, and acknowledged then.
            tokio::time::timeout(SEND, self.cx.client.acknowledge(ack)).await.map_err(|_| PublishError::Stuck)?;
            failpoint::hit("queue-acknowledged");
        }
        Ok(())
    }

    /// Starts a lookup of the queue's messages that were delivered after the log had reached them, if there are any.
    fn look_up(&self, sealer: &Sealer) -> Pending<Result<Vec<(Position, Outcome)>, PublishError>> {
        let tail = sealer.durable();
        let messages = self.queue.unresolved(tail.through.seq.max(self.resumed_after));
        if messages.is_empty() {
            return None;
        }
        let live = tail.head.map(|_| LogRange {
            log: self.live.log,
            epoch: self.live.descriptor.epoch,
            through: tail.through,
        });
        let logs = self.closed.iter().copied().chain(live).collect();
        let (state, descriptor) = (Arc::clone(&self.cx.state), self.live.descriptor.clone());
        Some(Box::pin(lookup::find(state, self.live.source.clone(), descriptor, logs, messages)))
    }

    /// Has the consumer forget or redeliver what it has to, and polls the stream.
    fn upkeep(&mut self, prune: bool) -> Pin<Box<dyn Future<Output = Result<Polled, PublishError>> + Send>> {
        let (live, state, subject) = (Arc::clone(&self.live), Arc::clone(&self.cx.state), self.subject.clone());
        live.make_room();
        let (worker, forget) = (self.queue.worker().cloned(), self.queue.take_passed());
        let redeliver = worker.clone().filter(|_| self.needs_redelivery);
        let seen = if prune { self.possible_losses.take_unkept() } else { None };
        Box::pin(async move {
            if let Some((worker, passed)) = forget {
                worker.forget(passed).await?;
            }
            if let Some(worker) = redeliver {
                worker.redeliver().await?;
            }
            // Before the bounds: the log grows while they are in flight, and would seem to be ahead of the stream.
            let tail = live.progress().borrow().tail;
            let bounds = live.source.bounds().await?;
            let Bounds { created, first, last, messages, read_alike, .. } = bounds;
            let changed = "rhio's consumer on the source stream was modified or paused";
            let deliveries = match worker {
                Some(worker) => worker.deliveries().await?.ok_or(PublishError::Recover(changed, Doubt::None))?,
                None => 0,
            };
            if !read_alike {
                return Err(PublishError::Recover("the source stream's retention policy changed", Doubt::None));
            }
            if created != live.source.created() {
                return Err(PublishError::Recover("the source stream's creation time changed", Doubt::None));
            }
            if tail.head.is_some() && last < tail.through.seq {
                return Err(PublishError::Recover(
                    "the source stream lost messages that were already signed",
                    Doubt::None,
                ));
            }
            if prune && let Some(head) = tail.head {
                if live.source.is_queue() {
                    drained::store(&state, &live.descriptor, Position { seq: first, ..tail.through }).await;
                }
                prune_log(&state, &subject, first, head.seq).await?;
                // Where newer messages replace older ones, the first may stay for ever.
                let age = Duration::from_millis(now_millis().saturating_sub(live.descriptor.epoch));
                let least = failpoint::setting("RHIO_TEST_CERTAIN_SECONDS").map_or(YOUNG, Duration::from_secs);
                if age >= least && state.is_outgrown(&subject, tail.total.items, messages).await? {
                    let words = "the signed log lists far more messages than the source stream retains";
                    return Err(PublishError::Recover(words, Doubt::Outgrown));
                }
            }
            // Without it the next process is in more doubt than need be. That stops nobody, also when there is no room.
            if let Some((log, seen)) = seen
                && let Err(error) = state.put_seen(log, seen).await
            {
                debug!(%error, "failed to store the scan position");
            }
            Ok(Polled { bounds, deliveries })
        })
    }
}
