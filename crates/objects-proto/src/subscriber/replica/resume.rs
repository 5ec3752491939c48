//! Decides whether a replica that was kept in memory can continue on a new connection, or has to be loaded again.
//!
//! It can continue if the state stream has exactly the commits and checkpoints that the replica has read, or has written
//! with an acknowledgement. Sequences alone do not show that: a re-created stream uses them again, and a purge can remove
//! the start of a copy.

use bytes::Bytes;
use rhio_core::id::LogId;
use rhio_core::log::operation::Head;

use super::{CatalogCopy, CatalogReplica};

/// What the state stream has of one catalog for this subscription.
#[derive(Clone, Debug)]
pub struct StoredCopy<N> {
    /// The catalog.
    pub log: LogId,
    /// The number of its commits.
    pub commits: u64,
    /// The last commit's sequence in the state stream; 0 for none.
    pub state_seq: u64,
    /// The last operation. `None` for an empty copy, and for one in an old format, which no longer grows.
    pub head: Option<Head>,
    /// The encoded checkpoint.
    pub checkpoint: Option<Bytes>,
    /// The handle for replacing that checkpoint.
    pub handle: N,
}

impl<N> StoredCopy<N> {
    fn is_empty(&self) -> bool {
        self.commits == 0 && self.state_seq == 0 && self.checkpoint.is_none()
    }

    fn matches(&self, copy: &CatalogCopy) -> bool {
        self.log == copy.log()
            && self.commits == copy.commits
            && self.state_seq == copy.state_seq
            && self.head.is_none_or(|head| Some(head) == copy.chain.head())
            && self.checkpoint == copy.checkpoint
    }
}

impl<N> CatalogReplica<N> {
    /// Continues after a connection has ended, with all of its tasks. `stored` describes each
    /// [known](super::CatalogCopies::known) catalog, oldest epoch first. `None` if the replica has to be loaded.
    pub fn resume(mut self, mut stored: Vec<StoredCopy<N>>, now_ms: u64) -> Option<Self> {
        // Operations that are not durable are pulled again.
        if let Some((copy, first)) = self.copy.as_mut().zip(self.unstored.front()) {
            copy.chain = copy.chain.at(self.stored_head, first.before());
        }
        self.unstored.clear();
        self.storing = 0;
        self.is_dirty |= self.checkpointing.take().is_some();
        self.listed = None;
        self.completeness.announced = 0;
        // Subscriptions share their descriptors, so a catalog may be known only because another one has a copy.
        stored.retain(|stored| !stored.is_empty() || self.copies().any(|copy| copy.log() == stored.log));
        let is_unchanged = stored.len() == self.copies().count()
            && stored.iter().zip(self.copies()).all(|(stored, copy)| stored.matches(copy));
        if !is_unchanged {
            return None;
        }
        let Some(newest) = stored.pop() else { return self.plan.failure().is_none().then_some(self) };
        // The checkpoints are deleted when the destination has lost its objects. That does not show before the first one.
        if self.is_dirty && newest.checkpoint.is_none() {
            return None;
        }
        // Another process with this node's key may have run from the stored checkpoint meanwhile.
        if self.is_dirty && self.plan.has_withdrawn_marker() {
            return None;
        }
        self.handle = Some(newest.handle);
        self.plan.resume(now_ms);
        self.plan.failure().is_none().then_some(self)
    }
}
