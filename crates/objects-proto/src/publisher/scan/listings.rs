//! The scheduler's handling of listings: their objects, their end, and the keys that they lacked.

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use super::capacity::SWEEP_STEP;
use super::request::{ScanRequest, ScannedObject};
use super::{ScanScheduler, hidden};
use crate::publisher::inventory::{Inventory, ListingOutcome, Observed};

/// The bucket's listing.
impl ScanScheduler {
    /// Records a listed object. `is_writing` means that this node is writing it and will [announce](Self::announce) it.
    pub fn see(&mut self, inventory: &mut Inventory, seen: ScannedObject, is_writing: bool, now_ms: u64) {
        let observed = inventory.observe(&seen.key, seen.size, seen.modified, &seen.etag);
        self.missing.sample(&seen.key);
        if is_writing {
            return;
        }
        if observed == Observed::New
            && !self.work.is_busy(&seen.key)
            && self.failures.is_untracked(inventory, &seen.key)
        {
            self.retry_untracked(inventory, seen, now_ms);
        } else {
            let changed = (!matches!(observed, Observed::Same | Observed::Foreign)).then(|| seen.key.clone());
            if let Some(key) = &changed {
                self.track_unreported(key);
            }
            self.on_observed(inventory, seen, observed, now_ms);
            changed.iter().for_each(|key| self.on_listed_change(key));
        }
    }

    /// Records a path that the listing could not enter. Subscribers may hold objects below it from older epochs, so the
    /// path is logged before `Complete`, which then does not delete them. A later one is logged too, so that no listing
    /// of the catalog passes for complete.
    pub fn hide(&mut self, inventory: &mut Inventory, name: &str) {
        self.hide_path(inventory, name, true);
    }

    /// Like [`hide`](Self::hide), and records whether the path may be a folder. Only then are listings of the catalog
    /// incomplete. A link whose target changes between a file and a folder is logged again.
    pub fn hide_path(&mut self, inventory: &mut Inventory, name: &str, may_be_folder: bool) {
        let unread = hidden::see_path(inventory, name, may_be_folder, self.epoch.is_complete());
        if let Some(unread) = unread.filter(|unread| !self.work.is_busy(&unread.key)) {
            self.queue_entry(inventory, CatalogEntry::Unread(unread));
        }
    }

    /// Ends the listing and schedules checks of the keys that it lacked. `complete` means that every page was received.
    pub fn end_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> ListingOutcome {
        let ended = inventory.end_listing(complete);
        self.on_listing_outcome(&ended);
        if let ListingOutcome::Gone(gone) = &ended {
            self.check_gone(gone, now_ms);
            self.on_complete_listing(inventory, now_ms);
        }
        ended
    }

    /// Like [`end_listing`](Self::end_listing), but schedules the checks as capacity allows, and leaves
    /// [`ListingOutcome::Gone`] empty. [`Inventory::lacks_under`] finds those keys.
    pub fn finish_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> ListingOutcome {
        let ended = inventory.close_listing(complete).unwrap_or(ListingOutcome::Gone(Vec::new()));
        self.on_listing_outcome(&ended);
        if let ListingOutcome::Gone(_) = ended {
            self.sweeps.add(inventory, !self.epoch.is_listed());
            if self.load().allows_bucket_sweep() {
                self.sweep_unlisted(inventory, now_ms);
            }
            self.on_complete_listing(inventory, now_ms);
        }
        ended
    }

    fn on_listing_outcome(&mut self, ended: &ListingOutcome) {
        self.missing.end_listing(matches!(ended, ListingOutcome::Gone(_)));
        match ended {
            ListingOutcome::Gone(_) => self.order.prune_tables(),
            ListingOutcome::Empty { .. } => self.notifications.on_empty_listing(),
            ListingOutcome::Incomplete => {}
        }
    }

    fn on_complete_listing(&mut self, inventory: &Inventory, now_ms: u64) {
        self.retry_failures(inventory, now_ms);
        self.review_all(inventory);
        if !self.epoch.is_listed() {
            // After its first failed read, an object is neither busy nor logged.
            let unread = self.failures.iter().filter(|(_, failure)| failure.is_pending() && failure.is_read());
            let unread = unread.map(|(key, _)| key);
            self.epoch.end_first_listing(self.work.keys().chain(self.quiet.keys()).chain(unread));
            self.sweep_older(inventory);
        }
        let failed = self.failures.iter().filter(|(_, failure)| failure.is_pending()).map(|(key, _)| key);
        let deferred = self.notifications.on_listed(failed.chain(self.epoch.unresolved()), now_ms);
        deferred.into_iter().for_each(|key| self.hint(key));
    }

