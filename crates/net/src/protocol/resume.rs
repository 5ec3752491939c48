//! Resumes a batch frame of which a subscriber received only a prefix before its stream ended.
//!
//! The subscriber sends [`REQUEST`] in front of its next `Pull`. If the provider's first batch starts with the same
//! bytes, it sends [`RESPONSE`], followed by the rest of that frame. Otherwise it sends the batch as usual. The provider
//! thus vouches for the prefix, whoever sent it, and the completed frame is verified like any other.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::wire::packed::{self, Effort};

use super::compact;

pub const REQUEST: u8 = 48;
/// The bytes of its payload: the frame's kind u8, the prefix's length u32, and the prefix's BLAKE3 hash.
pub const REQUEST_LEN: usize = 37;
/// It has no payload.
pub const RESPONSE: u8 = 49;
/// Makes the next [`compact`] frame independent of earlier ones, so that another stream can reproduce it. No payload.
pub const COMPACT_RESET: u8 = 50;
/// The shortest plain batch that gets a [`COMPACT_RESET`]. A shorter one gains more from the history than a break loses.
pub const MIN_RESET_LEN: usize = 64 * 1024;

/// What completes an interrupted frame.
#[derive(Debug)]
pub struct Remainder {
    pub bytes: Bytes,
    /// The state after the frame, if it is a compact one.
    pub encoder: Option<Box<compact::Encoder>>,
}

/// Identifies the first bytes of a frame as it was sent, with its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The frame's kind, which tells how the batch was compressed.
    kind: u8,
    len: u32,
    hash: [u8; 32],
}

impl Request {
    /// `None` if the prefix ends before the frame's kind.
    pub fn of(prefix: &[u8]) -> Option<Self> {
        Some(Self { kind: *prefix.get(1)?, len: prefix.len().try_into().ok()?, hash: blake3::hash(prefix).into() })
    }

    /// Encodes a plain batch frame as the interrupted one was. `None` if no result starts with the prefix.
    pub fn remainder(&self, plain: &Bytes) -> Option<Remainder> {
        if plain.get(1) == Some(&self.kind) {
            return Some(Remainder { bytes: self.rest_of(plain)?, encoder: None });
        }
        // The level depended on the speed of the earlier connection.
        [Effort::Much, Effort::Little].into_iter().find_map(|effort| {
            let mut encoder = (self.kind == compact::KIND).then(Box::<compact::Encoder>::default);
            let frame = match &mut encoder {
                Some(encoder) => encoder.encode(plain, effort),
                None => packed::pack(plain, effort),
            };
            Some(Remainder { bytes: self.rest_of(&frame?)?, encoder })
        })
    }

    /// The rest of `frame`, if it starts with the prefix.
    fn rest_of(&self, frame: &Bytes) -> Option<Bytes> {
        let prefix = frame.get(..self.len as usize)?;
        (Self::of(prefix)? == *self).then(|| frame.slice(prefix.len()..))
    }

    pub fn encode(&self) -> Vec<u8> {
        [&[self.kind][..], &self.len.to_be_bytes(), &self.hash].concat()
    }

    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(payload);
        let kind = payload.u8("kind of the resumed frame")?;
        let len = payload.u32("prefix length")?;
        let hash = payload.array32("prefix hash")?;
        payload.finish().map(|()| Self { kind, len, hash })
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::wire::{Batch, Frame};

    use super::*;

    #[test]
    fn a_frame_is_completed_in_the_encoding_of_its_prefix() {
        let batch = |first: u32| {
            let text: String = (first..first + 5000).map(|number| format!("reading {} ", number * number)).collect();
            Frame::Batch(Batch::bare(text.into())).encode()
        };
        let plain = batch(0);
        let [little, much] = [Effort::Little, Effort::Much].map(|effort| packed::pack(&plain, effort).unwrap());
        for sent in [plain.clone(), little, much] {
            let request = Request::of(&sent[..1000]).unwrap();
            assert_eq!(request.remainder(&plain).unwrap().bytes, sent[1000..]);
            assert!(request.remainder(&batch(1)).is_none());
        }
    }

    #[test]
    fn a_request_has_a_fixed_layout() {
        let request = Request::of(b"\x03\x04abc").unwrap();
        let payload = request.encode();
        assert_eq!(payload, [&[4, 0, 0, 0, 5][..], blake3::hash(b"\x03\x04abc").as_bytes()].concat());
        assert_eq!(Request::decode(payload.clone().into()), Ok(request));
        assert!(Request::decode(payload[..REQUEST_LEN - 1].to_vec().into()).is_err());
        assert!(Request::decode([payload, vec![0]].concat().into()).is_err());
    }

    #[test]
    fn only_a_frame_with_the_same_prefix_is_resumed() {
        let request = Request::of(b"\x03\x04abc").unwrap();
        assert_eq!(request.rest_of(&Bytes::from("\x03\x04abcdef")).unwrap(), "def");
        assert_eq!(request.rest_of(&Bytes::from("\x03\x04abXdef")), None);
        assert_eq!(request.rest_of(&Bytes::from("\x03\x04ab")), None);
    }
}
