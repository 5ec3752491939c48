//! The binary form of derived state: a version byte, then postcard.

use std::ops::{Deref, DerefMut, RangeInclusive};

use rhio_core::ranges::Ranges;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use crate::error::DecodeError;

pub(crate) fn encode(version: u8, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    bytes.push(version);
    // Only a sequence of unknown length fails, and no stored type has one.
    postcard::to_extend(value, &mut bytes).map_or_default(|()| bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let (&found, body) = bytes.split_first().ok_or_else(|| DecodeError::malformed("no bytes"))?;
    if found != version {
        return Err(DecodeError::Version(found.into()));
    }
    match postcard::take_from_bytes(body).map_err(DecodeError::malformed)? {
        (value, []) => Ok(value),
        _ => Err(DecodeError::malformed("trailing bytes")),
    }
}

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
