//! Which records of a log about messages one subscriber gets.

use crate::id::SourceSeq;
use crate::log::omission::Omission;
use crate::log::operation::Operation;
use crate::log::record::{Position, SourceRecord};
use crate::subject::Filter;
use crate::wire::batch::{Absent, SlotRef};
use crate::wire::pull::Floor;

/// What one subscriber wants of a log about messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    filter: Filter,
    floors: Vec<Floor>,
    /// The filter takes everything that the log has.
    whole: bool,
}

impl Selection {
    /// What a subscriber with this filter and these floors wants of a log with that filter.
    pub fn new(filter: Filter, floors: Vec<Floor>, log_filter: &Filter) -> Self {
        let whole = filter.covers(log_filter);
        Self { filter, floors, whole }
    }

    /// The subjects that the subscriber wants.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Whether the subscriber wants everything that the log has.
    pub fn is_whole(&self) -> bool {
        self.whole
    }

    /// Under a narrower filter, what the source has dropped looks like what the subscriber does not want. Tells these apart as
    /// far as that can be done: whatever is before the source's first message is gone, wanted or not.
    pub fn tell_gone(&self, operation: &Operation, selected: &mut [Selected], first: SourceSeq) {
        for (entry, slot) in operation.records().iter().zip(selected) {
            if *slot == Selected::Outside && entry.position.seq < first {
                *slot = Selected::Dropped;
            }
        }
    }

    /// Whether every record at or before this position is left out, whatever its subject, so that it need not be read.
    pub fn is_below_floors(&self, position: Position) -> bool {
        self.floors.iter().any(|floor| {
            position.seq <= floor.through.seq
                && position.time <= floor.through.time
                && floor.filter.covers(&self.filter)
        })
    }

    /// Whether a record of this subject is none of those that are wanted.
    fn is_outside(&self, subject: &[u8]) -> bool {
        !self.whole && !self.filter.matches(subject)
    }

    /// What an author says that it has left out of a batch because the subscriber wants less than the log covers, for it to
    /// hand on. `None` when that is nothing.
    pub fn omission(&self, operation: &Operation, selected: &[Selected]) -> Option<Omission> {
        let is_outside =
            |(index, slot): (usize, &Selected)| matches!(slot, Selected::Outside | Selected::Dropped).then_some(index);
        let mut outside = selected.iter().enumerate().filter_map(is_outside).peekable();
        outside.peek()?;
        let dropped = selected.iter().rposition(|slot| *slot == Selected::Dropped).map_or(0, |last| last + 1);
        Some(Omission::new(operation.hash(), self.filter.clone(), outside).dropped_before(dropped))
    }

    /// Picks what the subscriber gets of a batch. `records` are those of the manifest that the source still holds, in
    /// its order; for a filter narrower than the log's, those under the filter are enough.
    pub fn select(&self, operation: &Operation, records: &[SourceRecord]) -> Vec<Selected> {
        let mut records = records.iter().enumerate().peekable();
        let pick = |position: Position| {
            while records.next_if(|(_, r)| r.position.seq < position.seq).is_some() {}
            match records.next_if(|(_, r)| r.position.seq == position.seq) {
                // The number was given again to another message: what the operation covers is gone.
                Some((_, r)) if r.position.time != position.time => Selected::Gone,
                Some((index, r)) if self.wants(position, r.record.subject()) => Selected::Record(index),
                Some((_, r)) if self.is_outside(r.record.subject()) => Selected::Outside,
                Some(_) => Selected::LeftOut,
                None if self.is_below_floors(position) => Selected::LeftOut,
                // Under a narrower filter the stream was not asked for the others.
                None if !self.whole => Selected::Outside,
                None => Selected::Gone,
            }
        };
        operation.records().iter().map(|entry| entry.position).map(pick).collect()
    }

    /// The same from a node that holds another author's log. `records` are those that it has, whatever their subjects. One
    /// that is not there may be elsewhere, unless its author has left it out for everybody who wants no more than this
    /// subscriber; one that is there and not wanted is proven, for nobody takes a holder's word.
    pub fn select_held(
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
                None if self.is_below_floors(position) => Selected::LeftOut,
                None if omission.is_some_and(|omission| omission.has(index)) => Selected::Outside,
                None => Selected::Gone,
            }
        };
        operation.records().iter().map(|entry| entry.position).enumerate().map(pick).collect()
    }

    fn wants(&self, position: Position, subject: &[u8]) -> bool {
        (self.whole || self.filter.matches(subject)) && !self.floors.iter().any(|f| f.holds(position, subject))
    }
}

/// What goes into a slot of the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selected {
    /// Not here.
    Gone,
    /// The subscriber has it.
    LeftOut,
    /// The author has nothing for this subscriber there, who wants less than the log covers.
    Outside,
    /// The same, because its source has dropped it: it may have been for this subscriber.
    Dropped,
    /// Not for this subscriber, and the record with this index proves it.
    Proven(usize),
    /// The record with this index.
    Record(usize),
}

impl Selected {
    /// The slot to encode, with the record from among those that were selected from.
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
