//! A bounded index from replicated messages' positions (sequence and timestamp in the source stream) to their sequences
//! in the destination stream. A node that forwards messages to other subscribers uses it for those stored out of order.

use std::collections::BTreeMap;

use rhio_core::log::record::Position;

/// A full index keeps the lowest positions, which are needed first. A later forwarding session indexes the rest.
const MAX_ENTRIES: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct PositionIndex {
    sequences: BTreeMap<Position, u64>,
    /// Earlier positions are no longer requested.
    first: Position,
    /// The last sequence of the destination stream that was scanned.
    pub(super) scanned_through: u64,
}

impl PositionIndex {
    /// Drops the positions before `first`, and ignores them from now on.
    pub(super) fn discard_before(&mut self, first: Position) {
        self.first = first;
        while self.sequences.first_key_value().is_some_and(|(position, _)| *position < first) {
            self.sequences.pop_first();
        }
    }

    /// The first sequence of a position wins, because an application may have republished the record.
    pub(super) fn insert(&mut self, position: Position, local: u64) {
        if position < self.first {
            return;
        }
        self.sequences.entry(position).or_insert(local);
        if self.sequences.len() > MAX_ENTRIES {
            self.sequences.pop_last();
        }
    }

    pub(super) fn get(&self, position: &Position) -> Option<u64> {
        self.sequences.get(position).copied()
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;

    fn at(seq: u64) -> Position {
        Position { seq: SourceSeq(seq), time: seq }
    }

    #[test]
    fn records_are_found_in_any_insertion_order() {
        let mut index = PositionIndex::default();
        for (local, seq) in [1, 3, 2, 4, 3].into_iter().enumerate() {
            index.insert(at(seq), local as u64 + 1);
        }
        assert_eq!([1, 2, 3, 4, 5].map(|seq| index.get(&at(seq))), [Some(1), Some(3), Some(2), Some(4), None]);
        let again = Position { time: 9, ..at(2) };
        assert_eq!(index.get(&again), None, "after a power cut the sequence belongs to another message");
    }

    #[test]
    fn a_full_index_keeps_the_lowest_positions() {
        let mut index = PositionIndex::default();
        index.discard_before(at(10));
        for seq in (0..MAX_ENTRIES as u64 + 20).rev() {
            index.insert(at(seq), seq + 1);
        }
        let last = MAX_ENTRIES as u64 + 9;
        assert_eq!([9, 10, last, last + 1].map(|seq| index.get(&at(seq))), [None, Some(11), Some(last + 1), None]);
        index.discard_before(at(12));
        index.insert(at(last + 1), 7);
        assert_eq!([11, 12, last + 1].map(|seq| index.get(&at(seq))), [None, Some(13), Some(7)]);
    }
}
