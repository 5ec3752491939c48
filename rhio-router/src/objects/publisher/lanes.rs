//! How many looks are taken at once. One that only asks the bucket something takes a moment, one that reads a large object may
//! take hours: so each kind waits for its own alone, and what is new or deleted is heard of meanwhile. A key has one look at a
//! time, so that none overtakes another of the same key.

use std::collections::VecDeque;
use std::sync::Arc;

use rhio_core::catalog::census::Look;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::objects::store::LARGE;

/// Looks of one kind.
#[derive(Debug)]
struct Lane {
    /// One permit for each that may be taken.
    slots: Arc<Semaphore>,
    waiting: VecDeque<Look>,
    /// A listing waits while so many do.
    most: usize,
}

impl Lane {
    fn new(at_once: usize, most: usize) -> Self {
        Self { slots: Arc::new(Semaphore::new(at_once)), waiting: VecDeque::new(), most }
    }

    fn next(&mut self) -> Option<(Look, OwnedSemaphorePermit)> {
        if self.waiting.is_empty() {
            return None;
        }
        let slot = Arc::clone(&self.slots).try_acquire_owned().ok()?;
        self.waiting.pop_front().map(|look| (look, slot))
    }
}

/// All looks of one bucket that are to be taken.
#[derive(Debug)]
pub(super) struct Lanes {
    /// They read nothing.
    questions: Lane,
    small: Lane,
    large: Lane,
}

impl Default for Lanes {
    fn default() -> Self {
        // For reading there are bounds for all buckets, too. A listing that waits for large objects would hide the small ones
        // behind them.
        Self { questions: Lane::new(16, 10_000), small: Lane::new(24, 10_000), large: Lane::new(2, 100_000) }
    }
}

impl Lanes {
    /// Takes a look behind others of its kind.
    pub fn add(&mut self, look: Look) {
        let lane = match &look {
            Look::Read { seen, .. } if seen.size >= LARGE => &mut self.large,
            Look::Read { .. } => &mut self.small,
            Look::Find(_) | Look::Glance(_) | Look::Witness(_) => &mut self.questions,
        };
        lane.waiting.push_back(look);
    }

    /// One that may be taken now; the permit is kept as long as that takes.
    pub fn next(&mut self) -> Option<(Look, OwnedSemaphorePermit)> {
        [&mut self.questions, &mut self.small, &mut self.large].into_iter().find_map(Lane::next)
    }

    /// Whether a listing may bring more.
    pub fn have_room(&self) -> bool {
        [&self.questions, &self.small, &self.large].into_iter().all(|lane| lane.waiting.len() < lane.most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rhio_core::catalog::census::Seen;
    use rhio_core::object::ObjectKey;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(name).unwrap()
    }

    fn read(name: &str, size: u64) -> Look {
        Look::Read { seen: Seen { key: key(name), size, modified: 0, etag: String::new() }, exact: false }
    }

    #[test]
    fn small_objects_and_deletes_pass_large_objects() {
        let mut lanes = Lanes::default();
        for number in 0..10_000 {
            lanes.add(read(&format!("large-{number}"), LARGE));
        }
        lanes.add(read("small", LARGE - 1));
        lanes.add(Look::Find(key("gone")));
        assert!(lanes.have_room(), "the listing goes on");
        let mut taken: VecDeque<_> = std::iter::from_fn(|| lanes.next()).collect();
        let keys: Vec<_> = taken.iter().map(|(look, _)| look.key().as_str()).collect();
        assert_eq!(keys, ["gone", "small", "large-0", "large-1"]);
        // One that has ended makes room for the next of its kind.
        taken.pop_front();
        assert!(lanes.next().is_none());
        taken.pop_back();
        assert_eq!(lanes.next().map(|(look, _)| look), Some(read("large-2", LARGE)));
    }
}
