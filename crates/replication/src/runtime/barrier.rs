//! A read-write lock by key whose writer cancels the readers, instead of waiting for them to finish.
//!
//! For example, subscriptions hold shared access to their author's key. An author that recovers the end of its signed
//! log from this node takes exclusive access. Otherwise an operation in flight could be stored after the author has
//! read the log's end, and the author would sign a second operation with that number.

use std::collections::HashMap;
use std::hash::Hash;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How often readers are preempted again while a writer waits.
const PREEMPT_INTERVAL: Duration = Duration::from_millis(10);

/// Shared or exclusive access for each key.
#[derive(Debug)]
pub struct Barrier<K = PublicKey> {
    slots: Mutex<HashMap<K, Slot>>,
}

impl<K> Default for Barrier<K> {
    fn default() -> Self {
        Self { slots: Mutex::default() }
    }
}

#[derive(Clone, Debug, Default)]
struct Slot {
    preempted: CancellationToken,
    lock: Arc<RwLock<()>>,
    joint: Arc<tokio::sync::Mutex<Weak<OwnedRwLockWriteGuard<()>>>>,
}

impl<K: Clone + Eq + Hash> Barrier<K> {
    fn slot(&self, key: &K) -> Slot {
        let mut slots = self.slots.lock();
        if !slots.contains_key(key) {
            // Forgets unused keys. Every guard and every waiter holds a reference to its lock.
            slots.retain(|_, slot| Arc::strong_count(&slot.lock) > 1);
        }
        slots.entry(key.clone()).or_default().clone()
    }

    /// Takes shared access. The caller must stop when the token is cancelled, and drop the guard once nothing is in flight.
    pub async fn read(&self, key: K) -> (CancellationToken, OwnedRwLockReadGuard<()>) {
        let guard = self.slot(&key).lock.read_owned().await;
        // Read the token after locking, so that a preemption during the wait does not cancel it.
        (self.slot(&key).preempted, guard)
    }

    /// Like [`write`](Self::write), but concurrent callers share the access. It excludes only readers.
    pub async fn write_jointly(&self, key: K) -> Arc<OwnedRwLockWriteGuard<()>> {
        let slot = self.slot(&key);
        let mut joint = slot.joint.lock().await;
        if let Some(guard) = joint.upgrade() {
            return guard;
        }
        let guard = Arc::new(self.write(key).await);
        *joint = Arc::downgrade(&guard);
        guard
    }

    /// Cancels all readers, and takes exclusive access.
    pub async fn write(&self, key: K) -> OwnedRwLockWriteGuard<()> {
        let mut locking = pin!(self.slot(&key).lock.write_owned());
        loop {
            self.preempt(&key);
            // A reader that entered meanwhile has a new token; the next round cancels it.
            if let Ok(guard) = timeout(PREEMPT_INTERVAL, &mut locking).await {
                return guard;
            }
        }
    }

    fn preempt(&self, key: &K) {
        let mut slots = self.slots.lock();
        std::mem::take(&mut slots.entry(key.clone()).or_default().preempted).cancel();
    }
}

#[cfg(test)]
mod tests {

    use p2panda_core::SigningKey;

    use super::*;

    async fn apply(barrier: Arc<Barrier>, author: PublicKey) -> ! {
        loop {
            let (preempted, _guard) = barrier.read(author).await;
            preempted.cancelled().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_reader_that_enters_during_preemption_is_preempted_too() {
        let author = PublicKey::from(SigningKey::from_bytes(&[1; 32]).verifying_key());
        let barrier = Arc::new(Barrier::default());
        for _ in 0..4 {
            tokio::spawn(apply(Arc::clone(&barrier), author));
        }
        for _ in 0..50 {
            let held = timeout(Duration::from_secs(10), barrier.write(author)).await;
            drop(held.expect("all readers are preempted"));
        }
    }
}
