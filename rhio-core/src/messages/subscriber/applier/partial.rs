//! What several holders have given of operations that none of them has whole.
//!
//! A holder that subscribed to less than is wanted here, or whose stream lost a record, has only a part of an operation. What
//! it has is kept, and the next holder's part completes it. So that holders are not changed for each operation, one that
//! lacks something is heard for a while about what comes behind it as well.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Applier, Violation};
use crate::id::{OpHash, OpSeq};
use crate::log::omission::SignedOmission;
use crate::log::operation::Operation;
use crate::wire::batch::{Batch, Slot};

/// Bytes that are kept; what belongs to a single operation may be more.
const MAX_BYTES: usize = 4 * 1024 * 1024;
/// Operations of which something is kept.
const MAX_OPERATIONS: usize = 64;
/// Omissions that are kept of one operation.
const MAX_OMISSIONS: usize = 8;

/// What is kept of one operation. Every part of it was verified.
#[derive(Debug)]
pub(super) struct Piece {
    operation: OpHash,
    slots: Vec<Slot>,
    omissions: Vec<SignedOmission>,
    bytes: usize,
}

impl Piece {
    /// What is known of a record that somebody does not have.
    pub(super) fn slot(&self, index: usize) -> Slot {
        self.slots.get(index).filter(|slot| is_given(slot)).cloned().unwrap_or(Slot::Gone)
    }

    /// Whether the author has left a record out.
    pub(super) fn omits(&self, index: usize) -> bool {
        self.omissions.iter().any(|omission| omission.said().has(index))
    }

    /// Whether it has done so because its stream had dropped it.
    pub(super) fn is_dropped(&self, index: usize) -> bool {
        self.omissions.iter().any(|omission| omission.said().is_dropped(index))
    }

    /// Adds another one's part. Returns whether there is anything new in it.
    fn add(&mut self, slots: Vec<Slot>, omission: Option<SignedOmission>, bytes: usize) -> bool {
        let mut is_new = false;
        for (known, slot) in self.slots.iter_mut().zip(slots) {
            if !is_given(known) && is_given(&slot) {
                *known = slot;
                is_new = true;
            }
        }
        if let Some(omission) = omission
            && self.omissions.len() < MAX_OMISSIONS
            && !self.omissions.contains(&omission)
        {
            self.omissions.push(omission);
            is_new = true;
        }
        self.bytes += if is_new { bytes } else { 0 };
        is_new
    }
}

fn is_given(slot: &Slot) -> bool {
    matches!(slot, Slot::Present(..) | Slot::Proven(..))
}

/// Parts of the operations of one log, for one subscription.
#[derive(Debug, Default)]
pub struct PartialOperations(BTreeMap<OpSeq, Piece>);

impl PartialOperations {
    /// Whether nothing is kept.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_room(&self) -> bool {
        self.0.len() < MAX_OPERATIONS && self.0.values().map(|piece| piece.bytes).sum::<usize>() < MAX_BYTES
    }

    /// What is kept of an operation.
    pub(super) fn of(&self, operation: &Operation) -> Option<&Piece> {
        self.0.get(&operation.seq()).filter(|piece| piece.operation == operation.hash())
    }

    /// Keeps what somebody has of an operation. Returns whether there is anything new in it.
    fn keep(&mut self, operation: &Operation, slots: Vec<Slot>, omission: Option<SignedOmission>) -> bool {
        let len = |slot: &Slot| match slot {
            Slot::Present(record, _) => record.as_bytes().len(),
            Slot::Proven(subject, _) => subject.len(),
            Slot::Gone | Slot::LeftOut => 0,
        };
        // What is kept shares the bytes of the frame that it came in, the operation's among them.
        let bytes = operation.raw().len() + slots.iter().map(len).sum::<usize>();
        // What comes next is needed first.
        while !self.has_room()
            && let Some(last) = self.0.last_entry().filter(|last| *last.key() > operation.seq())
        {
            last.remove();
        }
        let known = self.0.entry(operation.seq()).or_insert_with(|| Piece {
            operation: operation.hash(),
            slots: vec![Slot::Gone; slots.len()],
            omissions: Vec::new(),
            bytes: 0,
        });
        if known.operation != operation.hash() {
            *known = Piece { operation: operation.hash(), slots, omissions: omission.into_iter().collect(), bytes };
            return true;
        }
        known.add(slots, omission, bytes)
    }

    /// Drops what is applied.
    pub(super) fn forget(&mut self, through: OpSeq) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() <= through) {
            first.remove();
        }
    }
}

impl Applier {
    /// Goes on with what others have given before.
    #[must_use]
    pub fn with_pieces(self, pieces: PartialOperations) -> Self {
        Self { pieces, ..self }
    }

    /// What holders have given of operations that could not be applied yet.
    pub fn take_pieces(&mut self) -> PartialOperations {
        std::mem::take(&mut self.pieces)
    }

    /// What the author has signed to have left out for somebody who wants as much as is wanted here. Of itself it is
    /// believed without.
    pub(super) fn omitted(&self, operation: &Operation, raw: Option<&Bytes>) -> Option<SignedOmission> {
        let signed = SignedOmission::read(raw.filter(|_| self.holder.is_some())?.clone()).ok()?;
        let is_said = signed.by() == operation.author() && signed.said().concerns(operation.hash(), &self.filter);
        is_said.then_some(signed)
    }

    /// A holder does not have an operation whole: keeps what it has.
    pub(super) fn keep(&mut self, operation: &Operation, slots: Vec<Slot>, omission: Option<SignedOmission>) {
        if self.pieces.keep(operation, slots, omission) {
            let mut ahead = self.chain;
            ahead.advance(operation);
            self.ahead = Some(ahead);
        }
    }

    /// Whether it may help to hear what a holder has behind the operation that it does not have whole. Once there is
    /// nothing new in that, it does not.
    pub fn gathers(&self) -> bool {
        self.ahead.is_some() && self.pieces.has_room()
    }

    /// Keeps what a holder has of the next of those operations.
    ///
    /// # Errors
    /// When the batch can't be accepted.
    pub fn gather(&mut self, batch: Batch) -> Result<(), Violation> {
        let operation = Operation::verify(batch.operation)?;
        self.ahead.as_mut().ok_or(Violation::Flood)?.accept(&operation)?;
        let omission = self.omitted(&operation, batch.omission.as_ref());
        match self.check_slots(&operation, batch.slots.clone(), omission.as_ref()) {
            Ok(_) | Err(Violation::Lacking { .. }) => {}
            Err(violation) => return Err(violation),
        }
        self.pieces.keep(&operation, batch.slots, omission);
        Ok(())
    }
}
