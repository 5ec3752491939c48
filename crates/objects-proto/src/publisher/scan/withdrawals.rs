//! Logs the delete of a folder's `_SUCCESS` before the changes that replace the folder.
//!
//! A job may delete a folder and write it again between two listings, and changes are detected in any order. So a change below
//! a logged marker waits for a request for that marker that starts after the change was seen. If the marker is gone or was
//! written again, its delete is logged first. The log then lacks the marker, so it returns like any new object, also after a
//! restart.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::{ScanRequest, ScanResult, ScanScheduler};
use crate::markers::COMPLETION;
use crate::publisher::inventory::Inventory;
use crate::{markers, moves};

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
    /// A request for this key starts.
    pub fn begin_check(&mut self, key: &ObjectKey) {
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.covered = waiting.entries.len();
        }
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

impl ScanScheduler {
    /// Queues an entry for the log, once the markers above it are checked. Those of folders whose name has at least `checked`
    /// bytes already are.
    pub(super) fn guard(&mut self, inventory: &Inventory, entry: CatalogEntry, checked: usize) {
        // The end of an epoch's first scan must not overtake an entry.
        let is_active = self.complete && !self.barriers.markers.is_off();
        let key = entry.key().filter(|key| is_active && !self.barriers.markers.is_completion(key.as_str()));
        let logged: Vec<_> = key
            .into_iter()
            .flat_map(|key| markers::folders(key.as_str()))
            .filter(|folder| folder.len() < checked)
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(|marker| inventory.get(marker).is_some() && self.barriers.markers.contains(marker.as_str()))
            .collect();
        for marker in logged {
            if self.barriers.holds(&marker) {
                self.withdraw(inventory, &marker);
            } else if !self.withdrawals.pending.contains(&marker) {
                let waiting = self.withdrawals.waiting.entry(marker.clone()).or_default();
                waiting.entries.push(entry);
                if waiting.entries.len() == waiting.covered + 1 {
                    self.hint(marker);
                }
                return;
            }
        }
        self.waiting.push_back(entry);
    }

    /// A request for this key has ended.
    pub(super) fn end_check(&mut self, inventory: &Inventory, key: &ObjectKey, result: &ScanResult) {
        let Some(waiting) = self.withdrawals.waiting.get_mut(key) else { return };
        let is_logged = |size, modified, etag: &str| {
            let known = inventory.get(key).filter(|known| known.is_version_at_any_time(size, etag));
            known.is_some_and(|known| known.modified() == modified || self.mismatches.has(key))
        };
        let is_unchanged = match result {
            ScanResult::Put(put) => is_logged(put.size, put.modified, &put.etag),
            ScanResult::There(seen) | ScanResult::Described(seen, _) | ScanResult::Changed(Some(seen)) => {
                is_logged(seen.size, seen.modified, &seen.etag)
            }
            ScanResult::Gone | ScanResult::Changed(None) | ScanResult::Foreign(_) => false,
            // A marker that cannot be requested must not stop its folder.
            ScanResult::Hidden(_) | ScanResult::Failed(_) => true,
        };
        if !is_unchanged || inventory.get(key).is_none() {
            return self.withdraw(inventory, key);
        }
        let entries = waiting.entries.drain(..std::mem::take(&mut waiting.covered)).collect();
        if waiting.entries.is_empty() {
            self.withdrawals.waiting.remove(key);
        }
        self.resume(inventory, key, entries);
    }

    /// Whether a check has found the next version of a withdrawn marker while too many are held. Reading it would hold one
    /// more for each rewritten folder, so it is left to a listing, unless a round or a notification needs it.
    pub(super) fn is_left_to_listing(&self, request: &ScanRequest, result: &ScanResult) -> bool {
        let ScanRequest::CheckKey(key) = request else { return false };
        matches!(result, ScanResult::There(_) | ScanResult::Described(..))
            && self.is_congested()
            && self.withdrawals.pending.contains(key)
            && !self.barriers.awaits(key)
            && !self.notifications.contains(key)
    }

    /// Logs a marker's delete, and then the entries that wait for it.
    pub(super) fn withdraw(&mut self, inventory: &Inventory, marker: &ObjectKey) {
        if inventory.get(marker).is_some() && self.withdrawals.pending.insert(marker.clone()) {
            self.waiting.push_back(CatalogEntry::Delete(marker.clone()));
        }
        let waiting = self.withdrawals.waiting.remove(marker).unwrap_or_default();
        self.resume(inventory, marker, waiting.entries);
    }

    fn resume(&mut self, inventory: &Inventory, marker: &ObjectKey, entries: Vec<CatalogEntry>) {
        let (folder, _) = markers::split(marker.as_str());
        entries.into_iter().for_each(|entry| self.guard(inventory, entry, folder.len()));
    }
}
