//! Schedules a publisher's bucket requests and catalog entries. The inputs are listings, notifications and request
//! results. The outputs are further requests, and entries in log order.
//!
//! An unreadable object blocks no others: it is retried with backoff and logged as unreadable. With a quiet period, an
//! object is read only after it has stopped changing. A delete is logged only once the bucket has proved to be
//! available.
//!
//! [`CatalogEntry::Complete`] deletes every key of older epochs that this one has not repeated. It therefore waits for
//! all objects of the first listing, and until each older key is either logged again or confirmed deleted. A key that
//! cannot be checked is logged with its previous version.
//!
//! Memory does not grow with the bucket if the caller suspends its listings while the scheduler lacks capacity.

mod attributes;
mod barriers;
mod capacity;
mod catch_up;
mod debounce;
mod deletes;
mod entries;
mod failures;
mod hidden;
mod known_tables;
mod listing;
mod mismatches;
mod missing;
mod notifications;
mod overflow;
mod recent;
mod request;
mod results;
mod sweeps;
mod unreported;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use barriers::Barriers;
use debounce::Debounced;
use deletes::HeldDeletes;
use failures::Failures;
use mismatches::Mismatches;
use missing::Missing;
use notifications::Notifications;
pub use notifications::NotifiedChange;
use recent::Recent;
pub use request::{ScanRequest, ScanResult, ScannedObject};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;
use sweeps::Sweeps;
use withdrawals::Withdrawals;

use super::inventory::{Inventory, Observed};
use crate::ObjectVersion;
use crate::index::StoreError;

/// Bounds of the backoff after a failed request.
const MIN_BACKOFF_MS: u64 = 2_000;
const MAX_BACKOFF_MS: u64 = 300_000;
/// Failures after which an object is logged as unreadable. A single failure may be transient.
const MAX_FAILURES: u32 = 2;
/// Attempts after which an object that keeps changing is logged as unreadable.
const MAX_CHANGES: u32 = 8;
/// The logged reason for an object that keeps changing.
const REASON_CHANGING: &str = "it is written to all the time";
/// The logged reason for a missing object that is still listed, or whose whole bucket appears empty.
const REASON_ABSENT: &str = "the bucket lacks what it has just listed";

/// Schedules the requests and entries of one catalog epoch.
#[derive(Debug, Default)]
pub struct ScanScheduler {
    /// How long an object must be unchanged before it is read, in milliseconds.
    quiet_period_ms: u64,
    /// `Complete` has been queued or logged.
    complete: bool,
    /// A listing that started in this epoch has finished.
    listed: bool,
    /// The objects of older epochs, until this one is complete.
    previous: Inventory,
    /// The failure of `previous`, once that is dropped.
    previous_failure: Option<StoreError>,
    /// Keys that must be resolved before `Complete` is logged, besides those that `sweeps` has yet to reach.
    unresolved: BTreeSet<ObjectKey>,
    waiting: VecDeque<CatalogEntry>,
    queue: VecDeque<ScanRequest>,
    /// Keys with a request or an entry that is queued or in flight. Listings do not schedule them again.
    busy: BTreeSet<ObjectKey>,
    /// Busy keys that got a hint, and need a HEAD afterwards.
    hinted: BTreeSet<ObjectKey>,
    /// Busy keys that are only being rechecked or moved. They are already logged, so they do not count as pending.
    rechecking: BTreeSet<ObjectKey>,
    failing: Failures,
    /// When failures are retried next, if no listing does that.
    next_retry_ms: u64,
    sweeps: Sweeps,
    /// Objects in their quiet period.
    debounced: BTreeMap<ObjectKey, Debounced>,
    /// The timers of `debounced`, by deadline.
    timers: BTreeSet<(u64, ObjectKey)>,
    recent: Recent,
    notifications: Notifications,
    mismatches: Mismatches,
    /// Keys whose deletion awaits confirmation. They are busy.
    missing: Missing,
    /// Commit markers that wait for their data. They are busy too.
    barriers: Barriers,
    /// Deletes that wait for their table's commits. They are busy too.
    deletes: HeldDeletes,
    /// Entries that wait for a check of their folder's marker. They are busy too.
    withdrawals: Withdrawals,
    catch_up: catch_up::CatchUp,
    unreported: unreported::Unreported,
}

