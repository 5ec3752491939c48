//! Writes the records of one log to the local stream, in order, and says which operations are there whole.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::log::record::Position;
use rhio_core::messages::headers::Stamp;
use rhio_core::messages::subscriber::applier::{Outgoing, Write};
use rhio_core::messages::subscriber::burst;
use rhio_core::messages::subscriber::write_strategy::{Contention, WriteOptions, WriteStrategy};
use rhio_core::subject::Filter;
use rhio_core::wire::LogState;
use rhio_nats::sink::Sink;
use rhio_nats::state::{Intake, StateStore};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::error::{ACK_TIMEOUT, ApplyError};
use super::recovery::retry::RetryState;
use crate::messages::context::Context;
use crate::messages::subscription::Subscription;
use bursts::Bursts;
use exclusive::Exclusive;
use removal::Removal;

pub use keys::KeyPolicy;

mod bursts;
pub mod exclusive;
mod keys;
mod oversize;
mod removal;

/// Whether a stream says nothing of what it was sent: one that stores slowly still answers, if only to what came long before.
fn is_silent(sent: Instant, answered: Instant, longest: Duration) -> bool {
    sent.max(answered).elapsed() > longest
}

/// How many subscriptions of the node write to the stream of this one; 1 at least.
pub(super) fn writers(cx: &Context, subscription: &Subscription) -> u64 {
    let all = cx.registry.subscriptions();
    all.iter().filter(|other| other.stream == subscription.stream && !other.scope.is_covered()).count().max(1) as u64
}

/// So many records may be under way before it is tried how many the server lets wait.
const UNPROBED_IN_FLIGHT: u64 = 32;
/// No operation is begun while so many are under way. They all may have to wait in the queue of the server.
const MAX_IN_FLIGHT: u64 = 8192;

/// The records of one operation, on their way.
struct InFlight {
    /// Marks of its records: `first..first + count`.
    first: u64,
    count: u64,
    /// Answers that are still to come.
    left: u64,
    /// Only the last record is answered, and its sequence number must be this much above the one before.
    for_all: bool,
    last: Option<LocalSeq>,
    /// The last record that is there when all of them are.
    through: Option<Position>,
    since: Instant,
}

/// A local stream that is being written to.
pub struct StreamWriter<'a> {
    /// The stream.
    pub sink: Sink,
    /// What this session learns for the next.
    pub retry: &'a mut RetryState,
    subscription: &'a Subscription,
    options: WriteOptions,
    /// `None` unless the subscription is exclusive.
    pub exclusive: Option<Arc<Exclusive>>,
    /// A record of this session is stored, and the next ones cannot be duplicates.
    has_stored: bool,
    /// The life of the author's stream.
    life: String,
    /// The author's stream drops what was applied here, so what is left out would be nowhere.
    is_consumed: bool,
    /// This node, whose the values are that apps have written to the stream.
    here: PublicKey,
    /// Subscriptions that share the stream, and the server's queue for it.
    writers: u64,
    /// The local subjects of the log's messages.
    local_filter: Filter,
    in_flight: VecDeque<InFlight>,
    next_mark: u64,
    /// Records that were sent and not answered for. Answers come in the order of sending.
    waiting: u64,
    /// Conditional writes have been made, after which sequences do not count this writer's messages.
    has_written_keys: bool,
    /// How many messages the server lets wait, once that has mattered.
    intake: Option<Intake>,
    /// The sequence number of the last answer, when it was about the last record sent before those now in flight.
    previous: Option<LocalSeq>,
    /// When this began.
    begun: Instant,
    /// When the last answer came.
    answered: Instant,
    /// Sequence numbers only grow, unless the stream is another one.
    last_local: LocalSeq,
    /// The last record that the stream has acknowledged since this began, with all before it.
    written: Option<Position>,
    /// The stream is a queue, and has rejected or dropped a message of the last burst.
    pub has_rejected_job: bool,
    /// `None` when the stream lets nothing be removed.
    removal: Option<Removal>,
    /// Indexes of the records whose subject rollup is applied, in the operation that is being written.
    rollups: Vec<usize>,
    /// The records of that operation that were not written, because their key has a newer value.
    pub passed: Vec<SourceSeq>,
}

