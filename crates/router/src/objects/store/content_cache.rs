//! Content that was just hashed and stays in memory until it is sent: a new object is read once.
//!
//! It is bounded. Where it is full, reading waits a moment for somebody to fetch, and then as long as they do; without them it
//! goes on, and what is read then is read again when somebody wants it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::memory::InMemory;
use rhio_core::id::BlobHash;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// KiB of content that are kept.
const ROOM_KIB: usize = 64 * 1024;
/// KiB that an object counts for at least. Small ones are read faster than they are written: of more than a thousand, the last
/// would be gone again before their turn came.
const LEAST_KIB: u32 = 64;
/// Objects up to this size are kept.
pub const LARGEST: u64 = 24 << 20;
/// How long content is kept that nobody fetches. Whoever fetches slowly holds up reading by no more than that for all that
/// is kept.
const KEPT: Duration = Duration::from_secs(5);
/// The same when one reader has had it and there is no room: a slow one must not hold up a fast one.
const KEPT_FOR_OTHERS: Duration = Duration::from_secs(1);
/// How long reading waits for room while nothing is kept or fetched. Readers hear of an object when its hash is durable, and
/// one of 20 MiB may take half a second on its way.
const STANDSTILL: Duration = Duration::from_secs(1);

/// Room for content. It is free again when the last one who has the content lets go of it.
#[derive(Debug)]
pub struct Room {
    _permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
struct Kept {
    content: Arc<InMemory>,
    since: Instant,
    /// Bytes that were sent of it.
    sent: u64,
    room: Arc<Room>,
}

/// All that is kept.
#[derive(Debug)]
pub struct ContentCache {
    room: Arc<Semaphore>,
    kept: Mutex<HashMap<BlobHash, Kept>>,
    /// When something was taken in or fetched last.
    moved: Mutex<Option<Instant>>,
    /// Nobody has fetched what was kept before, nor anything else since.
    is_idle: AtomicBool,
}

impl Default for ContentCache {
    fn default() -> Self {
        Self {
            room: Arc::new(Semaphore::new(ROOM_KIB)),
            kept: Mutex::default(),
            moved: Mutex::default(),
            is_idle: AtomicBool::new(false),
        }
    }
}

impl ContentCache {
    fn moves(&self) {
        *self.moved.lock() = Some(Instant::now());
    }

    /// How long reading may still wait for something to move.
    fn patience(&self) -> Duration {
        let moved = *self.moved.lock();
        moved.map_or(Duration::ZERO, |at| STANDSTILL.saturating_sub(at.elapsed()))
    }

    /// Room for an object of this size. Waits as long as others make room; `None` when there is none, or nobody fetches.
    pub async fn room(&self, size: u64) -> Option<Room> {
        if size == 0 || size > LARGEST || self.is_idle.load(Ordering::Relaxed) {
            return None;
        }
        let kib = u32::try_from(size.div_ceil(1024)).ok()?.max(LEAST_KIB);
        loop {
            let acquiring = Arc::clone(&self.room).acquire_many_owned(kib);
            let permit = match tokio::time::timeout(self.patience(), acquiring).await {
                Ok(permit) => permit.ok(),
                // A node that only hands on what others publish sweeps nowhere else.
                Err(_) if self.patience().is_zero() => {
                    self.sweep();
                    Arc::clone(&self.room).try_acquire_many_owned(kib).ok()
                }
                // What nobody fetches goes in time, so that this ends.
                Err(_) => {
                    self.sweep();
                    continue;
                }
            };
            return permit.map(|permit| {
                self.moves();
                Room { _permit: permit }
            });
        }
    }

    /// Keeps content.
    pub fn keep(&self, hash: BlobHash, content: Arc<InMemory>, room: Room) {
        self.moves();
        self.kept.lock().insert(hash, Kept { content, since: Instant::now(), sent: 0, room: Arc::new(room) });
    }

    /// Content that somebody fetches, if it is kept, with its room.
    pub fn get(&self, hash: &BlobHash) -> Option<(Arc<InMemory>, Arc<Room>)> {
        self.is_idle.store(false, Ordering::Relaxed);
        let found = self.kept.lock().get(hash).map(|kept| (kept.content.clone(), Arc::clone(&kept.room)));
        if found.is_some() {
            self.moves();
        }
        found
    }

