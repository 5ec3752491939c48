//! What a local stream holds that no commit covers.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hasher};

use super::applier::Outgoing;
use crate::id::{LocalSeq, SourceSeq};
use crate::log::record::Position;
use crate::messages::headers;

/// The records of one life of the author's stream that the local stream holds behind the last commit, in the local
/// stream's order, whatever log they were written under.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundRecords {
    pub(super) records: VecDeque<FoundRecord>,
    /// The last of those that were too many to remember: every record up to here is there, in order.
    pub(super) through: Option<FoundRecord>,
    /// What is there can't be taken out.
    pub(super) fixed: bool,
    /// Nothing of that comes before this in the author's stream.
    least: Option<Position>,
    /// By subject, where the local stream has as many of its messages as it keeps: the oldest of them. Or the last one
    /// that has removed those before it.
    oldest: BTreeMap<u64, Position>,
    /// Object chunks before this were all stored, so those that are missing were purged.
    chunks_stored: Option<Position>,
    pub(super) presumed_start: Option<Position>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FoundRecord {
    seq: SourceSeq,
    time: Option<u64>,
    pub(super) local: LocalSeq,
    /// The hash of its subject: there may be many, and long ones.
    subject: u64,
}

impl FoundRecord {
    pub(super) fn position(&self, wanted: Position) -> Position {
        Position { seq: self.seq, time: self.time.unwrap_or(wanted.time) }
    }
}

impl FoundRecords {
    /// Most records that are remembered. There are never more in flight; after a state stream was lost there may be, and
    /// then all but the last ones are certain to be in order.
    pub const MAX: usize = 1 << 20;

    /// Notes the next record that the local stream holds. The time is part of its name: after a power cut the author's
    /// stream gives the same sequence numbers to other messages, and taking one for the other would lose it.
    pub fn push_at(&mut self, subject: &[u8], source: Position, local: LocalSeq) {
        self.note(FoundRecord { seq: source.seq, time: Some(source.time), local, subject: hash(subject) });
    }

    /// [`FoundRecords::push_at`] for a record that is stored with this header block, which tells what it has removed.
    #[doc(hidden)]
    pub fn push_stored(&mut self, subject: &[u8], block: &[u8], source: Position, local: LocalSeq) {
        self.push_at(subject, source, local);
        // Metadata that replaces an object is written on a condition, and only after everything before it is acknowledged.
        let replaces_object =
            is_of_object(subject, b"M") && headers::get(block, "Nats-Expected-Last-Subject-Sequence").is_some();
        if replaces_object {
            self.chunks_stored = Some(source);
        }
        if replaces_object || headers::get(block, "Nats-Rollup").is_some() {
            self.oldest.insert(hash(subject), source);
        }
    }

    /// Notes a record of which only the sequence number is known: see [`FoundRecords::push_at`] for what that may cost.
    pub fn push(&mut self, source: SourceSeq, local: LocalSeq) {
        self.note(FoundRecord { seq: source, time: None, local, subject: 0 });
    }

    fn note(&mut self, record: FoundRecord) {
        if self.records.len() == Self::MAX
            && let Some(oldest) = self.records.pop_front()
        {
            self.through = Some(oldest);
        }
        self.records.push_back(record);
    }

    /// The same where nothing may be deleted: what is out of place stays, and what should have come before it comes
    /// behind it.
    #[must_use]
    pub fn fixed(self) -> Self {
        let places = self.records.iter().map(|found| found.position(Position::default()));
        let least = places.min_by_key(|position| (position.time, position.seq));
        Self { fixed: true, least, ..self }
    }

    /// The same where the local stream keeps no more than `most` messages of each subject. What is older than as many of its
    /// subject that are there was there as well, and had to make room: written again, it would stand behind newer ones.
    #[must_use]
    pub fn keeping(mut self, most: usize) -> Self {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for found in self.records.iter().rev() {
            let count = counts.entry(found.subject).or_default();
            *count += 1;
            if *count == most {
                let position = found.position(Position::default());
                let oldest = self.oldest.entry(found.subject).or_insert(position);
                if is_before(*oldest, position) {
                    *oldest = position;
                }
            }
        }
        self
    }

    pub(super) fn has_later(&self, position: Position) -> bool {
        self.records.iter().any(|found| is_before(position, found.position(position)))
    }

    /// Whether a record had to make room for newer ones of its subject, or was removed by a later record.
    pub(super) fn has_replaced(&self, record: &Outgoing) -> bool {
        let oldest = self.oldest.get(&hash(&record.parts.subject));
        let purged = self.chunks_stored.as_ref().filter(|_| is_of_object(&record.parts.subject, b"C"));
        oldest.into_iter().chain(purged).any(|limit| is_before(record.position, *limit))
    }

