//! A smaller encoding of message batches, for slow links.
//!
//! A batch is a signed operation, whose manifest lists the positions and digests of some messages, and one slot per
//! message, which holds the message or marks it as absent. The compact frame leaves out the fields that the receiver
//! can compute, such as the digests, or predict from the previous frame. The other fields are `numbers`, which
//! compress, and `opaque` keys, hashes and the signature. The slots are compressed against the history: the last slots
//! sent on this QUIC stream.
//!
//! Each stream has one [`Encoder`] and one [`Decoder`]. The decoder rebuilds the exact batch and verifies nothing: the
//! signature covers every computed field. `docs/design/protocol.md` has the layout.

mod operation;
mod section;

use bytes::{BufMut, Bytes};
use rhio_core::codec::{self, DecodeError};
use rhio_core::log::operation::Operation;
use rhio_core::wire::packed::Effort;
use rhio_core::wire::{Batch, Frame, FrameHeader, HEADER_LEN, VERSION};

use super::extension;
use operation::Prediction;
use section::History;

pub const KIND: u8 = 37;
/// The longest batch frame that is transcoded, and so the longest section (the slots or `numbers`, compressed apart).
pub const MAX_PLAIN_LEN: usize = 1024 * 1024;
pub const MAX_LEN: usize = MAX_PLAIN_LEN + 1024;
/// Larger messages gain too little from dropping their 32-byte digest.
const MAX_MEAN_SLOT_LEN: usize = 4096;
/// The kind of a plain batch frame.
const BATCH: u8 = 4;
/// The size of the length field that starts a plain batch.
const LENGTH_LEN: usize = 4;
/// The flag that empties the history before the frame is decoded. [`operation`] has the other flags.
const RESET: u8 = 1;

#[derive(Debug, Default)]
pub struct Encoder {
    previous: Option<Prediction>,
    history: History,
}

impl Encoder {
    /// The compact frame for a plain batch frame. `None`, with the state unchanged, when the plain one is to be sent: it
    /// is large, has no manifest, or would not be rebuilt exactly.
    pub fn encode(&mut self, frame: &Bytes, effort: Effort) -> Option<Bytes> {
        let header =
            frame.first_chunk::<HEADER_LEN>().filter(|head| head[1] == BATCH && frame.len() <= MAX_PLAIN_LEN)?;
        let Ok(Frame::Batch(batch)) = Frame::decode(FrameHeader::decode(*header).ok()?, frame.slice(HEADER_LEN..))
        else {
            return None;
        };
        let slots = frame.get(HEADER_LEN + LENGTH_LEN + batch.operation.len()..)?;
        if slots.len() > batch.slots.len().max(1) * MAX_MEAN_SLOT_LEN {
            return None;
        }
        let operation = Operation::read_stored(batch.operation).ok()?;
        let fields = operation::encode(&operation, &batch.slots, self.previous.as_ref())?;
        let mut out = Vec::with_capacity(256);
        out.put_u8(fields.flags | if self.history.is_empty() { RESET } else { 0 });
        section::put(&mut out, slots, self.history.as_bytes(), effort);
        section::put(&mut out, &fields.numbers, &[], effort);
        out.put_slice(&fields.opaque);
        if out.len() > MAX_LEN {
            return None;
        }
        self.previous = Some(fields.next);
        self.history.append_within_budget(slots);
        Some(extension::encode(KIND, &out))
    }

    /// Frees the history. The next frame resets the receiver's too.
    pub fn release(&mut self) {
        self.history = History::default();
    }
}

#[derive(Debug)]
pub struct Decoded {
    /// As the sender had it, not verified.
    pub batch: Batch,
    /// Bytes that the left-out fields would have taken.
    pub elided: usize,
    /// Bytes that zstd saved.
    pub compressed: usize,
}

#[derive(Debug, Default)]
pub struct Decoder {
    previous: Option<Prediction>,
    history: History,
}

impl Decoder {
    /// Rebuilds a batch from a frame's payload. An error ends the stream.
    pub fn decode(&mut self, payload: Bytes) -> Result<Decoded, DecodeError> {
        let wire_len = payload.len();
        let mut reader = codec::Decoder::new(payload);
        let flags = reader.u8("compact flags")?;
        if flags & !(RESET | operation::FLAGS) != 0 {
            return Err(DecodeError::Invalid("compact flags"));
        }
        if flags & RESET != 0 {
            self.history = History::default();
        }
        let (slots, saved_on_slots) = section::read(&mut reader, self.history.as_bytes())?;
        let (numbers, saved_on_numbers) = section::read(&mut reader, &[])?;
        let mut batch = read_slots(&slots)?;
        let (raw, next) = operation::decode(flags, numbers, reader, &batch.slots, self.previous.as_ref())?;
        self.previous = Some(next);
        self.history.append(&slots);
        let compressed = saved_on_slots + saved_on_numbers;
        let elided = (LENGTH_LEN + raw.len() + slots.len()).saturating_sub(wire_len + compressed);
        batch.operation = raw;
        Ok(Decoded { batch, elided, compressed })
    }
}

/// Decodes the part of a plain batch that follows its operation, by prefixing an empty operation.
fn read_slots(slots: &[u8]) -> Result<Batch, DecodeError> {
    let payload = Bytes::from([&[0; LENGTH_LEN], slots].concat());
    let [a, b, c, d] = (payload.len() as u32).to_be_bytes();
    match Frame::decode(FrameHeader::decode([VERSION, BATCH, a, b, c, d])?, payload)? {
        Frame::Batch(batch) => Ok(batch),
        _ => Err(DecodeError::Invalid("slots")),
    }
}

#[cfg(test)]
mod tests;
