//! What a subscription holds of an author's catalogs of a bucket: a copy of the newest one, older ones until that has said
//! everything, and the [plan](super::transfer_plan) of what is to be done.
//!
//! Two invariants are kept here. An entry is acted upon only when the copy has it: [`CatalogReplica::stored`] hands it to the plan.
//! And what is noted as settled is never about operations that the copy does not have. So after a crash it is known what
//! was done.

use std::collections::VecDeque;

use bytes::Bytes;

use super::transfer_plan::{Deletes, Outcome, Task, TransferPlan};
use crate::id::{LocalSeq, LogId};
use crate::log::catalog::progress::Progress;
use crate::log::chain::Chain;
use crate::log::commit::{Commit, pack};
use crate::log::descriptor::{Kind, LogDescriptor};
use crate::log::operation::{Head, Operation, OperationError};
use crate::log::total::Total;
use crate::objects::publisher::resume::Commits;
use crate::wire::{LogState, Pull, Want};
use checkpoint::Checkpoint;

mod checkpoint;

/// Operations that wait to be stored; while there are more, no further ones should be read.
pub const MAX_UNSTORED: usize = 1024;

/// One subscription's copies of an author's catalogs, in its state stream.
pub trait CatalogCopies {
    /// Why it does not answer.
    type Error: From<<Self::Commits as Commits>::Error>;
    /// Reads one of them.
    type Commits: Commits;
    /// What it takes to write the note of what is settled once more. Only who knows its last version can.
    type Note;

    /// The author's catalogs of the bucket that are known, oldest epoch first.
    fn known(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// Begins to read the copy of one.
    fn read(&self, log: &LogDescriptor) -> impl Future<Output = Result<Self::Commits, Self::Error>>;

    /// What was noted as settled of one.
    fn settled(&self, log: LogId) -> impl Future<Output = Result<(Self::Note, Option<Bytes>), Self::Error>>;

    /// Stores what a new one is about.
    fn begin(&self, log: &LogDescriptor) -> impl Future<Output = Result<(), Self::Error>>;

    /// Drops what is noted as settled of a copy that is no chain, and then its commits up to the number `end`.
    fn discard(&self, log: LogId, end: u64, why: OperationError) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The copy of one catalog.
#[derive(Clone, Debug)]
pub struct CatalogCopy {
    /// What the catalog is about.
    pub descriptor: LogDescriptor,
    /// How far it has been received.
    pub chain: Chain,
    /// Sequence number of the copy's last message in the state stream; 0 for none.
    state_seq: u64,
}

impl CatalogCopy {
    /// Nothing of this log yet.
    fn new(descriptor: LogDescriptor) -> Self {
        let chain = Chain::new(descriptor.author, descriptor.id(), Kind::Bucket);
        Self { descriptor, chain, state_seq: 0 }
    }

    /// The log.
    pub fn log(&self) -> LogId {
        self.chain.log()
    }

    /// What a provider is asked for.
    pub fn pull(&self) -> Pull {
        let held = self.chain.head().map(|head| head.hash);
        Pull { log: self.chain.log(), next: self.chain.next(), held, want: Want::Bucket }
    }
}

/// What follows from what a provider says of its catalogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogAction {
    /// There is nothing to ask it for, for now.
    Nothing,
    /// It can be asked for what the copy lacks.
    More,
    /// The log that it spoke of before is not the one any more. Who connects anew hears of the next.
    Anew,
    /// It has an older epoch than the one that is copied here.
    Older,
}

/// Something to append to the copy.
#[derive(Clone, Debug)]
pub struct Append {
    /// Which log's copy.
    pub log: LogId,
    /// What to append.
    pub commit: Commit,
    /// Sequence number that the copy's last message must have in the state stream; 0 for none.
    pub expected: u64,
}

/// What a subscription holds, from the moment in which it reads its state stream until its connection ends. `N` is
/// [`CatalogCopies::Note`].
#[derive(Debug)]
pub struct CatalogReplica<N> {
    /// What there is to do.
    pub plan: TransferPlan,
    copy: Option<CatalogCopy>,
    /// Of older epochs, until the newest is complete.
    older: Vec<CatalogCopy>,
    /// Away while it is written.
    note: Option<N>,
    /// Whose note is being written.
    noting: Option<LogId>,
    /// The plan's progress is not what is noted.
    changed: bool,
    /// Where the newest catalog's operations end, in entries, and when they were signed, in microseconds since the Unix
    /// epoch; but for those that are settled.
    unsettled: VecDeque<(u64, u64)>,
    /// The catalog as the provider has it.
    listed: Option<LogState>,
    /// Operations that are not in the copy yet.
    unstored: VecDeque<Operation>,
    /// How many of them are being stored.
    storing: usize,
    /// The last operation that the plan has received.
    stored_head: Option<Head>,
}

fn end_of(operation: &Operation) -> (u64, u64) {
    (operation.after().items, operation.signed_at())
}

impl<N> CatalogReplica<N> {
    /// Reads what is stored. A copy that is no chain of the author's operations, as after a part of it was purged, is dropped:
    /// it is fetched again, and its objects are looked for.
    ///
    /// # Errors
    /// When it can't be read.
    pub async fn load<C: CatalogCopies<Note = N>>(copies: &C, deletes: Deletes, now_ms: u64) -> Result<Self, C::Error> {
        Self::load_with(copies, || TransferPlan::new(deletes), now_ms).await
    }

