//! Which messages of a log a destination stream stores.
//!
//! A session reports what it commits as [`CoverageDelta`]s, and the stream's [`Extent`] reveals removals. Whatever these leave open
//! is settled by an [`Audit`], which compares the log with the stream.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::replay::Replay;
use crate::log::operation::{Head, Operation};
use crate::ranges::Ranges;

/// Beyond this many ranges, the oldest are not covered.
pub const MAX_RANGES: usize = 32 * 1024;

/// A stream's state and retention at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Its `Created` time, in nanoseconds since the Unix epoch.
    pub created: u64,
    pub first: u64,
    pub last: u64,
    /// The timestamp of the last message, in nanoseconds since the Unix epoch.
    pub last_time: u64,
    pub messages: u64,
    /// Consumers take messages out of it.
    pub is_work_queue: bool,
    /// Newer messages replace older ones.
    pub replaces: bool,
}

impl Extent {
    /// How many sequences between the first and the last hold no message.
    pub fn holes(&self) -> u64 {
        if self.messages == 0 { 0 } else { (self.last + 1).saturating_sub(self.first).saturating_sub(self.messages) }
    }

    fn removed(&self) -> u64 {
        self.last.saturating_sub(self.messages)
    }
}

/// An operation's number and hash.
type Mark = (u64, [u8; 32]);

fn mark(head: Option<Head>) -> Option<Mark> {
    head.map(|head| (head.seq.0, *head.hash.as_bytes()))
}

fn next(mark: Option<Mark>) -> u64 {
    mark.map_or(0, |(seq, _)| seq + 1)
}

/// Builds ranges from a log's records. A range spans the sequences between two stored records, which the log does not list,
/// unless the author reports losses there or operations are missing.
#[derive(Debug, Default)]
pub struct StoredRangeBuilder {
    next_operation: u64,
    /// The last record, if it is stored.
    open: Option<u64>,
}

impl StoredRangeBuilder {
    /// Adds one operation's records to `stored`: each one's sequence, and whether it is stored.
    pub fn add(
        &mut self,
        stored: &mut Ranges,
        operation: u64,
        has_losses: bool,
        records: impl IntoIterator<Item = (u64, bool)>,
    ) {
        if std::mem::replace(&mut self.next_operation, operation + 1) != operation {
            self.open = None;
        }
        for (seq, is_stored) in records {
            if is_stored {
                let previous = self.open.filter(|previous| !has_losses && *previous < seq);
                stored.insert(previous.map_or(seq, |previous| previous + 1)..seq.saturating_add(1));
            }
            self.open = is_stored.then_some(seq);
        }
    }
}

/// Whether the author reports messages that it could not sign.
pub fn has_losses(operation: &Operation) -> bool {
    operation.body().manifest().is_some_and(|manifest| manifest.losses().items() > 0)
}

/// Consecutive operations that a session has committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoverageDelta {
    /// The checkpoint before them.
    pub after: Option<Head>,
    /// The checkpoint after them.
    pub head: Option<Head>,
    /// The destination's `Created` time.
    pub created: u64,
    /// Where their messages end in the destination.
    pub local: u64,
    /// The source sequences that are stored.
    pub stored: Ranges,
    /// The destination may have more of them than that, or has them out of order.
    pub needs_audit: bool,
}

impl CoverageDelta {
    /// Appends the delta that directly follows. Returns any other.
    pub fn merge(&mut self, next: Self) -> Option<Self> {
        if (next.after, next.created) != (self.head, self.created) {
            return Some(next);
        }
        (self.head, self.local) = (next.head, next.local);
        self.needs_audit |= next.needs_audit;
        next.stored.iter().for_each(|range| self.stored.insert(range));
        self.stored.keep_highest(MAX_RANGES);
        None
    }
}

/// Where a comparison of the log with the destination starts. The default compares everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Audit {
    /// The first operation.
    pub operation: u64,
    /// The destination's messages up to here belong to earlier operations.
    pub local: u64,
}

/// The destination's last sequence when each kind of removal was last observed. A message can be written and removed before its
/// delta arrives, so a delta that starts earlier has to be checked although the stream has not changed since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Removals {
    of_oldest: u64,
    of_any: u64,
    is_trim_due: bool,
}

/// What one destination stores of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    head: Option<Mark>,
    local: u64,
    stored: Ranges,
    extent: Option<Extent>,
    /// The destination's order differs from the source's.
    is_unordered: bool,
    audit: Option<Audit>,
    /// Deltas do not outlive the process.
    #[serde(skip)]
    removals: Removals,
}

