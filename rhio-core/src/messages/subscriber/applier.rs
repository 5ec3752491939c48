//! The applier: verifies one author's log and decides what is written to the local stream.
//!
//! The invariant it keeps: **an operation is committed only after the local stream has acknowledged every record of it,
//! and acknowledged to the provider only after the commit is stored**. So a crash between any two steps leaves records
//! in the local stream that no commit covers, never the reverse. What is found there behind the last commit is compared
//! with what the log says must follow ([`FoundRecords`]): a record that is there is not written again, and one that is
//! there although an earlier one is missing is taken out and written in its turn.
//!
//! Any failure of the local NATS drops the applier; the next one starts from the last commit.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::id::{LocalSeq, LogId, OpSeq, PublicKey, SourceSeq};
use crate::log::chain::Chain;
use crate::log::commit::{Commit, pack};
use crate::log::descriptor::Kind;
use crate::log::manifest::{Losses, Manifest};
use crate::log::omission::SignedOmission;
use crate::log::operation::{Head, Operation, OperationError};
use crate::log::record::{Position, RecordParts};
use crate::log::total::Total;
use crate::peers::grant::Trimmed;
use crate::subject::Filter;
use crate::wire::batch::{Batch, Slot};
use crate::wire::pull::{Floor, Pull, Want};

mod cursor;
mod losses;
mod newest;
mod partial;
mod violation;

pub use crate::messages::subscriber::found::FoundRecords;
pub use cursor::{Cursor, Lost};
#[doc(hidden)]
pub use losses::PendingLosses;
pub use newest::{Last, LastWriteDecision, Written};
pub use partial::PartialOperations;
pub use violation::Violation;

use crate::messages::subscriber::found::is_before;

/// Operations that may be under way to the local stream at once.
pub const MAX_STAGED: usize = 64;
/// Canonical bytes that may be under way to the local stream before the applier takes no more.
pub const MAX_STAGED_BYTES: usize = 4 * 1024 * 1024;

/// A record on its way to the local stream.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// Its index in the operation.
    pub index: usize,
    /// Where the author's stream has it.
    pub position: Position,
    /// What it says.
    pub parts: RecordParts,
}

/// What a received batch asks for, in this order.
#[derive(Debug)]
pub struct Write {
    /// Messages of the local stream that are out of place and must be deleted before anything is written. The newest
    /// comes first: when a crash or a power cut leaves that half done, it must not look as if the oldest had expired, for
    /// what has expired is not brought again.
    pub delete: Vec<LocalSeq>,
    /// The operation that the records belong to.
    pub operation: Operation,
    /// What to publish, in this order. May be empty.
    pub records: Vec<Outgoing>,
    /// So many of them come behind later ones, which can't be taken out.
    pub late: u64,
}

/// A verified operation whose records are under way.
#[derive(Debug)]
struct Staged {
    head: Head,
    raw: Bytes,
    /// What the author has signed to have left out of it; may be empty.
    omission: Bytes,
    through: Position,
    total: Total,
    bytes: usize,
    lost: Lost,
    unclear: Lost,
    /// Records of the log that do not come, wanted or not.
    skipped: u64,
    /// The last of its records that the local stream holds already.
    found: LocalSeq,
    written: bool,
}

/// What counts as gone of what a holder does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conceded {
    /// What the author says that it has no longer, in a charter.
    pub trimmed: Trimmed,
    /// Before this operation that counts: nobody else has it who can be asked.
    pub before: OpSeq,
}

/// Applies one log of one author under one subscription.
#[derive(Debug)]
pub struct Applier {
    chain: Chain,
    /// Position of the last record that the chain covers.
    through: Position,
    log_filter: Filter,
    filter: Filter,
    /// The filter takes everything that the log has.
    whole: bool,
    floors: Vec<Floor>,
    durable: Cursor,
    found: FoundRecords,
    last_found: Option<Position>,
    staged: VecDeque<Staged>,
    staged_bytes: usize,
    committing: usize,
    /// What was lost of all that was committed since this applier began.
    lost: Lost,
    /// What may have been lost beyond that.
    unclear: Lost,
    pending: PendingLosses,
    /// The last operation that predates the subscription.
    history: Option<OpSeq>,
    /// `None`: the author itself is heard, and whatever it does not have is gone.
    holder: Option<Conceded>,
    /// What holders have given of operations that none of them has whole.
    pieces: PartialOperations,
    /// Behind the last operation of which something was kept, while the holder has something new.
    ahead: Option<Chain>,
}