    fn retry_failures(&mut self, inventory: &Inventory, now_ms: u64) {
        for retry in self.failures.retries_after_listing(inventory, now_ms) {
            let key = retry.key;
            if retry.is_vanished && !self.work.is_busy(&key) && !self.epoch.tracks(inventory, &key) {
                self.resolve(&key);
            } else if retry.is_hinted && inventory.holds(&key) {
                self.hint(key);
            } else {
                self.find(key);
            }
        }
    }

    /// Reads an object whose failure is not tracked, if that is due. It is logged already, so it does not count as pending.
    fn retry_untracked(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        if !self.failures.should_read_untracked(&seen, inventory.listing(), now_ms) {
            return self.order.record_table(&seen.key);
        }
        let key = seen.key.clone();
        self.on_observed(inventory, seen, Observed::New, now_ms);
        if self.work.is_busy(&key) {
            self.work.begin_recheck(key);
        }
    }

    /// A listing differs from the catalog at this key, and is about to schedule the work for it.
    fn track_unreported(&mut self, key: &ObjectKey) {
        let is_known = self.is_in_progress(key) || self.failures.get(key).is_some() || self.notifications.contains(key);
        if !is_known {
            self.unreported.on_listed(key);
        }
    }

    /// A listing differs from the catalog at this key, and the work for it has been scheduled.
    fn on_listed_change(&mut self, key: &ObjectKey) {
        if self.work.is_pending(key) || self.quiet.contains(key) {
            self.notifications.on_listed_change(key);
        }
    }

    /// Handles an object that a listing or a HEAD has found.
    pub(super) fn on_observed(&mut self, inventory: &Inventory, seen: ScannedObject, observed: Observed, now_ms: u64) {
        self.order.record_table(&seen.key);
        if !matches!(observed, Observed::Foreign | Observed::BecameForeign) && self.order.cancel_delete(&seen.key) {
            self.work.end(&seen.key);
            self.flush_hint(&seen.key);
        }
        match observed {
            Observed::Same => {
                self.mismatches.clear(&seen.key);
                self.resolve(&seen.key);
            }
            Observed::Foreign => self.epoch.resolve(&seen.key),
            Observed::BecameForeign => self.queue_delete(inventory, seen.key),
            Observed::New | Observed::Changed => self.on_new_version(inventory, seen, now_ms),
        }
    }

    /// Schedules a version that is not in the catalog.
    pub(super) fn on_new_version(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        let key = &seen.key;
        let is_backing_off = self.failures.get(key).is_some_and(|failure| failure.delays(&seen, now_ms));
        let is_known_mismatch = !inventory.is_unread(key) && self.mismatches.is_known(inventory, &seen, now_ms);
        if is_known_mismatch && !self.order.buffers_marker(key) {
            // The served version is logged, so `Complete` need not wait for the key.
            self.epoch.resolve(key);
        }
        if is_known_mismatch || is_backing_off || self.work.is_busy(key) {
            return;
        }
        let known =
            self.epoch.previous().get(key).filter(|known| known.is_version(seen.size, seen.modified, &seen.etag));
        if let Some(put) = known.map(|known| known.put(key.clone())) {
            return self.queue_entry(inventory, CatalogEntry::Put(put));
        }
        let is_mtime_only = self.epoch.known(inventory, &seen).is_some();
        if self.quiet.debounce(&seen, is_mtime_only, now_ms) {
            // An exact read avoids rehashing the logged version if the listing is stale or has mismatched before.
            let is_stale = inventory.get(&seen.key).is_some_and(|known| seen.modified < known.modified());
            let exact = self.quiet.is_enabled() || is_stale || self.mismatches.may_mismatch(inventory, &seen.key);
            self.enqueue(ScanRequest::Read { seen, exact });
        }
    }
}

/// The listings of tables.
impl ScanScheduler {
    /// A prefix to list for buffered markers or deletes. Its objects go to [`ScanScheduler::see_in_table`], and [`ScanScheduler::end_table_listing`] follows
    /// the last page. After a failure it is listed again. `None` while one is running.
    pub fn begin_table_listing(&mut self, inventory: &Inventory) -> Option<String> {
        // An epoch's first listing finds all markers, which then share one listing unless there are too many.
        let is_due = self.epoch.is_listed() || self.epoch.is_complete() || self.load().is_congested();
        if !is_due {
            return None;
        }
        self.order.begin_listing(inventory, self.epoch.is_complete())
    }

