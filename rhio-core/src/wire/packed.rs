//! Compression of frames that carry messages, for slow links.
//!
//! A compressed frame has the high bit of its kind set. Its payload is the uncompressed length as a u32, followed by
//! one zstd frame.
//!
//! The declared length is untrusted. Before decompression it is checked against the kind's limit and the compressed
//! size, so that a small frame cannot force a large allocation. The output must have exactly that length.

#![expect(clippy::indexing_slicing, reason = "a frame begins with its header")]

use bytes::{Buf, BufMut, Bytes, BytesMut};
use zstd::bulk::{Compressor, Decompressor};

use super::fields::{BATCH, HEADER_LEN};
use crate::codec::DecodeError;

/// The flag in the kind byte that marks a compressed payload.
pub(super) const COMPRESSED: u8 = 0x80;
/// Shorter payloads are not worth compressing.
const MIN_PAYLOAD_LEN: usize = 512;
/// The uncompressed length that is allowed at any ratio. An ordinary batch fits.
const RATIO_EXEMPT_LEN: usize = 1024 * 1024;
/// Maximum compression ratio above that length. Text reaches 20. A payload that exceeds it is sent uncompressed.
const MAX_RATIO: usize = 100;
const PREFIX_LEN: usize = 4;

/// The compression level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Compresses hundreds of megabytes per second.
    Little,
    /// Compresses tens of megabytes per second, for paths that are much slower than that.
    Much,
}

impl Effort {
    fn level(self) -> i32 {
        match self {
            Self::Little => 1,
            Self::Much => 6,
        }
    }
}

fn is_allowed(uncompressed: usize, compressed: usize) -> bool {
    uncompressed <= RATIO_EXEMPT_LEN.max(compressed.saturating_mul(MAX_RATIO))
}

/// Whether an encoded frame is a batch that is large enough to compress.
pub fn may_compress(frame: &[u8]) -> bool {
    frame.len() >= HEADER_LEN + MIN_PAYLOAD_LEN && frame[1] == BATCH
}

/// Compresses an encoded batch frame. Returns `None` for other frames, and if that saves less than an eighth or exceeds
/// the ratio limit.
pub fn pack(frame: &Bytes, effort: Effort) -> Option<Bytes> {
    let (header, payload) = frame.split_first_chunk::<HEADER_LEN>().filter(|_| may_compress(frame))?;
    let mut out = compress_after(HEADER_LEN, payload, effort)?;
    let len = out.len() - HEADER_LEN;
    let mut head = &mut out[..];
    head.put_u8(header[0]);
    head.put_u8(header[1] | COMPRESSED);
    head.put_u32(len as u32);
    Some(out.freeze())
}

/// A compressed payload after `offset` zero bytes, under the conditions of [`pack`].
fn compress_after(offset: usize, payload: &[u8], effort: Effort) -> Option<BytesMut> {
    // The undersized buffer makes compression fail as soon as it saves too little.
    let mut out = BytesMut::zeroed(offset + PREFIX_LEN + payload.len() / 8 * 7);
    let mut compressor = Compressor::new(effort.level()).ok()?;
    let compressed = compressor.compress_to_buffer(payload, &mut out[offset + PREFIX_LEN..]).ok()?;
    if !is_allowed(payload.len(), compressed) {
        return None;
    }
    out.truncate(offset + PREFIX_LEN + compressed);
    (&mut out[offset..]).put_u32(payload.len() as u32);
    Some(out)
}

/// Compresses the payload of another frame than a batch, under the conditions of [`pack`].
pub fn pack_payload(payload: &[u8], effort: Effort) -> Option<Bytes> {
    (payload.len() >= MIN_PAYLOAD_LEN).then(|| compress_after(0, payload, effort)).flatten().map(BytesMut::freeze)
}

/// Reverses [`pack_payload`].
///
/// # Errors
/// If the result would exceed `max` bytes, or the data is corrupt.
pub fn unpack_payload(payload: Bytes, max: usize) -> Result<Bytes, DecodeError> {
    decompress(payload, max)
}

