//! What all object tasks of a node share: the local buckets, the caches, and the limits on concurrent hashing, uploads,
//! serving and memory.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use buckets::Buckets;
use checksums::ChecksumHistory;
use content_cache::ContentCache;
use parking_lot::{Mutex, RwLock};
use partial::PartialObjects;
use rhio_blobs::bucket::Bucket;
use rhio_blobs::outboard::OutboardStore;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_core::settings::patterns;
use rhio_nats::lease::Lease;
use rhio_net::priority::Priority;
use rhio_objects_proto::subscriber::concurrency;
use rhio_objects_proto::subscriber::transfer_plan::MAX_LARGE_TRANSFERS;
use rhio_process::writers::{Unchecked, is_open_for_writing};
use rhio_replication::runtime::quotas::{Pool, PoolPermit, QuotaPermit, Quotas};
use rhio_replication::status::diagnostic::Diagnostic;
use rhio_replication::status::metrics::Metrics;
use spool::Spool;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;
use transfers::Transfers;

use super::fencing::bucket::fenced;
use super::index::IndexDir;

pub mod buckets;
pub(crate) mod checksums;
pub(crate) mod content_cache;
pub(crate) mod partial;
pub(super) mod spool;
pub mod transfers;

/// Where a bucket with `mirror` keeps the objects that a drill has written. Nothing below it is replicated.
pub const KEPT_PREFIX: &str = ".rhio-kept/";
/// From this size on, an object is read in concurrent ranges, and hashing it is logged.
pub const LARGE: u64 = 64 * 1024 * 1024;
/// Objects that are hashed concurrently. Large ones have a limit of their own, because one may take hours.
const MAX_SMALL_HASHED: usize = 16;
const MAX_LARGE_HASHED: usize = 2;
/// Concurrent uploads from clients. A large one buffers up to three parts.
const MAX_SMALL_UPLOADS: usize = 16;
const MAX_LARGE_UPLOADS: usize = 4;
const _: () = assert!(MAX_LARGE_TRANSFERS < concurrency::MIN_CONCURRENCY, "small objects pass large ones");
/// KiB of content in flight to local buckets. A reserve of the same size keeps slow authors from starving other
/// subscriptions, and small objects have separate pools so that they do not queue behind large ones. The sum bounds
/// memory for any number of subscriptions.
const MAX_LARGE_KIB: u32 = 80 * 1024;
const MAX_SMALL_KIB: u32 = 16 * 1024;
/// How many writes of one subscription may use the reserve concurrently: large ones, and small ones.
pub const RESERVED_WRITES: [usize; 2] = [1, 2];

#[derive(Debug)]
pub struct ObjectStore {
    buckets: Buckets,
    lease: Lease,
    /// The BLAKE3 hash trees (outboards) of published and replicated objects, with which peers verify ranges.
    pub outboards: OutboardStore,
    indexes: IndexDir,
    /// Content that was just hashed and is about to be sent.
    pub content_cache: ContentCache,
    /// Detects reads that do not match the server's checksum.
    pub checksums: ChecksumHistory,
    pub transfers: Transfers,
    /// What interrupted downloads have received.
    pub(crate) partial_objects: Arc<PartialObjects>,
    /// One permit for each object that is read and hashed.
    hashing: Semaphore,
    large_hashing: Semaphore,
    small_uploads: Arc<Semaphore>,
    large_uploads: Arc<Semaphore>,
    /// Peers' content requests that are served at once, in total and per peer. Each takes less than 1 MiB.
    replication_requests: Quotas,
    /// Further requests for objects that were just written, so that a backlog cannot use up their permits.
    live_requests: Quotas,
    /// Further requests, each for a bucket from which its peer is being sent nothing else.
    first_requests: Quotas,
    /// Peers' requests whose content is being looked up, before they wait for one of those permits.
    pub lookups: Quotas,
    /// Further requests for users' reads on demand.
    user_requests: Quotas,
    /// One permit for each KiB in flight.
    large_memory: Pool,
    small_memory: Pool,
    /// The outboards that are being rebuilt. Each channel closes at the end, and carries the error if there was one.
    pub(crate) rebuilding: Mutex<HashMap<BlobHash, watch::Receiver<Option<Diagnostic>>>>,
    /// The bucket and the local key prefix of each configured subscription.
    destinations: RwLock<BTreeSet<(String, String)>>,
    /// The bucket and the `backup_prefix` of each that has one.
    backups: RwLock<BTreeSet<(String, String)>>,
    /// Patterns of the buckets that subscriptions with `mirror` write to.
    mirrored: RwLock<BTreeSet<String>>,
    /// Tasks that outlive the request that started them.
    pub tasks: TaskTracker,
    /// Cancels the long-running ones.
    pub stop: CancellationToken,
}

