//! Decides when an epoch is complete, and remembers the objects of older epochs until then.
//!
//! [`CatalogEntry::Complete`] deletes every key of older epochs that this one has not repeated. It therefore waits for
//! all objects of the first listing, and until each older key is either logged again or confirmed deleted.

use std::collections::BTreeSet;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::request::ScannedObject;
use crate::ObjectVersion;
use crate::index::StoreError;
use crate::publisher::inventory::Inventory;

#[derive(Debug, Default)]
pub(super) struct Epoch {
    /// `Complete` has been queued or logged.
    is_complete: bool,
    /// A listing that started in this epoch has finished.
    is_listed: bool,
    /// The objects of older epochs, until this one is complete.
    previous: Inventory,
    /// The failure of `previous`, once that is dropped.
    previous_failure: Option<StoreError>,
    /// Keys that must be resolved before `Complete` is logged, besides those that the sweep has yet to reach.
    unresolved: BTreeSet<ObjectKey>,
    /// The last key of `previous` that the sweep has examined.
    last_swept: Option<ObjectKey>,
    is_swept: bool,
}

impl Epoch {
    pub fn new(previous: Inventory, is_complete: bool) -> Self {
        Self { is_complete, previous, ..Self::default() }
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub fn is_listed(&self) -> bool {
        self.is_listed
    }

    pub fn previous(&self) -> &Inventory {
        &self.previous
    }

    pub fn trim(&mut self) {
        self.previous.trim();
    }

    pub fn failure(&self) -> Option<StoreError> {
        self.previous_failure.clone().or_else(|| self.previous.failure())
    }

    /// The version of this or an older epoch, if its size and ETag match.
    pub fn known<'a>(&'a self, inventory: &'a Inventory, seen: &ScannedObject) -> Option<&'a ObjectVersion> {
        let known = inventory.get(&seen.key).or_else(|| self.previous.get(&seen.key));
        known.filter(|known| known.is_version_at_any_time(seen.size, &seen.etag))
    }

    pub fn unresolved(&self) -> &BTreeSet<ObjectKey> {
        &self.unresolved
    }

    /// Whether the key is in the catalog or blocks `Complete`.
    pub fn tracks(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let is_unswept = !self.is_swept && self.last_swept.as_ref().is_none_or(|last| last < key);
        inventory.holds(key) || self.unresolved.contains(key) || (is_unswept && self.previous.holds(key))
    }

    /// Makes `Complete` wait for a key.
    pub fn wait_for(&mut self, key: ObjectKey) {
        self.unresolved.insert(key);
    }

    /// Stops a key from blocking `Complete`.
    pub fn resolve(&mut self, key: &ObjectKey) {
        self.unresolved.remove(key);
    }

    /// The first listing has ended. `Complete` waits for exactly the keys that it has left `pending`.
    pub fn end_first_listing<'a>(&mut self, pending: impl Iterator<Item = &'a ObjectKey>) {
        self.is_listed = true;
        if !self.is_complete {
            self.unresolved = pending.cloned().collect();
        }
    }

    /// Examines up to `max` further keys of older epochs. Returns those that this one lacks, which now block `Complete`.
    pub fn sweep(&mut self, inventory: &Inventory, max: usize) -> Vec<ObjectKey> {
        self.is_swept |= self.is_complete;
        if self.is_swept {
            return Vec::new();
        }
        let mut keys: Vec<_> = self.previous.keys_under("", self.last_swept.as_ref()).take(max).collect();
        self.is_swept = keys.len() < max;
        self.last_swept = keys.last().cloned();
        keys.retain(|key| !inventory.holds(key));
        self.unresolved.extend(keys.iter().cloned());
        keys
    }

    /// An upper bound of the keys that the sweep has yet to examine. It is 0 only at the end.
    pub fn unswept(&self) -> usize {
        if self.is_swept { 0 } else { self.previous.len().max(1) }
    }

    pub fn is_swept(&self) -> bool {
        self.is_swept
    }

    /// Completes the epoch if it waits for nothing. Returns whether `Complete` must be queued now.
    pub fn try_complete(&mut self) -> bool {
        let is_due = !self.is_complete && self.is_listed && self.unresolved.is_empty() && self.is_swept;
        self.is_complete |= is_due;
        is_due
    }

    /// A key's entry is durable.
    pub fn on_logged(&mut self, entry: &CatalogEntry) {
        let Some(key) = entry.key() else { return };
        self.unresolved.remove(key);
        if matches!(entry, CatalogEntry::Put(_)) && self.previous.holds(key) {
            // Otherwise a new epoch would store every object twice.
            self.previous.apply(&CatalogEntry::Delete(key.clone()));
        }
    }

    /// `Complete` is durable.
    pub fn forget_previous(&mut self) {
        let previous = std::mem::take(&mut self.previous);
        self.previous_failure = self.previous_failure.take().or(previous.index_failure());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{entry, inventory, key};

    #[test]
    fn completes_once_after_the_keys_of_the_first_listing() {
        let mut epoch = Epoch::default();
        epoch.sweep(&inventory(&[]), 10);
        assert!(!epoch.try_complete(), "nothing is listed");
        epoch.end_first_listing([key("a")].iter());
        assert!(!epoch.try_complete());
        epoch.on_logged(&entry("a"));
        assert!(epoch.try_complete());
        assert!(epoch.is_complete() && !epoch.try_complete());
    }

    #[test]
    fn older_keys_block_completion_before_and_after_the_sweep() {
        let current = inventory(&["a"]);
        let mut epoch = Epoch::new(inventory(&["a", "b", "c"]), false);
        epoch.end_first_listing([].iter());
        assert_eq!(epoch.sweep(&current, 2), [key("b")]);
        epoch.resolve(&key("b"));
        assert!(!epoch.tracks(&current, &key("b")) && epoch.tracks(&current, &key("c")));
        assert!(!epoch.try_complete());
        assert_eq!(epoch.sweep(&current, 2), [key("c")]);
        assert!(!epoch.try_complete());
        epoch.resolve(&key("c"));
        assert!(epoch.try_complete());
    }

    #[test]
    fn repeated_object_leaves_the_older_epochs() {
        let mut epoch = Epoch::new(inventory(&["a", "b"]), false);
        epoch.on_logged(&entry("a"));
        assert!(!epoch.previous().holds(&key("a")) && epoch.previous().holds(&key("b")));
    }
}
