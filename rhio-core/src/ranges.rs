//! A set of sequence numbers.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bitmap::{Bitmap, LAST, base_of};
use runs::Runs;
use serde::{Deserialize, Serialize};

mod bitmap;
pub mod compact;
mod runs;

/// A set gets its first bitmap above this many ranges. A stream's sets are limited to fewer.
const MAX_SPARSE_RUNS: usize = 40_000;
/// A set that has bitmaps is packed again above this many other ranges.
const MAX_UNPACKED_RUNS: usize = 1024;
/// A bitmap is smaller than this many ranges.
const MIN_BITMAP_RUNS: usize = 24;

/// Ascending ranges that neither overlap nor touch. Updates take logarithmic time, amortized.
///
/// A range takes about 30 bytes. A large set keeps its scattered parts as bitmaps, at one bit for each number, and shares
/// them with its clones.
///
/// It serializes as the differences between the half-open bounds. That form and [`iter`](Self::iter) cannot express
/// `u64::MAX`, which only [`insert_inclusive`](Self::insert_inclusive) can add.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Ranges {
    /// The numbers outside the bitmaps' chunks.
    runs: Runs,
    /// `None` until the set is first packed.
    dense: Option<Box<Dense>>,
}

#[derive(Clone, Default)]
struct Dense {
    /// By their chunk's first number. One that becomes full or empty is removed.
    bitmaps: BTreeMap<u64, Arc<Bitmap>>,
    /// The number of ranges in the whole set. Valid only while there are bitmaps.
    len: usize,
    /// The set is packed again above this many runs.
    max_runs: usize,
}

impl Ranges {
    pub fn insert(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.insert_inclusive(range.start..=range.end - 1);
        }
    }

    /// Adds one number below `u64::MAX`.
    pub fn insert_one(&mut self, number: u64) {
        self.insert(number..number.saturating_add(1));
    }

    /// Adds numbers, which may include `u64::MAX`.
    pub fn insert_inclusive(&mut self, range: RangeInclusive<u64>) {
        if range.is_empty() {
            return;
        }
        let (first, last) = range.into_inner();
        if self.is_packed() {
            let absorbed = self.clipped(first.saturating_sub(1), last.saturating_add(1)).count();
            self.write_packed(first, last, true, self.len() + 1 - absorbed);
        } else {
            self.runs.insert(first, last);
        }
        self.pack_if_due();
    }

    /// Removes one number, and returns whether it was present.
    pub fn remove_one(&mut self, number: u64) -> bool {
        self.remove(number, number)
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Range<u64>> + DoubleEndedIterator {
        self.pairs().map(|(first, last)| first..last.saturating_add(1))
    }

    pub fn iter_inclusive(&self) -> impl ExactSizeIterator<Item = RangeInclusive<u64>> {
        self.pairs().map(|(first, last)| first..=last)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many numbers it has, saturating.
    pub fn count(&self) -> u64 {
        let runs = self.runs.iter().map(|(first, last)| (last - first).saturating_add(1));
        runs.chain(self.bitmaps(0, u64::MAX).map(|(_, bitmap)| bitmap.count())).fold(0, u64::saturating_add)
    }

    /// Its lowest and highest number.
    pub fn bounds(&self) -> Option<(u64, u64)> {
        Some((self.pairs().next()?.0, self.pairs().next_back()?.1))
    }

    /// Its lowest and highest number in `range`.
    pub fn bounds_within(&self, range: Range<u64>) -> Option<(u64, u64)> {
        let max = range.clone().next_back()?;
        Some((self.clipped(range.start, max).next()?.0, self.last_part(max)?.1))
    }

    pub fn contains(&self, number: u64) -> bool {
        match self.dense.as_ref().and_then(|dense| dense.bitmaps.get(&base_of(number))) {
            Some(bitmap) => bitmap.contains(number & LAST),
            None => self.runs.last_up_to(number).is_some_and(|(_, last)| last == number),
        }
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        other.iter_inclusive().for_each(|range| union.insert_inclusive(range));
        union
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self::from_ascending(other.pairs().flat_map(|(first, last)| self.clipped(first, last)))
    }

    /// The numbers that `other` lacks.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        if self.is_packed() {
            let mut rest = self.clone();
            other.pairs().for_each(|(first, last)| _ = rest.remove(first, last));
            return rest;
        }
        Self::from_ascending(self.runs.iter().flat_map(|(first, last)| other.gaps(first, last)))
    }

    #[must_use]
    pub fn within(&self, range: Range<u64>) -> Self {
        self.intersection(&range.into())
    }

    /// Drops the lowest ranges until at most `max` are left.
    pub fn keep_highest(&mut self, max: usize) {
        while self.len() > max {
            let lowest = self.is_packed().then(|| self.pairs().next()).flatten();
            match lowest {
                Some((first, last)) => _ = self.remove(first, last),
                None => self.runs.pop_first(),
            }
        }
    }

    /// Drops the highest ranges until at most `max` are left.
    pub fn keep_lowest(&mut self, max: usize) {
        while self.len() > max {
            let highest = self.is_packed().then(|| self.last_up_to(u64::MAX)).flatten();
            match highest {
                Some((first, last)) => _ = self.remove(first, last),
                None => self.runs.pop_last(),
            }
        }
    }
}

