//! Counts what a local consumer would deliver, to compare that with the source's backlog.
//!
//! A planned promotion runs this before it activates the consumer. A *drill* is an earlier failover test, in which this site
//! consumed messages while the source stayed active.

use rhio_core::subject::Filter;
use serde::{Deserialize, Serialize};

use super::cursor::{DestinationVisitor, Location, is_selected};

/// Identifies a set of source sequences, in whatever order they are added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum(u64);

impl Checksum {
    /// Adds the sequence's SplitMix64 hash. Peers compare the result, so this must not change.
    pub fn insert(&mut self, seq: u64) {
        let mut hash = seq.wrapping_add(0x9e37_79b9_7f4a_7c15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = self.0.wrapping_add(hash ^ (hash >> 31));
    }

    /// The checksum of two disjoint sets together.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

/// The messages that a consumer has yet to process at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    pub count: u64,
    /// `None` if the source has not sent one.
    pub checksum: Option<Checksum>,
}

/// One consumer's scan from its position to the end of the destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BacklogScan {
    /// The local sequence up to which this site has acknowledged the messages that the source lacks.
    pub base: u64,
    /// Messages of the source's backlog that it would deliver.
    pub stored: u64,
    /// Their source sequences.
    pub checksum: Checksum,
    /// Messages that it would deliver although the source has acknowledged or removed them.
    pub replayed: u64,
    /// The local sequence of the first one that the source has removed.
    pub first_removed: Option<u64>,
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

    /// Whether it has found exactly the source's messages. Equal counts alone do not show that: messages that the source
    /// has removed since it sent them can hide as many missing ones.
    pub fn is_identical(&self, backlog: Backlog) -> bool {
        self.stored == backlog.count && backlog.checksum == Some(self.checksum)
    }

    /// Whether no message of the source's backlog can be missing, whichever they are.
    pub fn covers(&self, backlog: Backlog) -> bool {
        backlog.count == 0 || self.stored == self.through.saturating_sub(self.floor)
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
                self.stored += 1;
                self.checksum.insert(source);
            }
            Location::Dropped => {
                self.replayed += 1;
                self.first_removed.get_or_insert(seq);
            }
            _ => self.replayed += 1,
        }
    }

    fn finish(&mut self, _last: u64) {
        self.is_done = true;
    }
}
