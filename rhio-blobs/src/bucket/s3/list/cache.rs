//! Caches what an extra request has found out about an entry of an S3 listing, such as a missing ETag, so that later
//! listings need not repeat it. A value is evicted once a complete listing no longer has its entry.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};

use parking_lot::Mutex;

/// About 100 MiB. Further entries are looked up with every listing.
const MAX_ENTRIES: usize = 500_000;

#[derive(Debug)]
pub(super) struct ListCache<T> {
    /// Entries are stored as a keyed hash of 128 bits.
    hashers: [RandomState; 2],
    /// Each value, and whether the running listing has used it.
    values: Mutex<HashMap<[u64; 2], (T, bool)>>,
}

impl<T> Default for ListCache<T> {
    fn default() -> Self {
        Self { hashers: Default::default(), values: Mutex::default() }
    }
}

impl<T: Clone> ListCache<T> {
    pub(super) fn get(&self, entry: &impl Hash) -> Option<T> {
        let mut values = self.values.lock();
        let (value, is_used) = values.get_mut(&self.id(entry))?;
        *is_used = true;
        Some(value.clone())
    }

    pub(super) fn insert(&self, entry: &impl Hash, value: T) {
        let mut values = self.values.lock();
        if values.len() < MAX_ENTRIES {
            values.insert(self.id(entry), (value, true));
        }
    }

    /// Drops what was not used since the last call.
    pub(super) fn end_listing(&self) {
        self.values.lock().retain(|_, (_, is_used)| std::mem::take(is_used));
    }

    fn id(&self, entry: &impl Hash) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_stays_while_listings_repeat_it() {
        let cache = ListCache::default();
        cache.insert(&"kept", 1);
        cache.insert(&"deleted", 2);
        cache.end_listing();
        assert_eq!(cache.get(&"kept"), Some(1));
        cache.end_listing();
        assert_eq!((cache.get(&"kept"), cache.get(&"deleted")), (Some(1), None));
    }
}
