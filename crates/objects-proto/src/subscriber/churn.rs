//! Decides what happens to a transfer whose object is replaced at the source.
//!
//! After a single replacement, cancelling brings the new version sooner. For an object that is replaced faster than it can be
//! transferred, cancelling means that no version ever arrives.

use std::collections::HashMap;

use rhio_core::object::ObjectKey;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

/// The map is cleared when it has this many keys.
const MAX_KEYS: usize = 10_000;

/// The large objects that have been attempted and are not up to date: the last catalog entry, and how many came before it.
#[derive(Debug, Default)]
pub struct ReplacementTracker(HashMap<ObjectKey, (u64, u32)>);

/// A transfer of one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionAttempt {
    size: u64,
    /// Versions that were attempted since the object was last up to date.
    replaced: u32,
}

impl ReplacementTracker {
    /// A transfer starts.
    pub fn begin(&mut self, key: &ObjectKey, entry: u64, size: u64) -> VersionAttempt {
        if size <= MAX_SMALL_OBJECT_SIZE {
            return VersionAttempt { size, replaced: 0 };
        }
        if self.0.len() >= MAX_KEYS {
            self.0.clear();
        }
        let (last, replaced) = self.0.entry(key.clone()).or_insert((entry, 0));
        *replaced = replaced.saturating_add(u32::from(std::mem::replace(last, entry) != entry));
        VersionAttempt { size, replaced: *replaced }
    }

    /// The latest version has arrived, or the object is deleted.
    pub fn end(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }
}

impl VersionAttempt {
    /// Whether the transfer continues although a version of this size has replaced it. A much smaller one has a better
    /// chance.
    pub fn continues(self, new_size: u64) -> bool {
        self.size <= MAX_SMALL_OBJECT_SIZE || (self.replaced > 0 && new_size >= self.size / 2)
    }

    /// Whether to fetch it with one request. That cannot resume, but a multipart upload requests its later parts when the
    /// source no longer has them.
    pub fn needs_single_request(self) -> bool {
        self.replaced > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 100 << 20;

    #[test]
    fn only_repeated_replacement_lets_a_large_transfer_continue() {
        let mut churn = ReplacementTracker::default();
        let key = ObjectKey::new("k").unwrap();
        let mut begin = |entry| {
            let attempt = churn.begin(&key, entry, SIZE);
            (attempt.continues(SIZE), attempt.continues(SIZE / 3), attempt.needs_single_request())
        };
        let (cancelled, continued, single) = ((false, false, false), (true, false, false), (true, false, true));
        assert_eq!([1, 1, 2, 2, 5, 9].map(&mut begin), [cancelled, cancelled, continued, continued, single, single]);
        churn.end(&key);
        assert!(!churn.begin(&key, 10, SIZE).continues(SIZE));
        assert!(churn.begin(&key, 11, MAX_SMALL_OBJECT_SIZE).continues(0));
    }
}
