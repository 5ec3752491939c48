//! Bounds the keys that the scheduler keeps in memory, by backpressure on listings, cursors and hints.

use super::{MIN_BACKOFF_MS, ScanScheduler};
use crate::publisher::inventory::Inventory;

/// Entries that wait to be signed. A new epoch queues unchanged objects without a request, faster than they are signed.
const MAX_WAITING: usize = 10_000;
/// Objects in their quiet period.
const MAX_DEBOUNCED: usize = 20_000;
/// Busy keys other than held markers, such as deletes that wait for their table's listing. Listings stop at twice as many.
pub(super) const MAX_BUSY: usize = 50_000;
/// Held markers at which the bucket's listing is suspended, so that their tables' listings can release them.
pub(super) const MANY_MARKERS: usize = 20_000;

impl ScanScheduler {
    fn working(&self) -> usize {
        self.busy.len().saturating_sub(self.barriers.held())
    }

    pub(super) fn accepts_deletes(&self) -> bool {
        self.working() < MAX_BUSY && self.waiting.len() < MAX_WAITING
    }

    /// Whether the bucket's listing is suspended for keys that wait for other keys.
    pub(super) fn is_congested(&self) -> bool {
        self.barriers.held() >= MANY_MARKERS || self.working() >= 2 * MAX_BUSY
    }

    /// Listings retry failed objects, so a suspended one would wait for ever for the markers that wait for those.
    pub(super) fn retry_if_congested(&mut self, inventory: &Inventory, now_ms: u64) {
        if !self.is_congested() || now_ms < self.next_retry_ms {
            return;
        }
        self.next_retry_ms = now_ms.saturating_add(MIN_BACKOFF_MS);
        let due = self.failing.iter().filter(|(_, failure)| failure.is_pending() && failure.due <= now_ms);
        let due: Vec<_> = due.map(|(key, failure)| (key.clone(), failure.seen.clone())).collect();
        for (key, seen) in due {
            match seen {
                Some(_) if self.debounced.contains_key(&key) => {}
                Some(seen) => self.on_new_version(inventory, seen, now_ms),
                None => self.find(key),
            }
        }
        self.review_all(inventory);
    }
}

impl ScanScheduler {
    /// Whether the bucket's listing may continue.
    pub fn has_capacity(&self) -> bool {
        self.has_table_capacity() && !self.is_congested()
    }

    /// Whether a table's listing may continue. Held markers do not suspend it, because only its end releases them.
    pub fn has_table_capacity(&self) -> bool {
        self.waiting.len() < MAX_WAITING && self.debounced.len() < MAX_DEBOUNCED
    }

    /// Whether the caller may add a [hint](Self::hint). If not, it must leave the change to a listing.
    pub fn accepts_hints(&self) -> bool {
        self.working() + self.debounced.len() < MAX_BUSY
    }
}
