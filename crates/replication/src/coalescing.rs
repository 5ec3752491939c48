//! Delays two kinds of progress report on links that are metered by the byte, where each costs as much as a small
//! message: a subscriber's acknowledgements, and the lists in which its provider reports how far each log has grown.
//!
//! A log is a chain of signed operations, each a batch of messages. Its head is the last one. Its provider serves it.

use std::future::pending;
use std::time::Duration;

use rhio_core::log::operation::Head;
use rhio_core::wire::LogState;
use tokio::time::{Instant, sleep_until};

/// The first commit after this long is acknowledged at once, so that QUIC's acknowledgement of the batch shares the packet.
const ACK_INTERVAL: Duration = Duration::from_secs(3);
/// The longest delay of an acknowledgement. A provider whose session fails waits 5 s for one before it closes.
const MAX_ACK_DELAY: Duration = Duration::from_secs(4);
/// Unacknowledged operations and record bytes that end the delay. Both stay far below the provider's window.
const MAX_UNACKED_OPERATIONS: u64 = 256;
const MAX_UNACKED_BYTES: u64 = 128 * 1024;
/// The longest delay of a list of logs.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Unlisted messages and bytes of one log that end the delay.
const MAX_UNLISTED_MESSAGES: u64 = 1000;
const MAX_UNLISTED_BYTES: u64 = 1024 * 1024;

#[derive(Debug, Default)]
pub struct DelayedAck {
    /// The last acknowledgement: when, its operation, and the log's bytes up to there.
    sent: Option<(Instant, u64, u64)>,
    /// The head that is not acknowledged yet, and the log's bytes up to there.
    delayed: Option<(Head, u64)>,
}

impl DelayedAck {
    /// The log is durable up to `head`, where it has `bytes`. Returns whether to acknowledge that at once. `may_delay`
    /// holds on a link that is worth compressing, unless the source is a queue that waits for acknowledgements.
    pub fn committed(&mut self, head: Head, bytes: u64, may_delay: bool) -> bool {
        let is_recent = |(at, seq, before): (Instant, u64, u64)| {
            at.elapsed() < ACK_INTERVAL
                && head.seq.0.saturating_sub(seq) < MAX_UNACKED_OPERATIONS
                && bytes.saturating_sub(before) < MAX_UNACKED_BYTES
        };
        self.delayed = (may_delay && self.sent.is_some_and(is_recent)).then_some((head, bytes));
        if self.delayed.is_none() {
            self.sent = Some((Instant::now(), head.seq.0, bytes));
        }
        self.delayed.is_none()
    }

    /// Waits until a delayed acknowledgement is due. Cancel-safe.
    pub async fn due(&mut self) -> Head {
        let Some(((at, ..), (head, bytes))) = self.sent.zip(self.delayed) else { return pending().await };
        sleep_until(at + MAX_ACK_DELAY).await;
        self.committed(head, bytes, false);
        head
    }
}

/// Whether a provider may delay the list `current`, `age` after it sent the list `sent`. It may if the logs have only
/// grown a little, which the subscriber learns from the batches anyway.
pub fn may_delay_list(sent: &[LogState], current: &[LogState], age: Duration) -> bool {
    let is_minor = |(old, new): (&LogState, &LogState)| {
        let LogState { head, through, total, pending, .. } = *old;
        let grown = new.total.since(total);
        let has_only_grown =
            new.total.covers(total) && LogState { head, through, total, pending, ..new.clone() } == *old;
        let is_little = |waiting: u64| {
            grown.items.saturating_add(waiting) < MAX_UNLISTED_MESSAGES && grown.bytes < MAX_UNLISTED_BYTES
        };
        // The first operation is listed at once, and so is any change after a list with unsigned (`pending`) messages.
        old == new || has_only_grown && head.is_some() && pending == Some(0) && new.pending.is_some_and(is_little)
    };
    age < LIST_INTERVAL && sent.len() == current.len() && sent.iter().zip(current).all(is_minor)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rhio_core::id::{OpHash, OpSeq};
    use rhio_core::log::descriptor::{LogDescriptor, Source};
    use rhio_core::log::total::Total;
    use rhio_core::subject::Filter;

    use super::*;

    fn head(seq: u64) -> Head {
        Head { seq: OpSeq(seq), hash: OpHash::from_bytes([seq as u8; 32]) }
    }

    #[tokio::test]
    async fn an_ack_is_delayed_only_while_little_is_unacknowledged() {
        let mut ack = DelayedAck::default();
        assert!(ack.committed(head(0), 100, true), "the first one");
        assert!(!ack.committed(head(1), 200, true));
        assert!(ack.committed(head(2), 300, false), "a queue");
        assert!(ack.committed(head(3), 1 << 20, true), "many bytes");
        assert!(ack.committed(head(300), 1 << 20, true), "many operations");
        assert!(!ack.committed(head(301), 1 << 20, true) && !ack.committed(head(302), 1 << 20, true));
        assert_eq!(ack.due().await, head(302));
        assert_eq!(ack.due().now_or_never(), None);
    }

    #[test]
    fn a_list_is_delayed_only_for_a_little_growth() {
        let author = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().into();
        let source = Source { stream: "S".into(), created: 1, filter: Filter::parse("s.>").unwrap() };
        let state = |items, pending| LogState {
            descriptor: LogDescriptor::messages(author, 1, source.clone()),
            closed: false,
            head: Some(head(items)),
            through: Default::default(),
            total: Total { items, bytes: items },
            pending,
            consumed: false,
            settled: None,
        };
        let (sent, soon) = ([state(10, Some(0))], Duration::from_secs(1));
        assert!(may_delay_list(&sent, &[state(20, Some(1))], soon));
        assert!(!may_delay_list(&sent, &[state(20, Some(1))], LIST_INTERVAL));
        assert!(!may_delay_list(&[state(10, Some(5))], &[state(15, Some(0))], soon), "the lag would stay");
        assert!(!may_delay_list(&sent, &[], soon));
        let (closed, queue) =
            (LogState { closed: true, ..sent[0].clone() }, LogState { consumed: true, ..sent[0].clone() });
        for urgent in [state(5000, Some(0)), state(11, Some(5000)), state(11, None), state(9, Some(0)), closed, queue] {
            assert!(!may_delay_list(&sent, std::slice::from_ref(&urgent), soon), "{urgent:?}");
        }
    }
}
