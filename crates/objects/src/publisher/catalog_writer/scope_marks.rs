//! Adds the extra entries to the catalog (the signed log of changes) of a bucket that is published with a key filter.
//!
//! Each epoch, or generation, of a catalog starts by listing every object. Normally a `Complete` entry then makes
//! subscribers delete all other keys, which is wrong after a filter was narrowed. So a filtered epoch has a begin and
//! an end mark with the filter's id (its scope) instead, and repeats the deletes of earlier epochs explicitly.

use std::collections::{BTreeMap, VecDeque};

use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{Catalog, CatalogEntry, MAX_ENTRIES};
use rhio_core::object::ObjectKey;
use rhio_objects_proto::markers::CommitMarkers;
use rhio_objects_proto::moves;
use rhio_objects_proto::publisher::inventory::{Inventory, Snapshot};

/// The most deletes of older epochs that a new one repeats, for subscribers that missed them.
const MAX_TOMBSTONES: usize = 100_000;
/// The older ones are dropped in batches of this size.
const TRIM_BATCH: usize = 20_000;

/// The most recently deleted keys.
#[derive(Default)]
pub(super) struct Tombstones {
    /// Each with the position of its last delete.
    keys: BTreeMap<ObjectKey, u64>,
    position: u64,
}

impl Tombstones {
    pub fn insert(&mut self, key: ObjectKey) {
        self.position += 1;
        self.keys.insert(key, self.position);
        if self.keys.len() >= MAX_TOMBSTONES + TRIM_BATCH {
            self.trim();
        }
    }

    /// A key that was written again and has moved must not be deleted by its earlier delete.
    pub fn forget_moved(&mut self, entry: &CatalogEntry) {
        if let Some(key) = moves::marked(entry) {
            self.keys.remove(key);
        }
    }

    fn trim(&mut self) {
        let Some(excess) = self.keys.len().checked_sub(MAX_TOMBSTONES) else { return };
        let mut positions: Vec<u64> = self.keys.values().copied().collect();
        let oldest = *positions.select_nth_unstable(excess).1;
        self.keys.retain(|_, position| *position >= oldest);
    }

    /// The keys, oldest first.
    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_unstable_by_key(|(_, position)| **position);
        keys.into_iter().map(|(key, _)| key)
    }

    /// Takes the keys, oldest first, except those that match `skip`.
    fn take(&mut self, skip: impl Fn(&ObjectKey) -> bool) -> impl Iterator<Item = ObjectKey> {
        self.keys.retain(|key, _| !skip(key));
        self.trim();
        let mut keys: Vec<_> = std::mem::take(&mut self.keys).into_iter().collect();
        keys.sort_unstable_by_key(|(_, position)| *position);
        keys.into_iter().map(|(key, _)| key)
    }
}

/// How far the entries that end the initial listing are queued.
enum Ending {
    Tombstones,
    /// The deletes of the older epochs' keys, after this one.
    Gone(Option<ObjectKey>),
}

pub(super) struct ScopeMarks {
    scope: String,
    tombstones: Tombstones,
    /// The scan has completed the epoch, and the end mark is not queued yet.
    ending: Option<Ending>,
    queue: VecDeque<CatalogEntry>,
}

impl ScopeMarks {
    /// `is_empty`: the log has no entry yet.
    pub fn new(scope: String, tombstones: Tombstones, is_empty: bool) -> Self {
        let queue = is_empty.then(|| ScopeMark::Begin(&scope).entry()).into_iter().collect();
        Self { scope, tombstones, ending: None, queue }
    }

    /// Removes [`CatalogEntry::Complete`] from the scanner's changes, and returns the rest.
    pub fn intercept(&mut self, changes: Catalog) -> Option<Catalog> {
        if !changes.entries().contains(&CatalogEntry::Complete) {
            return Some(changes);
        }
        self.ending = Some(Ending::Tombstones);
        Catalog::new(changes.entries().iter().filter(|entry| **entry != CatalogEntry::Complete).cloned().collect()).ok()
    }

    /// The entries that go before any further changes. `inventory` must reflect all earlier changes, and `remembered`
    /// is what older epochs had in this scope. Each call examines only some of its keys, so it may return `None` while
    /// [`is_ending`](Self::is_ending).
    pub fn take(&mut self, inventory: &Inventory, remembered: &Inventory) -> Option<Catalog> {
        if let Some(Ending::Tombstones) = self.ending {
            let earlier = self.tombstones.take(|key| inventory.holds(key) || remembered.holds(key));
            self.queue.extend(earlier.map(CatalogEntry::Delete));
            self.ending = Some(Ending::Gone(None));
        }
        if let Some(Ending::Gone(after)) = &self.ending
            && self.queue.len() < MAX_ENTRIES
        {
            let keys: Vec<_> = remembered.keys_after(after.as_ref()).take(MAX_ENTRIES).collect();
            self.ending = (keys.len() == MAX_ENTRIES).then(|| Ending::Gone(keys.last().cloned()));
            self.queue.extend(keys.into_iter().filter(|key| !inventory.holds(key)).map(CatalogEntry::Delete));
            if self.ending.is_none() {
                self.queue.push_back(ScopeMark::End(&moves::end_scope(&self.scope)).entry());
            }
        }
        Catalog::take(&mut self.queue)
    }

    /// The entries of a compacted epoch.
    pub fn snapshot(&mut self, inventory: &Inventory, markers: CommitMarkers) -> Snapshot {
        let deletes = self.tombstones.take(|key| inventory.holds(key)).map(CatalogEntry::Delete);
        let end = deletes.chain([ScopeMark::End(&moves::end_scope(&self.scope)).entry()]).collect();
        Snapshot::between(markers, Some(ScopeMark::Begin(&self.scope).entry()), end)
    }

    /// Records the deletes among durable entries, for the next epoch.
    pub fn on_committed(&mut self, entries: &[CatalogEntry]) {
        for entry in entries {
            self.tombstones.forget_moved(entry);
            if let CatalogEntry::Delete(key) = entry {
                self.tombstones.insert(key.clone());
            }
        }
    }

    pub fn pending(&self) -> u64 {
        self.queue.len() as u64 + u64::from(self.is_ending())
    }

    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    pub fn scope(&self) -> &str {
        &self.scope
    }

    pub fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_tombstones_are_kept_in_order() {
        let key = |number: usize| ObjectKey::new(number.to_string()).unwrap();
        let mut tombstones = Tombstones::default();
        let count = MAX_TOMBSTONES + TRIM_BATCH + 5;
        (0..count).for_each(|number| tombstones.insert(key(number)));
        assert_eq!(tombstones.keys.len(), MAX_TOMBSTONES + 5);
        assert!(tombstones.take(|_| false).eq((count - MAX_TOMBSTONES..count).map(key)));
    }
}
