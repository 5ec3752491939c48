//! Finds a write that the destination has dropped while it stored later ones, among the uncommitted writes of an earlier
//! log. That log's session would have repaired the gap, so its last existing copy must not cover it.

use std::collections::{BTreeMap, VecDeque};

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::capabilities::StreamCapabilities;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::{Slot, Watermark};

use super::io::{Io, Payloads, StreamState};
use super::target::Target;
use crate::identity::source::precedes;
use crate::subscriber::found::FoundRecords;
use crate::subscriber::readers::{MessageReader, OperationReader, ReadOperation};

/// No session has that many writes in flight, so a gap before more existing copies is not a dropped write.
const MAX_OVERTAKING: u64 = 65_536;

/// What the destination has of one record.
pub(super) enum Sighting {
    Missing,
    /// An existing copy that a checkpoint covers, or that this state stream's subscriptions have not written.
    Settled(Option<LocalSeq>),
    /// An existing copy that an earlier log has written under `filter`, after its checkpoint at the destination sequence
    /// `checkpoint`. That is `None` if it was lost with the state stream, so that any existing copy may have been
    /// uncommitted.
    Uncommitted {
        local: LocalSeq,
        filter: Filter,
        checkpoint: Option<LocalSeq>,
    },
}

/// Consecutive records without an existing copy, before an uncommitted one.
struct Gap {
    first: Position,
    last: Position,
    /// The subjects that were written in order with the existing copy.
    filter: Filter,
    /// The destination sequences of the existing copies around it.
    after: LocalSeq,
    before: LocalSeq,
    /// The records may have been committed long ago, and deleted since.
    may_be_old: bool,
    /// How many existing copies of the tail precede it.
    index: u64,
}

impl Gap {
    /// How many sequences the destination has assigned between the existing copies. `None` if those are in reverse order.
    fn width(&self) -> Option<u64> {
        self.before.0.checked_sub(self.after.next().0)
    }

    /// Whether the records may have left the destination at its start.
    fn may_have_expired(&self, stream: &StreamState) -> bool {
        self.width() != Some(0) && stream.first > self.after.next()
    }

    /// Whether a sequence without a message between the existing copies would explain why the records are missing.
    fn may_have_been_deleted(&self, capabilities: StreamCapabilities) -> bool {
        self.width() != Some(0) && (capabilities.forgets_writes() || self.may_be_old)
    }

    /// Whether the original rhio may have delivered one of the records, so that it has no existing copy.
    fn may_have_copy(&self, record: Position, copied_until: Option<u64>) -> bool {
        self.may_be_old && Some(record.time) <= copied_until
    }

    /// The earlier log's messages from the existing copy after the gap on. The compared log may not list all of them yet.
    async fn later<I: Io>(
        &self,
        target: &Target<'_, I>,
        last: LocalSeq,
    ) -> Result<Vec<(Position, LocalSeq)>, I::Error> {
        let mut messages = target.io.read_headers(self.before, last);
        let mut incarnation = None;
        let mut later = Vec::new();
        while later.len() < FoundRecords::MAX
            && let Some(message) = messages.next().await?
        {
            if let Some(source) = message.source_header()
                && *incarnation.get_or_insert_with(|| source.incarnation.to_vec()) == source.incarnation
                && source.incarnation != target.log.incarnation().as_bytes()
                && self.filter.matches(&target.source_subject(&message))
            {
                later.push((source.position, message.local));
            }
        }
        Ok(later)
    }

    fn has(&self, record: &Outgoing) -> bool {
        precedes(self.first, record.position)
            && precedes(record.position, self.last)
            && self.filter.matches(&record.parts.subject)
    }
}

/// The log's records after the last settled existing copy.
pub(super) struct Tail {
    /// The destination sequence of the last existing copy.
    end: LocalSeq,
    /// The first and last record since then.
    missing: Option<(Position, Position)>,
    existing_copies: u64,
    gaps: VecDeque<Gap>,
}

/// A wanted record that later ones have overtaken.
pub(super) struct Overtaken {
    record: Position,
    later: Vec<(Position, LocalSeq)>,
}

impl Overtaken {
    /// Ends the watermarks before the record. The applier then reorders the later existing copies, as it does its own writes.
    pub fn apply(self, watermarks: &mut [Watermark], found: &mut FoundRecords) {
        for watermark in watermarks.iter_mut().filter(|watermark| precedes(self.record, watermark.through)) {
            watermark.through = self.record.just_before();
        }
        found.prepend(&self.later);
    }
}

impl Tail {
    pub fn new(checkpoint: LocalSeq) -> Self {
        Self { end: checkpoint, missing: None, existing_copies: 0, gaps: VecDeque::new() }
    }

