//! Where a stream has the records of a log that are not where they are expected.

use std::collections::BTreeMap;

use rhio_core::log::record::Position;

/// Most records that are remembered. What an author's stream has first is needed first; a later session looks for the rest.
const MAX: usize = 1 << 18;

/// Where records are, by their positions at the source.
#[derive(Debug, Default)]
pub(super) struct Places {
    known: BTreeMap<Position, u64>,
    /// Nobody asks for what the author's stream has before this one.
    first: Position,
    /// The stream was looked at up to this sequence number.
    pub(super) through: u64,
}

impl Places {
    /// From now on only this record is asked for, and those behind it.
    pub(super) fn begin_at(&mut self, first: Position) {
        self.first = first;
        while self.known.first_key_value().is_some_and(|(position, _)| *position < first) {
            self.known.pop_first();
        }
    }

    /// The stream has a record there. An app may have sent it again later; what came first counts.
    pub(super) fn note(&mut self, position: Position, local: u64) {
        if position < self.first {
            return;
        }
        self.known.entry(position).or_insert(local);
        if self.known.len() > MAX {
            self.known.pop_last();
        }
    }

    /// Where a record is.
    pub(super) fn of(&self, position: &Position) -> Option<u64> {
        self.known.get(position).copied()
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
    fn records_are_found_in_whatever_order_they_came() {
        let mut places = Places::default();
        for (local, seq) in [1, 3, 2, 4, 3].into_iter().enumerate() {
            places.note(at(seq), local as u64 + 1);
        }
        assert_eq!([1, 2, 3, 4, 5].map(|seq| places.of(&at(seq))), [Some(1), Some(3), Some(2), Some(4), None]);
        let again = Position { time: 9, ..at(2) };
        assert_eq!(places.of(&again), None, "after a power cut the number is another message's");
    }

    #[test]
    fn of_too_many_those_are_remembered_that_are_needed_first() {
        let mut places = Places::default();
        places.begin_at(at(10));
        for seq in (0..MAX as u64 + 20).rev() {
            places.note(at(seq), seq + 1);
        }
        let last = MAX as u64 + 9;
        assert_eq!([9, 10, last, last + 1].map(|seq| places.of(&at(seq))), [None, Some(11), Some(last + 1), None]);
        places.begin_at(at(12));
        places.note(at(last + 1), 7);
        assert_eq!([11, 12, last + 1].map(|seq| places.of(&at(seq))), [None, Some(13), Some(7)]);
    }
}
