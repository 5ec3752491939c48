//! Retry state for objects whose read or HEAD failed.

use std::collections::BTreeMap;

use super::ScannedObject;
use crate::object::ObjectKey;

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

    pub fn insert(&mut self, key: ObjectKey, failure: Failure) {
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
