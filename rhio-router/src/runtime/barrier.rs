//! Holds still whatever applies an author's logs, while that author takes back what it lost of them.
//!
//! What has arrived and is not stored yet would be stored after the author was told where its log ends; it would sign
//! those numbers again, and the log would be forked.

use std::collections::HashMap;
use std::hash::Hash;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rhio_core::id::PublicKey;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How often the order to hold still is given again.
const AGAIN: Duration = Duration::from_millis(10);

/// Who applies what, by author or by another key.
#[derive(Debug)]
pub struct Barrier<K = PublicKey> {
    gates: Mutex<HashMap<K, Gate>>,
}

impl<K> Default for Barrier<K> {
    fn default() -> Self {
        Self { gates: Mutex::default() }
    }
}

#[derive(Clone, Debug, Default)]
struct Gate {
    halt: CancellationToken,
    lock: Arc<RwLock<()>>,
}

impl<K: Clone + Eq + Hash> Barrier<K> {
    fn gate(&self, key: &K) -> Gate {
        self.gates.lock().unwrap_or_else(PoisonError::into_inner).entry(key.clone()).or_default().clone()
    }

    /// Takes shared access. The caller must stop when the token is cancelled, and drop the guard once nothing is in flight.
    pub async fn enter(&self, key: K) -> (CancellationToken, OwnedRwLockReadGuard<()>) {
        let guard = self.gate(&key).lock.read_owned().await;
        // Asked for last: whoever was halted while it waited begins afresh.
        (self.gate(&key).halt, guard)
    }

    /// Stops all who have shared access, and takes exclusive access.
    pub async fn hold(&self, key: K) -> OwnedRwLockWriteGuard<()> {
        let mut holding = pin!(self.gate(&key).lock.write_owned());
        loop {
            self.halt(&key);
            // Whoever was entering in that moment has a new token, and is told the next time.
            if let Ok(guard) = timeout(AGAIN, &mut holding).await {
                return guard;
            }
        }
    }

    fn halt(&self, key: &K) {
        let mut gates = self.gates.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut gates.entry(key.clone()).or_default().halt).cancel();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use p2panda_core::SigningKey;

    use super::*;

    async fn apply(quiet: Arc<Barrier>, author: PublicKey) -> Infallible {
        loop {
            let (halt, _guard) = quiet.enter(author).await;
            halt.cancelled().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn whoever_enters_between_two_orders_to_hold_still_is_told_too() {
        let author = PublicKey::from(SigningKey::from_bytes(&[1; 32]).verifying_key());
        let quiet = Arc::new(Barrier::default());
        for _ in 0..4 {
            tokio::spawn(apply(Arc::clone(&quiet), author));
        }
        for _ in 0..50 {
            let held = timeout(Duration::from_secs(10), quiet.hold(author)).await;
            drop(held.expect("nobody goes on"));
        }
    }
}
