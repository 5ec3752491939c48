//! Saves a replica with its index, and loads it from there, replaying only what the state stream has gained since.
//!
//! The state stream overrides the index. An index is used only if the stream has the operations that it has received,
//! and a checkpoint with every entry that it has settled, or with its [lineage](super::lineage). Otherwise it is rebuilt.

use rhio_core::log::descriptor::LogDescriptor;
use serde::{Deserialize, Serialize};

use super::checkpoint::Checkpoint;
use super::completeness::Completeness;
use super::replay::Extent;
use super::unsettled::Unsettled;
use super::{CatalogCopies, CatalogCopy, CatalogReplica};
use crate::index::{IndexSource, IndexedLogs, LogEnd, OnDisk};
use crate::subscriber::transfer_plan::{SavedPlan, TransferPlan};

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The older epochs, each with its checkpoint.
    older: Vec<(LogEnd, Option<Vec<u8>>)>,
    newest: LogEnd,
    plan: SavedPlan,
    /// That of the partial checkpoint which it was saved with.
    lineage: Option<u64>,
    unsettled: Unsettled,
    completeness: Completeness,
}

impl CatalogCopy {
    fn at(descriptor: LogDescriptor, end: &LogEnd) -> Self {
        let empty = Self::new(descriptor);
        Self { chain: empty.chain.at(end.head, end.total), state_seq: end.state_seq, commits: end.commits, ..empty }
    }

    fn end(&self) -> LogEnd {
        let Self { chain, state_seq, commits, .. } = *self;
        LogEnd { log: chain.log(), head: chain.head(), total: chain.total(), state_seq, commits }
    }
}

impl<N> CatalogReplica<N> {
    /// Like [`load_in_memory`](Self::load_in_memory), with the entry's index. One that is lost, stale or damaged is rebuilt.
    ///
    /// # Errors
    /// When the stored state cannot be read, or a new index fails.
    pub async fn load<C>(copies: &C, empty: impl Fn() -> TransferPlan, now_ms: u64) -> Result<Self, C::Error>
    where
        C: CatalogCopies<Note = N> + IndexedLogs<<C as CatalogCopies>::Commits, <C as CatalogCopies>::Error>,
    {
        if let Some(mut replica) = Self::catch_up(copies, empty(), Extent::All, now_ms).await?
            && replica.is_whole(copies).await?
        {
            replica.begin_lineage(now_ms);
            return Ok(replica);
        }
        Self::rebuild(copies, &OnDisk::new(copies), empty, now_ms).await
    }

    /// Brings a standby's index up to the leader's checkpoint, and saves it. Writes nothing to the state stream. Returns
    /// whether a load could use the index, or has nothing to replay.
    ///
    /// # Errors
    /// When the stored state cannot be read, or a new index fails.
    pub async fn follow<C>(copies: &C, empty: impl Fn() -> TransferPlan, now_ms: u64) -> Result<bool, C::Error>
    where
        C: CatalogCopies<Note = N> + IndexedLogs<<C as CatalogCopies>::Commits, <C as CatalogCopies>::Error>,
    {
        let indexes = OnDisk::new(copies);
        let mut replica = match Self::catch_up(copies, empty(), Extent::Checkpointed, now_ms).await? {
            Some(replica) => replica,
            None => {
                let mut replica = Self::new(empty().with_index(indexes.create()));
                // Only the leader discards a broken copy.
                if !replica.replay_rest(copies, copies.known().await?, Extent::Checkpointed, now_ms).await? {
                    return indexes.check(replica.plan.failure()).map(|()| false);
                }
                replica
            }
        };
        let is_usable = replica.confirmed().map(|saved| replica.plan.index().save(&saved)).is_some();
        indexes.check(replica.plan.failure())?;
        Ok(is_usable || replica.copies().all(|copy| copy.commits == 0))
    }

    /// Commits the index if it has changed, and returns whether it did. A load would reject an index that is ahead of the
    /// checkpoint, so this does nothing unless the last one, acknowledged or in flight, covers the plan.
    pub fn save(&mut self) -> bool {
        self.confirmed().is_some_and(|saved| self.plan.index().save(&saved))
    }

    /// The state to save, if the checkpoint covers it.
    fn confirmed(&mut self) -> Option<Saved> {
        let copy = self.copy.as_ref().filter(|_| self.stored_head.is_some())?;
        let in_flight = self.checkpointing.as_ref().filter(|(log, _)| *log == copy.log()).map(|(_, payload)| payload);
        let checkpoint = in_flight.or(copy.checkpoint.as_ref()).and_then(Checkpoint::decode)?;
        // The chain includes the operations that are not durable yet.
        let total = self.unstored.front().map_or(copy.chain.total(), |first| first.before());
        let saved = Saved {
            older: self.older.iter().map(|copy| (copy.end(), copy.checkpoint.as_deref().map(Vec::from))).collect(),
            newest: LogEnd { head: self.stored_head, total, ..copy.end() },
            lineage: checkpoint.lineage.filter(|lineage| *lineage == self.lineage()),
            plan: self.plan.saved(),
            unsettled: self.unsettled.clone(),
            completeness: self.completeness.clone(),
        };
        checkpoint.confirms(&saved, &self.plan).then_some(saved)
    }

