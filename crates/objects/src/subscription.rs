//! A subscription to another node's bucket: its settings, and what its worker shares with other tasks.
//!
//! The worker follows the catalog, and keeps a [`TransferPlan`] of the outstanding work. `fetch` selects all keys,
//! pinned prefixes, or this node's share of a shard (a group that divides the keys).
//!
//! [`Resync`] passes `rhio resync` requests to the worker, and their results back. A resync lists the destination
//! bucket, and fetches the missing objects again.

pub mod handover;
pub mod journal;
pub mod keys;
pub(crate) mod losses;
pub mod mirror;
pub mod no_bucket;
pub mod pins;
pub mod queries;
pub mod selection;
pub(crate) mod sources;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use handover::Handover;
use journal::JournalState;
use keys::KeyMap;
use losses::{EMPTIED_NOTICE, Losses, ROLLBACK_NOTICE};
use mirror::{BucketPair, MirrorState};
use parking_lot::Mutex;
use pins::Pins;
use queries::QueryHandle;
use rhio_api::model::HeldBack;
use rhio_blobs::bucket::Bucket;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::catalog::Put;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::settings::router::{Deletes, Fetch, KeyPatterns, SubscribeBucket};
use rhio_objects_proto::shard::Shard;
use rhio_objects_proto::subscriber::transfer_plan::{AdmissionCounts, Lag, Selector, TransferPlan, UnconfirmedDeletes};
use rhio_objects_proto::writer::bucket::{BucketCapabilities, WriteObservations, WriteStrategy};
use rhio_replication::control::Control;
use rhio_replication::logs::replica::LogReplicas;
use rhio_replication::runtime::supervisor::Supervised;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::diagnostic::Diagnostic;
use rhio_replication::status::{Count, EntryStatus};
use selection::Selection;
use sources::Sources;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::error_span;
use tracing::field::Empty;

use super::bucket::probe::Overlap;
use super::bucket::{self, commit_markers};
use super::failures::ObjectFailures;
use super::fencing::journal::key_id;
use super::validation::Candidate;

#[derive(Debug)]
pub struct BucketSubscription {
    /// The source bucket's name.
    pub remote: String,
    /// The destination bucket. It takes local keys, and lists only this subscription's. Without `local_bucket` it is
    /// [`no_bucket::NoBucket`].
    pub bucket: Arc<dyn Bucket>,
    /// A missing destination bucket is created.
    pub create: bool,
    /// This node has created the bucket since the worker last read its generation.
    pub has_new_bucket: AtomicBool,
    pub keys: KeyMap,
    pub author: PublicKey,
    pub fetch: Fetch,
    /// What `fetch` selects, without the pins.
    configured: Selection,
    pub pins: Pins,
    pub deletes: Deletes,
    /// A mass overwrite waits for confirmation (`overwrites: hold`).
    guards_overwrites: bool,
    /// So do the changes of a source that has gone back in time, however few.
    guards_rollbacks: bool,
    pub mirror: Option<MirrorState>,
    /// A change restarts the worker, which then retries the objects that wait for it.
    pub exclusive: bool,
    /// Only content that the nodes have voted valid is stored (`require: valid`).
    pub requires_valid: bool,
    /// New versions reuse the unchanged blocks of stored ones.
    pub delta: bool,
    pub commit_markers: Option<KeyPatterns>,
    /// Signalled when the operator confirms a mass delete, which the worker holds back until then.
    pub(crate) deletes_confirmed: Notify,
    /// The local copies of the author's catalogs.
    pub catalog_copies: LogReplicas,
    /// How much of them is in the destination bucket, for `rhio restore`.
    pub journal: JournalState,
    /// The peers that read those copies.
    pub access_list: AccessList,
    /// The peers that content can be fetched from.
    pub sources: Arc<Sources>,
    /// The objects that wait to be fetched. Zero while paused.
    pub backlog: watch::Sender<Lag>,
    pub queries: QueryHandle,
    pub resync: Resync,
    /// Stored objects that have vanished from the destination.
    pub losses: Arc<Losses>,
    /// Some keys that a former leader was writing cannot be rechecked yet. Receipts wait meanwhile.
    pub awaits_rechecks: watch::Sender<bool>,
    /// The deletion of copies that other shard members now own.
    pub handover: Handover,
    /// Objects that are not replicated, with the reasons.
    pub failures: ObjectFailures,
    /// Findings about the whole subscription, by the setting that they concern.
    pub notices: ObjectFailures,
    /// The checks whether the destination is the author's own bucket, and whether each found it. Locked during a check.
    pub overlaps: tokio::sync::Mutex<Vec<(Overlap, bool)>>,
    /// Locked while a probe object that another subscriber checks for is in the bucket.
    pub marker: tokio::sync::Mutex<()>,
    pub control: Control,
    pub status: EntryStatus,
    pub stop: CancellationToken,
    pub snapshot: Mutex<Snapshot>,
}

