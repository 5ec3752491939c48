//! A frame that precedes `Watch` or `Seek`, and restricts it to the logs of one source stream. The payload is the
//! stream's name.

use bytes::Bytes;
use rhio_core::codec::DecodeError;
use rhio_core::settings::streams::is_jetstream_name;

/// The kind of its frame.
pub const REQUEST: u8 = 51;
/// The most bytes of its payload.
pub const MAX_LEN: usize = 255;

pub fn decode(payload: Bytes) -> Result<String, DecodeError> {
    let name = String::from_utf8(payload.into()).ok();
    name.filter(|name| is_jetstream_name(name)).ok_or(DecodeError::Invalid("stream name"))
}