impl ScanScheduler {
    /// Creates a scheduler. `previous` holds the objects of older epochs, and `complete` is whether this epoch's
    /// snapshot has ended. An object is read once it has been unchanged for `quiet_period_ms`.
    pub fn new(previous: Inventory, complete: bool, quiet_period_ms: u64) -> Self {
        Self { quiet_period_ms, complete, previous, ..Self::default() }
    }

    /// The objects of older epochs, until this one is complete.
    pub fn remembered(&self) -> &Inventory {
        &self.previous
    }

    /// The failure of the [older epochs'](Self::remembered) index. No decision since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.previous_failure.clone().or_else(|| self.previous.failure())
    }

    fn on_observed(&mut self, inventory: &Inventory, seen: ScannedObject, observed: Observed, now_ms: u64) {
        self.record_table(&seen.key);
        if !matches!(observed, Observed::Foreign | Observed::BecameForeign) && self.deletes.cancel(&seen.key) {
            self.mark_idle(&seen.key);
            self.flush_hint(&seen.key);
        }
        match observed {
            Observed::Same => {
                self.mismatches.clear(&seen.key);
                self.resolve(&seen.key);
            }
            Observed::Foreign => {
                self.unresolved.remove(&seen.key);
            }
            Observed::BecameForeign => self.queue_delete(inventory, seen.key),
            Observed::New | Observed::Changed => self.on_new_version(inventory, seen, now_ms),
        }
    }

    /// Schedules a version that is not in the catalog.
    fn on_new_version(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        let key = &seen.key;
        let is_backing_off =
            self.failing.get(key).is_some_and(|failure| failure.due > now_ms && failure.seen.as_ref() == Some(&seen));
        let is_known_mismatch = !inventory.is_unread(key) && self.is_known_mismatch(inventory, &seen, now_ms);
        if is_known_mismatch && !self.barriers.holds(key) {
            // The served version is logged, so `Complete` need not wait for the key.
            self.unresolved.remove(key);
        }
        if is_known_mismatch || is_backing_off || self.busy.contains(key) {
            return;
        }
        let known = self.previous.get(key).filter(|known| known.is_version(seen.size, seen.modified, &seen.etag));
        if let Some(put) = known.map(|known| known.put(key.clone())) {
            return self.queue_entry(inventory, CatalogEntry::Put(put));
        }
        if self.debounce(inventory, &seen, now_ms) {
            // An exact read avoids rehashing the logged version if the listing is stale or has mismatched before.
            let is_stale = inventory.get(&seen.key).is_some_and(|known| seen.modified < known.modified());
            let exact = self.quiet_period_ms > 0 || is_stale || self.may_mismatch(inventory, &seen.key);
            self.enqueue(ScanRequest::Read { seen, exact });
        }
    }

    /// The version of this or an older epoch, if its size and ETag match.
    fn known<'a>(&'a self, inventory: &'a Inventory, seen: &ScannedObject) -> Option<&'a ObjectVersion> {
        let known = inventory.get(&seen.key).or_else(|| self.previous.get(&seen.key));
        known.filter(|known| known.is_version_at_any_time(seen.size, &seen.etag))
    }

    /// Schedules a HEAD for an object whose content or attributes may have changed.
    pub fn hint(&mut self, key: ObjectKey) {
        match self.busy.contains(&key) {
            true => drop(self.hinted.insert(key)),
            false => self.enqueue(ScanRequest::CheckKey(key)),
        }
    }

    /// Schedules another read of an object whose content did not match its logged hash. Either read may have been
    /// corrupt. Does nothing if the key is unknown or already being processed.
    pub fn rehash(&mut self, inventory: &Inventory, key: &ObjectKey) {
        let Some(known) = inventory.get(key).filter(|_| !self.busy.contains(key)) else { return };
        let size = known.size();
        let modified = known.modified();
        let etag = known.etag().into_owned();
        // An exact read never succeeds if the mtime differs in every response.
        let exact = !self.may_mismatch(inventory, key);
        self.enqueue(ScanRequest::Read { seen: ScannedObject { key: key.clone(), size, modified, etag }, exact });
    }

    /// Once a key is idle, schedules the HEAD for a hint that arrived while it was busy, or its notification's retry.
    fn flush_hint(&mut self, key: &ObjectKey) {
        match self.busy.contains(key) {
            true => {}
            false if self.hinted.remove(key) => self.enqueue(ScanRequest::CheckKey(key.clone())),
            false => self.follow_up(key),
        }
    }

    /// Whether the key is in the catalog or blocks `Complete`.
    fn is_tracked(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        inventory.holds(key) || self.unresolved.contains(key) || (self.sweeps.is_ahead(key) && self.previous.holds(key))
    }

    fn find(&mut self, key: ObjectKey) {
        if !self.busy.contains(&key) {
            self.enqueue(ScanRequest::Find(key));
        }
    }

    fn enqueue(&mut self, request: ScanRequest) {
        self.mark_busy(request.key().clone());
        self.sweeps.finds += usize::from(matches!(request, ScanRequest::Find(_)));
        self.queue.push_back(request);
    }

    fn mark_busy(&mut self, key: ObjectKey) {
        self.record_table(&key);
        if self.failing.get(&key).is_some_and(|failure| failure.is_logged) {
            self.rechecking.insert(key.clone());
        }
        self.busy.insert(key);
    }

    fn mark_idle(&mut self, key: &ObjectKey) {
        self.rechecking.remove(key);
        self.busy.remove(key);
    }

    /// The next request to run, if one is due.
    pub fn next(&mut self, inventory: &Inventory, now_ms: u64) -> Option<ScanRequest> {
        self.previous.trim();
        self.schedule_admitted(inventory, now_ms);
        self.retry_if_congested(inventory, now_ms);
        if self.queue.is_empty() {
            self.sweep(inventory, now_ms);
        }
        self.flush_deletes(inventory);
        self.expire_timers(inventory, now_ms);
        while let Some(key) = self.recent.take(now_ms) {
            if !self.busy.contains(&key) {
                self.rechecking.insert(key.clone());
            }
            self.hint(key);
        }
        self.retry_notified(now_ms);
        let request = self.queue.pop_front();
        match &request {
            Some(ScanRequest::Witness(_)) => self.missing.begin_witness(),
            Some(request) => self.withdrawals.begin_check(request.key()),
            None => {}
        }
        request
    }

    /// When the next timer expires, and [`ScanScheduler::next`] should be called again. It is 0 during a pass over many
    /// keys, which each call advances by a step.
    pub fn next_due(&self) -> Option<u64> {
        if self.can_sweep() {
            return Some(0);
        }
        let timer = self.timers.first().map(|(due, _)| *due);
        timer.into_iter().chain(self.recent.next_due()).chain(self.notifications.next_due()).min()
    }

    /// Clears a key's failures and stops it from blocking `Complete`.
    fn resolve(&mut self, key: &ObjectKey) {
        self.unresolved.remove(key);
        self.failing.remove(key);
    }

    /// The number of detected changes that are not logged yet; `None` until the first listing ends.
    pub fn pending(&self) -> Option<u64> {
        let known = self.busy.len() - self.rechecking.len() + self.debounced.len() + self.failing.pending();
        self.listed.then(|| (known + self.unswept()) as u64)
    }
}

#[cfg(test)]
mod tests;