/// The worker's state, as it last published it.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// Its slot: the number under which its state is stored, among the subscriptions with its bucket and local prefix.
    pub slot: usize,
    stored: Count,
    screened: AdmissionCounts,
    /// The plan holds a mass delete or a mass overwrite.
    pub holds_deletes: bool,
    /// The plan has every entry that the provider has announced.
    pub has_whole_catalog: bool,
    /// The newest catalog, and which of its entries are complete.
    progress: Option<(LogId, Progress)>,
    /// The server's capabilities that writes have shown.
    pub detected: BucketCapabilities,
    /// Transfer rates and HEAD results, which affect the write strategy.
    pub observed: WriteObservations,
}

/// How messages refer to a subscription. `local` is empty without a local bucket.
pub fn title(remote: &str, author: &str, local: &str) -> String {
    let into = if local.is_empty() { String::new() } else { format!(" into bucket '{local}'") };
    format!("subscription to bucket '{remote}' from {author}{into}")
}

impl BucketSubscription {
    pub fn new(
        entry: &SubscribeBucket,
        bucket: Arc<dyn Bucket>,
        author: PublicKey,
        me: PublicKey,
        stop: CancellationToken,
    ) -> Self {
        let keys = KeyMap::of(entry);
        let (remote, local) = keys.source_and_destination(&entry.remote_bucket, bucket.name());
        let id = format!("subscription:bucket:{remote}:{local}:{}", author.short());
        let span = error_span!(parent: None, "subscription", subscription = %id, bucket = %bucket.name(), peer = %author, peer_name = Empty);
        let status = EntryStatus::new(id, title(&remote, &author.short(), &local), span);
        Self {
            remote: entry.remote_bucket.clone(),
            bucket,
            create: entry.create,
            has_new_bucket: AtomicBool::new(false),
            keys,
            author,
            fetch: entry.fetch.clone(),
            configured: Selection::of(&entry.fetch, me),
            pins: Pins::new(status.state_key()),
            deletes: entry.deletes,
            guards_overwrites: entry.holds_overwrites(),
            guards_rollbacks: entry.holds_rollbacks(),
            mirror: entry.mirror.then(MirrorState::default),
            exclusive: entry.exclusive,
            requires_valid: entry.requires_valid,
            delta: entry.delta,
            commit_markers: entry.commit_markers.clone(),
            deletes_confirmed: Notify::new(),
            catalog_copies: LogReplicas::default(),
            journal: JournalState::default(),
            access_list: AccessList::new(AllowedPeers::Listed(BTreeSet::new())),
            sources: Arc::default(),
            backlog: watch::Sender::default(),
            queries: QueryHandle::default(),
            resync: Resync::default(),
            losses: Arc::default(),
            awaits_rechecks: watch::Sender::default(),
            handover: Handover::default(),
            failures: ObjectFailures::default(),
            notices: ObjectFailures::default(),
            overlaps: Default::default(),
            marker: Default::default(),
            control: Control::new(status.clone()),
            status,
            stop,
            snapshot: Mutex::default(),
        }
    }

    /// Whether it can keep running for this configuration entry, provided that the author is the same.
    pub fn matches_config(&self, entry: &SubscribeBucket) -> bool {
        self.remote == entry.remote_bucket
            && self.bucket.name() == entry.local_bucket.as_deref().unwrap_or_default()
            && self.create == entry.create
            && self.fetch == entry.fetch
            && self.keys == KeyMap::of(entry)
            && self.delta == entry.delta
            && self.deletes == entry.deletes
            && self.guards_overwrites == entry.holds_overwrites()
            && self.guards_rollbacks == entry.holds_rollbacks()
            && self.exclusive == entry.exclusive
            && self.requires_valid == entry.requires_valid
            && self.commit_markers == entry.commit_markers
    }

    /// The plan before the first catalog entry.
    pub fn plan(&self) -> TransferPlan {
        TransferPlan::new(self.deletes)
            .with_prefix(&self.keys.prefix)
            .with_markers(commit_markers(self.commit_markers.as_ref()))
            .with_screening(self.requires_valid)
            .with_overwrite_guard(self.guards_overwrites)
            .with_rollback_guard(self.guards_rollbacks)
            .with_selector(Arc::new(self.selection()))
    }

    pub fn has_bucket(&self) -> bool {
        !self.bucket.name().is_empty()
    }

    pub fn follows_deletes(&self) -> bool {
        self.deletes == Deletes::Follow
    }

