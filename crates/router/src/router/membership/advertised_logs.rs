//! Answers gossip's questions about this node's logs, the authors' chains of signed operations.
//!
//! Nodes advertise how much of each log they store, so that a subscriber can find another source while the author is
//! unreachable. A peer may learn of a log only if it may read it: by the publication's access list for this node's own
//! logs, and by the author's signed forwarding grant for the others.

use std::sync::Arc;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::total::Total;
use rhio_core::messages::publisher::signer::Tail;
use rhio_net::discovery::advertiser;
use rhio_net::discovery::advertiser::StoredLog;

use crate::objects::subscription::BucketSubscription;
use crate::replication::grants::Grants;
use crate::replication::logs::replica::LogReplica;
use crate::runtime::clock::now_millis;
use crate::{messages, objects};

/// A live view of the publications and subscriptions.
pub struct AdvertisedLogs {
    pub me: PublicKey,
    pub messages: Arc<messages::registry::Registry>,
    pub objects: Arc<objects::registry::Registry>,
    /// Determine which peers may learn of other authors' logs.
    pub grants: Arc<Grants>,
    /// Whether this node serves other authors' logs.
    pub forwards: bool,
}

fn advertised(author: PublicKey, log: LogId, end: Tail) -> Option<StoredLog> {
    Some(StoredLog { author, log, head: end.head?, total: end.total })
}

/// The logs of a bucket's subscription. Only entries whose objects are stored here count.
fn catalogs(of: &BucketSubscription) -> Vec<StoredLog> {
    let advertise = |replica: Arc<LogReplica>| {
        let end = *replica.end().borrow();
        let total = Total { items: end.total.items.min(of.servable_entries(replica.log).count()), ..end.total };
        advertised(of.author, replica.log, Tail { total, ..end })
    };
    of.catalog_copies.all().into_iter().filter_map(advertise).collect()
}

impl advertiser::AdvertisedLogs for AdvertisedLogs {
    fn holds(&self) -> Vec<StoredLog> {
        let own = self.messages.publications();
        let own = own.iter().filter_map(|publication| publication.logs().borrow().live.clone());
        let own = own.filter_map(|live| advertised(self.me, live.log, live.progress().borrow().tail));
        let buckets = self.objects.publications();
        let own = own.chain(buckets.iter().filter_map(|publication| {
            let view = publication.view().borrow().clone()?;
            Some(StoredLog { author: self.me, log: view.log, head: view.head?, total: view.total })
        }));
        let others = if self.forwards { self.messages.subscriptions() } else { Vec::new() };
        let others = others.iter().flat_map(|of| of.replicas.all().into_iter().map(|replica| (of.author, replica)));
        let others = others.filter_map(|(author, replica)| advertised(author, replica.log, *replica.end().borrow()));
        let buckets = if self.forwards { self.objects.full_replicas() } else { Vec::new() };
        others.chain(buckets.iter().flat_map(|of| catalogs(of))).chain(own).collect()
    }

    fn follows(&self, author: &PublicKey) -> bool {
        let buckets = self.objects.subscriptions();
        self.messages.subscriptions().iter().any(|subscription| subscription.author == *author)
            || buckets.iter().any(|subscription| subscription.author == *author)
    }

    fn serves(&self, author: &PublicKey) -> bool {
        self.forwards
            && (self.messages.subscriptions().iter().any(|subscription| subscription.author == *author)
                || self.objects.full_replicas().iter().any(|subscription| subscription.author == *author))
    }

    fn may_know(&self, peer: &PublicKey, author: &PublicKey, log: LogId) -> bool {
        if *author == self.me {
            return self.messages.publisher_of(log).is_some_and(|own| own.readership.admits(peer))
                || self.objects.publisher_of(log).is_some_and(|own| own.readership.admits(peer));
        }
        self.grants.admits_to(peer, author, log, now_millis())
    }

    fn feeds(&self, peer: &PublicKey, log: LogId) -> bool {
        let subscriptions = self.messages.subscriptions();
        let buckets = self.objects.subscriptions();
        let of_streams = subscriptions.iter().filter(|subscription| subscription.replicas.find(log).is_some());
        let of_buckets = buckets.iter().filter(|subscription| subscription.catalog_copies.find(log).is_some());
        let mut readerships = of_streams.map(|of| &of.readership).chain(of_buckets.map(|of| &of.readership));
        readerships.any(|readership| readership.list().iter().any(|reader| reader.peer == *peer))
    }
}
