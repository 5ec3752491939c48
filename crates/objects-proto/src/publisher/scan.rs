//! Schedules a publisher's bucket requests and catalog entries. The inputs are listings, notifications and request
//! results. The outputs are further requests, and entries in log order.
//!
//! An unreadable object blocks no others: it is retried with backoff and logged as unreadable. With a quiet period, an
//! object is read only after it has stopped changing. A delete is logged only once the bucket has proved to be
//! available.
//!
//! The epoch is complete once each key of older epochs is either logged again or confirmed deleted. A key that cannot be
//! checked is logged with its previous version.
//!
//! Memory does not grow with the bucket if the caller suspends its listings while the scheduler lacks capacity.
//!
//! Each field of [`ScanScheduler`] is a type that owns its state, and knows nothing of the scheduler. The scheduler passes
//! events between them: this file hands out requests, `listings`, `results` and `entries` handle those three inputs, and
//! `status` answers the caller's questions.

mod capacity;
mod catch_up;
mod entries;
mod epoch;
mod failures;
#[cfg(test)]
mod fixtures;
mod hidden;
mod listings;
mod mismatches;
mod missing;
mod notifications;
mod ordering;
mod quiet_period;
mod recent;
mod request;
mod results;
mod status;
mod sweeps;
mod unreported;
mod work;

use catch_up::CatchUp;
use epoch::Epoch;
use failures::{Cause, Failure, Failures};
use mismatches::Mismatches;
use missing::Missing;
use notifications::Notifications;
pub use notifications::NotifiedChange;
use ordering::{Check, EntryOrder};
use quiet_period::{Expired, QuietPeriod};
use recent::Recent;
pub use request::{ScanRequest, ScanResult, ScannedObject};
use rhio_core::object::ObjectKey;
use sweeps::BucketSweeps;
use unreported::Unreported;
use work::Work;

use super::inventory::Inventory;
use crate::markers::CommitMarkers;

/// Schedules the requests and entries of one catalog epoch.
#[derive(Debug, Default)]
pub struct ScanScheduler {
    work: Work,
    quiet: QuietPeriod,
    epoch: Epoch,
    /// The entries that are not logged yet. Their keys are busy.
    order: EntryOrder,
    /// Keys whose deletion awaits confirmation. They are busy too.
    missing: Missing,
    failures: Failures,
    sweeps: BucketSweeps,
    recent: Recent,
    mismatches: Mismatches,
    notifications: Notifications,
    unreported: Unreported,
    catch_up: CatchUp,
}

impl ScanScheduler {
    /// Creates a scheduler. `previous` holds the objects of older epochs, and `complete` is whether this epoch's
    /// snapshot has ended. An object is read once it has been unchanged for `quiet_period_ms`.
    pub fn new(previous: Inventory, complete: bool, quiet_period_ms: u64) -> Self {
        Self { quiet: QuietPeriod::new(quiet_period_ms), epoch: Epoch::new(previous, complete), ..Self::default() }
    }

    /// Logs these markers after their data. The caller must run the listings that [`ScanScheduler::begin_table_listing`] asks for.
    pub fn set_markers(&mut self, markers: CommitMarkers) {
        self.mismatches.set_markers(markers.clone());
        self.order.set_markers(markers);
    }

    /// Schedules a HEAD for an object whose content or attributes may have changed.
    pub fn hint(&mut self, key: ObjectKey) {
        match self.work.is_busy(&key) {
            true => self.work.defer_hint(key),
            false => self.enqueue(ScanRequest::CheckKey(key)),
        }
    }

    /// Schedules the check of a key that a notification has reported. Unlike a [hint](Self::hint), it can log a delete.
    pub fn notify(&mut self, key: ObjectKey, change: NotifiedChange) {
        self.unreported.on_notified(&key);
        self.notifications.insert(key.clone(), change);
        self.hint(key);
    }

    /// Schedules another read of an object whose content did not match its logged hash. Either read may have been
    /// corrupt. Does nothing if the key is unknown or already being processed.
    pub fn rehash(&mut self, inventory: &Inventory, key: &ObjectKey) {
        let Some(known) = inventory.get(key).filter(|_| !self.work.is_busy(key)) else { return };
        let size = known.size();
        let modified = known.modified();
        let etag = known.etag().into_owned();
        // An exact read never succeeds if the mtime differs in every response.
        let exact = !self.mismatches.may_mismatch(inventory, key);
        self.enqueue(ScanRequest::Read { seen: ScannedObject { key: key.clone(), size, modified, etag }, exact });
    }

