//! Tracks objects whose listed version differs from the one that the server returns, so that they are read once instead
//! of after every listing.
//!
//! Only the mtime reveals a rewrite with the same content, which may have changed the attributes. But some servers
//! report the response time as the mtime, so a new mtime counts only once it is stable. If that affects more
//! objects than can be tracked, size and ETag alone decide for the others. Commit markers are always tracked, beyond that
//! limit in the index.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};

use super::request::{MTIME_STABLE_MS, ScannedObject};
use crate::index::{Index, ObjectTable, Row};
use crate::markers::CommitMarkers;
use crate::publisher::inventory::Inventory;

/// The most objects that are tracked in memory.
pub(super) const MAX_MISMATCHES: usize = 20_000;

/// A difference between an object's listed and served versions.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Mismatch {
    /// The listed size, mtime and ETag.
    size: u64,
    modified: u64,
    etag: String,
    /// The served version; `None` if only its mtime differed.
    served: Option<String>,
    /// The same mismatch occurred twice, which rules out a concurrent write.
    confirmed: bool,
    /// The last listed mtime, and when it was first seen.
    mtime: (u64, u64),
}

impl Row for Mismatch {}

impl Mismatch {
    fn is_like(&self, listed: &ScannedObject) -> bool {
        self.size == listed.size && self.etag == listed.etag
    }
}

/// An object as a read returns it, which may differ from what a listing shows.
#[derive(Clone, Copy)]
pub(super) struct ServedVersion<'a> {
    pub size: u64,
    pub modified: u64,
    pub etag: &'a str,
}

#[derive(Debug, Default)]
pub(super) struct Mismatches {
    markers: CommitMarkers,
    memory: BTreeMap<ObjectKey, Mismatch>,
    /// Those that did not fit into memory.
    spilled: Option<ObjectTable<Mismatch>>,
    /// How many of both are confirmed.
    confirmed: usize,
}

impl Mismatches {
    pub fn set_markers(&mut self, markers: CommitMarkers) {
        self.markers = markers;
    }

    pub fn in_memory(&self) -> usize {
        self.memory.len()
    }

    fn get(&self, key: &ObjectKey) -> Option<Mismatch> {
        self.memory.get(key).cloned().or_else(|| Some(self.spilled.as_ref()?.view(key)?.value.clone()))
    }

    fn get_mut(&mut self, key: &ObjectKey) -> Option<&mut Mismatch> {
        let spilled = self.spilled.as_mut();
        self.memory.get_mut(key).or_else(|| spilled.and_then(|table| table.get_mut(table.slot(key)?)))
    }

    /// The key must be absent.
    fn insert(&mut self, index: &Index, key: ObjectKey, mismatch: Mismatch) {
        self.confirmed += usize::from(mismatch.confirmed);
        if self.in_memory() < MAX_MISMATCHES {
            self.memory.insert(key, mismatch);
        } else {
            self.spilled.get_or_insert_with(|| ObjectTable::scratch(index)).insert(key, mismatch);
        }
    }

    fn remove(&mut self, key: &ObjectKey) -> Option<Mismatch> {
        let removed = self.memory.remove(key).or_else(|| {
            let table = self.spilled.as_mut()?;
            table.remove(table.slot(key)?).map(|(_, mismatch)| mismatch)
        })?;
        self.confirmed = self.confirmed.saturating_sub(usize::from(removed.confirmed));
        Some(removed)
    }

    /// Compares a listed version with the served one. Returns whether that confirms a mismatch.
    fn record(&mut self, index: &Index, listed: &ScannedObject, served: ServedVersion<'_>) -> bool {
        let ServedVersion { size, modified, etag } = served;
        let last = self.remove(&listed.key);
        let is_like = (listed.size, listed.etag.as_str()) == (size, etag);
        if is_like && listed.modified == modified {
            return false;
        }
        let served = (!is_like).then(|| format!("{size} {modified} {etag}"));
        let confirmed = last.is_some_and(|last| {
            last.served == served && last.is_like(listed) && (is_like || last.modified == listed.modified)
        });
        let ScannedObject { key, size, modified, etag } = listed.clone();
        self.insert(index, key, Mismatch { size, modified, etag, served, confirmed, mtime: (modified, 0) });
        confirmed
    }

