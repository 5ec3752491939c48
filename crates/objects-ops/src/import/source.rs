//! Reads a file, upload or downloaded blob on its way into a bucket, and checks its announced size and BLAKE3 hash.
//! Hashing also builds the outboard: the hash tree with which peers verify ranges of the content.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::hashing::{Hashed, Hasher};
use rhio_blobs::outboard::OutboardDraft;
use rhio_core::id::BlobHash;

/// How long a source may send nothing. A pipe's producer can be slow to start.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Content, and what is known about it in advance.
pub struct Source {
    pub body: BoxStream<'static, Result<Bytes, CommandError>>,
    pub size: Option<u64>,
    pub hash: Option<BlobHash>,
    /// The error if the content has another size.
    pub wrong_size: CommandError,
}

pub struct SourceReader {
    source: Source,
    hasher: Hasher<OutboardDraft>,
    /// Hashed, and not yet returned.
    pending: Bytes,
}

impl SourceReader {
    pub fn new(source: Source, draft: OutboardDraft) -> Self {
        let body = source.body.fuse().boxed();
        Self { source: Source { body, ..source }, hasher: Hasher::new(draft), pending: Bytes::new() }
    }

    /// Whether any content is left. It is an error to have more or less than the announced size.
    pub async fn has_more(&mut self) -> Result<bool, CommandError> {
        while self.pending.is_empty() {
            let seconds = IDLE_TIMEOUT.as_secs();
            let idle = |_| CommandError::new(ErrorKind::RequestTimeout, format!("no data arrived for {seconds} s"));
            let piece = tokio::time::timeout(IDLE_TIMEOUT, self.source.body.next()).await.map_err(idle)?.transpose()?;
            let is_end = piece.is_none();
            self.pending = piece.unwrap_or_default();
            self.hasher.update(&self.pending).map_err(cache_error)?;
            let read = self.hasher.size();
            if self.source.size.is_some_and(|size| read > size || (is_end && read < size)) {
                return Err(self.source.wrong_size.clone());
            }
            if is_end {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Up to `max` bytes; `None` at the end.
    pub async fn next(&mut self, max: u64) -> Result<Option<Bytes>, CommandError> {
        Ok(self.has_more().await?.then(|| self.pending.split_to(max.min(self.pending.len() as u64) as usize)))
    }

    /// Exactly `len` bytes, or fewer at the end.
    pub async fn read(&mut self, len: u64) -> Result<Bytes, CommandError> {
        let mut content = BytesMut::with_capacity(self.source.size.map_or(0, |size| size.min(len) as usize));
        while (content.len() as u64) < len
            && let Some(piece) = self.next(len - content.len() as u64).await?
        {
            content.extend_from_slice(&piece);
        }
        Ok(content.freeze())
    }

    /// The hash and the outboard, once [`Self::has_more`] is false.
    pub fn finish(self) -> Result<Hashed<OutboardDraft>, CommandError> {
        let hashed = self.hasher.finish().map_err(cache_error)?;
        match self.source.hash {
            Some(expected) if expected != hashed.hash => {
                let message = format!("the content has the hash {}, not {expected}; nothing was stored", hashed.hash);
                Err(CommandError::invalid(message))
            }
            _ => Ok(hashed),
        }
    }
}

pub fn cache_error(error: io::Error) -> CommandError {
    CommandError::unavailable(format!("failed to write to 'blobs_dir': {error}"))
}
