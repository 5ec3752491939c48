//! Translates a source consumer's ack floor into a position in the destination stream.

use rhio_core::subject::Filter;
use serde::{Deserialize, Serialize};

/// How many messages a pinned cursor reads to find out whether the source is ahead.
const MAX_LOOKAHEAD: u64 = 1024;

/// Where the source stream has a message of the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    /// At this sequence.
    At(u64),
    /// The source had it, and retention has removed it.
    Dropped,
    /// Nothing shows that the source ever had it.
    Absent,
    /// The source has not answered yet.
    Unknown,
}

/// Takes the destination's messages in order.
pub trait DestinationVisitor {
    /// The first local sequence that it needs.
    fn start(&self) -> u64;
    fn is_done(&self) -> bool;
    /// Whether it needs this message's location.
    fn wants(&self, seq: u64, subject: &[u8]) -> bool;
    /// Takes the next message.
    fn visit(&mut self, seq: u64, subject: &[u8], location: Location);
    /// Ends a scan that has visited every message up to sequence `last`.
    fn finish(&mut self, last: u64);
}

/// Whether a consumer with these filters receives the subject.
pub fn is_selected(filters: &[Filter], subject: &[u8]) -> bool {
    filters.is_empty() || filters.iter().any(|filter| filter.matches(subject))
}

/// Why a cursor goes no further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// It has passed the last message.
    End,
    /// The next message is above the source's floor.
    Unacknowledged,
    /// The source does not have the next message.
    Absent,
    /// A message could not be located, so the result is incomplete.
    Unknown,
}

/// One consumer's scan of the destination. It passes only messages that are acknowledged or outside its filters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerCursor {
    /// The consumer's local filters; empty for all subjects.
    pub filters: Vec<Filter>,
    /// The source sequence up to which everything is acknowledged.
    pub floor: u64,
    /// The local sequence at which the consumer continues.
    pub next: u64,
    /// `None` while `next` may still advance.
    pub stop: Option<StopReason>,
    /// Matching messages that it has seen from `next` on.
    pending: u64,
    /// How many of those are acknowledged at the source.
    replayed: u64,
    /// How many of the pending messages the source holds unacknowledged.
    unacknowledged: u64,
    /// The local sequence up to which this site has acknowledged. An absent message up to there does not pin it.
    pub base: u64,
    is_done: bool,
}

impl ConsumerCursor {
    /// Looks for the first unacknowledged message from `next` on.
    pub fn new(filters: Vec<Filter>, floor: u64, next: u64) -> Self {
        Self { filters, floor, next, stop: None, pending: 0, replayed: 0, unacknowledged: 0, base: 0, is_done: false }
    }

    /// Whether its position and counts are final for this floor.
    pub fn is_complete(&self) -> bool {
        self.is_done && self.stop != Some(StopReason::Unknown)
    }

    /// Whether a message that the source does not have keeps it behind the source.
    pub fn is_held_back(&self) -> bool {
        self.stop == Some(StopReason::Absent)
            && (self.replayed > 0 || self.pending - self.unacknowledged >= MAX_LOOKAHEAD)
    }

    /// Takes over an earlier scan's result if the same unacknowledged message still stops it.
    pub fn reuse(&mut self, earlier: &Self) {
        let is_same = (&self.filters, self.floor, self.next) == (&earlier.filters, earlier.floor, earlier.next);
        if is_same && earlier.stop == Some(StopReason::Unacknowledged) {
            self.stop_at(self.next, StopReason::Unacknowledged);
        }
    }

    fn stop_at(&mut self, seq: u64, stop: StopReason) {
        if self.stop.is_none() {
            self.next = seq;
            self.stop = Some(stop);
            self.is_done = stop != StopReason::Absent;
        }
    }
}

impl DestinationVisitor for ConsumerCursor {
    fn start(&self) -> u64 {
        self.next
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn wants(&self, seq: u64, subject: &[u8]) -> bool {
        !self.is_done && seq >= self.next && is_selected(&self.filters, subject)
    }

    fn visit(&mut self, seq: u64, subject: &[u8], location: Location) {
        if self.wants(seq, subject) {
            match location {
                Location::At(source) if source > self.floor => {
                    self.stop_at(seq, StopReason::Unacknowledged);
                    self.unacknowledged += 1;
                }
                Location::Absent if seq > self.base => self.stop_at(seq, StopReason::Absent),
                Location::At(_) | Location::Dropped | Location::Absent => {
                    self.replayed += u64::from(self.stop.is_some())
                }
                Location::Unknown => {
                    self.stop_at(seq, StopReason::Unknown);
                    self.stop = Some(StopReason::Unknown);
                    self.is_done = true;
                }
            }
            self.pending += u64::from(self.stop.is_some());
            self.is_done |= self.unacknowledged > 0 || self.is_held_back();
        }
        if self.stop.is_none() {
            self.next = self.next.max(seq + 1);
        }
    }

    fn finish(&mut self, last: u64) {
        self.stop_at(last + 1, StopReason::End);
        self.is_done = true;
    }
}

#[cfg(test)]
mod tests {
    use super::Location::{Absent, At, Dropped, Unknown};
    use super::*;

    /// Scans for a consumer of subject `a` whose floor is 10.
    fn scan(messages: &[(&str, Location)]) -> ConsumerCursor {
        let mut cursor = ConsumerCursor::new(vec![Filter::parse("a").unwrap()], 10, 1);
        for (seq, (subject, location)) in (1..).zip(messages) {
            cursor.visit(seq, subject.as_bytes(), *location);
        }
        cursor.finish(messages.len() as u64);
        cursor
    }

    #[test]
    fn a_pin_holds_back_only_above_the_base_and_before_an_acknowledged_message() {
        for (base, after, expected) in [(0, At(10), (1, true)), (0, At(11), (1, false)), (1, At(10), (3, false))] {
            let mut cursor = ConsumerCursor { base, ..ConsumerCursor::new(Vec::new(), 10, 1) };
            cursor.visit(1, b"a", Absent);
            cursor.visit(2, b"a", after);
            assert_eq!((cursor.next, cursor.is_held_back()), expected);
        }
    }

    #[test]
    fn a_floor_beyond_the_replicated_messages_stops_at_the_end() {
        let cursor = scan(&[("a", Dropped), ("b", Unknown), ("a", At(3))]);
        assert_eq!((cursor.next, cursor.stop, cursor.pending), (4, Some(StopReason::End), 0));
    }

    #[test]
    fn it_stops_at_the_first_message_that_is_not_acknowledged() {
        for (location, stop) in [(At(11), StopReason::Unacknowledged), (Absent, StopReason::Absent)] {
            let cursor = scan(&[("a", At(10)), ("a", location), ("a", At(9)), ("b", At(8)), ("a", At(12))]);
            assert_eq!((cursor.next, cursor.stop), (2, Some(stop)));
            assert!(cursor.is_complete());
        }
    }

    #[test]
    fn an_unlocated_message_leaves_the_scan_incomplete() {
        for first in [Unknown, Absent] {
            let cursor = scan(&[("a", first), ("a", Unknown), ("a", At(1))]);
            assert_eq!((cursor.next, cursor.is_complete()), (1, false));
        }
    }
}
