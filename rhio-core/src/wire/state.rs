//! The encoding of [`LogState`].

use bytes::{BufMut, BytesMut};

use super::fields::{HEAD_LEN, put_position, read_head, read_position};
use crate::codec::{DecodeError, Decoder};
use crate::log::catalog::progress::{MAX_TOLD, MAX_TOLD_LEN, Progress};
use crate::log::descriptor::{LogDescriptor, MAX_DESCRIPTOR_LEN};
use crate::log::record::Position;
use crate::log::total::Total;
pub use crate::log::watch::LogState;

pub(super) const MAX_LOG_STATE_LEN: usize = MAX_DESCRIPTOR_LEN + 1 + HEAD_LEN + 16 + 16 + 8 + MAX_TOLD_LEN;

const CLOSED: u8 = 1;
const HAS_HEAD: u8 = 2;
const PENDING_KNOWN: u8 = 4;
const CONSUMED: u8 = 8;
const HAS_PROGRESS: u8 = 16;
const ALL_FLAGS: u8 = CLOSED | HAS_HEAD | PENDING_KNOWN | CONSUMED | HAS_PROGRESS;

impl LogState {
    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_slice(&self.descriptor.encode());
        let flag = |set: bool, bit: u8| if set { bit } else { 0 };
        out.put_u8(
            flag(self.closed, CLOSED)
                | flag(self.head.is_some(), HAS_HEAD)
                | flag(self.pending.is_some(), PENDING_KNOWN)
                | flag(self.consumed, CONSUMED)
                | flag(self.settled.is_some(), HAS_PROGRESS),
        );
        if let Some(head) = self.head {
            head.put(out);
        }
        if self.descriptor.source().is_some() {
            put_position(out, self.through);
        }
        out.put_u64(self.total.items);
        out.put_u64(self.total.bytes);
        if let Some(pending) = self.pending {
            out.put_u64(pending);
        }
        if let Some(settled) = &self.settled {
            settled.put(out, MAX_TOLD);
        }
    }

    pub(super) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let descriptor = LogDescriptor::read(reader)?;
        let flags = reader.u8("log flags")?;
        if flags > ALL_FLAGS {
            return Err(DecodeError::Invalid("log flags"));
        }
        let head = if flags & HAS_HEAD != 0 { Some(read_head(reader)?) } else { None };
        let through = if descriptor.source().is_some() { read_position(reader)? } else { Position::default() };
        let total = Total { items: reader.u64("items")?, bytes: reader.u64("bytes")? };
        let pending = if flags & PENDING_KNOWN != 0 { Some(reader.u64("pending")?) } else { None };
        let settled = if flags & HAS_PROGRESS != 0 { Some(Progress::read(reader, MAX_TOLD)?) } else { None };
        let closed = flags & CLOSED != 0;
        let consumed = flags & CONSUMED != 0;
        Ok(Self { descriptor, closed, head, through, total, pending, consumed, settled })
    }
}
