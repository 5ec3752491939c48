//! Verifies one author's log, and decides what is written to the destination stream.
//!
//! Invariant: **an operation is committed only after the destination has acknowledged all its records, and is
//! acknowledged to the provider only after the commit is stored**. A crash can therefore leave uncommitted records in
//! the destination, but never a commit without its records. On resume, the uncommitted records ([`FoundRecords`]) are
//! compared with the log: those in order are not written again, and those that follow a missing record are deleted and
//! rewritten in order.
//!
//! After any local NATS failure the applier is dropped, and the next one resumes at the last commit.

use std::collections::VecDeque;

use bytes::Bytes;
use rhio_core::id::{LocalSeq, LogId, OpSeq, PublicKey, SourceSeq};
use rhio_core::log::chain::Chain;
use rhio_core::log::commit::{Commit, pack};
use rhio_core::log::descriptor::Kind;
use rhio_core::log::manifest::{Losses, Manifest};
use rhio_core::log::omission::SignedOmission;
use rhio_core::log::operation::{Head, Operation, OperationError};
use rhio_core::log::record::{BatchHasher, Position};
use rhio_core::log::total::Total;
use rhio_core::sources::loss_bounds::LossBounds;
use rhio_core::subject::Filter;
use rhio_core::wire::batch::{Batch, Slot};
use rhio_core::wire::pull::{Pull, Want, Watermark};

mod cursor;
mod losses;
mod partial;

pub use cursor::Cursor;
pub use losses::PendingLosses;
pub use partial::PartialOperations;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::losses::Lost;
use rhio_core::wire::violation::Violation;

use crate::subscriber::found::is_before;
pub use crate::subscriber::found::{EarlyRecords, FoundRecords};

/// Maximum operations in flight to the destination.
pub const MAX_STAGED: usize = 64;
/// Canonical bytes in flight at which the applier applies backpressure.
pub const MAX_STAGED_BYTES: usize = 4 * 1024 * 1024;

/// The destination changes for one batch: deletes first, then writes.
#[derive(Debug)]
pub struct Write {
    /// Out-of-order messages to delete before writing, newest first. If a crash or power cut interrupted an
    /// oldest-first deletion, the deleted messages would appear expired, and would not be fetched again.
    pub delete: Vec<LocalSeq>,
    /// The operation that the records belong to.
    pub operation: Operation,
    /// The records to publish, in order. May be empty.
    pub records: Vec<Outgoing>,
    /// How many records are written out of order, because later ones cannot be deleted.
    pub late: u64,
}

/// A verified operation that is not committed yet.
#[derive(Debug)]
struct Staged {
    head: Head,
    raw: Bytes,
    /// The author's signed omission; may be empty.
    omission: Bytes,
    through: Position,
    total: Total,
    bytes: usize,
    lost: Lost,
    unclear: Lost,
    /// Lost records of the log, whether or not they match the filter.
    skipped: u64,
    /// The highest destination sequence of its records.
    found: LocalSeq,
    written: bool,
    /// It was written together with the next operation, whose `found` covers both. No commit may end between them.
    is_joined: bool,
}

/// Applies one log of one author under one subscription.
#[derive(Debug)]
pub struct Applier {
    chain: Chain,
    /// Position of the last record that the chain covers.
    through: Position,
    log_filter: Filter,
    filter: Filter,
    /// The filter covers the log's filter.
    covers_log: bool,
    watermarks: Vec<Watermark>,
    durable: Cursor,
    found: FoundRecords,
    last_found: Option<Position>,
    /// The range of `found` at the start, until a write passes it.
    early: Option<EarlyRecords>,
    staged: VecDeque<Staged>,
    staged_bytes: usize,
    committing: usize,
    /// Certain losses in the operations that this applier has committed.
    lost: Lost,
    /// Further possible losses in those operations.
    unclear: Lost,
    pending: PendingLosses,
    /// The last operation that predates the subscription.
    history: Option<OpSeq>,
    /// `None` if the provider is the author, so that any missing record is lost.
    replica: Option<LossBounds>,
    /// Verified parts of operations that no single replica has in full.
    partials: PartialOperations,
    /// The read-ahead position after a partial operation. Set only if the replica contributed new data.
    read_ahead: Option<Chain>,
}

