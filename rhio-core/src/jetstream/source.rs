//! What polls of a source stream and its consumer report.

use crate::id::SourceSeq;

/// The result of a poll of the source stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceBounds {
    /// Its `Created` time, in nanoseconds since the Unix epoch.
    pub created: u64,
    pub first: SourceSeq,
    pub last: SourceSeq,
    /// Sequence numbers between them that it does not hold, where only a loss explains that.
    pub holes: u64,
    pub messages: u64,
    /// It removed acknowledged messages when it was opened.
    pub is_queue: bool,
    /// It has become a queue since, or is no longer one.
    pub is_retention_changed: bool,
    /// Every missing sequence number was a message of the publication.
    pub gaps_are_losses: bool,
    /// A missing message may be a loss. `false` where the stream removes messages only by design.
    pub may_lose: bool,
    /// It keeps only messages for which it has a consumer.
    pub needs_interest: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerCounts {
    /// The deliveries that it has made.
    pub deliveries: u64,
    /// The messages that it has delivered and that are not acknowledged.
    pub ack_pending: usize,
}