    /// The saved replica, with all that the state stream has gained since. `None` unless it is valid.
    async fn catch_up<C>(copies: &C, empty: TransferPlan, extent: Extent, now_ms: u64) -> Result<Option<Self>, C::Error>
    where
        C: CatalogCopies<Note = N> + IndexedLogs<<C as CatalogCopies>::Commits, <C as CatalogCopies>::Error>,
    {
        let Some(index) = copies.open_index() else { return Ok(None) };
        let Some(saved) = index.restore::<Saved>() else { return Ok(None) };
        let mut known = copies.known().await?;
        let Some(position) = known.iter().position(|log| log.id() == saved.newest.log) else { return Ok(None) };
        let newer = known.split_off(position + 1);
        let Some(descriptor) = known.pop() else { return Ok(None) };
        let Some(older) = older_copies(copies, known, &saved).await? else { return Ok(None) };
        let has_retired = saved.older.iter().any(|(end, _)| older.iter().all(|copy| copy.log() != end.log));

        let (handle, payload) = copies.settled(descriptor.id()).await?;
        let checkpoint = payload.as_ref().and_then(Checkpoint::decode);
        let Some(checkpoint) = checkpoint.filter(|checkpoint| checkpoint.confirms(&saved, &empty)) else {
            return Ok(None);
        };
        if !saved.newest.is_stored(copies).await? {
            return Ok(None);
        }
        let mut replica = Self {
            copy: Some(CatalogCopy { checkpoint: payload, ..CatalogCopy::at(descriptor.clone(), &saved.newest) }),
            older,
            handle: Some(handle),
            unsettled: saved.unsettled,
            stored_head: saved.newest.head,
            completeness: saved.completeness,
            ..Self::new(empty.with_index(index))
        };
        replica.restore(checkpoint);
        let Some(plan) = replica.plan.skip_to(saved.plan, now_ms) else { return Ok(None) };
        replica.plan = plan;

        let tail = copies.read_after(&descriptor, saved.newest.state_seq).await?;
        let chain_error =
            replica.replay_commits(tail, if newer.is_empty() { extent } else { Extent::All }, now_ms).await?;
        // Entries that a power cut has removed may have changed any object, which only a replay takes into account.
        let is_truncated = replica.plan.progress().received() > replica.plan.received();
        if chain_error.is_some() || is_truncated || (has_retired && replica.plan.needs_older()) {
            return Ok(None);
        }
        Ok(replica.replay_rest(copies, newer, extent, now_ms).await?.then_some(replica))
    }

    /// Replays these epochs, of which `extent` limits the last, and ends the replay. Returns `false` if a chain is broken
    /// or the index has failed.
    async fn replay_rest<C: CatalogCopies<Note = N>>(
        &mut self,
        copies: &C,
        epochs: Vec<LogDescriptor>,
        extent: Extent,
        now_ms: u64,
    ) -> Result<bool, C::Error> {
        let mut epochs = epochs.into_iter();
        while let Some(descriptor) = epochs.next() {
            let extent = if epochs.len() == 0 { extent } else { Extent::All };
            if self.replay_epoch(copies, descriptor, extent, now_ms).await?.is_some() {
                return Ok(false);
            }
        }
        self.plan.start();
        Ok(self.plan.failure().is_none())
    }

    /// Whether the state stream has every commit of every copy. Peers read them from the start.
    async fn is_whole<R, E>(&self, copies: &impl IndexedLogs<R, E>) -> Result<bool, E> {
        let ends: Vec<_> = self.copies().map(CatalogCopy::end).collect();
        for end in ends {
            if copies.count_commits(end.log).await? != end.commits {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Checkpoint {
    /// Whether it confirms a saved plan with the settings of `plan`.
    fn confirms(&self, saved: &Saved, plan: &TransferPlan) -> bool {
        self.covers(plan.prefix())
            && self.selection == plan.encoded_selector()
            && match self.lineage.is_some() && self.lineage == saved.lineage {
                true => saved.plan.is_confirmed_in_part(&self.progress),
                false => saved.plan.is_confirmed(&self.progress, &self.stored_unselected),
            }
    }
}

/// The copies of these older epochs. `None` if one has changed since the replica was saved.
async fn older_copies<C>(
    copies: &C,
    known: Vec<LogDescriptor>,
    saved: &Saved,
) -> Result<Option<Vec<CatalogCopy>>, C::Error>
where
    C: CatalogCopies + IndexedLogs<<C as CatalogCopies>::Commits, <C as CatalogCopies>::Error>,
{
    let mut older = Vec::new();
    for descriptor in known {
        let (_, checkpoint) = copies.settled(descriptor.id()).await?;
        let copy = match saved.older.iter().find(|(end, _)| end.log == descriptor.id() && end.commits > 0) {
            Some((end, before)) if checkpoint.as_deref() == before.as_deref() && end.is_stored(copies).await? => {
                CatalogCopy::at(descriptor, end)
            }
            // Subscriptions share their descriptors, so a catalog may be known only because another one has a copy.
            None if checkpoint.is_none() && copies.count_commits(descriptor.id()).await? == 0 => {
                CatalogCopy::new(descriptor)
            }
            _ => return Ok(None),
        };
        older.push(CatalogCopy { checkpoint, ..copy });
    }
    Ok(Some(older))
}
