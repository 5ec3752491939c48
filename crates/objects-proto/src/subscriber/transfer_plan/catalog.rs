//! What a plan knows about the author's catalog apart from its keys: the epoch, the entries that are received and
//! settled, and what the checkpoint said about them.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::object::Change;
use crate::moves;

#[derive(Debug, Default)]
pub struct CatalogState {
    epoch: u32,
    /// The index of the next entry to receive.
    next: u64,
    progress: Progress,
    /// The scope of each epoch that has one.
    scopes: BTreeMap<u32, Box<str>>,
    /// Paths that the author cannot inspect.
    hidden: BTreeSet<String>,
    snapshot_end: Option<SnapshotEnd>,
    is_replaying: bool,
    is_restored: bool,
    /// How many entries the restored progress had received.
    restored_end: u64,
    /// The [end](Progress::exact_end) up to which it lists every settled entry.
    exact_end: u64,
}

#[derive(Clone, Copy, Debug)]
struct SnapshotEnd {
    entry: u64,
    /// How many of the deletes that it implies are outstanding.
    deletes: usize,
}

pub struct SavedCatalog {
    pub epoch: u32,
    pub next: u64,
    pub settled: Ranges,
    pub scopes: BTreeMap<u32, Box<str>>,
    pub hidden: BTreeSet<String>,
    /// The entry that ended the snapshot.
    pub complete: Option<u64>,
}

impl CatalogState {
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Entry numbers start over.
    pub fn begin_epoch(&mut self) {
        self.epoch = self.epoch.wrapping_add(1);
        self.next = 0;
        self.progress = Progress::default();
        self.hidden.clear();
        self.snapshot_end = None;
    }

    pub fn received(&self) -> u64 {
        self.next
    }

    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Returns `false` if the entry was received before.
    pub fn receive(&mut self, entry: u64) -> bool {
        if entry < self.next {
            return false;
        }
        self.next = entry.saturating_add(1);
        self.progress.receive(self.next);
        true
    }

    pub fn settle(&mut self, entry: u64) {
        self.progress.insert(entry);
    }

    pub fn unsettle(&mut self, entry: u64) {
        self.progress.remove(entry);
    }

    /// Settles a change's entry. The end of a snapshot is settled with the last delete that it implies.
    pub fn settle_change(&mut self, change: &Change) {
        if !change.implied {
            self.settle(change.entry);
        } else if let Some(end) = &mut self.snapshot_end {
            end.deletes -= 1;
            self.settle_snapshot_if_applied();
        }
    }

    /// `deletes` is the number of implied deletes that need a task.
    pub fn end_snapshot(&mut self, entry: u64, deletes: usize) {
        self.snapshot_end = Some(SnapshotEnd { entry, deletes });
        self.settle_snapshot_if_applied();
    }

    /// Counts an implied delete of a saved plan.
    pub fn add_implied_delete(&mut self) {
        if let Some(end) = &mut self.snapshot_end {
            end.deletes += 1;
        }
    }

    pub fn settle_snapshot_if_applied(&mut self) {
        if let Some(SnapshotEnd { entry, deletes: 0 }) = self.snapshot_end {
            self.settle(entry);
        }
    }

    pub fn is_complete(&self) -> bool {
        self.snapshot_end.is_some()
    }

    /// Whether the snapshot has ended, and the objects that it omitted are deleted.
    pub fn is_snapshot_applied(&self) -> bool {
        self.snapshot_end.is_some_and(|end| end.deletes == 0)
    }

    /// Whether this entry belongs to the snapshot of an epoch that follows another.
    pub fn is_in_later_snapshot(&self, entry: u64) -> bool {
        self.epoch > 0 && self.snapshot_end.is_none_or(|end| entry <= end.entry)
    }

    /// Whether every key of an older epoch is repeated or omitted.
    pub fn covers_older_keys(&self) -> bool {
        self.is_complete() && self.hidden.is_empty()
    }

    /// Whether a complete epoch implies the delete of a key whose last entry is in `epoch`.
    pub fn omits(&self, key: &ObjectKey, epoch: u32) -> bool {
        epoch != self.epoch && !self.is_hidden(key)
    }

    pub fn hide(&mut self, path: &str) {
        self.hidden.insert(path.to_owned());
    }

    /// Whether the key is at or below a path that the author cannot inspect.
    pub fn is_hidden(&self, key: &ObjectKey) -> bool {
        let key = key.as_str();
        let mut above = key.match_indices('/').map(|(end, _)| key.get(..end).unwrap_or(key));
        !self.hidden.is_empty() && (self.hidden.contains(key) || above.any(|name| self.hidden.contains(name)))
    }

    pub fn set_scope(&mut self, scope: &str) {
        self.scopes.insert(self.epoch, scope.into());
    }

