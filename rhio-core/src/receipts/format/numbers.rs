//! An exact set of numbers that stays compact whether it is contiguous or scattered.

use std::iter;
use std::ops::Range;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded, bounded_nonzero, put_bytes16, put_varint};
use crate::ranges::{Ranges, coalesce};
use crate::receipts::format::merkle;

const RUNS: u8 = 1;
const BITMAP: u8 = 2;
const MAX_RUNS: usize = 256;
const MAX_BITMAP_LEN: usize = 512;
/// The most runs that fit into one bitmap.
const MAX_BITMAP_RUNS: usize = 4 * MAX_BITMAP_LEN;
const MAX_BLOCKS: usize = 1 << merkle::MAX_DEPTH;
/// Longest encoded block: the most runs, with every varint at its longest.
pub(crate) const MAX_BLOCK_LEN: usize = 3 + MAX_RUNS * 20;

/// A non-empty part of a set, and a leaf of its Merkle tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Block {
    /// Ascending ranges that do not touch.
    Runs(Vec<Range<u64>>),
    /// Bit `i % 8` of byte `i / 8` stands for `start + i`. The first bit is set, and the last byte is not zero.
    Bitmap { start: u64, bits: Vec<u8> },
}

impl Block {
    /// Takes one block's worth of runs from the front.
    fn take(runs: &mut &[Range<u64>]) -> Option<Self> {
        let start = runs.first()?.start;
        let in_window = runs.partition_point(|run| run.end - start <= 8 * MAX_BITMAP_LEN as u64);
        if in_window <= MAX_RUNS {
            return Some(Self::Runs(runs.split_off(..runs.len().min(MAX_RUNS))?.to_vec()));
        }
        let taken = runs.split_off(..in_window)?;
        let mut bits = vec![0; (taken.last()?.end - start).div_ceil(8) as usize];
        for offset in taken.iter().cloned().flatten().map(|number| (number - start) as usize) {
            *bits.get_mut(offset / 8)? |= 1 << (offset % 8);
        }
        Some(Self::Bitmap { start, bits })
    }

    /// The number after the highest.
    fn end(&self) -> u64 {
        match self {
            Self::Runs(runs) => runs.last().map_or(0, |run| run.end),
            Self::Bitmap { start, bits } => start + bitmap_span(bits),
        }
    }

    fn start(&self) -> u64 {
        match self {
            Self::Runs(runs) => runs.first().map_or(0, |run| run.start),
            Self::Bitmap { start, .. } => *start,
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        match self {
            Self::Runs(runs) => {
                runs.get(runs.partition_point(|run| run.end <= number)).is_some_and(|run| run.contains(&number))
            }
            Self::Bitmap { start, bits } => number.checked_sub(*start).is_some_and(|offset| {
                let byte = usize::try_from(offset / 8).ok().and_then(|index| bits.get(index));
                byte.is_some_and(|byte| byte >> (offset % 8) & 1 == 1)
            }),
        }
    }

    /// Ascending ranges, which may touch.
    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let (runs, span) = match self {
            Self::Runs(runs) => (runs.as_slice(), 0..0),
            Self::Bitmap { start, .. } => (&[][..], *start..self.end()),
        };
        runs.iter().cloned().chain(span.filter(|number| self.contains(*number)).map(|number| number..number + 1))
    }

    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        match self {
            Self::Runs(runs) => {
                out.put_u8(RUNS);
                out.put_u16(runs.len() as u16);
                let mut end = 0;
                for run in runs {
                    put_varint(&mut out, run.start - end);
                    put_varint(&mut out, run.end - run.start);
                    end = run.end;
                }
            }
            Self::Bitmap { start, bits } => {
                out.put_u8(BITMAP);
                put_varint(&mut out, *start);
                put_bytes16(&mut out, bits);
            }
        }
        out
    }

    pub(crate) fn hash(&self) -> merkle::Hash {
        merkle::leaf(&self.encode())
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        match reader.u8("block tag")? {
            RUNS => read_runs(reader).map(Self::Runs),
            BITMAP => {
                let start = reader.varint("bitmap start")?;
                let bits = reader.bytes16(MAX_BITMAP_LEN, "bitmap")?.to_vec();
                let is_trimmed = bits.first().is_some_and(|byte| byte & 1 == 1) && bits.last() != Some(&0);
                if !is_trimmed || start.checked_add(bitmap_span(&bits)).is_none() {
                    return Err(DecodeError::Invalid("bitmap"));
                }
                Ok(Self::Bitmap { start, bits })
            }
            _ => Err(DecodeError::Invalid("block tag")),
        }
    }
}

