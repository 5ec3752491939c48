//! The sparse part of a set: one tree entry for each range.

use std::collections::BTreeMap;

/// Ascending ranges that neither overlap nor touch. All bounds are inclusive, and no range may be empty.
#[derive(Clone, Default)]
pub struct Runs(BTreeMap<u64, u64>);

impl Runs {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (u64, u64)> + DoubleEndedIterator {
        self.0.iter().map(|(&first, &last)| (first, last))
    }

    pub fn insert(&mut self, first: u64, mut last: u64) {
        // Absorbs the touching ranges, highest first, until one can be extended in place.
        while let Some((&run_first, run_last)) = self.0.range_mut(..=last.saturating_add(1)).next_back()
            && run_last.saturating_add(1) >= first
        {
            last = last.max(*run_last);
            if run_first <= first {
                *run_last = last;
                return;
            }
            self.0.remove(&run_first);
        }
        self.0.insert(first, last);
    }

    /// Returns whether any of the numbers was present.
    pub fn remove(&mut self, first: u64, last: u64) -> bool {
        let mut was_present = false;
        while let Some((&run_first, run_last)) = self.0.range_mut(..=last).next_back()
            && *run_last >= first
        {
            was_present = true;
            let rest = *run_last;
            if run_first < first {
                *run_last = first - 1;
            } else {
                self.0.remove(&run_first);
            }
            if last < rest {
                self.0.insert(last + 1, rest);
            }
            if run_first <= first {
                break;
            }
        }
        was_present
    }

    pub fn pop_first(&mut self) {
        self.0.pop_first();
    }

    pub fn pop_last(&mut self) {
        self.0.pop_last();
    }

    /// The highest range, after cutting off the numbers above `max`.
    pub fn last_up_to(&self, max: u64) -> Option<(u64, u64)> {
        self.0.range(..=max).next_back().map(|(&first, &last)| (first, last.min(max)))
    }

    /// The ranges, cut to `min..=max`.
    pub fn clipped(&self, min: u64, max: u64) -> impl Iterator<Item = (u64, u64)> {
        let from = self.last_up_to(min).filter(|(_, last)| *last == min).map_or(min, |(first, _)| first);
        self.0.range(from..=max).map(move |(&first, &last)| (first.max(min), last.min(max)))
    }
}

/// The ranges must neither overlap nor touch.
impl FromIterator<(u64, u64)> for Runs {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(runs: I) -> Self {
        Self(runs.into_iter().collect())
    }
}
