//! A set of integers as ranges.

use serde::{Deserialize, Serialize};

/// Inclusive ranges in ascending order that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<(u64, u64)>")]
pub(crate) struct Ranges(Vec<(u64, u64)>);

impl TryFrom<Vec<(u64, u64)>> for Ranges {
    type Error = &'static str;

    fn try_from(ranges: Vec<(u64, u64)>) -> Result<Self, Self::Error> {
        let apart = ranges.is_sorted_by(|a, b| a.1.saturating_add(1) < b.0);
        if apart && ranges.iter().all(|(first, last)| first <= last) {
            Ok(Self(ranges))
        } else {
            Err("unordered ranges")
        }
    }
}

impl Ranges {
    pub(crate) fn as_slice(&self) -> &[(u64, u64)] {
        &self.0
    }

    pub(crate) fn contains(&self, n: u64) -> bool {
        self.0.get(self.0.partition_point(|range| range.1 < n)).is_some_and(|range| range.0 <= n)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.iter().fold(0, |sum: u64, (first, last)| sum.saturating_add(last - first).saturating_add(1))
    }

    /// Adds `first..=last`.
    pub(crate) fn insert(&mut self, first: u64, last: u64) {
        if first > last {
            return;
        }
        let start = self.0.partition_point(|range| range.1.saturating_add(1) < first);
        let end = self.0.partition_point(|range| range.0 <= last.saturating_add(1));
        let touched = self.0.get(start..end).unwrap_or_default();
        let merged = touched.iter().fold((first, last), |a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.0.splice(start..end, [merged]);
    }

    /// Keeps the lowest `count` ranges.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.0.truncate(count);
    }

    pub(crate) fn difference(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for &(first, last) in &self.0 {
            let mut next = Some(first);
            let holes = other.0.get(other.0.partition_point(|hole| hole.1 < first)..).unwrap_or_default();
            for hole in holes.iter().take_while(|hole| hole.0 <= last) {
                rest.extend(next.filter(|next| *next < hole.0).map(|next| (next, hole.0 - 1)));
                next = hole.1.checked_add(1);
            }
            rest.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
        }
        Self(rest)
    }
}
