//! Retry state for objects whose read or HEAD failed.
//!
//! Millions may fail, as in an archive storage class. Beyond a limit, a failure is logged at once and then not tracked.
//! Listings find those objects again, and retry all of them together. One that is newer than every untracked version has
//! been rewritten, and is read at once.

use std::collections::BTreeMap;

use rhio_core::backoff::Backoff;
use rhio_core::log::catalog::{CatalogEntry, Unread};
use rhio_core::object::ObjectKey;

use super::{MAX_BACKOFF_MS, MAX_FAILURES, MIN_BACKOFF_MS, ScanRequest, ScanScheduler, ScannedObject};
use crate::publisher::inventory::{Inventory, Observed};

/// Failures that wait for another attempt before they are logged. An outage that fails all queued reads stays below it.
pub(super) const MAX_PENDING: usize = 20_000;
/// Failures that need no entry.
pub(super) const MAX_LOGGED: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Failure {
    pub attempts: u32,
    /// When the backoff expires.
    pub due: u64,
    /// The version whose read failed. A different version is tried without backoff.
    pub seen: Option<ScannedObject>,
    /// The failed request followed a hint, so there may be a change that listings do not show.
    pub hinted: bool,
    /// The catalog has an entry that covers this failure.
    pub is_logged: bool,
    /// The latest listing's generation, if the object was absent when read. It may have been deleted, so it is not
    /// pending until it is listed again.
    pub vanished: Option<u32>,
    pub reason: String,
}

impl Failure {
    /// Whether the object still needs a catalog entry.
    pub fn is_pending(&self) -> bool {
        !self.is_logged && self.vanished.is_none()
    }

    /// The state of a listed object that was absent when read.
    pub fn vanished(seen: &ScannedObject, listing: u32, reason: &str, now_ms: u64) -> Self {
        let seen = Some(seen.clone());
        let reason = reason.to_owned();
        Self { attempts: 1, due: now_ms, seen, vanished: Some(listing), reason, ..Self::default() }
    }

    /// Whether this version was absent when read.
    pub fn has_vanished(&self, seen: &ScannedObject) -> bool {
        self.vanished.is_some() && self.seen.as_ref() == Some(seen)
    }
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

    pub fn is_crowded(&self) -> bool {
        self.pending >= MAX_PENDING
    }

    fn is_full(&self) -> bool {
        self.all.len() - self.pending >= MAX_LOGGED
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

    fn insert(&mut self, key: ObjectKey, failure: Failure) {
        self.pending += usize::from(failure.is_pending());
        if let Some(before) = self.all.insert(key, failure) {
            self.pending -= usize::from(before.is_pending());
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<Failure> {
        let failure = self.all.remove(key)?;
        self.pending -= usize::from(failure.is_pending());
        Some(failure)
    }
}

impl ScanScheduler {
    /// Records a failure, to be retried with exponential backoff.
    pub(super) fn back_off(&mut self, inventory: &Inventory, request: &ScanRequest, reason: &str, now_ms: u64) {
        let attempts = self.failing.get(request.key()).map_or(0, |failure| failure.attempts);
        let delay_ms = Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(attempts);
        self.fail(inventory, request, reason, MAX_FAILURES, delay_ms, now_ms);
    }

    /// Records a failure and its retry delay. After `max_attempts`, or if many failures are pending, logs the fallback entry.
    pub(super) fn fail(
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
        failure.hinted = matches!(request, ScanRequest::CheckKey(_));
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
            ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => match self.previous.get(key) {
                Some(known) => Some(CatalogEntry::Put(known.put(key.clone()))),
                None => self.previous.is_unread(key).then(|| unread(0)),
            },
        }
    }

    /// Rechecks failed objects whose backoff has expired. Otherwise their deletion would go unnoticed.
    pub(super) fn retry_failures(&mut self, inventory: &Inventory, now_ms: u64) {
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

    /// The objects whose requests have failed repeatedly, each with the last error.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let persistent =
            self.failing.iter().filter(|(_, failure)| failure.is_logged && failure.attempts >= MAX_FAILURES);
        persistent.map(|(key, failure)| (key, failure.reason.as_str()))
    }

    /// Keeps a failure if there is space, or if `Complete`, a marker or a delete depends on it.
    pub(super) fn track_failure(&mut self, inventory: &Inventory, key: &ObjectKey, failure: Failure) {
        self.failing.remove(key);
        let has_space = if failure.is_pending() { !self.failing.is_crowded() } else { !self.failing.is_full() };
        let blocks_complete = self.unresolved.contains(key) && !self.busy.contains(key);
        let is_awaited = || self.barriers.markers.is_commit(key.as_str()) || self.barriers.awaits(key);
        if has_space || blocks_complete || (!failure.is_logged && is_awaited()) {
            self.failing.insert(key.clone(), failure);
        } else if let Some(seen) = &failure.seen {
            self.failing.untracked_mtime = self.failing.untracked_mtime.max(seen.modified);
        } else {
            self.failing.untracked_check = Some(inventory.listing());
        }
    }

    /// Whether an object is logged as unreadable, and there is no space for its failure.
    pub(super) fn is_untracked_failure(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        self.failing.is_full()
            && self.failing.get(key).is_none()
            && !self.busy.contains(key)
            && inventory.is_unread(key)
    }

    /// Reads such an object again after the shared backoff, or if it was rewritten. It is logged already, so it does not
    /// count as pending.
    pub(super) fn retry_untracked(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        if !self.failing.retries_untracked(inventory.listing(), now_ms) && seen.modified <= self.failing.untracked_mtime
        {
            return self.record_table(&seen.key);
        }
        let key = seen.key.clone();
        self.on_observed(inventory, seen, Observed::New, now_ms);
        if self.busy.contains(&key) {
            self.rechecking.insert(key);
        }
    }

    /// Whether [`unread`](Self::unread) lacks keys whose HEAD has failed since the previous listing began.
    pub fn has_untracked_checks(&self, inventory: &Inventory) -> bool {
        self.failing.untracked_check.is_some_and(|listing| inventory.listing().wrapping_sub(listing) <= 1)
    }
}
