//! What the tasks about buckets share: the way to the buckets, the outboards, and bounds on what goes on at once.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rhio_blobs::bucket::Bucket;
use rhio_blobs::outboard::OutboardStore;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::objects::subscriber::concurrency;
use rhio_core::objects::subscriber::transfer_plan::{MAX_LARGE_TRANSFERS, MAX_SMALL_OBJECT_SIZE};
use rhio_nats::lease::Lease;
use rhio_net::priority::Priority;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;

use super::fencing::bucket::fenced;
use crate::runtime::quotas::{Pool, Share, Taken};
use crate::status::diagnostic::Diagnostic;
use crate::status::metrics::Metrics;
use buckets::Buckets;
use checksums::Checksums;
use content_cache::ContentCache;
use serve_limits::ServeLimits;
use transfers::Transfers;

pub mod buckets;
pub mod checksums;
pub mod content_cache;
mod serve_limits;
pub mod transfers;

/// Objects from this size on are asked for in several ranges at once, and worth a line in the log.
pub const LARGE: u64 = 64 * 1024 * 1024;
/// Objects that are read and hashed at once: small ones, and large ones. Each kind waits for its own, because a large one may
/// take hours.
const MAX_IMPORTS: (usize, usize) = (16, 2);
/// Uploads at once: small ones, and large ones, which buffer up to three parts each.
const MAX_UPLOADS: (usize, usize) = (16, 4);
const _: () = assert!(MAX_LARGE_TRANSFERS < concurrency::MIN_CONCURRENCY, "small objects pass large ones");
/// KiB of content that may be under way into local buckets at once, and as much in reserve for when slow authors' content has
/// taken that; and the same for small content, which would wait for all of the other otherwise. Memory is bounded by the sum,
/// however many subscriptions there are.
const MAX_LANDING_KIB: u32 = 80 * 1024;
const MAX_SMALL_KIB: u32 = 16 * 1024;
/// Requests of one subscription that may take from the reserve at once: for large content, and for small.
pub const RESERVED_LANDINGS: [usize; 2] = [1, 2];

/// What the tasks share.
#[derive(Debug)]
pub struct ObjectStore {
    buckets: Buckets,
    lease: Lease,
    /// Hash trees of published and replicated objects.
    pub outboards: OutboardStore,
    /// What was just hashed.
    pub fresh: ContentCache,
    /// Whether buckets give what they have.
    pub sums: Checksums,
    /// What goes on.
    pub transfers: Transfers,
    /// One permit for each object that is read and hashed.
    imports: Semaphore,
    large_imports: Semaphore,
    small_uploads: Arc<Semaphore>,
    large_uploads: Arc<Semaphore>,
    served: ServeLimits,
    /// One permit for each KiB that may be under way.
    landing: Pool,
    small_landing: Pool,
    /// Outboards that are made again just now, and why that has failed.
    pub(crate) rebuilding: Mutex<HashMap<BlobHash, watch::Receiver<Option<Diagnostic>>>>,
    /// The bucket and the local key prefix of each configured subscription.
    destinations: RwLock<BTreeSet<(String, String)>>,
    /// The bucket and the `backup_prefix` of each that has one.
    backups: RwLock<BTreeSet<(String, String)>>,
    /// Tasks that outlive what asked for them.
    pub tasks: TaskTracker,
    /// Ends those that may take long.
    pub(crate) stop: CancellationToken,
}

