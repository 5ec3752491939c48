//! Limits the bytes of log operations (signed batches) that a subscriber has been sent, but has not applied yet.
//!
//! QUIC's windows are sized for the longest and fastest path. A subscriber with a slow NATS would fill them, which
//! costs it memory and starves the connection's other streams.

use std::collections::VecDeque;
use std::time::Duration;

use rhio_core::id::OpSeq;

/// One and a half times what the subscriber applies at once.
const SUBSCRIBER_BUFFER: u64 = 6 << 20;
/// Round trips until an acknowledgement arrives if a packet is lost twice.
const ACK_RTTS: u64 = 4;
/// The slowest link that timeouts allow for, in bytes per second.
const MIN_RATE: u64 = 4000;

#[derive(Debug, Default)]
pub(super) struct FlowControl {
    /// Operations in flight, each with the stream offset of its end.
    operations: VecDeque<(OpSeq, u64)>,
    /// The stream offset at which the first of them starts.
    acknowledged: u64,
}

impl FlowControl {
    pub fn sent(&mut self, seq: OpSeq, written: u64) {
        self.operations.push_back((seq, written));
    }

    /// How long the oldest operation may take to arrive on the slowest link. All of it may still be in QUIC's buffer.
    pub fn transit_timeout(&self) -> Duration {
        Duration::from_secs(self.operations.front().map_or(0, |(_, end)| end - self.acknowledged) / MIN_RATE)
    }

    /// Whether more may be sent; `bdp` is the bandwidth-delay product. The oldest operation does not count, so that
    /// the next one travels while it is applied.
    pub fn has_capacity(&mut self, applied: Option<OpSeq>, bdp: u64) -> bool {
        while let Some((_, end)) = self.operations.pop_front_if(|(seq, _)| Some(*seq) <= applied) {
            self.acknowledged = end;
        }
        let Some(((_, first), (_, last))) = self.operations.front().zip(self.operations.back()) else { return true };
        last - first < bdp.saturating_mul(ACK_RTTS).saturating_add(SUBSCRIBER_BUFFER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Fills the window with operations of one size.
    fn filled(size: u64, bdp: u64) -> FlowControl {
        let mut flow = FlowControl::default();
        for seq in 0.. {
            if !flow.has_capacity(None, bdp) {
                break;
            }
            flow.sent(OpSeq(seq), (seq + 1) * size);
        }
        flow
    }

    #[test]
    fn the_window_grows_with_the_bandwidth_delay_product() {
        assert_eq!([0, 20 * MIB].map(|bdp| filled(MIB, bdp).operations.len()), [7, 87]);
    }

    #[test]
    fn two_operations_of_any_size_are_in_flight_and_an_ack_frees_capacity() {
        let mut flow = filled(64 * MIB, 0);
        assert_eq!(flow.operations.len(), 2);
        assert!(flow.has_capacity(Some(OpSeq(0)), 0));
        assert_eq!(flow.transit_timeout().as_secs(), 64 * MIB / MIN_RATE);
    }
}
