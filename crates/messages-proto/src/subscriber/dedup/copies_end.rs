//! Notices that the destination has lost existing copies, as in a power cut. A commit that has only skipped them names no
//! write of its own, so its destination sequence cannot show that.

use rhio_core::id::LocalSeq;
use serde::{Deserialize, Serialize};

/// The end of the destination when a comparison last gave watermarks. It is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiesEnd {
    /// The destination sequence of the checkpoint at that time.
    pub(super) checkpoint: LocalSeq,
    pub(super) last: LocalSeq,
    /// When the message at `last` was stored. `None` if it was already removed.
    pub(super) stored_at: Option<u64>,
}

impl CopiesEnd {
    /// `last` is the destination's last sequence now, and `stored_at` the time of its message at [`Self::last`], if any.
    pub(super) fn is_lost(&self, last: LocalSeq, stored_at: Option<u64>) -> bool {
        last < self.last || stored_at.is_some() && stored_at != self.stored_at
    }

    /// Whether a commit with this destination sequence may rely on the existing copies.
    pub fn supports(&self, commit: LocalSeq) -> bool {
        commit == LocalSeq(0) || commit == self.checkpoint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_or_refilled_stream_has_lost_its_existing_copies_and_a_trimmed_one_has_not() {
        let end = CopiesEnd { checkpoint: LocalSeq(0), last: LocalSeq(5), stored_at: Some(50) };
        assert!(!end.is_lost(LocalSeq(9), Some(50)));
        assert!(!end.is_lost(LocalSeq(9), None));
        assert!(end.is_lost(LocalSeq(4), None));
        assert!(end.is_lost(LocalSeq(9), Some(70)));
        assert!(CopiesEnd { stored_at: None, ..end }.is_lost(LocalSeq(5), Some(70)));
    }
}
