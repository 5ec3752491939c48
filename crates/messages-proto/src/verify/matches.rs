//! Tracks which destination messages have an original, and whether they are in order, in bounded memory.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

use rhio_core::log::record::Position;
use thiserror::Error;

use crate::identity::source::precedes;

/// With the map's overhead, about 32 MiB.
const MAX_CHUNKS: usize = 640_000;
/// Subjects in each of the two generations that [`OrderCheck`] remembers.
const GENERATION: usize = 100_000;

/// [`MatchedSequences`] has reached its memory limit.
#[derive(Debug, Error)]
#[error("the destination's messages span too many sequences to compare within the memory limit")]
pub struct TooManySequences;

/// A sparse bitmap of local sequences.
#[derive(Debug, Default)]
pub struct MatchedSequences(BTreeMap<u64, u128>);

impl MatchedSequences {
    /// Adds a sequence. Returns whether it is new, or fails at the memory limit.
    pub fn insert(&mut self, seq: u64) -> Result<bool, TooManySequences> {
        if self.0.len() > MAX_CHUNKS {
            return Err(TooManySequences);
        }
        let chunk = self.0.entry(seq / 128).or_default();
        let bit = 1_u128 << (seq % 128);
        let is_new = *chunk & bit == 0;
        *chunk |= bit;
        Ok(is_new)
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.0.get(&(seq / 128)).is_some_and(|chunk| *chunk & (1_u128 << (seq % 128)) != 0)
    }
}

/// Finds where the destination's order departs from the source's.
#[derive(Debug, Default)]
pub struct OrderCheck {
    hasher: RandomState,
    last: [HashMap<u64, Position>; 2],
}

impl OrderCheck {
    /// Takes the next message in local order. Returns whether the previous one of the same `writer` is later at the source. KV
    /// buckets and object stores are ordered only within a subject.
    pub fn is_late(&mut self, writer: Option<usize>, subject: &[u8], position: Position) -> bool {
        let is_store = subject.starts_with(b"$KV.") || subject.starts_with(b"$O.");
        let key = self.hasher.hash_one((writer, is_store.then_some(subject)));
        let [current, previous] = &mut self.last;
        if current.len() == GENERATION {
            std::mem::swap(current, previous);
            current.clear();
        }
        let last = current.insert(key, position).or_else(|| previous.get(&key).copied());
        last.is_some_and(|last| precedes(position, last))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;

    #[test]
    fn the_bitmap_holds_exactly_what_was_added() {
        let mut matches = MatchedSequences::default();
        assert_eq!([127, 128, u64::MAX, 127].map(|seq| matches.insert(seq).unwrap()), [true, true, true, false]);
        assert_eq!((0..300).filter(|seq| matches.contains(*seq)).collect::<Vec<_>>(), [127, 128]);
    }

    #[test]
    fn a_displaced_message_counts_once_and_keys_are_independent() {
        let late = |messages: &[(&str, u64)]| {
            let mut order = OrderCheck::default();
            let mut late = Vec::new();
            for &(subject, seq) in messages {
                if order.is_late(None, subject.as_bytes(), Position { seq: SourceSeq(seq), time: seq }) {
                    late.push(seq);
                }
            }
            late
        };
        assert_eq!(late(&[("a", 1), ("a", 3), ("a", 4), ("b", 2), ("a", 5)]), [2]);
        assert_eq!(late(&[("a", 9), ("a", 1), ("a", 2)]), [1]);
        assert_eq!(late(&[("$KV.K.a", 3), ("$KV.K.b", 1), ("$KV.K.a", 2)]), [2]);
    }
}
