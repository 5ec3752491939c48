//! The running publications and subscriptions of buckets.

use std::sync::Arc;

use rhio_core::id::LogId;
use tokio::sync::watch;

use super::publication::BucketPublication;
use super::subscription::BucketSubscription;
use crate::replication::replica::LogReplica;

/// Both lists, in the order of the configuration.
#[derive(Debug, Default)]
pub struct Registry {
    publications: watch::Sender<Vec<Arc<BucketPublication>>>,
    subscriptions: watch::Sender<Vec<Arc<BucketSubscription>>>,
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

    /// The publication of a bucket.
    pub fn publication(&self, bucket: &str) -> Option<Arc<BucketPublication>> {
        self.publications.borrow().iter().find(|publication| publication.bucket.name() == bucket).cloned()
    }

    /// The publication that has this catalog.
    pub fn publisher_of(&self, log: LogId) -> Option<Arc<BucketPublication>> {
        self.publications.borrow().iter().find(|publication| publication.is_of(log)).cloned()
    }

    /// The longest replica of another author's catalog.
    pub fn replica_of(&self, log: LogId) -> Option<(Arc<BucketSubscription>, Arc<LogReplica>)> {
        let subscriptions = self.subscriptions.borrow();
        let replicas = subscriptions.iter().filter_map(|of| Some((Arc::clone(of), of.held.find(log)?)));
        replicas.max_by_key(|(_, replica)| replica.end().borrow().head.map(|head| head.seq))
    }
}
