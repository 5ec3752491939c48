//! Keeps content in memory between hashing and sending, so that a new object is read from its bucket only once.
//!
//! A full cache applies backpressure to hashing for as long as subscribers are fetching. If none is, hashing bypasses
//! the cache, and the object is read again when it is requested.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::memory::InMemory;
use rhio_core::id::BlobHash;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const CAPACITY_KIB: usize = 64 * 1024;
/// The minimum charge for an object. Small objects are read faster than they are written, so with over a thousand
/// entries the last would expire before they are requested.
const MIN_ENTRY_KIB: u32 = 64;
/// Larger objects bypass the cache.
pub const MAX_OBJECT_SIZE: u64 = 24 << 20;
/// How long an entry stays. It bounds how long a slow subscriber delays the hashing of one full cache.
const TTL: Duration = Duration::from_secs(5);
/// The TTL if the cache is full and one subscriber has the content: a slow subscriber must not delay a fast one.
const SENT_TTL: Duration = Duration::from_secs(1);
/// How long hashing waits for capacity without any cache activity. Subscribers learn of an object once its hash is
/// durable, and sending 20 MiB may take half a second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Capacity for one object. It is released when the entry and all transfers of it are gone.
pub type Reservation = OwnedSemaphorePermit;

#[derive(Debug)]
struct Entry {
    content: Arc<InMemory>,
    since: Instant,
    /// Bytes sent, summed over all subscribers.
    sent: u64,
    reservation: Arc<Reservation>,
}

#[derive(Debug)]
pub struct ContentCache {
    capacity: Arc<Semaphore>,
    entries: Mutex<HashMap<BlobHash, Entry>>,
    /// The time of the last insert or fetch.
    last_activity: Mutex<Option<Instant>>,
    /// Entries have expired without a fetch, and no content has been requested since.
    is_idle: AtomicBool,
}

impl Default for ContentCache {
    fn default() -> Self {
        Self {
            capacity: Arc::new(Semaphore::new(CAPACITY_KIB)),
            entries: Mutex::default(),
            last_activity: Mutex::default(),
            is_idle: AtomicBool::new(false),
        }
    }
}

impl ContentCache {
    fn touch(&self) {
        *self.last_activity.lock() = Some(Instant::now());
    }

    /// How much longer hashing may wait without cache activity.
    fn remaining_wait(&self) -> Duration {
        let last_activity = *self.last_activity.lock();
        last_activity.map_or(Duration::ZERO, |at| IDLE_TIMEOUT.saturating_sub(at.elapsed()))
    }

    /// Reserves capacity, and waits for it while the cache is active. `None` if the object has to bypass the cache.
    pub async fn reserve(&self, size: u64) -> Option<Reservation> {
        if size == 0 || size > MAX_OBJECT_SIZE || self.is_idle.load(Ordering::Relaxed) {
            return None;
        }
        let kib = u32::try_from(size.div_ceil(1024)).ok()?.max(MIN_ENTRY_KIB);
        loop {
            let acquiring = Arc::clone(&self.capacity).acquire_many_owned(kib);
            let permit = match tokio::time::timeout(self.remaining_wait(), acquiring).await {
                Ok(permit) => permit.ok(),
                // On a node that only forwards, nothing else sweeps.
                Err(_) if self.remaining_wait().is_zero() => {
                    self.sweep();
                    Arc::clone(&self.capacity).try_acquire_many_owned(kib).ok()
                }
                // Entries expire, so this loop ends.
                Err(_) => {
                    self.sweep();
                    continue;
                }
            };
            return permit.inspect(|_| self.touch());
        }
    }

    pub fn insert(&self, hash: BlobHash, content: Arc<InMemory>, reservation: Reservation) {
        self.touch();
        let entry = Entry { content, since: Instant::now(), sent: 0, reservation: Arc::new(reservation) };
        self.entries.lock().insert(hash, entry);
    }

    /// The cached content for a request. The caller holds the reservation while it sends.
    pub fn get(&self, hash: &BlobHash) -> Option<(Arc<InMemory>, Arc<Reservation>)> {
        self.is_idle.store(false, Ordering::Relaxed);
        let found = self.entries.lock().get(hash).map(|entry| (entry.content.clone(), Arc::clone(&entry.reservation)));
        found.inspect(|_| self.touch())
    }

