//! The stored form of a range set.

use std::ops::{Deref, DerefMut, RangeInclusive};

use rhio_core::ranges::Ranges;
use serde::{Deserialize, Serialize, Serializer};

/// [`Ranges`] that serialize as ascending pairs of inclusive bounds, which neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<(u64, u64)>")]
pub(crate) struct StoredRanges(pub(crate) Ranges);

impl Serialize for StoredRanges {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter_inclusive().map(RangeInclusive::into_inner))
    }
}

impl TryFrom<Vec<(u64, u64)>> for StoredRanges {
    type Error = &'static str;

    fn try_from(pairs: Vec<(u64, u64)>) -> Result<Self, Self::Error> {
        let apart = pairs.is_sorted_by(|a, b| a.1.saturating_add(1) < b.0);
        if !apart || pairs.iter().any(|(first, last)| first > last) {
            return Err("unordered ranges");
        }
        let mut ranges = Self::default();
        pairs.into_iter().for_each(|(first, last)| ranges.insert_inclusive(first..=last));
        Ok(ranges)
    }
}

impl Deref for StoredRanges {
    type Target = Ranges;

    fn deref(&self) -> &Ranges {
        &self.0
    }
}

impl DerefMut for StoredRanges {
    fn deref_mut(&mut self) -> &mut Ranges {
        &mut self.0
    }
}