/// The number of bits up to and including the last one that is set.
fn bitmap_span(bits: &[u8]) -> u64 {
    8 * bits.len() as u64 - bits.last().map_or(0, |byte| u64::from(byte.leading_zeros()))
}

fn read_runs(reader: &mut Decoder) -> Result<Vec<Range<u64>>, DecodeError> {
    let count = bounded_nonzero(reader.u16("run count")?.into(), MAX_RUNS, "run count")?;
    let mut runs = Vec::with_capacity(count);
    let mut end = 0u64;
    for index in 0..count {
        let gap = reader.varint("run gap")?;
        let len = reader.varint("run length")?;
        let start = end.checked_add(gap).filter(|_| gap > 0 || index == 0).ok_or(DecodeError::Invalid("run gap"))?;
        end = start.checked_add(len).filter(|_| len > 0).ok_or(DecodeError::Invalid("run length"))?;
        runs.push(start..end);
    }
    Ok(runs)
}

/// A set of source sequences or catalog entry numbers, all below `u64::MAX`.
///
/// This is the signed encoding of a [`Ranges`]. It keeps its blocks, which the Merkle root covers.
/// Collect it from numbers or from ranges, in any order.
#[derive(Clone, Debug, Default)]
pub struct NumberSet {
    blocks: Vec<Block>,
}

impl NumberSet {
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub fn count(&self) -> u64 {
        self.ranges().map(|range| range.end - range.start).sum()
    }

    pub fn contains(&self, number: u64) -> bool {
        self.block_with(number).is_some()
    }

    pub fn contains_range(&self, range: Range<u64>) -> bool {
        let blocks = self.blocks.iter().skip(self.first_block_from(range.start));
        let mut missing = range.start;
        for run in blocks.flat_map(Block::ranges) {
            if missing >= range.end || run.start > missing {
                break;
            }
            missing = missing.max(run.end);
        }
        missing >= range.end
    }

    /// Its numbers as ascending ranges that do not touch.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        coalesce(self.blocks.iter().flat_map(Block::ranges))
    }

    fn first_block_from(&self, number: u64) -> usize {
        self.blocks.partition_point(|block| block.end() <= number)
    }

    /// The block that has this number, and its index.
    pub(crate) fn block_with(&self, number: u64) -> Option<(usize, &Block)> {
        let index = self.first_block_from(number);
        self.blocks.get(index).filter(|block| block.contains(number)).map(|block| (index, block))
    }

    pub(crate) fn leaves(&self) -> Vec<merkle::Hash> {
        self.blocks.iter().map(Block::hash).collect()
    }

    /// Drops the highest blocks until the format's limit holds and the encoding takes at most `max_len` bytes. Returns how
    /// many numbers were dropped.
    pub fn truncate(&mut self, max_len: usize) -> u64 {
        let mut len = 0;
        let fitting = self.blocks.iter().take(MAX_BLOCKS).take_while(|block| {
            len += block.encode().len();
            len <= max_len
        });
        let kept = fitting.count();
        Self { blocks: self.blocks.split_off(kept) }.count()
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        self.blocks.iter().for_each(|block| out.put_slice(&block.encode()));
    }

    /// Reads blocks to the end of the input.
    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let mut blocks: Vec<Block> = Vec::new();
        while reader.remaining() > 0 {
            bounded(blocks.len() as u64 + 1, MAX_BLOCKS, "block count")?;
            let block = Block::read(reader)?;
            if blocks.last().is_some_and(|last| last.end() > block.start()) {
                return Err(DecodeError::Invalid("block order"));
            }
            blocks.push(block);
        }
        Ok(Self { blocks })
    }
}

