//! A subscription's local copies of an author's catalogs, and the [plan](super::transfer_plan) derived from them. Older
//! epochs are kept until the newest is complete.
//!
//! Crash recovery relies on two invariants:
//!
//! - An entry reaches the plan only once it is durable, through [`CatalogReplica::stored`].
//! - A checkpoint never refers to operations that are not durable.

use std::collections::VecDeque;

use bytes::Bytes;
use checkpoint::Checkpoint;
use completeness::Completeness;
pub use resume::StoredCopy;
use rhio_core::id::{LocalSeq, LogId};
use rhio_core::log::chain::Chain;
use rhio_core::log::commit::{Commit, pack};
use rhio_core::log::descriptor::{Kind, LogDescriptor};
use rhio_core::log::operation::{Head, Operation, OperationError};
use rhio_core::log::total::Total;
use rhio_core::wire::{LogState, Pull, Want};
use unsettled::Unsettled;

use super::transfer_plan::{Outcome, Task, TransferPlan};
use crate::hidden::HiddenFolders;
use crate::index::InMemory;
use crate::publisher::resume::Commits;

mod checkpoint;
mod completeness;
mod indexed;
mod lineage;
mod replay;
mod resume;
mod unsettled;

/// The number of buffered operations at which the caller should stop receiving.
pub const MAX_UNSTORED: usize = 1024;

/// One subscription's copies of an author's catalogs, in its state stream.
pub trait CatalogCopies {
    /// A failure to access the state stream.
    type Error: From<<Self::Commits as Commits>::Error>;
    /// A reader of one copy.
    type Commits: Commits;
    /// A handle for updating a checkpoint. It carries the revision that the next write must match.
    type Note;

    /// Lists the stored catalogs of the author's bucket, oldest epoch first.
    fn known(&self) -> impl Future<Output = Result<Vec<LogDescriptor>, Self::Error>>;

    /// Opens a copy for reading.
    fn read(&self, log: &LogDescriptor) -> impl Future<Output = Result<Self::Commits, Self::Error>>;

    /// Loads a log's checkpoint, if it has one, and the handle for updating it.
    fn settled(&self, log: LogId) -> impl Future<Output = Result<(Self::Note, Option<Bytes>), Self::Error>>;

    /// Stores a new log's descriptor.
    fn begin(&self, log: &LogDescriptor) -> impl Future<Output = Result<(), Self::Error>>;

    /// Deletes the checkpoint of a copy with a broken chain, and then its commits up to sequence number `end`.
    fn discard(&self, log: LogId, end: u64, why: OperationError) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The copy of one catalog.
#[derive(Clone, Debug)]
pub struct CatalogCopy {
    /// Identifies the catalog.
    pub descriptor: LogDescriptor,
    /// The chain of operations received so far.
    pub chain: Chain,
    /// Sequence number of the copy's last message in the state stream; 0 for none.
    state_seq: u64,
    /// The number of the copy's messages in the state stream.
    commits: u64,
    /// The last checkpoint that was read or acknowledged.
    checkpoint: Option<Bytes>,
}

impl CatalogCopy {
    fn new(descriptor: LogDescriptor) -> Self {
        let chain = Chain::new(descriptor.author, descriptor.id(), Kind::Bucket);
        Self { descriptor, chain, state_seq: 0, commits: 0, checkpoint: None }
    }

    /// The log's id.
    pub fn log(&self) -> LogId {
        self.chain.log()
    }

    /// The request for the operations that follow this copy.
    pub fn pull(&self) -> Pull {
        let previous = self.chain.head().map(|head| head.hash);
        Pull { log: self.chain.log(), next: self.chain.next(), previous, want: Want::Bucket }
    }
}

/// What to do after a provider has reported its catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogAction {
    /// Wait: the provider has nothing to pull yet.
    Nothing,
    /// Pull the missing operations.
    More,
    /// Reconnect to learn the current log: the provider has dropped the one that it reported earlier.
    Anew,
    /// The provider's epoch is older than the local copy's.
    Older,
}