impl Applier {
    /// Resumes at the checkpoint `durable`. `found` are the destination's records after it.
    pub fn new(
        origin: (PublicKey, LogId, Filter),
        filter: Filter,
        watermarks: Vec<Watermark>,
        durable: Cursor,
        found: FoundRecords,
    ) -> Self {
        let (author, log, log_filter) = origin;
        Self {
            chain: Chain::new(author, log, Kind::Messages).at(durable.head, durable.total),
            through: durable.through,
            covers_log: filter.covers(&log_filter),
            log_filter,
            filter,
            watermarks,
            durable,
            early: found.range(),
            found,
            last_found: None,
            staged: VecDeque::new(),
            staged_bytes: 0,
            committing: 0,
            lost: Lost::default(),
            unclear: Lost::default(),
            pending: PendingLosses::default(),
            history: None,
            replica: None,
            partials: PartialOperations::default(),
            read_ahead: None,
        }
    }

    /// Treats the provider as a replica. Its missing records may be available elsewhere, and it must prove every
    /// omission.
    #[must_use]
    pub fn with_replica_provider(self, conceded: LossBounds) -> Self {
        Self { replica: Some(conceded), ..self }
    }

    /// The pull request for the next operation.
    pub fn pull(&self) -> Pull {
        Pull {
            log: self.chain.log(),
            next: self.chain.next(),
            previous: self.chain.head().map(|head| head.hash),
            want: Want::Messages { filter: self.filter.clone(), watermarks: self.watermarks.clone() },
        }
    }

    /// The cursor that the state stream has acknowledged.
    pub fn durable(&self) -> Cursor {
        self.durable
    }

    /// Certain losses in the operations that this applier has committed.
    pub fn lost(&self) -> Lost {
        self.lost
    }

    /// Upper bound on further losses: messages that may not have matched the filter, or may never have existed.
    pub fn possible_losses(&self) -> Lost {
        self.unclear
    }

    /// Whether the applier can accept another batch.
    pub fn has_capacity(&self) -> bool {
        self.staged.len() < MAX_STAGED && self.staged_bytes < MAX_STAGED_BYTES
    }

    /// Canonical bytes of the uncommitted records.
    pub fn staged_bytes(&self) -> usize {
        self.staged_bytes
    }

    /// Whether so little is in flight that briefly delaying the commit causes no backpressure.
    pub fn is_light(&self) -> bool {
        self.staged.len() < MAX_STAGED / 2 && self.staged_bytes < MAX_STAGED_BYTES / 64
    }

    /// Whether every accepted operation is committed.
    pub fn is_idle(&self) -> bool {
        self.staged.is_empty()
    }

    /// Records that the provider has pruned the operations before `first`, whose records have left its stream.
    ///
    /// # Errors
    /// When `first` precedes the next operation, or the provider is a replica and another may have the operations.
    pub fn pruned(&mut self, first: OpSeq) -> Result<(), Violation> {
        let expected = self.chain.next();
        if first > expected && self.replica.is_some_and(|conceded| first > conceded.before) {
            return Err(Violation::Lacking { from: expected, until: first });
        }
        self.chain.skip_to(first).map_err(|_| Violation::Pruned { expected, got: first })
    }

    /// Verifies a batch and returns the destination changes. Call [`Applier::written`] once all are acknowledged.
    ///
    /// # Errors
    /// When the batch is invalid or incomplete. Nothing is applied, but a replica's partial batch is buffered.
    pub fn receive(&mut self, batch: Batch) -> Result<Write, Violation> {
        let mut write = self.accept(batch)?;
        self.place(&mut write);
        Ok(write)
    }