    pub fn scope_of(&self, epoch: u32) -> Option<&str> {
        self.scopes.get(&epoch).map(|scope| &**scope)
    }

    pub fn has_scopes(&self) -> bool {
        !self.scopes.is_empty()
    }

    pub fn is_move_epoch(&self, epoch: u32) -> bool {
        self.scope_of(epoch).is_some_and(moves::is_move_scope)
    }

    pub fn has_moves(&self) -> bool {
        self.scopes.values().any(|scope| moves::is_move_scope(scope))
    }

    /// Takes a checkpoint's progress, and starts a replay.
    pub fn restore(&mut self, progress: Progress) {
        debug_assert_eq!(self.next, 0, "progress comes before entries");
        self.restored_end = progress.received();
        self.exact_end = progress.exact_end();
        self.progress = progress;
        self.is_replaying = true;
        self.is_restored = true;
    }

    /// Like [`CatalogState::restore`], with neither a checkpoint nor a replay.
    pub fn resume(&mut self) {
        self.is_restored = true;
    }

    /// Whether the checkpoint had received entries that the stored log lacks.
    pub fn is_truncated(&self) -> bool {
        self.progress.received() > self.next
    }

    /// Unsettles the entries that the stored log lacks.
    pub fn end_replay(&mut self) {
        self.is_replaying = false;
        self.progress.truncate(self.next);
    }

    pub fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    /// After a restart, any unsettled entry may have had a task in flight, even one that the stored log has since lost.
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    pub fn has_restored_entries(&self) -> bool {
        self.restored_end > 0
    }

    pub fn is_past_restored(&self) -> bool {
        self.next > self.restored_end
    }

    /// Whether the entry was settled before the restart.
    pub fn was_settled(&self, entry: u64) -> bool {
        self.is_replaying && self.progress.contains(entry)
    }

    /// Whether the checkpoint has the entry as settled, or had no room for it.
    pub fn may_have_settled(&self, entry: u64) -> bool {
        self.was_settled(entry) || (self.is_replaying && (self.exact_end..self.restored_end).contains(&entry))
    }

    /// Whether the checkpoint had received the entry, and does not have it as settled.
    pub fn may_have_been_pending(&self, entry: u64) -> bool {
        self.is_replaying && entry < self.restored_end && !self.progress.contains(entry)
    }

    /// Whether the checkpoint has the entry as outstanding.
    pub fn was_pending(&self, entry: u64) -> bool {
        self.is_replaying && entry < self.exact_end && !self.progress.contains(entry)
    }

    pub fn save(&self) -> SavedCatalog {
        SavedCatalog {
            epoch: self.epoch,
            next: self.next,
            settled: self.progress.completed().clone(),
            scopes: self.scopes.clone(),
            hidden: self.hidden.clone(),
            complete: self.snapshot_end.map(|end| end.entry),
        }
    }

    /// Continues a replay at the end of a saved plan.
    pub fn skip_to(&mut self, saved: SavedCatalog) {
        self.epoch = saved.epoch;
        self.next = saved.next;
        // A partial checkpoint lacks some of the saved entries.
        let settled = saved.settled.union(self.progress.completed());
        self.progress = Progress::new(settled, self.progress.received().max(saved.next));
        self.scopes = saved.scopes;
        self.hidden = saved.hidden;
        self.snapshot_end = saved.complete.map(|entry| SnapshotEnd { entry, deletes: 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{delete_change, key};
    use super::*;

    #[test]
    fn the_end_of_a_snapshot_is_settled_with_its_last_delete() {
        let mut catalog = CatalogState::default();
        let implied = Change { implied: true, ..delete_change(0) };
        catalog.end_snapshot(0, 2);
        catalog.settle_change(&implied);
        assert!(!catalog.progress().contains(0) && !catalog.is_snapshot_applied());
        catalog.settle_change(&implied);
        assert!(catalog.progress().contains(0) && catalog.is_snapshot_applied());
    }

    #[test]
    fn an_epoch_omits_no_key_below_a_hidden_path() {
        let mut catalog = CatalogState::default();
        catalog.begin_epoch();
        catalog.hide("a");
        assert_eq!(["a", "a/b", "ab"].map(|name| catalog.omits(&key(name), 0)), [false, false, true]);
        assert!(!catalog.omits(&key("ab"), 1));
    }

    #[test]
    fn entries_that_the_stored_log_lacks_are_no_longer_settled() {
        let mut catalog = CatalogState::default();
        catalog.restore(Progress::new(Ranges::from(0..2), 3));
        assert!(catalog.was_settled(1) && catalog.was_pending(2) && !catalog.was_pending(3));
        assert!(catalog.receive(0) && !catalog.receive(0) && catalog.is_truncated());
        catalog.end_replay();
        assert_eq!(catalog.progress().low(), 1);
    }
}