/// Bounds are inclusive here, and no range may be empty.
impl Ranges {
    /// The ranges must not touch.
    fn from_ascending(mut ranges: impl Iterator<Item = (u64, u64)>) -> Self {
        let mut set = Self { runs: ranges.by_ref().take(MAX_SPARSE_RUNS).collect(), dense: None };
        if set.runs.len() == MAX_SPARSE_RUNS {
            ranges.for_each(|(first, last)| set.insert_inclusive(first..=last));
        }
        set
    }

    fn is_packed(&self) -> bool {
        self.dense.as_ref().is_some_and(|dense| !dense.bitmaps.is_empty())
    }

    /// The number of ranges.
    fn len(&self) -> usize {
        self.dense.as_ref().filter(|_| self.is_packed()).map_or(self.runs.len(), |dense| dense.len)
    }

    fn pairs(&self) -> impl ExactSizeIterator<Item = (u64, u64)> + DoubleEndedIterator {
        match self.is_packed() {
            true => Pairs::Packed { set: self, front: self.joined(0, u64::MAX), back: u64::MAX, len: self.len() },
            false => Pairs::Sparse(self.runs.iter()),
        }
    }

    /// The bitmaps whose chunks overlap `min..=max`, each with its first number.
    fn bitmaps(&self, min: u64, max: u64) -> impl DoubleEndedIterator<Item = (u64, &Bitmap)> {
        let bitmaps = self.dense.as_ref().map(|dense| dense.bitmaps.range(base_of(min)..=max));
        bitmaps.unwrap_or_default().map(|(&base, bitmap)| (base, &**bitmap))
    }

    /// The ranges, cut to `min..=max`.
    fn clipped(&self, min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let mut packed = self.is_packed().then(|| self.joined(min, max));
        let mut sparse = packed.is_none().then(|| self.runs.clipped(min, max));
        std::iter::from_fn(move || match &mut sparse {
            Some(sparse) => sparse.next(),
            None => packed.as_mut()?.next(),
        })
    }

    /// Like [`clipped`](Self::clipped). It merges the runs with the bitmaps, and joins the parts that touch.
    fn joined(&self, min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let bits = self.bitmaps(min, max).flat_map(move |(base, bitmap)| {
            let offsets = bitmap.clipped(min.saturating_sub(base), (max - base).min(LAST));
            offsets.map(move |(first, last)| (base + first, base + last))
        });
        let mut bits = bits.peekable();
        let mut runs = self.runs.clipped(min, max).peekable();
        let parts = std::iter::from_fn(move || {
            let run = runs.peek().copied();
            bits.next_if(|bits| run.is_none_or(|run| *bits < run)).or_else(|| runs.next())
        });
        let mut parts = parts.peekable();
        std::iter::from_fn(move || {
            let (first, mut last) = parts.next()?;
            while let Some(next) = parts.next_if(|next| next.0 - 1 == last) {
                last = next.1;
            }
            Some((first, last))
        })
    }

