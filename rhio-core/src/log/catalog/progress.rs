//! The completed entries of a catalog. A subscriber checkpoints them, and processes only the others after a restart.
//!
//! The encoding:
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | low: the first incomplete entry | varint |
//! | entries received, less low | varint |
//! | range count, 0..=[`MAX_RANGES`] | varint |
//! | per range of completed entries above low, in order: | |
//! | entries between the end before it (or low) and its first, less one | varint |
//! | its entries, less one | varint |
//!
//! An entry may be complete because a later one superseded it. A checkpoint is therefore valid only with a log that has
//! all the entries received by then.
//!
//! A replica advertises the objects that it can serve in the same encoding, without the version and with fewer ranges.

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded, put_varint};
use crate::ranges::Ranges;

/// Format version that this program writes.
pub const VERSION: u8 = 1;
/// The maximum number of stored ranges. Entries above them are processed again after a restart.
pub const MAX_RANGES: usize = 16 * 1024;
/// The maximum number of advertised ranges. Each transfer in flight leaves a gap.
pub const MAX_TOLD: usize = 64;
/// The maximum encoded length of an advertised progress, in bytes.
pub(crate) const MAX_TOLD_LEN: usize = (3 + 2 * MAX_TOLD) * 10;

/// A set of completed entries. Its memory grows with the number of gaps, up to about a bit for each entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    completed: Ranges,
    /// Caches `completed.count()`.
    count: u64,
    /// Greater than every completed entry.
    received: u64,
}

impl Progress {
    pub fn new(completed: Ranges, received: u64) -> Self {
        Self { count: completed.count(), completed, received }
    }

    pub fn completed(&self) -> &Ranges {
        &self.completed
    }

    /// The low watermark: the first incomplete entry.
    pub fn low(&self) -> u64 {
        self.completed.iter().next().filter(|range| range.start == 0).map_or(0, |range| range.end)
    }

    /// The completed ranges above the low watermark, ascending.
    pub fn above(&self) -> impl ExactSizeIterator<Item = RangeInclusive<u64>> {
        self.completed.iter_inclusive().skip(usize::from(self.contains(0)))
    }

    /// The number of completed entries.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The number of received entries.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// In a decoded checkpoint, an entry below this one is incomplete unless it is listed. Above it, ranges may have been
    /// left out.
    pub fn exact_end(&self) -> u64 {
        let last = self.completed.bounds().filter(|_| self.fills_checkpoint());
        last.map_or(self.received, |(_, last)| last + 1)
    }

    /// Whether a checkpoint has no room for further ranges.
    pub fn fills_checkpoint(&self) -> bool {
        self.above().len() >= MAX_RANGES
    }

    /// Raises the number of received entries to at least `entries`.
    pub fn receive(&mut self, entries: u64) {
        self.received = self.received.max(entries);
    }

    /// Whether an entry is complete.
    pub fn contains(&self, entry: u64) -> bool {
        self.completed.contains(entry)
    }

    /// Marks an entry as complete. Ignores `u64::MAX`, which is not a valid entry.
    pub fn insert(&mut self, entry: u64) {
        if entry == u64::MAX || self.contains(entry) {
            return;
        }
        self.receive(entry + 1);
        self.completed.insert_one(entry);
        self.count += 1;
    }

    /// Marks an entry as incomplete.
    pub fn remove(&mut self, entry: u64) {
        if self.completed.remove_one(entry) {
            self.count -= 1;
        }
    }

    /// Marks the entries from `end` on as incomplete, for a log that has only `end` entries. Returns whether more were
    /// received; [`received`](Self::received) does not change.
    pub fn truncate(&mut self, end: u64) -> bool {
        if self.received <= end {
            return false;
        }
        *self = Self::new(self.completed.within(0..end), self.received);
        true
    }

