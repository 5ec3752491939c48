//! Batches that travel compressed: where a link is slow, fewer bytes are worth the work.
//!
//! The highest bit of the header's kind is set, and the payload is the length that it has unpacked, u32, and the payload
//! itself as one zstd frame. Only batches travel so: nothing else is large.
//!
//! What arrives is not trusted. The length is checked before anything is unpacked, against the kind's bound and against
//! what has come: a few bytes can't claim much memory. What unpacks to more, or to less, is refused.

#![expect(clippy::indexing_slicing, reason = "a frame begins with its header")]

use bytes::{Buf, BufMut, Bytes, BytesMut};
use zstd::bulk::{Compressor, Decompressor};

use crate::codec::DecodeError;

use super::fields::{BATCH, HEADER_LEN};

/// The bit in the byte of the kind that says so.
pub(super) const PACKED: u8 = 0x80;
/// Payloads that are shorter are not worth it.
const LEAST: usize = 512;
/// Unpacked bytes that any packed payload may claim; an ordinary batch fits.
const FREE: usize = 1024 * 1024;
/// Beyond that, unpacked bytes for each byte that has come. Text reaches 20; what shrinks more is sent as it is.
const MAX_RATIO: usize = 100;
const LENGTH: usize = 4;

/// How much work is put into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Hundreds of megabytes a second.
    Little,
    /// Some tens of megabytes a second, for a path that takes far less.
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

fn is_allowed(unpacked: usize, packed: usize) -> bool {
    unpacked <= FREE.max(packed.saturating_mul(MAX_RATIO))
}

/// Whether a frame is of the kind and size that may get shorter.
pub fn is_worth_a_try(frame: &[u8]) -> bool {
    frame.len() >= HEADER_LEN + LEAST && frame[1] == BATCH
}

/// A whole batch frame, packed. `None` when it would not be at least an eighth shorter, or is no batch.
pub fn pack(frame: &Bytes, effort: Effort) -> Option<Bytes> {
    let (header, payload) = frame.split_first_chunk::<HEADER_LEN>().filter(|_| is_worth_a_try(frame))?;
    // With less room than the payload takes, packing fails as soon as it does not pay.
    let mut out = BytesMut::zeroed(HEADER_LEN + LENGTH + payload.len() / 8 * 7);
    let mut compressor = Compressor::new(effort.level()).ok()?;
    let packed = compressor.compress_to_buffer(payload, &mut out[HEADER_LEN + LENGTH..]).ok()?;
    if !is_allowed(payload.len(), packed) {
        return None;
    }
    out.truncate(HEADER_LEN + LENGTH + packed);
    let mut head = &mut out[..];
    head.put_u8(header[0]);
    head.put_u8(header[1] | PACKED);
    head.put_u32((LENGTH + packed) as u32);
    head.put_u32(payload.len() as u32);
    Some(out.freeze())
}

/// The payload that is in a packed one, of at most `max` bytes.
///
/// # Errors
/// When it claims more than is allowed, which is found out before anything is unpacked, or is not what it says.
pub(super) fn unpack(mut payload: Bytes, max: usize) -> Result<Bytes, DecodeError> {
    if payload.len() < LENGTH {
        return Err(DecodeError::Truncated("uncompressed length"));
    }
    let len = payload.get_u32() as usize;
    if len > max || !is_allowed(len, payload.len()) {
        let max = max.min(FREE.max(payload.len().saturating_mul(MAX_RATIO)));
        return Err(DecodeError::TooLarge { what: "compressed payload", got: len as u64, max: max as u64 });
    }
    let bad = |_| DecodeError::Invalid("compressed payload");
    let mut out = BytesMut::zeroed(len);
    let unpacked = Decompressor::new().and_then(|mut zstd| zstd.decompress_to_buffer(&payload, &mut out[..]));
    if unpacked.map_err(bad)? != len {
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

    /// Bytes that nothing makes shorter.
    fn random(len: usize) -> Vec<u8> {
        let mut out = vec![0; len];
        blake3::Hasher::new().finalize_xof().fill(&mut out);
        out
    }

    #[test]
    fn a_batch_comes_out_as_it_went_in() {
        let text = b"{\"temperature\": 21.5, \"state\": \"running\"}".repeat(100);
        for effort in [Effort::Little, Effort::Much] {
            let plain = batch(text.clone()).encode();
            let packed = pack(&plain, effort).unwrap();
            assert!(packed.len() < plain.len() / 4);
            assert_eq!(decode(&packed).unwrap(), batch(text.clone()));
        }
    }

    #[test]
    fn what_does_not_shrink_and_what_is_small_stays_as_it_is() {
        assert_eq!(pack(&batch(random(100_000)).encode(), Effort::Little), None);
        assert_eq!(pack(&batch(vec![0; 100]).encode(), Effort::Little), None);
        let refused = Frame::Refused { code: crate::wire::CloseCode::Refused, reason: "no ".repeat(300) };
        assert_eq!(pack(&refused.encode(), Effort::Little), None);
    }

    fn packed(claimed: usize, content: &[u8]) -> Bytes {
        let mut out = BytesMut::from(&[super::super::VERSION, BATCH | PACKED][..]);
        out.put_u32((LENGTH + content.len()) as u32);
        out.put_u32(claimed as u32);
        out.put_slice(content);
        out.freeze()
    }

    #[test]
    fn a_bomb_is_refused_before_it_is_unpacked() {
        let zeros = zstd::bulk::compress(&vec![0; 60 << 20], 1).unwrap();
        assert!(zeros.len() < 10_000);
        for (claimed, len) in [(60 << 20, zeros.len()), (MAX_BATCH_LEN + 1, 1 << 20), (2 << 20, 10)] {
            let mut content = zeros.clone();
            content.resize(len, 0);
            let refused = decode(&packed(claimed, &content)).unwrap_err();
            assert!(matches!(refused, DecodeError::TooLarge { .. }), "{refused}");
        }
        // It claims little and holds much.
        assert_eq!(decode(&packed(1000, &zeros)), Err(DecodeError::Invalid("compressed payload")));
    }

    #[test]
    fn what_is_not_what_it_says_is_refused() {
        let plain = batch(b"some text ".repeat(100)).encode();
        let good = pack(&plain, Effort::Little).unwrap();
        for len in HEADER_LEN..good.len() {
            let mut cut = good[..len].to_vec();
            let rest = (len - HEADER_LEN) as u32;
            cut[2..HEADER_LEN].copy_from_slice(&rest.to_be_bytes());
            assert!(decode(&cut.into()).is_err(), "cut to {len} bytes");
        }
        let content = good.slice(HEADER_LEN + LENGTH..);
        assert_eq!(decode(&packed(plain.len(), &content)), Err(DecodeError::Invalid("uncompressed length")));
        let mut other = good.to_vec();
        other[1] = 2 | PACKED;
        assert!(decode(&other.into()).is_err(), "only batches are packed");
    }
}