    /// Like [`load`](Self::load), starting from the plan that `empty` returns. If its prefix has changed, the newly
    /// wanted objects are pending, and the others keep their state.
    ///
    /// # Errors
    /// When the stored state cannot be read.
    pub async fn load_with<C: CatalogCopies<Note = N>>(
        copies: &C,
        empty: impl Fn() -> TransferPlan,
        now_ms: u64,
    ) -> Result<Self, C::Error> {
        // Each round but the last drops another copy.
        let mut dropped = Vec::new();
        loop {
            if let Some(held) = Self::replay(copies, empty(), now_ms, &mut dropped).await? {
                return Ok(held);
            }
        }
    }

    /// Makes the plan of all copies; those that were `dropped` count as empty. `None` when one more had to be: the plan has
    /// taken a part of it.
    async fn replay<C: CatalogCopies<Note = N>>(
        copies: &C,
        mut plan: TransferPlan,
        now_ms: u64,
        dropped: &mut Vec<LogId>,
    ) -> Result<Option<Self>, C::Error> {
        let (mut all, mut note) = (Vec::new(), None);
        let (mut unsettled, mut is_reselected) = (VecDeque::new(), false);
        for descriptor in copies.known().await? {
            if !all.is_empty() {
                plan = TransferPlan::succeed(plan);
                unsettled.clear();
            }
            let (its_note, noted) = copies.settled(descriptor.id()).await?;
            // One that can't be read counts as nothing settled: every object is looked for, and found.
            let mut checkpoint = noted.as_ref().and_then(Checkpoint::decode).unwrap_or_default();
            if !checkpoint.covers(plan.prefix()) {
                checkpoint.widen(copies.read(&descriptor).await?).await?;
            }
            is_reselected = noted.is_some() && checkpoint.selection != plan.selection();
            let is_known = plan.restore_selection(&checkpoint.selection, checkpoint.stored_unselected);
            plan.restore(if is_known { checkpoint.progress } else { Progress::default() });
            let mut commits = copies.read(&descriptor).await?;
            let mut copy = CatalogCopy::new(descriptor);
            let mut flaw = None;
            while !dropped.contains(&copy.log())
                && let Some((seq, operations)) = commits.next().await?
            {
                for operation in &operations {
                    flaw = flaw.or_else(|| copy.chain.accept(operation).err());
                    if flaw.is_some() {
                        break;
                    }
                    plan.receive_operation(operation, now_ms);
                    unsettled.push_back(end_of(operation));
                }
                copy.state_seq = seq;
            }
            if let Some(why) = flaw {
                copies.discard(copy.log(), copy.state_seq, why).await?;
                dropped.push(copy.log());
                return Ok(None);
            }
            all.push(copy);
            note = Some(its_note);
        }
        plan.start();
        let copy = all.pop();
        let (listed, unstored) = (None, VecDeque::new());
        let (older, noting, changed, storing) = (all, None, is_reselected, 0);
        let stored_head = copy.as_ref().and_then(|copy| copy.chain.head());
        Ok(Some(Self { plan, copy, older, note, noting, changed, unsettled, listed, unstored, storing, stored_head }))
    }

