//! Retry state for objects whose read or HEAD failed.
//!
//! Millions may fail, as in an archive storage class. Beyond a limit, a failure is logged at once and then not tracked.
//! Listings find those objects again, and retry all of them together. One that is newer than every untracked version has
//! been rewritten, and is read at once.

use std::collections::BTreeMap;

use rhio_core::backoff::Backoff;
use rhio_core::log::catalog::{CatalogEntry, Unread};
use rhio_core::object::ObjectKey;

use super::request::{ScanRequest, ScannedObject};
use crate::publisher::inventory::Inventory;

/// Bounds of the backoff after a failed request.
pub(super) const MIN_BACKOFF_MS: u64 = 2_000;
pub(super) const MAX_BACKOFF_MS: u64 = 300_000;
/// Failures after which an object is logged as unreadable. A single failure may be transient.
const MAX_FAILURES: u32 = 2;
/// Attempts after which an object that keeps changing is logged as unreadable.
const MAX_CHANGES: u32 = 8;
/// The logged reason for an object that keeps changing.
pub(super) const REASON_CHANGING: &str = "it is written to all the time";
/// The logged reason for a missing object that is still listed, or whose whole bucket appears empty.
pub(super) const REASON_ABSENT: &str = "the bucket lacks what it has just listed";
/// Failures that wait for another attempt before they are logged. An outage that fails all queued reads stays below it.
pub(super) const MAX_PENDING: usize = 20_000;
/// Failures that need no entry.
pub(super) const MAX_LOGGED: usize = 10_000;

/// Why a request has failed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause<'a> {
    /// An error, which is retried with exponential backoff.
    Error(&'a str),
    /// The object has changed again, which needs no backoff.
    Changing,
}

