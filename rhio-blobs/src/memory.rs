//! Content that is kept in memory.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

/// Bytes of a piece. The allocator uses pieces of one size again. With one block for each object of 20 MiB it held on to three
/// times what was kept.
const PIECE: usize = 64 * 1024;

/// Content in pieces.
#[derive(Debug, Default)]
pub struct InMemory {
    /// All but the last have [`PIECE`] bytes.
    pieces: Vec<Bytes>,
    open: BytesMut,
    len: u64,
    missing: u64,
}

impl InMemory {
    /// Begins content of this length. Memory is taken as it comes.
    pub fn new(len: u64) -> Self {
        Self { len, missing: len, ..Self::default() }
    }

    /// Takes the next bytes; `false`, and nothing of them, when they are more than is missing.
    #[must_use]
    pub fn add(&mut self, mut bytes: &[u8]) -> bool {
        if bytes.len() as u64 > self.missing {
            return false;
        }
        while !bytes.is_empty() {
            let room = self.missing.min((PIECE - self.open.len()) as u64) as usize;
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.open.reserve(room);
            self.open.extend_from_slice(now);
            if now.len() == room {
                self.pieces.push(std::mem::take(&mut self.open).freeze());
            }
            (bytes, self.missing) = (later, self.missing - now.len() as u64);
        }
        true
    }

    /// Bytes that it has when all have come.
    pub fn size(&self) -> u64 {
        self.len
    }

    /// A range of it, as far as whole pieces have come.
    pub fn range(&self, range: Range<u64>) -> impl Iterator<Item = Bytes> {
        self.pieces.iter().zip((0..).step_by(PIECE)).filter_map(move |(piece, start)| {
            let within = |place: u64| place.saturating_sub(start).min(piece.len() as u64) as usize;
            let part = within(range.start)..within(range.end);
            (!part.is_empty()).then(|| piece.slice(part))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_range_is_what_came_however_it_came(
            len in 0..3 * PIECE, step in 1..2 * PIECE, start in 0..3 * PIECE, count in 0..3 * PIECE,
        ) {
            let content: Vec<u8> = (0..len).map(|place| (place % 251) as u8).collect();
            let mut kept = InMemory::new(len as u64);
            assert!(content.chunks(step).all(|bytes| kept.add(bytes)) && !kept.add(b"x"));
            let got: Vec<_> = kept.range(start as u64..(start + count) as u64).collect();
            assert!(got.concat() == content[start.min(len)..(start + count).min(len)]);
        }
    }
}
