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
mod deletes;
mod failures;
mod hidden;
mod known_tables;
mod mismatches;
mod missing;
mod notifications;
mod recent;
mod request;
mod sweeps;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::inventory::{Inventory, ListingOutcome, Observed};
use crate::backoff::Backoff;
use crate::log::catalog::{Catalog, CatalogEntry, Put, Unread};
use crate::object::ObjectKey;
use crate::objects::ObjectVersion;
use crate::objects::index::StoreError;
use barriers::Barriers;
use deletes::HeldDeletes;
use failures::{Failure, Failures};
use mismatches::{MTIME_STABLE_MS, Mismatches};
use missing::{Missing, Next};
use notifications::Notifications;
#[cfg(feature = "unstable")]
pub use notifications::NotifiedChange;
use recent::Recent;
pub use request::{ScanRequest, ScanResult, ScannedObject};
use sweeps::Sweeps;
use withdrawals::Withdrawals;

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

/// An object that is waiting out its quiet period.
#[derive(Debug)]
struct Debounced {
    seen: ScannedObject,
    /// When the object may be read, unless it changes again.
    due: u64,
    /// The deadline of its timer. Unlike `due`, it is not extended by changes.
    timer: u64,
}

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
    /// Busy keys that are only being rechecked. They are already logged, so they do not count as pending.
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
    #[cfg(feature = "unstable")]
    pub fn failure(&self) -> Option<StoreError> {
        self.previous_failure.clone().or_else(|| self.previous.failure())
    }

    /// Records a listed object. `held` means that this node is writing it and will [announce](Self::announce) it.
    pub fn see(&mut self, inventory: &mut Inventory, seen: ScannedObject, held: bool, now_ms: u64) {
        let observed = inventory.observe(&seen.key, seen.size, seen.modified, &seen.etag);
        self.missing.sample(&seen.key);
        if held {
            return;
        }
        if observed == Observed::New && self.is_untracked_failure(inventory, &seen.key) {
            self.retry_untracked(inventory, seen, now_ms);
        } else {
            let changed = (!matches!(observed, Observed::Same | Observed::Foreign)).then(|| seen.key.clone());
            self.on_observed(inventory, seen, observed, now_ms);
            changed.iter().for_each(|key| self.on_listed_change(key));
        }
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

    /// Returns whether the object's quiet period is over. If not, a timer schedules the read.
    fn debounce(&mut self, inventory: &Inventory, seen: &ScannedObject, now_ms: u64) -> bool {
        // The bucket's clock may be ahead of ours.
        let mut due = seen.modified.min(now_ms).saturating_add(self.quiet_period_ms);
        if self.known(inventory, seen).is_some() {
            // Only the mtime differs, and some servers report the response time as the mtime.
            due = due.max(now_ms.saturating_add(MTIME_STABLE_MS));
        }
        if due <= now_ms {
            self.end_debounce(&seen.key);
            return true;
        }
        match self.debounced.get_mut(&seen.key) {
            Some(debounced) if debounced.seen.is_like(seen) => {}
            // Keep the timer, so that an object that never stops changing is still reported.
            Some(debounced) => (debounced.seen, debounced.due) = (seen.clone(), due),
            None => self.start_debounce(seen.clone(), due),
        }
        false
    }

    fn start_debounce(&mut self, seen: ScannedObject, due: u64) {
        self.timers.insert((due, seen.key.clone()));
        self.debounced.insert(seen.key.clone(), Debounced { seen, due, timer: due });
    }

    /// Removes an object from `debounced`, with its timer.
    fn end_debounce(&mut self, key: &ObjectKey) -> Option<Debounced> {
        let debounced = self.debounced.remove(key)?;
        self.timers.remove(&(debounced.timer, key.clone()));
        Some(debounced)
    }

    /// Schedules a HEAD for an object whose content or attributes may have changed.
    pub fn hint(&mut self, key: ObjectKey) {
        match self.busy.contains(&key) {
            true => drop(self.hinted.insert(key)),
            false => self.enqueue(ScanRequest::Glance(key)),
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
            false if self.hinted.remove(key) => self.enqueue(ScanRequest::Glance(key.clone())),
            false => self.follow_up(key),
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
    #[cfg(feature = "unstable")]
    pub fn finish_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> ListingOutcome {
        let ended = inventory.close_listing(complete).unwrap_or(ListingOutcome::Gone(Vec::new()));
        self.on_listing_outcome(&ended);
        if let ListingOutcome::Gone(_) = ended {
            self.sweep_unlisted(inventory, now_ms);
            self.on_complete_listing(inventory, now_ms);
        }
        ended
    }

    fn on_listing_outcome(&mut self, ended: &ListingOutcome) {
        self.missing.end_listing(matches!(ended, ListingOutcome::Gone(_)));
        match ended {
            ListingOutcome::Gone(_) => self.deletes.known.prune(),
            ListingOutcome::Empty { .. } => self.notifications.on_empty_listing(),
            ListingOutcome::Incomplete => {}
        }
    }

    fn on_complete_listing(&mut self, inventory: &Inventory, now_ms: u64) {
        self.retry_failures(inventory, now_ms);
        self.review_all(inventory);
        if !std::mem::replace(&mut self.listed, true) {
            if !self.complete {
                // After its first failed read, an object is neither busy nor logged.
                let unread = self.failing.iter().filter(|(_, failure)| failure.is_pending() && failure.seen.is_some());
                let unread = unread.map(|(key, _)| key);
                self.unresolved = self.busy.iter().chain(self.debounced.keys()).chain(unread).cloned().collect();
            }
            self.sweep_older(inventory);
        }
        self.on_listed(now_ms);
    }

    /// Rechecks failed objects whose backoff has expired. Otherwise their deletion would go unnoticed.
    fn retry_failures(&mut self, inventory: &Inventory, now_ms: u64) {
        let listing = inventory.listing();
        // Keys that are logged as unreadable are checked when a listing lacks them.
        let is_due = |(key, failure): &(&ObjectKey, &Failure)| {
            failure.due <= now_ms && failure.vanished != Some(listing) && !inventory.is_unread(key)
        };
        let due = self.failing.iter().filter(is_due);
        let due: Vec<_> = due.map(|(key, failure)| (key.clone(), failure.hinted, failure.vanished.is_some())).collect();
        for (key, hinted, vanished) in due {
            if vanished && !self.busy.contains(&key) && !self.is_tracked(inventory, &key) {
                self.resolve(&key);
            } else if hinted && inventory.holds(&key) {
                self.hint(key);
            } else {
                self.find(key);
            }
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
        #[cfg(feature = "unstable")]
        self.previous.trim();
        self.retry_if_congested(inventory, now_ms);
        if self.queue.is_empty() {
            self.sweep(inventory, now_ms);
        }
        self.flush_deletes(inventory);
        while let Some((_, key)) = self.timers.first().filter(|(due, _)| *due <= now_ms).cloned() {
            let Some(Debounced { seen, due, .. }) = self.end_debounce(&key) else { break };
            if due > now_ms {
                let request = ScanRequest::Read { seen: seen.clone(), exact: true };
                self.fail(inventory, &request, REASON_CHANGING, MAX_CHANGES, 0, now_ms);
                self.start_debounce(seen, due);
            } else if !self.busy.contains(&key) {
                self.enqueue(ScanRequest::Read { seen, exact: true });
            }
        }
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
            self.check_notified(&key, &result, now_ms);
            self.apply_result(inventory, request, result, now_ms);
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
        if !matches!(result, ScanResult::Gone) {
            self.missing.remove(&key);
        }
        match result {
            ScanResult::Put(put) => {
                if let ScanRequest::Read { seen, .. } = &request {
                    self.compare_versions(seen, (put.size, put.modified, &put.etag));
                }
                self.accept(inventory, put);
            }
            ScanResult::Foreign(etag) => {
                let listed = match &request {
                    ScanRequest::Read { seen, .. } if seen.etag == etag => Some(seen.modified),
                    _ => None,
                };
                inventory.exclude_listed(&key, &etag, listed);
                self.resolve(&key);
                self.queue_delete(inventory, key);
            }
            ScanResult::Gone => match &request {
                ScanRequest::Glance(_) if !self.on_glance_absent(inventory, &key) => {}
                ScanRequest::Read { seen, .. } => self.on_vanished(inventory, &request, seen, now_ms),
                ScanRequest::Find(_) | ScanRequest::Glance(_) | ScanRequest::Witness(_) => {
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

    /// Handles a read that found a different version than requested.
    fn on_version_mismatch(
        &mut self,
        inventory: &Inventory,
        request: &ScanRequest,
        current: Option<ScannedObject>,
        now_ms: u64,
    ) {
        if let (ScanRequest::Read { seen, .. }, Some(current)) = (request, &current) {
            let served = (current.size, current.modified, current.etag.as_str());
            if inventory.is_current(&current.key, current.size, current.modified, &current.etag) {
                // The served version is already logged; only the listing disagrees.
                self.compare_versions(seen, served);
                return self.resolve(&current.key);
            }
            if seen.is_like(current) {
                return match self.compare_versions(seen, served) {
                    true => self.on_unstable_mtime(inventory, current),
                    false => self.on_new_version(inventory, current.clone(), now_ms),
                };
            }
        }
        self.fail(inventory, request, REASON_CHANGING, MAX_CHANGES, 0, now_ms);
        if let Some(seen) = current {
            self.on_new_version(inventory, seen, now_ms);
        }
    }

    /// Handles an object whose mtime differs in every response. Size and ETag alone decide whether it is read.
    fn on_unstable_mtime(&mut self, inventory: &Inventory, current: &ScannedObject) {
        match self.known(inventory, current).map(|known| known.put(current.key.clone())) {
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

    /// Records a failure, to be retried with exponential backoff.
    fn back_off(&mut self, inventory: &Inventory, request: &ScanRequest, reason: &str, now_ms: u64) {
        let attempts = self.failing.get(request.key()).map_or(0, |failure| failure.attempts);
        let delay_ms = Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(attempts);
        self.fail(inventory, request, reason, MAX_FAILURES, delay_ms, now_ms);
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

    /// The first object whose listed version persistently differs from the served one, and the number of such objects.
    pub fn version_mismatches(&self) -> Option<(&ObjectKey, usize)> {
        self.mismatches.first()
    }

    /// Records a failure and its retry delay. After `max_attempts`, or if many failures are pending, logs the fallback entry.
    fn fail(
        &mut self,
        inventory: &Inventory,
        request: &ScanRequest,
        reason: &str,
        max_attempts: u32,
        delay_ms: u64,
        now_ms: u64,
    ) {
        let key = request.key();
        let before = self.failing.remove(key);
        let is_logged = match (request, &before) {
            // An entry for an earlier version does not cover this one.
            (ScanRequest::Read { .. }, before) => {
                inventory.is_unread(key)
                    || self.busy.contains(key) && before.as_ref().is_some_and(|failure| failure.is_logged)
            }
            (_, Some(before)) => before.is_logged,
            (_, None) => inventory.holds(key),
        };
        let mut failure = before.filter(|before| is_logged || !before.is_logged).unwrap_or_default();
        failure.is_logged = is_logged;
        failure.attempts = failure.attempts.saturating_add(1);
        failure.due = now_ms.saturating_add(delay_ms);
        reason.clone_into(&mut failure.reason);
        failure.seen = if let ScanRequest::Read { seen, .. } = request { Some(seen.clone()) } else { None };
        failure.hinted = matches!(request, ScanRequest::Glance(_));
        failure.vanished = None;
        if !failure.is_logged
            && (failure.attempts >= max_attempts || self.failing.is_crowded())
            && let Some(entry) = self.fallback_entry(request, reason)
        {
            failure.is_logged = true;
            self.submit(inventory, entry);
            self.busy.insert(key.clone());
        }
        if failure.is_pending() {
            self.notifications.on_pending_failure(key);
        }
        self.track_failure(inventory, key, failure);
    }

    /// The entry to log for an object whose requests keep failing.
    fn fallback_entry(&self, request: &ScanRequest, reason: &str) -> Option<CatalogEntry> {
        let key = request.key();
        let unread = |size| CatalogEntry::Unread(Unread::new(key.clone(), size, reason));
        match request {
            ScanRequest::Read { seen, .. } => Some(unread(seen.size)),
            // Existence is unknown, so repeat the older epoch's entry.
            ScanRequest::Find(_) | ScanRequest::Glance(_) | ScanRequest::Witness(_) => match self.previous.get(key) {
                Some(known) => Some(CatalogEntry::Put(known.put(key.clone()))),
                None => self.previous.is_unread(key).then(|| unread(0)),
            },
        }
    }

    /// An object was read, and is logged unless the log has it.
    fn accept(&mut self, inventory: &Inventory, put: Put) {
        let key = put.key.clone();
        let was_unresolved = self.unresolved.contains(&put.key);
        self.resolve(&key);
        if !inventory.has_put(&put) {
            self.queue_entry(inventory, CatalogEntry::Put(put));
        }
        // `Complete` must not overtake a held marker: subscribers would delete it.
        if was_unresolved && self.barriers.holds(&key) {
            self.unresolved.insert(key);
        }
    }

    /// Clears a key's failures and stops it from blocking `Complete`.
    fn resolve(&mut self, key: &ObjectKey) {
        self.unresolved.remove(key);
        self.failing.remove(key);
    }

    /// The objects whose requests have failed repeatedly, each with the last error.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let persistent =
            self.failing.iter().filter(|(_, failure)| failure.is_logged && failure.attempts >= MAX_FAILURES);
        persistent.map(|(key, failure)| (key, failure.reason.as_str()))
    }

    fn queue_entry(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        if let Some(key) = entry.key() {
            self.deletes.cancel(key);
            self.mark_busy(key.clone());
        }
        self.submit(inventory, entry);
    }

    /// Queues a delete if the catalog has the key.
    fn queue_delete(&mut self, inventory: &Inventory, key: ObjectKey) {
        self.end_debounce(&key);
        self.mismatches.clear(&key);
        let is_idle = !self.busy.contains(&key);
        if inventory.holds(&key) {
            if is_idle && !self.hold_delete(&key, usize::MAX) {
                self.queue_entry(inventory, CatalogEntry::Delete(key));
            }
        } else if is_idle && !self.complete && self.previous.holds(&key) && self.hold_delete(&key, usize::MAX) {
            // `Complete` is this key's delete, so it waits in its place.
            self.unresolved.insert(key);
        } else {
            self.unresolved.remove(&key);
        }
    }

    /// Queues the entry for an object that this node wrote itself. Returns the number of queued entries.
    pub fn announce(&mut self, put: Put) -> usize {
        if self.busy.contains(&put.key) {
            self.withdrawals.discard(&put.key);
            self.deletes.cancel(&put.key);
        }
        self.mark_busy(put.key.clone());
        self.waiting.push_back(CatalogEntry::Put(put));
        self.waiting.len()
    }

    /// Takes the entries for the next operation, if any. Must not be called while an earlier operation is being stored.
    pub fn take(&mut self) -> Option<Catalog> {
        if !self.complete && self.listed && self.unresolved.is_empty() && self.sweeps.allows_complete() {
            self.complete = true;
            self.waiting.push_back(CatalogEntry::Complete);
        }
        Catalog::take(&mut self.waiting)
    }

    /// Applies entries that have become durable. Returns whether they include [`CatalogEntry::Complete`].
    pub fn on_committed(&mut self, inventory: &mut Inventory, entries: &[CatalogEntry]) -> bool {
        for entry in entries {
            // A table's listing may have passed a new key. It must still find one that was logged before.
            let is_new = entry.key().is_some_and(|key| !inventory.holds(key));
            inventory.apply(entry);
            if self.withdrawals.confirm(entry) {
                continue;
            }
            if let Some(key) = entry.key() {
                if is_new {
                    self.barriers.on_logged(inventory, key);
                    self.sweeps.on_logged(inventory, key);
                }
                self.mark_idle(key);
                self.unresolved.remove(key);
                if matches!(entry, CatalogEntry::Put(_)) && self.previous.holds(key) {
                    // Otherwise a new epoch would hold every object twice.
                    self.previous.apply(&CatalogEntry::Delete(key.clone()));
                }
                self.flush_hint(key);
                self.review(inventory, key, true);
            }
        }
        let complete = entries.contains(&CatalogEntry::Complete);
        if complete {
            let previous = std::mem::take(&mut self.previous);
            self.previous_failure = self.previous_failure.take().or(previous.index_failure());
        }
        complete
    }

    /// The number of detected changes that are not logged yet; `None` until the first listing ends.
    pub fn pending(&self) -> Option<u64> {
        let known = self.busy.len() - self.rechecking.len() + self.debounced.len() + self.failing.pending();
        self.listed.then(|| (known + self.unswept()) as u64)
    }
}

#[cfg(test)]
mod tests;
