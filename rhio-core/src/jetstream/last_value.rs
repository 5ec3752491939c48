//! Last-write-wins conflict resolution for keys with several writers.
//!
//! A key-value bucket that is replicated in both directions, or from several authors, converges on each key's greatest
//! value by [`ValueVersion`]. Every node compares the source timestamp and then the author, so arrival order does not
//! matter. The comparison and the write must be atomic, so the write is conditional on the message that was read.

use crate::id::PublicKey;
use crate::log::record::Position;

/// The version of a value. The greater of two versions wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ValueVersion {
    /// The source timestamp, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// The node of the source stream. Breaks ties.
    pub author: PublicKey,
}

/// The destination's last message on a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastValue {
    /// The subject has no message.
    Nothing,
    /// A server's marker for an expired value.
    End,
    /// A value from the incoming record's author, with its source position.
    Own(Position),
    /// A value from a local application or another author.
    Others(ValueVersion),
}

/// Whether to write an incoming record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastWriteDecision {
    /// The record is newer than the stored value.
    Write,
    /// The record is already stored, by a write that was not acknowledged.
    There,
    /// The stored value is newer, or the record is an expiry marker that does not apply to it.
    Passed,
}

impl LastValue {
    /// Compares an author's record with the stored value. An expiry marker applies only to that author's value, and is
    /// redundant if the value has already expired here.
    pub fn judge(self, author: PublicKey, position: Position, is_expiry_marker: bool) -> LastWriteDecision {
        let is_passed = match self {
            Self::Own(last) if last == position => return LastWriteDecision::There,
            // After a power cut, the source reuses lower sequences for later messages.
            Self::Own(last) => position.seq < last.seq && position.time < last.time,
            // A stored expiry marker does not supersede other writers' values.
            Self::Nothing | Self::End => is_expiry_marker,
            Self::Others(last) => is_expiry_marker || last > ValueVersion { time: position.time, author },
        };
        if is_passed { LastWriteDecision::Passed } else { LastWriteDecision::Write }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::SourceSeq;

    fn author(number: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[number; 32]).verifying_key().into()
    }

    fn at(seq: u64, time: u64) -> Position {
        Position { seq: SourceSeq(seq), time }
    }

    #[test]
    fn values_of_one_author_follow_source_order() {
        let judge = |last, record| LastValue::Own(last).judge(author(1), record, false);
        assert_eq!(judge(at(5, 50), at(6, 60)), LastWriteDecision::Write);
        assert_eq!(judge(at(5, 50), at(5, 50)), LastWriteDecision::There);
        assert_eq!(judge(at(5, 50), at(4, 40)), LastWriteDecision::Passed);
        assert_eq!(judge(at(5, 50), at(4, 60)), LastWriteDecision::Write, "a reused sequence");
    }

    #[test]
    fn expiry_marker_applies_only_to_its_authors_value() {
        let judge = |last: LastValue| last.judge(author(1), at(5, 50), true);
        assert_eq!(judge(LastValue::Own(at(4, 40))), LastWriteDecision::Write);
        let other = ValueVersion { time: 1, author: author(2) };
        for last in [LastValue::Nothing, LastValue::End, LastValue::Others(other), LastValue::Own(at(6, 60))] {
            assert_eq!(judge(last), LastWriteDecision::Passed, "{last:?}");
        }
        assert_eq!(LastValue::End.judge(author(1), at(5, 50), false), LastWriteDecision::Write);
    }

    proptest! {
        /// Nodes converge for any arrival order, including equal timestamps.
        #[test]
        fn all_nodes_end_with_the_same_value(
            values in prop::collection::vec((0..3_u8, 0..4_u64), 1..12),
            order in prop::collection::vec(any::<prop::sample::Index>(), 24),
        ) {
            // Sequences and timestamps increase within each author's stream.
            let mut logs = [const { Vec::new() }; 3];
            for (writer, pause) in &values {
                let log: &mut Vec<Position> = &mut logs[usize::from(*writer)];
                let before = log.last().map_or(0, |last| last.time);
                log.push(at(log.len() as u64 + 1, before + 1 + pause));
            }
            let newest = (0..3).flat_map(|writer| {
                logs[usize::from(writer)].iter().map(move |at| ValueVersion { time: at.time, author: author(writer + 1) })
            });
            let newest = newest.max().unwrap();

            // Interleave the authors' logs.
            let (mut next, mut stored) = ([0; 3], None::<(u8, Position)>);
            let turns = order.iter().map(|turn| turn.index(3)).chain((0..3).cycle().take(3 * values.len()));
            for writer in turns {
                let Some(record) = logs[writer].get(next[writer]) else { continue };
                next[writer] += 1;
                let writer = writer as u8;
                let last = match stored {
                    None => LastValue::Nothing,
                    Some((of, last)) if of == writer => LastValue::Own(last),
                    Some((of, last)) => LastValue::Others(ValueVersion { time: last.time, author: author(of + 1) }),
                };
                if last.judge(author(writer + 1), *record, false) == LastWriteDecision::Write {
                    stored = Some((writer, *record));
                }
            }
            let (writer, last) = stored.unwrap();
            prop_assert_eq!(ValueVersion { time: last.time, author: author(writer + 1) }, newest);
        }
    }
}