    /// Whether the other site has to store what is written here, and delete what is deleted here. With `deletes: keep`,
    /// either site may keep what the other one has deleted.
    pub fn is_exact_mirror(&self) -> bool {
        self.mirror.is_some() && self.follows_deletes()
    }

    pub fn takes_pins(&self) -> bool {
        self.fetch == Fetch::OnDemand && self.has_bucket()
    }

    fn selection(&self) -> Selection {
        match &self.configured {
            Selection::Pins(_) => Selection::Pins(self.pins.list()),
            fixed => fixed.clone(),
        }
    }

    /// Whether it replicates this key of the author's.
    pub fn selects(&self, key: &str) -> bool {
        self.keys.covers(key) && (self.configured.selects(key) || self.pins.covers(key))
    }

    /// Whether the pins have changed since this plan was made.
    pub fn is_outdated(&self, plan: &TransferPlan) -> bool {
        self.selection().encode() != plan.selection()
    }

    /// A digest of the settings that decide which of the author's deletes apply.
    pub fn delete_settings(&self) -> u64 {
        let selection = blake3::hash(&self.selection().encode()).to_hex();
        let deletes = if self.follows_deletes() { "follow" } else { "keep" };
        key_id(&[&selection, deletes, &self.keys.prefix])
    }

    /// The group with which it shares the bucket. It is fixed for the life of the subscription.
    pub fn shard(&self) -> Option<Shard> {
        if let Selection::Shard(_, shard) = &self.configured { Some(shard.clone()) } else { None }
    }

    /// The destination bucket, with the prefix of its local keys.
    pub fn destination(&self) -> String {
        self.keys.destination(self.bucket.name())
    }

    /// Whether it replicates every key. Only then is it offered to other readers: advertisements cannot name a
    /// selection, so they would wait for objects that it never gets.
    pub fn is_full_replica(&self) -> bool {
        self.keys.prefix.is_empty() && self.fetch == Fetch::All && !self.requires_valid
    }

    /// Publishes the plan's state. `catalog` is the log that it follows.
    pub fn publish_plan(&self, catalog: Option<LogId>, plan: &TransferPlan) {
        let backlog = if self.control.is_paused() { Lag::default() } else { plan.lag() };
        self.backlog.send_if_modified(|before| std::mem::replace(before, backlog) != backlog);
        let mut snapshot = self.snapshot.lock();
        snapshot.stored = Count { messages: plan.stored_objects() as u64, bytes: plan.stored_bytes() };
        snapshot.screened = plan.screened();
        if let Some(log) = catalog {
            // A partial replica advertises no progress, because that includes the entries that it has skipped.
            let advertised = if self.is_full_replica() { plan.progress().told() } else { Progress::default() };
            snapshot.progress = Some((log, advertised));
        }
    }

    /// What `require: valid` holds back; `None` without it.
    pub fn held_back(&self) -> Option<HeldBack> {
        let AdmissionCounts { pending, denied, .. } = self.snapshot.lock().screened;
        self.requires_valid.then_some(HeldBack { undecided: pending, invalid: denied })
    }

    /// Describes an object that the destination stores, for content validation.
    pub fn stored_candidate(&self, put: &Put) -> Candidate {
        let local = (self.bucket.name().to_owned(), format!("{}{}", self.keys.local_prefix, put.key));
        Candidate::of(self.author, &self.remote, put, Some(local))
    }

    /// Describes an object that the destination does not store, for content validation.
    pub fn remote_candidate(&self, put: &Put) -> Candidate {
        Candidate::of(self.author, &self.remote, put, None)
    }

    /// Whether a mass overwrite or delete awaits confirmation. A delete may be of copies, of originals, or in the destination.
    pub fn holds_deletes(&self) -> bool {
        self.holds_deletes_of_copies() || self.mirror.as_ref().is_some_and(|it| it.guard.lock().held().is_some())
    }

    fn holds_deletes_of_copies(&self) -> bool {
        self.notices.get(EMPTIED_NOTICE).is_some() || self.snapshot.lock().holds_deletes
    }

    /// The moved objects that the destination has lost, unless the operator has accepted that.
    pub fn lost_moves(&self) -> Option<Diagnostic> {
        self.notices.get(ROLLBACK_NOTICE)
    }

    pub fn accept_lost_moves(&self) {
        self.losses.moved.is_accepted.store(true, Ordering::SeqCst);
        self.losses.moved.check_due.notify_one();
    }

    pub fn confirm_deletes(&self) {
        self.mirror.iter().for_each(|mirror| mirror.guard.lock().confirm());
        if self.holds_deletes_of_copies() {
            self.deletes_confirmed.notify_one();
        }
    }

