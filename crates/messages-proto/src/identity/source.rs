//! Whether a source stream with an unknown `Created` time is the stream that a log describes.

use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;

/// Whether a log lists a message of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListedInLog {
    /// An operation lists the message, with the same sequence and timestamp.
    Listed,
    /// The log has the operations for that sequence, and they do not list it.
    Unlisted,
    /// They do not list it, but it [fits](fits_before) between what they list, and the stream replaces messages. A log lacks
    /// the values that were overwritten before it was signed or compacted.
    Replaced,
    /// The operations for that sequence are pruned or not available.
    Pruned,
}

/// A comparison of a stream with one log.
#[derive(Clone, Debug)]
pub struct SourceEvidence {
    /// The last message that the log lists.
    pub tail: Position,
    /// Whether the publication has no later log.
    pub is_latest: bool,
    pub first: SourceSeq,
    pub last: SourceSeq,
    /// The listings of sampled messages that [precede](precedes) the log's tail.
    pub samples: Vec<ListedInLog>,
    /// The stream holds messages that this node once published and a subscriber stored, so it is a copy of a destination.
    pub has_returned: bool,
}

/// Whether a message is at or below a log's tail, or another watermark, in both sequence and timestamp. The sequence alone is
/// not enough: a power cut reuses sequences, at later times.
pub fn precedes(message: Position, tail: Position) -> bool {
    message.seq <= tail.seq && message.time <= tail.time
}

/// Whether the stream with this id can have stored a message before `next`, the first one that its log lists from the
/// message's sequence on.
pub fn fits_before(message: Position, next: Position, stream_id: u64) -> bool {
    // The id is no lower bound for a stream that was restored before it was first published.
    let is_after_creation = message.time >= stream_id || next.time < stream_id;
    message.seq < next.seq && message.time <= next.time && is_after_creation
}

impl SourceEvidence {
    /// Whether the stream is the log's stream, or an older or newer copy of it.
    pub fn is_same_stream(&self) -> bool {
        if self.samples.contains(&ListedInLog::Listed) {
            return true;
        }
        if self.has_returned || self.samples.contains(&ListedInLog::Unlisted) {
            return false;
        }
        // A re-created stream has no message from before the tail. If it has moved past the tail, no sequence is reused.
        let has_moved_on = self.is_latest && self.first > self.tail.seq && self.last >= self.tail.seq;
        !self.samples.is_empty() || has_moved_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evidence(first: u64, last: u64, samples: &[ListedInLog]) -> SourceEvidence {
        let tail = Position { seq: SourceSeq(100), time: 1000 };
        let (first, last, samples) = (SourceSeq(first), SourceSeq(last), samples.to_vec());
        SourceEvidence { tail, is_latest: true, first, last, samples, has_returned: false }
    }

    #[test]
    fn one_listed_message_identifies_the_stream() {
        let restored = evidence(1, 60, &[ListedInLog::Unlisted, ListedInLog::Listed]);
        assert!(restored.is_same_stream());
        assert!(SourceEvidence { has_returned: true, ..restored }.is_same_stream());
    }

    #[test]
    fn a_recreated_stream_is_new_whatever_its_length() {
        for last in [0, 5, 100, 500] {
            assert!(!evidence(1, last, &[]).is_same_stream(), "{last}");
        }
    }

    #[test]
    fn a_backup_of_another_stream_is_new() {
        assert!(!evidence(1, 100, &[ListedInLog::Pruned, ListedInLog::Unlisted]).is_same_stream());
    }

    #[test]
    fn old_messages_identify_the_stream_when_the_log_is_pruned() {
        let restored = evidence(1, 60, &[ListedInLog::Pruned]);
        assert!(restored.is_same_stream());
        assert!(!SourceEvidence { has_returned: true, ..restored }.is_same_stream());
    }

    #[test]
    fn a_replaced_value_identifies_the_stream_if_it_fits_into_the_log() {
        assert!(evidence(1, 1, &[ListedInLog::Replaced]).is_same_stream());
        assert!(!evidence(1, 2, &[ListedInLog::Replaced, ListedInLog::Unlisted]).is_same_stream());
        let at = |seq, time| Position { seq: SourceSeq(seq), time };
        assert!(fits_before(at(1, 10), at(9, 90), 5));
        assert!(fits_before(at(1, 10), at(9, 90), 100));
        assert!(!fits_before(at(1, 10), at(9, 90), 20), "from an earlier stream of this name");
        assert!(!fits_before(at(9, 10), at(9, 90), 5) && !fits_before(at(1, 91), at(9, 90), 5));
    }

    #[test]
    fn a_drained_queue_is_the_same_stream_if_it_has_reached_the_tail() {
        assert!(evidence(101, 100, &[]).is_same_stream());
        assert!(evidence(120, 130, &[]).is_same_stream());
        assert!(!evidence(51, 50, &[]).is_same_stream());
        assert!(!SourceEvidence { is_latest: false, ..evidence(101, 100, &[]) }.is_same_stream());
    }
}
