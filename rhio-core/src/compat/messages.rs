//! The released names of log and message methods.

use crate::id::{LocalSeq, SourceSeq};
use crate::log::descriptor::LogDescriptor;
use crate::log::omission::Omission;
use crate::log::operation::Operation;
use crate::log::record::{Position, SourceRecord};
use crate::messages::headers::{Stamp, TtlPolicy};
use crate::messages::publisher::signer::{LossCheckpoint, LossEstimator, ReclaimOutcome, Signer, SourceSnapshot};
use crate::messages::select::{Selected, Selection};
use crate::messages::subscriber::applier::{Applier, FoundRecords, LossBounds, Lost};
use crate::messages::subscriber::window::Window;

impl LogDescriptor {
    #[deprecated(note = "use `incarnation`")]
    pub fn life(&self) -> String {
        self.incarnation()
    }
}

impl Stamp {
    #[deprecated(note = "use `put_conditional`")]
    pub fn put_behind(
        &self,
        out: &mut Vec<u8>,
        block: &[u8],
        index: usize,
        position: Position,
        lifetimes: TtlPolicy,
        last: Option<LocalSeq>,
    ) {
        self.put_conditional(out, block, index, position, lifetimes, last);
    }

    #[deprecated(note = "use `fits`")]
    pub fn has_room(&self, block: &[u8], index: usize, position: Position, lifetimes: TtlPolicy) -> bool {
        self.fits(block, index, position, lifetimes)
    }
}

impl Signer {
    #[deprecated(note = "use `sign_batch`")]
    pub fn seal(&mut self, now: u64) -> Option<&Operation> {
        self.sign_batch(now)
    }

    #[deprecated(note = "use `has_capacity`")]
    pub fn has_room(&self) -> bool {
        self.has_capacity()
    }

    #[deprecated(note = "use `has_capacity_within`")]
    pub fn has_room_within(&self, limit: usize) -> bool {
        self.has_capacity_within(limit)
    }

    #[deprecated(note = "use `queued_memory`")]
    pub fn held(&self) -> usize {
        self.queued_memory()
    }

    #[deprecated(note = "use `record_possible_losses`")]
    pub fn doubt(&mut self, count: u64) {
        self.record_possible_losses(count);
    }
}

impl LossEstimator {
    #[deprecated(note = "use `delivered`")]
    pub fn came(&mut self, seq: SourceSeq) {
        self.delivered(seq);
    }

    #[deprecated(note = "use `poll`")]
    pub fn look(&mut self, held: SourceSnapshot, is_idle: bool) -> u64 {
        self.poll(held, is_idle)
    }

    #[deprecated(note = "use `checkpoint`")]
    pub fn seen(&self) -> LossCheckpoint {
        self.checkpoint()
    }
}

impl ReclaimOutcome {
    #[deprecated(note = "use `is_conclusive`")]
    pub fn is_settled(self) -> bool {
        self.is_conclusive()
    }
}

impl Selection {
    #[deprecated(note = "use `mark_dropped`")]
    pub fn tell_gone(&self, operation: &Operation, selected: &mut [Selected], first: SourceSeq) {
        self.mark_dropped(operation, selected, first);
    }

    #[deprecated(note = "use `is_below_watermarks`")]
    pub fn is_below_floors(&self, position: Position) -> bool {
        self.is_below_watermarks(position)
    }

    #[deprecated(note = "use `select_at_replica`")]
    pub fn select_held(
        &self,
        operation: &Operation,
        records: &[SourceRecord],
        omission: Option<&Omission>,
    ) -> Vec<Selected> {
        self.select_at_replica(operation, records, omission)
    }
}

impl Applier {
    #[deprecated(note = "use `with_replica_provider`")]
    #[must_use]
    pub fn fed_by_holder(self, conceded: LossBounds) -> Self {
        self.with_replica_provider(conceded)
    }

    #[deprecated(note = "use `has_capacity`")]
    pub fn has_room(&self) -> bool {
        self.has_capacity()
    }

    #[deprecated(note = "use `possible_losses`")]
    pub fn unclear(&self) -> Lost {
        self.possible_losses()
    }

    #[deprecated(note = "use `staged_bytes`")]
    pub fn held(&self) -> usize {
        self.staged_bytes()
    }
}

impl FoundRecords {
    #[deprecated(note = "use `without_deletes`")]
    #[must_use]
    pub fn fixed(self) -> Self {
        self.without_deletes()
    }

    #[deprecated(note = "use `with_subject_limit`")]
    #[must_use]
    pub fn keeping(self, max_per_subject: usize) -> Self {
        self.with_subject_limit(max_per_subject)
    }
}

impl Window {
    #[deprecated(note = "use `capacity`")]
    pub fn room(&mut self, in_flight: u64, now: u64) -> u64 {
        self.capacity(in_flight, now)
    }
}
