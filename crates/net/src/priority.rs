//! Priorities of bulk data on one connection, and the queues that enforce them.
//!
//! Priority decides who may write next. QUIC's stream priorities are strict, so they would starve a backlog for as long
//! as a large read lasts. Here a lower priority that waits gets one write in eight. Within a priority, each log and
//! each bucket's [`Flow`] takes its turn.

#![expect(clippy::indexing_slicing, reason = "arrays have one element per priority")]

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

/// How many writes of higher priorities may pass a lower one that waits.
const MAX_SKIPPED: u32 = 7;

/// How urgent bulk data is, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// A backlog of objects or messages.
    History,
    /// An object that was just published, or a tiny one that overtakes larger ones.
    Live,
    /// A read that a user waits for.
    User,
}

/// Writers that wait for one resource: by priority, and within a priority in the order of arrival.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    /// Held by the first writer of each priority.
    heads: [tokio::sync::Mutex<()>; 3],
    /// For each priority that waits, how many writes have passed it.
    skipped: Mutex<[Option<u32>; 3]>,
    changed: Notify,
}

/// The first writer of a priority, while it waits.
struct FirstWaiter<'a>(&'a WriteQueue, usize);

impl Drop for FirstWaiter<'_> {
    fn drop(&mut self) {
        self.0.skipped.lock()[self.1] = None;
        self.0.wake();
    }
}

impl WriteQueue {
    /// The resource may have become available.
    pub(crate) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until the caller is first in line and `take` succeeds. On failure, `take` returns when to retry at the
    /// latest.
    pub(crate) async fn acquire<T>(&self, priority: Priority, mut take: impl FnMut() -> Result<T, Duration>) -> T {
        let class = priority as usize;
        let _first = self.heads[class].lock().await;
        self.skipped.lock()[class] = Some(0);
        let _head = FirstWaiter(self, class);
        loop {
            let changed = self.changed.notified();
            let is_next = next(&self.skipped.lock()) == Some(class);
            match is_next.then(&mut take) {
                Some(Ok(taken)) => {
                    self.skipped.lock()[..class].iter_mut().flatten().for_each(|skipped| *skipped += 1);
                    return taken;
                }
                Some(Err(delay)) => drop(tokio::time::timeout(delay, changed).await),
                None => changed.await,
            }
        }
    }
}

/// The index of the priority that writes next.
fn next(skipped: &[Option<u32>; 3]) -> Option<usize> {
    let overdue = skipped.iter().position(|skipped| skipped.is_some_and(|turns| turns >= MAX_SKIPPED));
    overdue.or_else(|| skipped.iter().rposition(Option::is_some))
}

/// The requests of one priority for one bucket's content, on one connection. However many there are, they have one place
/// in each queue, so that a bucket with a backlog does not crowd out the others.
#[derive(Debug, Default)]
pub struct Flow {
    /// The bytes that are left of its last turn to write. Its first writer holds the lock.
    pub(crate) credit: tokio::sync::Mutex<usize>,
    admission: tokio::sync::Mutex<()>,
    /// Has a receiver for each request that is being served.
    active: watch::Sender<()>,
}

/// Counts a request as being served, until it is dropped.
#[derive(Debug)]
pub struct ActiveRequest {
    _receiver: watch::Receiver<()>,
}

impl Flow {
    /// Waits until the caller is the first of the flow's requests that are not being served yet.
    pub async fn admission_turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.admission.lock().await
    }

    pub fn begin(&self) -> ActiveRequest {
        ActiveRequest { _receiver: self.active.subscribe() }
    }

    /// Waits until none of its requests is being served.
    pub async fn idle(&self) {
        self.active.closed().await;
    }
}

/// The flows of one connection that are in use, by bucket and priority.
#[derive(Debug, Default)]
pub(crate) struct Flows(Mutex<HashMap<(String, Priority), Weak<Flow>>>);

