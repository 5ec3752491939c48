//! Compressed responses: the bytes of an iroh-blobs response, cut into chunks that are each raw or one zstd frame.
//!
//! A chunk is its decoded length u32, its compressed length u32 (0 for a raw chunk), and its bytes. Chunks are
//! independent, so a transfer holds no zstd state. The decoded bytes are verified like any other response.
//!
//! When encoding, a sample predicts whether a chunk shrinks, and after one that does not, the next few are sent raw.
//! The decoder reads from an untrusted peer.

use std::cell::RefCell;
use std::io;
use std::sync::LazyLock;

use bytes::{Buf, Bytes, BytesMut};
use iroh::endpoint::VarInt;
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::wire::packed::Effort;
use thiserror::Error;
use tokio::sync::Semaphore;
use zstd::bulk::{Compressor, Decompressor};

pub use iroh_blobs::util::RecvStream;

pub const HEADER_LEN: usize = 8;
/// The most bytes that a chunk decodes to.
pub const MAX_LEN: usize = 128 * 1024;
/// Shorter chunks are sent raw.
const MIN_LEN: usize = 256;
/// Bytes that are compressed to predict whether a chunk shrinks.
const SAMPLE_LEN: usize = 4 * 1024;
/// Chunks up to this length are compressed on the runtime, which is faster than waking another thread.
const MAX_INLINE_LEN: usize = 2 * SAMPLE_LEN;
/// The most chunks that are sent raw, without a sample, after one that did not shrink.
const MAX_BACKOFF: u32 = 8;
const MAX_THREADS: usize = 8;

pub fn header(len: usize, compressed_len: usize) -> [u8; HEADER_LEN] {
    ((len as u64) << 32 | compressed_len as u64).to_be_bytes()
}

/// Limits the blocking threads that compress, in the whole process.
static THREADS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS)));
/// Idle zstd contexts with their output buffers: at most one for each of those threads and each runtime worker.
static CONTEXTS: Mutex<Vec<(Compressor<'static>, Vec<u8>)>> = Mutex::new(Vec::new());

/// Encodes the chunks of one response.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    /// The last chunk shrank, so the next needs no sample.
    is_compressing: bool,
    /// Chunks to skip before the next sample.
    skip: u32,
    backoff: u32,
}

impl Encoder {
    /// Encodes the bytes behind the first [`HEADER_LEN`], which are reserved so that a raw chunk needs no copy.
    pub(crate) async fn encode(&mut self, mut chunk: BytesMut, effort: Option<Effort>) -> Bytes {
        if let Some((reserved, content)) = chunk.split_first_chunk_mut() {
            *reserved = header(content.len(), 0);
        }
        let raw = chunk.freeze();
        let Some(effort) = effort.filter(|_| raw.len() >= HEADER_LEN + MIN_LEN) else { return raw };
        if self.skip > 0 {
            self.skip -= 1;
            return raw;
        }
        let compressed = self.try_compress(raw.slice(HEADER_LEN..), effort).await;
        self.is_compressing = compressed.is_some();
        self.backoff = if self.is_compressing { 0 } else { Backoff::new(1, MAX_BACKOFF).after(self.backoff) };
        self.skip = self.backoff;
        compressed.unwrap_or(raw)
    }

    async fn try_compress(&self, content: Bytes, effort: Effort) -> Option<Bytes> {
        if content.len() <= MAX_INLINE_LEN {
            return compress(&content, effort);
        }
        if !self.is_compressing {
            // From the middle: a response starts with hashes.
            let start = (content.len() - SAMPLE_LEN) / 2;
            compress(content.get(start..start + SAMPLE_LEN)?, Effort::Little)?;
        }
        let permit = THREADS.acquire().await.ok()?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            compress(&content, effort)
        });
        task.await.ok()?
    }
}

