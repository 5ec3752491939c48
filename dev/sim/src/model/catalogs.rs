//! Every catalog entry that was ever stored, to check what nodes derive from their indexes.
//!
//! The buckets alone would hide much: an old version cannot be fetched any more, and the next change of a key repairs it.
//! So tasks, checkpoints and compacted epochs are compared with the catalog when they are made.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{BlobHash, LogId};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::Task;

use crate::base::{NodeId, name};
use crate::invariant::{Invariant, Problem};

/// The catalogs of all authors. It forgets nothing that a fault removes.
#[derive(Clone, Debug, Default)]
pub struct CatalogHistory {
    entries: BTreeMap<LogId, BTreeMap<u64, CatalogEntry>>,
    /// The most entries that each node has stored of each catalog.
    lengths: BTreeMap<(NodeId, LogId), u64>,
    /// The last operation of the first commit that had each state sequence.
    first_heads: BTreeMap<(NodeId, LogId, u64), Head>,
    /// The contents that each node's bucket has had under each key.
    contents: BTreeMap<(NodeId, ObjectKey), BTreeSet<BlobHash>>,
}

impl CatalogHistory {
    /// A state stream has stored a commit.
    pub fn stored(&mut self, site: NodeId, state_seq: u64, operations: &[Operation]) {
        let Some(last) = operations.last().filter(|last| !last.entries().is_empty()) else { return };
        self.first_heads.entry((site, last.log(), state_seq)).or_insert(last.head());
        let length = self.lengths.entry((site, last.log())).or_default();
        *length = last.after().items.max(*length);
        let entries = self.entries.entry(last.log()).or_default();
        for operation in operations {
            entries.extend((operation.before().items..).zip(operation.entries().iter().cloned()));
        }
    }

    /// A bucket has stored an object.
    pub fn written(&mut self, site: NodeId, key: &ObjectKey, hash: BlobHash) {
        self.contents.entry((site, key.clone())).or_default().insert(hash);
    }

    /// The head that was first stored at a state sequence, even if it is lost.
    pub fn first_head(&self, site: NodeId, log: LogId, state_seq: u64) -> Option<Head> {
        self.first_heads.get(&(site, log, state_seq)).copied()
    }

    /// Each key's last entry below `end`, with its number.
    fn latest(&self, log: LogId, end: u64) -> BTreeMap<&ObjectKey, (u64, &CatalogEntry)> {
        let entries = self.entries.get(&log).into_iter().flat_map(|entries| entries.range(..end));
        entries.filter_map(|(number, entry)| Some((entry.key()?, (*number, entry)))).collect()
    }

    /// A task must apply its key's last entry among those that its plan has received.
    pub fn check_task(&self, site: NodeId, log: LogId, received: u64, task: &Task) -> Option<Problem> {
        let entries = self.entries.get(&log)?;
        let last = entries.range(..received).rfind(|(_, entry)| entry.key() == Some(task.key()));
        let is_last = last.is_some_and(|(number, _)| *number == task.entry());
        let (invariant, is_valid) = match (task, last.map(|(_, entry)| entry)) {
            (Task::Store { put, .. }, Some(CatalogEntry::Put(logged))) => {
                (Invariant::Ordered, is_last && put == logged)
            }
            (Task::Store { .. }, _) => (Invariant::Ordered, false),
            (Task::Remove { .. }, Some(entry)) => {
                (Invariant::NoFalseDelete, is_last && matches!(entry, CatalogEntry::Delete(_)))
            }
            (Task::Remove { .. }, None) => {
                (Invariant::NoFalseDelete, entries.get(&task.entry()) == Some(&CatalogEntry::Complete))
            }
        };
        (!is_valid).then(|| invariant.violated(format!("{} starts {task:?} after {last:?}", name(site))))
    }

    /// A put may be settled only if the bucket has had its content, or the node has stored a later entry for its key.
    pub fn check_checkpoint(&self, site: NodeId, log: LogId, progress: &Progress) -> Option<Problem> {
        let length = self.lengths.get(&(site, log))?;
        self.latest(log, *length).into_iter().find_map(|(key, (number, entry))| {
            let CatalogEntry::Put(put) = entry else { return None };
            let was_stored = || self.contents.get(&(site, key.clone())).is_some_and(|all| all.contains(&put.hash));
            let detail = || format!("{} settles entry {number}, but has never had that version of {key}", name(site));
            (progress.contains(number) && !was_stored()).then(|| Invariant::StoredBeforeCheckpoint.violated(detail()))
        })
    }

    /// A compacted epoch must begin with exactly the objects that the first `length` entries of `log` leave.
    pub fn check_snapshot(&self, site: NodeId, log: LogId, length: u64, snapshot: &[CatalogEntry]) -> Option<Problem> {
        let latest = self.latest(log, length).into_values().map(|(_, entry)| entry);
        let expected: Vec<_> = latest.filter(|entry| !matches!(entry, CatalogEntry::Delete(_))).collect();
        let mut signed: Vec<_> = snapshot.iter().filter(|entry| entry.key().is_some()).collect();
        signed.sort_by_key(|entry| entry.key());
        let detail = || format!("{} compacts {expected:?} into {signed:?}", name(site));
        (signed != expected).then(|| Invariant::CatalogPreserved.violated(detail()))
    }
}
