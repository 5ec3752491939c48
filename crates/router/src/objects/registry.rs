//! Looks up the node's running bucket publications and subscriptions. A `LogId` names a catalog, the signed log of a
//! bucket's changes. A full replica stores all of a bucket's objects, and a shard member only its share.

use std::sync::Arc;

use rhio_core::id::LogId;
use rhio_core::object::ObjectKey;
use tokio::sync::{Mutex, watch};

use super::partial_readers::PartialReaders;
use super::publication::BucketPublication;
use super::shard_copies::ShardCopies;
use super::subscription::BucketSubscription;
use crate::replication::logs::replica::LogReplica;

/// Both lists, in the order of the configuration.
#[derive(Debug, Default)]
pub struct Registry {
    publications: watch::Sender<Vec<Arc<BucketPublication>>>,
    subscriptions: watch::Sender<Vec<Arc<BucketSubscription>>>,
    /// Held while a subscription selects the numbered slot under which its checkpoints are stored.
    pub slots: Mutex<()>,
    pub partial_readers: PartialReaders,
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

    pub fn publication(&self, bucket: &str) -> Option<Arc<BucketPublication>> {
        self.publications.borrow().iter().find(|publication| publication.bucket.name() == bucket).cloned()
    }

    /// Whether a publication covers this key.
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

    /// The longest copy of another author's catalog, among full replicas and shard members. The members serve it so that a new
    /// owner can get its share while the author is unreachable.
    pub fn replica_of(&self, log: LogId) -> Option<(Arc<BucketSubscription>, Arc<LogReplica>)> {
        let serving = self.subscriptions().into_iter().filter(|one| one.is_full_replica() || one.shard().is_some());
        let replicas = serving.filter_map(|one| Some((Arc::clone(&one), one.catalog_copies.find(log)?)));
        replicas.max_by_key(|(one, replica)| (replica.end().borrow().head.map(|head| head.seq), one.is_full_replica()))
    }
}