    /// Whether the object's last comparison found a mismatch.
    pub fn has(&self, key: &ObjectKey) -> bool {
        self.memory.contains_key(key) || self.spilled.as_ref().is_some_and(|table| table.contains(key))
    }

    /// Whether a confirmed mismatch accounts for this listed version, so that it need not be read.
    fn explains(&mut self, listed: &ScannedObject, now_ms: u64) -> bool {
        let Some(mismatch) = self.get(&listed.key).filter(|it| it.confirmed && it.is_like(listed)) else {
            return false;
        };
        if mismatch.modified == listed.modified {
            return true;
        }
        let Some(mismatch) = self.get_mut(&listed.key).filter(|it| it.served.is_none()) else { return false };
        if mismatch.mtime.0 != listed.modified {
            mismatch.mtime = (listed.modified, now_ms);
        }
        now_ms < mismatch.mtime.1.saturating_add(MTIME_STABLE_MS)
    }

    pub fn clear(&mut self, key: &ObjectKey) {
        self.remove(key);
    }

    /// The first key with a confirmed mismatch, and the number of such keys.
    pub fn first(&self) -> Option<(&ObjectKey, usize)> {
        let first = self.memory.iter().find(|(_, mismatch)| mismatch.confirmed).or_else(|| {
            let table = self.spilled.as_ref().filter(|_| self.confirmed > 0)?;
            table.scan("").find(|row| row.value.confirmed).map(|row| table.pin(row))
        });
        first.map(|(key, _)| (key, self.confirmed))
    }

    /// Markers are always tracked, because only the mtime shows that a `_SUCCESS` was written again.
    fn is_untracked(&self, key: &ObjectKey) -> bool {
        self.in_memory() >= MAX_MISMATCHES && !self.memory.contains_key(key) && !self.markers.contains(key.as_str())
    }

    /// Compares a listed version with the served one. Returns whether a difference is not due to a concurrent write.
    pub fn compare(&mut self, inventory: &Inventory, listed: &ScannedObject, served: ServedVersion<'_>) -> bool {
        self.is_untracked(&listed.key) || self.record(inventory.index(), listed, served)
    }

    /// Whether a listed version need not be read, although it differs from the logged one.
    pub fn is_known(&mut self, inventory: &Inventory, listed: &ScannedObject, now_ms: u64) -> bool {
        if self.is_untracked(&listed.key) {
            let known = inventory.get(&listed.key);
            return known.is_some_and(|known| known.is_version_at_any_time(listed.size, &listed.etag));
        }
        self.explains(listed, now_ms)
    }

    pub fn may_mismatch(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        self.has(key) || (self.is_untracked(key) && inventory.holds(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{key, seen};

    #[test]
    fn mismatch_counts_once_it_is_repeated() {
        let inventory = Inventory::new();
        let mut mismatches = Mismatches::default();
        let listed = seen("k", 1);
        let served = ServedVersion { size: 2, modified: 1, etag: "other" };
        assert!(!mismatches.compare(&inventory, &listed, served));
        assert!(mismatches.has(&key("k")) && !mismatches.is_known(&inventory, &listed, 0));
        assert!(mismatches.compare(&inventory, &listed, served));
        assert!(mismatches.is_known(&inventory, &listed, 0) && !mismatches.is_known(&inventory, &seen("k", 2), 0));
        assert_eq!(mismatches.first(), Some((&key("k"), 1)));
        assert!(!mismatches.compare(&inventory, &listed, ServedVersion { size: 1, modified: 1, etag: "e1" }));
        assert_eq!(mismatches.first(), None);
    }
}
