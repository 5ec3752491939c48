//! Helpers for serving a log of either kind: sending an operation with its records, and reading a replica's copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use rhio_core::codec::Decoder;
use rhio_core::id::OpSeq;
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::{CanonicalRecord, SourceRecord};
use rhio_core::log::session::Session;
use rhio_core::wire::select::Selected;
use rhio_core::wire::{Batch, CloseCode, Frame, Pull, Slot};

use super::store::Stored;
use crate::model::stream::Message;
use crate::nats::{Lost, Nats};
use crate::network::{Closed, Wire};

/// The subscriber cannot be served any longer.
pub struct Over;

impl From<Lost> for Over {
    fn from(_: Lost) -> Self {
        Self
    }
}

impl From<Closed> for Over {
    fn from(_: Closed) -> Self {
        Self
    }
}

/// The operations of a copy, by their numbers.
pub type Operations = BTreeMap<OpSeq, Operation>;

/// Reads a copy.
pub fn operations(stored: &[Message]) -> Operations {
    let operations = stored.iter().flat_map(|message| Stored::read(message).operations);
    operations.map(|operation| (operation.seq(), operation)).collect()
}

/// Where a copy ends.
pub fn head(operations: &Operations) -> Option<Head> {
    operations.values().next_back().map(Operation::head)
}

/// Begins to serve a copy from where the reader is.
pub fn open(operations: &Operations, pull: &Pull) -> Result<Session, Over> {
    let before = pull.next.0.checked_sub(1).and_then(|before| operations.get(&OpSeq(before))).map(Operation::hash);
    Session::open((pull.next, pull.previous), head(operations), before).map_err(|_| Over)
}

/// Records the subscriber's acknowledgements.
pub fn receive_acks(wire: &Wire, session: &mut Session) -> Result<(), Over> {
    while let Some(frame) = wire.receive()? {
        let Frame::Applied(head) = frame else { return Err(Over) };
        session.applied(head).map_err(|_| Over)?;
    }
    Ok(())
}

/// Leaves a reader that gets nothing more.
pub fn leave(nats: &Nats, wire: &Wire) {
    nats.close();
    wire.send(&Frame::Refused { code: CloseCode::Unavailable, reason: String::new() });
    wire.finish();
}

/// Sends an operation with what was selected of its records, and what its author has left out.
pub fn send(
    wire: &Wire,
    selected: &[Selected],
    operation: &Operation,
    records: &[SourceRecord],
    omission: Option<&SignedOmission>,
) {
    let slot = |selected: &Selected| match selected {
        Selected::Gone | Selected::Dropped => Slot::Gone,
        Selected::LeftOut | Selected::Outside => Slot::LeftOut,
        Selected::Proven(index) => {
            let record = &records[*index].record;
            Slot::Proven(Bytes::copy_from_slice(record.subject()), record.proof())
        }
        Selected::Record(index) => {
            let bytes = records[*index].record.as_bytes().clone();
            let (record, parts) = CanonicalRecord::read(&mut Decoder::new(bytes)).expect("a record of ours");
            Slot::Present(record, parts)
        }
    };
    let slots = selected.iter().map(slot).collect();
    let omission = omission.map(|omission| omission.raw().clone());
    wire.send(&Frame::Batch(Batch { operation: operation.raw().clone(), slots, omission }));
}
