//! How much other nodes may have this one do at once: so much in all, and so much for each of them, so that one leaves room
//! for the others. A few that take all they may and keep it for long, because they are slow or mean to, leave something too:
//! see [`Pool`].

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use rhio_core::id::PublicKey;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Of so many shares one is in the reserve.
const RESERVED: usize = 4;
/// Of so many that one node may have one may come from there.
const FEW: usize = 8;

/// What many take from. A part of it is a reserve for when the rest is taken, and of that each may have only a little.
#[derive(Debug)]
pub struct Pool {
    open: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

/// What was taken from a pool. It is there again when this is dropped.
pub type Taken = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

impl Pool {
    /// So much for whoever comes first, and so much in reserve.
    pub fn new(open: usize, reserve: usize) -> Self {
        Self { open: Arc::new(Semaphore::new(open)), reserve: Arc::new(Semaphore::new(reserve)) }
    }

    /// Waits for so much. `few` has a permit for each time that whoever asks may take from the reserve at once. `None` when the
    /// node stops.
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

    /// So much, if it is there.
    pub fn try_take(&self, few: &Arc<Semaphore>, many: u32) -> Option<Taken> {
        if let Ok(open) = Arc::clone(&self.open).try_acquire_many_owned(many) {
            return Some((open, None));
        }
        let few = Arc::clone(few).try_acquire_owned().ok()?;
        Some((few, Some(Arc::clone(&self.reserve).try_acquire_many_owned(many).ok()?)))
    }
}

/// One share. It is free again when this is dropped.
pub type Share = (OwnedSemaphorePermit, Taken);

/// What is shared.
#[derive(Debug)]
pub struct Quotas {
    all: Pool,
    /// How many one node may have.
    each: usize,
    /// What is left of these, and of those from the reserve.
    by_peer: Mutex<HashMap<PublicKey, [Arc<Semaphore>; 2]>>,
}

impl Quotas {
    /// So many in all, and for each node.
    pub fn new(all: usize, each: usize) -> Self {
        let reserve = all / RESERVED;
        Self { all: Pool::new(all - reserve, reserve), each, by_peer: Mutex::default() }
    }

    fn of(&self, peer: PublicKey) -> [Arc<Semaphore>; 2] {
        let mut peers = self.by_peer.lock().unwrap_or_else(PoisonError::into_inner);
        peers.retain(|_, [own, _]| Arc::strong_count(own) > 1);
        let new = || [self.each, self.each / FEW].map(|most| Arc::new(Semaphore::new(most)));
        peers.entry(peer).or_insert_with(new).clone()
    }

    /// Waits for a share. `None` when the node stops.
    pub async fn take(&self, peer: PublicKey) -> Option<Share> {
        let [own, few] = self.of(peer);
        let own = own.acquire_owned().await.ok()?;
        Some((own, self.all.take(&few, 1).await?))
    }

    /// A share, if one is free.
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
