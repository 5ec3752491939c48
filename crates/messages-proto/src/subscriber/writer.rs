//! Writes the verified operations of one log to a destination stream, exactly once and in order.
//!
//! A [`Writer`] holds all state of a session's writes: the marks that match acks to records, the operations in flight,
//! and how far the stream has acknowledged the log. It has no IO or clock of its own: a driver passes a [`Destination`]
//! to each call. It chooses a mode for each write:
//!
//! | mode | used for | after a lost reply |
//! | --- | --- | --- |
//! | pipelined | a stream that cannot drop one message and store the next | the session ends |
//! | plain bursts | any other stream | a scan shows the stored prefix; a queue's sequences count it |
//! | ordered bursts | a stream with fast ingest | the same, and the server guarantees a prefix |
//! | deduplicated bursts | `deduplicate` | the rest is resent, and the server skips known ids |
//! | exclusive bursts | `exclusive` | the stream's end and a durable intent show the stored prefix |
//!
//! Where the source's clock went back, the earlier records are stored before the later ones are sent. If one were dropped and
//! overtaken, recovery would take the record ahead of it for one that the source has lost, and write that again.
//!
//! A driver can pass a [`Group`] of operations to one [`Writer::write`]. Its bursts then span operations.
//!
//! After an error or a cancelled write, the operations in flight can still be completed, and [`Writer::acknowledged`]
//! stays valid. Further operations need a new session.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::MAX_RECORDS;
use rhio_core::jetstream::capabilities::{StreamCapabilities, WriteOptions, WriteStrategy};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;

use super::applier::Write;
use super::write_strategy::Throttle;

mod bursts;
mod destination;
mod group;

pub use destination::{
    Ack, BurstKind, Confirmed, Destination, DestinationError, IntentStore, ListedMessage, WriteError,
};
pub use group::{CheckpointLen, Group};

/// How long the destination may take to acknowledge a message.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the destination may be without a leader. An election takes up to 9 s, and the first may fail.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum records in flight before the server's ingest queue is probed.
const UNPROBED_IN_FLIGHT: u64 = 32;
/// No operation starts while this many records are in flight. All of them may wait in the server's ingest queue.
const MAX_IN_FLIGHT: u64 = 8192;

/// What is fixed for a session.
#[derive(Clone, Copy, Debug)]
pub struct WriterConfig {
    pub options: WriteOptions,
    pub capabilities: StreamCapabilities,
    /// Newer messages on a subject replace older ones, as in a KV bucket.
    pub replaces_by_subject: bool,
    /// How many of the node's subscriptions write to the stream: at least 1.
    pub writers: u64,
    /// The messages were stored before and have been removed. Their ids or intents would make them duplicates.
    pub is_rewrite: bool,
}

impl WriterConfig {
    /// The options that apply to each record.
    pub fn effective_options(&self) -> WriteOptions {
        let rewrite = WriteOptions { exclusive: false, deduplicate: false, ..self.options };
        if self.is_rewrite { rewrite } else { self.options }
    }
}

/// What earlier writes have shown about a destination. It outlives sessions.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteHistory {
    /// Limits the records in flight.
    pub throttle: Throttle,
    /// Others write to the stream too, so its sequences do not count this writer's messages.
    pub has_other_writers: bool,
}

/// The result of probing the server's ingest queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngestQueue {
    /// It dropped nothing.
    Long,
    /// It dropped messages with at most this many waiting.
    Short(usize),
}

/// An operation that the stream has stored completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredOperation {
    /// The last destination sequence that is known to hold one of its records.
    pub last: Option<LocalSeq>,
    /// A checkpoint may end here. If not, it shared its bursts with the next operation, whose sequence covers both.
    pub may_checkpoint: bool,
}

/// Marks for records that a driver sends itself, each on a condition of its own.
#[derive(Clone, Copy, Debug)]
pub struct Reservation {
    /// The first record's mark.
    pub first_mark: u64,
    /// The stream's last known sequence before the records.
    pub before: LocalSeq,
}

/// An operation that the driver has not taken yet.
#[derive(Debug)]
struct InFlight {
    /// Its pipelined records have the marks `first_mark..first_mark + records`.
    first_mark: u64,
    records: u64,
    missing_acks: u64,
    stored: StoredOperation,
    /// How far the log is acknowledged once it is stored. `None` if its bursts have recorded that.
    through: Option<Position>,
    started_at: u64,
}