    /// The first half of [`Applier::receive`]: verifies a batch and returns every wanted record.
    ///
    /// Remove deliberately skipped records before [`Applier::place`], which treats any record that the destination
    /// lacks as a gap.
    ///
    /// # Errors
    /// See [`Applier::receive`].
    pub fn accept(&mut self, batch: Batch) -> Result<Write, Violation> {
        if !self.has_capacity() {
            return Err(Violation::Flood);
        }
        let operation = Operation::verify(batch.operation)?;
        self.check_order(&operation)?;
        let omission = self.verified_omission(&operation, batch.omission.as_ref());
        let is_partial = self.replica.is_some() && batch.slots.contains(&Slot::Gone);
        let part = is_partial.then(|| batch.slots.clone());
        let (wanted, bytes, gone) = match (self.check_slots(&operation, batch.slots, omission.as_ref()), part) {
            (Err(lacking @ Violation::Lacking { .. }), Some(part)) => {
                self.buffer(&operation, part, omission);
                return Err(lacking);
            }
            (checked, _) => checked?,
        };
        self.partials.remove_through(operation.seq());

        let (missing, unclear) = self.count_losses(&operation, gone);
        // Under a narrower filter, a lost record's subject is unknown, so the loss is only possible.
        let (lost, unclear) =
            if self.covers_log { (missing, unclear) } else { (Lost::default(), missing.plus(unclear)) };
        let is_history = Some(operation.seq()) <= self.history;
        let unclear = if is_history { Lost { unsigned: 0, unfetched: 0, ..unclear } } else { unclear };
        self.chain.advance(&operation);
        self.through = operation.through();
        self.staged_bytes += bytes;
        self.staged.push_back(Staged {
            head: operation.head(),
            raw: operation.raw().clone(),
            // Stored unverified: subscribers of this replica check the signature.
            omission: batch.omission.filter(|_| !self.covers_log).unwrap_or_default(),
            through: operation.through(),
            total: operation.after(),
            bytes,
            lost,
            unclear,
            skipped: missing.items(),
            found: LocalSeq(0),
            written: false,
            is_joined: false,
        });
        Ok(Write { delete: Vec::new(), operation, records: wanted, late: 0 })
    }

    /// The certain and the possible losses since the previous operation. `gone` are this one's records that the source lacks.
    fn count_losses(&mut self, operation: &Operation, gone: Vec<SourceSeq>) -> (Lost, Lost) {
        let first = operation.first();
        // The author's counts of pruned and unsigned messages cannot be verified.
        let pruned = if self.is_replicated(first) { 0 } else { operation.before().since(self.chain.total()).items };
        let reported = self.losses(operation);
        let certain = Lost { unsigned: reported.gone, unfetched: pruned, unreplicable: reported.unreplicable };
        self.pending.record(first.seq, certain, Lost { unsigned: reported.unclear, ..Lost::default() });
        for seq in gone {
            self.pending.record(seq, Lost { unfetched: 1, ..Lost::default() }, Lost::default());
        }
        // The inherited losses of operations that were pruned since are part of `pruned`, where that is counted.
        let from = if self.pending.is_inherited(first.seq) { self.through.seq.next() } else { first.seq };
        self.pending.sum(from, operation.through().seq)
    }

    fn check_order(&self, operation: &Operation) -> Result<(), Violation> {
        self.chain.check(operation)?;
        if operation.first().seq <= self.through.seq || operation.after().bytes < operation.before().bytes {
            return Err(OperationError::Backwards(operation.seq()).into());
        }
        let from = self.chain.next();
        let until = operation.seq();
        if let Some(LossBounds { trimmed, .. }) = self.replica
            && until > from
            && until > trimmed.first
            && operation.first().seq > trimmed.from
        {
            return Err(Violation::Lacking { from, until });
        }
        Ok(())
    }

