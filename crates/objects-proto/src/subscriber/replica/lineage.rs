//! Lets a partial checkpoint confirm an index, although it leaves out entries that the index regards as settled.
//!
//! A *lineage* is a number for the checkpoints that one loaded plan writes between two losses. Within it, no entry becomes
//! unsettled and no copy leaves the bucket. So an index that was saved under a lineage stays true while the stored checkpoint
//! has the same one. A standby's index has only what such checkpoints say, so it takes over their lineage.

use super::CatalogReplica;

/// Every lineage is below this.
pub(super) const LINEAGES: u64 = 1 << 61;

impl<N> CatalogReplica<N> {
    pub(super) fn lineage(&self) -> u64 {
        self.first_lineage.unwrap_or(0).wrapping_add(self.plan.losses.count()) % LINEAGES
    }

    /// Ends a load that may issue tasks. These can repeat what the checkpoint has left out, so its lineage must be replaced
    /// before the first one.
    pub(super) fn begin_lineage(&mut self, now_ms: u64) {
        self.is_dirty |= self.first_lineage.is_some();
        let hash = blake3::hash([self.lineage(), now_ms].map(u64::to_be_bytes).as_flattened());
        self.first_lineage = hash.as_bytes().first_chunk().copied().map(u64::from_be_bytes);
    }
}
