//! Decodes a compressed transfer of object content from an untrusted peer. The stream is a sequence of chunks: the
//! decoded length u32, the compressed length u32 (0 for a raw chunk), and the bytes, raw or as one zstd frame.

use std::cell::RefCell;
use std::io;

use bytes::{Buf, Bytes};
use iroh::endpoint::VarInt;
use iroh_blobs::util::RecvStream;
use thiserror::Error;
use zstd::bulk::Decompressor;

use super::{HEADER_LEN, MAX_LEN};

thread_local! {
    static ZSTD: RefCell<Decompressor<'static>> = RefCell::default();
}

/// A chunk exceeds a bound, or does not decode to the length in its header.
#[derive(Debug, Error)]
#[error("invalid compressed chunk")]
pub(crate) struct InvalidChunk;

/// The bytes of a response. It holds at most one chunk; raw chunks pass through without a copy.
pub struct ChunkReader<R> {
    recv: R,
    /// Unread bytes of the current raw chunk.
    raw: u64,
    /// Unread bytes of the current compressed chunk.
    decoded: Bytes,
    on_saved: Box<dyn Fn(u64) + Send>,
}

impl<R: RecvStream> ChunkReader<R> {
    /// Reads chunks, and reports the bytes that each compressed one saves.
    pub fn new(recv: R, on_saved: impl Fn(u64) + Send + 'static) -> Self {
        Self { recv, raw: 0, decoded: Bytes::new(), on_saved: Box::new(on_saved) }
    }

    /// Reads a response that has no chunks.
    pub fn unframed(recv: R) -> Self {
        Self { raw: u64::MAX, ..Self::new(recv, |_| {}) }
    }

    /// Starts the next chunk if the current one is used up. Returns how many of `wanted` bytes it has.
    async fn available(&mut self, wanted: usize) -> io::Result<usize> {
        if self.raw == 0 && self.decoded.is_empty() {
            self.next_chunk().await?;
        }
        Ok(self.raw.max(self.decoded.len() as u64).min(wanted as u64) as usize)
    }

    async fn next_chunk(&mut self) -> io::Result<()> {
        let mut header = [0; HEADER_LEN];
        self.recv.recv_exact(&mut header).await?;
        let header = u64::from_be_bytes(header);
        let len = (header >> 32) as usize;
        let compressed_len = header as u32 as usize;
        if len > MAX_LEN || compressed_len >= len {
            return Err(io::Error::other(InvalidChunk));
        }
        if compressed_len == 0 {
            self.raw = len as u64;
            return Ok(());
        }
        let compressed = self.recv.recv_bytes_exact(compressed_len).await?;
        // A chunk takes about as long as hashing it, but one packet can hold many.
        tokio::task::yield_now().await;
        self.decoded = decompress(&compressed, len).ok_or_else(|| io::Error::other(InvalidChunk))?;
        (self.on_saved)((len - compressed_len).saturating_sub(HEADER_LEN) as u64);
        Ok(())
    }
}

/// The output is zstd's only window, so a frame cannot claim more memory than `len`.
fn decompress(compressed: &[u8], len: usize) -> Option<Bytes> {
    let mut decoded = Vec::with_capacity(len);
    let written = ZSTD.with_borrow_mut(|zstd| zstd.decompress_to_buffer(compressed, &mut decoded)).ok()?;
    (written == len).then(|| decoded.into())
}

impl<R: RecvStream> RecvStream for ChunkReader<R> {
    /// Returns no more than the rest of one chunk.
    async fn recv_bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let len = match self.available(len).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Bytes::new()),
            len => len?,
        };
        if self.raw == 0 {
            return Ok(self.decoded.split_to(len));
        }
        let bytes = self.recv.recv_bytes(len).await?;
        self.raw -= bytes.len() as u64;
        Ok(bytes)
    }

    async fn recv_bytes_exact(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.recv_exact(&mut bytes).await?;
        Ok(bytes.into())
    }

    async fn recv_exact(&mut self, mut target: &mut [u8]) -> io::Result<()> {
        while !target.is_empty() {
            let len = self.available(target.len()).await?;
            let (part, rest) = target.split_at_mut(len);
            if self.raw == 0 {
                self.decoded.copy_to_slice(part);
            } else {
                self.recv.recv_exact(part).await?;
                self.raw -= len as u64;
            }
            target = rest;
        }
        Ok(())
    }

    fn stop(&mut self, code: VarInt) -> io::Result<()> {
        self.recv.stop(code)
    }

    fn id(&self) -> u64 {
        self.recv.id()
    }
}