impl Coverage {
    /// The source sequences to sign for.
    pub fn stored(&self) -> &Ranges {
        &self.stored
    }

    /// The destination when it was last observed.
    pub fn extent(&self) -> Option<Extent> {
        self.extent
    }

    pub fn audit(&self) -> Option<Audit> {
        self.audit
    }

    /// Makes a full audit due.
    pub fn request_audit(&mut self) {
        self.audit = Some(Audit::default());
    }

    fn reset(&mut self) {
        (self.stored, self.local) = (Ranges::default(), 0);
        self.request_audit();
    }

    /// Moves to a checkpoint without knowing what the operations in between have stored.
    pub fn move_to(&mut self, head: Option<Head>) {
        let head = mark(head);
        let audit = Audit { operation: next(self.head), local: self.local };
        if next(head) > audit.operation {
            self.audit = Some(self.audit.map_or(audit, |due| due.min(audit)));
        } else if head != self.head {
            // A checkpoint only goes back after a loss.
            self.reset();
        }
        self.head = head;
    }

    /// The operations up to `head` that no delta has reported.
    pub fn unreported(&self, head: Option<Head>) -> Range<u64> {
        next(self.head)..next(mark(head))
    }

    /// Moves to a checkpoint, with what the commits of the [unreported](Self::unreported) operations have stored.
    pub fn replayed(&mut self, head: Option<Head>, replay: &Replay) {
        self.move_to(head);
        self.local = self.local.max(replay.local);
        self.stored = self.stored.union(&replay.stored);
        self.stored.keep_highest(MAX_RANGES);
    }

    /// Adds what a session has committed. `now` is the destination afterwards.
    pub fn apply(&mut self, delta: &CoverageDelta, now: &Extent) {
        self.move_to(delta.after);
        if delta.created != now.created {
            return self.move_to(delta.head);
        }
        if !delta.stored.is_empty() {
            self.removals.is_trim_due |= self.local < self.removals.of_oldest;
            if self.local < self.removals.of_any {
                self.request_audit();
            }
        }
        (self.head, self.local) = (mark(delta.head), delta.local);
        self.stored = self.stored.union(&delta.stored);
        self.stored.keep_highest(MAX_RANGES);
        if delta.needs_audit {
            self.request_audit();
        }
    }

    /// Compares the destination with how it was. Returns whether it has dropped its oldest messages: see [`Self::trim`].
    pub fn observe(&mut self, now: Extent) -> bool {
        let empty = Extent { created: now.created, first: 1, ..Extent::default() };
        let mut before = self.extent.replace(now).unwrap_or(empty);
        if now.created != before.created || now.last < before.last.max(self.local) {
            self.reset();
            self.removals = Removals::default();
            before = empty;
        }
        if !now.is_work_queue && now.removed() != before.removed() {
            let is_replacement = now.replaces && now.messages >= before.messages;
            if self.is_unordered || now.holes() > 0 && !is_replacement {
                self.removals.of_any = now.last;
                if !self.stored.is_empty() {
                    self.request_audit();
                }
            }
            if now.first != before.first {
                self.removals.of_oldest = now.last;
                self.removals.is_trim_due = true;
            }
        }
        std::mem::take(&mut self.removals.is_trim_due) && !self.stored.is_empty()
    }

    /// The oldest message that is left has this source sequence; `None` when none is left.
    pub fn trim(&mut self, oldest: Option<u64>) {
        self.stored = self.stored.within(oldest.unwrap_or(u64::MAX)..u64::MAX);
    }

