//! Counts the messages that a stream has lost, by the gaps in its sequence numbers.

use std::time::{SystemTime, UNIX_EPOCH};

use rhio_core::record::Position;

/// No stream stores messages faster than one in this time, in nanoseconds.
const FASTEST: u64 = 100;
/// So much the clocks of servers may differ, in nanoseconds.
const SKEW: u64 = 60_000_000_000;

/// How many messages a stream can have stored in this time, in nanoseconds. More numbers than that are no messages: a purge may have
/// a stream go on with any number.
pub fn most_within(time: u64) -> u64 {
    time.saturating_add(SKEW) / FASTEST
}

/// Counts what a stream has lost, by the gaps in its sequence numbers.
pub(super) struct Numbers {
    /// Whether they tell that.
    tells: bool,
    /// The one that comes next if nothing was lost, once that is known.
    next: Option<u64>,
    /// When the last one was stored, in nanoseconds since the Unix epoch, or when the stream was created.
    time: u64,
    /// What that was when the stream's beginning was looked at, and where it was.
    seen: Option<(u64, u64)>,
}

impl Numbers {
    /// `tells`: whether a missing number is a loss. `next`: the one that comes next if nothing was lost, when that is known.
    /// `created`: when the stream was.
    pub(super) fn new(tells: bool, next: Option<u64>, created: u64) -> Self {
        Self { tells, next, time: created, seen: None }
    }

    /// Whether they tell of every loss, from the next message on.
    pub(super) fn counts(&self) -> bool {
        self.tells && self.next.is_some()
    }

    /// How many messages are missing before this one. One that comes again is behind newer ones, and tells nothing.
    pub(super) fn gone_before(&mut self, message: Position) -> u64 {
        self.pass(message.seq.0, message.seq.0.saturating_add(1), message.time)
    }

    fn pass(&mut self, first: u64, next: u64, time: u64) -> u64 {
        let gone = self.next.map_or(0, |next| first.saturating_sub(next));
        let is_possible = gone <= most_within(time.saturating_sub(self.time));
        self.next = self.next.max(Some(next));
        self.time = self.time.max(time);
        if self.tells && is_possible { gone } else { 0 }
    }

    /// How many messages are missing before the stream's first one, when it is certain that none of them is on its way: since
    /// this was asked the last time the stream has begun there, and nothing was delivered.
    pub(super) fn gone_at_beginning(&mut self, first: u64) -> u64 {
        let seen = self.next.map(|next| (next, first));
        if std::mem::replace(&mut self.seen, seen) != seen {
            return 0;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        self.pass(first, first, u64::try_from(now).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;

    #[test]
    fn numbers_that_a_purge_has_left_out_were_no_messages() {
        const SECOND: u64 = 1_000_000_000;
        let at = |seq, seconds| Position { seq: SourceSeq(seq), time: seconds * SECOND };
        let mut numbers = Numbers::new(true, Some(1), 0);
        assert_eq!(numbers.gone_before(at(11, 1)), 10);
        assert_eq!(numbers.gone_before(at(5_000_000_000, 5)), 0);
        assert_eq!(numbers.gone_before(at(5_000_000_003, 6)), 2);
    }
}
