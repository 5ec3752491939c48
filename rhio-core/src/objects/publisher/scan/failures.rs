//! Retry state for objects whose read or HEAD failed.
//!
//! Millions may fail, as in an archive storage class. Beyond a limit, a failure is logged at once and then not tracked.
//! Listings find those objects again, and retry all of them together.

use std::collections::BTreeMap;

use super::{MAX_BACKOFF_MS, ScanScheduler, ScannedObject};
use crate::object::ObjectKey;
use crate::objects::publisher::inventory::{Inventory, Observed};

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
    /// Keeps a failure if there is space, or if `Complete`, a marker or a delete depends on it.
    pub(super) fn track_failure(&mut self, inventory: &Inventory, key: &ObjectKey, failure: Failure) {
        self.failing.remove(key);
        let has_space = if failure.is_pending() { !self.failing.is_crowded() } else { !self.failing.is_full() };
        let blocks_complete = self.unresolved.contains(key) && !self.busy.contains(key);
        let is_awaited = || self.barriers.markers.is_commit(key.as_str()) || self.barriers.awaits(key);
        if has_space || blocks_complete || (!failure.is_logged && is_awaited()) {
            self.failing.insert(key.clone(), failure);
        } else if failure.seen.is_none() {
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

    /// Reads such an object again after the shared backoff. It is logged already, so it does not count as pending.
    pub(super) fn retry_untracked(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        if !self.failing.retries_untracked(inventory.listing(), now_ms) {
            return self.record_table(&seen.key);
        }
        let key = seen.key.clone();
        self.on_observed(inventory, seen, Observed::New, now_ms);
        if self.busy.contains(&key) {
            self.rechecking.insert(key);
        }
    }

    /// Whether [`unread`](Self::unread) lacks keys whose HEAD has failed since the previous listing began.
    #[cfg(feature = "unstable")]
    pub fn has_untracked_checks(&self, inventory: &Inventory) -> bool {
        self.failing.untracked_check.is_some_and(|listing| inventory.listing().wrapping_sub(listing) <= 1)
    }
}