/// Sets with the same numbers are equal, however they are divided into blocks.
impl PartialEq for NumberSet {
    fn eq(&self, other: &Self) -> bool {
        self.blocks == other.blocks || self.ranges().eq(other.ranges())
    }
}

impl Eq for NumberSet {}

impl From<&Ranges> for NumberSet {
    fn from(set: &Ranges) -> Self {
        let mut ranges = coalesce(set.iter());
        let mut window = Vec::new();
        let blocks = iter::from_fn(|| {
            window.extend(ranges.by_ref().take(MAX_BITMAP_RUNS - window.len()));
            let mut rest = window.as_slice();
            let block = Block::take(&mut rest)?;
            let taken = window.len() - rest.len();
            window.drain(..taken);
            Some(block)
        });
        Self { blocks: blocks.collect() }
    }
}

impl FromIterator<Range<u64>> for NumberSet {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        Self::from(&Ranges::from_iter(ranges))
    }
}

impl FromIterator<u64> for NumberSet {
    fn from_iter<I: IntoIterator<Item = u64>>(numbers: I) -> Self {
        numbers.into_iter().map(|number| number..number.saturating_add(1)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn decode(hex: &str) -> Result<NumberSet, DecodeError> {
        NumberSet::read(&mut Decoder::new(hex::decode(hex.replace(' ', "")).unwrap().into()))
    }

    #[test]
    fn malformed_blocks_are_rejected() {
        let max = "ffffffffffffffffff01";
        for (hex, field) in [
            ("03", "block tag"),
            ("01 0000", "run count"),
            ("01 0001 05 00", "run length"),
            ("01 0002 05 01 00 01", "run gap"),
            (&format!("01 0001 {max} 01"), "run length"),
            ("02 05 0000", "bitmap"),
            ("02 05 0001 02", "bitmap"),
            ("02 05 0002 01 00", "bitmap"),
            (&format!("02 {max} 0001 01"), "bitmap"),
            ("01 0001 05 02  02 06 0001 01", "block order"),
        ] {
            assert_eq!(decode(hex), Err(DecodeError::Invalid(field)), "{hex}");
        }
        let touching = decode("01 0001 05 02  02 07 0001 05").unwrap();
        assert_eq!(touching, [5, 6, 7, 9].into_iter().collect());
        assert!(touching.contains_range(5..8) && !touching.contains_range(5..9));
    }

    #[test]
    fn a_large_set_has_the_blocks_of_its_whole_list_of_runs() {
        let mut rng = fastrand::Rng::with_seed(1);
        let is_in = |number: &u64| match number / 50_000 % 3 {
            0 => number.is_multiple_of(2),
            1 => rng.bool(),
            _ => rng.u8(..16) == 0,
        };
        let runs: Vec<_> = coalesce((0..300_000).filter(is_in).map(|number| number..number + 1)).collect();
        let mut rest = runs.as_slice();
        let expected: Vec<_> = iter::from_fn(|| Block::take(&mut rest)).collect();
        assert_eq!(runs.into_iter().collect::<NumberSet>().blocks, expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_set_matches_its_model_and_reads_back(
            base in prop_oneof![Just(0), Just(u64::MAX - 30_000)],
            ranges in prop::collection::vec((0..12_000u64, prop_oneof![50 => 0..4u64, 1 => 0..90u64]), 0..1500),
        ) {
            let ranges: Vec<_> = ranges.into_iter().map(|(start, len)| base + start..base + start + len).collect();
            let model: BTreeSet<u64> = ranges.iter().cloned().flatten().collect();
            let set: NumberSet = ranges.into_iter().collect();
            prop_assert!(set.ranges().flatten().eq(model.iter().copied()));
            prop_assert_eq!(set.count(), model.len() as u64);
            prop_assert!((base..base + 12_100).all(|n| set.contains(n) == model.contains(&n)));
            for start in (base..base + 12_100).step_by(97) {
                let range = start..start + start % 5;
                prop_assert_eq!(set.contains_range(range.clone()), range.clone().all(|n| model.contains(&n)));
            }
            let mut out = BytesMut::new();
            set.put(&mut out);
            prop_assert_eq!(NumberSet::read(&mut Decoder::new(out.freeze())).unwrap().blocks, set.blocks);
        }
    }
}
