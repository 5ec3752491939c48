//! Decides which content hash the validator gets next. No IO.
//!
//! The queue is bounded. What does not fit is dropped, and found again by a scan of the catalogs.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::id::BlobHash;
use tokio::time::Instant;

const MAX_IN_FLIGHT: usize = 8;
/// Retries leave the other slots to new objects.
const MAX_RETRIES_IN_FLIGHT: usize = MAX_IN_FLIGHT / 2;
const MAX_WAITING: usize = 4096;
const MAX_FAILED: usize = 1024;
/// A scan pauses at this many waiting hashes, which leaves room for objects that arrive meanwhile.
const SCAN_WATERMARK: usize = 256;
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A request without responders costs almost nothing.
const MAX_OUTAGE_BACKOFF: Duration = Duration::from_secs(4);
/// When failed objects that did not fit are tried again.
const OVERFLOW_BACKOFF: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The validator's vote is stored.
    Recorded,
    /// The object needs no vote, or is gone.
    Skipped,
    /// The votes or the catalog are unavailable, which their own status reports.
    Deferred,
    /// This object got no usable reply.
    Failed(String),
    /// No validator can be reached, for any object.
    Unreachable(String),
}

#[derive(Debug)]
struct RetryState {
    failures: u32,
    due: Instant,
    error: Option<String>,
}

impl RetryState {
    fn after(previous: Option<Self>, error: Option<String>, max: Duration, now: Instant) -> Self {
        let (failures, earlier) = previous.map_or((0, None), |previous| (previous.failures, previous.error));
        let delay = Backoff::new(MIN_BACKOFF, max).delay(failures);
        Self { failures: failures.saturating_add(1), due: now + delay, error: error.or(earlier) }
    }
}

#[derive(Debug, Default)]
pub struct Queue {
    waiting: VecDeque<BlobHash>,
    is_waiting: HashSet<BlobHash>,
    /// The value is whether the hash was offered again since its attempt started.
    in_flight: HashMap<BlobHash, bool>,
    failed: BTreeMap<BlobHash, RetryState>,
    outage: Option<RetryState>,
    scan_due: Option<Instant>,
}

impl Queue {
    /// Adds a hash that may need a vote. One that has failed keeps its backoff.
    pub fn offer(&mut self, hash: BlobHash, now: Instant) {
        if let Some(is_stale) = self.in_flight.get_mut(&hash) {
            *is_stale = true;
        } else if self.failed.contains_key(&hash) || self.is_waiting.contains(&hash) {
        } else if self.waiting.len() < MAX_WAITING {
            self.is_waiting.insert(hash);
            self.waiting.push_back(hash);
        } else {
            self.request_scan(now);
        }
    }

    /// Adds a hash whose votes have changed. It skips its backoff, because it may need no vote any more.
    pub fn recheck(&mut self, hash: BlobHash, now: Instant) {
        if let Some(backoff) = self.failed.get_mut(&hash) {
            backoff.due = now;
        }
        self.offer(hash, now);
    }

    /// Asks for a scan that starts no later than `at`.
    pub fn request_scan(&mut self, at: Instant) {
        self.scan_due = Some(self.scan_due.map_or(at, |due| due.min(at)));
    }

    pub fn scan_due(&self) -> Option<Instant> {
        self.scan_due
    }

    pub fn begin_scan(&mut self) {
        self.scan_due = None;
    }

    pub fn has_room_for_scan(&self) -> bool {
        self.waiting.len() < SCAN_WATERMARK
    }

    /// The next hash to attempt. The caller reports the outcome with [`Self::finish`].
    pub fn start(&mut self, now: Instant) -> Option<BlobHash> {
        if !self.has_slot() || self.outage.as_ref().is_some_and(|outage| outage.due > now) {
            return None;
        }
        let retry = self.next_retry().filter(|(due, _)| *due <= now).map(|(_, hash)| hash);
        let hash = retry.or_else(|| self.waiting.pop_front())?;
        self.is_waiting.remove(&hash);
        self.in_flight.insert(hash, false);
        Some(hash)
    }

    /// When [`Self::start`] has more, unless something is offered or finishes first.
    pub fn next_due(&self) -> Option<Instant> {
        let retry = self.next_retry().map(|(due, _)| due);
        let outage = self.outage.as_ref().map(|outage| outage.due);
        let due = if self.waiting.is_empty() { retry.and(retry.max(outage)) } else { outage };
        due.filter(|_| self.has_slot())
    }

    pub fn finish(&mut self, hash: BlobHash, outcome: Outcome, now: Instant) {
        let is_stale = self.in_flight.remove(&hash).unwrap_or_default();
        if matches!(outcome, Outcome::Recorded | Outcome::Failed(_)) {
            self.outage = None;
        }
        match outcome {
            Outcome::Recorded | Outcome::Skipped => {
                self.failed.remove(&hash);
                if is_stale {
                    self.offer(hash, now);
                }
            }
            Outcome::Deferred => self.fail(hash, None, now),
            Outcome::Failed(error) => self.fail(hash, Some(error), now),
            Outcome::Unreachable(error) => {
                // Requests that were in flight together count as one failure.
                if self.outage.as_ref().is_none_or(|outage| outage.due <= now) {
                    self.outage = Some(RetryState::after(self.outage.take(), Some(error), MAX_OUTAGE_BACKOFF, now));
                }
                if self.failed.contains_key(&hash) {
                    self.fail(hash, None, now);
                } else {
                    self.offer(hash, now);
                }
            }
        }
        if self.pending() == 0 {
            self.outage = None;
        }
    }