    /// The ranges of `min..=max` that it lacks.
    fn gaps(&self, min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let mut present = self.clipped(min, max);
        let mut next = Some(min);
        std::iter::from_fn(move || {
            loop {
                let from = next.take()?;
                let Some((first, last)) = present.next() else { return Some((from, max)) };
                next = (last < max).then(|| last + 1);
                if from < first {
                    return Some((from, first - 1));
                }
            }
        })
    }

    /// The highest run or range of a bitmap, after cutting off the numbers above `max`.
    fn last_part(&self, max: u64) -> Option<(u64, u64)> {
        let bits = self.bitmaps(0, max).rev().find_map(|(base, bitmap)| {
            bitmap.last_up_to((max - base).min(LAST)).map(|(first, last)| (base + first, base + last))
        });
        bits.max(self.runs.last_up_to(max))
    }

    /// The highest range, after cutting off the numbers above `max`.
    fn last_up_to(&self, max: u64) -> Option<(u64, u64)> {
        let (mut first, last) = self.last_part(max)?;
        while first > 0 && self.contains(first - 1) {
            first = self.last_part(first - 1)?.0;
        }
        Some((first, last))
    }

    /// Returns whether any of the numbers was present.
    fn remove(&mut self, first: u64, last: u64) -> bool {
        let was_present = match self.is_packed() {
            true => self.remove_packed(first, last),
            false => self.runs.remove(first, last),
        };
        self.pack_if_due();
        was_present
    }

    fn remove_packed(&mut self, first: u64, last: u64) -> bool {
        let cut = self.clipped(first, last).count();
        if cut > 0 {
            // A range that crosses a bound leaves a part there.
            let below = first > 0 && self.contains(first) && self.contains(first - 1);
            let above = last < u64::MAX && self.contains(last) && self.contains(last + 1);
            self.write_packed(first, last, false, self.len() - cut + usize::from(below) + usize::from(above));
        }
        cut > 0
    }

    /// Adds or removes numbers, after which the set has `len` ranges.
    fn write_packed(&mut self, first: u64, last: u64, is_present: bool, len: usize) {
        let Self { runs, dense: Some(dense) } = self else { return };
        dense.len = len;
        let mut write_runs =
            |first, last| if is_present { runs.insert(first, last) } else { _ = runs.remove(first, last) };
        let mut next = Some(first);
        let mut uniform = Vec::new();
        for (&base, bitmap) in dense.bitmaps.range_mut(base_of(first)..=last) {
            if let Some(from) = next.filter(|from| *from < base) {
                write_runs(from, base - 1);
            }
            let bitmap = Arc::make_mut(bitmap);
            bitmap.set(first.saturating_sub(base), (last - base).min(LAST), is_present);
            uniform.extend(bitmap.is_all(is_present).then_some(base));
            next = (base + LAST).checked_add(1);
        }
        if let Some(from) = next.filter(|from| *from <= last) {
            write_runs(from, last);
        }
        for base in uniform {
            dense.bitmaps.remove(&base);
            write_runs(base, base + LAST);
        }
    }

    fn pack_if_due(&mut self) {
        if self.runs.len() > self.dense.as_ref().map_or(MAX_SPARSE_RUNS, |dense| dense.max_runs) {
            self.pack();
        }
    }

    /// Turns the chunks in which many runs start into bitmaps.
    fn pack(&mut self) {
        let len = self.len();
        let bases: Vec<_> = self.runs.iter().map(|(first, _)| base_of(first)).collect();
        let crowded = bases.chunk_by(|one, next| one == next).filter(|runs| runs.len() >= MIN_BITMAP_RUNS);
        let dense = self.dense.get_or_insert_default();
        for &base in crowded.filter_map(|runs| runs.first()) {
            let mut bitmap = Bitmap::empty();
            for (first, last) in self.runs.clipped(base, base + LAST) {
                bitmap.set(first - base, last - base, true);
            }
            self.runs.remove(base, base + LAST);
            dense.bitmaps.insert(base, Arc::new(bitmap));
        }
        self.reset_dense(len);
    }

