//! A set of sequence numbers.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

/// Ascending ranges that neither overlap nor touch. Updates take logarithmic time, since a catalog's progress can have a
/// gap for every other object.
///
/// It serializes as the differences between the half-open bounds. That form and [`iter`](Self::iter) cannot express
/// `u64::MAX`, which only [`insert_inclusive`](Self::insert_inclusive) can add.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Ranges {
    /// The last number of each range, by its first.
    runs: BTreeMap<u64, u64>,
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
        let (first, mut last) = range.into_inner();
        // Absorbs the touching ranges, highest first, until one can be extended in place.
        while let Some((&held_first, held_last)) = self.runs.range_mut(..=last.saturating_add(1)).next_back()
            && held_last.saturating_add(1) >= first
        {
            last = last.max(*held_last);
            if held_first <= first {
                *held_last = last;
                return;
            }
            self.runs.remove(&held_first);
        }
        self.runs.insert(first, last);
    }

    /// Removes one number, and returns whether it was present.
    pub fn remove_one(&mut self, number: u64) -> bool {
        let Some((first, last)) = self.run_with(number) else { return false };
        if first < number {
            self.runs.insert(first, number - 1);
        } else {
            self.runs.remove(&first);
        }
        if number < last {
            self.runs.insert(number + 1, last);
        }
        true
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Range<u64>> + DoubleEndedIterator {
        self.runs.iter().map(|(&first, &last)| first..last.saturating_add(1))
    }

    pub fn iter_inclusive(&self) -> impl ExactSizeIterator<Item = RangeInclusive<u64>> {
        self.runs.iter().map(|(&first, &last)| first..=last)
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// How many numbers it has, saturating.
    pub fn count(&self) -> u64 {
        self.runs.iter().map(|(first, last)| (last - first).saturating_add(1)).sum()
    }

    /// Its lowest and highest number.
    pub fn bounds(&self) -> Option<(u64, u64)> {
        Some((*self.runs.first_key_value()?.0, *self.runs.last_key_value()?.1))
    }

    pub fn contains(&self, number: u64) -> bool {
        self.run_with(number).is_some()
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        other.iter_inclusive().for_each(|range| union.insert_inclusive(range));
        union
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self { runs: other.runs.iter().flat_map(|(&first, &last)| self.clipped(first, last)).collect() }
    }

    /// The numbers that `other` lacks.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for (&first, &last) in &self.runs {
            let mut next = Some(first);
            for (cut_first, cut_last) in other.clipped(first, last) {
                rest.extend(next.filter(|next| *next < cut_first).map(|next| (next, cut_first - 1)));
                next = (cut_last < last).then(|| cut_last + 1);
            }
            rest.extend(next.map(|next| (next, last)));
        }
        Self { runs: rest.into_iter().collect() }
    }

    #[must_use]
    pub fn within(&self, range: Range<u64>) -> Self {
        self.intersection(&range.into())
    }

    /// Drops the lowest ranges until at most `max` are left.
    pub fn keep_highest(&mut self, max: usize) {
        while self.runs.len() > max {
            self.runs.pop_first();
        }
    }

    /// Drops the highest ranges until at most `max` are left.
    pub fn keep_lowest(&mut self, max: usize) {
        while self.runs.len() > max {
            self.runs.pop_last();
        }
    }

    /// The inclusive bounds of the range that contains `number`.
    fn run_with(&self, number: u64) -> Option<(u64, u64)> {
        let (&first, &last) = self.runs.range(..=number).next_back()?;
        (number <= last).then_some((first, last))
    }

    /// The inclusive bounds of the ranges, cut to `min..=max`, which must not be empty.
    fn clipped(&self, min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let from = self.run_with(min).map_or(min, |(first, _)| first);
        self.runs.range(from..=max).map(move |(&first, &last)| (first.max(min), last.min(max)))
    }
}

/// Sorts and joins ranges, so that none is empty and no two touch.
pub(crate) fn normalize(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    // Joining before the sort keeps ascending input small in memory.
    let mut runs: Vec<_> = coalesce(ranges.into_iter()).collect();
    if !runs.is_sorted_by(|one, next| one.end < next.start) {
        runs.sort_unstable_by_key(|run| run.start);
        runs = coalesce(runs.into_iter()).collect();
    }
    runs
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
        Self { runs: normalize(ranges).into_iter().map(|range| (range.start, range.end - 1)).collect() }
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
mod tests {
    use super::*;

    #[test]
    fn operations_agree_with_a_bit_set() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut random = || {
            let (mut set, mut bits) = (Ranges::default(), 0_u64);
            for _ in 0..rng.usize(..8) {
                let start = rng.u64(..56);
                let range = start..start + rng.u64(..8);
                range.clone().for_each(|number| bits |= 1 << number);
                set.insert(range);
            }
            (set, bits)
        };
        let of = |bits: u64| (0..64).filter(|number| bits >> number & 1 == 1).map(|n| n..n + 1).collect::<Ranges>();
        for _ in 0..2_000 {
            let ((a, a_bits), (b, b_bits)) = (random(), random());
            assert_eq!(a.union(&b), of(a_bits | b_bits));
            assert_eq!(a.intersection(&b), of(a_bits & b_bits));
            assert_eq!(a.minus(&b), of(a_bits & !b_bits));
            assert_eq!(a.count(), u64::from(a_bits.count_ones()));
            assert!((0..64).all(|number| a.contains(number) == (a_bits >> number & 1 == 1)));
            assert_eq!(Ranges::from(Vec::from(a.clone())), a);
            assert_eq!(a.within(8..16), of(a_bits & 0xff00));
            let mut rest = a;
            assert_eq!(rest.remove_one(20), a_bits >> 20 & 1 == 1);
            assert_eq!(rest, of(a_bits & !(1 << 20)));
        }
    }

    #[test]
    fn inclusive_ranges_reach_the_highest_number() {
        let mut all = Ranges::default();
        all.insert_inclusive(u64::MAX..=u64::MAX);
        all.insert(0..u64::MAX);
        assert_eq!(all.count(), u64::MAX);
        assert!(all.minus(&all).is_empty());
        let mut ends = all.minus(&(1..u64::MAX).into());
        assert!(ends.iter_inclusive().eq([0..=0, u64::MAX..=u64::MAX]));
        ends.keep_lowest(1);
        assert_eq!(ends.bounds(), Some((0, 0)));
    }
}
