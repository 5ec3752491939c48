//! Replicates the changes that bucket notifications report, without a listing.
//!
//! A notification may be late, repeated or out of order, so only its key is trusted: a HEAD decides what has changed,
//! and an absent object is confirmed with a witness like any other delete. Listings may be hours apart, so a notified
//! key has its own retry timer. It is retried after a failure, and a few times while the bucket contradicts the
//! notification, because the change may not be visible yet.
//!
//! Only a change that a listing finds, and that no notification reports, calls for more frequent listings.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;

use super::{MAX_BACKOFF_MS, MAX_FAILURES, ScanRequest, ScanResult, ScanScheduler};
use crate::publisher::inventory::Inventory;

const BACKOFF_MS: Backoff<u64> = Backoff::new(500, MAX_BACKOFF_MS);
/// The retries while the bucket contradicts the notification. They span 7.5 s.
const MAX_RECHECKS: u32 = 4;
/// The retries of a failed HEAD. Then a listing shows whether the object or the whole bucket is unavailable.
const MAX_HEAD_RETRIES: u32 = 2;
/// The retries of a failed read. They span eight minutes, and the periodic listings continue them.
const MAX_READ_RETRIES: u32 = 8;
/// How long after its end a listing waits for the notifications of the changes that it found.
const GRACE_MS: u64 = 2_000;
/// The most changes that wait for their notification. Further ones count as missed at once.
const MAX_UNNOTIFIED: usize = 1_000;
/// The most deletes that wait for the first listing. Another listing finds further ones.
const MAX_DEFERRED: usize = 10_000;

/// What a notification reports about its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotifiedChange {
    /// The object was written, with this ETag if the notification has one.
    Written(Option<String>),
    /// The object was deleted.
    Deleted,
    /// Its tags have changed, which no listing shows.
    Tagged,
    /// Anything may have changed.
    Unknown,
}

impl NotifiedChange {
    /// Whether the bucket contradicts it. `etag` is `None` if the object is absent.
    fn is_contradicted(&self, etag: Option<&str>) -> bool {
        match self {
            Self::Written(Some(written)) => etag != Some(written.as_str()),
            Self::Written(None) => etag.is_none(),
            Self::Deleted => etag.is_some(),
            Self::Tagged | Self::Unknown => false,
        }
    }
}

/// A key whose notification is still being processed.
#[derive(Debug)]
struct Notified {
    change: NotifiedChange,
    is_contradicted: bool,
    retries: u32,
    /// When its last request ended.
    checked_ms: u64,
    timer: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Notifications {
    keys: BTreeMap<ObjectKey, Notified>,
    /// The timers of `keys`, by deadline.
    timers: BTreeSet<(u64, ObjectKey)>,
    /// The `keys` whose object is absent, and whose delete waits for the end of the first listing.
    deferred: BTreeSet<ObjectKey>,
    /// Changes that a listing has found, and no notification has reported yet.
    unnotified: BTreeSet<ObjectKey>,
    /// When they count as missed. `None` until their listing ends.
    missed_at: Option<u64>,
    /// There is a change that only listings find or retry.
    has_missed: bool,
    /// A notification cannot be resolved without a listing.
    needs_listing: bool,
    /// The last listing was unexpectedly empty.
    is_bucket_empty: bool,
    /// The unreadable objects that the caller has yet to report, each with its error.
    unreadable: BTreeMap<ObjectKey, String>,
}

impl Notifications {
    pub fn contains(&self, key: &ObjectKey) -> bool {
        self.keys.contains_key(key)
    }

    pub fn next_due(&self) -> Option<u64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// A change still needs an entry after a failure. Unless it was notified, only a listing retries it.
    pub fn on_pending_failure(&mut self, key: &ObjectKey) {
        self.has_missed |= !self.contains(key);
    }

    /// No witness is left to confirm this key's delete. A listing finds new ones, or that the bucket is empty.
    pub fn on_unconfirmed(&mut self, key: &ObjectKey) {
        self.needs_listing |= self.remove(key);
    }

    /// The changes that a listing has found count as missed, unless they are notified soon.
    pub fn start_grace(&mut self, now_ms: u64) {
        self.missed_at.get_or_insert(now_ms.saturating_add(GRACE_MS));
    }

