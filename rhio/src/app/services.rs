//! One router (the part that replicates), with the tasks that use it. It runs while this process leads, and is replaced when
//! a reload changes settings that are fixed for its life.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_blobs::outboard::OutboardStore;
use rhio_collections::Collections;
use rhio_config::Config;
use rhio_core::id::PublicKey;
use rhio_core::settings::router::Settings;
use rhio_nats::lease::Lease;
use rhio_net::connection::Connection as PeerConnection;
use rhio_net::endpoint::Network;
use rhio_router::traces::Traces;
use rhio_router::{Buckets, IndexDir, ObjectStore, Resources, Router};
use tokio::sync::{Mutex, SetOnce, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::collection_peers::CollectionPeers;
use super::collections::{self, Reconciler};
use super::nats::Connection;
use super::port::Endpoint;
use super::send_rate::SendRate;
use crate::status::overview::{Overview, Running};
use crate::validation::Validation;
use crate::{relay, server};

/// How long a router may take to drain. Kubernetes gives a pod 30 s to stop, and users expect 10.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a start waits for the NATS service.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a leader's addresses are checked for changes, and how many it advertises.
const ADVERTISE_INTERVAL: Duration = Duration::from_millis(500);
const MAX_ADDRESSES: usize = 16;

/// What lasts as long as the process.
pub struct Host {
    pub key: SigningKey,
    pub network_id: String,
    pub outboards: OutboardStore,
    pub indexes: IndexDir,
    pub overview: Arc<Overview>,
}

/// What a reload can replace.
pub struct Clients {
    pub nats: Connection,
    pub buckets: Buckets,
    pub traces: Traces,
}

pub struct Services {
    router: Arc<Router>,
    pub collections: Arc<Collections>,
    reconciler: Arc<Reconciler>,
    validation: Arc<Validation>,
    send_rate: Arc<SendRate>,
    network: Network,
    me: PublicKey,
    registered: Arc<SetOnce<()>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Services {
    /// `addresses` takes the endpoint's addresses for standbys; it is `None` without `ha.enabled`.
    pub fn start(
        host: &Host,
        config: &Config,
        clients: &Clients,
        endpoint: Endpoint,
        lease: Lease,
        addresses: Option<watch::Sender<Vec<SocketAddr>>>,
    ) -> Self {
        let overview = &host.overview;
        let Connection { client, state, .. } = clients.nats.clone();
        // Before the router starts, so that it sends nothing without the limit.
        let send_rate = SendRate::new(endpoint.network.clone(), Arc::clone(overview), config);
        let network = endpoint.network.clone();
        network.rotate_proxy_logins(&relay::proxies(config));
        let (accepted, connections) = mpsc::channel(1);
        let resources = Resources {
            key: host.key.clone(),
            client: client.clone(),
            state: Arc::clone(&state),
            lease: lease.clone(),
            store: ObjectStore::new(
                clients.buckets.clone(),
                host.outboards.clone(),
                host.indexes.clone(),
                Arc::clone(&overview.metrics),
            ),
            network: endpoint.network.clone(),
            connections,
            metrics: Arc::clone(&overview.metrics),
            traces: clients.traces.clone(),
        };
        let settings = Settings { network_id: host.network_id.clone(), ..config.router_settings() };
        let me = overview.public_key();
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let router = Arc::new(Router::start(settings, resources, &collections::desired(config, me)));
        let peers = CollectionPeers::new(&router);
        let storage = config.nats.state.clone();
        let key = host.key.clone();
        let collections = Collections::start(key, client.clone(), storage, lease, peers.clone(), stop.clone());
        let reconciler = Arc::new(Reconciler::new(Arc::clone(&collections), me, router.nodes()));
        reconciler.configure(config);
        peers.serve(&collections);
        let validation = Validation::new(&collections);
        validation.configure(config);
        let running = Running {
            router: Arc::clone(&router),
            client: client.clone(),
            state,
            collections: Arc::clone(&collections),
            validation: Arc::clone(&validation),
        };
        overview.set_running(Some(running.clone()));

        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&reconciler).run()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&send_rate).run()));
        tasks.spawn(stop.clone().run_until_cancelled_owned(forward(endpoint.connections, accepted)));
        let validate = Arc::clone(&validation).run(Arc::clone(&router), client.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(validate));
        let registered = Arc::default();
        tasks.spawn(server::nats::run(running, Arc::clone(overview), Arc::clone(&registered), stop.clone()));
        tasks.spawn(server::http::tunnelled::serve(Arc::clone(overview), client, host.key.clone(), stop.clone()));
        if let Some(addresses) = addresses {
            tasks.spawn(stop.clone().run_until_cancelled_owned(advertise(endpoint.network, addresses)));
        }
        tasks.close();
        Self { router, collections, reconciler, validation, send_rate, network, me, registered, stop, tasks }
    }

    /// Waits until its NATS service responds, up to a timeout.
    pub async fn await_service(&self) {
        let _ = tokio::time::timeout(REGISTRATION_TIMEOUT, self.registered.wait()).await;
    }

    /// Applies a reloaded configuration. Unchanged entries are not interrupted.
    pub fn reconcile(&self, config: &Config) {
        self.send_rate.configure(config);
        self.network.rotate_proxy_logins(&relay::proxies(config));
        self.router.reconcile(&collections::desired(config, self.me));
        self.reconciler.configure(config);
        self.validation.configure(config);
    }

    /// Stops the router, the collections and the tasks. Returns whether they ended in time.
    pub async fn drain(&self) -> bool {
        self.stop.cancel();
        let stopped = async { tokio::join!(self.router.shutdown(), self.collections.shutdown(), self.tasks.wait()) };
        tokio::time::timeout(DRAIN_TIMEOUT, stopped).await.is_ok()
    }
}

/// Passes peers' connections to the current router.
async fn forward(from: Arc<Mutex<mpsc::Receiver<PeerConnection>>>, to: mpsc::Sender<PeerConnection>) {
    let mut from = from.lock().await;
    while let Ok(slot) = to.reserve().await
        && let Some(connection) = from.recv().await
    {
        slot.send(connection);
    }
}

async fn advertise(network: Network, addresses: watch::Sender<Vec<SocketAddr>>) {
    // An earlier term may have had the same addresses, and the new record starts without any.
    addresses.send_replace(Vec::new());
    loop {
        let mut current = network.own_addresses();
        current.truncate(MAX_ADDRESSES);
        addresses.send_if_modified(|known| std::mem::replace(known, current) != *known);
        tokio::time::sleep(ADVERTISE_INTERVAL).await;
    }
}
