//! Decides when a message of a work-queue or interest stream may be acknowledged.
//!
//! An acknowledgement deletes the message, so the ledger releases one only on two proofs:
//!
//! 1. a durable operation lists that very message, by sequence number and timestamp;
//! 2. a subscriber that was [`sent`] its payload has committed that operation, or a subscriber has signed a receipt for it.
//!
//! A message that subscribers have passed without the second proof is *stranded*: it stays in the queue, and is reported.
//!
//! [`order`] keeps the log from passing over messages, and [`lookup`] finds the first proof for a redelivered one. Times are
//! milliseconds of a monotonic clock.

use std::collections::BTreeMap;

pub use committed::{SubscriberAck, SubscriberAcks};
use drained::Drained;
use orphans::OrphanDetector;
use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::jetstream::source::ConsumerCounts;
use rhio_core::log::record::Position;

mod committed;
pub mod drained;
pub mod lookup;
pub mod orphans;
pub mod sent;

/// How long a message that is not replicated may stay unacknowledged at the consumer. Less than the ack wait.
const PASSED_TTL_MS: u64 = 30_000;
/// How long a full consumer may release nothing, or a stranded message may wait for a receipt, before that is reported.
const STALL_MS: u64 = 10_000;

/// An operation among a publication's logs. Subscribers finish one log before they start the next, so offsets are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogOffset {
    pub epoch: u64,
    pub operation: OpSeq,
}

/// A delivered message that is not acknowledged yet.
struct Entry<A> {
    time: u64,
    subject: Vec<u8>,
    ack: A,
}

/// The result of a log lookup for a message that was delivered after the logs had reached it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This operation lists it.
    Signed(LogOffset),
    /// It had left the queue, and a restore has brought it back.
    Restored,
    /// No operation lists it, and the stream no longer holds it.
    Gone,
    /// No operation lists it, and the stream still holds it.
    Skipped,
}

/// Messages that wait for a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueStall<'a> {
    pub count: usize,
    pub oldest: SourceSeq,
    pub subject: &'a [u8],
}

/// The unacknowledged messages of one queue. `A` is the handle that acknowledges one.
pub struct AckLedger<A> {
    /// The consumer's `max_ack_pending`.
    capacity: usize,
    /// Not known to be in any operation.
    unsigned: BTreeMap<SourceSeq, Entry<A>>,
    /// Listed by the operation at this offset.
    signed: BTreeMap<SourceSeq, (LogOffset, Entry<A>)>,
    /// Not replicated, and never acknowledged. Each counts against the capacity until the consumer forgets it.
    passed: BTreeMap<SourceSeq, A>,
    passed_since: u64,
    /// Covered by a receipt, or acknowledged once and brought back by a restore.
    confirmed: Vec<A>,
    released_at: u64,
    /// The oldest stranded message, and since when it is that.
    stranded_since: Option<(SourceSeq, u64)>,
    drained: Drained,
    orphans: OrphanDetector,
}

impl<A> AckLedger<A> {
    /// An empty ledger for a queue that starts at `first`, and a consumer that may have `capacity` unacknowledged messages.
    pub fn new(capacity: usize, first: SourceSeq, now: u64) -> Self {
        let mut drained = Drained::default();
        // It has not seen why these left.
        drained.exclude(0..first.0);
        Self {
            capacity,
            unsigned: BTreeMap::new(),
            signed: BTreeMap::new(),
            passed: BTreeMap::new(),
            passed_since: now,
            confirmed: Vec::new(),
            released_at: now,
            stranded_since: None,
            drained,
            orphans: OrphanDetector::new(),
        }
    }

    /// Records a delivery or redelivery of a message that is to be replicated.
    pub fn delivered(&mut self, position: Position, subject: &[u8], ack: A) {
        if self.passed.contains_key(&position.seq) {
            return;
        }
        let entry = Entry { time: position.time, subject: subject.to_vec(), ack };
        match self.signed.remove(&position.seq) {
            Some((offset, known)) if known.time == entry.time => {
                self.signed.insert(position.seq, (offset, entry));
            }
            _ => {
                self.unsigned.insert(position.seq, entry);
            }
        }
    }

