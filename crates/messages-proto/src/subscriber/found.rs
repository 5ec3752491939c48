//! Uncommitted records found in a destination stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hasher};

use rhio_core::headers;
use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::record::Position;

/// The destination's records after the last commit, in destination order. They come from one source stream incarnation,
/// through any of its logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundRecords {
    pub(super) records: VecDeque<FoundRecord>,
    /// The last record evicted at [`Self::MAX`]. All records up to it are stored in order.
    pub(super) through: Option<FoundRecord>,
    /// Stored records must not be deleted.
    pub(super) fixed: bool,
    /// The earliest source position among the records, if they are `fixed`.
    earliest: Option<Position>,
    /// By subject hash, the position before which records were removed: the oldest record of a subject at its limit, or
    /// the last rollup.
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
    /// A hash of the subject, to bound memory.
    subject: u64,
}

impl FoundRecord {
    pub(super) fn position(&self, wanted: Position) -> Position {
        Position { seq: self.seq, time: self.time.unwrap_or(wanted.time) }
    }
}

/// Uncommitted records that the destination has ahead of a missing one, and that cannot be deleted.
///
/// The missing record is appended after them, so its checkpoint passes their destination sequences. Recovery needs this
/// range to find them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlyRecords {
    /// They follow this destination sequence.
    pub after: LocalSeq,
    /// The latest source position among them.
    pub last: Position,
}

impl FoundRecords {
    /// Maximum tracked records, which is more than can be in flight. It is exceeded only after the loss of a state
    /// stream, and then the older records are known to be in order.
    pub const MAX: usize = 1 << 20;

    /// Adds the destination's next record. The timestamp is part of its identity: the source reuses sequences after a
    /// power cut, and mistaking a new message for a stored one would lose it.
    pub fn push_at(&mut self, subject: &[u8], source: Position, local: LocalSeq) {
        self.push_record(FoundRecord { seq: source.seq, time: Some(source.time), local, subject: hash(subject) });
    }

    /// Adds a record without a timestamp. See [`FoundRecords::push_at`] for the risk.
    pub fn push(&mut self, source: SourceSeq, local: LocalSeq) {
        self.push_record(FoundRecord { seq: source, time: None, local, subject: 0 });
    }

    fn push_record(&mut self, record: FoundRecord) {
        if self.records.len() == Self::MAX {
            self.through = self.records.pop_front();
        }
        self.records.push_back(record);
    }

    /// Forbids deletes: out-of-order records stay, and missing ones are appended after them.
    #[must_use]
    pub fn without_deletes(self) -> Self {
        let positions = self.records.iter().map(|found| found.position(Position::default()));
        let earliest = positions.min_by_key(|position| (position.time, position.seq));
        Self { fixed: true, earliest, ..self }
    }

