//! Encoding primitives for all of rhio's binary formats.
//!
//! Integers are big-endian and of fixed width unless a layout specifies `varint`: LEB128 of at most ten bytes. Only the
//! shortest form is valid, so each value has one encoding.

#![expect(clippy::indexing_slicing, reason = "the index is clamped to the string's length")]

use bytes::{Buf, BufMut, Bytes};
use thiserror::Error;

use crate::id::PublicKey;
use crate::subject::{Filter, MAX_SUBJECT_LEN};

/// Input that does not match its format.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ends inside the named field.
    #[error("is truncated at field '{0}'")]
    Truncated(&'static str),
    /// A length or count above what the format allows.
    #[error("exceeds a limit: {what} is {got}, maximum is {max}")]
    TooLarge {
        /// The field.
        what: &'static str,
        /// The decoded value.
        got: u64,
        /// The bound.
        max: u64,
    },
    /// The named field has an invalid value.
    #[error("has an invalid value in field '{0}'")]
    Invalid(&'static str),
    /// A kind of frame or of log that a later release may have added.
    #[error("has an unknown {0}")]
    UnknownKind(&'static str),
    /// An unsupported format version.
    #[error("has unsupported {what} format version {got}; this build supports version {known}")]
    Version {
        /// The format.
        what: &'static str,
        /// The version found.
        got: u8,
        /// The supported version.
        known: u8,
    },
    /// The number of unexpected bytes after the last field.
    #[error("has {0} unexpected trailing bytes")]
    Trailing(usize),
}

/// A bounds-checked cursor. Slices share the buffer; nothing is copied.
#[derive(Debug)]
pub struct Decoder {
    bytes: Bytes,
}

impl Decoder {
    /// Starts at the first byte.
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes }
    }

    /// How many bytes are left.
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// The remaining bytes, without consuming them.
    pub fn peek(&self) -> Bytes {
        self.bytes.clone()
    }

    /// The next `len` bytes.
    ///
    /// # Errors
    /// When fewer are left.
    pub fn take(&mut self, len: usize, what: &'static str) -> Result<Bytes, DecodeError> {
        if self.bytes.len() < len {
            return Err(DecodeError::Truncated(what));
        }
        Ok(self.bytes.split_to(len))
    }

    /// One byte.
    ///
    /// # Errors
    /// If the input is truncated.
    pub fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        self.bytes.try_get_u8().map_err(|_| DecodeError::Truncated(what))
    }

    /// Two bytes, big-endian.
    ///
    /// # Errors
    /// If the input is truncated.
    pub fn u16(&mut self, what: &'static str) -> Result<u16, DecodeError> {
        self.bytes.try_get_u16().map_err(|_| DecodeError::Truncated(what))
    }

    /// Four bytes, big-endian.
    ///
    /// # Errors
    /// If the input is truncated.
    pub fn u32(&mut self, what: &'static str) -> Result<u32, DecodeError> {
        self.bytes.try_get_u32().map_err(|_| DecodeError::Truncated(what))
    }

    /// Eight bytes, big-endian.
    ///
    /// # Errors
    /// If the input is truncated.
    pub fn u64(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        self.bytes.try_get_u64().map_err(|_| DecodeError::Truncated(what))
    }

    /// Thirty-two bytes: a hash or a key.
    ///
    /// # Errors
    /// If the input is truncated.
    pub fn array32(&mut self, what: &'static str) -> Result<[u8; 32], DecodeError> {
        let mut out = [0; 32];
        self.bytes.try_copy_to_slice(&mut out).map_err(|_| DecodeError::Truncated(what))?;
        Ok(out)
    }

    /// A varint in its shortest form.
    ///
    /// # Errors
    /// If it is truncated, overflows `u64` or is not in its shortest form.
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for shift in (0..70).step_by(7) {
            let byte = self.u8(what)?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return Err(DecodeError::Invalid(what));
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                if byte == 0 && shift > 0 {
                    return Err(DecodeError::Invalid(what));
                }
                return Ok(value);
            }
        }
        Err(DecodeError::Invalid(what))
    }

    /// A UTF-8 string of at most `max` bytes, with a 16-bit length prefix.
    ///
    /// # Errors
    /// Too long, truncated, or not UTF-8.
    pub fn string16(&mut self, max: usize, what: &'static str) -> Result<String, DecodeError> {
        let bytes = self.bytes16(max, what)?;
        // Copy, because converting the last slice of a buffer in place would keep its whole allocation.
        String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Invalid(what))
    }

    /// At most `max` bytes, with a 16-bit length prefix.
    pub(crate) fn bytes16(&mut self, max: usize, what: &'static str) -> Result<Bytes, DecodeError> {
        let len = bounded(self.u16(what)?, max, what)?;
        self.take(len, what)
    }

    /// A byte that must be 0 or 1.
    pub fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid(what)),
        }
    }

    /// Checks that the next byte, `field`, is the `known` version of the format `what`.
    pub(crate) fn version(&mut self, field: &'static str, what: &'static str, known: u8) -> Result<(), DecodeError> {
        let got = self.u8(field)?;
        if got == known { Ok(()) } else { Err(DecodeError::Version { what, got, known }) }
    }

    /// Thirty-two bytes that must be a point on the curve.
    pub(crate) fn public_key(&mut self, what: &'static str) -> Result<PublicKey, DecodeError> {
        PublicKey::from_bytes(self.array32(what)?).map_err(|_| DecodeError::Invalid(what))
    }

    /// A subject filter, with a 16-bit length prefix.
    pub fn filter(&mut self) -> Result<Filter, DecodeError> {
        Filter::parse(&self.string16(MAX_SUBJECT_LEN, "filter")?).map_err(|_| DecodeError::Invalid("filter"))
    }

    /// Checks that all input is consumed.
    ///
    /// # Errors
    /// If there are trailing bytes.
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.bytes.is_empty() { Ok(()) } else { Err(DecodeError::Trailing(self.bytes.len())) }
    }
}

