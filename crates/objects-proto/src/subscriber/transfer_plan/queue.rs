//! The queues that order pending changes.

use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

use super::state::ChangeKind;
use crate::index::{Index, Set};

/// Puts of up to this many bytes, such as an alarm or an index, start before any larger one.
pub const MAX_TINY_OBJECT_SIZE: u64 = 64 << 10;

/// A change's entry index and slot. The slot distinguishes the deletes that one entry implies.
pub type Item = (u64, usize);

/// Items that await their first attempt or a retry.
#[derive(Debug)]
pub struct Queue {
    fresh: Set<Item>,
    /// Retries whose backoff has expired.
    retry: Set<Item>,
    /// Retries in backoff, by due time.
    later: Set<(u64, Item)>,
}

impl Queue {
    fn new(index: &Index) -> Self {
        Self { fresh: Set::scratch(index), retry: Set::scratch(index), later: Set::scratch(index) }
    }

    pub fn push(&mut self, item: Item) {
        self.fresh.insert(item);
    }

    pub fn push_later(&mut self, due: u64, item: Item) {
        self.later.insert((due, item));
    }

    /// Removes an item in any state. `due` must be the time that it was last pushed with.
    pub fn remove(&mut self, due: u64, item: Item) {
        let _ = self.fresh.remove(&item) || self.retry.remove(&item) || self.later.remove(&(due, item));
    }

    pub fn wake(&mut self, now: u64) {
        while let Some((due, item)) = self.later.first().filter(|(due, _)| *due <= now) {
            self.later.remove(&(due, item));
            self.retry.insert(item);
        }
    }

    pub fn fresh(&self) -> Option<Item> {
        self.fresh.first()
    }

    pub fn retry(&self) -> Option<Item> {
        self.retry.first()
    }

    /// When the next item is due; 0 means now.
    pub fn due(&self) -> Option<u64> {
        let now = !self.fresh.is_empty() || !self.retry.is_empty();
        if now { Some(0) } else { self.later.first().map(|(due, _)| due) }
    }
}

#[derive(Debug)]
pub struct Queues {
    /// Puts of up to [`MAX_TINY_OBJECT_SIZE`] bytes.
    pub tiny: Queue,
    /// Larger puts of up to [`MAX_SMALL_OBJECT_SIZE`] bytes.
    pub small: Queue,
    /// Larger puts.
    pub large: Queue,
    pub removals: Queue,
}

impl Queues {
    pub fn new(index: &Index) -> Self {
        Self {
            tiny: Queue::new(index),
            small: Queue::new(index),
            large: Queue::new(index),
            removals: Queue::new(index),
        }
    }

    /// The first of the tiny and small puts that await their first attempt.
    pub fn first_small(&self) -> Option<Item> {
        self.tiny.fresh().into_iter().chain(self.small.fresh()).min()
    }

    /// Makes every retry of a put due now.
    pub fn wake_puts(&mut self) {
        [&mut self.tiny, &mut self.small, &mut self.large].into_iter().for_each(|queue| queue.wake(u64::MAX));
    }

    /// The queue for this kind of change; `None` if it needs no task.
    pub fn of(&mut self, kind: &ChangeKind) -> Option<&mut Queue> {
        match kind {
            ChangeKind::Put(known) if known.size() <= MAX_TINY_OBJECT_SIZE => Some(&mut self.tiny),
            ChangeKind::Put(known) if known.size() <= MAX_SMALL_OBJECT_SIZE => Some(&mut self.small),
            ChangeKind::Put(_) => Some(&mut self.large),
            ChangeKind::Delete => Some(&mut self.removals),
            ChangeKind::Unread(..) => None,
        }
    }
}