    /// Accounts for the destination's per-subject limit. A record with `max_per_subject` newer ones on its subject
    /// counts as stored and evicted; rewriting it would put it after them.
    #[must_use]
    pub fn with_subject_limit(mut self, max_per_subject: usize) -> Self {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for found in self.records.iter().rev() {
            let count = counts.entry(found.subject).or_default();
            *count += 1;
            if *count == max_per_subject {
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

    /// Whether a record was evicted by the per-subject limit, or removed by a later record.
    pub(super) fn has_replaced(&self, record: &Outgoing) -> bool {
        let oldest = self.oldest.get(&hash(&record.parts.subject));
        let purged = self.chunks_stored.as_ref().filter(|_| is_of_object(&record.parts.subject, b"C"));
        oldest.into_iter().chain(purged).any(|limit| is_before(record.position, *limit))
    }

    /// The stored records from the first of `records` on, in destination order, including any that are not in
    /// `records`. An evicted record gets the destination sequence of its successor.
    pub fn among(&self, records: &[Outgoing]) -> Vec<(Position, LocalSeq)> {
        let Some(first) = records.first() else { return Vec::new() };
        // If the source's clock went back, one of `records` has an earlier timestamp than the first.
        let listed: BTreeSet<_> = records.iter().map(|record| record.position).collect();
        let mut stored: Vec<_> =
            self.records.iter().map(|found| (found.position(first.position), found.local)).collect();
        stored.retain(|(position, _)| !is_before(*position, first.position) || listed.contains(position));
        for record in records.iter().filter(|record| self.has_replaced(record)) {
            let next = stored.iter().enumerate().find(|(_, (position, _))| !is_before(*position, record.position));
            if let Some((at, &(position, local))) = next
                && position != record.position
            {
                stored.insert(at, (record.position, local));
            }
        }
        stored
    }

    /// The source position and destination sequence of each record from `first` on, in destination order.
    pub fn since(&self, first: Position) -> impl Iterator<Item = (Position, LocalSeq)> + '_ {
        let positions = self.records.iter().map(move |found| (found.position(first), found.local));
        positions.filter(move |(position, _)| !is_before(*position, first))
    }

    /// Removes the record at `wanted`, and returns its destination sequence.
    pub(super) fn take(&mut self, wanted: Position) -> Option<LocalSeq> {
        // Skip the linear search, which every earlier record of the log might otherwise repeat.
        if self.earliest.is_some_and(|earliest| is_before(wanted, earliest)) {
            return None;
        }
        let at = self.records.iter().position(|found| found.position(wanted) == wanted)?;
        self.records.remove(at).map(|found| found.local)
    }

    /// Removes all records, and returns the destination sequences of those that rhio wrote from `wanted` on.
    ///
    /// rhio writes in source order. A record that breaks that order belongs to an application, which republished it
    /// with rhio's headers, for example as a dead letter.
    pub(super) fn drain_ours(&mut self, wanted: Position) -> Vec<LocalSeq> {
        let mut ours = Vec::new();
        let mut last = None;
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

    /// Whether nothing was found.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// How many were found.
    pub fn len(&self) -> usize {
        self.records.len()
    }
}

impl FoundRecords {
    /// Like [`FoundRecords::push_at`]. The stored header block shows which earlier records this one removed.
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

    /// Adds records that precede the others in the destination.
    pub(super) fn prepend(&mut self, records: &[(Position, LocalSeq)]) {
        for &(source, local) in records.iter().rev() {
            self.records.push_front(FoundRecord { seq: source.seq, time: Some(source.time), local, subject: 0 });
        }
        if self.fixed {
            *self = std::mem::take(self).without_deletes();
        }
    }

    /// Whether there are more than `count` records from `first` on. An application's copy of one does not count.
    pub(super) fn has_more_since(&self, first: Position, count: usize) -> bool {
        let mut distinct = BTreeSet::new();
        count < self.records.len()
            && self.since(first).any(|(position, _)| distinct.insert(position) && distinct.len() > count)
    }

    /// The range of the records; `None` if there are none.
    pub(super) fn range(&self) -> Option<EarlyRecords> {
        let after = LocalSeq(self.records.front()?.local.0.saturating_sub(1));
        let positions = self.records.iter().map(|found| found.position(Position::default()));
        Some(EarlyRecords { after, last: positions.max_by_key(|position| (position.time, position.seq))? })
    }

    /// The record whose predecessors are presumed stored and expired, because every checkpoint is lost.
    pub fn presumed_start(&self) -> Option<Position> {
        self.presumed_start
    }
}

/// Whether a subject is `$O.<bucket>.<kind>.…`: a chunk (`C`) or metadata (`M`) in a NATS object store.
fn is_of_object(subject: &[u8], kind: &[u8]) -> bool {
    subject.strip_prefix(b"$O.").is_some_and(|rest| rest.split(|byte| *byte == b'.').nth(1) == Some(kind))
}

/// Hashes a subject for in-memory lookups.
fn hash(subject: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(subject);
    hasher.finish()
}

/// Whether the source stored `one` before `other`. Timestamps take precedence, because sequences are reused after a
/// power cut.
pub(super) fn is_before(one: Position, other: Position) -> bool {
    (one.time, one.seq) < (other.time, other.seq)
}

#[cfg(test)]
mod tests {
    use rhio_core::log::record::RecordParts;

    use super::*;

    fn at(seq: u64) -> Position {
        Position { seq: SourceSeq(seq), time: seq }
    }

    /// Whether a missing record counts as removed, when the stream has only message 5 with this subject and header.
    fn is_removed(stored: (&str, &str), missing: &'static str, seq: u64) -> bool {
        let (subject, header) = stored;
        let mut found = FoundRecords::default();
        found.push_stored(subject.as_bytes(), format!("NATS/1.0\r\n{header}\r\n\r\n").as_bytes(), at(5), LocalSeq(9));
        let parts = RecordParts { subject: missing.into(), headers: "".into(), payload: "".into() };
        found.with_subject_limit(2).has_replaced(&Outgoing { index: 0, position: at(seq), parts })
    }

    #[test]
    fn record_removed_by_a_rollup_is_not_a_gap() {
        let rollup = ("s.x", "Nats-Rollup: sub");
        assert!(is_removed(rollup, "s.x", 4));
        assert!(!is_removed(rollup, "s.y", 4) && !is_removed(rollup, "s.x", 6));
        assert!(!is_removed(("s.x", "X-Rhio-Nats-Rollup: sub"), "s.x", 4), "it was not applied");
    }

    #[test]
    fn purged_parts_of_a_replaced_object_are_not_a_gap() {
        let replacing = ("$O.b.M.x", "Nats-Expected-Last-Subject-Sequence: 3");
        assert!(is_removed(replacing, "$O.b.C.n", 2) && is_removed(replacing, "$O.b.M.x", 3));
        assert!(!is_removed(replacing, "$O.b.C.n", 6) && !is_removed(replacing, "$O.b.M.y", 3));
        assert!(!is_removed(("$O.b.M.x", "A: 1"), "$O.b.C.n", 2), "a chunk may have been dropped in the same burst");
    }

    #[test]
    fn a_burst_is_found_whole_although_the_sources_clock_went_back() {
        let position = |seq, time| Position { seq: SourceSeq(seq), time };
        let burst = [position(2, 100), position(3, 90), position(4, 91)];
        let mut found = FoundRecords::default();
        for stored in [position(1, 80)].into_iter().chain(burst) {
            found.push_at(b"s.x", stored, LocalSeq(stored.seq.0));
        }
        let parts = RecordParts { subject: "s.x".into(), headers: "".into(), payload: "".into() };
        let records = burst.map(|position| Outgoing { index: 0, position, parts: parts.clone() });
        assert_eq!(found.among(&records), burst.map(|position| (position, LocalSeq(position.seq.0))));
    }
}
