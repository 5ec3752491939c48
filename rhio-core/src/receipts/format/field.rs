//! Field encodings that both formats use.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder};

/// Checks a length or count against its limit.
pub(crate) fn bounded(got: impl Into<u64>, max: usize, what: &'static str) -> Result<usize, DecodeError> {
    let got = got.into();
    let max = max as u64;
    if got > max { Err(DecodeError::TooLarge { what, got, max }) } else { Ok(got as usize) }
}

/// Reads a byte that is 0 or 1.
pub(crate) fn flag(reader: &mut Decoder, what: &'static str) -> Result<bool, DecodeError> {
    match reader.u8(what)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Invalid(what)),
    }
}

/// Reads up to `max` bytes after their 16-bit length.
pub(crate) fn bytes16(reader: &mut Decoder, max: usize, what: &'static str) -> Result<Bytes, DecodeError> {
    let len = bounded(reader.u16(what)?, max, what)?;
    reader.take(len, what)
}

/// Appends bytes after their 16-bit length. Every such field has a lower limit of its own.
pub(crate) fn put_bytes16(out: &mut BytesMut, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u16::MAX));
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}