/// The write state of one session. Times are milliseconds of [`Destination::now`].
#[derive(Debug)]
pub struct Writer {
    config: WriterConfig,
    /// `None` until it is probed.
    ingest_queue: Option<IngestQueue>,
    in_flight: VecDeque<InFlight>,
    next_mark: u64,
    /// Records in flight. Acks arrive in send order.
    unacknowledged: u64,
    /// The last record that the stream has acknowledged, with all before it.
    acknowledged: Option<Position>,
    /// The highest sequence in an ack. Unlike `last_seq`, it is never that of another client's message.
    last_ack: Option<LocalSeq>,
    /// The stream's last known sequence. It decreases only if the stream is replaced.
    last_seq: LocalSeq,
    /// The source timestamp of the last pipelined record.
    pipelined_time: u64,
    last_ack_at: u64,
    /// A burst has stored a record. Until then each is sent alone, because recovery without a checkpoint starts at the
    /// first one that it finds.
    has_stored: bool,
    has_rejected_job: bool,
}

impl Writer {
    /// Starts after `last_seq`, a sequence that the stream has assigned.
    pub fn new(config: WriterConfig, last_seq: LocalSeq) -> Self {
        Self {
            config,
            ingest_queue: None,
            in_flight: VecDeque::new(),
            next_mark: 0,
            unacknowledged: 0,
            acknowledged: None,
            last_ack: None,
            last_seq,
            pipelined_time: 0,
            last_ack_at: 0,
            has_stored: false,
            has_rejected_job: false,
        }
    }

    pub fn config(&self) -> &WriterConfig {
        &self.config
    }

    /// How many records and probes were sent.
    pub fn sent(&self) -> u64 {
        self.next_mark
    }

    /// How many records are in flight. After a failed burst, how many it was allowed.
    pub fn unacknowledged(&self) -> u64 {
        self.unacknowledged
    }

    /// How many operations [`pop_stored`](Self::pop_stored) has yet to return.
    pub fn operations_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether another operation may start.
    pub fn has_capacity(&self) -> bool {
        self.unacknowledged < MAX_IN_FLIGHT
    }

    /// The last record that the stream has acknowledged, with all before it, and the stream's last known sequence.
    pub fn acknowledged(&self) -> Option<(Position, LocalSeq)> {
        self.acknowledged.map(|position| (position, self.last_seq))
    }

    /// The highest sequence that the stream has acknowledged for a record.
    pub fn last_ack(&self) -> Option<LocalSeq> {
        self.last_ack
    }

    /// Whether the stream is a queue, and has rejected or dropped a record of the last burst.
    pub fn has_rejected_job(&self) -> bool {
        self.has_rejected_job
    }

    /// Whether an operation is in flight and no ack has arrived for `timeout`. A slow stream still acknowledges older records.
    pub fn is_overdue(&self, timeout: Duration, now: u64) -> bool {
        let silent_since = self.in_flight.front().map(|oldest| oldest.started_at.max(self.last_ack_at));
        silent_since.is_some_and(|since| Duration::from_millis(now.saturating_sub(since)) > timeout)
    }

    /// Whether to call [`set_ingest_queue`](Self::set_ingest_queue) before this many more records are written.
    pub fn needs_ingest_probe(&self, records: usize) -> bool {
        let queued = (self.unacknowledged + records as u64) * self.config.writers;
        self.ingest_queue.is_none() && queued > UNPROBED_IN_FLIGHT && !self.config.capabilities.may_drop
    }

    /// Records the probe's result. `None`, for a probe that failed, selects bursts for this session.
    pub fn set_ingest_queue(&mut self, queue: Option<IngestQueue>) {
        self.ingest_queue = Some(queue.unwrap_or(IngestQueue::Short(MAX_RECORDS)));
    }

    /// The strategy for the next write.
    pub fn strategy(&self, history: &WriteHistory, allows_batches: bool, now: u64) -> WriteStrategy {
        if matches!(self.ingest_queue, Some(IngestQueue::Short(_))) || history.throttle.is_active(now) {
            return WriteStrategy::Bursts;
        }
        self.config.capabilities.strategy(self.config.options, allows_batches)
    }

    /// Whether small operations are collected in a [`Group`]. Pipelined records gain nothing from that. A stream that may
    /// forget a write needs a checkpoint after each operation, unless intents record its writes.
    pub fn groups_operations(&self, history: &WriteHistory, allows_batches: bool, now: u64) -> bool {
        let is_recoverable = !self.config.capabilities.forgets_writes() || self.config.effective_options().exclusive;
        is_recoverable && self.strategy(history, allows_batches, now) == WriteStrategy::Bursts
    }

