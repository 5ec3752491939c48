//! Batches as honest providers send them, and as they arrive.

use bytes::Bytes;
use rhio_core::codec::Decoder;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::{CanonicalRecord, RecordParts, SourceRecord};
use rhio_core::wire::{Batch, Frame, FrameHeader, HEADER_LEN, Slot};

/// A batch with every record.
pub fn whole(operation: &Operation, records: &[SourceRecord]) -> Batch {
    let slots = records.iter().map(|r| present(&r.record)).collect();
    Batch { operation: operation.raw().clone(), slots, omission: None }
}

/// A record's slot.
pub fn present(record: &CanonicalRecord) -> Slot {
    let (record, parts) = CanonicalRecord::read(&mut Decoder::new(record.as_bytes().clone())).expect("a record");
    Slot::Present(record, parts)
}

/// Over the wire.
pub fn travel(batch: Batch) -> Batch {
    let encoded = Frame::Batch(batch.clone()).encode();
    let Some(Frame::Batch(arrived)) = read(&encoded) else { panic!("a batch does not arrive") };
    assert_eq!(arrived, batch);
    arrived
}

/// What arrives of a frame's bytes, if that is one.
pub fn read(bytes: &Bytes) -> Option<Frame> {
    let header = FrameHeader::decode(*bytes.first_chunk::<HEADER_LEN>()?).ok()?;
    Frame::decode(header, bytes.slice(HEADER_LEN..)).ok()
}

/// A slot that leaves a record out, with the proof of its subject.
pub fn proven(record: &CanonicalRecord) -> Slot {
    Slot::Proven(Bytes::copy_from_slice(record.subject()), record.proof())
}

/// A record's canonical bytes, put together again from what was handed out.
pub fn recompose(parts: &RecordParts) -> CanonicalRecord {
    CanonicalRecord::encode(&parts.subject, &parts.headers, &parts.payload).expect("a record")
}