    /// Whether a record that the replica lacks is permanently lost.
    fn is_gone(&self, operation: OpSeq, position: Position) -> bool {
        self.replica.is_some_and(|LossBounds { trimmed, before }| operation < before && trimmed.lacks(position.seq))
    }

    /// Whether a record may be left out without a proof of its subject.
    fn may_omit(&self, position: Position) -> bool {
        let mut below = self.watermarks.iter().filter(|watermark| watermark.reaches(position));
        match self.replica {
            None => !self.covers_log || below.next().is_some(),
            Some(_) => self.is_replicated(position) || below.any(|watermark| watermark.filter.covers(&self.log_filter)),
        }
    }

    /// Verifies the slots. Returns the wanted records, their size in bytes, and the sequences of lost records.
    fn check_slots(
        &self,
        operation: &Operation,
        slots: Vec<Slot>,
        omission: Option<&SignedOmission>,
    ) -> Result<(Vec<Outgoing>, usize, Vec<SourceSeq>), Violation> {
        let seq = operation.seq();
        let entries = operation.records();
        if slots.len() != entries.len() {
            return Err(Violation::Slots { seq, expected: entries.len(), got: slots.len() });
        }
        let known = self.partials.of(operation);
        let is_omitted = |index| {
            omission.is_some_and(|omission| omission.statement().has(index))
                || known.is_some_and(|known| known.omits(index))
        };
        let is_dropped = |index| {
            omission.is_some_and(|omission| omission.statement().is_dropped(index))
                || known.is_some_and(|known| known.is_dropped(index))
        };
        let mut wanted = Vec::with_capacity(slots.len());
        let mut bytes = 0;
        let mut gone = Vec::new();
        let mut lacking = false;
        let mut hasher = BatchHasher::default();
        for (index, (entry, slot)) in entries.iter().zip(slots).enumerate() {
            let position = entry.position;
            let slot = match (slot, known) {
                (Slot::Gone, Some(known)) => known.slot(index),
                (slot, _) => slot,
            };
            match slot {
                Slot::Gone if self.replica.is_none() => gone.push(position.seq),
                // Count a dropped record as if the author had served it, however the replica marks the slot.
                Slot::Gone | Slot::LeftOut if is_dropped(index) && !self.may_omit(position) => gone.push(position.seq),
                Slot::Gone if is_omitted(index) => {}
                Slot::Gone if self.is_gone(seq, position) => gone.push(position.seq),
                Slot::Gone => lacking |= !self.may_omit(position),
                Slot::LeftOut => {
                    if !self.may_omit(position) && !is_omitted(index) {
                        return Err(Violation::Withheld { seq, index });
                    }
                }
                Slot::Proven(subject, proof) => {
                    if proof.digest(&subject) != entry.digest {
                        return Err(Violation::Digest { seq, index });
                    }
                    if self.filter.matches(&subject) && !self.watermarks.iter().any(|f| f.holds(position, &subject)) {
                        return Err(Violation::Withheld { seq, index });
                    }
                }
                Slot::Present(record, parts) => {
                    if hasher.digest(&record) != entry.digest {
                        return Err(Violation::Digest { seq, index });
                    }
                    if !self.filter.matches(record.subject()) {
                        return Err(Violation::Unasked { seq, index });
                    }
                    if !self.watermarks.iter().any(|f| f.holds(position, record.subject())) {
                        // Measure the size, because the manifest's byte count is untrusted.
                        bytes += record.as_bytes().len();
                        wanted.push(Outgoing { index, position, parts });
                    }
                }
            }
        }
        if lacking { Err(Violation::Lacking { from: seq, until: seq.next() }) } else { Ok((wanted, bytes, gone)) }
    }

    /// Whether one watermark covers every wanted subject up to `position`.
    fn is_replicated(&self, position: Position) -> bool {
        self.watermarks.iter().any(|watermark| watermark.covers(position, &self.filter))
    }