impl<'a> StreamWriter<'a> {
    /// Starts after `local`, a sequence that the stream is known to have used.
    pub fn new(
        cx: &Context,
        subscription: &'a Subscription,
        log: &LogState,
        sink: Sink,
        exclusive: Option<Arc<Exclusive>>,
        retry: &'a mut RetryState,
        local: LocalSeq,
    ) -> Self {
        report_batching(subscription, &sink);
        Self {
            retry,
            has_written_keys: false,
            last_local: local.max(sink.end_when_opened()),
            removal: None,
            rollups: Vec::new(),
            passed: Vec::new(),
            sink,
            subscription,
            options: subscription.writes,
            exclusive,
            has_stored: false,
            life: log.descriptor.incarnation(),
            is_consumed: log.consumed,
            here: cx.me,
            writers: writers(cx, subscription),
            local_filter: subscription.local_filter_of(&log.descriptor),
            intake: None,
            in_flight: VecDeque::new(),
            next_mark: 0,
            waiting: 0,
            previous: None,
            begun: Instant::now(),
            answered: Instant::now(),
            written: None,
            has_rejected_job: false,
        }
    }

    /// Also applies the author's rollups, KV deletes and object purges, where the stream allows that.
    pub fn applying_removals(self, cx: &Context, log: &LogState) -> Self {
        Self { removal: Removal::new(cx, self.subscription, log, &self.sink), ..self }
    }

    /// For messages that were stored before and have been removed. Their ids or intents would make them duplicates.
    pub fn rewriting(self) -> Self {
        Self { options: WriteOptions { exclusive: false, deduplicate: false, ..self.options }, ..self }
    }

    /// Whether an earlier session's intent shows that a record is stored.
    pub fn is_stored(&self, record: &Outgoing) -> bool {
        self.exclusive
            .as_ref()
            .is_some_and(|exclusive| exclusive.stored.contains(record.position, &record.parts.subject))
    }

    fn strategy(&self) -> WriteStrategy {
        let has_short_queue = self.intake.is_some_and(|intake| intake != Intake::Wide);
        let contention = Contention {
            has_other_writers: self.retry.has_other_writers || self.writers > 1 || self.has_written_keys,
            is_throttled: has_short_queue || self.retry.throttle.is_active(self.retry.now()),
        };
        self.sink.capabilities().strategy_with(self.subscription.writes, self.sink.allows_batches(), contention)
    }

    /// How many more messages the throttle allows in flight.
    fn capacity(&mut self, in_flight: u64) -> u64 {
        let now = self.retry.now();
        self.retry.throttle.capacity(in_flight, now)
    }

    /// Records that were sent since this began.
    pub fn sent(&self) -> u64 {
        self.next_mark
    }

    /// Records that were sent and not answered for.
    pub fn waiting(&self) -> u64 {
        self.waiting
    }

    /// Whether another operation may be begun.
    pub fn has_room(&self) -> bool {
        self.waiting < MAX_IN_FLIGHT
    }

    /// Whether what is written is to be committed at once: after a crash it might not be found here, or a queue waits for it.
    pub fn commits_eagerly(&self) -> bool {
        self.is_consumed || self.sink.capabilities().forgets_writes()
    }

    /// Operations whose records are under way.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether the stream has been silent for longer than this about what it was sent.
    pub fn is_overdue(&self, longest: Duration) -> bool {
        self.in_flight.front().is_some_and(|flight| is_silent(flight.since, self.answered, longest))
    }

    /// The last record that the stream has acknowledged since this began, with all before it, and the stream's last known sequence.
    pub fn written(&self) -> Option<(Position, LocalSeq)> {
        self.written.map(|written| (written, self.last_local))
    }