impl<'a> Cause<'a> {
    fn reason(self) -> &'a str {
        match self {
            Self::Error(reason) => reason,
            Self::Changing => REASON_CHANGING,
        }
    }

    fn max_attempts(self) -> u32 {
        match self {
            Self::Error(_) => MAX_FAILURES,
            Self::Changing => MAX_CHANGES,
        }
    }

    fn delay_ms(self, attempts: u32) -> u64 {
        match self {
            Self::Error(_) => Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(attempts),
            Self::Changing => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Failure {
    attempts: u32,
    /// When the backoff expires.
    due: u64,
    /// The version whose read failed. A different version is tried without backoff.
    seen: Option<ScannedObject>,
    /// The failed request followed a hint, so there may be a change that listings do not show.
    hinted: bool,
    /// The catalog has an entry that covers this failure.
    is_logged: bool,
    /// The latest listing's generation, if the object was absent when read. It may have been deleted, so it is not
    /// pending until it is listed again.
    vanished: Option<u32>,
    reason: String,
}

impl Failure {
    /// The state of a listed object that was absent when read.
    pub fn vanished(seen: &ScannedObject, listing: u32, now_ms: u64) -> Self {
        let seen = Some(seen.clone());
        let reason = REASON_ABSENT.to_owned();
        Self { attempts: 1, due: now_ms, seen, vanished: Some(listing), reason, ..Self::default() }
    }

    pub fn due(&self) -> u64 {
        self.due
    }

    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Whether the object still needs a catalog entry.
    pub fn is_pending(&self) -> bool {
        !self.is_logged && self.vanished.is_none()
    }

    pub fn is_logged(&self) -> bool {
        self.is_logged
    }

    /// Whether it is logged, and has failed too often to be transient.
    pub fn is_persistent(&self) -> bool {
        self.is_logged && self.attempts >= MAX_FAILURES
    }

    /// Whether the failed request was a read, and not a HEAD.
    pub fn is_read(&self) -> bool {
        self.seen.is_some()
    }

    pub fn is_vanished(&self) -> bool {
        self.vanished.is_some()
    }

    /// Whether this version was absent when read.
    pub fn has_vanished(&self, seen: &ScannedObject) -> bool {
        self.is_vanished() && self.seen.as_ref() == Some(seen)
    }

    /// Whether the read of this version must wait for the backoff.
    pub fn delays(&self, seen: &ScannedObject, now_ms: u64) -> bool {
        self.due > now_ms && self.seen.as_ref() == Some(seen)
    }
}

/// A failed key whose backoff has expired.
#[derive(Debug)]
pub(super) struct Retry {
    pub key: ObjectKey,
    /// The version whose read failed.
    pub seen: Option<ScannedObject>,
    pub is_hinted: bool,
    pub is_vanished: bool,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    all: BTreeMap<ObjectKey, Failure>,
    pending: usize,
    /// When the backoff of the untracked reads expires.
    untracked_due: u64,
    /// The latest mtime among the versions whose failed read is not tracked.
    untracked_mtime: u64,
    /// The generation of the last listing that came to such an object, and whether it retries them.
    untracked_retry: Option<(u32, bool)>,
    /// The generation of the last listing in which a failed HEAD was not tracked.
    untracked_check: Option<u32>,
    /// When failures are retried next, if no listing does that.
    next_retry_ms: u64,
}

impl Failures {
    pub fn get(&self, key: &ObjectKey) -> Option<&Failure> {
        self.all.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &Failure)> {
        self.all.iter()
    }

    pub fn pending(&self) -> usize {
        self.pending
    }

    fn is_crowded(&self) -> bool {
        self.pending >= MAX_PENDING
    }

    fn is_full(&self) -> bool {
        self.all.len() - self.pending >= MAX_LOGGED
    }

    /// Takes a key's failure out, and counts a further attempt. The caller must pass it on to [`track`](Self::track).
    pub fn count_attempt(
        &mut self,
        inventory: &Inventory,
        request: &ScanRequest,
        cause: Cause<'_>,
        is_busy: bool,
        now_ms: u64,
    ) -> Failure {
        let key = request.key();
        let before = self.remove(key);
        let delay_ms = cause.delay_ms(before.as_ref().map_or(0, |failure| failure.attempts));
        let is_logged = match (request, &before) {
            // An entry for an earlier version does not cover this one.
            (ScanRequest::Read { .. }, before) => {
                inventory.is_unread(key) || is_busy && before.as_ref().is_some_and(|failure| failure.is_logged)
            }
            (_, Some(before)) => before.is_logged,
            (_, None) => inventory.holds(key),
        };
        let mut failure = before.filter(|before| is_logged || !before.is_logged).unwrap_or_default();
        failure.is_logged = is_logged;
        failure.attempts = failure.attempts.saturating_add(1);
        failure.due = now_ms.saturating_add(delay_ms);
        cause.reason().clone_into(&mut failure.reason);
        failure.seen = if let ScanRequest::Read { seen, .. } = request { Some(seen.clone()) } else { None };
        failure.hinted = matches!(request, ScanRequest::CheckKey(_));
        failure.vanished = None;
        failure
    }

    /// The entry to log after the last attempt, or if many failures are pending. The failure then counts as logged. `previous`
    /// has the objects of older epochs.
    pub fn fallback_entry(
        &self,
        previous: &Inventory,
        request: &ScanRequest,
        cause: Cause<'_>,
        failure: &mut Failure,
    ) -> Option<CatalogEntry> {
        let is_due = failure.attempts >= cause.max_attempts() || self.is_crowded();
        if failure.is_logged || !is_due {
            return None;
        }
        let key = request.key();
        let unread = |size| CatalogEntry::Unread(Unread::new(key.clone(), size, cause.reason()));
        let entry = match request {
            ScanRequest::Read { seen, .. } => Some(unread(seen.size)),
            // Existence is unknown, so repeat the older epoch's entry.
            ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => match previous.get(key) {
                Some(known) => Some(CatalogEntry::Put(known.put(key.clone()))),
                None => previous.is_unread(key).then(|| unread(0)),
            },
        };
        failure.is_logged = entry.is_some();
        entry
    }

    /// Keeps a failure if there is space, or if something depends on it. `listing` is the latest listing's generation.
    pub fn track(&mut self, key: &ObjectKey, failure: Failure, is_awaited: bool, listing: u32) {
        self.remove(key);
        let has_space = if failure.is_pending() { !self.is_crowded() } else { !self.is_full() };
        if has_space || is_awaited {
            self.pending += usize::from(failure.is_pending());
            self.all.insert(key.clone(), failure);
        } else if let Some(seen) = &failure.seen {
            self.untracked_mtime = self.untracked_mtime.max(seen.modified);
        } else {
            self.untracked_check = Some(listing);
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<Failure> {
        let failure = self.all.remove(key)?;
        self.pending -= usize::from(failure.is_pending());
        Some(failure)
    }

    /// The keys to recheck at the end of a listing. Otherwise their deletion would go unnoticed.
    pub fn retries_after_listing(&self, inventory: &Inventory, now_ms: u64) -> Vec<Retry> {
        let listing = inventory.listing();
        // Keys that are logged as unreadable are checked when a listing lacks them.
        self.retries(now_ms, |key, failure| failure.vanished != Some(listing) && !inventory.is_unread(key))
    }

    /// The keys to retry while the listing is suspended. `None` if the last such pass was too recent.
    pub fn retries_without_listing(&mut self, now_ms: u64) -> Option<Vec<Retry>> {
        if now_ms < self.next_retry_ms {
            return None;
        }
        self.next_retry_ms = now_ms.saturating_add(MIN_BACKOFF_MS);
        Some(self.retries(now_ms, |_, failure| failure.is_pending()))
    }

    fn retries(&self, now_ms: u64, is_wanted: impl Fn(&ObjectKey, &Failure) -> bool) -> Vec<Retry> {
        let due = self.iter().filter(|(key, failure)| failure.due <= now_ms && is_wanted(key, failure));
        due.map(|(key, failure)| Retry {
            key: key.clone(),
            seen: failure.seen.clone(),
            is_hinted: failure.hinted,
            is_vanished: failure.is_vanished(),
        })
        .collect()
    }

    /// Whether an object is logged as unreadable, and there is no space for its failure.
    pub fn is_untracked(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        self.is_full() && self.get(key).is_none() && inventory.is_unread(key)
    }

    /// Whether to read such an object again: after the shared backoff, or if it was rewritten.
    pub fn should_read_untracked(&mut self, seen: &ScannedObject, listing: u32, now_ms: u64) -> bool {
        self.retries_untracked(listing, now_ms) || seen.modified > self.untracked_mtime
    }

    /// Whether a listing retries the untracked reads. It retries all of them or none.
    fn retries_untracked(&mut self, listing: u32, now_ms: u64) -> bool {
        if let Some((_, is_due)) = self.untracked_retry.filter(|(decided, _)| *decided == listing) {
            return is_due;
        }
        let is_due = self.untracked_due <= now_ms;
        if is_due {
            self.untracked_due = now_ms.saturating_add(MAX_BACKOFF_MS);
        }
        self.untracked_retry = Some((listing, is_due));
        is_due
    }

    /// Whether a failed HEAD has gone untracked since the listing before this one began.
    pub fn has_untracked_checks(&self, listing: u32) -> bool {
        self.untracked_check.is_some_and(|untracked| listing.wrapping_sub(untracked) <= 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{entry, inventory, key, seen};

    /// Fails a request at time 0, and returns its fallback entry.
    fn fail(failures: &mut Failures, previous: &[&str], request: &ScanRequest) -> Option<CatalogEntry> {
        let cause = Cause::Error("frozen");
        let mut failure = failures.count_attempt(&Inventory::new(), request, cause, false, 0);
        let fallback = failures.fallback_entry(&inventory(previous), request, cause, &mut failure);
        failures.track(request.key(), failure, false, 0);
        fallback
    }

    #[test]
    fn second_failed_read_is_logged_as_unreadable() {
        let mut failures = Failures::default();
        let read = ScanRequest::Read { seen: seen("k", 1), exact: false };
        assert_eq!(fail(&mut failures, &[], &read), None);
        assert_eq!(failures.pending(), 1);
        let failure = failures.get(&key("k")).unwrap();
        assert!(failure.delays(&seen("k", 1), MIN_BACKOFF_MS - 1) && !failure.delays(&seen("k", 2), 0));
        assert_eq!(fail(&mut failures, &[], &read), Some(CatalogEntry::Unread(Unread::new(key("k"), 1, "frozen"))));
        assert_eq!(failures.pending(), 0);
    }

    #[test]
    fn second_failed_check_repeats_the_older_entry() {
        let mut failures = Failures::default();
        let find = ScanRequest::Find(key("k"));
        assert_eq!(fail(&mut failures, &["k"], &find), None);
        assert_eq!(fail(&mut failures, &["k"], &find), Some(entry("k")));
    }

    #[test]
    fn listing_retries_all_untracked_reads_or_only_the_rewritten() {
        let mut failures = Failures { untracked_mtime: 5, ..Failures::default() };
        assert!(failures.should_read_untracked(&seen("a", 5), 1, 0));
        assert!(failures.should_read_untracked(&seen("b", 5), 1, 1));
        assert!(!failures.should_read_untracked(&seen("a", 5), 2, 2));
        assert!(failures.should_read_untracked(&seen("b", 6), 2, 2));
    }
}
