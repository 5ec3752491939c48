//! Frame headers by protocol version, and the optional fields that version 2 allows in front of a payload.
//!
//! With [`HAS_FIELDS`] set in the kind, the payload starts with a length u16 and that many bytes of fields, each a tag
//! u16, a length u16 and a value. No tag is assigned, so all are skipped. `VERSION`, a frame's first byte, is the frame
//! format and not the protocol version.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::wire::{Frame, FrameHeader, HEADER_LEN, VERSION};

use super::version::Version;

/// The stream error code for an unknown request. It shares the number space of [`rhio_core::wire::CloseCode`], which
/// reads it as `Unavailable`.
pub const UNSUPPORTED: u32 = 11;
/// Most bytes of optional fields in one frame.
pub const MAX_FIELDS_LEN: usize = 4096;
/// Most bytes that optional fields add to a payload.
pub(super) const MAX_FIELDS_OVERHEAD: usize = 2 + MAX_FIELDS_LEN;
const HAS_FIELDS: u8 = 0x40;

/// A frame header whose length is within the bound of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Without [`HAS_FIELDS`].
    pub(super) kind: u8,
    has_fields: bool,
    /// Bytes that follow, including optional fields.
    pub len: usize,
}

impl Header {
    /// Reads the header of a [`Frame`].
    pub fn decode(bytes: [u8; HEADER_LEN], version: Version) -> Result<Self, DecodeError> {
        let header = Self::unchecked(bytes, version)?;
        let fields = if header.has_fields { MAX_FIELDS_OVERHEAD } else { 0 };
        header.plain(header.len.saturating_sub(fields))?;
        Ok(header)
    }

    /// Reads the `len` bytes that follow the header.
    pub fn frame(self, payload: Bytes) -> Result<Frame, DecodeError> {
        let payload = self.skip_fields(payload)?;
        Frame::decode(self.plain(payload.len())?, payload)
    }

    /// Reads a header of any kind and length.
    pub(super) fn unchecked(bytes: [u8; HEADER_LEN], version: Version) -> Result<Self, DecodeError> {
        let [format, kind, len @ ..] = bytes;
        if format != VERSION {
            return Err(DecodeError::Version { what: "frame", got: format, known: VERSION });
        }
        let has_fields = version >= Version::V2 && kind & HAS_FIELDS != 0;
        let kind = if has_fields { kind & !HAS_FIELDS } else { kind };
        Ok(Self { kind, has_fields, len: u32::from_be_bytes(len) as usize })
    }

    fn skip_fields(self, payload: Bytes) -> Result<Bytes, DecodeError> {
        if !self.has_fields {
            return Ok(payload);
        }
        let mut payload = Decoder::new(payload);
        let what = "length of optional fields";
        let len = usize::from(payload.u16(what)?);
        if len > MAX_FIELDS_LEN {
            return Err(DecodeError::TooLarge { what, got: len as u64, max: MAX_FIELDS_LEN as u64 });
        }
        let mut fields = Decoder::new(payload.take(len, "optional fields")?);
        while fields.remaining() > 0 {
            let what = "an optional field";
            let _tag = fields.u16(what)?;
            let len = fields.u16(what)?;
            fields.take(len.into(), what)?;
        }
        Ok(payload.peek())
    }

    /// The version 1 header of this kind with `len` bytes of payload.
    fn plain(self, len: usize) -> Result<FrameHeader, DecodeError> {
        let [a, b, c, d] = u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
        FrameHeader::decode([VERSION, self.kind, a, b, c, d])
    }
}

/// The payload of exactly one version 2 frame of this kind, without its optional fields.
pub(super) fn payload_of(kind: u8, frame: Bytes) -> Result<Bytes, DecodeError> {
    let head = frame.first_chunk().ok_or(DecodeError::Truncated("frame header"))?;
    let header = Header::unchecked(*head, Version::V2)?;
    if header.kind != kind {
        return Err(DecodeError::Invalid("frame kind"));
    }
    let mut rest = Decoder::new(frame.slice(HEADER_LEN..));
    let payload = header.skip_fields(rest.take(header.len, "frame payload")?)?;
    rest.finish().map(|()| payload)
}

/// Whether a stream's first frame failed to decode because it asks for something that a later release added: a kind of
/// frame, or a kind of log in `Watch`, `Seek` or `Pull`.
///
/// rhio-core's released `DecodeError` has no variant for these, so this matches its field names. The tests below pin
/// each one.
pub fn is_unknown_request(error: &DecodeError) -> bool {
    matches!(error, DecodeError::Invalid("frame kind" | "kind of interest" | "kind of pull"))
}

#[cfg(test)]
mod tests {
    use rhio_core::id::{LogId, OpSeq};
    use rhio_core::wire::{Interest, Pull, Want};

    use super::*;

    /// Neither a kind of frame nor a kind of log, and without [`HAS_FIELDS`].
    const UNASSIGNED: u8 = 0x3f;

    fn decode(frame: Vec<u8>) -> Result<Frame, DecodeError> {
        let frame = Bytes::from(frame);
        Header::decode(*frame.first_chunk().unwrap(), Version::V2)?.frame(frame.slice(HEADER_LEN..))
    }

    /// The error for a valid frame in which the byte `from_end` bytes before the end is replaced.
    fn error_with(frame: &Frame, from_end: usize, byte: u8) -> DecodeError {
        let mut bytes = frame.encode().to_vec();
        assert_eq!(decode(bytes.clone()).as_ref(), Ok(frame));
        let index = bytes.len() - from_end;
        bytes[index] = byte;
        decode(bytes).unwrap_err()
    }

    #[test]
    fn unknown_frame_kind_is_an_unknown_request() {
        let error = decode(vec![VERSION, UNASSIGNED, 0, 0, 0, 0]).unwrap_err();
        assert_eq!(error, DecodeError::Invalid("frame kind"));
        assert!(is_unknown_request(&error));
    }

    #[test]
    fn unknown_log_kind_in_watch_or_seek_is_an_unknown_request() {
        let author = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let interest = Interest::Bucket("abc".to_owned());
        for frame in [Frame::Watch(interest.clone()), Frame::Seek { author, interest }] {
            // The kind precedes the name and its length u16.
            let error = error_with(&frame, 1 + 2 + 3, UNASSIGNED);
            assert_eq!(error, DecodeError::Invalid("kind of interest"));
            assert!(is_unknown_request(&error));
        }
    }

    #[test]
    fn unknown_log_kind_in_pull_is_an_unknown_request() {
        let pull = Pull { log: LogId::from_bytes([1; 32]), next: OpSeq(0), held: None, want: Want::Bucket };
        let error = error_with(&Frame::Pull(pull), 1, UNASSIGNED);
        assert_eq!(error, DecodeError::Invalid("kind of pull"));
        assert!(is_unknown_request(&error));
    }

    #[test]
    fn malformed_known_request_is_not_an_unknown_request() {
        // The bucket's name is not UTF-8.
        let error = error_with(&Frame::Watch(Interest::Bucket("abc".to_owned())), 1, 0xff);
        assert!(!is_unknown_request(&error), "{error}");
    }
}
