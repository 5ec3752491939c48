//! The frames that start a request for an object's content with a priority. An iroh-blobs request follows on the same
//! stream. A node sends [`ZSTD_REQUEST`]. It also serves [`REQUEST`] and `Frame::Blob`, which has the lowest priority,
//! because 0.6 uses the plain form until this node's capabilities have arrived.

use rhio_core::codec::DecodeError;

use crate::priority::Priority;

/// The kind of the request frame.
pub const REQUEST: u8 = 20;
/// Like [`REQUEST`], but the response comes in chunks that the provider may compress.
pub const ZSTD_REQUEST: u8 = 31;
/// The kind of the frames that precede the response to a `Priority::User` request, a read that a user waits for.
pub const STATUS: u8 = 21;
/// The payload length of all these frames.
pub const PAYLOAD_LEN: usize = 1;
/// The status payload after which the response follows.
pub const READY: [u8; PAYLOAD_LEN] = [0];
/// The status payload while the provider rebuilds the object's hash tree.
pub const HASHING: [u8; PAYLOAD_LEN] = [1];

pub fn encode(priority: Priority) -> [u8; PAYLOAD_LEN] {
    [priority as u8]
}

/// Reads a request's payload. An unknown priority is the lowest.
pub fn decode(payload: &[u8]) -> Result<Priority, DecodeError> {
    match payload {
        [2] => Ok(Priority::User),
        [1] => Ok(Priority::Live),
        [_] => Ok(Priority::History),
        _ => Err(DecodeError::Invalid("content priority")),
    }
}