    /// The copy of the newest catalog.
    pub fn copy(&self) -> Option<&CatalogCopy> {
        self.copy.as_ref()
    }

    /// The last operation of that copy that is stored, and that the plan has received.
    #[doc(hidden)]
    pub fn stored_head(&self) -> Option<Head> {
        self.stored_head
    }

    /// All copies, oldest epoch first.
    pub fn copies(&self) -> impl Iterator<Item = &CatalogCopy> {
        self.older.iter().chain(&self.copy)
    }

    /// The catalog as the provider has it, once it has said so.
    pub fn listed(&self) -> Option<&LogState> {
        self.listed.as_ref()
    }

    /// A provider says which catalog it has, if any, and how far that is. `is_holder`: it is not the author. Then there is
    /// nothing to learn from a log that ends before the copy does.
    ///
    /// # Errors
    /// When the state stream does not answer.
    pub async fn hear<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        state: Option<LogState>,
        is_holder: bool,
    ) -> Result<CatalogAction, C::Error> {
        let Some(state) = state else {
            // It will have one soon, or begins a new epoch.
            return Ok(if self.listed.is_none() { CatalogAction::Nothing } else { CatalogAction::Anew });
        };
        let log = state.descriptor.id();
        if self.listed.as_ref().is_some_and(|before| before.descriptor.id() != log) {
            return Ok(CatalogAction::Anew);
        }
        if is_holder && !self.is_behind(&state) {
            self.listed = Some(state);
            return Ok(CatalogAction::Nothing);
        }
        match self.copy.as_ref().map(|copy| (copy.log(), copy.descriptor.epoch)) {
            Some((held, _)) if held == log => {}
            Some((_, epoch)) if epoch >= state.descriptor.epoch => return Ok(CatalogAction::Older),
            _ => self.begin(copies, state.descriptor.clone()).await?,
        }
        self.listed = Some(state);
        Ok(CatalogAction::More)
    }

