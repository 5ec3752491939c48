//! The bucket notifications that wait for a publication's scanner, oldest first and at most one per key.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::scan::NotifiedChange;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most waiting keys. A listing finds further changes, at one request per 1,000 objects.
const MAX_KEYS: usize = 20_000;
/// No listing shows changed tags, so they have more space.
const MAX_KEYS_WITH_TAGS: usize = MAX_KEYS + 10_000;

#[derive(Debug, Default)]
struct Queue {
    /// Each key with the time since which it waits.
    order: VecDeque<(ObjectKey, Instant)>,
    changes: HashMap<ObjectKey, NotifiedChange>,
}

#[derive(Debug, Default)]
pub struct NotifiedKeys {
    queue: Mutex<Queue>,
    needs_listing: AtomicBool,
    added: Notify,
}

impl NotifiedKeys {
    /// Queues a key, or replaces its waiting change. Returns `false` if the queue is full; a listing is then requested.
    pub fn add(&self, key: ObjectKey, change: NotifiedChange) -> bool {
        let max = if change == NotifiedChange::Tagged { MAX_KEYS_WITH_TAGS } else { MAX_KEYS };
        let queue = &mut *self.queue.lock();
        if !queue.changes.contains_key(&key) {
            if queue.order.len() >= max {
                self.request_listing();
                return false;
            }
            queue.order.push_back((key.clone(), Instant::now()));
        }
        queue.changes.insert(key, change);
        self.added.notify_one();
        true
    }

    /// Notifications were lost, or one names no key.
    pub fn request_listing(&self) {
        self.needs_listing.store(true, Ordering::Relaxed);
        self.added.notify_one();
    }

    pub fn take_listing_request(&self) -> bool {
        self.needs_listing.swap(false, Ordering::Relaxed)
    }

    /// Takes up to `max` keys. Those that are not ready go to the back of the queue.
    pub fn take(&self, max: usize, is_ready: impl Fn(&ObjectKey) -> bool) -> Vec<(ObjectKey, NotifiedChange)> {
        let queue = &mut *self.queue.lock();
        let count = max.min(queue.order.len());
        let (ready, waiting): (Vec<_>, Vec<_>) = queue.order.drain(..count).partition(|(key, _)| is_ready(key));
        queue.order.extend(waiting);
        ready.iter().filter_map(|(key, _)| queue.changes.remove_entry(key)).collect()
    }

    /// Since when the next key has been waiting.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.queue.lock().order.front().map(|(_, since)| *since)
    }

    /// Waits for a key or a listing request. Cancel-safe.
    pub async fn added(&self) {
        self.added.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> ObjectKey {
        ObjectKey::new(number.to_string()).unwrap()
    }

    #[test]
    fn an_overflow_requests_a_listing_and_leaves_space_for_tags() {
        let keys = NotifiedKeys::default();
        assert!((0..MAX_KEYS).all(|number| keys.add(key(number), NotifiedChange::Unknown)));
        assert!(keys.add(key(1), NotifiedChange::Deleted) && keys.add(key(MAX_KEYS), NotifiedChange::Tagged));
        assert!(!keys.take_listing_request());
        assert!(!keys.add(key(MAX_KEYS + 1), NotifiedChange::Deleted));
        assert!(keys.take_listing_request());
        assert_eq!(keys.take(2, |waiting| *waiting != key(0)), [(key(1), NotifiedChange::Deleted)]);
        let rest = keys.take(usize::MAX, |_| true);
        assert_eq!((rest.len(), rest.last()), (MAX_KEYS, Some(&(key(0), NotifiedChange::Unknown))));
    }
}