impl Applier {
    /// Starts from the last commit and what the local stream holds behind it.
    pub fn new(
        (author, log, log_filter): (PublicKey, LogId, Filter),
        filter: Filter,
        floors: Vec<Floor>,
        durable: Cursor,
        found: FoundRecords,
    ) -> Self {
        Self {
            chain: Chain::new(author, log, Kind::Messages).at(durable.head, durable.total),
            through: durable.through,
            whole: filter.covers(&log_filter),
            log_filter,
            filter,
            floors,
            durable,
            found,
            last_found: None,
            staged: VecDeque::new(),
            staged_bytes: 0,
            committing: 0,
            lost: Lost::default(),
            unclear: Lost::default(),
            pending: PendingLosses::default(),
            history: None,
            holder: None,
            pieces: PartialOperations::default(),
            ahead: None,
        }
    }

    /// The same, fed by a holder. Its word ends no wait: what it does not have may be elsewhere, and what it leaves out
    /// it has to prove.
    #[must_use]
    pub fn fed_by_holder(self, conceded: Conceded) -> Self {
        Self { holder: Some(conceded), ..self }
    }

    /// The uncommitted losses up to a record, for a session that skips the log up to there.
    #[doc(hidden)]
    pub fn pending_losses(&self, through: Position) -> PendingLosses {
        self.pending.up_to(through.seq)
    }

