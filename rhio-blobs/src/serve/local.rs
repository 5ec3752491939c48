//! Reads a range of an object from this node's own bucket, and verifies it against the content's BLAKE3 hash. The
//! outboard, the cached hash tree, supplies the hashes (chaining values) that lead from the root to each 16 KiB leaf.

use std::ops::Range;

use bao_tree::iter::{BaoChunk, ResponseIter};
use bao_tree::{ChunkNum, ChunkRanges};
use bytes::{Bytes, BytesMut};

use super::reader::RangeReader;
use super::{BlobLocation, RequestError, ServeError, WRITE_LEN, content_mismatch};
use crate::hashing::GROUP;
use crate::hashing::tree::{self, CHUNK, ChainingValue};
use crate::outboard::{Outboard, PairCache};

/// The verified content of one range.
pub struct LocalRead {
    outboard: Outboard,
    pair_cache: PairCache,
    reader: RangeReader,
    items: ResponseIter,
    /// A stack of the verified chaining values of the remaining subtrees.
    expected: Vec<ChainingValue>,
}

impl LocalRead {
    /// Fails unless the range has bytes, starts at a multiple of 16 KiB, and ends at one or at the blob's end.
    pub fn new(source: &BlobLocation, range: Range<u64>) -> Result<Self, ServeError> {
        let outboard = source.outboard.clone();
        let Range { start, end } = range.clone();
        let is_aligned = |offset: u64| offset.is_multiple_of(GROUP as u64);
        let first = ChunkNum(start / CHUNK as u64);
        let chunks = match end {
            _ if start >= end || !is_aligned(start) => return Err(RequestError::Malformed.into()),
            _ if end == outboard.size() => ChunkRanges::from(first..),
            _ if end < outboard.size() && is_aligned(end) => ChunkRanges::from(first..ChunkNum(end / CHUNK as u64)),
            _ => return Err(RequestError::Malformed.into()),
        };
        Ok(Self {
            pair_cache: PairCache::default(),
            reader: RangeReader::new(source, vec![range]),
            items: ResponseIter::new(outboard.tree(), chunks),
            expected: vec![*outboard.hash().as_bytes()],
            outboard,
        })
    }

    /// The next piece; `None` at the end. Not cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ServeError> {
        let mut piece = BytesMut::with_capacity(WRITE_LEN);
        while piece.len() < WRITE_LEN {
            let Some(item) = self.items.next() else { break };
            // The traversal never pops more than was pushed.
            let expected = self.expected.pop().unwrap_or_default();
            match item {
                BaoChunk::Parent { node, is_root, left, right, .. } => {
                    let pair = self.outboard.verified_pair(node, is_root, expected, &mut self.pair_cache);
                    let (first, second) = pair.map_err(ServeError::Outboard)?;
                    self.expected.extend(right.then_some(second).into_iter().chain(left.then_some(first)));
                }
                BaoChunk::Leaf { start_chunk: ChunkNum(start), size, is_root, .. } => {
                    let old = piece.len();
                    self.reader.read(size, &mut piece).await?;
                    if tree::subtree(start, &piece[old..], is_root) != expected {
                        return Err(content_mismatch(start));
                    }
                }
            }
        }
        Ok((!piece.is_empty()).then(|| piece.freeze()))
    }
}
