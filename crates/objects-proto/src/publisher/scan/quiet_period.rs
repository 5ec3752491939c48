//! Delays the read of an object until it has been unchanged for the quiet period.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::object::ObjectKey;

use super::request::{MTIME_STABLE_MS, ScannedObject};

/// An object that is waiting out its quiet period.
#[derive(Debug)]
struct Debounced {
    seen: ScannedObject,
    /// When the object may be read, unless it changes again.
    due: u64,
    /// The deadline of its timer. Unlike `due`, it is not extended by changes.
    timer: u64,
}

/// An object whose timer has expired.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Expired {
    /// It may be read.
    Quiet(ScannedObject),
    /// It has changed since the timer started, and waits on with a new one.
    Changing(ScannedObject),
}

#[derive(Debug, Default)]
pub(super) struct QuietPeriod {
    /// How long an object must be unchanged before it is read.
    period_ms: u64,
    objects: BTreeMap<ObjectKey, Debounced>,
    /// The timers of `objects`, by deadline.
    timers: BTreeSet<(u64, ObjectKey)>,
}

impl QuietPeriod {
    pub fn new(period_ms: u64) -> Self {
        Self { period_ms, ..Self::default() }
    }

    pub fn is_enabled(&self) -> bool {
        self.period_ms > 0
    }

    pub fn contains(&self, key: &ObjectKey) -> bool {
        self.objects.contains_key(key)
    }

    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.keys()
    }

    pub fn len(&self) -> usize {
        self.objects.len()
    }

    pub fn next_due(&self) -> Option<u64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Returns whether the object's quiet period is over. If not, it gets a timer. `is_mtime_only` means that the catalog has
    /// its size and ETag.
    pub fn debounce(&mut self, seen: &ScannedObject, is_mtime_only: bool, now_ms: u64) -> bool {
        // The bucket's clock may be ahead of ours.
        let mut due = seen.modified.min(now_ms).saturating_add(self.period_ms);
        if is_mtime_only {
            // Some servers report the response time as the mtime.
            due = due.max(now_ms.saturating_add(MTIME_STABLE_MS));
        }
        if due <= now_ms {
            self.cancel(&seen.key);
            return true;
        }
        match self.objects.get_mut(&seen.key) {
            Some(debounced) if debounced.seen.is_like(seen) => {}
            // Keep the timer, so that an object that never stops changing is still reported.
            Some(debounced) => {
                debounced.seen = seen.clone();
                debounced.due = due;
            }
            None => self.start(seen.clone(), due),
        }
        false
    }

    pub fn cancel(&mut self, key: &ObjectKey) {
        if let Some(debounced) = self.objects.remove(key) {
            self.timers.remove(&(debounced.timer, key.clone()));
        }
    }

    pub fn pop_expired(&mut self, now_ms: u64) -> Option<Expired> {
        if self.next_due()? > now_ms {
            return None;
        }
        let (_, key) = self.timers.pop_first()?;
        let Debounced { seen, due, .. } = self.objects.remove(&key)?;
        if due <= now_ms {
            return Some(Expired::Quiet(seen));
        }
        self.start(seen.clone(), due);
        Some(Expired::Changing(seen))
    }

    fn start(&mut self, seen: ScannedObject, due: u64) {
        self.timers.insert((due, seen.key.clone()));
        self.objects.insert(seen.key.clone(), Debounced { seen, due, timer: due });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{key, seen};

    #[test]
    fn only_a_recent_object_waits() {
        let mut quiet = QuietPeriod::new(100);
        assert!(quiet.debounce(&seen("old", 900), false, 1_000));
        assert!(!quiet.debounce(&seen("new", 950), false, 1_000));
        assert_eq!(quiet.pop_expired(1_049), None);
        assert_eq!(quiet.pop_expired(1_050), Some(Expired::Quiet(seen("new", 950))));
        assert_eq!((quiet.len(), quiet.next_due()), (0, None));
    }

    #[test]
    fn change_is_reported_at_the_first_deadline() {
        let mut quiet = QuietPeriod::new(100);
        quiet.debounce(&seen("k", 1_000), false, 1_000);
        quiet.debounce(&seen("k", 1_060), false, 1_060);
        assert_eq!(quiet.pop_expired(1_100), Some(Expired::Changing(seen("k", 1_060))));
        assert_eq!(quiet.next_due(), Some(1_160));
        quiet.cancel(&key("k"));
        assert_eq!(quiet.next_due(), None);
    }

    #[test]
    fn new_mtime_waits_even_without_a_period() {
        let mut quiet = QuietPeriod::new(0);
        assert!(!quiet.debounce(&seen("k", 1), true, 1_000));
        assert_eq!(quiet.next_due(), Some(1_000 + MTIME_STABLE_MS));
    }
}
