//! Turns the result of a request into an entry, a failure or another request.

use rhio_core::log::catalog::{CatalogEntry, Unread};

use super::failures::Failure;
use super::mismatches::ServedVersion;
use super::missing::Next;
use super::{REASON_ABSENT, ScanRequest, ScanResult, ScanScheduler, ScannedObject};
use crate::publisher::inventory::Inventory;

impl ScanScheduler {
    /// Handles a request's result. The start time and the current time are in milliseconds since the Unix epoch.
    pub fn on_result(
        &mut self,
        inventory: &mut Inventory,
        request: ScanRequest,
        result: ScanResult,
        times: (u64, u64),
    ) {
        let (started_ms, now_ms) = times;
        if let ScanResult::Put(put) = &result {
            self.recent.add(put, started_ms, now_ms);
        }
        if let ScanRequest::Witness(_) = request {
            let exists = !matches!(result, ScanResult::Gone | ScanResult::Changed(None) | ScanResult::Failed(_));
            let confirmations = self.missing.end_witness(exists);
            self.sweeps.finds += confirmations.len();
            self.queue.extend(confirmations.into_iter().map(ScanRequest::Find));
        } else {
            self.sweeps.finds = self.sweeps.finds.saturating_sub(usize::from(matches!(request, ScanRequest::Find(_))));
            let key = request.key().clone();
            self.mark_idle(&key);
            self.end_check(inventory, &key, &result);
            if self.is_left_to_listing(&request, &result) {
                self.hinted.remove(&key);
            } else {
                self.check_notified(&key, &result, now_ms);
                self.apply_result(inventory, request, result, now_ms);
            }
            self.flush_hint(&key);
            self.review(inventory, &key, false);
        }
        match self.missing.next() {
            Next::Nothing => {}
            Next::CheckWitness(witness) => self.queue.push_back(ScanRequest::Witness(witness)),
            Next::Unknown(keys) => {
                for key in keys {
                    self.mark_idle(&key);
                    self.notifications.on_unconfirmed(&key);
                    self.back_off(inventory, &ScanRequest::Find(key.clone()), REASON_ABSENT, now_ms);
                    self.flush_hint(&key);
                }
            }
        }
    }

    fn apply_result(&mut self, inventory: &mut Inventory, request: ScanRequest, result: ScanResult, now_ms: u64) {
        let key = request.key().clone();
        if matches!(result, ScanResult::Gone) {
            inventory.forget_foreign(&key);
        } else {
            self.missing.remove(&key);
        }
        match result {
            ScanResult::Put(put) => {
                if let ScanRequest::Read { seen, .. } = &request {
                    self.compare_versions(
                        inventory,
                        seen,
                        ServedVersion { size: put.size, modified: put.modified, etag: &put.etag },
                    );
                }
                self.accept(inventory, put);
            }
            ScanResult::Foreign(etag) => {
                let listed = match &request {
                    ScanRequest::Read { seen, .. } if seen.etag == etag => Some(seen.modified),
                    _ => None,
                };
                inventory.exclude_found(&key, &etag, listed);
                self.resolve(&key);
                self.queue_delete(inventory, key);
            }
            ScanResult::Gone => match &request {
                ScanRequest::CheckKey(_) if !self.on_checked_key_absent(inventory, &key) => {}
                ScanRequest::Read { seen, .. } => self.on_vanished(inventory, &request, seen, now_ms),
                ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => {
                    if self.is_tracked(inventory, &key) && !self.missing.add(key.clone()) {
                        return self.mark_busy(key);
                    }
                    self.missing.remove(&key);
                    self.resolve(&key);
                    self.queue_delete(inventory, key);
                }
            },
            ScanResult::Described(seen, attributes) => {
                if !self.update_attributes(inventory, &seen, attributes) {
                    inventory.include(&key);
                    self.apply_result(inventory, request, ScanResult::There(seen), now_ms);
                }
            }
            ScanResult::There(seen) => {
                let observed = inventory.compare(&key, seen.size, seen.modified, &seen.etag);
                self.on_observed(inventory, seen, observed, now_ms);
            }
            ScanResult::Changed(current) => self.on_version_mismatch(inventory, &request, current, now_ms),
            ScanResult::Hidden(reason) => {
                let size = inventory.get(&key).map_or(0, |known| known.size());
                self.back_off(inventory, &request, &reason, now_ms);
                if self.is_tracked(inventory, &key) && !inventory.is_unread(&key) && !self.busy.contains(&key) {
                    self.queue_entry(inventory, CatalogEntry::Unread(Unread::new(key, size, &reason)));
                }
            }
            ScanResult::Failed(reason) => self.back_off(inventory, &request, &reason, now_ms),
        }
    }

    /// Handles a listed object that was absent when read. It may just have been deleted, so this counts as an error
    /// only if the same version is listed again.
    fn on_vanished(&mut self, inventory: &Inventory, request: &ScanRequest, seen: &ScannedObject, now_ms: u64) {
        let key = &seen.key;
        if inventory.is_unread(key) || self.failing.get(key).is_some_and(|failure| failure.has_vanished(seen)) {
            return self.back_off(inventory, request, REASON_ABSENT, now_ms);
        }
        if !self.previous.holds(key) {
            // No subscriber has a copy that `Complete` would delete.
            self.unresolved.remove(key);
        }
        let failure = Failure::vanished(seen, inventory.listing(), REASON_ABSENT, now_ms);
        self.track_failure(inventory, key, failure);
    }
}
