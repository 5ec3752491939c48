//! The node's running stream publications and subscriptions. Configuration reloads replace the lists, and peers' requests
//! are looked up in them. A publication signs local messages into logs, and a subscription keeps replicas of a peer's logs.

use std::sync::Arc;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::subject::Filter;
use tokio::sync::watch;

use super::publication::Publication;
use super::subscription::Subscription;
use crate::replication::logs::replica::LogReplica;

/// Both lists, in the order of the configuration.
#[derive(Debug, Default)]
pub struct Registry {
    publications: watch::Sender<Vec<Arc<Publication>>>,
    subscriptions: watch::Sender<Vec<Arc<Subscription>>>,
}

impl Registry {
    pub fn publications(&self) -> Vec<Arc<Publication>> {
        self.publications.borrow().clone()
    }

    pub fn watch_publications(&self) -> watch::Receiver<Vec<Arc<Publication>>> {
        self.publications.subscribe()
    }

    pub fn set_publications(&self, publications: Vec<Arc<Publication>>) {
        self.publications.send_replace(publications);
    }

    pub fn subscriptions(&self) -> Vec<Arc<Subscription>> {
        self.subscriptions.borrow().clone()
    }

    pub fn set_subscriptions(&self, subscriptions: Vec<Arc<Subscription>>) {
        self.subscriptions.send_replace(subscriptions);
    }

    /// The publication that has this log.
    pub fn publisher_of(&self, log: LogId) -> Option<Arc<Publication>> {
        self.publications.borrow().iter().find(|publication| publication.has(log)).cloned()
    }

    /// The replicas of another author's log: one for each subscription that has any of it.
    pub fn replicas_of(&self, log: LogId) -> Vec<(Arc<Subscription>, Arc<LogReplica>)> {
        self.subscriptions.borrow().iter().filter_map(|of| Some((Arc::clone(of), of.replicas.find(log)?))).collect()
    }

    /// The publications that overlap a filter: those that this subscriber may read, and those that it may not. A
    /// readable one is omitted if a wider one on the same stream covers it.
    pub fn matching(&self, filter: &Filter, subscriber: &PublicKey) -> (Vec<Arc<Publication>>, Vec<Arc<Publication>>) {
        let list = self.publications.borrow();
        let matching = list.iter().filter(|p| p.filter.overlaps(filter)).cloned();
        let (admitted, refused): (Vec<_>, Vec<_>) = matching.partition(|p| p.readership.admits(subscriber));
        let wider = |p: &Publication| {
            admitted
                .iter()
                .any(|other| other.stream == p.stream && other.filter != p.filter && other.filter.covers(&p.filter))
        };
        (admitted.iter().filter(|p| !wider(p)).cloned().collect(), refused)
    }
}