/// Checks a length or count against its limit.
pub fn bounded(got: impl Into<u64>, max: usize, what: &'static str) -> Result<usize, DecodeError> {
    let got = got.into();
    let max = max as u64;
    if got > max { Err(DecodeError::TooLarge { what, got, max }) } else { Ok(got as usize) }
}

/// Like [`bounded`], and rejects zero.
pub(crate) fn bounded_nonzero(got: u64, max: usize, what: &'static str) -> Result<usize, DecodeError> {
    if got == 0 { Err(DecodeError::Invalid(what)) } else { bounded(got, max, what) }
}

/// Appends a varint in its shortest form.
pub fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8((value as u8 & 0x7f) | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Parses ASCII decimal digits. Returns `None` for empty input, any other character, or overflow.
pub fn decimal(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() {
        return None;
    }
    let value = |digit: &u8| Some(u64::from(digit.wrapping_sub(b'0'))).filter(|value| *value <= 9);
    // Nineteen digits cannot overflow. Skipping the checks matters, because each message carries about fifty digits.
    let (safe, rest) = digits.split_at(digits.len().min(19));
    let number = safe.iter().try_fold(0, |number, digit| Some(number * 10 + value(digit)?))?;
    rest.iter().try_fold(number, |number: u64, digit| number.checked_mul(10)?.checked_add(value(digit)?))
}

/// Appends a number in decimal digits.
pub fn put_decimal(out: &mut impl BufMut, number: u64) {
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends a string with a 16-bit length prefix. The caller must check the length: a longer string is truncated.
pub fn put_string16(out: &mut impl BufMut, text: &str) {
    debug_assert!(text.len() <= usize::from(u16::MAX));
    let len = text.len().min(usize::from(u16::MAX));
    out.put_u16(len as u16);
    out.put_slice(&text.as_bytes()[..len]);
}

/// Appends bytes after their 16-bit length. Every such field has a lower limit of its own.
pub fn put_bytes16(out: &mut impl BufMut, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u16::MAX));
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn malformed_varints_are_rejected() {
        assert_eq!(Decoder::new(Bytes::from_static(&[0x80, 0])).varint("n"), Err(DecodeError::Invalid("n")));
        assert_eq!(Decoder::new(Bytes::from_static(&[0xff; 11])).varint("n"), Err(DecodeError::Invalid("n")));
        assert_eq!(Decoder::new(Bytes::from_static(&[0x80])).varint("n"), Err(DecodeError::Truncated("n")));
    }

    #[test]
    fn a_decoded_string_does_not_retain_the_input_buffer() {
        let mut bytes = vec![0; 1 << 20];
        put_string16(&mut bytes, "text");
        let mut reader = Decoder::new(bytes.into());
        reader.take(1 << 20, "others").unwrap();
        let text = reader.string16(10, "text").unwrap();
        assert_eq!((text.as_str(), text.capacity() < 100), ("text", true));
    }

    proptest! {
        #[test]
        fn varints_round_trip(value in any::<u64>()) {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            let mut reader = Decoder::new(out.into());
            prop_assert_eq!(reader.varint("n"), Ok(value));
            prop_assert_eq!(reader.finish(), Ok(()));
        }
    }
}
