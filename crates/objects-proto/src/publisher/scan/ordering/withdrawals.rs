//! Logs the delete of a folder's `_SUCCESS` before the changes that replace the folder.
//!
//! A job may delete a folder and write it again between two listings, and changes are detected in any order. So a change below
//! a logged marker waits for a request for that marker that starts after the change was seen. If the marker is gone or was
//! written again, its delete is logged first. The log then lacks the marker, so it returns like any new object, also after a
//! restart.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use crate::moves;
use crate::publisher::inventory::Inventory;
use crate::publisher::scan::request::ScanResult;

/// The entries that wait for one marker, oldest first.
#[derive(Debug, Default)]
struct Waiting {
    entries: Vec<CatalogEntry>,
    /// How many of them precede the request in flight.
    covered: usize,
}

#[derive(Debug, Default)]
pub(super) struct Withdrawals {
    waiting: BTreeMap<ObjectKey, Waiting>,
    /// Markers whose delete is not durable yet.
    pending: BTreeSet<ObjectKey>,
}

impl Withdrawals {
    /// Makes an entry wait for a request for a marker. Returns whether the caller must schedule one.
    pub fn wait(&mut self, marker: ObjectKey, entry: CatalogEntry) -> bool {
        let waiting = self.waiting.entry(marker).or_default();
        waiting.entries.push(entry);
        waiting.entries.len() == waiting.covered + 1
    }

    /// A request for this key starts.
    pub fn begin_check(&mut self, key: &ObjectKey) {
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.covered = waiting.entries.len();
        }
    }

    /// That request has found the marker unchanged. Returns the entries that preceded it.
    pub fn take_covered(&mut self, marker: &ObjectKey) -> Vec<CatalogEntry> {
        let Some(waiting) = self.waiting.get_mut(marker) else { return Vec::new() };
        let entries = waiting.entries.drain(..std::mem::take(&mut waiting.covered)).collect();
        if waiting.entries.is_empty() {
            self.waiting.remove(marker);
        }
        entries
    }

    pub fn take_all(&mut self, marker: &ObjectKey) -> Vec<CatalogEntry> {
        self.waiting.remove(marker).unwrap_or_default().entries
    }

    /// Returns whether the caller must queue the marker's delete, because none is pending yet.
    pub fn withdraw(&mut self, marker: &ObjectKey) -> bool {
        self.pending.insert(marker.clone())
    }

    pub fn is_withdrawing(&self, marker: &ObjectKey) -> bool {
        self.pending.contains(marker)
    }

    pub fn is_awaited(&self, marker: &ObjectKey) -> bool {
        self.waiting.contains_key(marker)
    }

    /// Drops the waiting entries of a key, because a newer one overtakes them.
    pub fn discard(&mut self, key: &ObjectKey) {
        for Waiting { entries, covered } in self.waiting.values_mut() {
            *covered -= entries.iter().take(*covered).filter(|entry| entry.key() == Some(key)).count();
            entries.retain(|entry| entry.key() != Some(key));
        }
    }

    /// An entry is durable. Returns whether it is a withdrawal, which leaves the work on the marker's next version as it is.
    pub fn confirm(&mut self, entry: &CatalogEntry) -> bool {
        let removed = if let CatalogEntry::Delete(key) = entry { Some(key) } else { moves::marked(entry) };
        removed.is_some_and(|key| self.pending.remove(key))
    }
}

/// Whether a request's result lets a logged marker stand. With a known mismatch, its mtime is ignored.
pub(super) fn is_unchanged(inventory: &Inventory, marker: &ObjectKey, result: &ScanResult, has_mismatch: bool) -> bool {
    let Some(known) = inventory.get(marker) else { return false };
    let is_logged = |size, modified, etag: &str| {
        known.is_version_at_any_time(size, etag) && (known.modified() == modified || has_mismatch)
    };
    match result {
        ScanResult::Put(put) => is_logged(put.size, put.modified, &put.etag),
        ScanResult::There(seen) | ScanResult::Described(seen, _) | ScanResult::Changed(Some(seen)) => {
            is_logged(seen.size, seen.modified, &seen.etag)
        }
        ScanResult::Gone | ScanResult::Changed(None) | ScanResult::Foreign(_) => false,
        // A marker that cannot be requested must not stop its folder.
        ScanResult::Hidden(_) | ScanResult::Failed(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{entry, inventory, key, seen};
    use crate::publisher::scan::request::ScannedObject;

    #[test]
    fn request_covers_only_the_entries_before_it() {
        let marker = key("t/_SUCCESS");
        let mut withdrawals = Withdrawals::default();
        assert!(withdrawals.wait(marker.clone(), entry("t/a")));
        assert!(!withdrawals.wait(marker.clone(), entry("t/b")));
        withdrawals.begin_check(&marker);
        assert!(withdrawals.wait(marker.clone(), entry("t/c")));
        withdrawals.discard(&key("t/a"));
        assert_eq!(withdrawals.take_covered(&marker), [entry("t/b")]);
        assert_eq!(withdrawals.take_all(&marker), [entry("t/c")]);
    }

    #[test]
    fn marker_stands_unless_it_is_gone_or_rewritten() {
        let marker = key("t/_SUCCESS");
        let inventory = inventory(&["t/_SUCCESS"]);
        let rewritten = ScanResult::There(ScannedObject { modified: 2, ..seen("t/_SUCCESS", 1) });
        assert!(!is_unchanged(&inventory, &marker, &rewritten, false));
        assert!(is_unchanged(&inventory, &marker, &rewritten, true));
        assert!(!is_unchanged(&inventory, &marker, &ScanResult::Gone, false));
        assert!(is_unchanged(&inventory, &marker, &ScanResult::Failed("frozen".to_owned()), false));
    }
}