    /// Records a delivery of a message that is not replicated. It stays in the queue.
    pub fn passed(&mut self, seq: SourceSeq, ack: A, now: u64) {
        if self.passed.is_empty() {
            self.passed_since = now;
        }
        self.passed.insert(seq, ack);
        self.drained.exclude(seq.0..seq.0 + 1);
    }

    /// Records that the durable operation at `offset` lists these messages.
    pub fn signed(&mut self, positions: impl IntoIterator<Item = Position>, offset: LogOffset) {
        if self.unsigned.is_empty() {
            return;
        }
        for position in positions {
            if let Some(entry) = self.take_unsigned(position) {
                self.signed.insert(position.seq, (offset, entry));
            }
        }
    }

    /// Messages up to `through` that no known operation lists, in order. Once the log has passed them, only a lookup in
    /// the log can show whether they were signed.
    pub fn unsigned(&self, through: SourceSeq) -> impl Iterator<Item = Position> {
        self.unsigned.range(..=through).map(|(seq, entry)| Position { seq: *seq, time: entry.time })
    }

    /// Takes the result of a lookup. Returns the messages that the logs have skipped; those stay in the queue.
    pub fn resolve(&mut self, outcomes: Vec<(Position, Outcome)>, now: u64) -> Vec<SourceSeq> {
        let mut skipped = Vec::new();
        for (position, outcome) in outcomes {
            match outcome {
                Outcome::Signed(offset) => self.signed([position], offset),
                Outcome::Restored => {
                    let entry = self.take_unsigned(position);
                    self.confirmed.extend(entry.map(|entry| entry.ack));
                }
                Outcome::Gone => self.deleted(position),
                Outcome::Skipped => {
                    if let Some(entry) = self.take_unsigned(position) {
                        self.passed(position.seq, entry.ack, now);
                    }
                    skipped.push(position.seq);
                }
            }
        }
        skipped
    }

    fn take_unsigned(&mut self, position: Position) -> Option<Entry<A>> {
        let mut same = self.unsigned.extract_if(position.seq..=position.seq, |_, entry| entry.time == position.time);
        same.next().map(|(_, entry)| entry)
    }

    /// Removes the messages that a subscriber has stored, and returns their handles. This is the only source of acknowledgements.
    pub fn release(&mut self, committed: &SubscriberAcks, now: u64) -> Vec<A> {
        let mut acks = self.take_committed(committed);
        acks.append(&mut self.confirmed);
        if !acks.is_empty() {
            self.released_at = now;
        }
        acks
    }

    fn take_committed(&mut self, committed: &SubscriberAcks) -> Vec<A> {
        let Some(furthest) = committed.furthest() else { return Vec::new() };
        // Offsets grow with sequence numbers, so the rest is not committed either.
        let candidates = self.signed.iter().take_while(|(_, (offset, _))| *offset <= furthest);
        let Some(last) = candidates.last().map(|(seq, _)| *seq) else { return Vec::new() };
        let stored = self.signed.extract_if(..=last, |seq, (offset, entry)| {
            committed.has_stored(Position { seq: *seq, time: entry.time }, *offset, &entry.subject)
        });
        stored.map(|(_, (_, entry))| entry.ack).collect()
    }

    /// Confirms the messages that a receipt covers, given the operation that lists each, its sequence and its subject.
    pub fn confirm(&mut self, is_covered: impl Fn(LogOffset, SourceSeq, &[u8]) -> bool) {
        let covered = self.signed.extract_if(.., |seq, (offset, entry)| is_covered(*offset, *seq, &entry.subject));
        self.confirmed.extend(covered.map(|(_, (_, entry))| entry.ack));
    }

    /// Whether a log before the one with this epoch lists a message. A subscriber that has finished such a log does not
    /// acknowledge it again, so only a receipt may release the message until the next one is committed.
    pub fn waits_in_closed_log(&self, epoch: u64) -> bool {
        self.signed.values().next().is_some_and(|(offset, _)| offset.epoch < epoch)
    }