    /// Takes over an earlier session's [`Applier::pending_losses`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_pending_losses(self, pending: PendingLosses) -> Self {
        Self { pending, ..self }
    }

    /// Reports no [possible losses](Applier::unclear) for the operations up to `history`, which predate the subscription.
    #[doc(hidden)]
    #[must_use]
    pub fn with_history(self, history: Option<OpSeq>) -> Self {
        Self { history, ..self }
    }

    /// What to ask a provider for now.
    pub fn pull(&self) -> Pull {
        Pull {
            log: self.chain.log(),
            next: self.chain.next(),
            held: self.chain.head().map(|head| head.hash),
            want: Want::Messages { filter: self.filter.clone(), floors: self.floors.clone() },
        }
    }

    /// The cursor that the state stream has acknowledged.
    pub fn durable(&self) -> Cursor {
        self.durable
    }

    /// What was lost of all that was committed since this applier began.
    pub fn lost(&self) -> Lost {
        self.lost
    }

    /// How much may have been lost beyond that, at most: nobody knows whether it was wanted, or was there at all.
    pub fn unclear(&self) -> Lost {
        self.unclear
    }

    /// Whether another batch may be taken.
    pub fn has_room(&self) -> bool {
        self.staged.len() < MAX_STAGED && self.staged_bytes < MAX_STAGED_BYTES
    }

    /// Canonical bytes of the records that are under way.
    pub fn held(&self) -> usize {
        self.staged_bytes
    }

    /// Whether so little is under way that it holds up nothing when its commit comes a moment later.
    pub fn is_light(&self) -> bool {
        self.staged.len() < MAX_STAGED / 2 && self.staged_bytes < MAX_STAGED_BYTES / 64
    }

    /// Whether nothing is under way.
    pub fn is_idle(&self) -> bool {
        self.staged.is_empty()
    }

    /// The provider no longer has the operations before `first`, because its stream no longer has their records.
    ///
    /// # Errors
    /// When that would go back, or when a holder says it and somebody else may have them.
    pub fn pruned(&mut self, first: OpSeq) -> Result<(), Violation> {
        let expected = self.chain.next();
        if first > expected && self.holder.is_some_and(|conceded| first > conceded.before) {
            return Err(Violation::Lacking { from: expected, until: first });
        }
        self.chain.skip_to(first).map_err(|_| Violation::Pruned { expected, got: first })
    }

    /// Verifies a batch and says what to write. When all of it is acknowledged, [`Applier::written`] is told.
    ///
    /// # Errors
    /// When the batch can't be accepted; nothing of it is applied then. Of what a holder lacks, the rest is kept.
    pub fn receive(&mut self, batch: Batch) -> Result<Write, Violation> {
        let mut write = self.accept(batch)?;
        self.place(&mut write);
        Ok(write)
    }

    /// The first half of that: gives every record that is wanted. What is not to be written all the same is taken out before
    /// [`Applier::place`], the other half, which takes whatever lacks in the local stream for a hole.
    ///
    /// # Errors
    /// See [`Applier::receive`].
    pub fn accept(&mut self, batch: Batch) -> Result<Write, Violation> {
        if !self.has_room() {
            return Err(Violation::Flood);
        }
        let operation = Operation::verify(batch.operation)?;
        self.check_order(&operation)?;
        let omission = self.omitted(&operation, batch.omission.as_ref());
        let is_partial = self.holder.is_some() && batch.slots.contains(&Slot::Gone);
        let part = is_partial.then(|| batch.slots.clone());
        let (wanted, bytes, gone) = match (self.check_slots(&operation, batch.slots, omission.as_ref()), part) {
            (Err(lacking @ Violation::Lacking { .. }), Some(part)) => {
                self.keep(&operation, part, omission);
                return Err(lacking);
            }
            (checked, _) => checked?,
        };
        self.pieces.forget(operation.seq());

        let (missing, unclear) = self.count_losses(&operation, gone);
        // Under a narrower filter nobody can say whose it was.
        let (lost, unclear) = if self.whole { (missing, unclear) } else { (Lost::default(), missing.plus(unclear)) };
        let is_history = Some(operation.seq()) <= self.history;
        let unclear = if is_history { Lost { unsealed: 0, unfetched: 0, ..unclear } } else { unclear };
        self.chain.advance(&operation);
        self.through = operation.through();
        self.staged_bytes += bytes;
        self.staged.push_back(Staged {
            head: operation.head(),
            raw: operation.raw().clone(),
            // Whoever gets it from here looks whether it is the author's.
            omission: batch.omission.filter(|_| !self.whole).unwrap_or_default(),
            through: operation.through(),
            total: operation.after(),
            bytes,
            lost,
            unclear,
            skipped: missing.items(),
            found: LocalSeq(0),
            written: false,
        });
        Ok(Write { delete: Vec::new(), operation, records: wanted, late: 0 })
    }

    /// The certain and the possible losses since the previous operation. `gone` are this one's records that the source lacks.
    fn count_losses(&mut self, operation: &Operation, gone: Vec<SourceSeq>) -> (Lost, Lost) {
        let first = operation.first();
        // What the author says of pruned operations, and of what it could not seal, can't be checked.
        let pruned = if self.had(first) { 0 } else { operation.before().since(self.chain.total()).items };
        let said = self.losses(operation);
        let certain = Lost { unsealed: said.gone, unfetched: pruned, unreplicable: said.unreplicable };
        self.pending.record(first.seq, certain, Lost { unsealed: said.unclear, ..Lost::default() });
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
        let (from, until) = (self.chain.next(), operation.seq());
        if let Some(Conceded { trimmed, .. }) = self.holder
            && until > from
            && until > trimmed.first
            && operation.first().seq > trimmed.from
        {
            return Err(Violation::Lacking { from, until });
        }
        Ok(())
    }

    /// Whether a record that a holder does not have is gone for good.
    fn is_gone(&self, operation: OpSeq, position: Position) -> bool {
        self.holder.is_some_and(|Conceded { trimmed, before }| operation < before && trimmed.lacks(position.seq))
    }

    /// Whether a record may be left out without a proof of its subject.
    fn may_lack(&self, position: Position) -> bool {
        let mut below =
            self.floors.iter().filter(|floor| position.seq <= floor.through.seq && position.time <= floor.through.time);
        match self.holder {
            None => !self.whole || below.next().is_some(),
            Some(_) => below.any(|floor| floor.filter.covers(&self.filter) || floor.filter.covers(&self.log_filter)),
        }
    }

    /// Returns what is wanted of the batch, how many bytes that takes, and which records are gone.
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
        let known = self.pieces.of(operation);
        let is_omitted = |index| {
            omission.is_some_and(|omission| omission.said().has(index)) || known.is_some_and(|known| known.omits(index))
        };
        let is_dropped = |index| {
            omission.is_some_and(|omission| omission.said().is_dropped(index))
                || known.is_some_and(|known| known.is_dropped(index))
        };
        let mut wanted = Vec::with_capacity(slots.len());
        let (mut bytes, mut gone, mut lacking) = (0, Vec::new(), false);
        for (index, (entry, slot)) in entries.iter().zip(slots).enumerate() {
            let position = entry.position;
            let slot = match (slot, known) {
                (Slot::Gone, Some(known)) => known.slot(index),
                (slot, _) => slot,
            };
            match slot {
                Slot::Gone if self.holder.is_none() => gone.push(position.seq),
                // It counts as it would if the author itself were heard, whatever a holder calls it.
                Slot::Gone | Slot::LeftOut if is_dropped(index) && !self.may_lack(position) => gone.push(position.seq),
                Slot::Gone if is_omitted(index) => {}
                Slot::Gone if self.is_gone(seq, position) => gone.push(position.seq),
                Slot::Gone => lacking |= !self.may_lack(position),
                Slot::LeftOut => {
                    if !self.may_lack(position) && !is_omitted(index) {
                        return Err(Violation::Withheld { seq, index });
                    }
                }
                Slot::Proven(subject, proof) => {
                    if proof.digest(&subject) != entry.digest {
                        return Err(Violation::Digest { seq, index });
                    }
                    if self.filter.matches(&subject) && !self.floors.iter().any(|f| f.holds(position, &subject)) {
                        return Err(Violation::Withheld { seq, index });
                    }
                }
                Slot::Present(record, parts) => {
                    if record.digest() != entry.digest {
                        return Err(Violation::Digest { seq, index });
                    }
                    if !self.filter.matches(record.subject()) {
                        return Err(Violation::Unasked { seq, index });
                    }
                    if !self.floors.iter().any(|f| f.holds(position, record.subject())) {
                        // Counted, not taken from the manifest, where the author may have written any number.
                        bytes += record.as_bytes().len();
                        wanted.push(Outgoing { index, position, parts });
                    }
                }
            }
        }
        if lacking { Err(Violation::Lacking { from: seq, until: seq.next() }) } else { Ok((wanted, bytes, gone)) }
    }

    /// Whether everything that is wanted came before, up to this place.
    fn had(&self, place: Position) -> bool {
        let is_below = |through: Position| place.seq <= through.seq && place.time <= through.time;
        self.floors.iter().any(|floor| is_below(floor.through) && floor.filter.covers(&self.filter))
    }

    /// What an operation says was lost, as far as that concerns this subscription: what came through an earlier log is not lost.
    fn losses(&self, operation: &Operation) -> Losses {
        let said = operation.body().manifest().map(Manifest::losses).unwrap_or_default();
        if said == Losses::default() {
            return Losses::default();
        }
        let floors = self.floors.iter().filter(|floor| floor.filter.covers(&self.filter));
        // A watermark by time alone says nothing about the sequences of later messages.
        let floors =
            floors.filter(|floor| floor.through.seq.0 < u64::MAX || operation.through().time <= floor.through.time);
        let had = floors.map(|floor| floor.through.seq.0).max().unwrap_or_default();
        let below = had.max(self.through.seq.0);
        let records = operation.records().iter().filter(|entry| entry.position.seq.0 > below).count() as u64;
        // No more than there are numbers that no record has.
        let room = operation.through().seq.0.saturating_sub(below).saturating_sub(records);
        let gone = said.gone.min(room);
        let unreplicable = said.unreplicable.min(room - gone);
        // The author may have found out late that earlier ones are in doubt.
        let unclear = said.unclear.min(operation.through().seq.0.saturating_sub(had));
        Losses { gone, unreplicable, unclear }
    }

    /// Whether the local stream has a later record already that no commit covers: then this one was left out, or is missing.
    pub fn is_passed(&self, position: Position) -> bool {
        self.found.has_later(position)
    }

    /// Strikes what the local stream holds already from the records of the batch that was accepted last, and says what must be
    /// deleted.
    pub fn place(&mut self, write: &mut Write) {
        self.place_among(write, |_| false);
    }

    /// The same where some records may be lacking before later ones, because what their subject has [decides](Last::judge)
    /// whether they are written.
    pub fn place_among(&mut self, write: &mut Write, may_lack: impl Fn(&Outgoing) -> bool) {
        let mut last = LocalSeq(0);
        for outgoing in std::mem::take(&mut write.records) {
            let wanted = outgoing.position;
            if self.found.through.is_some_and(|through| !is_before(through.position(wanted), wanted)) {
                continue;
            }
            let front = |found: &FoundRecords| found.records.front().map(|found| (found.position(wanted), found.local));
            // Behind us, and not matched: written before, and gone at the source since; or an app's copy.
            last = last.max(self.skip_found(wanted, |_, source| is_before(source, wanted)));
            match front(&self.found) {
                Some((source, local)) if source == wanted => {
                    self.found.records.pop_front();
                    (self.last_found, last) = (Some(source), last.max(local));
                }
                Some(_) => match self.found.take(wanted) {
                    // Behind an app's copy of another one, or late.
                    Some(local) => last = last.max(local),
                    None if self.found.has_replaced(&outgoing) => {}
                    None if may_lack(&outgoing) => write.records.push(outgoing),
                    None => {
                        // Later records are there, and this one is not. They must not stay before it.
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
        last = last.max(self.skip_found(through, |this, source| !is_before(through, source) && this.had(source)));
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

    /// Every record of the oldest operation that is not written yet is acknowledged; `last` is the sequence number that
    /// the local stream gave the last one (`None` when there was nothing to write).
    pub fn written(&mut self, last: Option<LocalSeq>) {
        if let Some(staged) = self.staged.iter_mut().find(|staged| !staged.written) {
            staged.written = true;
            staged.found = staged.found.max(last.unwrap_or_default());
        }
    }

    /// The next commit, when something is written and no commit is under way. The state stream must take it only behind
    /// the last one, and answers with [`Applier::committed`].
    pub fn commit(&mut self) -> Option<Commit> {
        if self.committing > 0 {
            return None;
        }
        let written = self.staged.iter().take_while(|staged| staged.written);
        let count = pack(written.map(|staged| staged.raw.len() + staged.omission.len()));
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

#[cfg(test)]
mod tests;
