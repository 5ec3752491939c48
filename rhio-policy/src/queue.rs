//! Decides when a message of a work-queue or interest stream may be acknowledged.
//!
//! An acknowledgement deletes the message, so the ledger releases one only on two proofs:
//!
//! 1. a durable operation lists that very message, by sequence number and timestamp;
//! 2. a subscriber whose filter matches the subject has committed that operation.
//!
//! A subscriber's position alone proves nothing: the log may have passed over the message.
//!
//! [`order`] keeps the log from passing over messages, and [`lookup`] finds the first proof for a redelivered one. Times are
//! milliseconds of a monotonic clock.

use std::collections::BTreeMap;

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::record::Position;
use rhio_core::subject::Filter;

use orphans::{ConsumerCounts, OrphanDetector};

pub mod lookup;
pub mod order;
pub mod orphans;

/// Subscriber filters that are tracked per publication.
const MAX_FILTERS: usize = 64;
/// How long a message that is not replicated may stay unacknowledged at the consumer. Less than the ack wait.
const PASSED_TTL_MS: u64 = 30_000;
/// How long a full consumer may release nothing before it counts as stalled.
const STALL_MS: u64 = 10_000;

/// An operation among a publication's logs. Subscribers finish one log before they start the next, so offsets are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogOffset {
    /// The log's epoch.
    pub epoch: u64,
    /// The operation in that log.
    pub operation: OpSeq,
}

/// The last operation that subscribers have committed, for each filter that one of them uses.
#[derive(Clone, Debug, Default)]
pub struct Committed(Vec<(Filter, LogOffset)>);

impl Committed {
    /// Records a subscriber's commit. Returns whether that is progress.
    pub fn advance(&mut self, filter: &Filter, offset: LogOffset) -> bool {
        if let Some((_, known)) = self.0.iter_mut().find(|(known, _)| known == filter) {
            return std::mem::replace(known, offset.max(*known)) < offset;
        }
        let has_capacity = self.0.len() < MAX_FILTERS;
        if has_capacity {
            self.0.push((filter.clone(), offset));
        }
        has_capacity
    }

    fn covers(&self, offset: LogOffset, subject: &[u8]) -> bool {
        self.0.iter().any(|(filter, committed)| offset <= *committed && filter.matches(subject))
    }
}

/// A delivered message that is not acknowledged yet.
struct Entry<A> {
    time: u64,
    subject: Vec<u8>,
    ack: A,
}

/// What the logs say about a message that was delivered after they had reached it.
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

/// A consumer that delivers no more, because all that it may deliver waits for a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall<'a> {
    /// How many messages wait.
    pub count: usize,
    /// The oldest of them.
    pub oldest: SourceSeq,
    /// Its subject.
    pub subject: &'a [u8],
}

/// The unacknowledged messages of one queue. `A` is the handle that acknowledges one.
pub struct Ledger<A> {
    /// The consumer's `max_ack_pending`.
    capacity: usize,
    /// Not known to be in any operation.
    unsigned: BTreeMap<SourceSeq, Entry<A>>,
    /// Listed by the operation at this offset.
    signed: BTreeMap<SourceSeq, (LogOffset, Entry<A>)>,
    /// Not replicated, and never acknowledged. Each counts against the capacity until the consumer forgets it.
    passed: BTreeMap<SourceSeq, A>,
    passed_since: u64,
    /// Acknowledged once, and brought back by a restore.
    restored: Vec<A>,
    released_at: u64,
    orphans: OrphanDetector,
}

impl<A> Ledger<A> {
    /// An empty ledger for a consumer that may have `capacity` unacknowledged messages.
    pub fn new(capacity: usize, now: u64) -> Self {
        let (unsigned, signed, passed) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let (restored, orphans) = (Vec::new(), OrphanDetector::new());
        Self { capacity, unsigned, signed, passed, passed_since: now, restored, released_at: now, orphans }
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

    /// Messages up to `through` that no known operation lists, in order. Once the log has passed them, only a lookup in the log
    /// can tell whether they were signed.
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
                    self.restored.extend(entry.map(|entry| entry.ack));
                }
                Outcome::Gone => drop(self.take_unsigned(position)),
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
    pub fn release(&mut self, committed: &Committed, now: u64) -> Vec<A> {
        let mut acks = self.take_committed(committed);
        acks.append(&mut self.restored);
        if !acks.is_empty() {
            self.released_at = now;
        }
        acks
    }

    fn take_committed(&mut self, committed: &Committed) -> Vec<A> {
        let Some(furthest) = committed.0.iter().map(|(_, offset)| *offset).max() else { return Vec::new() };
        // Offsets grow with sequence numbers, so the rest is not committed either.
        let candidates = self.signed.iter().take_while(|(_, (offset, _))| *offset <= furthest);
        let Some(last) = candidates.last().map(|(seq, _)| *seq) else { return Vec::new() };
        let stored = self.signed.extract_if(..=last, |_, (offset, entry)| committed.covers(*offset, &entry.subject));
        stored.map(|(_, (_, entry))| entry.ack).collect()
    }

