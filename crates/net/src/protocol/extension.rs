//! The framing of extensions: the requests and responses that are no [`rhio_core::wire::Frame`]. A frame is the format
//! version u8, its kind u8, the payload's length u32, and the payload, which each feature defines.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::wire::{HEADER_LEN, VERSION};

/// The lowest kind that is not a [`rhio_core::wire::Frame`].
const FIRST_KIND: u8 = 17;

/// The kind of the frame that starts with this header, if it is an extension.
pub fn kind(header: [u8; HEADER_LEN]) -> Option<u8> {
    let [format, kind, ..] = header;
    (format == VERSION && kind >= FIRST_KIND).then_some(kind)
}

/// The longest frame with a payload of at most `max_len` bytes.
pub const fn max_frame_len(max_len: usize) -> usize {
    HEADER_LEN + max_len
}

/// A frame with its header.
pub fn encode(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

/// The payload of exactly one frame.
pub fn decode(kind: u8, max_len: usize, frame: Bytes) -> Result<Bytes, DecodeError> {
    let [format, found, len @ ..] = *frame.first_chunk::<HEADER_LEN>().ok_or(DecodeError::Truncated("frame header"))?;
    if format != VERSION {
        return Err(DecodeError::Version { what: "frame", got: format, known: VERSION });
    }
    if found != kind {
        return Err(DecodeError::Invalid("frame kind"));
    }
    let len = u32::from_be_bytes(len) as usize;
    if len > max_len {
        return Err(DecodeError::TooLarge { what: "frame payload", got: len as u64, max: max_len as u64 });
    }
    let mut rest = Decoder::new(frame.slice(HEADER_LEN..));
    let payload = rest.take(len, "frame payload")?;
    rest.finish().map(|()| payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_decodes_only_as_its_kind_and_within_its_bound() {
        let frame = encode(20, b"abc");
        assert_eq!(kind(*frame.first_chunk().unwrap()), Some(20));
        assert_eq!(decode(20, 3, frame.clone()).unwrap(), "abc");
        assert!(decode(20, 2, frame.clone()).is_err() && decode(21, 3, frame).is_err());
    }
}
