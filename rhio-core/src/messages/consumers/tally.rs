//! Counts what a local consumer would deliver, to compare that with the source's backlog.
//!
//! A planned promotion runs this before it activates the consumer. A *drill* is an earlier failover test, in which this site
//! consumed messages while the source stayed active.

use super::cursor::{DestinationVisitor, Location, is_selected};
use crate::subject::Filter;

/// One consumer's scan from its position to the end of the destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BacklogScan {
    /// The local sequence up to which this site has acknowledged the messages that the source lacks.
    pub base: u64,
    /// Messages of the source's backlog that it would deliver.
    pub held: u64,
    /// Messages that it would deliver although they are acknowledged.
    pub replayed: u64,
    /// Messages that a drill has consumed, and that were not in the source's backlog yet.
    pub drilled: u64,
    filters: Vec<Filter>,
    /// The source's backlog lies above this sequence, and up to `through`.
    floor: u64,
    through: u64,
    /// The local sequence at which the consumer continues.
    position: u64,
    /// The local sequence at which the scan starts.
    start: u64,
    /// Only `in_flight` more messages up to this source sequence belong to the backlog.
    delivered: u64,
    in_flight: u64,
    is_done: bool,
    is_unknown: bool,
}

impl BacklogScan {
    /// Counts from local sequence `position`, for a source whose backlog lies above `floor` and up to `through`.
    pub fn new(filters: Vec<Filter>, floor: u64, position: u64, through: u64) -> Self {
        Self { filters, floor, through, position, start: position, ..Self::default() }
    }

    /// Begins at the `start` of a drill. The source's backlog does not show what the drill has consumed of messages that are
    /// still on their way there.
    pub fn include_drill(&mut self, start: Option<u64>) {
        self.start = start.map_or(self.start, |start| start.min(self.position));
    }

    /// Counts at most `in_flight` messages up to source sequence `delivered`. The others are acknowledged above the floor, and
    /// would hide missing ones from a comparison with the backlog that the source's consumer reports.
    pub fn limit_in_flight(&mut self, delivered: u64, in_flight: u64) {
        self.delivered = delivered;
        self.in_flight = in_flight;
    }

    /// Whether its counts are final.
    pub fn is_complete(&self) -> bool {
        self.is_done && !self.is_unknown
    }
}

impl DestinationVisitor for BacklogScan {
    fn start(&self) -> u64 {
        self.start
    }

    fn is_done(&self) -> bool {
        self.is_done
    }

    fn wants(&self, seq: u64, subject: &[u8]) -> bool {
        !self.is_done && seq >= self.start && is_selected(&self.filters, subject)
    }

    fn visit(&mut self, seq: u64, subject: &[u8], location: Location) {
        if !self.wants(seq, subject) {
            return;
        }
        let is_newer = match location {
            Location::At(source) => source > self.through,
            Location::Absent => seq > self.base,
            Location::Dropped | Location::Unknown => false,
        };
        match location {
            Location::Unknown => {
                self.is_unknown = true;
                self.is_done = true;
            }
            _ if seq < self.position => self.drilled += u64::from(is_newer),
            _ if is_newer => {}
            Location::At(source) if source > self.floor && (source > self.delivered || self.in_flight > 0) => {
                self.in_flight -= u64::from(source <= self.delivered);
                self.held += 1;
            }
            _ => self.replayed += 1,
        }
    }

    fn finish(&mut self, _last: u64) {
        self.is_done = true;
    }
}
