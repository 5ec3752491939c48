//! Tracks which source messages a replication session stores, for receipts.
//!
//! Each operation yields a [`CoverageDelta`] that is reported once it is checkpointed. A record below a watermark is
//! not written, because the destination may have it from elsewhere. Only an audit can then show whether it is stored.

use std::collections::VecDeque;

use rhio_core::id::SourceSeq;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use rhio_core::receipts::coverage::{CoverageDelta, StoredRangeBuilder, has_losses};
use rhio_core::receipts::replay::CommitSummary;
use rhio_core::wire::Watermark;
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::applier::{Cursor, Write};

#[derive(Default)]
pub(super) struct ReceiptTracker {
    /// The destination's `Created` time.
    created: u64,
    /// The watermarks, and the position up to which the subscription's `start` skips messages.
    watermarks: Vec<Position>,
    start: Option<Position>,
    /// The records that earlier sessions have stored in a work queue or interest stream and not committed. A watermark
    /// skips these records.
    inherited: Ranges,
    /// The current operation's records that the destination will have. The session sets them before it writes.
    pub writing: Vec<SourceSeq>,
    /// Joins stored records into ranges across unlisted sequences, unless the author reports lost messages there.
    spans: StoredRangeBuilder,
    /// The last operation that was added.
    head: Option<Head>,
    /// One for each operation that is written and not committed.
    staged: VecDeque<CoverageDelta>,
}

impl ReceiptTracker {
    pub fn new(
        created: u64,
        cursor: &Cursor,
        watermarks: &[Watermark],
        start: Option<Position>,
        inherited: Ranges,
    ) -> Self {
        let watermarks = watermarks.iter().map(|watermark| watermark.through).collect();
        Self { created, watermarks, start, inherited, head: cursor.head, ..Self::default() }
    }

    /// Adds the current operation. Once it is committed, the destination has its records except the `superseded` ones,
    /// whose key has a newer value. Records written out of order (`late`) need an audit too.
    pub fn stage(&mut self, write: &Write, mut superseded: Vec<SourceSeq>) {
        let mut stored = std::mem::take(&mut self.writing);
        stored.sort_unstable();
        superseded.sort_unstable();
        let operation = &write.operation;
        let mut needs_audit = write.late > 0;
        let mut stored = stored.iter().filter(|seq| superseded.binary_search(seq).is_err()).peekable();
        let records = operation.records().iter().map(|record| {
            let is_below = |watermark: &Position| precedes(record.position, *watermark);
            let is_skipped = self.watermarks.iter().any(is_below);
            // A later log may reuse an inherited sequence for a message that no watermark covers.
            let is_inherited = is_skipped && self.inherited.contains(record.position.seq.0);
            let is_stored = stored.next_if_eq(&&record.position.seq).is_some() || is_inherited;
            needs_audit |= is_skipped && !is_stored && !self.start.iter().any(is_below);
            (record.position.seq.0, is_stored)
        });
        let mut ranges = Ranges::default();
        self.spans.add(&mut ranges, operation.seq().0, has_losses(operation), records);
        let head = Some(operation.head());
        let after = std::mem::replace(&mut self.head, head);
        let delta = CoverageDelta { after, head, created: self.created, local: 0, stored: ranges, needs_audit };
        self.staged.push_back(delta);
    }

    /// The records that the oldest uncommitted `operations` store.
    pub fn summary(&self, operations: usize) -> CommitSummary {
        let stored = self.staged.iter().take(operations).flat_map(|delta| delta.stored.iter()).collect();
        CommitSummary { created: self.created, stored }
    }

    /// The uncommitted records that are stored, given that every write up to `through` is acknowledged.
    pub fn acknowledged(&self, through: SourceSeq, superseded: &[SourceSeq]) -> Ranges {
        let mut stored = self.summary(self.staged.len()).stored.union(&self.inherited);
        self.writing.iter().filter(|seq| !superseded.contains(seq)).for_each(|seq| stored.insert_one(seq.0));
        stored.within(0..through.0.saturating_add(1))
    }

    /// Takes the coverage that the commit up to this cursor adds.
    pub fn committed(&mut self, cursor: &Cursor) -> Option<CoverageDelta> {
        let is_committed = |delta: &mut CoverageDelta| delta.head.is_some_and(|head| head.seq < cursor.next());
        let mut all = self.staged.pop_front_if(is_committed)?;
        while let Some(next) = self.staged.pop_front_if(is_committed) {
            all.merge(next);
        }
        Some(CoverageDelta { local: cursor.local.0, ..all })
    }
}