    /// Records what the due audit has found in the destination.
    pub fn audited(&mut self, found: Ranges, is_ordered: bool) {
        // What a work queue lacks has been consumed.
        let is_exact = self.audit.take() == Some(Audit::default()) && self.extent.is_some_and(|of| !of.is_work_queue);
        self.is_unordered = !is_ordered || self.is_unordered && !is_exact;
        self.stored = if is_exact { found } else { self.stored.union(&found) };
        self.stored.keep_highest(MAX_RANGES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{LocalSeq, OpHash, OpSeq, SourceSeq};
    use crate::receipts::replay::CommitSummary;

    fn head(seq: u64) -> Option<Head> {
        Some(Head { seq: OpSeq(seq), hash: OpHash::from_bytes([seq as u8; 32]) })
    }

    fn extent(first: u64, last: u64, messages: u64) -> Extent {
        Extent { first, last, messages, ..Extent::default() }
    }

    /// Ten messages in operations 0 to 4.
    fn synced(now: Extent) -> Coverage {
        let mut coverage = Coverage::default();
        coverage.apply(
            &CoverageDelta { head: head(4), local: 10, stored: (1..11).into(), ..CoverageDelta::default() },
            &now,
        );
        assert!(!coverage.observe(now) && coverage.audit().is_none());
        coverage
    }

    #[test]
    fn ranges_span_only_unlisted_sequences_without_losses() {
        let mut spans = StoredRangeBuilder::default();
        let mut stored = Ranges::default();
        spans.add(&mut stored, 0, false, [(2, true), (5, true), (7, false), (9, true)]);
        spans.add(&mut stored, 1, false, [(12, true)]);
        spans.add(&mut stored, 2, true, [(14, true), (15, true), (17, true)]);
        spans.add(&mut stored, 4, false, [(20, true)]);
        assert_eq!(stored, [2..6, 9..13, 14..16, 17..18, 20..21].into_iter().collect());
    }

    #[test]
    fn a_gap_is_audited_and_a_rewind_withdraws_everything() {
        let now = extent(1, 10, 10);
        let mut coverage = synced(now);
        coverage.apply(
            &CoverageDelta { after: head(6), head: head(7), stored: (15..16).into(), ..CoverageDelta::default() },
            &now,
        );
        assert_eq!((coverage.audit(), coverage.stored().count()), (Some(Audit { operation: 5, local: 10 }), 11));
        coverage.audited((11..15).into(), true);
        assert_eq!(*coverage.stored(), (1..16).into());
        coverage.move_to(head(2));
        assert!(coverage.stored().is_empty() && coverage.audit() == Some(Audit::default()));
    }

    #[test]
    fn a_removal_that_is_observed_before_its_delta_still_counts() {
        let late = CoverageDelta {
            after: head(4),
            head: head(5),
            local: 13,
            stored: (11..14).into(),
            ..CoverageDelta::default()
        };
        for (now, trims, audits) in
            [(extent(1, 13, 13), false, false), (extent(12, 13, 2), true, false), (extent(1, 13, 12), false, true)]
        {
            let mut coverage = synced(extent(1, 10, 10));
            coverage.observe(now);
            coverage.audited((now.first..11).into(), true);
            coverage.apply(&late, &now);
            assert_eq!((coverage.observe(now), coverage.audit().is_some()), (trims, audits), "{now:?}");
            assert!(!coverage.observe(now));
        }
    }

    #[test]
    fn a_destination_that_overflows_before_the_first_delta_is_trimmed() {
        let (mut coverage, now) = (Coverage::default(), extent(2, 3, 2));
        assert!(!coverage.observe(now));
        coverage
            .apply(&CoverageDelta { head: head(0), local: 3, stored: (1..4).into(), ..CoverageDelta::default() }, &now);
        assert!(coverage.observe(now));
    }

    #[test]
    fn replayed_messages_count_unless_the_queue_was_rolled_back() {
        let consumed = |last: u64| Extent { is_work_queue: true, ..extent(last + 1, last, 0) };
        let mut replay = Replay::new(0);
        replay.add(SourceSeq(14), LocalSeq(14), Some(CommitSummary { created: 0, stored: (11..15).into() }));
        for (last, covered) in [(14, 14), (12, 0)] {
            let mut coverage = synced(consumed(10));
            assert_eq!(coverage.unreported(head(6)), 5..7);
            coverage.replayed(head(6), &replay);
            coverage.observe(consumed(last));
            coverage.audited(Ranges::default(), true);
            assert_eq!(coverage.stored().count(), covered);
        }
    }

    #[test]
    fn every_removal_from_the_destination_is_noticed() {
        let full = extent(1, 10, 10);
        for (now, trims, audits, left) in [
            (extent(1, 12, 12), false, false, 10),
            (extent(4, 12, 9), true, false, 10),
            (extent(11, 10, 0), true, false, 10),
            (extent(1, 11, 10), false, true, 10),
            (extent(1, 7, 7), false, true, 0),
            (Extent { created: 1, ..full }, false, true, 0),
            (Extent { replaces: true, ..extent(1, 11, 10) }, false, false, 10),
            (Extent { replaces: true, ..extent(1, 11, 9) }, false, true, 10),
            (Extent { is_work_queue: true, ..extent(11, 10, 0) }, false, false, 10),
        ] {
            let mut coverage = synced(full);
            let seen = (coverage.observe(now), coverage.audit().is_some(), coverage.stored().count());
            assert_eq!(seen, (trims, audits, left), "{now:?}");
        }
    }
}
