//! Decides when a message of a work-queue or interest stream may be acknowledged.
//!
//! An acknowledgement deletes the message, so the ledger releases one only on two proofs:
//!
//! 1. a durable operation lists that very message, by sequence number and timestamp;
//! 2. a subscriber whose filter matches the subject has committed that operation.
//!
//! A subscriber's position alone proves nothing: the log may have passed over the message.

use std::collections::BTreeMap;

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::record::Position;
use rhio_core::subject::Filter;

/// Subscriber filters that are tracked per publication.
const MAX_FILTERS: usize = 64;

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

/// The unacknowledged messages of one queue. `A` is the handle that acknowledges one.
pub struct Ledger<A> {
    /// Not known to be in any operation.
    unsigned: BTreeMap<SourceSeq, Entry<A>>,
    /// Listed by the operation at this offset.
    signed: BTreeMap<SourceSeq, (LogOffset, Entry<A>)>,
}

impl<A> Default for Ledger<A> {
    fn default() -> Self {
        Self { unsigned: BTreeMap::new(), signed: BTreeMap::new() }
    }
}

impl<A> Ledger<A> {
    /// How many messages it tracks.
    pub fn len(&self) -> usize {
        self.unsigned.len() + self.signed.len()
    }

    /// Whether it tracks none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Records a delivery or redelivery.
    pub fn delivered(&mut self, position: Position, subject: &[u8], ack: A) {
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

    /// Records that the durable operation at `offset` lists this message.
    pub fn signed(&mut self, position: Position, offset: LogOffset) {
        if let Some(entry) = self.take_unsigned(position) {
            self.signed.insert(position.seq, (offset, entry));
        }
    }

    /// Messages up to `through` that no known operation lists, in order. Once the log has passed them, only a lookup in the log
    /// can tell whether they were signed.
    pub fn unsigned(&self, through: SourceSeq) -> impl Iterator<Item = Position> {
        self.unsigned.range(..=through).map(|(seq, entry)| Position { seq: *seq, time: entry.time })
    }

    /// Removes a message that no operation lists. Its handle must not be used to acknowledge it.
    pub fn abandon(&mut self, position: Position) -> Option<A> {
        self.take_unsigned(position).map(|entry| entry.ack)
    }

    fn take_unsigned(&mut self, position: Position) -> Option<Entry<A>> {
        let mut same = self.unsigned.extract_if(position.seq..=position.seq, |_, entry| entry.time == position.time);
        same.next().map(|(_, entry)| entry)
    }

    /// Removes the messages that a subscriber has stored, and returns their handles.
    pub fn release(&mut self, committed: &Committed) -> Vec<A> {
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

    /// The sequence number and subject of the oldest message that waits for a subscriber.
    pub fn oldest(&self) -> Option<(SourceSeq, &[u8])> {
        self.signed.first_key_value().map(|(seq, (_, entry))| (*seq, entry.subject.as_slice()))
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
        let mut ledger = Ledger::default();
        messages.iter().for_each(|(seq, subject)| ledger.delivered(at(*seq), subject.as_bytes(), *seq));
        ledger
    }

    #[test]
    fn a_message_that_the_log_passed_over_is_never_released() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
        ledger.signed(at(1), offset(1, 0));
        ledger.signed(at(3), offset(1, 0));
        assert_eq!(ledger.release(&committed("q.>", offset(9, 9))), [1, 3]);
        assert_eq!(ledger.unsigned(SourceSeq(3)).collect::<Vec<_>>(), [at(2)]);
    }

    #[test]
    fn a_reused_sequence_number_is_another_message() {
        let reused = Position { time: 99, ..at(1) };
        let mut ledger = ledger(&[(1, "q.a")]);
        ledger.signed(at(1), offset(1, 0));
        ledger.delivered(reused, b"q.a", 7);
        ledger.signed(at(1), offset(1, 0));
        assert_eq!(ledger.release(&committed("q.>", offset(1, 0))), [0; 0]);
        assert_eq!(ledger.abandon(reused), Some(7));
    }

    #[test]
    fn a_release_needs_a_commit_of_that_operation_under_a_matching_filter() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.b"), (3, "q.a")]);
        for (seq, offset) in [(1, offset(1, 5)), (2, offset(1, 5)), (3, offset(2, 0))] {
            ledger.signed(at(seq), offset);
        }
        assert_eq!(ledger.release(&committed("q.>", offset(1, 4))), [0; 0]);
        assert_eq!(ledger.release(&committed("q.a", offset(1, 5))), [1]);
        assert_eq!(ledger.release(&committed("q.a", offset(2, 0))), [3]);
        assert_eq!(ledger.oldest(), Some((SourceSeq(2), &b"q.b"[..])));
    }

    #[test]
    fn a_redelivery_keeps_its_proof_and_expiry_frees_the_entry() {
        let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
        ledger.signed(at(1), offset(1, 0));
        ledger.signed(at(3), offset(1, 0));
        ledger.delivered(at(3), b"q.a", 33);
        ledger.truncate(SourceSeq(3));
        assert_eq!(ledger.len(), 1);
        assert_eq!(ledger.release(&committed("q.>", offset(1, 0))), [33]);
    }
}
