//! The framing of extensions: the requests and responses of optional protocol features. A frame is the format version
//! u8, its kind u8, the payload's length u32, and the payload, which each feature defines.

use bytes::Bytes;
use rhio_core::codec::DecodeError;
use rhio_core::wire::{HEADER_LEN, VERSION};

use super::header::{Header, MAX_FIELDS_OVERHEAD, payload_of};
use super::version::Version;

/// The lowest kind that is not a [`rhio_core::wire::Frame`].
const FIRST_KIND: u8 = 17;

/// The kind of the frame that starts with this header, if it is an extension.
pub fn kind(header: [u8; HEADER_LEN]) -> Option<u8> {
    Header::unchecked(header, Version::V2).ok().map(|header| header.kind).filter(|kind| *kind >= FIRST_KIND)
}

/// The longest frame with a payload of at most `max_len` bytes. Optional fields, which `decode` skips, may precede it.
pub const fn max_frame_len(max_len: usize) -> usize {
    HEADER_LEN + MAX_FIELDS_OVERHEAD + max_len
}

/// A frame with its header.
pub fn encode(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

/// The payload of exactly one frame.
pub fn decode(kind: u8, max_len: usize, frame: Bytes) -> Result<Bytes, DecodeError> {
    let payload = payload_of(kind, frame)?;
    if payload.len() > max_len {
        return Err(DecodeError::TooLarge { what: "frame payload", got: payload.len() as u64, max: max_len as u64 });
    }
    Ok(payload)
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