/// Decompresses a payload to at most `max` bytes.
///
/// # Errors
/// If the declared length exceeds a limit, which is checked first, or the data is corrupt or has another length.
pub(super) fn decompress(mut payload: Bytes, max: usize) -> Result<Bytes, DecodeError> {
    let len = payload.try_get_u32().map_err(|_| DecodeError::Truncated("uncompressed length"))? as usize;
    if len > max || !is_allowed(len, payload.len()) {
        let max = max.min(RATIO_EXEMPT_LEN.max(payload.len().saturating_mul(MAX_RATIO)));
        return Err(DecodeError::TooLarge { what: "compressed payload", got: len as u64, max: max as u64 });
    }
    let bad = |_| DecodeError::Invalid("compressed payload");
    let mut out = BytesMut::zeroed(len);
    let uncompressed = Decompressor::new().and_then(|mut zstd| zstd.decompress_to_buffer(&payload, &mut out[..]));
    if uncompressed.map_err(bad)? != len {
        return Err(DecodeError::Invalid("uncompressed length"));
    }
    Ok(out.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Batch, Frame, FrameHeader, MAX_BATCH_LEN};

    fn decode(bytes: &Bytes) -> Result<Frame, DecodeError> {
        let header = FrameHeader::decode(*bytes.first_chunk().unwrap())?;
        assert_eq!(header.len, bytes.len() - HEADER_LEN);
        Frame::decode(header, bytes.slice(HEADER_LEN..))
    }

    fn batch(operation: Vec<u8>) -> Frame {
        Frame::Batch(Batch::bare(operation.into()))
    }

    /// Incompressible bytes.
    fn random(len: usize) -> Vec<u8> {
        let mut out = vec![0; len];
        blake3::Hasher::new().finalize_xof().fill(&mut out);
        out
    }

    #[test]
    fn compressed_batches_round_trip() {
        let text = b"{\"temperature\": 21.5, \"state\": \"running\"}".repeat(100);
        for effort in [Effort::Little, Effort::Much] {
            let plain = batch(text.clone()).encode();
            let compressed = pack(&plain, effort).unwrap();
            assert!(compressed.len() < plain.len() / 4);
            assert_eq!(decode(&compressed).unwrap(), batch(text.clone()));
        }
    }

    #[test]
    fn only_large_compressible_batches_are_compressed() {
        assert_eq!(pack(&batch(random(100_000)).encode(), Effort::Little), None);
        assert_eq!(pack(&batch(vec![0; 100]).encode(), Effort::Little), None);
        let refused = Frame::Refused { code: crate::wire::CloseCode::Refused, reason: "no ".repeat(300) };
        assert_eq!(pack(&refused.encode(), Effort::Little), None);
    }

    fn compressed(declared: usize, content: &[u8]) -> Bytes {
        let mut out = BytesMut::from(&[super::super::VERSION, BATCH | COMPRESSED][..]);
        out.put_u32((PREFIX_LEN + content.len()) as u32);
        out.put_u32(declared as u32);
        out.put_slice(content);
        out.freeze()
    }

    #[test]
    fn a_decompression_bomb_is_rejected() {
        let zeros = zstd::bulk::compress(&vec![0; 60 << 20], 1).unwrap();
        assert!(zeros.len() < 10_000);
        for (declared, len) in [(60 << 20, zeros.len()), (MAX_BATCH_LEN + 1, 1 << 20), (2 << 20, 10)] {
            let mut content = zeros.clone();
            content.resize(len, 0);
            let refused = decode(&compressed(declared, &content)).unwrap_err();
            assert!(matches!(refused, DecodeError::TooLarge { .. }), "{refused}");
        }
        // The declared length is far below the actual one.
        assert_eq!(decode(&compressed(1000, &zeros)), Err(DecodeError::Invalid("compressed payload")));
    }

    #[test]
    fn malformed_compressed_frames_are_rejected() {
        let plain = batch(b"some text ".repeat(100)).encode();
        let good = pack(&plain, Effort::Little).unwrap();
        for len in HEADER_LEN..good.len() {
            let mut cut = good[..len].to_vec();
            let rest = (len - HEADER_LEN) as u32;
            cut[2..HEADER_LEN].copy_from_slice(&rest.to_be_bytes());
            assert!(decode(&cut.into()).is_err(), "cut to {len} bytes");
        }
        let content = good.slice(HEADER_LEN + PREFIX_LEN..);
        assert_eq!(decode(&compressed(plain.len(), &content)), Err(DecodeError::Invalid("uncompressed length")));
        let mut other = good.to_vec();
        other[1] = 2 | COMPRESSED;
        assert!(decode(&other.into()).is_err(), "only batches may be compressed");
    }
}
