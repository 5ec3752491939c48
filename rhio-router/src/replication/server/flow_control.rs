//! How far a session is ahead of what its subscriber has applied.
//!
//! QUIC's windows are made for the longest and fastest path. Over any other one they fill up at a subscriber whose NATS is slower
//! than the link: that is memory there, and two such streams leave the connection no room for a third. So a session sends no
//! more than keeps the path and the subscriber busy.

use std::collections::VecDeque;

use rhio_core::id::OpSeq;

/// Bytes that keep a subscriber busy: what its applier takes at once, and half as much again.
const AT_SUBSCRIBER: u64 = 6 << 20;
/// Round trips until it is heard that something is applied, when a packet of it is lost and so is the repeat.
const TRIPS: u64 = 4;

/// Operations that are sent and not applied, each with the bytes that the stream had taken behind it.
#[derive(Debug, Default)]
pub(super) struct FlowControl(VecDeque<(OpSeq, u64)>);

impl FlowControl {
    /// An operation is sent, and with it so many bytes in all.
    pub fn sent(&mut self, seq: OpSeq, written: u64) {
        self.0.push_back((seq, written));
    }

    /// Whether more may be sent, when the subscriber has applied so far and the path holds so many bytes. The oldest operation
    /// does not count: however large it is, the next one travels while it is applied.
    pub fn has_room(&mut self, applied: Option<OpSeq>, path: u64) -> bool {
        while self.0.pop_front_if(|(seq, _)| Some(*seq) <= applied).is_some() {}
        let Some(((_, first), (_, last))) = self.0.front().zip(self.0.back()) else { return true };
        last - first < path.saturating_mul(TRIPS).saturating_add(AT_SUBSCRIBER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Sends operations of one size as long as there is room.
    fn filled(size: u64, path: u64) -> FlowControl {
        let mut lead = FlowControl::default();
        for seq in 0.. {
            if !lead.has_room(None, path) {
                break;
            }
            lead.sent(OpSeq(seq), (seq + 1) * size);
        }
        lead
    }

    #[test]
    fn more_is_under_way_where_the_path_holds_more() {
        assert_eq!([0, 20 * MIB].map(|path| filled(MIB, path).0.len()), [7, 87]);
    }

    #[test]
    fn two_operations_are_under_way_however_large_and_each_that_is_applied_makes_room() {
        let mut lead = filled(64 * MIB, 0);
        assert_eq!(lead.0.len(), 2);
        assert!(lead.has_room(Some(OpSeq(0)), 0));
    }
}