    /// Hashes that wait, are in flight or will be retried.
    pub fn pending(&self) -> usize {
        self.waiting.len() + self.failed.len() + self.in_flight.len() - self.retries_in_flight()
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Why pending objects have no vote.
    pub fn error(&self) -> Option<String> {
        if let Some(outage) = &self.outage {
            return outage.error.clone();
        }
        let mut errors = self.failed.values().filter_map(|backoff| backoff.error.as_deref());
        Some(match (errors.next()?, errors.count()) {
            (first, 0) => first.to_owned(),
            (first, more) => format!("{first} (and {more} more)"),
        })
    }

    /// During an outage, one request at a time probes for a validator.
    fn has_slot(&self) -> bool {
        self.in_flight.len() < if self.outage.is_some() { 1 } else { MAX_IN_FLIGHT }
    }

    fn retries_in_flight(&self) -> usize {
        self.in_flight.keys().filter(|hash| self.failed.contains_key(hash)).count()
    }

    fn next_retry(&self) -> Option<(Instant, BlobHash)> {
        if self.retries_in_flight() >= MAX_RETRIES_IN_FLIGHT {
            return None;
        }
        let idle = self.failed.iter().filter(|(hash, _)| !self.in_flight.contains_key(hash));
        idle.map(|(hash, backoff)| (backoff.due, *hash)).min()
    }

    fn fail(&mut self, hash: BlobHash, error: Option<String>, now: Instant) {
        let previous = self.failed.remove(&hash);
        if self.failed.len() < MAX_FAILED {
            self.failed.insert(hash, RetryState::after(previous, error, MAX_BACKOFF, now));
        } else {
            self.request_scan(now + OVERFLOW_BACKOFF);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: usize) -> BlobHash {
        format!("{number:064x}").parse().unwrap()
    }

    fn start_all(queue: &mut Queue, now: Instant) -> Vec<BlobHash> {
        std::iter::from_fn(|| queue.start(now)).collect()
    }

    #[test]
    fn failing_objects_are_bounded_and_leave_slots_for_new_ones() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for number in 0..MAX_FAILED + 10 {
            queue.offer(hash(number), now);
            assert_eq!(start_all(&mut queue, now), [hash(number)]);
            queue.finish(hash(number), Outcome::Failed("garbled".into()), now);
        }
        assert_eq!((queue.pending(), queue.scan_due()), (MAX_FAILED, Some(now + OVERFLOW_BACKOFF)));
        assert_eq!(queue.error().unwrap(), format!("garbled (and {} more)", MAX_FAILED - 1));
        assert_eq!(queue.next_due(), Some(now + MIN_BACKOFF));

        let later = now + MIN_BACKOFF;
        assert_eq!(start_all(&mut queue, later).len(), MAX_RETRIES_IN_FLIGHT);
        assert_eq!(queue.next_due(), None);
        (10_000..20_000).for_each(|number| queue.offer(hash(number), later));
        assert_eq!((queue.pending(), queue.scan_due()), (MAX_FAILED + MAX_WAITING, Some(later)));
        assert_eq!(start_all(&mut queue, later), Vec::from_iter((10_000..10_004).map(hash)));
    }

    #[test]
    fn an_outage_is_probed_by_one_request_and_ends_with_a_reply() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        (0..20).for_each(|number| queue.offer(hash(number), now));
        let mut delays = Vec::new();
        for expected in [MAX_IN_FLIGHT, 1, 1, 1, 1, 1] {
            let started = start_all(&mut queue, now);
            assert_eq!(started.len(), expected);
            started.into_iter().for_each(|hash| queue.finish(hash, Outcome::Unreachable("nobody".into()), now));
            assert_eq!((queue.start(now), queue.pending(), queue.error().as_deref()), (None, 20, Some("nobody")));
            let due = queue.next_due().unwrap();
            delays.push((due - now).as_millis());
            now = due;
        }
        assert_eq!(delays, [250, 500, 1000, 2000, 4000, 4000]);
        let probe = queue.start(now).unwrap();
        queue.finish(probe, Outcome::Recorded, now);
        assert_eq!((start_all(&mut queue, now).len(), queue.error()), (MAX_IN_FLIGHT, None));
    }

    #[test]
    fn a_change_is_not_lost_and_only_a_vote_skips_the_backoff() {
        let (mut queue, now, one) = (Queue::default(), Instant::now(), hash(1));
        queue.offer(one, now);
        assert_eq!(queue.start(now), Some(one));
        queue.offer(one, now);
        assert_eq!(queue.start(now), None);
        queue.finish(one, Outcome::Skipped, now);
        assert_eq!(queue.start(now), Some(one));

        queue.finish(one, Outcome::Failed("timeout".into()), now);
        queue.offer(one, now);
        assert_eq!(queue.start(now), None);
        queue.recheck(one, now);
        assert_eq!(queue.start(now), Some(one));
        queue.finish(one, Outcome::Skipped, now);
        assert_eq!((queue.pending(), queue.error(), queue.next_due(), queue.scan_due()), (0, None, None, None));
    }
}
