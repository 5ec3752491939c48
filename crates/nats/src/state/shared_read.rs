//! Lets concurrent callers share a read. Each gets the result of one that started after its call, so none is stale.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::time::timeout;

/// How long a caller waits for others' reads. It then reads by itself, so that timeouts do not add up in an outage.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The last result, and when its read started. Locked during a read.
type Slot<T> = tokio::sync::Mutex<Option<(Instant, Arc<T>)>>;

/// The reads in progress, by author.
#[derive(Debug, Default)]
pub(super) struct SharedReads<T>(Mutex<HashMap<PublicKey, Weak<Slot<T>>>>);

impl<T> SharedReads<T> {
    fn slot(&self, author: PublicKey) -> Arc<Slot<T>> {
        let mut slots = self.0.lock();
        slots.retain(|_, slot| slot.strong_count() > 0);
        let slot = slots.get(&author).and_then(Weak::upgrade).unwrap_or_default();
        slots.insert(author, Arc::downgrade(&slot));
        slot
    }

    pub async fn get<E, F>(&self, author: PublicKey, read: impl FnOnce() -> F) -> Result<Arc<T>, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let called = Instant::now();
        let slot = self.slot(author);
        let mut last = timeout(MAX_WAIT, slot.lock()).await.ok();
        if let Some(Some((started, value))) = last.as_deref()
            && *started > called
        {
            return Ok(Arc::clone(value));
        }
        let started = Instant::now();
        let value = Arc::new(Box::pin(read()).await?);
        if let Some(last) = last.as_deref_mut() {
            *last = Some((started, Arc::clone(&value)));
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn callers_share_the_next_read_and_not_the_running_one() {
        let author = format!("58{}", "66".repeat(31)).parse().unwrap();
        let reads = SharedReads::<u32>::default();
        let count = Cell::new(0);
        let read = || async {
            count.set(count.get() + 1);
            tokio::task::yield_now().await;
            Ok::<_, ()>(count.get())
        };
        let results = futures_util::future::join_all((0..4).map(|_| reads.get(author, read))).await;
        assert_eq!(results, [1, 2, 2, 2].map(|number| Ok(Arc::new(number))));
    }
}
