//! Finds how much of a catalog's end names all suspects, so that a lookup can skip the rest.

use std::collections::BTreeSet;

use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;

use super::KeyId;

/// A search in the current epoch. It takes the stored commits in any order.
#[derive(Debug)]
pub struct Search {
    log: LogId,
    /// Later operations are not applied yet, so a lookup may not reach them.
    last: OpSeq,
    missing: BTreeSet<KeyId>,
    /// The first commit in which a suspect was found.
    start: Option<u64>,
}

impl Search {
    pub(super) fn new(log: LogId, last: OpSeq, suspects: BTreeSet<KeyId>) -> Self {
        Self { log, last, missing: suspects, start: None }
    }

    pub fn log(&self) -> LogId {
        self.log
    }

    /// Takes the stored commit with sequence `seq` in the state stream.
    pub fn read(&mut self, seq: u64, operations: &[Operation], id_of: impl Fn(&ObjectKey) -> KeyId) {
        let applied = operations.iter().filter(|operation| operation.seq() <= self.last);
        for key in applied.flat_map(Operation::entries).filter_map(CatalogEntry::key) {
            if self.missing.remove(&id_of(key)) {
                self.start = Some(self.start.map_or(seq, |start| start.min(seq)));
            }
        }
    }

    /// The sequence of a commit from which on the catalog names every suspect, once one is known.
    pub fn start(&self) -> Option<u64> {
        self.start.filter(|_| self.missing.is_empty())
    }
}
