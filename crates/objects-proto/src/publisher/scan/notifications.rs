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

use super::failures::{Failure, MAX_BACKOFF_MS};
use super::request::ScanResult;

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
    /// Starts to process a notification, in place of the key's earlier one.
    pub fn insert(&mut self, key: ObjectKey, change: NotifiedChange) {
        self.unnotified.remove(&key);
        self.remove(&key);
        self.keys.insert(key, Notified { change, is_contradicted: false, retries: 0, checked_ms: 0, timer: None });
    }

    /// The number of keys that are still being processed, without deferred deletes.
    pub fn active(&self) -> usize {
        self.keys.len() - self.deferred.len()
    }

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

    /// The delete of a notified key must wait for the end of the first listing.
    pub fn defer(&mut self, key: &ObjectKey) {
        if self.deferred.len() < MAX_DEFERRED {
            self.deferred.insert(key.clone());
        } else {
            self.needs_listing |= self.remove(key);
        }
    }

    pub fn end_deferral(&mut self, key: &ObjectKey) {
        self.deferred.remove(key);
    }

    pub fn on_empty_listing(&mut self) {
        self.is_bucket_empty = true;
    }

    /// A listing has found a change, whose work is pending.
    pub fn on_listed_change(&mut self, key: &ObjectKey) {
        if self.contains(key) {
            return;
        }
        if self.unnotified.len() < MAX_UNNOTIFIED {
            self.unnotified.insert(key.clone());
        } else {
            self.has_missed = true;
        }
    }

    /// A complete listing has ended, with these keys left to retry or resolve. Returns the deferred deletes, which the caller
    /// must check again.
    pub fn on_listed<'a>(
        &mut self,
        mut unfinished: impl Iterator<Item = &'a ObjectKey>,
        now_ms: u64,
    ) -> BTreeSet<ObjectKey> {
        self.is_bucket_empty = false;
        self.start_grace(now_ms);
        self.has_missed |= unfinished.any(|key| !self.contains(key));
        take(&mut self.deferred)
    }

    /// Compares a request's result with the key's notification. Returns whether it shows that a notified object exists.
    pub fn on_result(&mut self, key: &ObjectKey, result: &ScanResult, now_ms: u64) -> bool {
        if matches!(result, ScanResult::Changed(_)) {
            // The listing was out of date, so it has found no change that a notification must report.
            self.unnotified.remove(key);
        }
        let Some(notified) = self.keys.get_mut(key) else { return false };
        notified.checked_ms = now_ms;
        let etag = match result {
            ScanResult::Put(put) => Some(put.etag.as_str()),
            ScanResult::There(seen) | ScanResult::Described(seen, _) | ScanResult::Changed(Some(seen)) => {
                Some(seen.etag.as_str())
            }
            ScanResult::Foreign(etag) => Some(etag.as_str()),
            ScanResult::Gone => None,
            ScanResult::Changed(None) | ScanResult::Hidden(_) | ScanResult::Failed(_) => return false,
        };
        notified.is_contradicted = notified.change.is_contradicted(etag);
        if etag.is_some() {
            // Only a listing resumes the deletes of a bucket that was empty.
            self.needs_listing |= take(&mut self.is_bucket_empty);
        }
        etag.is_some()
    }

    /// A key has become idle, perhaps with a failure. Schedules the retry of its notification, or forgets that.
    pub fn follow_up(&mut self, key: &ObjectKey, failure: Option<&Failure>) {
        let Some(notified) = self.keys.get(key) else { return };
        if self.deferred.contains(key) {
            return;
        }
        let is_head_failure = failure.is_some_and(|failure| !failure.is_read());
        let max_retries = match failure {
            Some(_) if is_head_failure => MAX_HEAD_RETRIES,
            Some(_) => MAX_READ_RETRIES,
            None if notified.is_contradicted => MAX_RECHECKS,
            None => 0,
        };
        if notified.retries < max_retries {
            let due = notified.checked_ms.saturating_add(BACKOFF_MS.delay(notified.retries));
            self.set_timer(key, Some(failure.map_or(due, |failure| failure.due().max(due))));
        } else {
            self.remove(key);
            self.needs_listing |= is_head_failure;
            self.has_missed |= failure.is_some_and(|failure| failure.is_pending());
        }
        if let Some(failure) = failure.filter(|failure| failure.is_read() && failure.is_persistent()) {
            self.unreadable.insert(key.clone(), failure.reason().to_owned());
        }
    }

    /// Pops a key whose retry is due.
    pub fn pop_due(&mut self, now_ms: u64) -> Option<ObjectKey> {
        let (_, key) = self.timers.first().filter(|(due, _)| *due <= now_ms).cloned()?;
        self.set_timer(&key, None);
        if let Some(notified) = self.keys.get_mut(&key) {
            notified.retries = notified.retries.saturating_add(1);
        }
        Some(key)
    }

    pub fn take_listing_request(&mut self) -> bool {
        take(&mut self.needs_listing)
    }

    pub fn take_missed(&mut self, now_ms: u64) -> bool {
        let is_due = self.missed_at.take_if(|due| *due <= now_ms).is_some();
        let is_overdue = is_due && !take(&mut self.unnotified).is_empty();
        take(&mut self.has_missed) || is_overdue
    }

    pub fn take_unreadable(&mut self) -> BTreeMap<ObjectKey, String> {
        take(&mut self.unreadable)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::key;

    #[test]
    fn contradicted_notification_is_rechecked_a_few_times() {
        let mut notifications = Notifications::default();
        notifications.insert(key("k"), NotifiedChange::Written(None));
        let mut now_ms = 0;
        for _ in 0..MAX_RECHECKS {
            assert!(!notifications.on_result(&key("k"), &ScanResult::Gone, now_ms));
            notifications.follow_up(&key("k"), None);
            now_ms = notifications.next_due().unwrap();
            assert_eq!(notifications.pop_due(now_ms), Some(key("k")));
        }
        notifications.follow_up(&key("k"), None);
        assert_eq!((notifications.active(), notifications.next_due()), (0, None));
    }

    #[test]
    fn deferred_delete_returns_after_the_listing() {
        let mut notifications = Notifications::default();
        notifications.insert(key("k"), NotifiedChange::Deleted);
        notifications.defer(&key("k"));
        notifications.follow_up(&key("k"), None);
        assert_eq!(notifications.active(), 0);
        assert_eq!(notifications.on_listed([].iter(), 0), BTreeSet::from([key("k")]));
        assert_eq!(notifications.active(), 1);
    }

    #[test]
    fn listed_change_is_missed_after_the_grace_period() {
        let mut notifications = Notifications::default();
        notifications.on_listed_change(&key("k"));
        notifications.on_listed([].iter(), 0);
        assert!(!notifications.take_missed(GRACE_MS - 1));
        assert!(notifications.take_missed(GRACE_MS));
    }
}
