//! Where a subscriber stands in a log, and what it did not get.

use crate::id::{LocalSeq, OpSeq};
use crate::log::operation::Head;
use crate::log::record::Position;
use crate::log::total::Total;

/// Where a subscriber stands in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The last operation that is applied.
    pub head: Option<Head>,
    /// The last record that it covers.
    pub through: Position,
    /// What the log held up to there.
    pub total: Total,
    /// Where the log's records end in the local stream; 0 for none.
    pub local: LocalSeq,
    /// Records skipped so far because they were lost before they could come here: see [`Lost`].
    pub gone: u64,
}

impl Cursor {
    /// The first operation that is lacking.
    pub fn next(&self) -> OpSeq {
        self.head.map_or(OpSeq(0), |head| head.seq.next())
    }
}

/// What did not come, and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// The source no longer had it when the author came to seal it, says the author.
    pub unsealed: u64,
    /// The author had sealed it, and the source no longer had it when it was to be fetched.
    pub unfetched: u64,
    /// It can't be replicated, says the author.
    pub unreplicable: u64,
}

impl Lost {
    /// How many records that is.
    pub fn items(self) -> u64 {
        self.unsealed.saturating_add(self.unfetched).saturating_add(self.unreplicable)
    }

    /// What was added since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            unsealed: self.unsealed.saturating_sub(before.unsealed),
            unfetched: self.unfetched.saturating_sub(before.unfetched),
            unreplicable: self.unreplicable.saturating_sub(before.unreplicable),
        }
    }

    /// Both together. Saturates: an author may have signed any number.
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            unsealed: self.unsealed.saturating_add(more.unsealed),
            unfetched: self.unfetched.saturating_add(more.unfetched),
            unreplicable: self.unreplicable.saturating_add(more.unreplicable),
        }
    }
}
