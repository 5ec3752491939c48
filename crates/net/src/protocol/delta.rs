//! The request for a delta transfer. A subscriber that has an older version of an object asks for the BLAKE3 hashes of
//! the new content's 64 KiB blocks, and then fetches only the blocks that differ.

use std::ops::Range;

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::BlobHash;

use super::content;
use crate::priority::Priority;

/// The kind of the request's frame.
pub const REQUEST: u8 = 34;
/// The kind of the response's frame. Its payload is the proof.
pub const RESPONSE: u8 = 35;
/// The most blocks in a request.
pub const MAX_BLOCKS: u64 = 4096;
pub const REQUEST_LEN: usize = 32 + 8 + 4 + content::PAYLOAD_LEN;
/// The longest proof: one hash for each block, and at most two for each level of the tree.
pub const MAX_RESPONSE_LEN: usize = 32 * (MAX_BLOCKS as usize + 2 * 64);

/// The payload of a [`REQUEST`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashRequest {
    pub hash: BlobHash,
    /// From one to [`MAX_BLOCKS`] blocks.
    pub blocks: Range<u64>,
    /// The priority of the transfer that needs the hashes.
    pub priority: Priority,
}

/// The unverified payload of a [`RESPONSE`]: the block hashes, and the tree nodes that link them to the blob's hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof(pub Bytes);

impl HashRequest {
    /// The hash, the first block u64, the number of blocks u32, and the priority.
    pub fn encode(&self) -> Vec<u8> {
        let first = self.blocks.start;
        let count = self.blocks.end.saturating_sub(self.blocks.start) as u32;
        let priority = content::encode(self.priority);
        [&self.hash.as_bytes()[..], &first.to_be_bytes(), &count.to_be_bytes(), &priority].concat()
    }

    /// Decodes a payload. Fails if it has another length, or the number of blocks is out of bounds.
    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(payload);
        let what = "range of blocks";
        let hash = BlobHash::from_bytes(payload.array32("blob hash")?);
        let first = payload.u64(what)?;
        let count = u64::from(payload.u32(what)?);
        let end = first.checked_add(count).filter(|_| (1..=MAX_BLOCKS).contains(&count));
        let blocks = first..end.ok_or(DecodeError::Invalid(what))?;
        Ok(Self { hash, blocks, priority: content::decode(&payload.peek())? })
    }
}