/// A conditional append to a catalog copy.
#[derive(Clone, Debug)]
pub struct Append {
    /// The log to append to.
    pub log: LogId,
    /// The commit to append.
    pub commit: Commit,
    /// Sequence number that the copy's last message must have in the state stream; 0 for none.
    pub expected: u64,
}

/// A subscription's catalog state. `N` is the checkpoint handle, [`CatalogCopies::Note`].
#[derive(Debug)]
pub struct CatalogReplica<N> {
    /// The outstanding transfers and deletes.
    pub plan: TransferPlan,
    copy: Option<CatalogCopy>,
    /// Copies of older epochs, until the newest is complete.
    older: Vec<CatalogCopy>,
    /// The handle for the next checkpoint; `None` while a write has it.
    handle: Option<N>,
    /// The checkpoint write in flight, with its log.
    checkpointing: Option<(LogId, Bytes)>,
    /// The plan's progress has changed since the last checkpoint.
    is_dirty: bool,
    /// The replay has gone past the last checkpoint, which may therefore still depend on older epochs.
    is_past_checkpoint: bool,
    /// The [`lineage`] before the plan's first loss. During a load, that of the checkpoint.
    first_lineage: Option<u64>,
    unsettled: Unsettled,
    /// The catalog state that the provider last reported.
    listed: Option<LogState>,
    /// Received operations that are not durable yet.
    unstored: VecDeque<Operation>,
    /// How many of `unstored` are in the append in flight.
    storing: usize,
    /// The last operation that the plan has received.
    stored_head: Option<Head>,
    completeness: Completeness,
}

impl<N> CatalogReplica<N> {
    /// Loads the stored copies and checkpoints. A copy with a broken chain, as after a partial purge, is discarded: it
    /// is fetched again and its objects are rechecked.
    ///
    /// It starts from the plan that `empty` returns, and uses no saved index. If the plan's prefix has changed, the newly
    /// wanted objects are pending, and the others keep their state.
    ///
    /// # Errors
    /// When the stored state cannot be read.
    pub async fn load_in_memory<C: CatalogCopies<Note = N>>(
        copies: &C,
        empty: impl Fn() -> TransferPlan,
        now_ms: u64,
    ) -> Result<Self, C::Error> {
        Self::rebuild(copies, &InMemory, empty, now_ms).await
    }

    fn new(plan: TransferPlan) -> Self {
        Self {
            plan,
            copy: None,
            older: Vec::new(),
            handle: None,
            checkpointing: None,
            is_dirty: false,
            is_past_checkpoint: false,
            first_lineage: None,
            unsettled: Unsettled::default(),
            listed: None,
            unstored: VecDeque::new(),
            storing: 0,
            stored_head: None,
            completeness: Completeness::default(),
        }
    }

    /// The copy of the newest catalog.
    pub fn copy(&self) -> Option<&CatalogCopy> {
        self.copy.as_ref()
    }

    /// All copies, oldest epoch first.
    pub fn copies(&self) -> impl Iterator<Item = &CatalogCopy> {
        self.older.iter().chain(&self.copy)
    }

    /// The catalog state that the provider last reported.
    pub fn listed(&self) -> Option<&LogState> {
        self.listed.as_ref()
    }

