//! Compresses the sections of a compact batch frame, which carries messages over slow links. The history, the last 16
//! KiB of messages sent on the same QUIC stream, serves as zstd's prefix.
//!
//! Each section is a zstd frame of its own. Between frames a stream holds only its history: a streaming context would take
//! hundreds of kilobytes. Decoding writes into a buffer of the checked length, so no window is allocated.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{BufMut, Bytes};
use rhio_core::codec::{DecodeError, Decoder, put_varint};
use rhio_core::wire::packed::Effort;
use zstd::zstd_safe::{self, CCtx, DCtx};

use super::MAX_PLAIN_LEN;

/// Bytes of history. Both sides must agree, so it is part of the format.
pub(super) const HISTORY_LEN: usize = 16 * 1024;
/// How many sending streams of this process may have a history at once: 32 MiB in total. The others compress each frame
/// alone.
const MAX_HISTORIES: usize = 2048;
/// Shorter sections are sent uncompressed.
const MIN_COMPRESSED_LEN: usize = 32;
/// Shorter sections always get the fast level: a higher one would spend its time on indexing the history.
const MIN_THOROUGH_LEN: usize = 4096;
/// Starts every zstd frame, and is left out.
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
/// zstd parses a dictionary that starts with this, instead of taking it as a prefix.
const DICTIONARY_MAGIC: [u8; 4] = zstd_safe::MAGIC_DICTIONARY.to_le_bytes();

thread_local! {
    // A context that outlives the history cannot borrow it as a prefix, so each call passes it as a dictionary.
    static COMPRESSOR: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
    static DECOMPRESSOR: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

static HISTORIES: AtomicUsize = AtomicUsize::new(0);

/// One of [`MAX_HISTORIES`].
#[derive(Debug)]
struct Permit;

impl Permit {
    fn try_acquire() -> Option<Self> {
        let take = |held| (held < MAX_HISTORIES).then_some(held + 1);
        HISTORIES.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok().map(|_| Self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        HISTORIES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The last [`HISTORY_LEN`] bytes of a stream's encoded messages.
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

    /// Appends for a sender. Peers decide how many streams it has, so the history stays empty without a permit.
    pub fn append_within_budget(&mut self, new: &[u8]) {
        self.permit = self.permit.take().or_else(Permit::try_acquire);
        if self.permit.is_some() {
            self.append(new);
        }
    }
}

/// Appends a section: its length, its compressed length or 0 if it is uncompressed, and its bytes.
pub(super) fn put(out: &mut Vec<u8>, plain: &[u8], prefix: &[u8], effort: Effort) {
    put_varint(out, plain.len() as u64);
    let frame = (plain.len() >= MIN_COMPRESSED_LEN).then(|| compress(plain, prefix, effort)).flatten();
    let compressed = frame.as_ref().and_then(|frame| frame.strip_prefix(&MAGIC)).filter(|it| it.len() < plain.len());
    put_varint(out, compressed.map_or(0, <[u8]>::len) as u64);
    out.put_slice(compressed.unwrap_or(plain));
}

fn compress(plain: &[u8], prefix: &[u8], effort: Effort) -> Option<Vec<u8>> {
    let level = if effort == Effort::Much && plain.len() >= MIN_THOROUGH_LEN { 6 } else { 1 };
    // Dropping a byte hides the magic number. The receiver may keep it: zstd's offsets count from the prefix's end.
    let prefix = if prefix.starts_with(&DICTIONARY_MAGIC) { prefix.get(1..)? } else { prefix };
    let mut context = COMPRESSOR.take().or_else(CCtx::try_create)?;
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    context.compress_using_dict(&mut frame, plain, prefix, level).ok()?;
    COMPRESSOR.set(Some(context));
    Some(frame)
}

/// Reads a section, and returns it with the bytes that compression saved.
pub(super) fn read(reader: &mut Decoder, prefix: &[u8]) -> Result<(Bytes, usize), DecodeError> {
    let len = read_len(reader)?;
    let compressed_len = read_len(reader)?;
    if compressed_len == 0 {
        return Ok((reader.take(len, "section")?, 0));
    }
    let frame = [&MAGIC[..], &reader.take(compressed_len, "section")?].concat();
    let plain = decompress(&frame, prefix, len).ok_or(DecodeError::Invalid("compressed section"))?;
    Ok((plain.into(), len.saturating_sub(compressed_len)))
}

fn read_len(reader: &mut Decoder) -> Result<usize, DecodeError> {
    let what = "section length";
    let max = MAX_PLAIN_LEN as u64;
    match reader.varint(what)? {
        got if got > max => Err(DecodeError::TooLarge { what, got, max }),
        len => Ok(len as usize),
    }
}

fn decompress(frame: &[u8], prefix: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut plain = Vec::with_capacity(len);
    if prefix.starts_with(&DICTIONARY_MAGIC) {
        let mut context = DCtx::try_create()?;
        context.ref_prefix(prefix).ok()?;
        context.decompress(&mut plain, frame).ok()?;
    } else {
        let mut context = DECOMPRESSOR.take().or_else(DCtx::try_create)?;
        context.decompress_using_dict(&mut plain, frame, prefix).ok()?;
        DECOMPRESSOR.set(Some(context));
    }
    (plain.len() == len).then_some(plain)
}

#[cfg(test)]
mod tests {
    use zstd::zstd_safe::CParameter;

    use super::*;

    /// The format is defined by fresh contexts with a raw prefix.
    #[test]
    fn reused_contexts_agree_with_fresh_ones_for_any_prefix() {
        let text: Vec<u8> = (0..40u8).flat_map(|number| *blake3::hash(&[number]).as_bytes()).collect();
        let like_a_dictionary = [&DICTIONARY_MAGIC[..], &text].concat();
        for prefix in [&text[..], &like_a_dictionary, &[], &text[..5], &text[..100]] {
            let plain = [&prefix[..prefix.len().min(200)], &[7; 40]].concat();
            let frame = compress(&plain, prefix, Effort::Much).unwrap();
            assert!(frame.len() < 40, "{} bytes", frame.len());
            let (mut decompressor, mut decoded) = (DCtx::create(), Vec::with_capacity(plain.len()));
            decompressor.ref_prefix(prefix).unwrap();
            decompressor.decompress(&mut decoded, &frame).unwrap();
            assert_eq!(decoded, plain);

            let (mut compressor, mut frame) = (CCtx::create(), Vec::with_capacity(1024));
            compressor.set_parameter(CParameter::ContentSizeFlag(false)).unwrap();
            compressor.ref_prefix(prefix).unwrap();
            compressor.compress2(&mut frame, &plain).unwrap();
            assert_eq!(decompress(&frame, prefix, plain.len() - 1), None);
            assert_eq!(decompress(&frame, prefix, plain.len()), Some(plain));
        }
    }
}
