//! A subscriber's checkpoint and loss counts.

use crate::id::{LocalSeq, OpSeq};
use crate::log::operation::Head;
use crate::log::record::Position;
use crate::log::total::Total;

/// A subscriber's checkpoint in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The last operation that is applied.
    pub head: Option<Head>,
    /// The last record that it covers.
    pub through: Position,
    /// Log totals including `head`.
    pub total: Total,
    /// Destination sequence of the log's last written record; 0 for none.
    pub local: LocalSeq,
    /// Cumulative count of records that were lost before replication: see [`Lost`].
    pub gone: u64,
}

impl Cursor {
    /// The first operation that is not applied.
    pub fn next(&self) -> OpSeq {
        self.head.map_or(OpSeq(0), |head| head.seq.next())
    }
}

/// Counts of lost records, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Left the source before they were signed, as reported by the author.
    pub unsealed: u64,
    /// Were signed, but left the source before they were fetched.
    pub unfetched: u64,
    /// Cannot be replicated, as reported by the author.
    pub unreplicable: u64,
}

impl Lost {
    /// The total over all causes.
    pub fn items(self) -> u64 {
        self.unsealed.saturating_add(self.unfetched).saturating_add(self.unreplicable)
    }

    /// The increase since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            unsealed: self.unsealed.saturating_sub(before.unsealed),
            unfetched: self.unfetched.saturating_sub(before.unfetched),
            unreplicable: self.unreplicable.saturating_sub(before.unreplicable),
        }
    }

    /// The sum. Saturates, because the counts are untrusted.
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            unsealed: self.unsealed.saturating_add(more.unsealed),
            unfetched: self.unfetched.saturating_add(more.unfetched),
            unreplicable: self.unreplicable.saturating_add(more.unreplicable),
        }
    }
}