    /// The plan's held deletes, unless they may be echoes of this site's own changes.
    pub(crate) fn held_deletes(&self, plan: &TransferPlan) -> Option<UnconfirmedDeletes> {
        let is_real = self.mirror.as_ref().is_none_or(|mirror| mirror.holds_real_deletes.load(Ordering::Relaxed));
        plan.deletes_held().filter(|_| is_real)
    }

    /// For a request to the author.
    pub fn bucket_pair(&self) -> BucketPair {
        BucketPair { sender_bucket: self.bucket.name().to_owned(), receiver_bucket: self.remote.clone() }
    }

    pub fn catalog(&self) -> Option<LogId> {
        self.snapshot.lock().progress.as_ref().map(|(log, _)| *log)
    }

    /// The entries of a catalog whose objects peers can fetch from this node.
    pub fn servable_entries(&self, log: LogId) -> Progress {
        let snapshot = self.snapshot.lock();
        snapshot.progress.as_ref().filter(|(of, _)| *of == log).map(|(_, done)| done.clone()).unwrap_or_default()
    }

    /// The peer that serves the catalog: the author or a replica.
    pub fn provider(&self) -> Option<PublicKey> {
        self.sources.provider()
    }

    /// The author's objects in the destination bucket.
    pub fn stored(&self) -> Count {
        self.snapshot.lock().stored
    }

    /// What the destination can do, as far as it is detected.
    pub fn capabilities(&self) -> BucketCapabilities {
        let BucketCapabilities { conditional_put, matching_etags, .. } = self.snapshot.lock().detected;
        BucketCapabilities { conditional_put, matching_etags, ..bucket::capabilities(&*self.bucket) }
    }

    pub fn strategy(&self) -> WriteStrategy {
        let capabilities = self.capabilities();
        let strategy = capabilities.strategy(self.snapshot.lock().observed);
        match failpoint::setting("RHIO_TEST_LARGEST_PUT") {
            Some(size) => WriteStrategy { max_single_put: capabilities.max_put.min(size), ..strategy },
            None => strategy,
        }
    }

    /// Names the subscription in the state stream, once its worker has claimed a slot.
    pub fn id(&self) -> String {
        let slot = self.snapshot.lock().slot;
        self.slot_id(slot)
    }

    /// Names a slot of its bucket and local prefix: 16 hex digits.
    pub fn slot_id(&self, slot: usize) -> String {
        let name = match (self.bucket.name(), self.keys.local_prefix.as_str(), slot) {
            ("", ..) => format!("catalog {} {}/{}", self.author, self.remote, self.keys.prefix),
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

/// Requests are numbered from 1. A result also completes all earlier requests.
#[derive(Clone, Copy, Debug, Default)]
struct ResyncCounters {
    requested: u64,
    completed: u64,
    missing: u64,
}

/// Pending requests. They outlive a connection to the author.
#[derive(Debug, Default)]
pub struct Resync(watch::Sender<ResyncCounters>);

impl Resync {
    /// Requests a resync and returns how many objects are missing. After a timeout the request stays queued.
    pub async fn request(&self, timeout: Duration) -> Option<u64> {
        let mut results = self.0.subscribe();
        let mut id = 0;
        self.0.send_modify(|counters| {
            counters.requested += 1;
            id = counters.requested;
        });
        let completed = results.wait_for(|counters| counters.completed >= id);
        tokio::time::timeout(timeout, completed).await.ok()?.ok().map(|counters| counters.missing)
    }

    /// Waits for a pending request that is newer than `after`, and returns its id.
    pub async fn requested(&self, after: u64) -> u64 {
        let is_pending = |counters: &ResyncCounters| counters.requested > counters.completed.max(after);
        // It cannot fail while `self` holds the sender.
        self.0.subscribe().wait_for(is_pending).await.map_or(after, |counters| counters.requested)
    }

    pub fn is_pending(&self) -> bool {
        let counters = self.0.borrow();
        counters.requested > counters.completed
    }

    pub fn complete(&self, id: u64, missing: u64) {
        self.0.send_modify(|counters| *counters = ResyncCounters { completed: id, missing, ..*counters });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_stays_pending_until_its_own_result() {
        let resync = Resync::default();
        assert_eq!(resync.request(Duration::from_millis(1)).await, None);
        let worker = async {
            assert_eq!(resync.requested(1).await, 2);
            resync.complete(1, 5);
            assert_eq!(resync.requested(0).now_or_never(), Some(2));
            resync.complete(2, 7);
        };
        assert_eq!(tokio::join!(resync.request(Duration::from_secs(60)), worker).0, Some(7));
        assert_eq!(resync.requested(0).now_or_never(), None);
    }
}
