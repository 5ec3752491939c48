//! Counts the messages that a stream has lost, by the gaps in its sequence numbers. Times are nanoseconds since the Unix epoch.

use crate::log::record::Position;

/// No stream stores messages at a shorter interval.
const MIN_INTERVAL_NS: u64 = 100;
/// How far the clocks of servers may differ.
const MAX_SKEW_NS: u64 = 60_000_000_000;

/// How many messages a stream can have stored in this time. A larger gap held no messages: a purge can set any next sequence.
pub fn max_messages_in(nanos: u64) -> u64 {
    nanos.saturating_add(MAX_SKEW_NS) / MIN_INTERVAL_NS
}

/// Measures the gaps between the messages that a reader receives.
#[derive(Debug)]
pub struct GapCounter {
    gaps_are_losses: bool,
    /// The next sequence number if nothing is lost, once that is known.
    next: Option<u64>,
    /// When the last message was stored, or the stream was created.
    time: u64,
    /// `next` and the stream's first sequence at the previous poll.
    polled: Option<(u64, u64)>,
}

impl GapCounter {
    /// For a reader that starts at `from`, in a stream whose very first sequence number was `first_ever`.
    pub fn new(gaps_are_losses: bool, is_queue: bool, from: u64, first_ever: u64, created: u64) -> Self {
        // What others have consumed from a queue before the log began is not lost.
        let next = (!is_queue || from > first_ever).then_some(from.max(first_ever));
        Self { gaps_are_losses, next, time: created, polled: None }
    }

    /// Counts no gap up to `last`.
    pub fn ignore_through(&mut self, last: u64) {
        self.next = self.next.map(|next| next.max(last.saturating_add(1)));
    }

    /// Whether it counts every loss, from the next message on.
    pub fn is_complete(&self) -> bool {
        self.gaps_are_losses && self.next.is_some()
    }

    /// How many messages are missing before this one. 0 for a redelivery.
    pub fn gone_before(&mut self, message: Position) -> u64 {
        self.advance(message.seq.0, message.seq.0.saturating_add(1), message.time)
    }

    /// How many messages are missing before the stream's first one. They count only when none can be in flight: since the
    /// previous poll the stream has started there, and nothing was delivered.
    pub fn gone_at_head(&mut self, first: u64, now: u64) -> u64 {
        let polled = self.next.map(|next| (next, first));
        if std::mem::replace(&mut self.polled, polled) == polled { self.advance(first, first, now) } else { 0 }
    }

    fn advance(&mut self, first: u64, next: u64, time: u64) -> u64 {
        let gone = self.next.map_or(0, |next| first.saturating_sub(next));
        let is_possible = gone <= max_messages_in(time.saturating_sub(self.time));
        self.next = self.next.max(Some(next));
        self.time = self.time.max(time);
        if self.gaps_are_losses && is_possible { gone } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SourceSeq;

    #[test]
    fn sequences_skipped_by_a_purge_are_not_losses() {
        const SECOND: u64 = 1_000_000_000;
        let at = |seq, seconds| Position { seq: SourceSeq(seq), time: seconds * SECOND };
        let mut gaps = GapCounter::new(true, false, 1, 1, 0);
        assert_eq!(gaps.gone_before(at(11, 1)), 10);
        assert_eq!(gaps.gone_before(at(5_000_000_000, 5)), 0);
        assert_eq!(gaps.gone_before(at(5_000_000_003, 6)), 2);
    }
}