    /// Handles a provider's catalog state, which is `None` if it has no catalog. `is_replica` means that the provider
    /// is not the author; it is then pulled from only if it is ahead of the local copy.
    ///
    /// # Errors
    /// If the state stream cannot be accessed.
    pub async fn on_log_state<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        state: Option<LogState>,
        is_replica: bool,
    ) -> Result<CatalogAction, C::Error> {
        let Some(state) = state else {
            // The provider is about to create its first catalog or a new epoch.
            return Ok(if self.listed.is_none() { CatalogAction::Nothing } else { CatalogAction::Anew });
        };
        let log = state.descriptor.id();
        if self.listed.as_ref().is_some_and(|before| before.descriptor.id() != log) {
            return Ok(CatalogAction::Anew);
        }
        if is_replica && !self.is_behind(&state) {
            self.listed = Some(state);
            return Ok(CatalogAction::Nothing);
        }
        match self.copy.as_ref().map(|copy| (copy.log(), copy.descriptor.epoch)) {
            Some((previous, _)) if previous == log => {}
            Some((_, epoch)) if epoch >= state.descriptor.epoch => return Ok(CatalogAction::Older),
            _ => self.begin(copies, state.descriptor.clone()).await?,
        }
        if self.listed.is_none() {
            self.completeness.announced = state.total.items;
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
        let (handle, _) = copies.settled(descriptor.id()).await?;
        self.next_epoch(CatalogCopy::new(descriptor), handle);
        Ok(())
    }

    /// Makes an empty copy the newest.
    fn next_epoch(&mut self, copy: CatalogCopy, handle: N) {
        (self.handle, self.stored_head) = (Some(handle), None);
        if let Some(before) = self.copy.replace(copy) {
            self.older.push(before);
            self.completeness.next_epoch(&self.plan);
            self.plan = TransferPlan::next_epoch(std::mem::take(&mut self.plan));
            self.unsettled = Unsettled::default();
        }
    }

    /// Passes a durable operation of the newest catalog to the plan.
    fn apply(&mut self, operation: &Operation, now_ms: u64) {
        self.plan.receive_operation(operation, now_ms);
        self.completeness.receive(&self.plan, operation.entries());
        self.unsettled.push(operation, self.plan.settled_below());
        self.stored_head = Some(operation.head());
    }

    /// Whether `state` has more operations than the local copy, or a newer epoch.
    pub fn is_behind(&self, state: &LogState) -> bool {
        let Some(head) = state.head else { return false };
        self.copy.as_ref().is_none_or(|copy| match copy.log() == state.descriptor.id() {
            true => head.seq >= copy.chain.next(),
            false => copy.descriptor.epoch < state.descriptor.epoch,
        })
    }

    /// Whether the provider has operations that were not received yet.
    pub fn lacks_operations(&self) -> bool {
        self.listed.as_ref().is_some_and(|state| self.is_behind(state))
    }

    /// Buffers an operation of the newest catalog. The caller must have verified its signature.
    ///
    /// # Errors
    /// If the operation does not extend the chain. The state is then unchanged.
    pub fn receive(&mut self, operation: Operation) -> Result<(), OperationError> {
        self.copy.as_mut().ok_or(OperationError::Log)?.chain.accept(&operation)?;
        self.unstored.push_back(operation);
        Ok(())
    }

    /// Whether the buffer has reached [`MAX_UNSTORED`].
    pub fn is_full(&self) -> bool {
        self.unstored.len() >= MAX_UNSTORED
    }

    /// Starts the next append, which ends with [`stored`](Self::stored). Returns `None` if the buffer is empty or an
    /// append is in flight.
    pub fn store(&mut self) -> Option<Append> {
        let copy = self.copy.as_ref().filter(|_| self.storing == 0 && !self.unstored.is_empty())?;
        self.storing = pack(self.unstored.iter().map(|operation| operation.raw().len()));
        let operations = self.unstored.iter().take(self.storing).map(|operation| operation.raw().clone()).collect();
        let commit = Commit { local: LocalSeq(0), gone: 0, operations, omissions: Vec::new() };
        Some(Append { log: copy.log(), commit, expected: copy.state_seq })
    }

    /// Ends the append, which was acknowledged at sequence number `seq`. Passes its operations to the plan and returns
    /// them.
    pub fn stored(&mut self, seq: u64, now_ms: u64) -> Vec<Operation> {
        if let Some(copy) = &mut self.copy {
            copy.state_seq = seq;
            copy.commits += 1;
        }
        let stored: Vec<_> = self.unstored.drain(..std::mem::take(&mut self.storing)).collect();
        stored.iter().for_each(|operation| self.apply(operation, now_ms));
        self.is_dirty = true;
        stored
    }

    /// Records the outcome of a task that did not fail.
    pub fn settle(&mut self, task: &Task, outcome: Outcome, now_ms: u64) {
        self.plan.settle(task.key(), task.entry(), outcome, now_ms);
        self.is_dirty = true;
    }

    /// Requests a new checkpoint, after the caller has changed the plan's progress directly.
    pub fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    /// Starts a checkpoint write, which ends with [`end_checkpoint`](Self::end_checkpoint). Returns the handle and the
    /// payload, or `None` if nothing has changed or an append or checkpoint write is in flight.
    pub fn begin_checkpoint(&mut self) -> Option<(N, Bytes)> {
        if self.storing > 0 || !self.is_dirty || self.checkpointing.is_some() || self.plan.index_failure().is_some() {
            return None;
        }
        let handle = self.handle.take()?;
        let payload = Checkpoint::of(&self.plan, self.lineage());
        self.plan.losses.begin_checkpoint();
        self.is_dirty = false;
        self.is_past_checkpoint = false;
        self.checkpointing = self.copy.as_ref().map(|copy| (copy.log(), payload.clone()));
        Some((handle, payload))
    }

    /// Ends a checkpoint write. The handle is dropped if a new epoch, which has its own, has started meanwhile.
    pub fn end_checkpoint(&mut self, handle: N) {
        let Some((log, payload)) = self.checkpointing.take() else { return };
        if self.copy.as_ref().is_some_and(|copy| copy.log() == log) {
            self.handle = Some(handle);
            self.plan.losses.end_checkpoint();
        }
        if let Some(copy) = self.older.iter_mut().chain(&mut self.copy).find(|copy| copy.log() == log) {
            copy.checkpoint = Some(payload);
        }
    }

    /// Removes and returns the older epochs, once the plan no longer needs them and that is checkpointed. Keeps those
    /// for which `is_needed` holds.
    pub fn retire_old_epochs(&mut self, is_needed: impl Fn(&LogDescriptor) -> bool) -> Vec<LogDescriptor> {
        let is_noted = !self.is_dirty && self.checkpointing.is_none() && self.handle.is_some();
        if self.copy.is_none() || self.plan.needs_older() || !is_noted || self.plan.index_failure().is_some() {
            return Vec::new();
        }
        if self.is_past_checkpoint && !self.older.is_empty() {
            self.is_dirty = true;
            return Vec::new();
        }
        let older = std::mem::take(&mut self.older).into_iter();
        let (needed, retired): (Vec<_>, Vec<_>) = older.partition(|copy| is_needed(&copy.descriptor));
        self.older = needed;
        retired.into_iter().map(|copy| copy.descriptor).collect()
    }

    /// The changes and content bytes by which the destination trails the provider's catalog; `None` until the provider
    /// has reported its totals.
    pub fn lag(&self) -> Option<Total> {
        let listed = self.listed.as_ref()?;
        let copy = self.copy.as_ref()?;
        let lag = self.plan.lag();
        let unreceived = listed.total.items.saturating_sub(self.plan.received());
        let bytes = lag.bytes + listed.total.bytes.saturating_sub(copy.chain.total().bytes);
        Some(Total { items: lag.objects + lag.removals + unreceived, bytes })
    }

    /// The signing time of the oldest unsettled operation, in microseconds since the Unix epoch.
    pub fn missing_since(&mut self) -> Option<u64> {
        self.unsettled.oldest(self.plan.settled_below())
    }
}

impl<N> CatalogReplica<N> {
    /// The newest catalog's last durable operation. The plan has received it.
    pub fn stored_head(&self) -> Option<Head> {
        self.stored_head
    }

    /// Whether the plan lists all of the author's objects, except those in [hidden](Self::hidden) folders.
    pub fn is_complete(&self) -> bool {
        self.completeness.is_complete(&self.plan)
    }

    /// The folders that the author cannot inspect.
    pub fn hidden(&self) -> &HiddenFolders {
        &self.completeness.hidden
    }
}

#[cfg(test)]
mod tests;
