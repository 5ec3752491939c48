//! Whether a destination stream with an unknown `Created` time is the stream that a checkpoint describes.

use rhio_core::id::LocalSeq;

/// A comparison of a stream with its furthest checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct DestinationEvidence {
    /// The sequence of the last message that the checkpoint covers.
    pub checkpoint: LocalSeq,
    /// When the checkpoint was stored, in nanoseconds since the Unix epoch.
    pub committed: u64,
    /// Whether the message at that sequence came from the checkpoint's author; `None` if there is no message.
    pub is_authors: Option<bool>,
    /// The sequence and timestamp of the stream's oldest message.
    pub oldest: Option<(LocalSeq, u64)>,
    /// The sequence at which the stream is configured to start.
    pub first_ever: LocalSeq,
    pub last: LocalSeq,
}

impl DestinationEvidence {
    /// Whether the stream's checkpoints still apply. For an older copy they do: recovery steps back to one that it holds.
    pub fn is_same_stream(&self) -> bool {
        if self.checkpoint < self.first_ever {
            return false;
        }
        match (self.is_authors, self.oldest) {
            (Some(is_authors), _) => is_authors,
            (None, Some((seq, time))) => time <= self.committed || seq > self.checkpoint,
            // A restore does not keep an empty stream's timestamps.
            (None, None) => self.last >= self.checkpoint,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evidence(is_authors: Option<bool>, oldest: Option<(u64, u64)>, last: u64) -> DestinationEvidence {
        let oldest = oldest.map(|(seq, time)| (LocalSeq(seq), time));
        let (checkpoint, first_ever, last) = (LocalSeq(100), LocalSeq(1), LocalSeq(last));
        DestinationEvidence { checkpoint, committed: 1000, is_authors, oldest, first_ever, last }
    }

    #[test]
    fn the_message_at_the_checkpoint_decides() {
        assert!(evidence(Some(true), Some((1, 10)), 100).is_same_stream());
        assert!(!evidence(Some(false), Some((1, 10)), 100).is_same_stream());
    }

    #[test]
    fn an_older_copy_keeps_its_checkpoints_and_a_recreated_stream_does_not() {
        assert!(evidence(None, Some((1, 10)), 60).is_same_stream());
        assert!(!evidence(None, Some((1, 2000)), 60).is_same_stream());
        assert!(!evidence(None, None, 0).is_same_stream());
    }

    #[test]
    fn a_drained_queue_is_the_same_stream_if_it_has_reached_the_checkpoint() {
        assert!(evidence(None, None, 100).is_same_stream());
        assert!(evidence(None, Some((101, 2000)), 101).is_same_stream());
        assert!(!evidence(None, None, 99).is_same_stream());
    }

    #[test]
    fn a_stream_created_with_a_high_first_sequence_is_new() {
        assert!(!DestinationEvidence { first_ever: LocalSeq(500), ..evidence(None, None, 499) }.is_same_stream());
    }
}