    /// The next request to run, if one is due.
    pub fn next(&mut self, inventory: &Inventory, now_ms: u64) -> Option<ScanRequest> {
        self.epoch.trim();
        self.schedule_admitted(inventory, now_ms);
        self.retry_if_congested(inventory, now_ms);
        if !self.work.has_requests() {
            self.sweep(inventory, now_ms);
        }
        self.flush_deletes(inventory);
        self.read_quiet(inventory, now_ms);
        self.recheck_recent(now_ms);
        self.retry_notified(now_ms);
        let request = self.work.pop_request()?;
        match &request {
            ScanRequest::Witness(_) => self.missing.begin_witness(),
            request => self.order.begin_check(request.key()),
        }
        Some(request)
    }

    /// When the next timer expires, and [`ScanScheduler::next`] should be called again. It is 0 during a pass over many
    /// keys, which each call advances by a step.
    pub fn next_due(&self) -> Option<u64> {
        if self.can_sweep() {
            return Some(0);
        }
        [self.quiet.next_due(), self.recent.next_due(), self.notifications.next_due()].into_iter().flatten().min()
    }

    /// Listings retry failed objects, so a suspended one would wait for ever for the markers that wait for those.
    fn retry_if_congested(&mut self, inventory: &Inventory, now_ms: u64) {
        if !self.load().is_congested() {
            return;
        }
        let Some(retries) = self.failures.retries_without_listing(now_ms) else { return };
        for retry in retries {
            match retry.seen {
                Some(_) if self.quiet.contains(&retry.key) => {}
                Some(seen) => self.on_new_version(inventory, seen, now_ms),
                None => self.find(retry.key),
            }
        }
        self.review_all(inventory);
    }

    /// Schedules the reads of the objects whose quiet period is over.
    fn read_quiet(&mut self, inventory: &Inventory, now_ms: u64) {
        while let Some(expired) = self.quiet.pop_expired(now_ms) {
            match expired {
                Expired::Changing(seen) => {
                    self.fail(inventory, &ScanRequest::Read { seen, exact: true }, Cause::Changing, now_ms);
                }
                Expired::Quiet(seen) if self.work.is_busy(&seen.key) => {}
                Expired::Quiet(seen) => self.enqueue(ScanRequest::Read { seen, exact: true }),
            }
        }
    }

    fn recheck_recent(&mut self, now_ms: u64) {
        while let Some(key) = self.recent.take(now_ms) {
            let was_idle = !self.work.is_busy(&key);
            self.hint(key.clone());
            if was_idle {
                self.work.begin_recheck(key);
            }
        }
    }

    fn retry_notified(&mut self, now_ms: u64) {
        while let Some(key) = self.notifications.pop_due(now_ms) {
            // A failed read gets the attributes itself, and a successful HEAD for them would clear its reported error.
            if self.epoch.is_listed() && self.failures.get(&key).is_some_and(Failure::is_read) {
                self.find(key);
            } else {
                self.hint(key);
            }
        }
    }

    /// Once a key is idle, schedules the HEAD for a hint that arrived while it was busy, or its notification's retry.
    fn flush_hint(&mut self, key: &ObjectKey) {
        if self.work.is_busy(key) {
            return;
        }
        if self.work.take_hint(key) {
            self.enqueue(ScanRequest::CheckKey(key.clone()));
        } else if !self.quiet.contains(key) {
            self.notifications.follow_up(key, self.failures.get(key));
        }
    }

    fn find(&mut self, key: ObjectKey) {
        if !self.work.is_busy(&key) {
            self.enqueue(ScanRequest::Find(key));
        }
    }

    /// Schedules the requests that buffered entries wait for.
    fn schedule(&mut self, checks: impl IntoIterator<Item = Check>) {
        for check in checks {
            match check {
                Check::Hint(key) => self.hint(key),
                Check::Find(key) => self.find(key),
            }
        }
    }

    fn enqueue(&mut self, request: ScanRequest) {
        self.mark_busy(request.key().clone());
        self.work.push_request(request);
    }

    fn mark_busy(&mut self, key: ObjectKey) {
        self.order.record_table(&key);
        match self.failures.get(&key).is_some_and(Failure::is_logged) {
            true => self.work.begin_recheck(key),
            false => self.work.begin(key),
        }
    }

    /// Whether a key is busy or in its quiet period.
    fn is_in_progress(&self, key: &ObjectKey) -> bool {
        self.work.is_busy(key) || self.quiet.contains(key)
    }

    /// Clears a key's failures and stops it from blocking `Complete`.
    fn resolve(&mut self, key: &ObjectKey) {
        self.epoch.resolve(key);
        self.failures.remove(key);
    }
}

#[cfg(test)]
mod tests;
