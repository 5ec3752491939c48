//! A serialized form that keeps the bitmaps, for `#[serde(with)]`. It is as small as the set in memory, and not canonical,
//! so it is only for an index.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Ranges;
use super::bitmap::{Bitmap, LAST, base_of};

#[derive(Serialize, Deserialize)]
struct Stored {
    /// Inclusive bounds.
    runs: Vec<(u64, u64)>,
    /// Each with its first number.
    bitmaps: Vec<(u64, Vec<u8>)>,
}

pub fn serialize<S: Serializer>(set: &Ranges, serializer: S) -> Result<S::Ok, S::Error> {
    let bitmaps = set.bitmaps(0, u64::MAX).map(|(base, bitmap)| (base, bitmap.to_bytes())).collect();
    Stored { runs: set.runs.iter().collect(), bitmaps }.serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ranges, D::Error> {
    let Stored { runs, bitmaps } = Stored::deserialize(deserializer)?;
    let mut set = Ranges::default();
    for (first, last) in runs.into_iter().filter(|(first, last)| first <= last) {
        set.runs.insert(first, last);
    }
    for (base, bytes) in bitmaps {
        let base = base_of(base);
        set.runs.remove(base, base + LAST);
        set.dense.get_or_insert_default().bitmaps.insert(base, Arc::new(Bitmap::from_bytes(&bytes)));
    }
    let len = set.clipped(0, u64::MAX).count();
    set.reset_dense(len);
    Ok(set)
}
