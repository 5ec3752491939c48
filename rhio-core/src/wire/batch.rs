//! The payload of a batch frame: an operation and its records.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded, put_bytes16};
use crate::log::manifest::MAX_RECORDS;
use crate::log::omission::Omission;
use crate::log::operation::MAX_OPERATION_LEN;
use crate::log::record::{CanonicalRecord, MAX_RECORD_LEN, RecordParts, SubjectProof, read_subject};
use crate::statement;

/// A batch holds records of at most this many canonical bytes, or a single larger one.
pub const TARGET_BATCH_LEN: usize = 512 * 1024;
/// Maximum overhead of a slot beyond its record or subject: kind, subject length and proof.
const MAX_SLOT_LEN: usize = 1 + 2 + 32;
const MAX_OMISSION_LEN: usize = statement::max_len::<Omission>();
/// Longest payload of a batch frame.
pub const MAX_BATCH_LEN: usize =
    4 + MAX_OPERATION_LEN + MAX_RECORDS * MAX_SLOT_LEN + TARGET_BATCH_LEN + MAX_RECORD_LEN + 1 + 2 + MAX_OMISSION_LEN;

/// A batch's entry for one record of the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The provider's stream no longer has the record. That is final only if the provider is the author.
    Gone,
    /// The record and its decoded parts.
    Present(CanonicalRecord, RecordParts),
    /// The subscriber did not request the record, or already has it. Only the author can assert this: see
    /// [`Batch::omission`].
    LeftOut,
    /// The record's subject, which the subscriber did not request, with a proof that is valid from any provider.
    Proven(Bytes, SubjectProof),
}

/// An operation with the records that it covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The operation's bytes, not verified yet.
    pub operation: Bytes,
    /// One slot per record, in manifest order. Empty for a bucket and for log recovery.
    pub slots: Vec<Slot>,
    /// The author's signed statement of the omitted records, not verified yet.
    pub omission: Option<Bytes>,
}

/// Why a batch lacks a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent<'a> {
    /// The provider's stream no longer holds it.
    Gone,
    /// The subscriber did not ask for it, or has it.
    LeftOut,
    /// The subscriber did not ask for this subject.
    Proven(&'a [u8], SubjectProof),
}

/// A borrowed slot: a record, or the reason for its absence.
pub type SlotRef<'a> = Result<&'a CanonicalRecord, Absent<'a>>;

/// The encoded length of a batch without an omission, and without its records of more than `max_copied` bytes.
pub(super) fn copied_len<'a>(operation: &Bytes, slots: impl Iterator<Item = SlotRef<'a>>, max_copied: usize) -> usize {
    let slot_len = |slot: SlotRef<'_>| match slot {
        Ok(record) if record.as_bytes().len() <= max_copied => 1 + record.as_bytes().len(),
        Ok(_) | Err(Absent::Gone | Absent::LeftOut) => 1,
        Err(Absent::Proven(subject, _)) => MAX_SLOT_LEN + subject.len(),
    };
    4 + operation.len() + slots.map(slot_len).sum::<usize>()
}

/// Appends a batch, except for its records of more than `max_copied` bytes. Returns those, each with its offset in `out`.
pub(super) fn put_batch<'a>(
    out: &mut BytesMut,
    operation: &Bytes,
    slots: impl Iterator<Item = SlotRef<'a>>,
    max_copied: usize,
) -> Vec<(usize, Bytes)> {
    out.put_u32(operation.len() as u32);
    out.put_slice(operation);
    let mut large = Vec::new();
    for slot in slots {
        match slot.map(CanonicalRecord::as_bytes) {
            Ok(record) if record.len() <= max_copied => {
                out.put_u8(1);
                out.put_slice(record);
            }
            Ok(record) => {
                out.put_u8(1);
                large.push((out.len(), record.clone()));
            }
            Err(Absent::Gone) => out.put_u8(0),
            Err(Absent::LeftOut) => out.put_u8(2),
            Err(Absent::Proven(subject, proof)) => {
                out.put_u8(3);
                put_bytes16(out, subject);
                out.put_slice(proof.as_bytes());
            }
        }
    }
    large
}

/// Appends a signed omission after a batch's slots.
pub(super) fn put_omission(out: &mut BytesMut, omission: &Bytes) {
    out.put_u8(4);
    put_bytes16(out, omission);
}

impl Slot {
    pub(super) fn as_ref(&self) -> SlotRef<'_> {
        match self {
            Self::Gone => Err(Absent::Gone),
            Self::LeftOut => Err(Absent::LeftOut),
            Self::Proven(subject, proof) => Err(Absent::Proven(subject, *proof)),
            Self::Present(record, _) => Ok(record),
        }
    }
}

impl Batch {
    /// A batch without records, for a bucket or for log recovery.
    pub fn bare(operation: Bytes) -> Self {
        Self { operation, slots: Vec::new(), omission: None }
    }

    pub(super) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let len = bounded(reader.u32("operation length")?, MAX_OPERATION_LEN, "operation")?;
        let operation = reader.take(len, "operation")?;
        let mut slots = Vec::new();
        while reader.remaining() > 0 {
            let kind = reader.u8("slot")?;
            if kind == 4 {
                let omission = read_omission(reader)?;
                return Ok(Self { operation, slots, omission: Some(omission) });
            }
            if slots.len() == MAX_RECORDS {
                return Err(DecodeError::Trailing(reader.remaining() + 1));
            }
            slots.push(match kind {
                0 => Slot::Gone,
                1 => {
                    let (record, parts) = CanonicalRecord::read(reader)?;
                    Slot::Present(record, parts)
                }
                2 => Slot::LeftOut,
                3 => Slot::Proven(read_subject(reader)?, SubjectProof::from_bytes(reader.array32("proof")?)),
                _ => return Err(DecodeError::Invalid("slot")),
            });
        }
        Ok(Self { operation, slots, omission: None })
    }
}

/// Reads the omission, which must be the last field of the batch.
fn read_omission(reader: &mut Decoder) -> Result<Bytes, DecodeError> {
    let len = bounded(reader.u16("omission length")?, MAX_OMISSION_LEN, "omission")?;
    let omission = reader.take(len, "omission")?;
    reader.finish()?;
    Ok(omission)
}
