//! Compresses object content for a peer, in independent zstd chunks. A sample predicts whether a chunk shrinks, and
//! after one that does not, the next few are sent raw.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rhio_core::wire::packed::Effort;
use tokio::sync::Semaphore;
use zstd::bulk::Compressor;

use super::{HEADER_LEN, header};

/// Shorter chunks are sent raw.
const MIN_LEN: usize = 256;
/// Bytes that are compressed to predict whether a chunk shrinks.
const SAMPLE_LEN: usize = 4 * 1024;
/// Chunks up to this length are compressed on the runtime, which is faster than waking another thread.
const MAX_INLINE_LEN: usize = 2 * SAMPLE_LEN;
/// The most chunks that are sent raw, without a sample, after one that did not shrink.
pub(super) const MAX_BACKOFF: u32 = 8;
const MAX_THREADS: usize = 8;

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
