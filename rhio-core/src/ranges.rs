//! A set of sequence numbers.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Ascending half-open ranges that do not touch. It serializes as the differences between their bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u64, u64)>", into = "Vec<(u64, u64)>")]
pub struct Ranges(Vec<Range<u64>>);

impl Ranges {
    /// Adds numbers. That is cheap at the upper end.
    pub fn insert(&mut self, mut range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let from = self.0.partition_point(|held| held.end < range.start);
        let to = self.0.partition_point(|held| held.start <= range.end);
        if let Some(touched) = self.0.get(from..to)
            && let Some((first, last)) = touched.first().zip(touched.last())
        {
            range = first.start.min(range.start)..last.end.max(range.end);
        }
        self.0.splice(from..to, [range]);
    }

    /// Adds one number.
    pub fn insert_one(&mut self, number: u64) {
        self.insert(number..number.saturating_add(1));
    }

    /// The ranges, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Range<u64>> + DoubleEndedIterator {
        self.0.iter().cloned()
    }

    /// Whether it has no number.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many numbers it has.
    pub fn count(&self) -> u64 {
        self.iter().map(|range| range.end - range.start).sum()
    }

    /// Its lowest and highest number.
    pub fn bounds(&self) -> Option<(u64, u64)> {
        Some((self.0.first()?.start, self.0.last()?.end - 1))
    }

    /// Whether it has this number.
    pub fn contains(&self, number: u64) -> bool {
        self.0.get(self.0.partition_point(|held| held.end <= number)).is_some_and(|held| held.contains(&number))
    }

    /// The numbers of either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.iter().chain(other.iter()).collect()
    }

    /// The numbers of both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.minus(&self.minus(other))
    }

    /// The numbers that `other` lacks.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for Range { mut start, end } in self.iter() {
            let from = other.0.partition_point(|cut| cut.end <= start);
            for cut in other.0.iter().skip(from).take_while(|cut| cut.start < end) {
                rest.insert(start..cut.start);
                start = cut.end;
            }
            rest.insert(start..end);
        }
        rest
    }

    /// The numbers within a range.
    #[must_use]
    pub fn within(&self, range: Range<u64>) -> Self {
        self.intersection(&range.into())
    }

    /// Drops the lowest ranges until at most `max` are left.
    pub fn keep_highest(&mut self, max: usize) {
        self.0.drain(..self.0.len().saturating_sub(max));
    }
}

impl From<Range<u64>> for Ranges {
    fn from(range: Range<u64>) -> Self {
        std::iter::once(range).collect()
    }
}

impl FromIterator<Range<u64>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut sorted: Vec<_> = ranges.into_iter().collect();
        sorted.sort_by_key(|range| range.start);
        let mut set = Self::default();
        sorted.into_iter().for_each(|range| set.insert(range));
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
        }
    }
}
