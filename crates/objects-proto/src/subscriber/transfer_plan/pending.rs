//! The totals and indexes of the pending changes.

use rhio_core::id::BlobHash;

use super::object::{Change, ChangeKind};
use crate::index::{Index, Set, hash_prefix};

/// The outstanding work at the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Objects to store, including conflicts.
    pub objects: u64,
    /// The total size of those objects.
    pub bytes: u64,
    /// Objects to delete, including held deletes.
    pub removals: u64,
}

#[derive(Debug)]
pub struct Pending {
    lag: Lag,
    /// Every put, by the prefix of its hash.
    puts: Set<(u64, usize)>,
    /// The slots of the objects that the author cannot read.
    unreadable: Set<usize>,
    /// Changes that replace a version which has not arrived, by [`Change::since`].
    overdue: Set<(u64, usize)>,
    conflicts: Set<usize>,
}

impl Pending {
    pub fn new(index: &Index) -> Self {
        Self {
            lag: Lag::default(),
            puts: Set::scratch(index),
            unreadable: Set::scratch(index),
            overdue: Set::scratch(index),
            conflicts: Set::scratch(index),
        }
    }

    pub fn add(&mut self, slot: usize, change: &Change) {
        self.add_overdue(slot, change);
        match &change.kind {
            ChangeKind::Put(version) => {
                self.puts.insert((hash_prefix(&version.hash()), slot));
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(version.size());
            }
            ChangeKind::Delete => self.lag.removals += 1,
            ChangeKind::Unread(size, _) => {
                self.unreadable.insert(slot);
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(*size);
            }
        }
    }

    pub fn remove(&mut self, slot: usize, change: &Change) {
        if change.since != change.entry {
            self.overdue.remove(&(change.since, slot));
        }
        match &change.kind {
            ChangeKind::Put(version) => {
                self.puts.remove(&(hash_prefix(&version.hash()), slot));
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(version.size());
            }
            ChangeKind::Delete => self.lag.removals -= 1,
            ChangeKind::Unread(size, _) => {
                self.unreadable.remove(&slot);
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(*size);
            }
        }
        if change.conflict {
            self.conflicts.remove(&slot);
        }
    }

    /// An earlier version of the key has arrived, so only the entries after that one are outstanding.
    pub fn advance(&mut self, slot: usize, change: &mut Change) {
        self.overdue.remove(&(change.since, slot));
        change.since = change.newer;
        self.add_overdue(slot, change);
    }

    fn add_overdue(&mut self, slot: usize, change: &Change) {
        self.overdue.extend((change.since != change.entry).then_some((change.since, slot)));
    }

    pub fn add_conflict(&mut self, slot: usize) {
        self.conflicts.insert(slot);
    }

    pub fn clear_conflicts(&mut self) {
        self.conflicts.clear();
    }

    pub fn lag(&self) -> Lag {
        self.lag
    }

    /// The oldest entry that was superseded, and of whose key no later version has arrived.
    pub fn first_overdue(&self) -> Option<u64> {
        self.overdue.first().map(|(since, _)| since)
    }

    /// The prefix of each put's hash, with its slot.
    pub fn puts(&self) -> &Set<(u64, usize)> {
        &self.puts
    }

    /// The slots of the puts that match this hash's prefix.
    pub fn candidates(&self, hash: &BlobHash) -> impl Iterator<Item = usize> + use<'_> {
        self.puts.group(hash_prefix(hash))
    }

    pub fn unreadable(&self) -> &Set<usize> {
        &self.unreadable
    }

    pub fn conflicts(&self) -> &Set<usize> {
        &self.conflicts
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{delete_change, hash, put_change};
    use super::*;

    #[test]
    fn removing_every_change_leaves_nothing() {
        let mut pending = Pending::new(&Index::default());
        let conflict = Change { conflict: true, ..put_change(0, 5) };
        let changes = [conflict, delete_change(1), Change::new(2, ChangeKind::Unread(7, "denied".into()))];
        changes.iter().enumerate().for_each(|(slot, change)| pending.add(slot, change));
        pending.add_conflict(0);
        assert_eq!(pending.lag(), Lag { objects: 2, bytes: 12, removals: 1 });
        assert_eq!(pending.candidates(&hash(5)).collect::<Vec<_>>(), [0]);
        changes.iter().enumerate().for_each(|(slot, change)| pending.remove(slot, change));
        assert_eq!(pending.lag(), Lag::default());
        assert!(pending.puts().is_empty() && pending.unreadable().is_empty() && pending.conflicts().is_empty());
    }

    #[test]
    fn a_superseded_entry_is_overdue_until_a_version_arrives() {
        let mut pending = Pending::new(&Index::default());
        let mut change = Change { since: 3, ..put_change(9, 1) };
        pending.add(0, &change);
        assert_eq!(pending.first_overdue(), Some(3));
        pending.advance(0, &mut change);
        assert_eq!(pending.first_overdue(), None);
    }
}
