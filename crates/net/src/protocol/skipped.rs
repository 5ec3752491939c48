//! A subscriber's notice to the publisher of a work queue that it has skipped the messages up to a position. It is sent
//! after the `Pull` frame that starts replication, and before any `Applied` frame, which reports progress. The
//! publisher then keeps those messages in the queue, although that progress would otherwise make it acknowledge them.
//! The payload is the stream sequence u64 and the timestamp u64.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;

/// The kind of its frame.
pub const NOTICE: u8 = 38;
/// The bytes of its payload.
pub const LEN: usize = 16;

pub fn encode(through: Position) -> Vec<u8> {
    [through.seq.0.to_be_bytes(), through.time.to_be_bytes()].concat()
}

pub fn decode(payload: Bytes) -> Result<Position, DecodeError> {
    let mut payload = Decoder::new(payload);
    Ok(Position { seq: SourceSeq(payload.u64("sequence")?), time: payload.u64("timestamp")? })
}
