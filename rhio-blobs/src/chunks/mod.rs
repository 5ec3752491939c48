//! Compressed responses: the bytes of an iroh-blobs response, cut into chunks that are each raw or one zstd frame.
//!
//! A chunk is its decoded length u32, its compressed length u32 (0 for a raw chunk), and its bytes. Chunks are independent, so
//! a transfer holds no zstd state. The decoded bytes are verified like any other response.

mod decode;
mod encode;

pub use decode::ChunkReader;
pub(crate) use decode::InvalidChunk;
pub(crate) use encode::Encoder;
pub use iroh_blobs::util::RecvStream;

pub const HEADER_LEN: usize = 8;
/// The most bytes that a chunk decodes to.
pub const MAX_LEN: usize = 128 * 1024;

pub fn header(len: usize, compressed_len: usize) -> [u8; HEADER_LEN] {
    ((len as u64) << 32 | compressed_len as u64).to_be_bytes()
}

#[cfg(test)]
mod tests;
