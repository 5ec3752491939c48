//! Limits peers' concurrent requests in total and per peer. A reserve keeps a few slow peers from starving the rest.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One permit in this many is reserved.
const RESERVE_DIVISOR: usize = 4;
/// One in this many of a peer's permits may come from the reserve.
const PEER_RESERVE_DIVISOR: usize = 8;

/// Permits that all peers share, with a reserve of which each peer may hold only a few.
#[derive(Debug)]
pub struct Pool {
    open: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

/// Either open permits, or one permit of the caller's `reserve_limit` and the reserved ones. Released on drop.
pub type PoolPermit = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Pool {
    /// `open` permits are first come, first served.
    pub fn new(open: usize, reserve: usize) -> Self {
        Self { open: Arc::new(Semaphore::new(open)), reserve: Arc::new(Semaphore::new(reserve)) }
    }

    /// Waits for `count` permits. `reserve_limit` bounds the caller's concurrent uses of the reserve. `None` on
    /// shutdown.
    pub async fn acquire(&self, reserve_limit: &Arc<Semaphore>, count: u32) -> Option<PoolPermit> {
        let reserved = async {
            let reserve_limit = Arc::clone(reserve_limit).acquire_owned().await.ok()?;
            Some((reserve_limit, Some(Arc::clone(&self.reserve).acquire_many_owned(count).await.ok()?)))
        };
        tokio::select! {
            biased;
            open = Arc::clone(&self.open).acquire_many_owned(count) => Some((open.ok()?, None)),
            reserved = reserved => reserved,
        }
    }

    /// Takes open permits that nobody waits for.
    pub fn try_acquire_open(&self, count: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.open).try_acquire_many_owned(count).ok()
    }

    pub fn try_acquire(&self, reserve_limit: &Arc<Semaphore>, count: u32) -> Option<PoolPermit> {
        if let Some(open) = self.try_acquire_open(count) {
            return Some((open, None));
        }
        let reserve_limit = Arc::clone(reserve_limit).try_acquire_owned().ok()?;
        Some((reserve_limit, Some(Arc::clone(&self.reserve).try_acquire_many_owned(count).ok()?)))
    }
}

/// One peer's permit, released on drop.
pub type QuotaPermit = (OwnedSemaphorePermit, PoolPermit);

#[derive(Debug)]
pub struct Quotas {
    total: Pool,
    per_peer: usize,
    /// Each peer's free permits: overall, and from the reserve.
    by_peer: Mutex<HashMap<PublicKey, [Arc<Semaphore>; 2]>>,
    /// Each caller that waits for a permit holds a reference.
    waiters: Arc<()>,
}

impl Quotas {
    pub fn new(total: usize, per_peer: usize) -> Self {
        let reserve = total / RESERVE_DIVISOR;
        Self {
            total: Pool::new(total - reserve, reserve),
            per_peer,
            by_peer: Mutex::default(),
            waiters: Arc::default(),
        }
    }

    fn semaphores(&self, peer: PublicKey) -> [Arc<Semaphore>; 2] {
        let mut peers = self.by_peer.lock();
        // Forgets idle peers. Every permit and every waiter holds a reference to its peer's semaphore.
        peers.retain(|_, [own, _]| Arc::strong_count(own) > 1);
        let new =
            || [self.per_peer, self.per_peer / PEER_RESERVE_DIVISOR].map(|permits| Arc::new(Semaphore::new(permits)));
        peers.entry(peer).or_insert_with(new).clone()
    }

    /// Waits for a permit. `None` on shutdown.
    pub async fn acquire(&self, peer: PublicKey) -> Option<QuotaPermit> {
        let _waiting = Arc::clone(&self.waiters);
        let [own, reserve_limit] = self.semaphores(peer);
        let own = own.acquire_owned().await.ok()?;
        Some((own, self.total.acquire(&reserve_limit, 1).await?))
    }

    /// Whether a request may be waiting for one of this peer's permits.
    pub fn is_contended(&self, peer: PublicKey) -> bool {
        Arc::strong_count(&self.waiters) > 1 && self.try_acquire(peer).is_none()
    }

    pub fn try_acquire(&self, peer: PublicKey) -> Option<QuotaPermit> {
        let [own, reserve_limit] = self.semaphores(peer);
        let own = own.try_acquire_owned().ok()?;
        Some((own, self.total.try_acquire(&reserve_limit, 1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_peer_cannot_exhaust_the_total() {
        let quotas = Quotas::new(3, 2);
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        let mut first: Vec<QuotaPermit> = (0..2).filter_map(|_| quotas.try_acquire(peer(1))).collect();
        assert_eq!((first.len(), quotas.try_acquire(peer(1)).is_none()), (2, true));
        let other = quotas.try_acquire(peer(2));
        assert!(other.is_some() && quotas.try_acquire(peer(3)).is_none(), "the total is exhausted");
        first.pop();
        assert!(quotas.try_acquire(peer(3)).is_some(), "a permit was released");
    }

    #[test]
    fn reserve_serves_peers_after_the_open_permits_are_taken() {
        let quotas = Quotas::new(64, 16);
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        let mut taken = Vec::new();
        let mut take_all = |fill| {
            let before = taken.len();
            taken.extend(std::iter::from_fn(|| quotas.try_acquire(peer(fill))));
            taken.len() - before
        };
        assert_eq!([1, 2, 3, 4, 5].map(&mut take_all), [16, 16, 16, 2, 2]);
    }

    #[tokio::test]
    async fn waiter_takes_the_first_free_permit() {
        let (pool, reserve_limit) = (Pool::new(1, 2), Arc::new(Semaphore::new(1)));
        let open = pool.acquire(&reserve_limit, 1).await;
        let reserved = pool.acquire(&reserve_limit, 2).await;
        assert!(reserved.is_some() && pool.try_acquire(&reserve_limit, 1).is_none());
        let (next, ()) = tokio::join!(pool.acquire(&reserve_limit, 1), async { drop(open) });
        assert!(next.is_some());
    }
}