impl Flows {
    pub(crate) fn get(&self, bucket: &str, priority: Priority) -> Arc<Flow> {
        let mut flows = self.0.lock();
        let key = (bucket.to_owned(), priority);
        if let Some(flow) = flows.get(&key).and_then(Weak::upgrade) {
            return flow;
        }
        flows.retain(|_, flow| flow.strong_count() > 0);
        let flow = Arc::default();
        flows.insert(key, Arc::downgrade(&flow));
        flow
    }
}

/// Limits the streams for object content that this node opens on one connection. Each priority has its own limit.
#[derive(Debug)]
pub(crate) struct StreamLimits {
    permits: [Arc<Semaphore>; 3],
    /// Each permit holds a clone for its priority, so the reference count shows whether any is in use.
    in_use: [Arc<()>; 3],
}

/// The right to have one content stream open.
#[derive(Debug)]
pub struct StreamPermit {
    _permit: OwnedSemaphorePermit,
    _in_use: Arc<()>,
}

impl StreamLimits {
    /// The limits are in ascending order of priority. Live objects may also use those of history.
    pub(crate) fn new(limits: [usize; 3]) -> Self {
        Self { permits: limits.map(|max| Arc::new(Semaphore::new(max))), in_use: Default::default() }
    }

    pub(crate) async fn acquire(&self, priority: Priority) -> Option<StreamPermit> {
        let of = |priority: Priority| Arc::clone(&self.permits[priority as usize]).acquire_owned();
        let permit = tokio::select! {
            biased;
            permit = of(priority) => permit,
            permit = of(Priority::History), if priority == Priority::Live => permit,
        };
        Some(StreamPermit { _permit: permit.ok()?, _in_use: Arc::clone(&self.in_use[priority as usize]) })
    }

    /// Whether a request with a higher priority is in flight.
    pub(crate) fn has_higher_priority(&self, priority: Priority) -> bool {
        self.in_use[priority as usize + 1..].iter().any(|in_use| Arc::strong_count(in_use) > 1)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::Priority::{History, Live, User};
    use super::*;

    /// The order of the first turns, when these writers always have more to write.
    async fn turns(writers: &[Priority], count: usize) -> Vec<Priority> {
        let (queue, has_capacity) = (Arc::new(WriteQueue::default()), Arc::new(AtomicBool::new(false)));
        let (sender, mut taken) = tokio::sync::mpsc::unbounded_channel();
        let mut tasks = tokio::task::JoinSet::new();
        for &priority in writers {
            let (queue, has_capacity, sender) = (Arc::clone(&queue), Arc::clone(&has_capacity), sender.clone());
            tasks.spawn(async move {
                let take = || has_capacity.swap(false, Ordering::Relaxed).then_some(()).ok_or(Duration::from_secs(60));
                loop {
                    queue.acquire(priority, take).await;
                    sender.send(priority).unwrap();
                }
            });
        }
        let mut order = Vec::new();
        while order.len() < count {
            while writers.iter().any(|priority| queue.skipped.lock()[*priority as usize].is_none()) {
                tokio::task::yield_now().await;
            }
            has_capacity.store(true, Ordering::Relaxed);
            queue.wake();
            order.push(taken.recv().await.unwrap());
        }
        order
    }

    #[tokio::test]
    async fn one_writer_overtakes_many_of_lower_priority_without_starving_them() {
        let round = |first, last: &[Priority]| [&[first; 7][..], last].concat();
        assert_eq!(turns(&[History, History, History, User], 16).await, round(User, &[History]).repeat(2));
        assert_eq!(turns(&[History, History, Live], 8).await, round(Live, &[History]));
        assert_eq!(turns(&[History, Live, User], 9).await, round(User, &[History, Live]));
    }

    #[tokio::test]
    async fn history_leaves_streams_for_other_priorities() {
        let limits = StreamLimits::new([1, 1, 1]);
        let _backlog = limits.acquire(History).await;
        assert!(!limits.has_higher_priority(History));
        let live = limits.acquire(Live).await;
        assert!(limits.has_higher_priority(History) && !limits.has_higher_priority(Live));
        let user = limits.acquire(User).await;
        assert!(limits.has_higher_priority(Live) && !limits.has_higher_priority(User));
        drop((live, user));
        assert!(!limits.has_higher_priority(History));
    }
}