    /// Records the number of ranges after bitmaps were added, and schedules the next packing.
    fn reset_dense(&mut self, len: usize) {
        let min_runs = if self.is_packed() { MAX_UNPACKED_RUNS } else { MAX_SPARSE_RUNS };
        if let Some(dense) = &mut self.dense {
            dense.len = len;
            dense.max_runs = min_runs.max(2 * self.runs.len());
        }
    }
}

/// The inclusive bounds of a set's ranges.
enum Pairs<'a, S, P> {
    Sparse(S),
    /// `back` is not below any number that is left, and `len` keeps the two ends from crossing.
    Packed {
        set: &'a Ranges,
        front: P,
        back: u64,
        len: usize,
    },
}

impl<S, P> Iterator for Pairs<'_, S, P>
where
    S: Iterator<Item = (u64, u64)>,
    P: Iterator<Item = (u64, u64)>,
{
    type Item = (u64, u64);

    fn next(&mut self) -> Option<(u64, u64)> {
        match self {
            Self::Sparse(runs) => runs.next(),
            Self::Packed { front, len, .. } => {
                *len = len.checked_sub(1)?;
                front.next()
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Sparse(runs) => runs.size_hint(),
            Self::Packed { len, .. } => (*len, Some(*len)),
        }
    }
}

impl<S, P> ExactSizeIterator for Pairs<'_, S, P>
where
    S: ExactSizeIterator<Item = (u64, u64)>,
    P: Iterator<Item = (u64, u64)>,
{
}

impl<S, P> DoubleEndedIterator for Pairs<'_, S, P>
where
    S: DoubleEndedIterator<Item = (u64, u64)>,
    P: Iterator<Item = (u64, u64)>,
{
    fn next_back(&mut self) -> Option<(u64, u64)> {
        match self {
            Self::Sparse(runs) => runs.next_back(),
            Self::Packed { set, back, len, .. } => {
                *len = len.checked_sub(1)?;
                set.last_up_to(*back).inspect(|(first, _)| *back = first.saturating_sub(1))
            }
        }
    }
}

/// Sets with the same numbers are equal, whichever parts are bitmaps.
impl PartialEq for Ranges {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.pairs().eq(other.pairs())
    }
}

impl Eq for Ranges {}

impl fmt::Debug for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter_inclusive()).finish()
    }
}

/// Joins consecutive ranges where the second starts within the first or at its end.
pub(crate) fn coalesce(ranges: impl Iterator<Item = Range<u64>>) -> impl Iterator<Item = Range<u64>> {
    let mut ranges = ranges.filter(|range| !range.is_empty()).peekable();
    std::iter::from_fn(move || {
        let mut joined = ranges.next()?;
        while let Some(next) = ranges.next_if(|next| (joined.start..=joined.end).contains(&next.start)) {
            joined.end = joined.end.max(next.end);
        }
        Some(joined)
    })
}

impl From<Range<u64>> for Ranges {
    fn from(range: Range<u64>) -> Self {
        std::iter::once(range).collect()
    }
}

impl FromIterator<Range<u64>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut ranges = coalesce(ranges.into_iter().fuse());
        // A tree is built fastest from a sorted list, but only so many ranges are held in one.
        let mut sorted: Vec<_> = ranges.by_ref().take(MAX_SPARSE_RUNS).collect();
        sorted.sort_unstable_by_key(|range| range.start);
        let mut set = Self::from_ascending(coalesce(sorted.into_iter()).map(|range| (range.start, range.end - 1)));
        ranges.for_each(|range| set.insert(range));
        set
    }
}

impl From<Vec<(u64, u64)>> for Ranges {
    fn from(steps: Vec<(u64, u64)>) -> Self {
        let range = |end: &mut u64, (gap, len)| {
            let start = end.checked_add(gap)?;
            *end = start.checked_add(len)?;
            Some(start..*end)
        };
        steps.into_iter().scan(0, range).collect()
    }
}

impl From<Ranges> for Vec<(u64, u64)> {
    fn from(ranges: Ranges) -> Self {
        let mut previous = 0;
        ranges.iter().map(|Range { start, end }| (start - std::mem::replace(&mut previous, end), end - start)).collect()
    }
}

#[cfg(test)]
mod tests;
