//! Objects that could not be read, or looked at.

use std::collections::BTreeMap;

use super::ScannedObject;
use crate::object::ObjectKey;

/// One of them.
#[derive(Debug, Default)]
pub(super) struct Failure {
    pub times: u32,
    /// When it is tried again.
    pub due: u64,
    /// What was to be read; another version is worth another try at once.
    pub seen: Option<ScannedObject>,
    /// Something may have happened to it that no listing tells of.
    pub hinted: bool,
    /// The catalog tells of it.
    pub told: bool,
    /// It was not there when it was to be read; this listing was the last to have begun by then. It may have been deleted
    /// since it was seen, so that nobody misses it before another listing has it again.
    pub vanished: Option<u32>,
    pub reason: String,
}

impl Failure {
    /// Whether somebody waits for it who does not know why.
    pub fn is_untold(&self) -> bool {
        !self.told && self.vanished.is_none()
    }

    /// One of an object that was not there when it was to be read.
    pub fn vanished(seen: &ScannedObject, listing: u32, reason: &str, now_ms: u64) -> Self {
        let (seen, reason) = (Some(seen.clone()), reason.to_owned());
        Self { times: 1, due: now_ms, seen, vanished: Some(listing), reason, ..Self::default() }
    }

    /// Whether this version was not there when it was to be read.
    pub fn has_vanished(&self, seen: &ScannedObject) -> bool {
        self.vanished.is_some() && self.seen.as_ref() == Some(seen)
    }
}

/// All of a bucket.
#[derive(Debug, Default)]
pub(super) struct Failures {
    all: BTreeMap<ObjectKey, Failure>,
    untold: usize,
}

impl Failures {
    pub fn get(&self, key: &ObjectKey) -> Option<&Failure> {
        self.all.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ObjectKey, &Failure)> {
        self.all.iter()
    }

    /// How many are [untold](Failure::is_untold).
    pub fn untold(&self) -> usize {
        self.untold
    }

    pub fn insert(&mut self, key: ObjectKey, failure: Failure) {
        self.untold += usize::from(failure.is_untold());
        if let Some(before) = self.all.insert(key, failure) {
            self.untold -= usize::from(before.is_untold());
        }
    }

    pub fn remove(&mut self, key: &ObjectKey) -> Option<Failure> {
        let failure = self.all.remove(key)?;
        self.untold -= usize::from(failure.is_untold());
        Some(failure)
    }
}
