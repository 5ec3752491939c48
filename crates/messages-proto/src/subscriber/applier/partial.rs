//! Assembles operations that no single replica has in full.
//!
//! A replica with a narrower filter, or whose stream lost a record, has only part of an operation. That part is
//! buffered until another replica completes it. To avoid switching providers for each operation, the applier first
//! reads ahead from the incomplete replica.

use std::collections::BTreeMap;

use bytes::Bytes;
use rhio_core::id::{OpHash, OpSeq};
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::Operation;
use rhio_core::wire::batch::{Batch, Slot};
use rhio_core::wire::violation::Violation;

use super::Applier;

/// Maximum buffered bytes. A single operation may exceed this.
const MAX_BYTES: usize = 4 * 1024 * 1024;
const MAX_OPERATIONS: usize = 64;
const MAX_OMISSIONS: usize = 8;

#[derive(Debug)]
pub(super) struct PartialOperation {
    operation: OpHash,
    slots: Vec<Slot>,
    omissions: Vec<SignedOmission>,
    bytes: usize,
}

impl PartialOperation {
    /// The buffered record or subject proof at `index`, otherwise [`Slot::Gone`].
    pub(super) fn slot(&self, index: usize) -> Slot {
        self.slots.get(index).filter(|slot| is_verified(slot)).cloned().unwrap_or(Slot::Gone)
    }

    /// Whether the author has left a record out.
    pub(super) fn omits(&self, index: usize) -> bool {
        self.omissions.iter().any(|omission| omission.statement().has(index))
    }

    /// Whether the author omitted the record because the source had dropped it.
    pub(super) fn is_dropped(&self, index: usize) -> bool {
        self.omissions.iter().any(|omission| omission.statement().is_dropped(index))
    }

    /// Merges another replica's part. Returns whether it added anything.
    fn add(&mut self, slots: Vec<Slot>, omission: Option<SignedOmission>, bytes: usize) -> bool {
        let mut is_new = false;
        for (known, slot) in self.slots.iter_mut().zip(slots) {
            if !is_verified(known) && is_verified(&slot) {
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

fn is_verified(slot: &Slot) -> bool {
    matches!(slot, Slot::Present(..) | Slot::Proven(..))
}

/// Parts of the operations of one log, for one subscription.
#[derive(Debug, Default)]
pub struct PartialOperations(BTreeMap<OpSeq, PartialOperation>);

impl PartialOperations {
    /// Whether nothing is buffered.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_capacity(&self) -> bool {
        self.0.len() < MAX_OPERATIONS && self.0.values().map(|partial| partial.bytes).sum::<usize>() < MAX_BYTES
    }

    pub(super) fn of(&self, operation: &Operation) -> Option<&PartialOperation> {
        self.0.get(&operation.seq()).filter(|partial| partial.operation == operation.hash())
    }

    /// Buffers a replica's part of an operation. Returns whether it added anything.
    fn buffer(&mut self, operation: &Operation, slots: Vec<Slot>, omission: Option<SignedOmission>) -> bool {
        let len = |slot: &Slot| match slot {
            Slot::Present(record, _) => record.as_bytes().len(),
            Slot::Proven(subject, _) => subject.len(),
            Slot::Gone | Slot::LeftOut => 0,
        };
        // The slots keep their whole frame allocated, including the operation's bytes.
        let bytes = operation.raw().len() + slots.iter().map(len).sum::<usize>();
        // Evict the latest operations, which are needed last.
        while !self.has_capacity()
            && let Some(last) = self.0.last_entry().filter(|last| *last.key() > operation.seq())
        {
            last.remove();
        }
        let known = self.0.entry(operation.seq()).or_insert_with(|| PartialOperation {
            operation: operation.hash(),
            slots: vec![Slot::Gone; slots.len()],
            omissions: Vec::new(),
            bytes: 0,
        });
        if known.operation != operation.hash() {
            let omissions = omission.into_iter().collect();
            *known = PartialOperation { operation: operation.hash(), slots, omissions, bytes };
            return true;
        }
        known.add(slots, omission, bytes)
    }

    /// Drops the applied operations, up to and including `through`.
    pub(super) fn remove_through(&mut self, through: OpSeq) {
        while let Some(first) = self.0.first_entry().filter(|first| *first.key() <= through) {
            first.remove();
        }
    }
}

impl Applier {
    /// Takes over the partial operations from earlier providers.
    #[must_use]
    pub fn with_pieces(self, partials: PartialOperations) -> Self {
        Self { partials, ..self }
    }

    /// Removes the buffered partial operations, for the next provider's applier.
    pub fn take_pieces(&mut self) -> PartialOperations {
        std::mem::take(&mut self.partials)
    }

    /// The omission that a replica forwarded, if the author signed it for this operation and a covering filter. `None`
    /// when the provider is the author, which needs no proof.
    pub(super) fn verified_omission(&self, operation: &Operation, raw: Option<&Bytes>) -> Option<SignedOmission> {
        let signed = SignedOmission::read(raw.filter(|_| self.replica.is_some())?.clone()).ok()?;
        let is_valid = signed.by() == operation.author() && signed.statement().concerns(operation.hash(), &self.filter);
        is_valid.then_some(signed)
    }

    /// Buffers an incomplete operation, and starts reading ahead if the replica added anything.
    pub(super) fn buffer(&mut self, operation: &Operation, slots: Vec<Slot>, omission: Option<SignedOmission>) {
        if self.partials.buffer(operation, slots, omission) {
            let mut read_ahead = self.chain;
            read_ahead.advance(operation);
            self.read_ahead = Some(read_ahead);
        }
    }

    /// Whether to keep reading ahead after an incomplete operation: the replica added new data, and the buffer has
    /// capacity.
    pub fn gathers(&self) -> bool {
        self.read_ahead.is_some() && self.partials.has_capacity()
    }

    /// Verifies and buffers the next read-ahead batch.
    ///
    /// # Errors
    /// When the batch is invalid or out of order, or the applier is not reading ahead.
    pub fn gather(&mut self, batch: Batch) -> Result<(), Violation> {
        let operation = Operation::verify(batch.operation)?;
        self.read_ahead.as_mut().ok_or(Violation::Flood)?.accept(&operation)?;
        let omission = self.verified_omission(&operation, batch.omission.as_ref());
        match self.check_slots(&operation, batch.slots.clone(), omission.as_ref()) {
            Ok(_) | Err(Violation::Lacking { .. }) => {}
            Err(violation) => return Err(violation),
        }
        self.partials.buffer(&operation, batch.slots, omission);
        Ok(())
    }
}