    /// Adds the log's next record.
    pub fn add(&mut self, position: Position, sighting: Sighting) {
        match sighting {
            Sighting::Missing => self.missing = Some((self.missing.map_or(position, |(first, _)| first), position)),
            Sighting::Settled(local) => *self = Self::new(local.unwrap_or(self.end)),
            Sighting::Uncommitted { local, filter, checkpoint } => self.add_copy(local, filter, checkpoint),
        }
    }

    fn add_copy(&mut self, local: LocalSeq, filter: Filter, checkpoint: Option<LocalSeq>) {
        if let Some((first, last)) = self.missing.take() {
            let after = self.end.max(checkpoint.unwrap_or_default());
            let may_be_old = checkpoint.is_none();
            self.gaps.push_back(Gap {
                first,
                last,
                filter,
                after,
                before: local,
                may_be_old,
                index: self.existing_copies,
            });
        }
        self.end = local;
        self.existing_copies += 1;
        self.gaps.pop_front_if(|gap| self.existing_copies - gap.index > MAX_OVERTAKING);
    }

    /// Manifests show no subjects, so this reads the payloads of the gaps. The records were read after `head`. Those up to
    /// the source timestamp `copied_until` can have a copy from the original rhio.
    pub async fn find<I: Io>(
        mut self,
        target: &Target<'_, I>,
        head: Option<Head>,
        copied_until: Option<u64>,
    ) -> Result<Option<Overtaken>, I::Error> {
        // A writer skips the outdated messages of such a stream.
        if self.gaps.is_empty() || target.io.settings().replaces {
            return Ok(None);
        }
        let stream = target.io.stream_state().await?;
        self.gaps.retain(|gap| !gap.may_have_expired(&stream) && !gap.may_have_copy(gap.last, copied_until));
        if stream.deleted() > 0 {
            self.forget_deleted(target.io).await?;
        }
        let Some((first, last)) = self.gaps.front().zip(self.gaps.back()) else { return Ok(None) };
        let mut reader =
            target.io.read_log(target.log, head, Payloads::Above(target.watermark(first.first.just_before())));
        while let Some(read) = reader.next(None).await? {
            if let Some((record, gap)) = self.first_wanted(target, &read, copied_until) {
                return Ok(Some(Overtaken { record, later: gap.later(target, stream.last).await? }));
            }
            if read.operation.through().seq >= last.last.seq {
                break;
            }
        }
        Ok(None)
    }

    /// Forgets the gaps whose records the destination may have deleted. One scan counts the messages in all of them.
    async fn forget_deleted<I: Io>(&mut self, io: &I) -> Result<(), I::Error> {
        let capabilities = io.settings().capabilities;
        let doubtful = self.gaps.iter().filter(|gap| gap.may_have_been_deleted(capabilities));
        let mut counts: BTreeMap<LocalSeq, (LocalSeq, u64)> =
            doubtful.map(|gap| (gap.before, (gap.after, 0))).collect();
        let start = counts.values().map(|(after, _)| after.next()).min();
        let Some((first, &last)) = start.zip(counts.keys().next_back()) else { return Ok(()) };
        let mut messages = io.read_headers_of_all_subjects(first, last);
        while let Some(message) = messages.next().await? {
            if let Some((_, (after, stored))) = counts.range_mut(message.local.next()..).next() {
                *stored += u64::from(*after < message.local);
            }
        }
        self.gaps.retain(|gap| counts.get(&gap.before).is_none_or(|(_, stored)| gap.width() == Some(*stored)));
        Ok(())
    }

    fn first_wanted<I: Io>(
        &self,
        target: &Target<'_, I>,
        read: &ReadOperation,
        copied_until: Option<u64>,
    ) -> Option<(Position, &Gap)> {
        let slots = read.operation.records().iter().zip(&read.slots).enumerate();
        let present = slots.filter_map(|(index, (entry, slot))| match slot {
            Slot::Present(_, parts) => Some(Outgoing { index, position: entry.position, parts: parts.clone() }),
            _ => None,
        });
        let is_wanted = |record: &Outgoing| {
            target.skipped.is_none_or(|through| !precedes(record.position, through))
                && target.would_write(&read.operation, record)
        };
        present.filter(is_wanted).find_map(|record| {
            let gap = self.gaps.iter().find(|gap| gap.has(&record))?;
            (!gap.may_have_copy(record.position, copied_until)).then_some((record.position, gap))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_forgotten_after_more_existing_copies_than_a_session_has_in_flight() {
        let filter = Filter::parse("a.>").unwrap();
        let existing_copy =
            |local| Sighting::Uncommitted { local: LocalSeq(local), filter: filter.clone(), checkpoint: None };
        let mut tail = Tail::new(LocalSeq(0));
        tail.add(Position::default(), Sighting::Missing);
        (1..=MAX_OVERTAKING).for_each(|local| tail.add(Position::default(), existing_copy(local)));
        assert_eq!(tail.gaps.len(), 1);
        tail.add(Position::default(), existing_copy(MAX_OVERTAKING + 1));
        assert!(tail.gaps.is_empty());
    }
}
