//! Starts the gossip topics that the settings enable, and mDNS, and gives gossip a view of this node's logs.
//!
//! `PeerRecordTable` spreads nodes' signed addresses. `Advertiser` spreads how much of each log a node stores, so that
//! a subscriber can find another source while the author is unreachable. `Introducer` passes the addresses of such
//! replicas to the author's other subscribers.
//!
//! A peer may learn of a log only if it may read it: by the publication's access list for this node's own logs, and by
//! the author's forwarding grant for the others.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::tail::Tail;
use rhio_core::log::total::Total;
use rhio_core::settings::router::Settings;
use rhio_nats::state::StateStore;
use rhio_net::discovery::advertiser::{self, Advertiser, StoredLog};
use rhio_net::discovery::gossip::{Gossip, Topics};
use rhio_net::discovery::introducer::Introducer;
use rhio_net::discovery::own_addresses::OwnAddresses;
use rhio_net::discovery::{PeerRecordTable, mdns};
use rhio_net::links::Links;
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::grants::Grants;
use rhio_replication::logs::replica::LogReplica;
use rhio_replication::peer_records;
use rhio_replication::runtime::clock::now_millis;

use crate::reconcile::gate::RosterGate;
use crate::tasks::Tasks;

pub fn start(
    settings: &Settings,
    key: &SigningKey,
    links: &Links,
    state: &Arc<StateStore>,
    logs: Arc<dyn advertiser::AdvertisedLogs>,
    tasks: &Tasks,
    gate: &RosterGate,
) -> Arc<Gossip> {
    let own_addresses = Arc::new(OwnAddresses::new(links.clone(), settings.addresses.clone()));
    let discovery = || Arc::new(PeerRecordTable::new(key.clone(), links.clone(), Arc::clone(&own_addresses)));
    let advertiser = || Arc::new(Advertiser::new(key.clone(), Arc::clone(&logs)));
    let introducer =
        || Arc::new(Introducer::new(key.clone(), links.clone(), Arc::clone(&own_addresses), Arc::clone(&logs)));
    let topics = Topics {
        discovery: settings.discovery.then(discovery),
        advertiser: settings.gossip.then(advertiser),
        // An introduction to a replica is useless without its advertisements.
        introducer: settings.gossip.then(introducer),
    };
    let gossip = Arc::new(Gossip::new(links.clone(), own_addresses, topics.clone()));
    tasks.spawn_with_stop("gossip", |stop| Arc::clone(&gossip).run(stop));
    if let Some(discovery) = topics.discovery {
        let gate = gate.clone();
        let state = Arc::clone(state);
        let persisted = Arc::clone(&discovery);
        tasks.spawn_cancellable("peer-record-store", async move {
            // The task drops the stored addresses of unknown nodes, so the peers that joined by invite must be loaded
            // first. With `None`, a failure to load them is not shown in any entry's status.
            gate.loaded(None).await;
            peer_records::persist(&state, &persisted).await;
        });
        tasks.spawn_with_stop("discovery", |stop| async move { discovery.run(stop).await });
    }
    if let Some(advertiser) = topics.advertiser {
        tasks.spawn_with_stop("advertiser", |stop| async move { advertiser.run(stop).await });
    }
    if let Some(introducer) = topics.introducer {
        tasks.spawn_with_stop("introducer", |stop| async move { introducer.run(stop).await });
    }
    if settings.mdns {
        let me = key.verifying_key().into();
        let network_id = settings.network_id.clone();
        let links = links.clone();
        tasks.spawn_with_stop("mdns", |stop| async move { mdns::run(me, &network_id, links, stop).await });
    }
    gossip
}

/// A live view of the publications and subscriptions.
pub struct AdvertisedLogs {
    pub me: PublicKey,
    pub messages: Arc<rhio_messages::context::Registry>,
    pub objects: Arc<rhio_objects::context::Registry>,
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
    /// The logs to advertise. This node's own come last, because peers keep the last ones if there are too many.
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

    /// Whether this node replicates from `author`, and so needs to know which other nodes store its logs.
    fn follows(&self, author: &PublicKey) -> bool {
        let buckets = self.objects.subscriptions();
        self.messages.subscriptions().iter().any(|subscription| subscription.author == *author)
            || buckets.iter().any(|subscription| subscription.author == *author)
    }

    /// Whether this node forwards the logs of `author`. A bucket counts only if all its keys are replicated.
    fn serves(&self, author: &PublicKey) -> bool {
        self.forwards
            && (self.messages.subscriptions().iter().any(|subscription| subscription.author == *author)
                || self.objects.full_replicas().iter().any(|subscription| subscription.author == *author))
    }

    /// Whether `peer` may learn which nodes store `log`.
    fn may_know(&self, peer: &PublicKey, author: &PublicKey, log: LogId) -> bool {
        if *author == self.me {
            return self.messages.publisher_of(log).is_some_and(|own| own.access_list.admits(peer))
                || self.objects.publisher_of(log).is_some_and(|own| own.access_list.admits(peer));
        }
        self.grants.admits_to(peer, author, log, now_millis())
    }

    /// Whether `peer` is pulling another author's `log` from this node now.
    fn feeds(&self, peer: &PublicKey, log: LogId) -> bool {
        let subscriptions = self.messages.subscriptions();
        let buckets = self.objects.subscriptions();
        let of_streams = subscriptions.iter().filter(|subscription| subscription.replicas.find(log).is_some());
        let of_buckets = buckets.iter().filter(|subscription| subscription.catalog_copies.find(log).is_some());
        let mut readerships = of_streams.map(|of| &of.access_list).chain(of_buckets.map(|of| &of.access_list));
        readerships.any(|access_list| access_list.list().iter().any(|reader| reader.peer == *peer))
    }
}
