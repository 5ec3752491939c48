//! What the scheduler tells its caller: capacity, progress, failures and missed notifications.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

use super::ScanScheduler;
use super::capacity::Load;
use super::catch_up::CatchUp;
use super::request::ScanRequest;
use super::unreported::Unreported;
use crate::index::StoreError;
use crate::publisher::inventory::Inventory;

/// Capacity.
impl ScanScheduler {
    pub(super) fn load(&self) -> Load {
        Load {
            ready: self.order.ready(),
            debounced: self.quiet.len(),
            busy: self.work.len(),
            markers: self.order.buffered_markers(),
            checks: self.work.finds() + self.missing.unwitnessed(),
        }
    }

    /// Whether the bucket's listing may continue.
    pub fn has_capacity(&self) -> bool {
        self.load().allows_bucket_listing()
    }

    /// Whether a table's listing may continue. Buffered markers do not suspend it, because only its end releases them.
    pub fn has_table_capacity(&self) -> bool {
        self.load().allows_table_listing()
    }

    /// Whether the caller may add a [hint](Self::hint). If not, it must leave the change to a listing.
    pub fn accepts_hints(&self) -> bool {
        self.load().allows_hints()
    }
}

/// Progress and failures.
impl ScanScheduler {
    /// The objects of older epochs, until this one is complete.
    pub fn remembered(&self) -> &Inventory {
        self.epoch.previous()
    }

    /// The failure of the [older epochs'](Self::remembered) index. No decision since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.epoch.failure()
    }

    /// The number of detected changes that are not logged yet; `None` until the first listing ends.
    pub fn pending(&self) -> Option<u64> {
        let known = self.work.pending() + self.quiet.len() + self.failures.pending();
        self.epoch.is_listed().then(|| (known + self.unswept()) as u64)
    }

    /// An upper bound of the checks that the bucket's cursors have yet to schedule.
    fn unswept(&self) -> usize {
        self.epoch.unswept() + self.sweeps.unswept()
    }

    /// The objects whose requests have failed repeatedly, each with the last error.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let persistent = self.failures.iter().filter(|(_, failure)| failure.is_persistent());
        persistent.map(|(key, failure)| (key, failure.reason()))
    }

    /// Whether [`unread`](Self::unread) lacks keys whose HEAD has failed since the previous listing began.
    pub fn has_untracked_checks(&self, inventory: &Inventory) -> bool {
        self.failures.has_untracked_checks(inventory.listing())
    }

    /// The first object whose listed version persistently differs from the served one, and the number of such objects.
    pub fn version_mismatches(&self) -> Option<(&ObjectKey, usize)> {
        self.mismatches.first()
    }

    /// Starts to track the listing that is about to begin, in place of an earlier one.
    pub fn begin_catch_up(&mut self) {
        self.catch_up = CatchUp::begin(self.work.keys());
    }

    /// Stops tracking, because the listing has failed.
    pub fn cancel_catch_up(&mut self) {
        self.catch_up = CatchUp::default();
    }

    /// How many changes from before the tracked listing the log may still lack. That listing must be complete. An object
    /// that is logged as unreadable does not count.
    pub fn poll_catch_up(&mut self, inventory: &Inventory) -> usize {
        if self.catch_up.is_collecting() {
            if self.unswept() > 0 {
                return self.unswept() + self.work.len();
            }
            let failed = self.failures.iter().map(|(key, _)| key);
            self.catch_up.end_collecting(self.work.keys().chain(self.quiet.keys()).chain(failed));
        }
        for key in self.catch_up.take_rechecks(|key| self.work.is_busy(key)) {
            self.find(key);
        }
        // The log may be wrong about such a key without saying so.
        let is_unsettled = |key: &ObjectKey| {
            let is_failing = self.failures.get(key).is_some_and(|failure| !failure.is_vanished());
            self.work.is_busy(key) || self.quiet.contains(key) || (is_failing && !inventory.is_unread(key))
        };
        let unsettled = self.catch_up.retain(is_unsettled);
        unsettled + usize::from(self.has_untracked_checks(inventory))
    }
}

/// Notifications.
impl ScanScheduler {
    /// The number of notified keys that are still being processed, without deferred deletes. The caller must bound it.
    pub fn notified(&self) -> usize {
        self.notifications.active()
    }

    /// Whether a request serves a notification, so that it should not wait behind those of a listing.
    pub fn is_urgent(&self, request: &ScanRequest) -> bool {
        let key = request.key();
        matches!(request, ScanRequest::Witness(_)) || self.notifications.contains(key) || self.order.awaits_check(key)
    }

    /// Whether a notification needs a listing now. Each request is returned once.
    pub fn take_listing_request(&mut self) -> bool {
        self.notifications.take_listing_request()
    }

    /// Whether, since the last call, a change has turned up that notifications have missed.
    pub fn take_missed(&mut self, now_ms: u64) -> bool {
        self.notifications.take_missed(now_ms)
    }

    /// The notified objects that have joined [`unread`](Self::unread) since the last call, each with its error.
    pub fn take_unreadable(&mut self) -> BTreeMap<ObjectKey, String> {
        self.notifications.take_unreadable()
    }

    /// From now on, every change that a listing finds should have had a notification.
    pub fn expect_notifications(&mut self) {
        self.unreported.start_tracking();
    }

    /// Notifications were lost for a known reason, so no change is unreported until they are expected again.
    pub fn excuse_notifications(&mut self) {
        self.unreported = Unreported::default();
    }

    /// The keys of the changes that have turned out to be unreported since the last call.
    pub fn take_unreported(&mut self, now_ms: u64) -> Vec<ObjectKey> {
        self.unreported.take_overdue(now_ms, |key| self.work.is_busy(key) || self.quiet.contains(key))
    }
}