    /// Which of these records are there, in the local stream's order, and where; and others that belong behind the first of
    /// them. One that had to make room is where the next one is.
    pub fn among(&self, records: &[Outgoing]) -> Vec<(Position, LocalSeq)> {
        let Some(first) = records.first() else { return Vec::new() };
        let mut there: Vec<_> = self.since(first.position).collect();
        for record in records.iter().filter(|record| self.has_replaced(record)) {
            let next = there.iter().enumerate().find(|(_, (position, _))| !is_before(*position, record.position));
            if let Some((at, &(position, local))) = next
                && position != record.position
            {
                there.insert(at, (record.position, local));
            }
        }
        there
    }

    /// The records from `first` on, in the local stream's order, and where it has them.
    pub fn since(&self, first: Position) -> impl Iterator<Item = (Position, LocalSeq)> + '_ {
        let places = self.records.iter().map(move |found| (found.position(first), found.local));
        places.filter(move |(position, _)| !is_before(*position, first))
    }

    /// Strikes a record, wherever it is, and says where the local stream has it.
    pub(super) fn take(&mut self, wanted: Position) -> Option<LocalSeq> {
        // All that came before may have to come behind it.
        if self.least.is_some_and(|least| is_before(wanted, least)) {
            return None;
        }
        let at = self.records.iter().position(|found| found.position(wanted) == wanted)?;
        self.records.remove(at).map(|found| found.local)
    }

    /// Strikes all records, and says where those are that were written for the log, from `wanted` on. These came in the order
    /// that the author's stream has them in. One that does not was written by an app, which has sent a message again with the
    /// headers that it got it with, as to a stream of dead letters: it is the app's.
    pub(super) fn drain_ours(&mut self, wanted: Position) -> Vec<LocalSeq> {
        let (mut ours, mut last) = (Vec::new(), None);
        for found in self.records.drain(..) {
            let position = found.position(wanted);
            if !is_before(position, wanted) && last.is_none_or(|last| is_before(last, position)) {
                last = Some(position);
                ours.push(found.local);
            }
        }
        ours
    }

    /// The destination sequence of a record, unless too many followed it.
    pub(super) fn local_of(&self, position: Position) -> Option<LocalSeq> {
        self.records.iter().find(|found| found.position(position) == position).map(|found| found.local)
    }

    /// The record whose predecessors are presumed stored and expired, because every checkpoint is lost.
    #[doc(hidden)]
    pub fn presumed_start(&self) -> Option<Position> {
        self.presumed_start
    }

    /// Whether nothing was found.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// How many were found.
    pub fn len(&self) -> usize {
        self.records.len()
    }
}

/// Whether a subject is `$O.<bucket>.<kind>.…`: a chunk (`C`) or metadata (`M`) in a NATS object store.
fn is_of_object(subject: &[u8], kind: &[u8]) -> bool {
    subject.strip_prefix(b"$O.").is_some_and(|rest| rest.split(|byte| *byte == b'.').nth(1) == Some(kind))
}

/// What a subject is known by.
fn hash(subject: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(subject);
    hasher.finish()
}

/// Whether the author's stream stored the one before the other. Time decides, because after a power cut smaller sequence
/// numbers are given again to later messages.
pub(super) fn is_before(one: Position, other: Position) -> bool {
    (one.time, one.seq) < (other.time, other.seq)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::record::RecordParts;

    fn at(seq: u64) -> Position {
        Position { seq: SourceSeq(seq), time: seq }
    }

    /// Whether a missing record counts as removed, when the stream has only message 5 with this subject and header.
    fn is_removed((subject, header): (&str, &str), (missing, seq): (&'static str, u64)) -> bool {
        let mut found = FoundRecords::default();
        found.push_stored(subject.as_bytes(), format!("NATS/1.0\r\n{header}\r\n\r\n").as_bytes(), at(5), LocalSeq(9));
        let parts = RecordParts { subject: missing.into(), headers: "".into(), payload: "".into() };
        found.keeping(2).has_replaced(&Outgoing { index: 0, position: at(seq), parts })
    }

    #[test]
    fn what_a_rollup_has_removed_is_no_hole() {
        let rollup = ("s.x", "Nats-Rollup: sub");
        assert!(is_removed(rollup, ("s.x", 4)));
        assert!(!is_removed(rollup, ("s.y", 4)) && !is_removed(rollup, ("s.x", 6)));
        assert!(!is_removed(("s.x", "X-Rhio-Nats-Rollup: sub"), ("s.x", 4)), "it was not applied");
    }

    #[test]
    fn what_was_purged_for_a_replaced_object_is_no_hole() {
        let replacing = ("$O.b.M.x", "Nats-Expected-Last-Subject-Sequence: 3");
        assert!(is_removed(replacing, ("$O.b.C.n", 2)) && is_removed(replacing, ("$O.b.M.x", 3)));
        assert!(!is_removed(replacing, ("$O.b.C.n", 6)) && !is_removed(replacing, ("$O.b.M.y", 3)));
        assert!(!is_removed(("$O.b.M.x", "A: 1"), ("$O.b.C.n", 2)), "a chunk may have been dropped in the same burst");
    }
}
