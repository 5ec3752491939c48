//! MD5, for ETags and `Content-MD5`. It costs several times as much as BLAKE3, so it uses an assembly block function.
//!
//! The library's own hasher cannot be cloned, which is needed to read the digest of an unfinished stream.

#![expect(clippy::indexing_slicing, reason = "offsets are less than a block")]

use fast_md5::{BLOCK_SIZE, transform};

/// The initial state, from RFC 1321.
const INITIAL: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

#[derive(Clone, Debug)]
pub(crate) struct Md5 {
    state: [u32; 4],
    len: u64,
    /// Starts with the bytes that do not fill a block yet.
    block: [u8; BLOCK_SIZE],
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: INITIAL, len: 0, block: [0; BLOCK_SIZE] }
    }
}

impl Md5 {
    fn buffered(&self) -> usize {
        (self.len % BLOCK_SIZE as u64) as usize
    }

    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        let start = self.buffered();
        self.len += bytes.len() as u64;
        if start > 0 {
            let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_SIZE - start));
            self.block[start..start + head.len()].copy_from_slice(head);
            if start + head.len() < BLOCK_SIZE {
                return;
            }
            transform(&mut self.state, &self.block);
            bytes = rest;
        }
        while let Some((block, rest)) = bytes.split_first_chunk() {
            transform(&mut self.state, block);
            bytes = rest;
        }
        self.block[..bytes.len()].copy_from_slice(bytes);
    }

    pub(crate) fn finalize(mut self) -> [u8; 16] {
        let bits = self.len.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        let zeros = (2 * BLOCK_SIZE - bits.len() - self.buffered()) % BLOCK_SIZE;
        self.update(&[0; BLOCK_SIZE][..zeros]);
        self.update(&bits);
        let mut sum = [0; 16];
        sum.copy_from_slice(self.state.map(u32::to_le_bytes).as_flattened());
        sum
    }
}

#[cfg(test)]
mod tests {
    use ::md5::Digest as _;

    use super::*;

    #[test]
    fn every_length_in_any_pieces_matches_another_implementation() {
        let mut content = [0; 5 * BLOCK_SIZE];
        fastrand::Rng::with_seed(1).fill(&mut content);
        for len in 0..=content.len() {
            let expected: [u8; 16] = ::md5::Md5::digest(&content[..len]).into();
            for step in [1, 7, 63, 64, 65, 130, content.len()] {
                let mut sum = Md5::default();
                content[..len].chunks(step).for_each(|piece| sum.update(piece));
                assert_eq!(sum.finalize(), expected, "{len} bytes in pieces of {step}");
            }
        }
    }
}