    /// Checks that the stream would keep the messages, if their source is a queue.
    ///
    /// # Errors
    /// When it is an interest stream that has lost its last consumer, or NATS does not respond.
    pub async fn require_interest(&self) -> Result<(), ApplyError> {
        if self.is_consumed && self.sink.lacks_interest().await? {
            return Err(ApplyError::NoInterest(self.subscription.stream.clone()));
        }
        Ok(())
    }

    /// Finds out what the server does not say of its limits, as far as they matter for an operation's records, and which
    /// removals hide in the operation's gaps.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn prepare(&mut self, write: &Write, state: &StateStore) -> Result<(), ApplyError> {
        if self.removal.is_some() {
            Box::pin(self.note_gaps(write)).await?;
        }
        let at_once = (self.waiting + write.records.len() as u64) * self.writers;
        if self.intake.is_none() && at_once > UNPROBED_IN_FLIGHT && !self.sink.capabilities().may_drop {
            // In doubt bursts, until the next attempt.
            let intake = Box::pin(state.intake()).await.unwrap_or(Intake::Narrow(burst::MAX_RECORDS));
            self.intake = Some(intake);
        }
        let stamp = self.sink.stamp(&self.life, write.operation.hash());
        Ok(self.sink.try_lines(&stamp, &write.records).await?)
    }

    /// Sends an operation's records, after what is out of place was taken out.
    ///
    /// # Errors
    /// When the stream refuses one, or does not answer in time.
    pub async fn write(&mut self, write: &Write, keys: KeyPolicy) -> Result<(), ApplyError> {
        report_batching(self.subscription, &self.sink);
        self.delete_out_of_order(write).await?;
        if self.removal.is_some() && Box::pin(self.write_removing(write, keys)).await? {
            return Ok(());
        }
        if write.records.iter().any(|record| keys.decide(record)) {
            return self.write_in_parts(write, keys).await;
        }
        let strategy = self.strategy();
        if strategy == WriteStrategy::Bursts {
            return self.write_in_bursts(write).await;
        }
        let count = write.records.len() as u64;
        let for_all = strategy == WriteStrategy::AckLast && count > 1 && self.next_mark > 0;
        self.in_flight.push_back(InFlight {
            first: self.next_mark,
            count,
            left: if for_all { 1 } else { count },
            for_all,
            last: None,
            through: Some(write.operation.through()),
            since: Instant::now(),
        });
        let mut sent = 0;
        while sent < write.records.len() {
            let room = match self.sink.is_proven() {
                true => {
                    usize::try_from(self.capacity(self.waiting).min(self.room_among_others())).unwrap_or(usize::MAX)
                }
                false => usize::from(self.waiting == 0),
            };
            // A server that takes nothing would hold this loop, which is what notices that it does not answer.
            let next = sent.saturating_add(room).min(write.records.len());
            let step =
                async { if room > 0 { self.send(write, sent..next, for_all).await } else { self.next_ack().await } };
            tokio::time::timeout(ACK_TIMEOUT, step).await.map_err(|_| ApplyError::Unacknowledged)??;
            sent = next;
        }
        Ok(())
    }

    /// How many more records may be sent where several write. With a batch of each in the server's queue, the last one would not
    /// be answered in time.
    fn room_among_others(&self) -> u64 {
        let part = MAX_IN_FLIGHT.div_ceil(self.writers);
        match self.writers {
            1 => u64::MAX,
            // Not one for each answer.
            _ if self.waiting > part / 2 => 0,
            _ => part - self.waiting,
        }
    }

    async fn delete_out_of_order(&self, write: &Write) -> Result<(), ApplyError> {
        let status = &self.subscription.status;
        if let (Some(first), Some(last)) = (write.delete.last(), write.delete.first()) {
            let (records, first, last) = (write.delete.len(), first.0, last.0);
            info!(
                parent: status.span(),
                code = "messages_reordering",
                records,
                first,
                last,
                "deleting out-of-order messages from the destination stream to rewrite them in order; no action \
                 needed"
            );
        }
        for local in write.delete.iter().copied() {
            self.sink.delete(local).await?;
            failpoint::hit("misplaced-deleted");
        }
        if write.late > 0 {
            let records = write.late;
            if !self.sink.capabilities().deletes {
                warn!(
                    parent: status.span(),
                    code = "out_of_order_deny_delete",
                    records,
                    "writing missing messages after newer ones, because deny_delete on the destination stream \
                     prevents reordering"
                );
            } else if self.retry.is_denied() {
                warn!(
                    parent: status.span(),
                    code = "out_of_order_permission",
                    records,
                    "writing missing messages after newer ones, because NATS denied permission to publish them \
                     earlier"
                );
            } else {
                debug!(parent: status.span(), records, "writing newly subscribed messages after newer ones");
            }
        }
        Ok(())
    }

    /// Writes an operation's records to a stream that may drop one and take the next. They are all stored when this
    /// returns.
    async fn write_in_bursts(&mut self, write: &Write) -> Result<(), ApplyError> {
        self.drain().await?;
        let first = self.next_mark;
        let last = self.send_in_bursts(write, &write.records).await?;
        self.previous = Some(self.last_local);
        self.note_stored(first, last, None);
        Ok(())
    }

    /// Takes the answers that are still to come: a burst would pass them over.
    pub async fn drain(&mut self) -> Result<(), ApplyError> {
        while self.in_flight.iter().any(|flight| flight.left > 0) {
            tokio::time::timeout(ACK_TIMEOUT, self.next_ack()).await.map_err(|_| ApplyError::Unacknowledged)??;
        }
        Ok(())
    }

    /// How many records a burst may have. Half of a short queue is left to apps.
    fn max_burst(&mut self) -> usize {
        let room = usize::try_from(self.capacity(0)).unwrap_or(usize::MAX);
        let share = if let Some(Intake::Narrow(most)) = self.intake { most / 2 } else { usize::MAX };
        let fair = usize::try_from(MAX_IN_FLIGHT / self.writers).unwrap_or(usize::MAX).max(burst::MAX_RECORDS);
        room.min(share / self.writers as usize).clamp(1, fair)
    }

    /// Notes that all records of an operation are stored, those with marks from `first` on, and the last one as `last`.
    fn note_stored(&mut self, first: u64, last: Option<LocalSeq>, through: Option<Position>) {
        let (count, since) = (self.next_mark - first, Instant::now());
        self.in_flight.push_back(InFlight { first, count, left: 0, for_all: false, last, through, since });
    }

    /// Writes some records of an operation in bursts. Those before them are there, or were left out. Returns the
    /// last sequence that is known to hold one of them.
    async fn send_in_bursts(&mut self, write: &Write, records: &[Outgoing]) -> Result<Option<LocalSeq>, ApplyError> {
        let (subscription, first) = (self.subscription, self.next_mark);
        // Everything before the first record that is to be written is there.
        let before = records.first().map_or(usize::MAX, |record| record.index);
        let there = write.operation.records().iter().take(before).next_back();
        self.written = there.map(|entry| entry.position).or(self.written);
        if records.is_empty() {
            return Ok(None);
        }
        let (options, exclusive) = (self.options, self.exclusive.clone());
        let _turn = match exclusive.as_ref().filter(|_| !options.exclusive) {
            Some(exclusive) => Some(Box::pin(exclusive.untracked_turn(&mut self.sink)).await?),
            None => None,
        };
        let is_unchecked = !options.is_idempotent() && !self.sink.allows_batches();
        let most = match is_unchecked {
            true if options.strict_order => 1,
            true => self.max_burst().min(burst::MAX_RECORDS),
            false => self.max_burst().min(records.len()),
        };
        let stamp = self.stamp(write);
        self.waiting = most as u64;
        let is_queue = self.sink.capabilities().is_queue;
        let mut bursts =
            Bursts::new(&mut self.sink, subscription, (stamp, &self.life), &self.local_filter, self.last_local);
        bursts.has_other_writers = self.retry.has_other_writers || self.writers > 1;
        bursts.has_stored = self.has_stored;
        (bursts.most, bursts.next_mark, bursts.written) = (most, first, self.written);
        let outcome = match &exclusive {
            Some(exclusive) if options.exclusive => Box::pin(bursts.write_exclusive(records, exclusive)).await,
            _ if is_unchecked => bursts.write_unchecked(records).await.map(Some),
            _ => Box::pin(bursts.write_ordered(records, options.deduplicate)).await,
        };
        self.has_rejected_job = is_queue && outcome.as_ref().is_err_and(ApplyError::is_rejected_write);
        if self.has_rejected_job && is_unchecked {
            Box::pin(bursts.drain()).await;
        }
        (self.next_mark, self.written, self.has_stored) = (bursts.next_mark, bursts.written, bursts.has_stored);
        self.retry.has_other_writers = bursts.has_other_writers;
        self.last_local = bursts.last;
        report_batching(subscription, &self.sink);
        let last = outcome?;
        self.last_local = self.last_local.max(last.unwrap_or_default());
        self.waiting = 0;
        Ok(last)
    }

    /// The stamp of the operation that is being written.
    fn stamp(&self, write: &Write) -> Stamp {
        self.sink.stamp(&self.life, write.operation.hash()).applying_rollups(&self.rollups)
    }

    /// Sends some of an operation's records.
    async fn send(&mut self, write: &Write, which: Range<usize>, for_all: bool) -> Result<(), ApplyError> {
        let stamp = self.stamp(write);
        for (index, record) in write.records.iter().enumerate().take(which.end).skip(which.start) {
            let answered = !for_all || index + 1 == write.records.len();
            self.sink.publish(&stamp, record, answered.then_some(self.next_mark)).await?;
            self.next_mark += 1;
            self.waiting += 1;
            failpoint::hit("record-published");
        }
        Ok(())
    }

    /// Takes the stream's next answer. Cancel-safe.
    ///
    /// # Errors
    /// When the stream refused a record, dropped one, or is another one than before.
    pub async fn next_ack(&mut self) -> Result<(), ApplyError> {
        let (mark, told) = self.sink.told().await?;
        self.answered = Instant::now();
        let index = self.in_flight.partition_point(|flight| flight.first + flight.count <= mark);
        // What was waited for in vain, and was looked for since, may be answered late.
        let flight = self.in_flight.get_mut(index).filter(|flight| flight.first <= mark && flight.left > 0);
        let Some(flight) = flight else { return Ok(()) };
        let local = told?;
        if local <= self.last_local {
            return Err(ApplyError::Recreated);
        }
        self.last_local = local;
        let together = self.previous.is_some_and(|previous| local.0 == previous.0 + flight.count);
        self.waiting = self.next_mark.saturating_sub(mark + 1);
        if flight.for_all && !together {
            // With fewer numbers than records the stream did not store them all; with more somebody else writes.
            if self.previous.is_some_and(|previous| local.0 < previous.0 + flight.count) {
                return Err(ApplyError::Dropped);
            }
            self.retry.has_other_writers = true;
            return Err(ApplyError::Shared);
        }
        flight.left = flight.left.saturating_sub(1);
        flight.last = flight.last.max(Some(local));
        self.previous = Some(local);
        Ok(())
    }

    /// The next operation that the stream has whole, with the number that it gave its last record (`None` when there was
    /// nothing to write).
    pub fn stored(&mut self) -> Option<Option<LocalSeq>> {
        let flight = self.in_flight.pop_front_if(|flight| flight.left == 0)?;
        self.written = flight.through.or(self.written);
        Some(flight.last)
    }
}

fn report_batching(subscription: &Subscription, sink: &Sink) {
    subscription.set_batching(sink.is_batching_configured(), sink.unbatched_reason());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_stores_slowly_is_not_silent() {
        let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
        let is_silent = |sent, answered| is_silent(ago(sent), ago(answered), Duration::from_secs(10));
        assert!(!is_silent(20, 5), "it answers to what was sent before");
        assert!(is_silent(20, 15));
        assert!(!is_silent(5, 20), "there was nothing to answer to");
    }
}
