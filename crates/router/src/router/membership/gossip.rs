//! Starts the gossip topics that the settings enable, and mDNS.
//!
//! `Discovery` spreads nodes' signed addresses. `Advertiser` spreads how much of each author's log a node stores.
//! `Introducer` passes the addresses of such replicas to the author's other subscribers.

use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::settings::router::Settings;
use rhio_nats::state::StateStore;
use rhio_net::discovery::advertiser::{AdvertisedLogs, Advertiser};
use rhio_net::discovery::gossip::{Gossip, Topics};
use rhio_net::discovery::introducer::Introducer;
use rhio_net::discovery::own_addresses::OwnAddresses;
use rhio_net::discovery::{PeerRecordTable, mdns};
use rhio_net::links::Links;

use crate::replication::peer_records;
use crate::router::reconcile::gate::RosterGate;
use crate::router::tasks::Tasks;

pub fn start(
    settings: &Settings,
    key: &SigningKey,
    links: &Links,
    state: &Arc<StateStore>,
    logs: Arc<dyn AdvertisedLogs>,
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
    tasks.spawn(|stop| Arc::clone(&gossip).run(stop));
    if let Some(discovery) = topics.discovery {
        let gate = gate.clone();
        let state = Arc::clone(state);
        let persisted = Arc::clone(&discovery);
        tasks.spawn_cancellable(async move {
            // The task drops the stored addresses of unknown nodes, so the peers that joined by invite must be loaded
            // first.
            gate.loaded(None).await;
            peer_records::persist(&state, &persisted).await;
        });
        tasks.spawn(|stop| async move { discovery.run(stop).await });
    }
    if let Some(advertiser) = topics.advertiser {
        tasks.spawn(|stop| async move { advertiser.run(stop).await });
    }
    if let Some(introducer) = topics.introducer {
        tasks.spawn(|stop| async move { introducer.run(stop).await });
    }
    if settings.mdns {
        let me = key.verifying_key().into();
        let network_id = settings.network_id.clone();
        let links = links.clone();
        tasks.spawn(|stop| async move { mdns::run(me, &network_id, links, stop).await });
    }
    gossip
}
