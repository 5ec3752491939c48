//! The scheduler's handling of results: each leads to an entry, a failure or another request.

use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::object::{Attributes, ObjectKey};

use super::ScanScheduler;
use super::failures::{Cause, Failure, REASON_ABSENT};
use super::mismatches::ServedVersion;
use super::missing::Next;
use super::request::{ScanRequest, ScanResult, ScannedObject};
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
            for key in self.missing.end_witness(exists) {
                self.work.push_request(ScanRequest::Find(key));
            }
        } else {
            self.on_key_result(inventory, request, result, now_ms);
        }
        self.confirm_missing(inventory, now_ms);
    }

    fn on_key_result(&mut self, inventory: &mut Inventory, request: ScanRequest, result: ScanResult, now_ms: u64) {
        let key = request.key().clone();
        self.work.end_request(&request);
        if self.order.awaits_check(&key) {
            let checks = self.order.end_check(inventory, &key, &result, self.mismatches.has(&key));
            self.schedule(checks);
        }
        if self.is_left_to_listing(&request, &result) {
            self.work.take_hint(&key);
        } else {
            let is_notified_and_present = self.notifications.on_result(&key, &result, now_ms);
            if is_notified_and_present && self.epoch.is_listed() {
                self.missing.offer(&key);
            }
            self.apply_result(inventory, request, result, now_ms);
        }
        self.flush_hint(&key);
        self.review_if_settled(inventory, &key);
    }

    /// Takes the next step in confirming deletes.
    fn confirm_missing(&mut self, inventory: &Inventory, now_ms: u64) {
        match self.missing.next() {
            Next::Nothing => {}
            Next::CheckWitness(witness) => self.work.push_request(ScanRequest::Witness(witness)),
            Next::Unknown(keys) => {
                for key in keys {
                    self.work.end(&key);
                    self.notifications.on_unconfirmed(&key);
                    self.fail(inventory, &ScanRequest::Find(key.clone()), Cause::Error(REASON_ABSENT), now_ms);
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
                    self.mismatches.compare(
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
                ScanRequest::CheckKey(_) if !self.on_absent_after_hint(inventory, &key) => {}
                ScanRequest::Read { seen, .. } => self.on_vanished(inventory, &request, seen, now_ms),
                ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => {
                    if self.epoch.tracks(inventory, &key) && !self.missing.add(key.clone()) {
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
                self.fail(inventory, &request, Cause::Error(&reason), now_ms);
                if self.epoch.tracks(inventory, &key) && !inventory.is_unread(&key) && !self.work.is_busy(&key) {
                    self.queue_entry(inventory, CatalogEntry::Unread(Unread::new(key, size, &reason)));
                }
            }
            ScanResult::Failed(reason) => self.fail(inventory, &request, Cause::Error(&reason), now_ms),
        }
    }

    /// Handles a listed object that was absent when read. It may just have been deleted, so this counts as an error
    /// only if the same version is listed again.
    fn on_vanished(&mut self, inventory: &Inventory, request: &ScanRequest, seen: &ScannedObject, now_ms: u64) {
        let key = &seen.key;
        if inventory.is_unread(key) || self.failures.get(key).is_some_and(|failure| failure.has_vanished(seen)) {
            return self.fail(inventory, request, Cause::Error(REASON_ABSENT), now_ms);
        }
        if !self.epoch.previous().holds(key) {
            // No subscriber has a copy that `Complete` would delete.
            self.epoch.resolve(key);
        }
        let failure = Failure::vanished(seen, inventory.listing(), now_ms);
        self.track_failure(inventory, key, failure);
    }

    /// Whether a check has found the next version of a withdrawn marker while too many are buffered. Reading it would buffer one
    /// more for each rewritten folder, so it is left to a listing, unless a round or a notification needs it.
    fn is_left_to_listing(&self, request: &ScanRequest, result: &ScanResult) -> bool {
        let ScanRequest::CheckKey(key) = request else { return false };
        matches!(result, ScanResult::There(_) | ScanResult::Described(..))
            && self.load().is_congested()
            && self.order.is_withdrawing(key)
            && !self.order.is_awaited_by_marker(key)
            && !self.notifications.contains(key)
    }

    /// The HEAD after a hint or a notification has found an object absent. Returns whether to confirm that as a delete.
    fn on_absent_after_hint(&mut self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let is_published = inventory.holds(key) || self.epoch.previous().holds(key);
        if !is_published {
            // No subscriber has a copy that `Complete` would delete.
            self.epoch.resolve(key);
        }
        if !self.notifications.contains(key) {
            // No listing checks a key of older epochs again.
            return self.epoch.is_listed() && self.epoch.unresolved().contains(key) && self.epoch.previous().holds(key);
        }
        // Witnesses, and the tables whose commits a delete must wait for, are known only after the first listing.
        if is_published && !self.epoch.is_listed() {
            self.notifications.defer(key);
        } else {
            self.notifications.end_deferral(key);
        }
        if !is_published {
            self.quiet.cancel(key);
            self.resolve(key);
        }
        is_published && self.epoch.is_listed()
    }

    /// Logs a put if size and ETag match this or an older epoch, but the attributes differ. Returns whether it did.
    fn update_attributes(&mut self, inventory: &Inventory, seen: &ScannedObject, attributes: Attributes) -> bool {
        let key = &seen.key;
        let known = self.epoch.known(inventory, seen).filter(|_| !inventory.is_unread(key));
        let Some(put) = known.map(|known| known.put(key.clone())).filter(|put| put.attributes != attributes) else {
            return false;
        };
        // A changed mtime is left to the next listing, or after a notification to another HEAD.
        if put.modified != seen.modified && self.notifications.contains(key) {
            self.work.defer_hint(key.clone());
        }
        let put = Put { attributes, ..put };
        if inventory.holds(key) {
            self.resolve(key);
            self.queue_entry(inventory, CatalogEntry::Put(put));
        } else {
            self.accept(inventory, put);
        }
        true
    }

    /// Handles a read that found a different version than requested.
    fn on_version_mismatch(
        &mut self,
        inventory: &Inventory,
        request: &ScanRequest,
        current: Option<ScannedObject>,
        now_ms: u64,
    ) {
        if let (ScanRequest::Read { seen, .. }, Some(current)) = (request, &current) {
            let served = ServedVersion { size: current.size, modified: current.modified, etag: current.etag.as_str() };
            if inventory.is_current(&current.key, current.size, current.modified, &current.etag) {
                // The served version is already logged; only the listing disagrees.
                self.mismatches.compare(inventory, seen, served);
                return self.resolve(&current.key);
            }
            if seen.is_like(current) {
                return match self.mismatches.compare(inventory, seen, served) {
                    true => self.on_unstable_mtime(inventory, current),
                    false => self.on_new_version(inventory, current.clone(), now_ms),
                };
            }
        }
        self.fail(inventory, request, Cause::Changing, now_ms);
        if let Some(seen) = current {
            self.on_new_version(inventory, seen, now_ms);
        }
    }

    /// Handles an object whose mtime differs in every response. Size and ETag alone decide whether it is read.
    fn on_unstable_mtime(&mut self, inventory: &Inventory, current: &ScannedObject) {
        match self.epoch.known(inventory, current).map(|known| known.put(current.key.clone())) {
            Some(put) => {
                self.accept(inventory, put);
                // The attributes may still have changed.
                self.hint(current.key.clone());
            }
            None => {
                // The object is not logged yet, so a failed read must be retried.
                self.mismatches.clear(&current.key);
                self.enqueue(ScanRequest::Read { seen: current.clone(), exact: false });
            }
        }
    }

    /// Records a failure for a retry, and queues its fallback entry once that is due.
    pub(super) fn fail(&mut self, inventory: &Inventory, request: &ScanRequest, cause: Cause<'_>, now_ms: u64) {
        let key = request.key();
        let mut failure = self.failures.count_attempt(inventory, request, cause, self.work.is_busy(key), now_ms);
        if let Some(entry) = self.failures.fallback_entry(self.epoch.previous(), request, cause, &mut failure) {
            self.submit(inventory, entry);
            self.work.begin(key.clone());
        }
        if failure.is_pending() {
            self.notifications.on_pending_failure(key);
        }
        self.track_failure(inventory, key, failure);
    }

    /// Keeps a failure if there is space, or if `Complete`, a marker or a delete depends on it.
    fn track_failure(&mut self, inventory: &Inventory, key: &ObjectKey, failure: Failure) {
        let blocks_complete = self.epoch.unresolved().contains(key) && !self.work.is_busy(key);
        let blocks_table = !failure.is_logged() && (self.order.is_commit(key) || self.order.is_awaited_by_marker(key));
        self.failures.track(key, failure, blocks_complete || blocks_table, inventory.listing());
    }
}
