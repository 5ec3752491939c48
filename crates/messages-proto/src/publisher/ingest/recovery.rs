//! Why a publisher stops signing and recovers the end of its log, and what a poll of the source stream must show to continue.

use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::session::Mismatch;
use rhio_core::log::tail::Tail;
use thiserror::Error;

use crate::publisher::signer::MAX_CLOSED;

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

/// Whether the log may continue. `created` is the stream's time when it was identified. `tail` must have been read before the
/// bounds were requested: the log grows while they are in flight, and would seem to be ahead of the stream.
pub fn check_bounds(bounds: &SourceBounds, created: u64, tail: Tail) -> Result<(), RecoveryCause> {
    if bounds.is_retention_changed {
        Err(RecoveryCause::RetentionChanged)
    } else if bounds.created != created {
        Err(RecoveryCause::CreatedChanged)
    } else if tail.head.is_some() && bounds.last < tail.through.seq {
        Err(RecoveryCause::SourceTruncated)
    } else {
        Ok(())
    }
}