    /// Maximum records per burst. Half of a short ingest queue is left to applications.
    pub fn max_burst(&self, history: &mut WriteHistory, now: u64) -> usize {
        let writers = self.config.writers;
        let throttled = saturating_usize(history.throttle.capacity(0, now));
        let queue = if let Some(IngestQueue::Short(len)) = self.ingest_queue { len / 2 } else { usize::MAX };
        let fair_share = saturating_usize(MAX_IN_FLIGHT / writers).max(MAX_RECORDS);
        throttled.min(queue / saturating_usize(writers)).clamp(1, fair_share)
    }

    /// Writes the records of consecutive operations. Bursts are stored when this returns; pipelined records wait for
    /// [`on_ack`](Self::on_ack).
    pub async fn write<D: IntentStore>(
        &mut self,
        destination: &mut D,
        history: &mut WriteHistory,
        writes: &[Write],
    ) -> Result<(), D::Error> {
        let strategy = self.strategy(history, destination.allows_batches(), destination.now());
        if strategy == WriteStrategy::Pipelined && !self.has_clock_step(writes) {
            for write in writes {
                self.pipeline(destination, history, write).await?;
            }
            return Ok(());
        }
        self.drain(destination).await?;
        for write in writes {
            self.skip_to(&write.operation, &write.records);
            if !write.records.is_empty() {
                break;
            }
        }
        let records = records_of(writes);
        let last = bursts::write(self, destination, history, &records).await?;
        self.pipelined_time = 0;
        for remaining in (0..writes.len()).rev() {
            let may_checkpoint = remaining == 0;
            let stored = StoredOperation { last: last.filter(|_| may_checkpoint), may_checkpoint };
            self.push_stored(stored, None, destination.now());
        }
        Ok(())
    }

    /// Writes some records of an operation in bursts, and returns the last sequence that is known to hold one of them.
    ///
    /// [`drain`](Self::drain) precedes the first part, and [`finish_parts`](Self::finish_parts) follows the last.
    pub async fn write_part<D: IntentStore>(
        &mut self,
        destination: &mut D,
        history: &mut WriteHistory,
        operation: &Operation,
        records: &[Outgoing],
    ) -> Result<Option<LocalSeq>, D::Error> {
        self.skip_to(operation, records);
        bursts::write(self, destination, history, records).await
    }

    /// Completes an operation that was written in parts. `last` is the highest sequence of its records.
    pub fn finish_parts(&mut self, operation: &Operation, last: Option<LocalSeq>, now: u64) {
        self.push_stored(StoredOperation { last, may_checkpoint: true }, Some(operation.through()), now);
    }

    /// Reserves marks for a part that the driver sends itself. Nothing else may be in flight until it is
    /// [released](Self::release).
    pub fn reserve(&mut self, records: usize) -> Reservation {
        self.unacknowledged = records as u64;
        Reservation { first_mark: self.take_marks(records), before: self.last_seq }
    }

    /// Records the reply to a reserved record: its sequence, or `None` for a rejection.
    /// Fails if the sequence shows that the stream was recreated.
    pub fn on_reserved_ack(&mut self, reservation: Reservation, seq: Option<LocalSeq>) -> Result<(), WriteError> {
        self.unacknowledged = self.unacknowledged.saturating_sub(1);
        if seq.is_some_and(|seq| seq <= reservation.before) {
            return Err(WriteError::Recreated);
        }
        self.last_seq = self.last_seq.max(seq.unwrap_or_default());
        Ok(())
    }

    /// Stops waiting for the replies to reserved records.
    pub fn release(&mut self) {
        self.unacknowledged = 0;
    }

    /// Handles a reply that arrives between writes.
    pub fn on_ack<E: From<WriteError>>(&mut self, ack: Ack<E>, now: u64) -> Result<(), E> {
        self.last_ack_at = now;
        let index = self.in_flight.partition_point(|operation| operation.first_mark + operation.records <= ack.mark);
        let operation = self.in_flight.get_mut(index);
        // A late reply to a burst, whose outcome is known by now, matches none.
        let Some(operation) = operation.filter(|found| found.first_mark <= ack.mark && found.missing_acks > 0) else {
            return Ok(());
        };
        let seq = ack.result?;
        if seq <= self.last_seq {
            return Err(WriteError::Recreated.into());
        }
        self.last_seq = seq;
        self.last_ack = Some(seq);
        let oldest_unacknowledged = self.next_mark.saturating_sub(self.unacknowledged);
        self.unacknowledged = self.next_mark.saturating_sub(ack.mark + 1);
        if ack.mark > oldest_unacknowledged {
            return Err(WriteError::Dropped.into());
        }
        operation.missing_acks -= 1;
        operation.stored.last = operation.stored.last.max(Some(seq));
        Ok(())
    }