    /// The losses that an operation reports, excluding records that an earlier log has delivered.
    fn losses(&self, operation: &Operation) -> Losses {
        let reported = operation.body().manifest().map(Manifest::losses).unwrap_or_default();
        if reported == Losses::default() {
            return Losses::default();
        }
        let watermarks = self.watermarks.iter().filter(|watermark| watermark.filter.covers(&self.filter));
        // A watermark by time alone says nothing about the sequences of later messages.
        let watermarks = watermarks.filter(|watermark| {
            watermark.through.seq.0 < u64::MAX || operation.through().time <= watermark.through.time
        });
        let replicated = watermarks.map(|watermark| watermark.through.seq.0).max().unwrap_or_default();
        let below = replicated.max(self.through.seq.0);
        let records = operation.records().iter().filter(|entry| entry.position.seq.0 > below).count() as u64;
        // Certain losses cannot exceed the sequences that no record uses.
        let unused = operation.through().seq.0.saturating_sub(below).saturating_sub(records);
        let gone = reported.gone.min(unused);
        let unreplicable = reported.unreplicable.min(unused - gone);
        // Possible losses may be detected late, and so precede the previous operation.
        let unclear = reported.unclear.min(operation.through().seq.0.saturating_sub(replicated));
        Losses { gone, unreplicable, unclear }
    }

    /// Whether the destination has a later uncommitted record, so that this one was skipped or is missing.
    pub fn is_passed(&self, position: Position) -> bool {
        self.found.has_later(position)
    }

    /// The second half of [`Applier::receive`]: removes the records that the destination already has from the last
    /// accepted batch, and lists the out-of-order messages to delete.
    pub fn place(&mut self, write: &mut Write) {
        self.place_among(write, |_| false);
    }

    /// Like [`Applier::place`], but a missing record is no gap if `may_lack` holds, because
    /// [last-write-wins](LastValue::judge) may have skipped it.
    pub fn place_among(&mut self, write: &mut Write, may_lack: impl Fn(&Outgoing) -> bool) {
        let mut last = LocalSeq(0);
        for outgoing in std::mem::take(&mut write.records) {
            let wanted = outgoing.position;
            if self.found.through.is_some_and(|through| !is_before(through.position(wanted), wanted)) {
                continue;
            }
            let front = |found: &FoundRecords| found.records.front().map(|found| (found.position(wanted), found.local));
            // Unmatched earlier records have since left the source, or were republished by an application.
            last = last.max(self.skip_found(wanted, |_, source| is_before(source, wanted)));
            match front(&self.found) {
                Some((source, local)) if source == wanted => {
                    self.found.records.pop_front();
                    (self.last_found, last) = (Some(source), last.max(local));
                }
                Some(_) => match self.found.take(wanted) {
                    // Stored late, or after a message that an application republished.
                    Some(local) => last = last.max(local),
                    None if self.found.has_replaced(&outgoing) => {}
                    None if may_lack(&outgoing) => write.records.push(outgoing),
                    None => {
                        // A gap: the later records must not stay ahead of this one.
                        match self.found.fixed {
                            true => write.late += 1,
                            false => write.delete.extend(self.found.drain_ours(wanted).into_iter().rev()),
                        }
                        write.records.push(outgoing);
                    }
                },
                None => write.records.push(outgoing),
            }
        }
        // The commit must also cover the stored messages that a watermark has skipped, or their loss would go unnoticed.
        let through = write.operation.through();
        last = last
            .max(self.skip_found(through, |this, source| !is_before(through, source) && this.is_replicated(source)));
        if let Some(staged) = self.staged.back_mut() {
            staged.found = last;
        }
    }