    /// The part that is advertised to peers: the lowest [`MAX_TOLD`] ranges above the low watermark. Later entries do not
    /// count as received.
    #[must_use]
    pub fn told(&self) -> Self {
        let end = self.above().take(MAX_TOLD).last().map_or(self.low(), |range| range.end() + 1);
        Self::new(self.completed.within(0..end), end)
    }

    /// Encodes a checkpoint with the lowest [`MAX_RANGES`] ranges.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(16 + self.above().len().min(MAX_RANGES) * 4);
        out.put_u8(VERSION);
        self.put(&mut out, MAX_RANGES);
        out.freeze()
    }

    /// Writes the lowest `max` ranges, without the version.
    pub(crate) fn put(&self, out: &mut BytesMut, max: usize) {
        let low = self.low();
        let ranges = self.above().take(max);
        put_varint(out, low);
        put_varint(out, self.received - low);
        put_varint(out, ranges.len() as u64);
        let mut end = low;
        for (first, last) in ranges.map(RangeInclusive::into_inner) {
            put_varint(out, first - end - 1);
            put_varint(out, last - first);
            end = last + 1;
        }
    }

    /// Decodes a checkpoint.
    ///
    /// # Errors
    /// When the bytes are malformed or exceed a bound.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Decoder::new(bytes);
        reader.version("progress version", "progress", VERSION)?;
        let progress = Self::read(&mut reader, MAX_RANGES)?;
        reader.finish()?;
        Ok(progress)
    }

    /// Reads the encoding without the version, and rejects more than `max` ranges.
    pub(crate) fn read(reader: &mut Decoder, max: usize) -> Result<Self, DecodeError> {
        let low = reader.varint("low")?;
        let received_above = reader.varint("entries received")?;
        let received = low.checked_add(received_above).ok_or(DecodeError::Invalid("entries received"))?;
        let count = bounded(reader.varint("range count")?, max, "range count")?;
        let mut completed = Ranges::from(0..low);
        let mut end = low;
        for _ in 0..count {
            let gap = reader.varint("gap")?;
            let extra = reader.varint("range")?;
            let range = || {
                let first = end.checked_add(gap)?.checked_add(1)?;
                let next = first.checked_add(extra)?.checked_add(1)?;
                (next <= received).then_some(first..next)
            };
            let range = range().ok_or(DecodeError::Invalid("range"))?;
            end = range.end;
            completed.insert(range);
        }
        Ok(Self::new(completed, received))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn of(entries: &[u64]) -> Progress {
        let mut progress = Progress::default();
        entries.iter().for_each(|entry| progress.insert(*entry));
        progress
    }

    #[test]
    fn encoding_matches_the_vector() {
        let mut progress = of(&[0, 1, 2, 4, 300, 301, 302]);
        progress.receive(310);
        assert_eq!(hex::encode(progress.encode()), include_str!("../../../tests/vectors/progress.hex").trim());
        assert_eq!(Progress::decode(progress.encode()), Ok(progress));
    }

    #[test]
    fn adjacent_ranges_merge() {
        let mut progress = of(&[1, 3, 5, 4]);
        assert_eq!((progress.low(), progress.above().collect::<Vec<_>>()), (0, vec![1..=1, 3..=5]));
        progress.insert(0);
        assert_eq!((progress.low(), progress.above().collect::<Vec<_>>()), (2, vec![RangeInclusive::new(3, 5)]));
        progress.insert(2);
        assert_eq!((progress.low(), progress.above().len(), progress.count()), (6, 0, 6));
        progress.insert(u64::MAX);
        progress.insert(u64::MAX - 1);
        assert!(progress.contains(u64::MAX - 1) && !progress.contains(u64::MAX));
        assert_eq!(Progress::decode(progress.encode()), Ok(progress));
    }

    #[test]
    fn only_the_lowest_ranges_are_encoded() {
        let many: Vec<_> = (0..=MAX_RANGES as u64).map(|n| n * 2 + 1).collect();
        let read = Progress::decode(of(&many).encode()).unwrap();
        let mut expected = of(&many[..MAX_RANGES]);
        expected.receive(MAX_RANGES as u64 * 2 + 2);
        assert_eq!(read, expected);
    }

    #[test]
    fn only_the_lowest_ranges_are_advertised() {
        let many: Vec<_> = (0..=MAX_TOLD as u64).map(|n| n * 2 + 1).collect();
        let advertised = of(&many).told();
        assert_eq!(advertised, of(&many[..MAX_TOLD]));
        assert_eq!(advertised.count(), MAX_TOLD as u64);
        let mut sparse = of(&[0, 1, 2]);
        sparse.receive(100);
        assert_eq!(sparse.told(), of(&[0, 1, 2]), "the received count is not advertised");
        let mut longest = BytesMut::new();
        of(&many).told().put(&mut longest, MAX_TOLD);
        assert!(longest.len() <= MAX_TOLD_LEN);
        assert_eq!(Progress::read(&mut Decoder::new(longest.freeze()), MAX_TOLD), Ok(advertised));
    }

    #[test]
    fn malformed_input_is_rejected() {
        let decode = |text: &str| Progress::decode(hex::decode(text).unwrap().into()).unwrap_err();
        let max = MAX_RANGES as u64;
        assert_eq!(decode("02"), DecodeError::Version { what: "progress", got: 2, known: 1 });
        assert_eq!(decode("01"), DecodeError::Truncated("low"));
        assert_eq!(decode("01000401"), DecodeError::Truncated("gap"));
        assert_eq!(decode("0100040100"), DecodeError::Truncated("range"));
        assert_eq!(decode("01000000ff"), DecodeError::Trailing(1));
        assert_eq!(decode("0101ffffffffffffffffff0100"), DecodeError::Invalid("entries received"));
        // A range count above the limit, and one at the limit without its ranges.
        assert_eq!(decode("010000818001"), DecodeError::TooLarge { what: "range count", got: max + 1, max });
        assert_eq!(decode("010000808001"), DecodeError::Truncated("gap"));
        // Ranges beyond the received entries, and ranges that overflow.
        assert!(Progress::decode(Bytes::from_static(&[1, 0, 4, 1, 0, 2])).is_ok());
        assert_eq!(decode("010004010003"), DecodeError::Invalid("range"));
        assert_eq!(decode("0100040101feffffffffffffffff01"), DecodeError::Invalid("range"));
        assert_eq!(decode("01000401ffffffffffffffffff0100"), DecodeError::Invalid("range"));
    }

    proptest! {
        #[test]
        fn matches_a_model_set(
            entries in prop::collection::vec(0u64..40, 0..60),
            gone in prop::collection::vec(0u64..42, 0..6),
            end in prop::option::of(0u64..42),
        ) {
            let mut progress = of(&entries);
            let mut set: BTreeSet<_> = entries.into_iter().collect();
            for entry in gone {
                // The model derives the received count from the last entry.
                if set.last() != Some(&entry) {
                    progress.remove(entry);
                    set.remove(&entry);
                }
            }
            if let Some(end) = end {
                let received = set.last().map_or(0, |last| last + 1);
                prop_assert_eq!((progress.received(), progress.truncate(end)), (received, received > end));
                set.split_off(&end);
            }
            for entry in 0..42 {
                prop_assert_eq!(progress.contains(entry), set.contains(&entry));
            }
            prop_assert_eq!(progress.low(), (0..).find(|n| !set.contains(n)).unwrap());
            prop_assert_eq!(progress.count(), set.len() as u64);
            prop_assert_eq!(Progress::decode(progress.encode()), Ok(progress));
        }

        #[test]
        fn encoding_is_canonical(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let bytes = Bytes::from([&[VERSION], &bytes[..]].concat());
            if let Ok(progress) = Progress::decode(bytes.clone()) {
                prop_assert_eq!(progress.encode(), bytes);
            }
        }
    }
}