    /// Begins the copy of a new epoch.
    async fn begin<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        descriptor: LogDescriptor,
    ) -> Result<(), C::Error> {
        copies.begin(&descriptor).await?;
        let (note, _) = copies.settled(descriptor.id()).await?;
        (self.note, self.stored_head) = (Some(note), None);
        if let Some(before) = self.copy.replace(CatalogCopy::new(descriptor)) {
            self.older.push(before);
            let plan = std::mem::replace(&mut self.plan, TransferPlan::new(Deletes::default()));
            self.plan = TransferPlan::succeed(plan);
            self.unsettled.clear();
        }
        Ok(())
    }

    /// Whether somebody has more of the newest catalog than this node, or a newer one.
    pub fn is_behind(&self, state: &LogState) -> bool {
        let Some(head) = state.head else { return false };
        self.copy.as_ref().is_none_or(|copy| match copy.log() == state.descriptor.id() {
            true => head.seq >= copy.chain.next(),
            false => copy.descriptor.epoch < state.descriptor.epoch,
        })
    }

    /// Whether the provider has operations that have not come yet.
    pub fn lacks_operations(&self) -> bool {
        self.listed.as_ref().is_some_and(|state| self.is_behind(state))
    }

    /// Takes an operation of the newest catalog whose signature is verified.
    ///
    /// # Errors
    /// When it is not the next one; nothing has changed then.
    pub fn receive(&mut self, operation: Operation) -> Result<(), OperationError> {
        self.copy.as_mut().ok_or(OperationError::Log)?.chain.accept(&operation)?;
        self.unstored.push_back(operation);
        Ok(())
    }

    /// Whether enough operations wait to be stored.
    pub fn is_full(&self) -> bool {
        self.unstored.len() >= MAX_UNSTORED
    }

    /// What is to be appended to the copy now: one thing at a time, which ends with [`stored`](Self::stored).
    pub fn store(&mut self) -> Option<Append> {
        let copy = self.copy.as_ref().filter(|_| self.storing == 0 && !self.unstored.is_empty())?;
        self.storing = pack(self.unstored.iter().map(|operation| operation.raw().len()));
        let operations = self.unstored.iter().take(self.storing).map(|operation| operation.raw().clone()).collect();
        let commit = Commit { local: LocalSeq(0), gone: 0, operations, omissions: Vec::new() };
        Some(Append { log: copy.log(), commit, expected: copy.state_seq })
    }

    /// The copy has what was to be appended, in a message with this number: only now it may be acted upon. Returns the
    /// operations.
    pub fn stored(&mut self, seq: u64, now_ms: u64) -> Vec<Operation> {
        if let Some(copy) = &mut self.copy {
            copy.state_seq = seq;
        }
        let stored: Vec<_> = self.unstored.drain(..std::mem::take(&mut self.storing)).collect();
        for operation in &stored {
            self.plan.receive_operation(operation, now_ms);
            self.unsettled.push_back(end_of(operation));
        }
        self.stored_head = stored.last().map(Operation::head).or(self.stored_head);
        self.changed = true;
        stored
    }

    /// A task has ended well.
    pub fn settle(&mut self, task: &Task, outcome: Outcome, now_ms: u64) {
        self.plan.settle(task.key(), task.entry(), outcome, now_ms);
        self.changed = true;
    }

    /// The plan knows better now what is settled than what is noted.
    pub fn has_changed(&mut self) {
        self.changed = true;
    }

    /// What is to be noted as settled now, and where: one thing at a time, which ends with [`noted`](Self::noted). Nothing
    /// while operations are being stored.
    pub fn note(&mut self) -> Option<(N, Bytes)> {
        if self.storing > 0 || !self.changed || self.noting.is_some() {
            return None;
        }
        let note = self.note.take()?;
        (self.changed, self.noting) = (false, self.copy.as_ref().map(CatalogCopy::log));
        Some((note, Checkpoint::of(&self.plan)))
    }

    /// It is noted. A new epoch may have begun meanwhile, which has a note of its own.
    pub fn noted(&mut self, note: N) {
        if self.noting.take() == self.copy.as_ref().map(CatalogCopy::log) {
            self.note = Some(note);
        }
    }

    /// Gives up the copies of older epochs once the newest tells everything, and that is noted; but for those that are
    /// needed all the same.
    pub fn give_up(&mut self, is_needed: impl Fn(&LogDescriptor) -> bool) -> Vec<LogDescriptor> {
        let is_noted = !self.changed && self.noting.is_none() && self.note.is_some();
        if self.copy.is_none() || self.plan.needs_older() || !is_noted {
            return Vec::new();
        }
        let older = std::mem::take(&mut self.older).into_iter();
        let (needed, over): (Vec<_>, Vec<_>) = older.partition(|copy| is_needed(&copy.descriptor));
        self.older = needed;
        over.into_iter().map(|copy| copy.descriptor).collect()
    }

    /// What is lacking here of all that the provider's catalog says: changes, and bytes of content. `None` until it has
    /// said how much that is.
    pub fn lag(&self) -> Option<Total> {
        let (listed, copy) = (self.listed.as_ref()?, self.copy.as_ref()?);
        let lag = self.plan.lag();
        let unheard = listed.total.items.saturating_sub(self.plan.received());
        let bytes = lag.bytes + listed.total.bytes.saturating_sub(copy.chain.total().bytes);
        Some(Total { items: lag.objects + lag.removals + unheard, bytes })
    }

    /// When the oldest operation was signed that is not settled, in microseconds since the Unix epoch.
    pub fn missing_since(&mut self) -> Option<u64> {
        let settled = self.plan.settled_below();
        while self.unsettled.pop_front_if(|(end, _)| *end <= settled).is_some() {}
        self.unsettled.front().map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests;