    /// Drops found records from the front while `skips` holds, and returns the last local sequence of those that were in source
    /// order. A record without a timestamp gets that of `near`.
    fn skip_found(&mut self, near: Position, skips: impl Fn(&Self, Position) -> bool) -> LocalSeq {
        let mut last = LocalSeq(0);
        while let Some((source, local)) = self.found.records.front().map(|found| (found.position(near), found.local))
            && skips(self, source)
        {
            self.found.records.pop_front();
            if self.last_found.is_none_or(|last| source.seq > last.seq || source.time > last.time) {
                (self.last_found, last) = (Some(source), last.max(local));
            }
        }
        last
    }

    /// Records that the destination has acknowledged the oldest unwritten operation. `last` is the destination sequence
    /// of its last record; `None` if there was nothing to write.
    pub fn written(&mut self, last: Option<LocalSeq>) {
        if let Some(staged) = self.staged.iter_mut().find(|staged| !staged.written) {
            staged.written = true;
            staged.found = staged.found.max(last.unwrap_or_default());
        }
    }

    /// The next commit; `None` if nothing is written or a commit is in flight. Append it to the state stream with
    /// compare-and-set, then call [`Applier::committed`].
    pub fn commit(&mut self) -> Option<Commit> {
        if self.committing > 0 {
            return None;
        }
        let written = self.staged.iter().take_while(|staged| staged.written);
        let fitting = pack(written.map(|staged| staged.raw.len() + staged.omission.len()));
        let count = self.staged.iter().take(fitting).rposition(|staged| !staged.is_joined).map_or(0, |last| last + 1);
        let Cursor { local, gone, .. } = self.durable;
        let mut commit = Commit { local, gone, operations: Vec::new(), omissions: Vec::new() };
        for staged in self.staged.iter().take(count) {
            commit.local = commit.local.max(staged.found);
            commit.gone = commit.gone.saturating_add(staged.skipped);
            commit.operations.push(staged.raw.clone());
            commit.omissions.push(staged.omission.clone());
        }
        if commit.omissions.iter().all(Bytes::is_empty) {
            commit.omissions.clear();
        }
        self.committing = commit.operations.len();
        (self.committing > 0).then_some(commit)
    }

    /// The commit is stored. Returns the head to acknowledge to the provider.
    pub fn committed(&mut self) -> Option<Head> {
        for staged in self.staged.drain(..self.committing) {
            self.staged_bytes -= staged.bytes;
            self.lost = self.lost.plus(staged.lost);
            self.unclear = self.unclear.plus(staged.unclear);
            self.durable = Cursor {
                head: Some(staged.head),
                through: staged.through,
                total: staged.total,
                local: self.durable.local.max(staged.found),
                gone: self.durable.gone.saturating_add(staged.skipped),
            };
        }
        self.committing = 0;
        self.pending.committed(self.durable.through.seq);
        self.durable.head
    }
}

impl Applier {
    /// Like [`Applier::written`], for an operation that may share its checkpoint with the next ones. All that share one
    /// must fit one commit.
    pub fn stored(&mut self, last: Option<LocalSeq>, may_checkpoint: bool) {
        if let Some(staged) = self.staged.iter_mut().find(|staged| !staged.written) {
            staged.is_joined = !may_checkpoint;
        }
        self.written(last);
    }

    /// The stored records that a placed write is the first to pass. Store their range before the write is sent.
    pub fn passed_by(&mut self, write: &Write) -> Option<EarlyRecords> {
        self.early.take_if(|_| write.late > 0)
    }

    /// The uncommitted losses up to a record, for a session that skips the log up to there.
    pub fn pending_losses(&self, through: Position) -> PendingLosses {
        self.pending.up_to(through.seq)
    }

    /// Takes over an earlier session's [`Applier::pending_losses`].
    #[must_use]
    pub fn with_pending_losses(self, pending: PendingLosses) -> Self {
        Self { pending, ..self }
    }

    /// Reports no [possible losses](Applier::possible_losses) for the operations up to `history`, which predate the subscription.
    #[must_use]
    pub fn with_history(self, history: Option<OpSeq>) -> Self {
        Self { history, ..self }
    }
}

#[cfg(test)]
mod tests;
