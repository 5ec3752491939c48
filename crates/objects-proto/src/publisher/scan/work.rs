//! The keys in progress, and the requests that wait to be run.

use std::collections::{BTreeSet, VecDeque};

use rhio_core::object::ObjectKey;

use super::request::ScanRequest;

#[derive(Debug, Default)]
pub(super) struct Work {
    queue: VecDeque<ScanRequest>,
    /// Keys with a request or an entry that is queued, buffered or in flight, or with a delete that awaits confirmation.
    /// Listings do not schedule them again.
    busy: BTreeSet<ObjectKey>,
    /// Busy keys that got a hint, and need a HEAD afterwards.
    hinted: BTreeSet<ObjectKey>,
    /// Busy keys that are only being rechecked or moved. They are already logged, so they do not count as pending.
    rechecking: BTreeSet<ObjectKey>,
    /// The `Find` requests that are queued or in flight.
    finds: usize,
}

impl Work {
    pub fn is_busy(&self, key: &ObjectKey) -> bool {
        self.busy.contains(key)
    }

    /// Whether a key is busy with a change that is not logged yet.
    pub fn is_pending(&self, key: &ObjectKey) -> bool {
        self.is_busy(key) && !self.rechecking.contains(key)
    }

    /// The busy keys.
    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.busy.iter()
    }

    pub fn len(&self) -> usize {
        self.busy.len()
    }

    pub fn pending(&self) -> usize {
        self.busy.len() - self.rechecking.len()
    }

    pub fn finds(&self) -> usize {
        self.finds
    }

    pub fn begin(&mut self, key: ObjectKey) {
        self.busy.insert(key);
    }

    /// Makes a key busy without counting it as pending.
    pub fn begin_recheck(&mut self, key: ObjectKey) {
        self.rechecking.insert(key.clone());
        self.busy.insert(key);
    }

    pub fn end(&mut self, key: &ObjectKey) {
        self.rechecking.remove(key);
        self.busy.remove(key);
    }

    /// Remembers that a busy key needs a HEAD afterwards.
    pub fn defer_hint(&mut self, key: ObjectKey) {
        self.hinted.insert(key);
    }

    /// Forgets a key's deferred hint. Returns whether it had one.
    pub fn take_hint(&mut self, key: &ObjectKey) -> bool {
        self.hinted.remove(key)
    }

    pub fn has_requests(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn push_request(&mut self, request: ScanRequest) {
        self.finds += usize::from(matches!(request, ScanRequest::Find(_)));
        self.queue.push_back(request);
    }

    pub fn pop_request(&mut self) -> Option<ScanRequest> {
        self.queue.pop_front()
    }

    /// A request has its result, which leaves its key idle.
    pub fn end_request(&mut self, request: &ScanRequest) {
        self.finds = self.finds.saturating_sub(usize::from(matches!(request, ScanRequest::Find(_))));
        self.end(request.key());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::key;

    #[test]
    fn rechecked_key_is_busy_but_not_pending() {
        let mut work = Work::default();
        work.begin(key("new"));
        work.begin_recheck(key("logged"));
        assert_eq!((work.len(), work.pending()), (2, 1));
        assert!(work.is_busy(&key("logged")) && !work.is_pending(&key("logged")));
        work.end(&key("logged"));
        work.begin(key("logged"));
        assert!(work.is_pending(&key("logged")));
    }

    #[test]
    fn find_counts_until_its_result() {
        let mut work = Work::default();
        work.begin(key("a"));
        work.push_request(ScanRequest::Find(key("a")));
        work.push_request(ScanRequest::Witness(key("b")));
        let request = work.pop_request().unwrap();
        assert_eq!((request.key(), work.finds()), (&key("a"), 1));
        work.end_request(&request);
        assert_eq!((work.finds(), work.len()), (0, 0));
    }

    #[test]
    fn hint_outlives_the_work_and_is_taken_once() {
        let mut work = Work::default();
        work.begin(key("a"));
        work.defer_hint(key("a"));
        work.end(&key("a"));
        assert!(work.take_hint(&key("a")));
        assert!(!work.take_hint(&key("a")));
    }
}
