//! Decides which blocks of a local copy are compared with a new version of its object, and which ranges are fetched.
//!
//! While blocks match, the copy is read in segments. Before the first match, and after a segment without one, only a few
//! sample blocks are read. So an unrelated copy costs little, and equal content behind a changed head is still found.
//!
//! Ranges count blocks.

use std::ops::Range;

/// Two versions must overlap by this many bytes. Below it, the round trip for the hashes outweighs the gain.
const MIN_OVERLAP: u64 = 4 << 20;
/// Blocks whose hashes are requested at once. Windows are aligned.
pub const WINDOW: u64 = 4096;
/// Blocks that are held in memory at once.
const SEGMENT: u64 = 128;
/// Blocks that one set of samples stands for.
const MAX_SPAN: u64 = 8 * SEGMENT;
/// The least number of samples, until [`MAX_MISSES`] steps in a row have found nothing. Then it is one per segment.
const MIN_SAMPLES: u64 = 3;
const MAX_MISSES: u32 = 4;
/// Failed reads in a row after which the copy is not read again.
const MAX_FAILURES: u32 = 3;
/// Range requests for one segment.
const MAX_REQUESTS: usize = 32;

/// What to do with the next blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeltaStep {
    /// Fetch them all.
    Fetch(Range<u64>),
    /// Read them from the copy, and fetch [what differs](requests).
    Compare(Range<u64>),
    /// Read the samples. Fetch the whole span if none matches, and otherwise compare its [`first_segment`].
    Sample {
        /// The blocks that the samples stand for.
        span: Range<u64>,
        /// Single blocks.
        samples: Vec<u64>,
    },
}

/// The plan for one object. Its parts share it.
#[derive(Clone, Copy, Debug)]
pub struct DeltaPlanner {
    /// Leading blocks of the new version for which the copy has all bytes.
    overlap: u64,
    /// Steps in a row without a match.
    misses: u32,
    failures: u32,
}

impl DeltaPlanner {
    /// Takes sizes in bytes. `None` if there is too little to gain.
    pub fn new(old_size: u64, new_size: u64, block: u64) -> Option<Self> {
        let overlap = if new_size <= old_size { new_size.div_ceil(block) } else { old_size / block };
        (old_size.min(new_size) >= MIN_OVERLAP).then_some(Self { overlap, misses: 1, failures: 0 })
    }

    /// The window that contains a block of the overlap.
    pub fn window(&self, block: u64) -> Range<u64> {
        let start = block - block % WINDOW;
        start..self.overlap.min(start + WINDOW)
    }

    /// The step for the front of a range that is not empty. Only [`DeltaStep::Fetch`] can leave a window.
    pub fn step(&self, Range { start, end }: Range<u64>) -> DeltaStep {
        if start >= self.overlap || self.failures >= MAX_FAILURES {
            return DeltaStep::Fetch(start..end);
        }
        let span = start..end.min(self.window(start).end).min(start + MAX_SPAN);
        match self.misses {
            0 => DeltaStep::Compare(first_segment(span)),
            1..=MAX_MISSES => DeltaStep::Sample { samples: samples(&span, MIN_SAMPLES), span },
            _ => DeltaStep::Sample { samples: samples(&span, 1), span },
        }
    }

    /// Records whether any block of a step matched.
    pub fn compared(&mut self, has_match: bool) {
        self.misses = if has_match { 0 } else { self.misses.saturating_add(1) };
    }

    /// Records whether a read of the copy succeeded.
    pub fn read(&mut self, is_ok: bool) {
        self.failures = if is_ok { 0 } else { self.failures.saturating_add(1) };
    }
}

/// As much of a span as is compared at once.
pub fn first_segment(span: Range<u64>) -> Range<u64> {
    span.start..span.end.min(span.start + SEGMENT)
}