    /// The listing for buffered markers found an object.
    pub fn see_in_table(&mut self, inventory: &mut Inventory, seen: ScannedObject, now_ms: u64) {
        let is_congested = self.load().is_congested();
        let is_in_table = self.order.on_listed(inventory, &seen.key);
        if !is_in_table && (!self.epoch.is_listed() || is_congested) {
            // The bucket's listing finds it. Further markers would fill the space that this listing is to free.
            return;
        }
        if !self.epoch.is_listed() {
            self.missing.offer(&seen.key);
        }
        if is_congested && self.order.is_later_marker(&seen.key) {
            // Nothing waits for it, so a long commit log is left to the bucket's listing and goes in several rounds.
            return;
        }
        let observed = inventory.compare(&seen.key, seen.size, seen.modified, &seen.etag);
        // Subscribers wait for an object that is logged as unreadable.
        if matches!(observed, Observed::New | Observed::Changed) && !inventory.is_unread(&seen.key) {
            if is_congested && !self.work.is_busy(&seen.key) && self.order.needs_admission(&seen.key) {
                return self.order.offer_marker(seen);
            }
            self.order.await_listed(&seen);
        }
        let key = seen.key.clone();
        self.on_observed(inventory, seen, observed, now_ms);
        self.review_if_settled(inventory, &key);
    }

    /// The listing for buffered markers is complete.
    pub fn end_table_listing(&mut self) {
        self.order.end_listing(self.load().is_congested());
    }

    /// Schedules the markers that the last listing has admitted at its end.
    pub(super) fn schedule_admitted(&mut self, inventory: &Inventory, now_ms: u64) {
        for seen in self.order.take_admitted() {
            let key = seen.key.clone();
            if !inventory.is_current(&key, seen.size, seen.modified, &seen.etag) && !inventory.is_unread(&key) {
                self.order.exempt_admitted(inventory, &key);
                self.on_new_version(inventory, seen, now_ms);
            }
            self.review_if_settled(inventory, &key);
        }
    }
}

/// The keys that listings lacked.
impl ScanScheduler {
    pub(super) fn can_sweep(&self) -> bool {
        self.can_sweep_bucket() || (self.load().allows_table_sweep() && self.order.can_sweep())
    }

    fn can_sweep_bucket(&self) -> bool {
        let is_done = self.epoch.is_swept() && self.sweeps.is_done();
        self.epoch.is_listed() && !is_done && self.load().allows_bucket_sweep()
    }

    /// Advances each cursor that has capacity by one step.
    pub(super) fn sweep(&mut self, inventory: &Inventory, now_ms: u64) {
        if self.can_sweep_bucket() {
            self.sweep_unlisted(inventory, now_ms);
            self.sweep_older(inventory);
        }
        if self.load().allows_table_sweep() {
            self.sweep_table(inventory);
        }
    }

    fn sweep_unlisted(&mut self, inventory: &Inventory, now_ms: u64) {
        let keys = self.sweeps.take(inventory, SWEEP_STEP);
        self.check_gone(&keys, now_ms);
    }

    fn check_gone(&mut self, keys: &[ObjectKey], now_ms: u64) {
        for key in keys {
            self.track_unreported(key);
            if self.work.is_busy(key) {
                self.catch_up.on_skipped(key);
            }
            self.find(key.clone());
            self.on_listed_change(key);
            self.notifications.start_grace(now_ms);
        }
    }

    fn sweep_older(&mut self, inventory: &Inventory) {
        for key in self.epoch.sweep(inventory, SWEEP_STEP) {
            // Listed keys are already scheduled.
            if !self.quiet.contains(&key) && self.failures.get(&key).is_none() {
                self.find(key);
            }
        }
    }

    fn sweep_table(&mut self, inventory: &Inventory) {
        for folder in self.order.sweep(inventory, SWEEP_STEP) {
            for key in folder.unlisted {
                let is_busy = self.work.is_busy(&key);
                let check = self.order.await_delete(&folder.name, key, is_busy);
                self.schedule(check);
            }
            if folder.is_done {
                self.order.end_sweep(&folder.name);
            }
        }
    }
}