impl ObjectStore {
    /// The store of one router. The buckets, the outboards and the indexes can outlive it.
    pub fn new(buckets: Buckets, outboards: OutboardStore, indexes: IndexDir, metrics: Arc<Metrics>) -> Self {
        Self {
            buckets,
            lease: Lease::default(),
            partial_objects: PartialObjects::new(Spool::new(outboards.clone())),
            outboards,
            indexes,
            content_cache: ContentCache::default(),
            checksums: ChecksumHistory::default(),
            transfers: Transfers::new(metrics),
            hashing: Semaphore::new(MAX_SMALL_HASHED),
            large_hashing: Semaphore::new(MAX_LARGE_HASHED),
            small_uploads: Arc::new(Semaphore::new(MAX_SMALL_UPLOADS)),
            large_uploads: Arc::new(Semaphore::new(MAX_LARGE_UPLOADS)),
            replication_requests: Quotas::new(128, 32),
            live_requests: Quotas::new(16, 8),
            first_requests: Quotas::new(32, 16),
            lookups: Quotas::new(128, 32),
            user_requests: Quotas::new(32, 16),
            large_memory: Pool::new(MAX_LARGE_KIB as usize, MAX_LARGE_KIB as usize),
            small_memory: Pool::new(MAX_SMALL_KIB as usize, MAX_SMALL_KIB as usize),
            rebuilding: Mutex::default(),
            destinations: RwLock::default(),
            backups: RwLock::default(),
            mirrored: RwLock::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// For one term as leader: its buckets refuse mutations once this lease is lost, and its tasks end with `stop`.
    #[must_use]
    pub fn for_term(self, lease: Lease, stop: CancellationToken) -> Self {
        Self { lease, stop, ..self }
    }

    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    pub fn indexes(&self) -> &IndexDir {
        &self.indexes
    }

    /// A bucket that only the leader can change, with listings and probes limited to a prefix. An error is logged.
    pub fn bucket_in(&self, name: &str, prefix: &str) -> Option<Arc<dyn Bucket>> {
        let found = self.buckets.find_in(name, prefix).map(|bucket| fenced(bucket, &self.lease, None));
        found
            .map_err(|reason| {
                error!(code = reason.code(), bucket = name, remedy = reason.remedy(), "cannot use bucket: {reason}")
            })
            .ok()
    }

    /// A bucket that only the leader can change. `fenced` gets no journal (`None`), so the next leader does not recheck
    /// its writes in flight. Fails without an `s3` section, or if the name is invalid.
    pub fn find_bucket(&self, name: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        self.buckets.find(name).map(|bucket| fenced(bucket, &self.lease, None))
    }

    /// Like [`Self::find_bucket`], for deleting one batch of an application's objects: a folder keeps its directories,
    /// and the files that may be open for writing.
    pub fn find_source(&self, name: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        match self.buckets.folder(name) {
            Some(folder) => {
                let folder = folder.keeping_link_versions().keeping_files_in_use(|path| {
                    !matches!(is_open_for_writing(path), Ok(false) | Err(Unchecked::Unsupported))
                });
                Ok(fenced(Arc::new(folder.keeping_directories()), &self.lease, None))
            }
            None => self.find_bucket(name),
        }
    }

    pub fn set_destinations(&self, buckets: BTreeSet<(String, String)>) {
        *self.destinations.write() = buckets;
    }

    /// Whether a subscription writes to this bucket under a prefix that `matches`.
    pub fn has_destination(&self, bucket: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.destinations.read().iter().any(|(name, prefix)| name == bucket && matches(prefix))
    }

    pub fn set_backups(&self, prefixes: BTreeSet<(String, String)>) {
        *self.backups.write() = prefixes;
    }

    pub fn set_mirrored(&self, patterns: BTreeSet<String>) {
        *self.mirrored.write() = patterns;
    }

    pub fn is_mirrored(&self, bucket: &str) -> bool {
        self.mirrored.read().iter().any(|pattern| patterns::matches(pattern, bucket))
    }

    /// Whether a key is under a subscription's `backup_prefix`, or was kept from a drill.
    pub fn is_backup(&self, bucket: &str, local_key: &str) -> bool {
        self.backups.read().iter().any(|(name, prefix)| name == bucket && local_key.starts_with(prefix))
            || local_key.starts_with(KEPT_PREFIX) && self.is_mirrored(bucket)
    }

    /// Waits until one more upload of this size may start. `None` when the node stops.
    pub async fn upload_permit(&self, size: Option<u64>) -> Option<OwnedSemaphorePermit> {
        let is_small = size.is_some_and(|size| size <= MAX_SMALL_OBJECT_SIZE);
        let uploads = if is_small { &self.small_uploads } else { &self.large_uploads };
        self.stop.run_until_cancelled(Arc::clone(uploads).acquire_owned()).await?.ok()
    }

    pub async fn hashing_permit(&self, size: u64) -> Result<SemaphorePermit<'_>, AcquireError> {
        if size < LARGE { self.hashing.acquire().await } else { self.large_hashing.acquire().await }
    }

    /// Waits for memory for `bytes` in flight to a local bucket. `reserved` has the subscription's [`RESERVED_WRITES`]
    /// permits. `None` when the node stops.
    pub async fn reserve_memory(&self, reserved: &[Arc<Semaphore>; 2], bytes: u64) -> Option<PoolPermit> {
        let [large, small] = reserved;
        let (pool, permits, max_kib) = match bytes <= MAX_SMALL_OBJECT_SIZE {
            true => (&self.small_memory, small, MAX_SMALL_KIB),
            false => (&self.large_memory, large, MAX_LARGE_KIB),
        };
        pool.acquire(permits, u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX).clamp(1, max_kib)).await
    }

    /// Further memory for a large write, if no other write waits for it.
    pub(crate) fn spare_memory(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        self.large_memory
            .try_acquire_open(u32::try_from(bytes.div_ceil(1024)).ok().filter(|kib| *kib <= MAX_LARGE_KIB)?)
    }

    /// Waits for a permit that the backlogs of other buckets cannot use up. `None` when the node stops.
    pub async fn first_serve_permit(&self, peer: PublicKey) -> Option<QuotaPermit> {
        self.first_requests.acquire(peer).await
    }

    /// Waits until one more request of a peer may be served. `None` when the node stops.
    pub async fn serve_permit(&self, peer: PublicKey, priority: Priority) -> Option<QuotaPermit> {
        match priority {
            Priority::History => self.replication_requests.acquire(peer).await,
            Priority::Live => tokio::select! {
                biased;
                permit = self.replication_requests.acquire(peer) => permit,
                permit = self.live_requests.acquire(peer) => permit,
            },
            Priority::User => self.user_requests.acquire(peer).await,
        }
    }
}
