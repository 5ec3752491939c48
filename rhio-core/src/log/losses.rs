//! Messages that a subscriber will never get.

use crate::id::SourceSeq;

/// Counts of lost records, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Left the source before they were signed, as reported by the author.
    pub unsigned: u64,
    /// Were signed, but left the source before they were fetched.
    pub unfetched: u64,
    /// Cannot be replicated, as reported by the author.
    pub unreplicable: u64,
}

impl Lost {
    /// The total over all causes.
    pub fn items(self) -> u64 {
        self.unsigned.saturating_add(self.unfetched).saturating_add(self.unreplicable)
    }

    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            unsigned: self.unsigned.saturating_sub(before.unsigned),
            unfetched: self.unfetched.saturating_sub(before.unfetched),
            unreplicable: self.unreplicable.saturating_sub(before.unreplicable),
        }
    }

    /// The sum. Saturates, because the counts are untrusted.
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            unsigned: self.unsigned.saturating_add(more.unsigned),
            unfetched: self.unfetched.saturating_add(more.unfetched),
            unreplicable: self.unreplicable.saturating_add(more.unreplicable),
        }
    }
}

/// The state of an author's estimate of losses that survives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossCheckpoint {
    /// The first sequence that is not yet accounted for.
    pub next: SourceSeq,
    /// The stream's hole count at the checkpoint.
    pub holes: u64,
    /// Possible losses that no operation reports yet.
    pub unsaid: u64,
}
