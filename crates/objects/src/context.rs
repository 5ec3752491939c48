//! What all tasks that work on buckets share: the node's identity, connections and settings, and the [`Registry`] of
//! its running publications and subscriptions.
//!
//! A `LogId` names a catalog, the signed log of a bucket's changes. A full replica stores all of a bucket's objects.
//! The members of a shard divide the keys among themselves, and each stores only the objects that it owns.

use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::object::ObjectKey;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::settings::patterns::matches;
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::state::StateStore;
use rhio_objects_proto::succession::SiteRole;
use rhio_replication::logs::replica::LogReplica;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::blob_requests::BlobRequests;
use super::inventory_counts::InventoryCounts;
use super::partial_readers::PartialReaders;
use super::publication::BucketPublication;
use super::shard_copies::ShardCopies;
use super::store::ObjectStore;
use super::subscription::BucketSubscription;
use super::validation::Validation;

const RELOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Context {
    pub me: PublicKey,
    pub key: SigningKey,
    /// For events and bucket notifications.
    pub client: Client,
    /// The JetStream stream that holds rhio's logs and checkpoints.
    pub state: Arc<StateStore>,
    pub lease: Lease,
    pub replication: Arc<rhio_replication::context::Context>,
    pub registry: Arc<Registry>,
    pub store: Arc<ObjectStore>,
    pub blob_requests: Arc<BlobRequests>,
    pub validation: Validation,
    /// The configured time between two listings of a published bucket. With `None`, the interval adapts.
    pub poll_interval: Option<Duration>,
    /// Whether `s3.events` is set.
    pub has_notifications: bool,
    /// The minimum age of an object before it is read.
    pub settle: Duration,
    /// When the router started, in milliseconds since the Unix epoch.
    pub started: u64,
}

impl Context {
    /// Identifies the server run or replica set that stores the state stream. If it changes, acknowledged writes may be
    /// lost.
    pub fn state_server(&self) -> String {
        self.state.storage_id(self.client.server_id())
    }

    /// Whether the bucket's changes may enter its catalog. Those of a drill may not.
    pub fn is_publishing(&self, bucket: &str) -> bool {
        self.registry.role().publishes() || !self.store.is_mirrored(bucket)
    }

    pub(crate) async fn await_publishing(&self, bucket: &str) {
        let mut roles = self.registry.roles();
        while !self.is_publishing(bucket) {
            // A reload may also take `mirror` from the bucket.
            let _ = timeout(RELOAD_POLL_INTERVAL, roles.changed()).await;
        }
    }
}

/// The patterns that select the published buckets.
#[derive(Debug, Default)]
pub struct PublishedPatterns {
    pub readers: Vec<(String, AllowedPeers)>,
    /// Each bucket that they select has its publication.
    pub is_expanded: bool,
}

impl PublishedPatterns {
    /// Whether one would publish `bucket` to `peer` once a listing finds it.
    pub fn admit(&self, bucket: &str, peer: &PublicKey) -> bool {
        self.readers.iter().any(|(pattern, readers)| matches(pattern, bucket) && readers.admit(peer))
    }
}

/// The running bucket publications and subscriptions, each in the order of the configuration, and the state that must
/// outlive them when a reload replaces them.
#[derive(Debug, Default)]
pub struct Registry {
    publications: watch::Sender<Vec<Arc<BucketPublication>>>,
    subscriptions: watch::Sender<Vec<Arc<BucketSubscription>>>,
    patterns: watch::Sender<PublishedPatterns>,
    role: watch::Sender<SiteRole>,
    pub counts: InventoryCounts,
    /// Held while a subscription selects the numbered slot under which its checkpoints are stored.
    pub slots: Mutex<()>,
    /// Held while a subscription creates its bucket.
    pub creating: Mutex<()>,
    /// The recorded identity of the directory that holds the buckets, once it was read or written.
    pub folder_root: Mutex<Option<String>>,
    /// The peers that store only part of a published bucket, and to which no other subscriber may be redirected.
    pub partial_readers: PartialReaders,
    /// The deletes and content checks in flight for objects that are moving from one shard member to another.
    pub shard_copies: ShardCopies,
}

impl Registry {
    pub fn publications(&self) -> Vec<Arc<BucketPublication>> {
        self.publications.borrow().clone()
    }

    pub fn set_publications(&self, publications: Vec<Arc<BucketPublication>>) {
        self.publications.send_replace(publications);
    }

    pub fn subscriptions(&self) -> Vec<Arc<BucketSubscription>> {
        self.subscriptions.borrow().clone()
    }

    pub fn set_subscriptions(&self, subscriptions: Vec<Arc<BucketSubscription>>) {
        self.subscriptions.send_replace(subscriptions);
    }

    pub fn set_patterns(&self, patterns: PublishedPatterns) {
        self.patterns.send_replace(patterns);
    }

    pub fn patterns(&self) -> watch::Receiver<PublishedPatterns> {
        self.patterns.subscribe()
    }

    pub fn set_role(&self, role: SiteRole) {
        self.role.send_if_modified(|current| std::mem::replace(current, role) != role);
    }

    pub fn role(&self) -> SiteRole {
        *self.role.borrow()
    }

    pub(crate) fn roles(&self) -> watch::Receiver<SiteRole> {
        self.role.subscribe()
    }

    pub fn publication(&self, bucket: &str) -> Option<Arc<BucketPublication>> {
        self.publications.borrow().iter().find(|publication| publication.bucket.name() == bucket).cloned()
    }

    pub fn publishes(&self, bucket: &str, key: &ObjectKey) -> bool {
        self.publication(bucket).is_some_and(|publication| publication.filter.admits(key.as_str()))
    }

    pub fn publisher_of(&self, log: LogId) -> Option<Arc<BucketPublication>> {
        self.publications.borrow().iter().find(|publication| publication.has_log(log)).cloned()
    }

    /// The subscriptions that other readers may fetch from.
    pub fn full_replicas(&self) -> Vec<Arc<BucketSubscription>> {
        self.subscriptions.borrow().iter().filter(|one| one.is_full_replica()).cloned().collect()
    }

    /// The longest copy of another author's catalog, among this node's full replicas and shard subscriptions. A shard
    /// member serves it so that another member, which now owns some of its keys, can fetch them without the author.
    pub fn replica_of(&self, log: LogId) -> Option<(Arc<BucketSubscription>, Arc<LogReplica>)> {
        let serving = self.subscriptions().into_iter().filter(|one| one.is_full_replica() || one.shard().is_some());
        let replicas = serving.filter_map(|one| Some((Arc::clone(&one), one.catalog_copies.find(log)?)));
        replicas.max_by_key(|(one, replica)| (replica.end().borrow().head.map(|head| head.seq), one.is_full_replica()))
    }
}
