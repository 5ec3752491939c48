//! Loads a replica by replaying its stored copies with their checkpoints.

use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::OperationError;

use super::checkpoint::Checkpoint;
use super::{CatalogCopies, CatalogCopy, CatalogReplica};
use crate::index::IndexSource;
use crate::publisher::resume::Commits;
use crate::subscriber::transfer_plan::TransferPlan;

/// How much of a copy is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Nothing,
    /// The entries that its checkpoint has received.
    Checkpointed,
    All,
}

impl<N> CatalogReplica<N> {
    /// Replays all copies into a new index. After discarding a copy it starts again, because the plan has received part
    /// of that.
    pub(super) async fn rebuild<C: CatalogCopies<Note = N>>(
        copies: &C,
        indexes: &impl IndexSource<C::Error>,
        empty: impl Fn() -> TransferPlan,
        now_ms: u64,
    ) -> Result<Self, C::Error> {
        // Each round but the last drops another copy.
        let mut dropped = Vec::new();
        'round: loop {
            let mut replica = Self::new(empty().with_index(indexes.create()));
            for descriptor in copies.known().await? {
                let extent = if dropped.contains(&descriptor.id()) { Extent::Nothing } else { Extent::All };
                let chain_error = replica.replay_epoch(copies, descriptor, extent, now_ms).await?;
                indexes.check(replica.plan.index_failure())?;
                if let Some((why, copy)) = chain_error.zip(replica.copy.as_ref()) {
                    copies.discard(copy.log(), copy.state_seq, why).await?;
                    dropped.push(copy.log());
                    continue 'round;
                }
            }
            replica.plan.start();
            indexes.check(replica.plan.index_failure())?;
            replica.begin_lineage(now_ms);
            return Ok(replica);
        }
    }

    /// Replays the next epoch. Returns the error if its chain is broken.
    pub(super) async fn replay_epoch<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        descriptor: LogDescriptor,
        extent: Extent,
        now_ms: u64,
    ) -> Result<Option<OperationError>, C::Error> {
        let (handle, payload) = copies.settled(descriptor.id()).await?;
        // An undecodable checkpoint counts as empty, so every object is rechecked.
        let mut checkpoint = payload.as_ref().and_then(Checkpoint::decode).unwrap_or_default();
        if !checkpoint.covers(self.plan.prefix()) {
            checkpoint.widen(copies.read(&descriptor).await?).await?;
        }
        self.is_dirty = payload.is_some() && checkpoint.selection != self.plan.encoded_selector();
        let commits = copies.read(&descriptor).await?;
        self.next_epoch(CatalogCopy { checkpoint: payload, ..CatalogCopy::new(descriptor) }, handle);
        self.restore(checkpoint);
        Ok(self.replay_commits(commits, extent, now_ms).await?)
    }

    /// Starts the plan's replay of the newest copy.
    pub(super) fn restore(&mut self, checkpoint: Checkpoint) {
        let is_known = self.plan.restore_selection(&checkpoint.selection, checkpoint.stored_unselected);
        self.plan.restore(if is_known { checkpoint.progress } else { Progress::default() });
        self.plan.restore_losses(&checkpoint.lost_groups);
        self.first_lineage = checkpoint.lineage;
    }

    /// Replays the newest copy's next commits, unless the index fails. If the chain is broken, it only finds the copy's
    /// end, and returns the error.
    pub(super) async fn replay_commits<C: Commits>(
        &mut self,
        mut commits: C,
        extent: Extent,
        now_ms: u64,
    ) -> Result<Option<OperationError>, C::Error> {
        let end = match extent {
            Extent::Nothing => 0,
            Extent::Checkpointed => self.plan.progress().received(),
            Extent::All => u64::MAX,
        };
        let mut chain_error = None;
        while self.plan.received() < end
            && self.plan.index_failure().is_none()
            && let Some((seq, operations)) = commits.next().await?
        {
            for operation in &operations {
                chain_error = chain_error.or_else(|| self.copy.as_mut()?.chain.accept(operation).err());
                if chain_error.is_some() {
                    break;
                }
                self.apply(operation, now_ms);
            }
            if let Some(copy) = &mut self.copy {
                copy.state_seq = seq;
                copy.commits += 1;
            }
        }
        self.is_past_checkpoint = self.plan.is_past_restored();
        Ok(chain_error)
    }
}
