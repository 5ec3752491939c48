//! Block hashes for delta transfers, in which a subscriber compares its older copy of an object with the new content (a
//! blob) and fetches only the 64 KiB blocks that differ. A block's hash is its chaining value, the inner node of
//! BLAKE3's tree. The sender reads these from the outboard, its cached copy of that tree.
//!
//! A proof for a range of blocks is the chaining values of the subtrees that cover the blob, from left to right: the largest
//! ones before the range, each block in it, and the largest ones after it.

use std::ops::Range;

use bao_tree::iter::{BaoChunk, ResponseIter};
use bao_tree::{BaoTree, BlockSize, ChunkNum, ChunkRanges};
use rhio_core::id::BlobHash;

use crate::hashing::MAX_SIZE;
use crate::hashing::tree::{self, CHUNK, ChainingValue};
use crate::outboard::{Outboard, PairCache};
use crate::serve::{RequestError, ServeError};

/// Bytes of a block. The blob's last may be shorter.
pub const BLOCK: u64 = 64 * 1024;
const BLOCK_CHUNKS: u64 = BLOCK / CHUNK as u64;

/// The number of blocks of a blob, if it has more than one and `blocks` is a range of them.
fn count(size: u64, blocks: &Range<u64>) -> Option<u64> {
    let count = size.div_ceil(BLOCK);
    (count > 1 && size <= MAX_SIZE && !blocks.is_empty() && blocks.end <= count).then_some(count)
}

/// Makes the proof for a range of blocks.
///
/// # Errors
/// When the blob has no such blocks or only one, or the outboard is unreadable or corrupt.
pub fn prove(outboard: &Outboard, blocks: Range<u64>) -> Result<Vec<u8>, ServeError> {
    let count = count(outboard.size(), &blocks).ok_or(RequestError::Malformed)?;
    let first = ChunkNum(blocks.start * BLOCK_CHUNKS);
    let chunks = match blocks.end == count {
        true => ChunkRanges::from(first..),
        false => ChunkRanges::from(first..ChunkNum(blocks.end * BLOCK_CHUNKS)),
    };
    let tree = BaoTree::new(outboard.size(), BlockSize::from_chunk_log(BLOCK_CHUNKS.trailing_zeros() as u8));
    let mut proof = Vec::new();
    let mut after = Vec::new();
    let mut stack = vec![*outboard.hash().as_bytes()];
    let mut pair_cache = PairCache::default();
    for item in ResponseIter::new(tree, chunks) {
        // The traversal never pops more than was pushed.
        let expected = stack.pop().unwrap_or_default();
        let BaoChunk::Parent { node, is_root, left, right, .. } = item else {
            proof.push(expected);
            continue;
        };
        let pair = outboard.verified_pair(node, is_root, expected, &mut pair_cache).map_err(ServeError::Outboard)?;
        if right { &mut stack } else { &mut after }.push(pair.1);
        if left { &mut stack } else { &mut proof }.push(pair.0);
    }
    proof.extend(after.into_iter().rev());
    Ok(proof.into_flattened())
}

/// Chaining values of a range of blocks that were verified against a blob's hash.
#[derive(Debug)]
pub struct BlockHashes {
    size: u64,
    blocks: Range<u64>,
    values: Vec<ChainingValue>,
}

impl BlockHashes {
    /// `None` unless this is exactly the proof for these blocks of this blob.
    pub fn verify(hash: BlobHash, size: u64, blocks: Range<u64>, proof: &[u8]) -> Option<Self> {
        let count = count(size, &blocks)?;
        let mut hashes = Self { size, blocks, values: Vec::new() };
        let mut rest = proof;
        let root = hashes.subtree(0..count, true, &mut rest)?;
        (root == *hash.as_bytes() && rest.is_empty()).then_some(hashes)
    }

    /// Computes a subtree's chaining value from the front of `proof`, and keeps those of the wanted blocks.
    fn subtree(&mut self, Range { start, end }: Range<u64>, is_root: bool, proof: &mut &[u8]) -> Option<ChainingValue> {
        let is_wanted = start < self.blocks.end && self.blocks.start < end;
        if is_wanted && end - start > 1 {
            let middle = start + (end - start).next_power_of_two() / 2;
            let left = self.subtree(start..middle, false, proof)?;
            let right = self.subtree(middle..end, false, proof)?;
            return Some(tree::parent(&left, &right, is_root));
        }
        let (value, rest) = proof.split_first_chunk()?;
        *proof = rest;
        self.values.extend(is_wanted.then_some(*value));
        Some(*value)
    }

    /// Whether `content` is this block of the blob. `false` for a block outside the range.
    pub fn matches(&self, block: u64, content: &[u8]) -> bool {
        let value = block.checked_sub(self.blocks.start).and_then(|index| self.values.get(index as usize));
        value.is_some_and(|value| {
            content.len() as u64 == (self.size - block * BLOCK).min(BLOCK)
                && tree::subtree(block * BLOCK_CHUNKS, content, false) == *value
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;
    use crate::hashing::Hasher;
    use crate::outboard::OutboardStore;

    fn outboard(content: &[u8]) -> Outboard {
        let dir = tempfile::tempdir().unwrap();
        let mut draft = OutboardStore::open(dir.path()).unwrap().draft();
        let mut hasher = Hasher::new(&mut draft);
        hasher.update(content).unwrap();
        let hash = hasher.finish().unwrap().hash;
        draft.keep(hash, content.len() as u64).unwrap()
    }

    #[test]
    fn only_blocks_that_exist_have_a_proof() {
        let outboard = outboard(&vec![1; 3 * BLOCK as usize]);
        for blocks in [1..1, 2..4, u64::MAX - 1..u64::MAX] {
            assert!(matches!(prove(&outboard, blocks.clone()), Err(ServeError::Request(_))));
            assert!(BlockHashes::verify(outboard.hash(), outboard.size(), blocks, &[]).is_none());
        }
        assert!(BlockHashes::verify(outboard.hash(), BLOCK, 0..1, outboard.hash().as_bytes()).is_none());
    }

    proptest! {
        #[test]
        fn a_proof_identifies_its_blocks_and_cannot_be_altered(
            whole in 1..20u64,
            last in prop_oneof![Just(1), Just(1024), Just(BLOCK / 4), Just(BLOCK), 1..=BLOCK],
            ends in any::<[Index; 2]>(),
            flip in any::<Index>(),
        ) {
            let size = whole * BLOCK + last;
            let mut content = vec![0; size as usize];
            fastrand::Rng::with_seed(size).fill(&mut content);
            let [a, b] = ends.map(|end| end.index(whole as usize + 1) as u64);
            let (blocks, outboard) = (a.min(b)..a.max(b) + 1, outboard(&content));
            let verify = |proof: &[u8]| BlockHashes::verify(outboard.hash(), size, blocks.clone(), proof);

            let mut proof = prove(&outboard, blocks.clone()).unwrap();
            let hashes = verify(&proof).unwrap();
            for (block, content) in (0..).zip(content.chunks_mut(BLOCK as usize)) {
                prop_assert_eq!(hashes.matches(block, content), blocks.contains(&block));
                prop_assert!(!hashes.matches(block, &content[1..]));
                content[flip.index(content.len())] ^= 1;
                prop_assert!(!hashes.matches(block, content));
            }
            prop_assert!(verify(&proof[..flip.index(proof.len())]).is_none());
            prop_assert!(verify(&[&proof[..], &[0]].concat()).is_none());
            let at = flip.index(proof.len());
            proof[at] ^= 1;
            prop_assert!(verify(&proof).is_none());
        }
    }
}