/// A compressed chunk with its header, if that saves at least a sixteenth.
fn compress(content: &[u8], effort: Effort) -> Option<Bytes> {
    let level = match effort {
        Effort::Little => 1,
        Effort::Much => 6,
    };
    let idle = CONTEXTS.lock().pop();
    let (mut zstd, mut buffer) = idle.or_else(|| Some((Compressor::new(level).ok()?, Vec::new())))?;
    buffer.clear();
    buffer.reserve(zstd::zstd_safe::compress_bound(content.len()));
    zstd.set_compression_level(level).ok()?;
    let len = zstd.compress_to_buffer(content, &mut buffer).ok()?;
    // Copied to its exact size, because the send buffer keeps the whole allocation until it is acknowledged.
    let chunk = (len <= content.len() / 16 * 15).then(|| [&header(content.len(), len)[..], &buffer].concat().into());
    CONTEXTS.lock().push((zstd, buffer));
    chunk
}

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

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: usize = 64 * 1024;

    fn text(len: usize) -> Vec<u8> {
        (0..).flat_map(|n| format!("sensor-{},{}\n", n % 200, n % 7).into_bytes()).take(len).collect()
    }

    fn random(len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes
    }

    fn reserved(content: &[u8]) -> BytesMut {
        BytesMut::from(&[&[0; HEADER_LEN], content].concat()[..])
    }

    async fn decode(chunks: Vec<u8>, len: usize) -> io::Result<Bytes> {
        ChunkReader::new(Bytes::from(chunks), |_| {}).recv_bytes_exact(len).await
    }

    #[tokio::test]
    async fn mixed_content_round_trips_and_compression_resumes() {
        for effort in [Effort::Little, Effort::Much] {
            let parts =
                [vec![text(LEN); 2], vec![random(LEN); 40], vec![text(LEN); 12], vec![text(1000), text(9)]].concat();
            let mut encoder = Encoder::default();
            let mut chunks = Vec::new();
            for part in &parts {
                let chunk = reserved(part);
                let address = chunk.as_ptr();
                let chunk = encoder.encode(chunk, Some(effort)).await;
                assert_eq!(chunk.as_ptr() == address, chunk.len() > part.len(), "a raw chunk is not copied");
                chunks.push(chunk);
            }
            let shrank: Vec<_> = chunks.iter().zip(&parts).map(|(chunk, part)| chunk.len() < part.len()).collect();
            assert!(shrank[..2] == [true; 2] && shrank[2..42] == [false; 40]);
            assert_eq!(shrank[42 + MAX_BACKOFF as usize..], [true, true, true, true, true, false]);
            let content = parts.concat();
            assert!(decode(chunks.concat(), content.len()).await.unwrap() == content);
        }
    }

    #[tokio::test]
    async fn invalid_chunks_are_rejected() {
        let chunk = |len, frame: &[u8]| [&header(len, frame.len())[..], frame].concat();
        let good = zstd::bulk::compress(&text(LEN), 1).unwrap();
        assert!(decode(chunk(LEN, &good), LEN).await.is_ok());
        let bomb = zstd::bulk::compress(&vec![0; 64 << 20], 1).unwrap();
        // It declares a window of 1 GiB and no size, and has 1,000 blocks of 128 KiB of zeros.
        let unsized_bomb = [&b"\x28\xb5\x2f\xfd\x00\xa0"[..], &[2, 0, 16, 0].repeat(999), &[3, 0, 16, 0]].concat();
        for (what, bytes) in [
            ("a declared bomb", chunk(64 << 20, &bomb)),
            ("an undeclared bomb", chunk(MAX_LEN, &bomb)),
            ("a bomb without a size", chunk(MAX_LEN, &unsized_bomb)),
            ("less than declared", chunk(LEN + 1, &good)),
            ("a truncated frame", chunk(LEN, &good[..good.len() - 1])),
            ("no zstd", chunk(LEN, b"anything")),
            ("an empty chunk", chunk(0, b"")),
            ("a long raw chunk", chunk(MAX_LEN + 1, b"")),
            ("a long frame", header(LEN, u32::MAX as usize).to_vec()),
        ] {
            let error = decode(bytes, 1).await.expect_err(what);
            assert!(error.get_ref().is_some_and(|error| error.is::<InvalidChunk>()), "{what}: {error}");
        }
    }
}
