//! Objects that are computed from their number. They have a key, a size, an ETag and a hash, but no content.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};

/// When the source's objects were written, in seconds since the Unix epoch.
pub const MODIFIED: i64 = 1_700_000_000;
const CONTENT_TYPE: &str = "application/vnd.apache.parquet";

/// A key of 40 bytes. Each folder has 1,000 objects.
pub fn key(number: u64) -> String {
    format!("site-{:04}/sensor-{:02}/{number:012}.parquet", number / 100_000, number / 1000 % 100)
}

/// The size, from 1 KiB to 16 MiB on a logarithmic scale, and the ETag.
pub fn version(number: u64) -> (u64, String) {
    let mut random = fastrand::Rng::with_seed(number);
    let magnitude = 1024_u64 << random.u32(0..14);
    (magnitude + random.u64(0..magnitude), format!("{:032x}", random.u128(..)))
}

pub fn metadata() -> Vec<(String, String)> {
    vec![("content-type".to_owned(), CONTENT_TYPE.to_owned())]
}

/// The entry that an author would sign for the object.
pub fn put(number: u64) -> anyhow::Result<Put> {
    let (size, etag) = version(number);
    Ok(Put {
        key: ObjectKey::new(key(number))?,
        hash: BlobHash::from_bytes(blake3::hash(&number.to_le_bytes()).into()),
        size,
        modified: MODIFIED as u64 * 1000,
        etag,
        attributes: Attributes::keep(metadata()),
    })
}

/// The first number below `count` whose key satisfies `is_reached`, which must then hold for all later ones; else `count`.
pub fn first(count: u64, is_reached: impl Fn(&str) -> bool) -> u64 {
    let mut range = 0..count;
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        range = if is_reached(&key(middle)) { range.start..middle } else { middle + 1..range.end };
    }
    range.start
}