    /// Counts sent bytes. The entry is removed once `readers` subscribers have all of it.
    pub fn sent(&self, hash: &BlobHash, bytes: u64, readers: usize) {
        let mut all = self.entries.lock();
        let Some(entry) = all.get_mut(hash) else { return };
        self.touch();
        entry.sent = entry.sent.saturating_add(bytes);
        if entry.sent >= entry.content.size().saturating_mul(readers.max(1) as u64) {
            all.remove(hash);
        }
    }

    pub fn sweep(&self) {
        self.expire(TTL);
    }

    fn expire(&self, age: Duration) {
        let mut all = self.entries.lock();
        let before = all.len();
        let mut fetched = false;
        let is_full = self.capacity.available_permits() < MIN_ENTRY_KIB as usize;
        all.retain(|_, entry| {
            let age = if is_full && entry.sent >= entry.content.size() { age.min(SENT_TTL) } else { age };
            let stays = entry.since.elapsed() < age;
            fetched |= !stays && (entry.sent > 0 || Arc::strong_count(&entry.reservation) > 1);
            stays
        });
        if all.len() < before && !fetched {
            self.is_idle.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(n: u8) -> BlobHash {
        BlobHash::from_bytes([n; 32])
    }

    async fn filled() -> ContentCache {
        let cache = ContentCache::default();
        for n in 0..4 {
            let reservation = cache.reserve(16 << 20).await.expect("the cache has capacity");
            cache.insert(hash(n), Arc::new(InMemory::new(16)), reservation);
        }
        cache
    }

    #[tokio::test]
    async fn content_stays_until_every_subscriber_has_it_within_the_capacity() {
        let cache = filled().await;
        let start = Instant::now();
        assert!(cache.reserve(1).await.is_none() && start.elapsed() >= IDLE_TIMEOUT / 2, "it waits for a fetch");
        assert!(cache.reserve(0).await.is_none() && cache.reserve(MAX_OBJECT_SIZE + 1).await.is_none());
        // One of two subscribers has all of it, the other half.
        let (_, held) = cache.get(&hash(0)).expect("it is cached");
        cache.sent(&hash(0), 16, 2);
        cache.sent(&hash(0), 8, 2);
        assert!(cache.get(&hash(0)).is_some());
        // The reservation waits for the second subscriber, until its transfer releases the content.
        let (reservation, ()) = tokio::join!(cache.reserve(1), async {
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            cache.sent(&hash(0), 8, 2);
            assert!(cache.get(&hash(0)).is_none() && cache.capacity.available_permits() == 0);
            tokio::time::sleep(IDLE_TIMEOUT / 2).await;
            drop(held);
        });
        assert!(reservation.is_some());
    }

    #[tokio::test]
    async fn small_objects_are_limited_in_number_and_evicted_for_the_fastest_subscriber() {
        let cache = ContentCache::default();
        let mut reservations = Vec::new();
        while let Some(reservation) = cache.reserve(16).await {
            reservations.push(reservation);
        }
        assert_eq!(reservations.len(), 1024);
        for n in 0..2 {
            cache.insert(hash(n), Arc::new(InMemory::new(16)), reservations.pop().unwrap());
        }
        cache.sent(&hash(0), 16, 2);
        assert!(cache.reserve(16).await.is_some(), "the other reader is not waited for");
        assert!(cache.get(&hash(0)).is_none());
    }

    #[tokio::test]
    async fn an_idle_cache_is_bypassed_until_the_next_request() {
        let cache = filled().await;
        cache.expire(Duration::ZERO);
        assert!(cache.reserve(1).await.is_none());
        assert!(
            cache.get(&hash(1)).is_none() && cache.reserve(MAX_OBJECT_SIZE).await.is_some(),
            "a request ends the bypass"
        );
        let cache = filled().await;
        cache.sent(&hash(1), 1, 1);
        cache.expire(Duration::ZERO);
        assert!(cache.reserve(MAX_OBJECT_SIZE).await.is_some(), "one was fetched in part");
        // Without a periodic sweep.
        let cache = filled().await;
        cache.entries.lock().values_mut().for_each(|entry| entry.since = Instant::now().checked_sub(TTL).unwrap());
        assert!(cache.reserve(MAX_OBJECT_SIZE).await.is_some());
    }
}