/// One block of each equal share of the span. Their positions vary, so that periodic changes do not hit them all.
fn samples(span: &Range<u64>, at_least: u64) -> Vec<u64> {
    let len = span.end - span.start;
    let count = len.div_ceil(SEGMENT).max(at_least).min(len);
    let sample = |index: u64| {
        let [start, end] = [index, index + 1].map(|index| span.start + len * index / count);
        start + ((start + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % (end - start)
    };
    (0..count).map(sample).collect()
}

/// The ranges to fetch for a segment that starts at block `first`. If they are too many, the closest ones are merged.
pub fn requests(first: u64, matches: impl IntoIterator<Item = bool>) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    for (block, _) in (first..).zip(matches).filter(|(_, is_match)| !is_match) {
        match ranges.last_mut() {
            Some(last) if last.end == block => last.end += 1,
            _ => ranges.push(block..block + 1),
        }
    }
    while ranges.len() > MAX_REQUESTS {
        let pairs = ranges.iter().zip(ranges.iter().skip(1)).enumerate();
        let Some((index, (left, right))) = pairs.min_by_key(|(_, (left, right))| right.start - left.end) else { break };
        let merged = left.start..right.end;
        ranges.splice(index..index + 2, [merged]);
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 64 << 10;

    /// Blocks read and fetched, and range requests.
    #[derive(Debug, Default)]
    struct Cost {
        read: u64,
        fetched: u64,
        requests: u64,
    }

    /// Runs a transfer in parts, and checks that every block comes once, in order, and from the copy only if it is equal.
    fn transfer(old_size: u64, new_size: u64, part: u64, is_equal: impl Fn(u64) -> bool) -> Cost {
        let mut planner = DeltaPlanner::new(old_size, new_size, BLOCK).unwrap();
        let mut cost = Cost::default();
        let (count, mut at) = (new_size.div_ceil(BLOCK), 0);
        while at < count {
            let end = (at + 1).next_multiple_of(part).min(count);
            let mut read = |block: u64| {
                assert!(planner.window(at).contains(&block) && ((block + 1) * BLOCK).min(new_size) <= old_size);
                cost.read += 1;
                is_equal(block)
            };
            let (blocks, is_compared) = match planner.step(at..end) {
                DeltaStep::Fetch(blocks) => (blocks, false),
                DeltaStep::Compare(blocks) => (blocks, true),
                DeltaStep::Sample { span, samples } => match samples.into_iter().filter(|block| read(*block)).count() {
                    0 => (span, false),
                    _ => (first_segment(span), true),
                },
            };
            assert!(blocks.start == at && at < blocks.end && blocks.end <= end);
            let matches: Vec<bool> = blocks.clone().map(|block| is_compared && read(block)).collect();
            assert!(!is_compared || matches.len() as u64 <= SEGMENT);
            planner.compared(matches.contains(&true));
            let ranges = requests(at, matches.iter().copied());
            assert!(ranges.len() <= MAX_REQUESTS && ranges.windows(2).all(|pair| pair[0].end < pair[1].start));
            assert!(ranges.iter().all(|range| at <= range.start && range.start < range.end && range.end <= blocks.end));
            for (block, is_match) in blocks.clone().zip(matches) {
                assert!(is_match || ranges.iter().any(|range| range.contains(&block)));
            }
            cost.fetched += ranges.iter().map(|range| range.end - range.start).sum::<u64>();
            cost.requests += ranges.len() as u64;
            at = blocks.end;
        }
        cost
    }

    /// Sizes and part lengths: multipart uploads and single PUTs.
    fn cases() -> impl Iterator<Item = (fastrand::Rng, u64, u64)> {
        (0..300).map(|seed| {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (size, part) = (rng.u64(MIN_OVERLAP..600 << 20), [80, 128, 256, 1 << 20][rng.usize(..4)]);
            (rng, size, part)
        })
    }

    #[test]
    fn every_differing_block_is_fetched_whatever_the_sizes_and_changes() {
        for (mut rng, size, part) in cases() {
            let (old_size, percent) = (rng.u64(MIN_OVERLAP..600 << 20), rng.u8(..=100));
            let equal: Vec<bool> = (0..size.div_ceil(BLOCK)).map(|_| rng.u8(..100) < percent).collect();
            let cost = transfer(old_size, size, part, |block| equal[block as usize]);
            assert!(cost.read <= equal.len() as u64 * 11 / 10, "{cost:?}");
        }
    }

    #[test]
    fn small_changes_appends_and_truncation_fetch_only_what_differs() {
        for (mut rng, size, part) in cases() {
            let changed = [rng.u64(..size / BLOCK), rng.u64(..size / BLOCK)];
            assert!(transfer(size, size, part, |block| !changed.contains(&block)).fetched <= 2);
            let longer = size + rng.u64(1..20 << 20);
            assert_eq!(transfer(size, longer, part, |_| true).fetched, longer.div_ceil(BLOCK) - size / BLOCK);
            assert_eq!(transfer(longer, size, part, |_| true).fetched, 0);
        }
    }

    #[test]
    fn an_unrelated_copy_is_only_sampled() {
        for (_, size, part) in cases() {
            let (count, cost) = (size.div_ceil(BLOCK), transfer(size, size, part, |_| false));
            assert!(cost.read <= 12 + count / 64, "{cost:?} for {count}");
            assert!(cost.requests <= count / part.min(MAX_SPAN) + count / WINDOW + 1, "{cost:?} for {count}");
        }
    }

    #[test]
    fn equal_content_behind_a_changed_head_is_found() {
        for (mut rng, size, part) in cases() {
            let head = rng.u64(..size / BLOCK);
            assert!(transfer(size, size, part, |block| block >= head).fetched <= head + 2 * SEGMENT);
            assert_eq!(transfer(size, size, part, |block| block > 0).fetched, 1);
        }
    }

    #[test]
    fn small_or_unreadable_copies_are_not_used() {
        assert!(DeltaPlanner::new(MIN_OVERLAP - 1, 1 << 30, BLOCK).is_none());
        assert!(DeltaPlanner::new(1 << 30, MIN_OVERLAP - 1, BLOCK).is_none());
        let mut planner = DeltaPlanner::new(1 << 30, 1 << 30, BLOCK).unwrap();
        (0..MAX_FAILURES).for_each(|_| planner.read(false));
        assert_eq!(planner.step(0..9000), DeltaStep::Fetch(0..9000));
    }
}