    fn defer(&mut self, key: &ObjectKey) {
        if self.deferred.len() < MAX_DEFERRED {
            self.deferred.insert(key.clone());
        } else {
            self.needs_listing |= self.remove(key);
        }
    }

    pub fn on_empty_listing(&mut self) {
        self.is_bucket_empty = true;
    }

    /// Returns whether the key was notified.
    fn remove(&mut self, key: &ObjectKey) -> bool {
        self.set_timer(key, None);
        self.deferred.remove(key);
        self.keys.remove(key).is_some()
    }

    fn set_timer(&mut self, key: &ObjectKey, due: Option<u64>) {
        let Some(notified) = self.keys.get_mut(key) else { return };
        if let Some(before) = std::mem::replace(&mut notified.timer, due) {
            self.timers.remove(&(before, key.clone()));
        }
        self.timers.extend(due.map(|due| (due, key.clone())));
    }
}

impl ScanScheduler {
    /// Schedules the check of a key that a notification has reported. Unlike a [hint](Self::hint), it can log a delete.
    pub fn notify(&mut self, key: ObjectKey, change: NotifiedChange) {
        let notified = Notified { change, is_contradicted: false, retries: 0, checked_ms: 0, timer: None };
        self.unreported.on_notified(&key);
        self.notifications.unnotified.remove(&key);
        self.notifications.remove(&key);
        self.notifications.keys.insert(key.clone(), notified);
        self.hint(key);
    }

    /// The number of notified keys that are still being processed, without deferred deletes. The caller must bound it.
    pub fn notified(&self) -> usize {
        self.notifications.keys.len() - self.notifications.deferred.len()
    }

    /// Whether a request serves a notification, so that it should not wait behind those of a listing.
    pub fn is_urgent(&self, request: &ScanRequest) -> bool {
        let key = request.key();
        matches!(request, ScanRequest::Witness(_))
            || self.notifications.contains(key)
            || self.withdrawals.is_awaited(key)
    }

    /// Whether a notification needs a listing now. Each request is returned once.
    pub fn take_listing_request(&mut self) -> bool {
        take(&mut self.notifications.needs_listing)
    }

    /// Whether, since the last call, a change has turned up that notifications have missed.
    pub fn take_missed(&mut self, now_ms: u64) -> bool {
        let notifications = &mut self.notifications;
        let is_due = notifications.missed_at.take_if(|due| *due <= now_ms).is_some();
        let is_overdue = is_due && !take(&mut notifications.unnotified).is_empty();
        take(&mut notifications.has_missed) || is_overdue
    }

    /// The notified objects that have joined [`unread`](Self::unread) since the last call, each with its error.
    pub fn take_unreadable(&mut self) -> BTreeMap<ObjectKey, String> {
        take(&mut self.notifications.unreadable)
    }
}

impl ScanScheduler {
    /// A listing differs from the catalog at this key, and the work for it has been scheduled.
    pub(super) fn on_listed_change(&mut self, key: &ObjectKey) {
        let is_pending =
            (self.busy.contains(key) && !self.rechecking.contains(key)) || self.debounced.contains_key(key);
        let notifications = &mut self.notifications;
        if !is_pending || notifications.contains(key) {
            return;
        }
        if notifications.unnotified.len() < MAX_UNNOTIFIED {
            notifications.unnotified.insert(key.clone());
        } else {
            notifications.has_missed = true;
        }
    }

    /// A complete listing has ended, and the checks of the keys that it lacked have been scheduled.
    pub(super) fn on_listed(&mut self, now_ms: u64) {
        let notifications = &mut self.notifications;
        notifications.is_bucket_empty = false;
        notifications.start_grace(now_ms);
        let pending = self.failing.iter().filter(|(_, failure)| failure.is_pending()).map(|(key, _)| key);
        let has_missed = pending.chain(&self.unresolved).any(|key| !notifications.contains(key));
        notifications.has_missed |= has_missed;
        take(&mut notifications.deferred).into_iter().for_each(|key| self.hint(key));
    }