    /// Waits for the acks of all pipelined records. A burst would discard them.
    pub async fn drain<D: Destination>(&mut self, destination: &mut D) -> Result<(), D::Error> {
        while self.in_flight.iter().any(|operation| operation.missing_acks > 0) {
            self.receive_ack(destination).await?;
        }
        Ok(())
    }

    /// Takes the oldest operation, if the stream has stored it completely.
    pub fn pop_stored(&mut self) -> Option<StoredOperation> {
        let operation = self.in_flight.pop_front_if(|operation| operation.missing_acks == 0)?;
        self.acknowledged = operation.through.or(self.acknowledged);
        Some(operation.stored)
    }

    /// Whether the source's clock went back among these records, or since the last pipelined one.
    fn has_clock_step(&self, writes: &[Write]) -> bool {
        let times = writes.iter().flat_map(|write| &write.records).map(|record| record.position.time);
        !std::iter::once(self.pipelined_time).chain(times).is_sorted()
    }

    /// Sends an operation's records, and waits for acks only while the window is full.
    async fn pipeline<D: Destination>(
        &mut self,
        destination: &mut D,
        history: &mut WriteHistory,
        write: &Write,
    ) -> Result<(), D::Error> {
        let records = write.records.len() as u64;
        self.in_flight.push_back(InFlight {
            first_mark: self.next_mark,
            records,
            missing_acks: records,
            stored: StoredOperation { last: None, may_checkpoint: true },
            through: Some(write.operation.through()),
            started_at: destination.now(),
        });
        self.pipelined_time = write.records.last().map_or(self.pipelined_time, |last| last.position.time);
        let mut rest = write.records.as_slice();
        while !rest.is_empty() {
            let window = match destination.is_route_verified() {
                true => history.throttle.capacity(self.unacknowledged, destination.now()).min(self.fair_window()),
                false => u64::from(self.unacknowledged == 0),
            };
            if window == 0 {
                self.receive_ack(destination).await?;
                continue;
            }
            let next;
            (next, rest) = rest.split_at(saturating_usize(window).min(rest.len()));
            self.unacknowledged += next.len() as u64;
            destination.publish(next, self.take_marks(next.len())).await?;
        }
        Ok(())
    }

    async fn receive_ack<D: Destination>(&mut self, destination: &mut D) -> Result<(), D::Error> {
        let ack = destination.next_ack(ACK_TIMEOUT).await?.ok_or(WriteError::Unacknowledged)?;
        self.on_ack(ack, destination.now())
    }

    /// How many more records may be sent to a stream that subscriptions share. If each filled the server's ingest queue
    /// with an operation, the last ack would time out.
    fn fair_window(&self) -> u64 {
        let share = MAX_IN_FLIGHT.div_ceil(self.config.writers);
        match self.config.writers {
            1 => u64::MAX,
            // Refills in large steps, not after each ack.
            _ if self.unacknowledged > share / 2 => 0,
            _ => share - self.unacknowledged,
        }
    }

    /// Returns the first of `count` new marks.
    fn take_marks(&mut self, count: usize) -> u64 {
        let first = self.next_mark;
        self.next_mark += count as u64;
        first
    }

    /// Counts an operation's entries before `records` as acknowledged: they are stored, or were filtered out.
    fn skip_to(&mut self, operation: &Operation, records: &[Outgoing]) {
        let first = records.first().map_or(usize::MAX, |record| record.index);
        let previous = operation.records().iter().take(first).next_back();
        self.acknowledged = previous.map(|entry| entry.position).or(self.acknowledged);
    }

    fn push_stored(&mut self, stored: StoredOperation, through: Option<Position>, now: u64) {
        self.in_flight.push_back(InFlight {
            first_mark: self.next_mark,
            records: 0,
            missing_acks: 0,
            stored,
            through,
            started_at: now,
        });
    }
}

/// Takes an exclusive stream's turn for writes that need no intent, because they are compared with the stream before each
/// attempt.
pub async fn untracked_turn<D: IntentStore>(destination: &mut D) -> Result<D::Turn, D::Error> {
    let (mut turn, _) = destination.take_turn().await?;
    destination.store_outcome(&mut turn).await?;
    Ok(turn)
}

fn records_of(writes: &[Write]) -> Cow<'_, [Outgoing]> {
    match writes {
        [write] => Cow::Borrowed(&write.records),
        _ => writes.iter().flat_map(|write| &write.records).cloned().collect(),
    }
}

fn saturating_usize(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
