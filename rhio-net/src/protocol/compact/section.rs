//! A compact frame's sections, and the history that serves as their zstd prefix.
//!
//! Each section is a zstd frame of its own. Between frames a stream holds only its history: a streaming context would take
//! hundreds of kilobytes. Decoding writes into a buffer of the checked length, so no window is allocated.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{BufMut, Bytes};
use rhio_core::codec::{DecodeError, Decoder, put_varint};
use rhio_core::wire::packed::Effort;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx};

use super::MAX_PLAIN_LEN;

/// Bytes of history. Both sides must agree, so it is part of the format.
pub(super) const HISTORY_LEN: usize = 16 * 1024;
/// Sending streams of this process that may have a history at once: 32 MiB. The others compress each frame alone.
const MAX_HISTORIES: usize = 2048;
/// Shorter sections are stored.
const MIN_COMPRESSED_LEN: usize = 32;
/// Shorter sections always get the fast level: a higher one would spend its time on indexing the history.
const MIN_THOROUGH_LEN: usize = 4096;
/// Starts every zstd frame, and is left out.
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();

static HISTORIES: AtomicUsize = AtomicUsize::new(0);

/// One of [`MAX_HISTORIES`].
#[derive(Debug)]
struct Permit;

impl Permit {
    fn try_acquire() -> Option<Self> {
        let take = |held| (held < MAX_HISTORIES).then_some(held + 1);
        HISTORIES.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).ok().map(|_| Self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        HISTORIES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The last [`HISTORY_LEN`] bytes of a stream's slots.
#[derive(Debug, Default)]
pub(super) struct History {
    bytes: Vec<u8>,
    permit: Option<Permit>,
}

impl History {
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn append(&mut self, new: &[u8]) {
        let (_, new) = new.split_at(new.len().saturating_sub(HISTORY_LEN));
        self.bytes.drain(..(self.bytes.len() + new.len()).saturating_sub(HISTORY_LEN));
        self.bytes.reserve_exact(new.len());
        self.bytes.extend_from_slice(new);
    }

    /// For senders, whose streams others open. Without a permit the history stays empty.
    pub fn append_within_budget(&mut self, new: &[u8]) {
        self.permit = self.permit.take().or_else(Permit::try_acquire);
        if self.permit.is_some() {
            self.append(new);
        }
    }
}

/// Appends a section: its length, its compressed length or 0 if it is stored, and its bytes.
pub(super) fn put(out: &mut Vec<u8>, plain: &[u8], prefix: &[u8], effort: Effort) {
    put_varint(out, plain.len() as u64);
    let frame = (plain.len() >= MIN_COMPRESSED_LEN).then(|| compress(plain, prefix, effort)).flatten();
    let compressed = frame.as_ref().and_then(|frame| frame.strip_prefix(&MAGIC)).filter(|it| it.len() < plain.len());
    put_varint(out, compressed.map_or(0, <[u8]>::len) as u64);
    out.put_slice(compressed.unwrap_or(plain));
}

fn compress(plain: &[u8], prefix: &[u8], effort: Effort) -> Option<Vec<u8>> {
    let level = if effort == Effort::Much && plain.len() >= MIN_THOROUGH_LEN { 6 } else { 1 };
    let mut context = CCtx::try_create()?;
    context.set_parameter(CParameter::CompressionLevel(level)).ok()?;
    context.set_parameter(CParameter::ContentSizeFlag(false)).ok()?;
    context.ref_prefix(prefix).ok()?;
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    context.compress2(&mut frame, plain).ok()?;
    Some(frame)
}

/// Reads a section, and returns it with the bytes that compression saved.
pub(super) fn read(reader: &mut Decoder, prefix: &[u8]) -> Result<(Bytes, usize), DecodeError> {
    let (len, compressed_len) = (read_len(reader)?, read_len(reader)?);
    if compressed_len == 0 {
        return Ok((reader.take(len, "section")?, 0));
    }
    let frame = [&MAGIC[..], &reader.take(compressed_len, "section")?].concat();
    let plain = decompress(&frame, prefix, len).ok_or(DecodeError::Invalid("compressed section"))?;
    Ok((plain.into(), len.saturating_sub(compressed_len)))
}

fn read_len(reader: &mut Decoder) -> Result<usize, DecodeError> {
    let (what, max) = ("section length", MAX_PLAIN_LEN as u64);
    match reader.varint(what)? {
        got if got > max => Err(DecodeError::TooLarge { what, got, max }),
        len => Ok(len as usize),
    }
}

fn decompress(frame: &[u8], prefix: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut context = DCtx::try_create()?;
    context.ref_prefix(prefix).ok()?;
    let mut plain = Vec::with_capacity(len);
    (context.decompress(&mut plain, frame).ok()? == len).then_some(plain)
}
