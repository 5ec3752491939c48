//! Builds the contexts of the data path from what the daemon has opened.

use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::{S3, Settings};
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::state::StateStore;
use rhio_net::Incoming;
use rhio_net::connection::Connection;
use rhio_net::endpoint::Network;
use rhio_net::links::Links;
use rhio_objects::blob_requests::BlobRequests;
use rhio_objects::store::ObjectStore;
use rhio_replication::grants::Grants;
use rhio_replication::instances::Instances;
use rhio_replication::logs::forks::Forks;
use rhio_replication::receipt_store::Receipts;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::server;
use rhio_replication::status::metrics::Metrics;
use rhio_replication::status::traces::Traces;
use tokio::sync::mpsc;

use crate::contexts::{Contexts, ReferencedBlobs};
use crate::membership::gossip::{self, AdvertisedLogs};
use crate::reconcile::gate::RosterGate;
use crate::tasks::Tasks;

/// Capacity of the queue of peers' streams that wait to be served.
const STREAM_BACKLOG: usize = 64;

/// What the daemon has opened for the router.
pub struct Resources {
    pub key: SigningKey,
    pub client: Client,
    pub state: Arc<StateStore>,
    /// With several instances of a node, the leader's lease. This router may write only while it lasts.
    pub lease: Lease,
    pub store: ObjectStore,
    pub network: Network,
    /// The connections that the endpoint accepts.
    pub connections: mpsc::Receiver<Connection>,
    pub metrics: Arc<Metrics>,
    pub traces: Traces,
}

/// What peers have opened, and waits to be served.
pub struct Inbound {
    pub connections: mpsc::Receiver<Connection>,
    pub streams: mpsc::Receiver<Incoming>,
}

/// Also starts gossip. With forwarding, the links accept guests: unknown nodes that a forwarding grant admits.
pub fn build_contexts(
    resources: Resources,
    settings: &Settings,
    tasks: &Tasks,
    gate: &RosterGate,
) -> (Contexts, Inbound) {
    let Resources { key, client, state, lease, store, network, connections, metrics, traces } = resources;
    let me = PublicKey::from(key.verifying_key());
    let started = now_millis();
    let (opened, streams) = mpsc::channel(STREAM_BACKLOG);
    let links = Links::new(me, network, Arc::<Metrics>::clone(&metrics), opened, tasks.stop.clone());
    let grants = Arc::new(Grants::new(me, Arc::clone(&state)));
    if settings.forwarding.enabled {
        links.set_guests(Arc::<Grants>::clone(&grants));
    }
    let logs = Arc::new(AdvertisedLogs {
        me,
        messages: Arc::default(),
        objects: Arc::default(),
        grants: Arc::clone(&grants),
        forwards: settings.forwarding.enabled,
    });
    let replication = Arc::new(rhio_replication::context::Context {
        me,
        key: key.clone(),
        state: Arc::clone(&state),
        gossip: gossip::start(settings, &key, &links, &state, Arc::<AdvertisedLogs>::clone(&logs), tasks, gate),
        links,
        grants,
        forks: Forks::new(Arc::clone(&state)),
        instances: Instances::new(fastrand::u128(..).to_be_bytes()),
        clocks: Default::default(),
        notices: Default::default(),
        receipts: Receipts::new(me),
        forwarding: settings.forwarding,
        catch_ups: server::catch_ups(),
        recovery: Default::default(),
        log_throttle: Default::default(),
    });
    let objects = Arc::new(rhio_objects::context::Context {
        me,
        key: key.clone(),
        client: client.clone(),
        state: Arc::clone(&state),
        replication: Arc::clone(&replication),
        lease: lease.clone(),
        registry: Arc::clone(&logs.objects),
        store: Arc::new(store.for_term(lease, tasks.stop.clone())),
        blob_requests: Arc::new(BlobRequests::new(Arc::clone(&state))),
        poll_interval: settings.s3.as_ref().and_then(|s3| s3.poll_interval),
        validation: Default::default(),
        has_notifications: settings.s3.as_ref().is_some_and(|s3| s3.events.is_some()),
        settle: settings.s3.as_ref().map_or(Duration::ZERO, S3::settle),
        started,
    });
    let mirrors = rhio_mirrors::Context::new(
        client.clone(),
        objects.lease.clone(),
        Arc::clone(&replication),
        settings.leaf.as_ref(),
    );
    let messages = Arc::new(rhio_messages::context::Context {
        me,
        key,
        client,
        state,
        replication: Arc::clone(&replication),
        lease: objects.lease.clone(),
        registry: Arc::clone(&logs.messages),
        budgets: Default::default(),
        readers: Default::default(),
        writers: Default::default(),
        intent_logs: Default::default(),
        consumers: Default::default(),
        future_values: Default::default(),
        blob_requests: Arc::new(ReferencedBlobs(Arc::clone(&objects.blob_requests))),
        metrics,
        traces,
        started,
    });
    (Contexts { replication, messages, mirrors: Arc::new(mirrors), objects }, Inbound { connections, streams })
}
