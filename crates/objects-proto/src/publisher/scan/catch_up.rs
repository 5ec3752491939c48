//! Tracks when the log has every change that the bucket had at the start of a listing, while later changes keep arriving.
//!
//! A listing skips busy keys, whose request may predate it. So each of those gets a check of its own once it is idle.

use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

/// What an awaited key still needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// Its running work may miss the change, so another check must follow.
    Recheck,
    /// Its running work covers the change.
    Result,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    /// The listing runs, or keys that it lacked have yet to be scheduled.
    Collecting,
    /// No key is added any more.
    Draining,
}

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    phase: Phase,
    /// Only keys that were busy, debounced or failing, and so bounded like those.
    awaited: BTreeMap<ObjectKey, Need>,
}

impl CatchUp {
    /// Tracks the listing that is about to begin.
    pub fn begin<'a>(busy: impl Iterator<Item = &'a ObjectKey>) -> Self {
        let awaited = busy.map(|key| (key.clone(), Need::Recheck)).collect();
        Self { phase: Phase::Collecting, awaited }
    }

    pub fn is_collecting(&self) -> bool {
        self.phase == Phase::Collecting
    }

    /// The listing lacks a busy key, so its check is skipped.
    pub fn on_skipped(&mut self, key: &ObjectKey) {
        if self.is_collecting() {
            self.awaited.insert(key.clone(), Need::Recheck);
        }
    }

    /// Everything that the listing found is scheduled, and these keys are not done yet.
    pub fn end_collecting<'a>(&mut self, unfinished: impl Iterator<Item = &'a ObjectKey>) {
        for key in unfinished {
            self.awaited.entry(key.clone()).or_insert(Need::Result);
        }
        self.phase = Phase::Draining;
    }

    /// The skipped keys that have become idle. The caller must check each of them.
    pub fn take_rechecks(&mut self, is_busy: impl Fn(&ObjectKey) -> bool) -> Vec<ObjectKey> {
        let mut rechecks = Vec::new();
        for (key, need) in &mut self.awaited {
            if *need == Need::Recheck && !is_busy(key) {
                *need = Need::Result;
                rechecks.push(key.clone());
            }
        }
        rechecks
    }

    /// Stops waiting for the keys that have settled. Returns how many are left.
    pub fn retain(&mut self, is_unsettled: impl Fn(&ObjectKey) -> bool) -> usize {
        self.awaited.retain(|key, _| is_unsettled(key));
        self.awaited.len()
    }

    /// An entry for this key is durable. That also ends the wait for a key which is rewritten too often to be seen idle.
    /// Returns whether the caller must check the key once more.
    pub fn on_logged(&mut self, key: &ObjectKey) -> bool {
        let needs_recheck = self.phase == Phase::Draining && self.awaited.remove(key) == Some(Need::Recheck);
        if needs_recheck {
            self.awaited.insert(key.clone(), Need::Result);
        }
        needs_recheck
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::key;

    #[test]
    fn skipped_key_is_rechecked_once_when_idle() {
        let mut catch_up = CatchUp::begin([key("skipped")].iter());
        catch_up.end_collecting([key("skipped"), key("listed")].iter());
        assert_eq!(catch_up.take_rechecks(|_| true), []);
        assert_eq!(catch_up.take_rechecks(|_| false), [key("skipped")]);
        assert_eq!(catch_up.take_rechecks(|_| false), []);
    }

    #[test]
    fn key_that_is_never_idle_is_done_after_two_entries() {
        let mut catch_up = CatchUp::begin([key("k")].iter());
        catch_up.end_collecting([].iter());
        assert!(catch_up.on_logged(&key("k")));
        assert_eq!(catch_up.retain(|_| true), 1);
        assert!(!catch_up.on_logged(&key("k")));
        assert_eq!(catch_up.retain(|_| true), 0);
    }
}