    /// Compares a request's result with the key's notification.
    pub(super) fn check_notified(&mut self, key: &ObjectKey, result: &ScanResult, now_ms: u64) {
        let notifications = &mut self.notifications;
        if matches!(result, ScanResult::Changed(_)) {
            // The listing was out of date, so it has found no change that a notification must report.
            notifications.unnotified.remove(key);
        }
        let Some(notified) = notifications.keys.get_mut(key) else { return };
        notified.checked_ms = now_ms;
        let etag = match result {
            ScanResult::Put(put) => Some(put.etag.as_str()),
            ScanResult::There(seen) | ScanResult::Described(seen, _) | ScanResult::Changed(Some(seen)) => {
                Some(seen.etag.as_str())
            }
            ScanResult::Foreign(etag) => Some(etag.as_str()),
            ScanResult::Gone => None,
            ScanResult::Changed(None) | ScanResult::Hidden(_) | ScanResult::Failed(_) => return,
        };
        notified.is_contradicted = notified.change.is_contradicted(etag);
        if etag.is_some() {
            // Only a listing ends the hold on the deletes of a bucket that was empty.
            notifications.needs_listing |= take(&mut notifications.is_bucket_empty);
            if self.listed {
                self.missing.offer(key);
            }
        }
    }

    /// A `CheckKey` has found an object absent. Returns whether to confirm that as a delete.
    pub(super) fn on_checked_key_absent(&mut self, inventory: &Inventory, key: &ObjectKey) -> bool {
        let is_published = inventory.holds(key) || self.previous.holds(key);
        if !is_published {
            // No subscriber has a copy that `Complete` would delete.
            self.unresolved.remove(key);
        }
        if !self.notifications.contains(key) {
            // No listing checks a key of older epochs again.
            return self.listed && self.unresolved.contains(key) && self.previous.holds(key);
        }
        // Witnesses, and the tables whose commits a delete must wait for, are known only after the first listing.
        if is_published && !self.listed {
            self.notifications.defer(key);
        } else {
            self.notifications.deferred.remove(key);
        }
        if !is_published {
            self.end_debounce(key);
            self.resolve(key);
        }
        is_published && self.listed
    }

    /// A key has become idle. Schedules the retry of its notification, or forgets that.
    pub(super) fn follow_up(&mut self, key: &ObjectKey) {
        let notifications = &mut self.notifications;
        let Some(notified) = notifications.keys.get(key) else { return };
        if notifications.deferred.contains(key) || self.debounced.contains_key(key) {
            return;
        }
        let failure = self.failing.get(key);
        let is_head_failure = failure.is_some_and(|failure| failure.seen.is_none());
        let max_retries = match failure {
            Some(_) if is_head_failure => MAX_HEAD_RETRIES,
            Some(_) => MAX_READ_RETRIES,
            None if notified.is_contradicted => MAX_RECHECKS,
            None => 0,
        };
        if notified.retries < max_retries {
            let due = notified.checked_ms.saturating_add(BACKOFF_MS.delay(notified.retries));
            notifications.set_timer(key, Some(failure.map_or(due, |failure| failure.due.max(due))));
        } else {
            notifications.remove(key);
            notifications.needs_listing |= is_head_failure;
            notifications.has_missed |= failure.is_some_and(|failure| failure.is_pending());
        }
        if let Some(failure) = failure
            && !is_head_failure
            && failure.is_logged
            && failure.attempts >= MAX_FAILURES
        {
            notifications.unreadable.insert(key.clone(), failure.reason.clone());
        }
    }

    /// Schedules the retries that are due.
    pub(super) fn retry_notified(&mut self, now_ms: u64) {
        while let Some((_, key)) = self.notifications.timers.first().filter(|(due, _)| *due <= now_ms).cloned() {
            self.notifications.set_timer(&key, None);
            if let Some(notified) = self.notifications.keys.get_mut(&key) {
                notified.retries = notified.retries.saturating_add(1);
            }
            // A failed read gets the attributes itself, and a successful `CheckKey` would clear its reported error.
            if self.listed && self.failing.get(&key).is_some_and(|failure| failure.seen.is_some()) {
                self.find(key);
            } else {
                self.hint(key);
            }
        }
    }
}