impl ObjectStore {
    /// The store of one router. The buckets and the outboards can outlive it.
    pub fn new(buckets: Buckets, outboards: OutboardStore, metrics: Arc<Metrics>) -> Self {
        Self {
            buckets,
            lease: Lease::default(),
            outboards,
            fresh: ContentCache::default(),
            sums: Checksums::default(),
            transfers: Transfers::new(metrics),
            imports: Semaphore::new(MAX_IMPORTS.0),
            large_imports: Semaphore::new(MAX_IMPORTS.1),
            small_uploads: Arc::new(Semaphore::new(MAX_UPLOADS.0)),
            large_uploads: Arc::new(Semaphore::new(MAX_UPLOADS.1)),
            served: ServeLimits::default(),
            landing: Pool::new(MAX_LANDING_KIB as usize, MAX_LANDING_KIB as usize),
            small_landing: Pool::new(MAX_SMALL_KIB as usize, MAX_SMALL_KIB as usize),
            rebuilding: Mutex::default(),
            destinations: RwLock::default(),
            backups: RwLock::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Its buckets refuse mutations once this lease is lost, and its tasks end with `stop`.
    #[must_use]
    pub fn for_term(self, lease: Lease, stop: CancellationToken) -> Self {
        Self { lease, stop, ..self }
    }

    /// A bucket. `None` when there can't be one, which is logged.
    pub fn bucket(&self, name: &str) -> Option<Arc<dyn Bucket>> {
        self.bucket_in(name, "")
    }

    /// The same, with listings and probes limited to a prefix.
    pub fn bucket_in(&self, name: &str, prefix: &str) -> Option<Arc<dyn Bucket>> {
        let found = self.buckets.find_in(name, prefix).map(|bucket| fenced(bucket, &self.lease, None));
        found
            .map_err(|reason| {
                error!(code = reason.code(), bucket = name, remedy = reason.remedy(), "cannot use bucket: {reason}")
            })
            .ok()
    }

    /// A bucket.
    ///
    /// # Errors
    /// When there can't be one: the configuration has no `s3`, or the name does not fit the server.
    pub fn find_bucket(&self, name: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        self.buckets.find(name).map(|bucket| fenced(bucket, &self.lease, None))
    }

    /// Sets the bucket and the local key prefix of each configured subscription.
    pub fn set_destinations(&self, buckets: BTreeSet<(String, String)>) {
        *self.destinations.write() = buckets;
    }

    /// Whether something is brought into a bucket.
    pub fn is_destination(&self, bucket: &str) -> bool {
        self.has_destination(bucket, |_| true)
    }

    /// Whether a subscription writes to this bucket under a prefix that `matches`.
    pub fn has_destination(&self, bucket: &str, matches: impl Fn(&str) -> bool) -> bool {
        let destinations = self.destinations.read();
        destinations.iter().any(|(name, prefix)| name == bucket && matches(prefix))
    }

    /// Sets the bucket and the `backup_prefix` of each configured subscription that has one.
    pub fn set_backups(&self, prefixes: BTreeSet<(String, String)>) {
        *self.backups.write() = prefixes;
    }

    /// Whether a key is under a subscription's `backup_prefix`.
    pub fn is_backup(&self, bucket: &str, local_key: &str) -> bool {
        self.backups.read().iter().any(|(name, prefix)| name == bucket && local_key.starts_with(prefix))
    }

    /// Waits until one more upload of this size may start. `None` when the node stops.
    pub async fn may_upload(&self, size: Option<u64>) -> Option<OwnedSemaphorePermit> {
        let uploads = if size.is_some_and(|size| size <= MAX_SMALL_OBJECT_SIZE) {
            &self.small_uploads
        } else {
            &self.large_uploads
        };
        self.stop.run_until_cancelled(Arc::clone(uploads).acquire_owned()).await?.ok()
    }

    /// Waits until one more object of this size may be read and hashed.
    ///
    /// # Errors
    /// When the node stops.
    pub async fn may_import(&self, size: u64) -> Result<SemaphorePermit<'_>, AcquireError> {
        if size < LARGE { self.imports.acquire().await } else { self.large_imports.acquire().await }
    }

    /// Waits until there is memory for so many bytes on their way into a local bucket. What the subscription may take from the
    /// reserve are as many permits as [`RESERVED_LANDINGS`]. `None` when the node stops.
    pub async fn may_land(&self, [large, small]: &[Arc<Semaphore>; 2], bytes: u64) -> Option<Taken> {
        let (room, few, most) = match bytes <= MAX_SMALL_OBJECT_SIZE {
            true => (&self.small_landing, small, MAX_SMALL_KIB),
            false => (&self.landing, large, MAX_LANDING_KIB),
        };
        room.take(few, u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).clamp(1, most)).await
    }

    /// Waits until one more request of a peer may be answered. `None` when the node stops.
    pub async fn may_serve(&self, peer: PublicKey, priority: Priority) -> Option<Share> {
        self.served.take(peer, priority).await
    }

    pub(crate) fn lock_rebuilding(
        &self,
    ) -> parking_lot::MutexGuard<'_, HashMap<BlobHash, watch::Receiver<Option<Diagnostic>>>> {
        self.rebuilding.lock()
    }
}
