//! Limits the concurrent requests of a bucket scan. A HEAD takes milliseconds and hashing a large object may take
//! hours, so each kind has its own queue and limit (a lane). The caller issues one request per key at a time, so none
//! overtakes another of the same key.
//!
//! Urgent requests, which follow notifications, take turns with the others, so that neither kind delays the other for long.

use std::collections::VecDeque;
use std::sync::Arc;

use rhio_objects_proto::publisher::scan::ScanRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::store::LARGE;

#[derive(Debug)]
struct Lane {
    slots: Arc<Semaphore>,
    waiting: VecDeque<ScanRequest>,
    /// The listing is suspended while this many wait.
    max_waiting: usize,
    /// The caller bounds these.
    urgent: VecDeque<ScanRequest>,
    was_urgent: bool,
}

impl Lane {
    fn new(concurrency: usize, max_waiting: usize) -> Self {
        let slots = Arc::new(Semaphore::new(concurrency));
        Self { slots, waiting: VecDeque::new(), max_waiting, urgent: VecDeque::new(), was_urgent: false }
    }

    fn next(&mut self) -> Option<(ScanRequest, OwnedSemaphorePermit)> {
        if self.waiting.is_empty() && self.urgent.is_empty() {
            return None;
        }
        let slot = Arc::clone(&self.slots).try_acquire_owned().ok()?;
        self.was_urgent = self.waiting.is_empty() || (!self.urgent.is_empty() && !self.was_urgent);
        let queue = if self.was_urgent { &mut self.urgent } else { &mut self.waiting };
        queue.pop_front().map(|request| (request, slot))
    }
}

#[derive(Debug)]
pub(super) struct Lanes {
    /// Requests that read no content. They check a key's existence (`Find`) or version (`CheckKey`), or that the bucket
    /// is available (`Witness`).
    heads: Lane,
    small: Lane,
    large: Lane,
}

impl Default for Lanes {
    fn default() -> Self {
        // The store also limits reads across all buckets. The queue of large objects is long, so that it does not suspend the
        // listing and hide small ones.
        Self { heads: Lane::new(16, 10_000), small: Lane::new(24, 10_000), large: Lane::new(2, 25_000) }
    }
}

impl Lanes {
    pub fn add(&mut self, request: ScanRequest, is_urgent: bool) {
        let lane = match &request {
            ScanRequest::Read { seen, .. } if seen.size >= LARGE => &mut self.large,
            ScanRequest::Read { .. } => &mut self.small,
            ScanRequest::Find(_) | ScanRequest::CheckKey(_) | ScanRequest::Witness(_) => &mut self.heads,
        };
        let queue = if is_urgent { &mut lane.urgent } else { &mut lane.waiting };
        queue.push_back(request);
    }

    /// A request that may start, with the permit to hold while it runs.
    pub fn next(&mut self) -> Option<(ScanRequest, OwnedSemaphorePermit)> {
        [&mut self.heads, &mut self.small, &mut self.large].into_iter().find_map(Lane::next)
    }

    /// Whether reads of small objects wait for a slot.
    pub fn has_backlog(&self) -> bool {
        !self.small.waiting.is_empty() || !self.small.urgent.is_empty()
    }

    /// Whether the listing may continue.
    pub fn has_capacity(&self) -> bool {
        [&self.heads, &self.small, &self.large].into_iter().all(|lane| lane.waiting.len() < lane.max_waiting)
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::ObjectKey;
    use rhio_objects_proto::publisher::scan::ScannedObject;

    use super::*;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new(name).unwrap()
    }

    fn read(name: &str, size: u64) -> ScanRequest {
        ScanRequest::Read {
            seen: ScannedObject { key: key(name), size, modified: 0, etag: String::new() },
            exact: false,
        }
    }

    #[test]
    fn urgent_requests_take_turns_with_a_listings() {
        let mut lanes = Lanes::default();
        (0..10_000).for_each(|number| lanes.add(read(&format!("listed-{number}"), 1), false));
        (0..2).for_each(|number| lanes.add(read(&format!("notified-{number}"), 1), true));
        let taken = std::iter::from_fn(|| lanes.next()).take(5).map(|(request, _)| request.key().to_string());
        assert_eq!(taken.collect::<Vec<_>>(), ["notified-0", "listed-0", "notified-1", "listed-1", "listed-2"]);
    }

    #[test]
    fn small_objects_and_deletes_pass_large_objects() {
        let mut lanes = Lanes::default();
        for number in 0..10_000 {
            lanes.add(read(&format!("large-{number}"), LARGE), false);
        }
        lanes.add(read("small", LARGE - 1), false);
        lanes.add(ScanRequest::Find(key("gone")), false);
        assert!(lanes.has_capacity(), "the listing continues");
        let mut taken: VecDeque<_> = std::iter::from_fn(|| lanes.next()).collect();
        let keys: Vec<_> = taken.iter().map(|(request, _)| request.key().as_str()).collect();
        assert_eq!(keys, ["gone", "small", "large-0", "large-1"]);
        // A finished request frees a slot in its own lane.
        taken.pop_front();
        assert!(lanes.next().is_none());
        taken.pop_back();
        assert_eq!(lanes.next().map(|(request, _)| request), Some(read("large-2", LARGE)));
    }
}