    /// The messages that a subscriber has passed and that are not released, oldest first.
    pub fn stranded(&self, committed: &SubscriberAcks) -> impl Iterator<Item = Position> {
        let passed =
            self.signed.iter().filter(|(_, (offset, entry))| committed.past(*offset, &entry.subject).next().is_some());
        passed.map(|(seq, (_, entry))| Position { seq: *seq, time: entry.time })
    }

    /// The stranded messages, once the oldest has waited long enough for a receipt. To be called periodically.
    pub fn poll_stranded(&mut self, committed: &SubscriberAcks, now: u64) -> Option<QueueStall<'_>> {
        let previous = self.stranded_since.take();
        let oldest = self.stranded(committed).next()?.seq;
        // Removing one of several must not hide the rest for a while.
        let is_lasting = |(seq, since): &(SourceSeq, u64)| *seq == oldest || now.saturating_sub(*since) >= STALL_MS;
        let since = previous.filter(is_lasting).map_or(now, |(_, since)| since);
        self.stranded_since = Some((oldest, since));
        let (_, entry) = self.signed.get(&oldest).filter(|_| now.saturating_sub(since) >= STALL_MS)?;
        Some(QueueStall { count: self.stranded(committed).count(), oldest, subject: &entry.subject })
    }

    /// Drops a message that the stream no longer holds.
    pub fn deleted(&mut self, position: Position) {
        if self.take_unsigned(position).is_some() || self.signed.remove(&position.seq).is_some() {
            self.drained.exclude(position.seq.0..position.seq.0 + 1);
        }
    }

    /// How far the queue was drained at the last [`Self::truncate`]. The log ends at a message with the timestamp `time`.
    pub fn drained(&self, time: u64) -> Drained {
        let mut drained = self.drained.clone();
        drained.time = time;
        drained
    }

    /// Drops the messages before `first`, which the stream no longer holds.
    pub fn truncate(&mut self, first: SourceSeq) {
        // Messages that were never delivered may have left with the oldest one.
        let oldest = self.unsigned.keys().take(1).chain(self.signed.keys().take(1)).min().unwrap_or(&first);
        self.drained.exclude(oldest.0..first.0);
        self.drained.seq = first.0;
        self.unsigned = self.unsigned.split_off(&first);
        self.signed = self.signed.split_off(&first);
    }

    /// Whether messages that are not replicated take half of the capacity.
    pub fn is_congested(&self) -> bool {
        self.passed.len() >= (self.capacity / 2).max(1)
    }

    /// The deliveries that the consumer has to forget, once that is due. Their handles must not be used to acknowledge them.
    pub fn take_passed(&mut self, now: u64) -> Option<Vec<A>> {
        let is_due = !self.passed.is_empty() && now.saturating_sub(self.passed_since) > PASSED_TTL_MS;
        (is_due || self.is_congested()).then(|| std::mem::take(&mut self.passed).into_values().collect())
    }

    /// Whether the consumer should redeliver, because it waits for acknowledgements that this ledger will never release. To be
    /// called periodically.
    pub fn poll_orphans(&mut self, counts: ConsumerCounts) -> bool {
        let tracked = self.unsigned.len() + self.signed.len() + self.passed.len() + self.confirmed.len();
        self.orphans.poll(counts, tracked)
    }

    /// Whether the consumer is full, and has had nothing acknowledged for a while.
    pub fn stall(&self, now: u64) -> Option<QueueStall<'_>> {
        let count = self.unsigned.len() + self.signed.len();
        let is_stalled = count + self.passed.len() >= self.capacity && now.saturating_sub(self.released_at) >= STALL_MS;
        let (oldest, (_, entry)) = self.signed.first_key_value().filter(|_| is_stalled)?;
        Some(QueueStall { count, oldest: *oldest, subject: &entry.subject })
    }
}

#[cfg(test)]
mod tests;
