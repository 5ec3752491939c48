//! A subscription's destination bucket, with the caches and memory reserves that its write tasks share. It outlives
//! connections to the author.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rhio_blobs::bucket::{Bucket, Etag};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_replication::runtime::clock::now_millis;
use tokio::sync::Semaphore;

use super::admission::Admission;
use super::resume::ResumeStates;
use crate::bucket::side_files::SideFiles;
use crate::context::Context;
use crate::fencing::bucket::fenced;
use crate::fencing::suspects::Fence;
use crate::index::EntryIndex;
use crate::store::RESERVED_WRITES;
use crate::subscription::BucketSubscription;

/// The cache is cleared when it has this many entries.
const MAX_CACHED_HASHES: usize = 20_000;

pub struct Destination {
    pub cx: Arc<Context>,
    pub subscription: Arc<BucketSubscription>,
    bucket: Arc<dyn Bucket>,
    /// The same bucket, for keys under `backup_prefix`. Its writes bypass `fence`: nothing could recheck a backup.
    pub backups: Option<Arc<dyn Bucket>>,
    /// Records each write before it is sent, so that the next process can recheck the keys that were in flight against
    /// the catalog. `None` for a subscription without a bucket.
    pub fence: Option<Fence>,
    /// The file that holds the plan.
    pub index: EntryIndex,
    pub hashes: HashCache,
    /// The metadata objects of the original rhio, this project's predecessor.
    pub side_files: SideFiles,
    pub quota: Quota,
    pub admission: Admission,
    pub resume_states: ResumeStates,
    /// Permits for large and for small writes, in that order, for when others have taken the shared memory budget.
    pub reserved: [Arc<Semaphore>; 2],
    /// The same for objects that were just written, so that they do not wait for a backlog's memory.
    pub reserved_live: [Arc<Semaphore>; 2],
    /// When replicated objects were last found missing, in milliseconds since the Unix epoch; 0 for never.
    pub missing_at: AtomicU64,
}

impl Destination {
    pub fn new(cx: Arc<Context>, subscription: Arc<BucketSubscription>) -> Self {
        let [reserved, reserved_live] = [RESERVED_WRITES; 2].map(|all| all.map(|max| Arc::new(Semaphore::new(max))));
        let fence = subscription.has_bucket().then(|| {
            let local_prefix = subscription.keys.local_prefix.clone();
            Fence::new(Arc::clone(&cx.state), cx.lease.clone(), local_prefix, subscription.awaits_rechecks.clone())
        });
        let index = cx.store.indexes().entry(subscription.status.id()).with_status(&subscription.status);
        let journal = fence.as_ref().map(|fence| Arc::clone(&fence.journal));
        let bucket = fenced(Arc::clone(&subscription.bucket), &cx.lease, journal);
        let backups =
            subscription.keys.backup_prefix.as_ref().and_then(|prefix| cx.store.bucket_in(bucket.name(), prefix));
        // The original rhio stores objects under the author's keys, so none below a local prefix is this subscription's.
        let side_files = match subscription.keys.local_prefix.is_empty() {
            true => SideFiles::new(&cx.store, bucket.name(), &subscription.keys.prefix),
            false => SideFiles::default(),
        };
        Self {
            cx,
            subscription,
            bucket,
            backups,
            fence,
            index,
            hashes: Default::default(),
            side_files,
            quota: Default::default(),
            admission: Default::default(),
            resume_states: Default::default(),
            reserved,
            reserved_live,
            missing_at: Default::default(),
        }
    }

    pub fn bucket(&self) -> &dyn Bucket {
        &*self.bucket
    }

    /// This time is in the id of the NATS message that announces a stored object, so a restored one is no duplicate.
    pub fn mark_missing(&self) {
        self.missing_at.store(now_millis(), Ordering::Relaxed);
    }
}

/// Whether a version of an object has a hash, so that it is read only once.
#[derive(Default)]
pub struct HashCache(Mutex<HashMap<ObjectKey, (Etag, BlobHash, bool)>>);

impl HashCache {
    pub fn get(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash) -> Option<bool> {
        self.0.lock().get(key).filter(|cached| cached.0 == *etag && cached.1 == *hash).map(|cached| cached.2)
    }

    /// The hash that this version is known to have.
    pub fn content(&self, key: &ObjectKey, etag: &Etag) -> Option<BlobHash> {
        self.0.lock().get(key).filter(|cached| cached.0 == *etag && cached.2).map(|cached| cached.1)
    }

    pub fn insert_match(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash) {
        self.insert(key, etag, hash, true);
    }

    pub fn insert_mismatch(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash) {
        self.insert(key, etag, hash, false);
    }

    pub fn insert(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash, matches: bool) {
        let mut cache = self.0.lock();
        if cache.len() >= MAX_CACHED_HASHES {
            cache.clear();
        }
        cache.insert(key.clone(), (etag.clone(), *hash, matches));
    }
}

/// The size of the smallest object that did not fit into the bucket, and the server's error.
#[derive(Default)]
pub struct Quota(Mutex<Option<(u64, String)>>);

impl Quota {
    pub fn rejected(&self, size: u64, error: String) {
        let mut smallest = self.0.lock();
        if smallest.as_ref().is_none_or(|(limit, _)| size <= *limit) {
            *smallest = Some((size, error));
        }
    }

    pub fn accepted(&self, size: u64) {
        self.0.lock().take_if(|(limit, _)| size >= *limit);
    }

    /// The error to expect for an object of this size.
    pub fn expected_error(&self, size: u64) -> Option<String> {
        self.0.lock().as_ref().filter(|(limit, _)| size >= *limit).map(|(_, error)| error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_larger_than_a_rejected_one_is_expected_to_fail() {
        let quota = Quota::default();
        for (size, error) in [(5, "first"), (3, "second"), (4, "third")] {
            quota.rejected(size, error.to_owned());
        }
        assert_eq!((quota.expected_error(2), quota.expected_error(3).as_deref()), (None, Some("second")));
        quota.accepted(2);
        assert!(quota.expected_error(9).is_some());
        quota.accepted(3);
        assert_eq!(quota.expected_error(9), None);
    }
}
