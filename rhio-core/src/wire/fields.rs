//! Constants and field encodings that several frames share.

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::{OpHash, SourceSeq};
use crate::log::operation::Head;
use crate::log::record::Position;

/// Length of a frame header.
pub const HEADER_LEN: usize = 6;
/// The kind byte of a batch frame.
pub(super) const BATCH: u8 = 4;
pub(super) const HEAD_LEN: usize = 8 + 32;

pub(super) fn read_head(reader: &mut Decoder) -> Result<Head, DecodeError> {
    Head::read(reader, "operation number", "operation hash")
}

pub(super) fn put_hash(out: &mut BytesMut, hash: Option<OpHash>) {
    out.put_u8(u8::from(hash.is_some()));
    if let Some(hash) = hash {
        out.put_slice(hash.as_bytes());
    }
}

pub(super) fn read_hash(reader: &mut Decoder) -> Result<Option<OpHash>, DecodeError> {
    if reader.flag("held flag")? { Ok(Some(OpHash::from_bytes(reader.array32("held hash")?))) } else { Ok(None) }
}

pub(super) fn put_position(out: &mut BytesMut, position: Position) {
    out.put_u64(position.seq.0);
    out.put_u64(position.time);
}

pub(super) fn read_position(reader: &mut Decoder) -> Result<Position, DecodeError> {
    Ok(Position { seq: SourceSeq(reader.u64("sequence")?), time: reader.u64("time")? })
}