    /// So many bytes of it were sent. It goes when each of so many readers has had all of it.
    pub fn sent(&self, hash: &BlobHash, bytes: u64, readers: usize) {
        let mut all = self.kept.lock();
        let Some(kept) = all.get_mut(hash) else { return };
        self.moves();
        kept.sent = kept.sent.saturating_add(bytes);
        if kept.sent >= kept.content.size().saturating_mul(readers.max(1) as u64) {
            all.remove(hash);
        }
    }

    /// Lets go what nobody has fetched for long.
    pub fn sweep(&self) {
        self.forget(KEPT);
    }

    fn forget(&self, age: Duration) {
        let mut all = self.kept.lock();
        let (before, mut fetched) = (all.len(), false);
        let is_full = self.room.available_permits() < LEAST_KIB as usize;
        all.retain(|_, kept| {
            let age = if is_full && kept.sent >= kept.content.size() { age.min(KEPT_FOR_OTHERS) } else { age };
            let stays = kept.since.elapsed() < age;
            fetched |= !stays && (kept.sent > 0 || Arc::strong_count(&kept.room) > 1);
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

    /// Everything that there is room for.
    async fn filled() -> ContentCache {
        let fresh = ContentCache::default();
        for n in 0..4 {
            let room = fresh.room(16 << 20).await.expect("there is room");
            fresh.keep(hash(n), Arc::new(InMemory::new(16)), room);
        }
        fresh
    }

    #[tokio::test]
    async fn content_is_kept_until_everybody_has_it_and_never_too_much() {
        let fresh = filled().await;
        let begun = Instant::now();
        assert!(fresh.room(1).await.is_none() && begun.elapsed() >= STANDSTILL / 2, "somebody may be about to fetch");
        assert!(fresh.room(0).await.is_none() && fresh.room(LARGEST + 1).await.is_none());
        // One of two readers has it all, the other half.
        let (_, held) = fresh.get(&hash(0)).expect("it is kept");
        fresh.sent(&hash(0), 16, 2);
        fresh.sent(&hash(0), 8, 2);
        assert!(fresh.get(&hash(0)).is_some());
        // Reading waits for the other, and until that one lets go of it.
        let (room, ()) = tokio::join!(fresh.room(1), async {
            tokio::time::sleep(STANDSTILL / 2).await;
            fresh.sent(&hash(0), 8, 2);
            assert!(fresh.get(&hash(0)).is_none() && fresh.room.available_permits() == 0);
            tokio::time::sleep(STANDSTILL / 2).await;
            drop(held);
        });
        assert!(room.is_some());
    }

    #[tokio::test]
    async fn small_objects_are_read_no_further_ahead_than_the_fastest_reader_soon_is() {
        let fresh = ContentCache::default();
        let mut rooms = Vec::new();
        while let Some(room) = fresh.room(16).await {
            rooms.push(room);
        }
        assert_eq!(rooms.len(), 1024);
        for n in 0..2 {
            fresh.keep(hash(n), Arc::new(InMemory::new(16)), rooms.pop().unwrap());
        }
        fresh.sent(&hash(0), 16, 2);
        assert!(fresh.room(16).await.is_some(), "the other reader is not waited for");
        assert!(fresh.get(&hash(0)).is_none());
    }

    #[tokio::test]
    async fn nothing_more_is_kept_when_nobody_fetches_until_somebody_does() {
        let fresh = filled().await;
        fresh.forget(Duration::ZERO);
        assert!(fresh.room(1).await.is_none());
        assert!(fresh.get(&hash(1)).is_none() && fresh.room(LARGEST).await.is_some(), "now somebody has asked");
        let fresh = filled().await;
        fresh.sent(&hash(1), 1, 1);
        fresh.forget(Duration::ZERO);
        assert!(fresh.room(LARGEST).await.is_some(), "one was fetched in part");
        // Without anybody who sweeps.
        let fresh = filled().await;
        fresh.kept.lock().values_mut().for_each(|kept| kept.since = Instant::now().checked_sub(KEPT).unwrap());
        assert!(fresh.room(LARGEST).await.is_some());
    }
}
