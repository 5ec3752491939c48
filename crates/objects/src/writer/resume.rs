//! What a failed attempt to store an object leaves to the next, so that nothing is fetched twice. It outlives
//! connections but not the process, and ends when the object is stored or no longer wanted.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rhio_blobs::blocks::BlockHashes;
use rhio_blobs::bucket::{Part, Upload};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_net::savings::Savings;

use crate::store::partial::{PartialObject, PartialObjects};

/// With this many objects, a further one that fails keeps nothing.
const MAX_OBJECTS: usize = 1024;

/// One subscription's, by the author's key.
#[derive(Default)]
pub struct ResumeStates(Mutex<HashMap<ObjectKey, Arc<ResumeState>>>);

pub struct ResumeState {
    hash: BlobHash,
    /// A piece is verified only for this size.
    size: u64,
    pub content: Arc<PartialObject>,
    /// The latest block hashes of a delta transfer.
    pub window: Mutex<Option<Arc<Window>>>,
    /// An upload's id and its confirmed parts, which its checkpoint may not have yet.
    parts: Mutex<(String, Vec<Part>)>,
    /// The bytes that the destination has acknowledged.
    stored: AtomicU64,
    /// The most bytes that were stored or kept at the end of an attempt.
    furthest: AtomicU64,
    /// How many bytes each unfinished part had when it last failed, by its offset.
    failed_parts: Mutex<HashMap<u64, u64>>,
    /// In this attempt, a part has failed again without getting further.
    is_stuck: AtomicBool,
}

/// The verified hashes of a range of blocks.
pub struct Window {
    pub blocks: Range<u64>,
    pub hashes: BlockHashes,
    /// Counts the bytes that the peer which sent them did not have to send.
    pub savings: Savings,
}

impl ResumeStates {
    /// The state of this version. That of another version is dropped.
    pub fn begin(&self, put: &Put, partial_objects: &Arc<PartialObjects>) -> Arc<ResumeState> {
        let mut states = self.0.lock();
        if let Some(state) = states.get(&put.key).filter(|state| state.hash == put.hash && state.size == put.size) {
            state.content.allow_disk(true);
            return Arc::clone(state);
        }
        let state = Arc::new(ResumeState {
            hash: put.hash,
            size: put.size,
            content: partial_objects.create(),
            window: Mutex::default(),
            parts: Mutex::default(),
            stored: AtomicU64::new(0),
            furthest: AtomicU64::new(0),
            failed_parts: Mutex::default(),
            is_stuck: AtomicBool::new(false),
        });
        states.insert(put.key.clone(), Arc::clone(&state));
        state
    }

    /// Ends a failed attempt. Returns whether it got further than every earlier one. What the other parts receive
    /// beside a stuck one does not count, because it would hide the failure and prevent the backoff.
    pub fn fail(&self, key: &ObjectKey) -> bool {
        let mut states = self.0.lock();
        let Some(state) = states.get(key) else { return false };
        let reached = state.stored.load(Ordering::Relaxed) + state.content.size();
        let has_advanced = reached > state.furthest.fetch_max(reached, Ordering::Relaxed);
        if reached == 0 || states.len() > MAX_OBJECTS {
            states.remove(key);
            return false;
        }
        !state.is_stuck.swap(false, Ordering::Relaxed) && has_advanced
    }

    pub fn remove(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }

    /// Keeps the versions that are still wanted.
    pub fn retain(&self, is_wanted: impl Fn(&ObjectKey, &BlobHash) -> bool) {
        let versions: Vec<_> = self.0.lock().iter().map(|(key, state)| (key.clone(), state.hash)).collect();
        versions.iter().filter(|(key, hash)| !is_wanted(key, hash)).for_each(|(key, _)| self.remove(key));
    }

    /// Keeps each object off the disk until its next attempt.
    pub fn free_disk_space(&self) {
        self.0.lock().values().for_each(|state| state.content.allow_disk(false));
    }
}

impl ResumeState {
    /// The destination has acknowledged this range.
    pub fn record_stored(&self, range: &Range<u64>) {
        self.content.remove(range);
        self.stored.fetch_add(range.end - range.start, Ordering::Relaxed);
        self.failed_parts.lock().remove(&range.start);
    }

    /// The download of this range has failed.
    pub fn record_failed(&self, range: &Range<u64>) {
        let kept = self.content.size_in(range);
        if self.failed_parts.lock().insert(range.start, kept) >= Some(kept) {
            self.is_stuck.store(true, Ordering::Relaxed);
        }
    }

    pub fn record_part(&self, upload: &Upload, part: &Part) {
        let mut parts = self.parts.lock();
        if parts.0 != upload.id {
            *parts = (upload.id.clone(), Vec::new());
        }
        parts.1.retain(|other| other.number != part.number);
        parts.1.push(part.clone());
    }

    pub fn parts(&self, upload: &Upload) -> Vec<Part> {
        let parts = self.parts.lock();
        if parts.0 == upload.id { parts.1.clone() } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use rhio_blobs::outboard::OutboardStore;
    use rhio_core::object::Attributes;

    use super::*;
    use crate::store::spool::Spool;

    #[test]
    fn other_parts_do_not_hide_a_part_that_keeps_failing() {
        let dir = tempfile::tempdir().unwrap();
        let objects = PartialObjects::new(Spool::new(OutboardStore::open(dir.path()).unwrap()));
        let put = Put {
            key: ObjectKey::new("k").unwrap(),
            hash: BlobHash::from_bytes([0; 32]),
            size: 20,
            modified: 0,
            etag: String::new(),
            attributes: Attributes::keep([]),
        };
        let states = ResumeStates::default();
        let receive_and_fail = |offset| {
            let state = states.begin(&put, &objects);
            state.content.insert(offset, "x".into());
            state.record_failed(&(0..10));
            states.fail(&put.key)
        };
        assert_eq!([10, 11, 0, 1, 12].map(receive_and_fail), [true, false, true, true, false]);
    }
}
