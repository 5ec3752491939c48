//! Compares a run of missing records with the sequences that the destination has left unused.

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;

use crate::subscriber::dedup::io::{Skipped, StreamState};

/// The log's records since the last one that the destination stores.
#[derive(Default)]
pub(super) struct Gap {
    /// The destination sequence of that one.
    pub after: LocalSeq,
    /// The position before the first missing record.
    pub from: Position,
    pub missing: u64,
    /// Those of them that are not counted as presumed yet.
    pub uncounted: Skipped,
    /// A missing record may have had another subscriber than the messages around it.
    pub is_unexplained: bool,
}

impl Gap {
    pub fn new(after: LocalSeq, from: Position) -> Self {
        Self { after, from, ..Self::default() }
    }

    /// The sequence after which the missing records would have been stored, if the next one is at `next`. A resync
    /// appends older records, so an inversion is no evidence.
    pub fn start(&self, next: LocalSeq) -> u64 {
        if self.after < next { self.after.0 } else { 0 }
    }

    pub fn is_hole(&self, next: LocalSeq, stream: &StreamState) -> bool {
        self.missing > self.max_removed(next, stream)
    }

    /// How many messages the stream can have removed between the gap's start and sequence `next`.
    pub fn max_removed(&self, next: LocalSeq, stream: &StreamState) -> u64 {
        let first = self.start(next) + 1;
        let removed = stream.first.0.saturating_sub(first) + stream.deleted();
        removed.min(next.0.saturating_sub(first))
    }
}
