//! Selects the records of a message log that a subscriber receives.

use crate::id::SourceSeq;
use crate::log::omission::Omission;
use crate::log::operation::Operation;
use crate::log::record::{Position, SourceRecord};
use crate::subject::Filter;
use crate::wire::batch::{Absent, SlotRef};
use crate::wire::pull::Watermark;

/// A subscriber's filter and watermarks for one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    filter: Filter,
    watermarks: Vec<Watermark>,
    /// The filter covers the log's filter.
    covers_log: bool,
}

impl Selection {
    /// Selects the records that match `filter` and that no watermark covers, from a log with `log_filter`.
    pub fn new(filter: Filter, watermarks: Vec<Watermark>, log_filter: &Filter) -> Self {
        let covers_log = filter.covers(log_filter);
        Self { filter, watermarks, covers_log }
    }

    /// The subjects that the subscriber wants.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Whether the subscriber wants everything that the log has.
    pub fn is_whole(&self) -> bool {
        self.covers_log
    }

    /// Marks the [`Selected::Outside`] slots before `first`, the source's first sequence, as [`Selected::Dropped`].
    /// Under a narrower filter, a dropped record is otherwise indistinguishable from one with another subject.
    pub fn mark_dropped(&self, operation: &Operation, selected: &mut [Selected], first: SourceSeq) {
        for (entry, slot) in operation.records().iter().zip(selected) {
            if *slot == Selected::Outside && entry.position.seq < first {
                *slot = Selected::Dropped;
            }
        }
    }

    /// Whether one watermark covers every wanted subject up to `position`, so that those records need not be read.
    pub fn is_below_watermarks(&self, position: Position) -> bool {
        self.watermarks.iter().any(|watermark| watermark.covers(position, &self.filter))
    }

    fn is_outside(&self, subject: &[u8]) -> bool {
        !self.covers_log && !self.filter.matches(subject)
    }

    /// The omission that the author signs for a subscriber with a narrower filter, which may forward it. `None` if no
    /// record is omitted.
    pub fn omission(&self, operation: &Operation, selected: &[Selected]) -> Option<Omission> {
        let is_outside =
            |(index, slot): (usize, &Selected)| matches!(slot, Selected::Outside | Selected::Dropped).then_some(index);
        let mut outside = selected.iter().enumerate().filter_map(is_outside).peekable();
        outside.peek()?;
        let dropped = selected.iter().rposition(|slot| *slot == Selected::Dropped).map_or(0, |last| last + 1);
        Some(Omission::new(operation.hash(), self.filter.clone(), outside).dropped_before(dropped))
    }

    /// Selects an operation's slots at the author. `records` are the listed records that the source still holds, in
    /// order. For a filter narrower than the log's, the matching records suffice.
    pub fn select(&self, operation: &Operation, records: &[SourceRecord]) -> Vec<Selected> {
        let mut records = records.iter().enumerate().peekable();
        let pick = |position: Position| {
            while records.next_if(|(_, r)| r.position.seq < position.seq).is_some() {}
            match records.next_if(|(_, r)| r.position.seq == position.seq) {
                // The sequence was reused, so the listed record is gone.
                Some((_, r)) if r.position.time != position.time => Selected::Gone,
                Some((index, r)) if self.wants(position, r.record.subject()) => Selected::Record(index),
                Some((_, r)) if self.is_outside(r.record.subject()) => Selected::Outside,
                Some(_) => Selected::LeftOut,
                None if self.is_below_watermarks(position) => Selected::LeftOut,
                // Under a narrower filter, only matching records were read.
                None if !self.covers_log => Selected::Outside,
                None => Selected::Gone,
            }
        };
        operation.records().iter().map(|entry| entry.position).map(pick).collect()
    }

    /// Selects an operation's slots at a replica. `records` are all that the replica holds, on any subject.
    ///
    /// A missing record may be available elsewhere, unless an omission that covers this subscriber's filter lists it.
    /// An unwanted record gets a subject proof, because subscribers do not trust replicas.
    pub fn select_at_replica(
        &self,
        operation: &Operation,
        records: &[SourceRecord],
        omission: Option<&Omission>,
    ) -> Vec<Selected> {
        let mut records = records.iter().enumerate().peekable();
        let omission = omission.filter(|omission| omission.concerns(operation.hash(), &self.filter));
        let pick = |(index, position): (usize, Position)| {
            while records.next_if(|(_, r)| r.position.seq < position.seq).is_some() {}
            match records.next_if(|(_, r)| r.position == position) {
                Some((index, r)) if self.wants(position, r.record.subject()) => Selected::Record(index),
                Some((index, _)) => Selected::Proven(index),
                None if self.is_below_watermarks(position) => Selected::LeftOut,
                None if omission.is_some_and(|omission| omission.has(index)) => Selected::Outside,
                None => Selected::Gone,
            }
        };
        operation.records().iter().map(|entry| entry.position).enumerate().map(pick).collect()
    }

    fn wants(&self, position: Position, subject: &[u8]) -> bool {
        (self.covers_log || self.filter.matches(subject)) && !self.watermarks.iter().any(|f| f.holds(position, subject))
    }
}

/// What goes into a slot of the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selected {
    /// The provider does not have the record.
    Gone,
    /// A watermark of the subscriber covers the record.
    LeftOut,
    /// The author has no record here that matches the subscriber's narrower filter.
    Outside,
    /// The source dropped the record, which may have matched the subscriber's narrower filter.
    Dropped,
    /// The record at this index is unwanted; only its subject proof is sent.
    Proven(usize),
    /// The record with this index.
    Record(usize),
}

impl Selected {
    /// The slot to encode. `records` must be the slice that the selection was made from.
    pub fn slot<'a>(&self, records: &'a [SourceRecord]) -> SlotRef<'a> {
        match self {
            Self::Gone | Self::Dropped => Err(Absent::Gone),
            Self::LeftOut | Self::Outside => Err(Absent::LeftOut),
            Self::Record(index) => records.get(*index).map(|r| &r.record).ok_or(Absent::Gone),
            Self::Proven(index) => {
                Err(records.get(*index).map_or(Absent::Gone, |r| Absent::Proven(r.record.subject(), r.record.proof())))
            }
        }
    }
}

#[cfg(test)]
mod tests;