    /// Drops the messages before `first`, which the stream no longer holds.
    pub fn truncate(&mut self, first: SourceSeq) {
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
        let held = self.unsigned.len() + self.signed.len() + self.passed.len() + self.restored.len();
        self.orphans.poll(counts, held)
    }

    /// Whether the consumer is full, and has had nothing acknowledged for a while.
    pub fn stall(&self, now: u64) -> Option<Stall<'_>> {
        let count = self.unsigned.len() + self.signed.len();
        let is_stalled = count + self.passed.len() >= self.capacity && now.saturating_sub(self.released_at) >= STALL_MS;
        let (oldest, (_, entry)) = self.signed.first_key_value().filter(|_| is_stalled)?;
        Some(Stall { count, oldest: *oldest, subject: &entry.subject })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seq: u64) -> Position {
        Position { seq: SourceSeq(seq), time: seq * 10 }
    }

    fn offset(epoch: u64, operation: u64) -> LogOffset {
        LogOffset { epoch, operation: OpSeq(operation) }
    }

    fn committed(filter: &str, offset: LogOffset) -> Committed {
        let mut committed = Committed::default();
        assert!(committed.advance(&Filter::parse(filter).unwrap(), offset));
        committed
    }

    fn ledger(messages: &[(u64, &str)]) -> Ledger<u64> {
        let mut ledger = Ledger::new(1, 0);
        messages.iter().for_each(|(seq, subject)| ledger.delivered(at(*seq), subject.as_bytes(), *seq));
        ledger
    }

    #[test]
    fn a_message_that_the_log_passed_over_is_never_released() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
        ledger.signed([at(1)], offset(1, 0));
        ledger.signed([at(3)], offset(1, 0));
        assert_eq!(ledger.release(&committed("q.>", offset(9, 9)), 0), [1, 3]);
        assert_eq!(ledger.unsigned(SourceSeq(3)).collect::<Vec<_>>(), [at(2)]);
    }

    #[test]
    fn a_reused_sequence_number_is_another_message() {
        let reused = Position { time: 99, ..at(1) };
        let mut ledger = ledger(&[(1, "q.a")]);
        ledger.signed([at(1)], offset(1, 0));
        ledger.delivered(reused, b"q.a", 7);
        ledger.signed([at(1)], offset(1, 0));
        assert_eq!(ledger.release(&committed("q.>", offset(1, 0)), 0), [0; 0]);
        assert_eq!(ledger.unsigned(reused.seq).collect::<Vec<_>>(), [reused]);
    }

    #[test]
    fn a_release_needs_a_commit_of_that_operation_under_a_matching_filter() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.b"), (3, "q.a")]);
        for (seq, offset) in [(1, offset(1, 5)), (2, offset(1, 5)), (3, offset(2, 0))] {
            ledger.signed([at(seq)], offset);
        }
        assert_eq!(ledger.release(&committed("q.>", offset(1, 4)), 0), [0; 0]);
        assert_eq!(ledger.release(&committed("q.a", offset(1, 5)), 0), [1]);
        assert_eq!(ledger.release(&committed("q.a", offset(2, 0)), 0), [3]);
        assert_eq!(ledger.stall(STALL_MS - 1), None);
        assert_eq!(ledger.stall(STALL_MS), Some(Stall { count: 1, oldest: SourceSeq(2), subject: b"q.b" }));
    }

    #[test]
    fn a_redelivery_keeps_its_proof_and_expiry_frees_the_entry() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
        ledger.signed([at(1)], offset(1, 0));
        ledger.signed([at(3)], offset(1, 0));
        ledger.delivered(at(3), b"q.a", 33);
        ledger.truncate(SourceSeq(3));
        assert_eq!(ledger.stall(STALL_MS).unwrap().count, 1);
        assert_eq!(ledger.release(&committed("q.>", offset(1, 0)), 0), [33]);
    }

    #[test]
    fn a_lookup_releases_only_signed_and_restored_messages() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a"), (4, "q.a")]);
        let outcomes = [Outcome::Signed(offset(1, 0)), Outcome::Restored, Outcome::Gone, Outcome::Skipped];
        assert_eq!(ledger.resolve((1..).map(at).zip(outcomes).collect(), 0), [SourceSeq(4)]);
        ledger.delivered(at(4), b"q.a", 44);
        assert_eq!(ledger.release(&committed("q.>", offset(9, 9)), 0), [1, 2]);
        assert_eq!(ledger.take_passed(0), Some(vec![4]));
    }
}
