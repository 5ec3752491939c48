//! What a subscriber may skip when no replica has it.

use crate::id::OpSeq;
use crate::peers::grant::RetainedRange;

/// Bounds the records that count as lost when a replica lacks them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossBounds {
    /// The range that the author no longer has, according to its forwarding grant.
    pub trimmed: RetainedRange,
    /// `trimmed` applies only before this operation, where no other reachable provider has the data.
    pub before: OpSeq,
}
