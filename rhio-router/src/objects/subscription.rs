//! A subscription to a bucket: its settings, and what its worker shares with other tasks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rhio_blobs::bucket::Bucket;
use rhio_core::catalog::landing::{Lag, Plan};
use rhio_core::catalog::progress::Progress;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::policy::Readers;
use rhio_policy::bucket::{BucketCapabilities, Observations, WriteStrategy};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::error_span;
use tracing::field::Empty;

use super::failures::ObjectFailures;
use super::{capabilities, markers};
use crate::replication::control::Control;
use crate::replication::readership::Readership;
use crate::replication::replica::LogReplicas;
use crate::runtime::supervisor::Supervised;
use crate::settings::{Deletes, KeyPatterns, SubscribeBucket};
use crate::status::{Count, EntryStatus};
use keys::KeyMap;
use queries::QueryHandle;
use resync::Resync;
use sources::Sources;

pub mod keys;
pub mod queries;
pub mod resync;
pub mod sources;

/// One subscription.
#[derive(Debug)]
pub struct BucketSubscription {
    /// The source bucket's name.
    pub remote: String,
    /// The destination bucket. It takes local keys, and lists only this subscription's.
    pub bucket: Arc<dyn Bucket>,
    pub keys: KeyMap,
    pub author: PublicKey,
    pub deletes: Deletes,
    pub commit_markers: Option<KeyPatterns>,
    /// The operator has confirmed the held deletes.
    pub confirmed: Notify,
    /// The local copies of the author's catalogs.
    pub held: LogReplicas,
    /// The peers that read those copies.
    pub readership: Readership,
    /// The peers that content can be fetched from.
    pub sources: Arc<Sources>,
    /// What is waiting to be fetched. Nothing while paused.
    pub lack: watch::Sender<Lag>,
    pub queries: QueryHandle,
    pub resync: Resync,
    /// Objects that are not replicated, with the reasons.
    pub failures: ObjectFailures,
    pub control: Control,
    pub status: EntryStatus,
    pub stop: CancellationToken,
    snapshot: Mutex<Snapshot>,
}

/// The worker's state, as it last published it.
#[derive(Debug, Default)]
struct Snapshot {
    /// See [`rhio_policy::slots`].
    slot: usize,
    stored: Count,
    holds_deletes: bool,
    /// The newest catalog, and which of its entries are complete.
    progress: Option<(LogId, Progress)>,
    detected: BucketCapabilities,
    observed: Observations,
}

impl BucketSubscription {
    pub fn new(entry: &SubscribeBucket, bucket: Arc<dyn Bucket>, author: PublicKey, stop: CancellationToken) -> Self {
        let keys = KeyMap::of(entry);
        let (remote, local) = keys.ends(&entry.remote_bucket, bucket.name());
        let id = format!("subscription:bucket:{remote}:{local}:{}", author.short());
        let span = error_span!(parent: None, "subscription", subscription = %id, bucket = %bucket.name(), peer = %author, peer_name = Empty);
        let name = format!("subscription to bucket '{remote}' from {} into bucket '{local}'", author.short());
        let status = EntryStatus::new(id, name, span);
        Self {
            remote: entry.remote_bucket.clone(),
            bucket,
            keys,
            author,
            deletes: entry.deletes,
            commit_markers: entry.commit_markers.clone(),
            confirmed: Notify::new(),
            held: LogReplicas::default(),
            readership: Readership::new(Readers::Listed(BTreeSet::new())),
            sources: Arc::default(),
            lack: watch::Sender::default(),
            queries: QueryHandle::default(),
            resync: Resync::default(),
            failures: ObjectFailures::default(),
            control: Control::new(status.clone()),
            status,
            stop,
            snapshot: Mutex::default(),
        }
    }

    /// Whether it can keep running for this entry, provided that the author is the same.
    pub fn is(&self, entry: &SubscribeBucket) -> bool {
        self.remote == entry.remote_bucket
            && self.bucket.name() == entry.local_bucket
            && self.keys == KeyMap::of(entry)
            && self.deletes == entry.deletes
            && self.commit_markers == entry.commit_markers
    }

