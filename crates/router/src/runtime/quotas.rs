//! Concurrency limits for peers' requests, in total and per peer. A reserve keeps a few slow peers from starving the rest:
//! see [`Pool`].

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

/// Permits from a pool, released on drop.
pub type Taken = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Pool {
    /// `open` permits are first come, first served.
    pub fn new(open: usize, reserve: usize) -> Self {
        Self { open: Arc::new(Semaphore::new(open)), reserve: Arc::new(Semaphore::new(reserve)) }
    }

    /// Waits for `many` permits. `few` limits the caller's concurrent uses of the reserve. `None` on shutdown.
    pub async fn take(&self, few: &Arc<Semaphore>, many: u32) -> Option<Taken> {
        let reserved = async {
            let few = Arc::clone(few).acquire_owned().await.ok()?;
            Some((few, Some(Arc::clone(&self.reserve).acquire_many_owned(many).await.ok()?)))
        };
        tokio::select! {
            biased;
            open = Arc::clone(&self.open).acquire_many_owned(many) => Some((open.ok()?, None)),
            reserved = reserved => reserved,
        }
    }

    /// Takes `many` permits if they are free.
    pub fn try_take(&self, few: &Arc<Semaphore>, many: u32) -> Option<Taken> {
        if let Ok(open) = Arc::clone(&self.open).try_acquire_many_owned(many) {
            return Some((open, None));
        }
        let few = Arc::clone(few).try_acquire_owned().ok()?;
        Some((few, Some(Arc::clone(&self.reserve).try_acquire_many_owned(many).ok()?)))
    }
}

/// One peer's permit, released on drop.
pub type Share = (OwnedSemaphorePermit, Taken);

/// A total limit and a limit for each peer.
#[derive(Debug)]
pub struct Quotas {
    all: Pool,
    /// The limit for each peer.
    each: usize,
    /// Each peer's free permits: overall, and from the reserve.
    by_peer: Mutex<HashMap<PublicKey, [Arc<Semaphore>; 2]>>,
}

impl Quotas {
    /// `all` permits in total, and `each` for one peer.
    pub fn new(all: usize, each: usize) -> Self {
        let reserve = all / RESERVE_DIVISOR;
        Self { all: Pool::new(all - reserve, reserve), each, by_peer: Mutex::default() }
    }

    fn of(&self, peer: PublicKey) -> [Arc<Semaphore>; 2] {
        let mut peers = self.by_peer.lock();
        peers.retain(|_, [own, _]| Arc::strong_count(own) > 1);
        let new = || [self.each, self.each / PEER_RESERVE_DIVISOR].map(|most| Arc::new(Semaphore::new(most)));
        peers.entry(peer).or_insert_with(new).clone()
    }

    /// Waits for a permit. `None` on shutdown.
    pub async fn take(&self, peer: PublicKey) -> Option<Share> {
        let [own, few] = self.of(peer);
        let own = own.acquire_owned().await.ok()?;
        Some((own, self.all.take(&few, 1).await?))
    }

    /// Takes a permit if one is free.
    pub fn try_take(&self, peer: PublicKey) -> Option<Share> {
        let [own, few] = self.of(peer);
        let own = own.try_acquire_owned().ok()?;
        Some((own, self.all.try_take(&few, 1)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_leaves_room_for_others() {
        let shares = Quotas::new(3, 2);
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        let mut first: Vec<Share> = (0..2).filter_map(|_| shares.try_take(peer(1))).collect();
        assert_eq!((first.len(), shares.try_take(peer(1)).is_none()), (2, true));
        let other = shares.try_take(peer(2));
        assert!(other.is_some() && shares.try_take(peer(3)).is_none(), "that was the last one");
        first.pop();
        assert!(shares.try_take(peer(3)).is_some(), "one is free again");
    }

    #[test]
    fn a_few_that_keep_all_they_may_leave_each_other_one_something() {
        let shares = Quotas::new(64, 16);
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        let mut taken = Vec::new();
        let mut take_all = |fill| {
            let before = taken.len();
            taken.extend(std::iter::from_fn(|| shares.try_take(peer(fill))));
            taken.len() - before
        };
        assert_eq!([1, 2, 3, 4, 5].map(&mut take_all), [16, 16, 16, 2, 2]);
    }

    #[tokio::test]
    async fn whoever_waits_takes_what_is_there_first() {
        let (pool, few) = (Pool::new(1, 2), Arc::new(Semaphore::new(1)));
        let open = pool.take(&few, 1).await;
        let reserved = pool.take(&few, 2).await;
        assert!(reserved.is_some() && pool.try_take(&few, 1).is_none());
        let (next, ()) = tokio::join!(pool.take(&few, 1), async { drop(open) });
        assert!(next.is_some());
    }
}
