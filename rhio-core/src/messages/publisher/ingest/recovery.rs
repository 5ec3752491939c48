//! Why a publisher stops signing and recovers the end of its log, and what a poll of the source stream must show to continue.

use thiserror::Error;

use crate::id::SourceSeq;
use crate::log::session::Mismatch;
use crate::messages::publisher::signer::{MAX_CLOSED, Tail};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Error)]
pub enum RecoveryCause {
    #[default]
    #[error("the publisher is starting")]
    Start,
    #[error("the NATS server restarted")]
    ServerRestarted,
    #[error("a subscriber is ahead of this node's log")]
    SubscriberAhead,
    #[error("a subscriber has a conflicting log")]
    SubscriberDiverged,
    #[error("rhio's consumer on the source stream was modified or paused")]
    ConsumerModified,
    #[error("the source stream's retention policy changed")]
    RetentionChanged,
    #[error("the source stream's creation time changed")]
    CreatedChanged,
    #[error("the source stream lost messages that were already signed")]
    SourceTruncated,
    #[error("a mirror is filling the source stream; identifying the stream again")]
    MirrorFilling,
    #[error("the state stream has lost operations of the log")]
    LogTruncated,
    #[error("the logs of the failback messages were dropped")]
    FailbackDropped,
    #[error("the signed log lists far more messages than the source stream retains")]
    LogOutgrown,
}

impl RecoveryCause {
    /// What a subscriber has shown to be wrong with the log.
    pub fn mismatch(self) -> Option<Mismatch> {
        match self {
            Self::SubscriberAhead => Some(Mismatch::Behind),
            Self::SubscriberDiverged => Some(Mismatch::Diverged),
            _ => None,
        }
    }

    /// How many closed logs the recovery keeps.
    pub fn max_closed(self) -> usize {
        if self == Self::LogOutgrown { 0 } else { MAX_CLOSED }
    }
}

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

impl SourceBounds {
    /// Whether the log may continue. `created` is the stream's time when it was identified. `tail` must have been read before the
    /// bounds were requested: the log grows while they are in flight, and would seem to be ahead of the stream.
    pub fn check(&self, created: u64, tail: Tail) -> Result<(), RecoveryCause> {
        if self.is_retention_changed {
            Err(RecoveryCause::RetentionChanged)
        } else if self.created != created {
            Err(RecoveryCause::CreatedChanged)
        } else if tail.head.is_some() && self.last < tail.through.seq {
            Err(RecoveryCause::SourceTruncated)
        } else {
            Ok(())
        }
    }
}