    /// The plan before the first catalog entry.
    pub fn plan(&self) -> Plan {
        let markers = markers::commit_markers(self.commit_markers.as_ref());
        Plan::new(self.deletes).with_prefix(&self.keys.prefix).with_markers(markers)
    }

    /// The destination bucket, with the prefix of its local keys.
    pub fn destination(&self) -> String {
        self.keys.destination(self.bucket.name())
    }

    /// Whether it replicates every key. Only then is it offered to other readers: advertisements cannot name a prefix,
    /// so they would wait for objects that it never gets.
    pub fn is_full_replica(&self) -> bool {
        self.keys.prefix.is_empty()
    }

    fn snapshot(&self) -> MutexGuard<'_, Snapshot> {
        self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the plan's state. `catalog` is the log that it follows.
    pub fn show_plan(&self, catalog: Option<LogId>, plan: &Plan) {
        let backlog = if self.control.is_paused() { Lag::default() } else { plan.lag() };
        self.lack.send_if_modified(|before| std::mem::replace(before, backlog) != backlog);
        let mut snapshot = self.snapshot();
        snapshot.stored = Count { messages: plan.landed() as u64, bytes: plan.landed_bytes() };
        if let Some(log) = catalog {
            snapshot.progress = Some((log, plan.progress().told()));
        }
    }

    /// Whether deletes wait for the operator's confirmation.
    pub fn holds_deletes(&self) -> bool {
        self.snapshot().holds_deletes
    }

    pub fn set_holds_deletes(&self, holds_deletes: bool) {
        self.snapshot().holds_deletes = holds_deletes;
    }

    /// The newest known catalog.
    pub fn catalog(&self) -> Option<LogId> {
        self.snapshot().progress.as_ref().map(|(log, _)| *log)
    }

    /// The entries of a catalog whose objects peers can fetch from this node.
    pub fn settled(&self, log: LogId) -> Progress {
        let snapshot = self.snapshot();
        snapshot.progress.as_ref().filter(|(of, _)| *of == log).map(|(_, done)| done.clone()).unwrap_or_default()
    }

    /// The peer that serves the catalog: the author or a replica.
    pub fn provider(&self) -> Option<PublicKey> {
        self.sources.provider()
    }

    /// The author's objects in the destination bucket.
    pub fn here(&self) -> Count {
        self.snapshot().stored
    }

    /// What the destination can do, as far as it is detected.
    pub fn capabilities(&self) -> BucketCapabilities {
        let BucketCapabilities { conditional_put, matching_etags, .. } = self.snapshot().detected;
        BucketCapabilities { conditional_put, matching_etags, ..capabilities::of(&*self.bucket) }
    }

    /// Records a capability that a write has shown.
    pub fn detect(&self, record: impl FnOnce(&mut BucketCapabilities)) {
        record(&mut self.snapshot().detected);
    }

    /// Records something that affects the write strategy.
    pub fn observe(&self, record: impl FnOnce(&mut Observations)) {
        record(&mut self.snapshot().observed);
    }

    pub fn strategy(&self) -> WriteStrategy {
        let capabilities = self.capabilities();
        let strategy = capabilities.strategy(self.snapshot().observed);
        match failpoint::setting("RHIO_TEST_LARGEST_PUT") {
            Some(size) => WriteStrategy { max_single_put: capabilities.max_put.min(size), ..strategy },
            None => strategy,
        }
    }

    pub fn set_slot(&self, slot: usize) {
        self.snapshot().slot = slot;
    }

    /// Names the subscription in the state stream, once its worker has claimed a slot.
    pub fn id(&self) -> String {
        let slot = self.snapshot().slot;
        self.slot_id(slot)
    }

    /// Names a slot of its bucket and local prefix: 16 hex digits.
    pub fn slot_id(&self, slot: usize) -> String {
        let name = match (self.bucket.name(), self.keys.local_prefix.as_str(), slot) {
            (bucket, "", 0) => format!("bucket {bucket}"),
            (bucket, local_prefix, slot) => format!("bucket {bucket}/{slot}/{local_prefix}"),
        };
        blake3::hash(name.as_bytes()).to_hex()[..16].to_owned()
    }
}

impl Supervised for BucketSubscription {
    fn status(&self) -> &EntryStatus {
        &self.status
    }

    fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}
