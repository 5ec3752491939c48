//! Holds an object's content in memory after it was hashed, so that it can be served to peers without reading the
//! bucket again.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

/// The chunk size, in bytes. The allocator reuses blocks of equal size: with one allocation for each 20 MiB object, it
/// retained three times the live data.
const CHUNK_LEN: usize = 64 * 1024;

/// Content of a known length, stored in fixed-size chunks.
#[derive(Debug, Default)]
pub struct InMemory {
    /// All but the last have [`CHUNK_LEN`] bytes.
    chunks: Vec<Bytes>,
    partial: BytesMut,
    len: u64,
    missing: u64,
}

impl InMemory {
    /// Creates an empty buffer for `len` bytes. Memory is allocated as they are added.
    pub fn new(len: u64) -> Self {
        Self { len, missing: len, ..Self::default() }
    }

    /// Appends bytes. Returns `false`, and appends nothing, if they would exceed the declared length.
    #[must_use]
    pub fn add(&mut self, mut bytes: &[u8]) -> bool {
        if bytes.len() as u64 > self.missing {
            return false;
        }
        while !bytes.is_empty() {
            let capacity = self.missing.min((CHUNK_LEN - self.partial.len()) as u64) as usize;
            let (now, later) = bytes.split_at(capacity.min(bytes.len()));
            self.partial.reserve(capacity);
            self.partial.extend_from_slice(now);
            if now.len() == capacity {
                self.chunks.push(std::mem::take(&mut self.partial).freeze());
            }
            (bytes, self.missing) = (later, self.missing - now.len() as u64);
        }
        true
    }

    /// The declared length, in bytes.
    pub fn size(&self) -> u64 {
        self.len
    }

    /// The bytes of a range, as far as it lies in completed chunks.
    pub fn range(&self, range: Range<u64>) -> impl Iterator<Item = Bytes> {
        self.chunks.iter().zip((0..).step_by(CHUNK_LEN)).filter_map(move |(chunk, start)| {
            let within = |offset: u64| offset.saturating_sub(start).min(chunk.len() as u64) as usize;
            let part = within(range.start)..within(range.end);
            (!part.is_empty()).then(|| chunk.slice(part))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_range_matches_the_input_for_any_chunking(
            len in 0..3 * CHUNK_LEN, step in 1..2 * CHUNK_LEN, start in 0..3 * CHUNK_LEN, count in 0..3 * CHUNK_LEN,
        ) {
            let content: Vec<u8> = (0..len).map(|offset| (offset % 251) as u8).collect();
            let mut buffer = InMemory::new(len as u64);
            assert!(content.chunks(step).all(|bytes| buffer.add(bytes)) && !buffer.add(b"x"));
            let got: Vec<_> = buffer.range(start as u64..(start + count) as u64).collect();
            assert!(got.concat() == content[start.min(len)..(start + count).min(len)]);
        }
    }
}
