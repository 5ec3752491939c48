//! The properties that every run must have.

use std::fmt;

/// A property that the checkers verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A subscriber ends up with every message or object version that it should have.
    Delivered,
    /// No message is stored twice, except as the guarantees permit for the write mode.
    Once,
    /// Messages are in source order, and no object goes back to an older version.
    Ordered,
    /// A subscriber stores only what its filter matches.
    Subscribed,
    /// Messages count as lost if and only if they are.
    LossesCounted,
    /// An author publishes only what its applications wrote.
    NoEcho,
    /// The stored operations of a log form one chain.
    NoFork,
    /// A subscriber accepts everything that an honest author sends.
    ValidFrames,
    /// A checkpoint covers only messages and objects that the destination has stored.
    StoredBeforeCheckpoint,
    /// A checkpoint moves back only after a stream has lost data.
    NoFalseRollback,
    /// A subscriber acknowledges only operations that it has committed.
    CheckpointBeforeAck,
    /// A queue releases a message only after a subscriber has stored it.
    StoredBeforeRelease,
    /// A queue releases what a subscriber has stored.
    QueueDrained,
    /// Only permitted subscribers receive records.
    Authorized,
    /// A replicated object is a version that its author signed.
    SignedContent,
    /// An application's object is neither overwritten nor deleted.
    ForeignObjectKept,
    /// With `deletes: follow`, deleted objects disappear.
    DeletesFollowed,
    /// Without it, they stay.
    DeletesIgnored,
    /// A replica is deleted only if its source was.
    NoFalseDelete,
    /// A compacted epoch lists the same objects and versions as the epoch before it.
    CatalogPreserved,
}

impl Invariant {
    /// A violation of this invariant.
    pub fn violated(self, detail: String) -> Problem {
        Problem { invariant: self, detail }
    }
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Which one.
    pub invariant: Invariant,
    detail: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.invariant, self.detail)
    }
}
