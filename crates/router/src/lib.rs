//! The data path of rhio, behind [`Router`]. It knows no HTTP, configuration file or command line.
//!
//! An author lists its messages or objects in a log of signed operations, which subscribers pull, verify and may
//! forward. [`rhio_messages`] and [`rhio_objects`] do that for each kind, on top of [`rhio_replication`]. This crate
//! builds their contexts, and starts their workers and background tasks.
//!
//! | module | job |
//! | --- | --- |
//! | `commands` | runs operators' commands and uploads |
//! | `queries` | reports status, and reads object lists, content, and signed proofs of authorship and storage |
//! | `serve` | serves the streams that peers open |
//! | `membership` | invites, joins and gossip |
//! | `reconcile` | starts and stops workers to match the configuration and the `roster` of peers that joined by invite |
//! | `patterns` | lists streams, buckets and peers' publications, for the entries that select them by name |
//! | `notices` | exchanges warnings about blocked or incomplete publications with peers |
//! | `follower` | keeps the bucket indexes current on a standby, which has no router |

use std::sync::Arc;
use std::time::Duration;

use p2panda_core::SigningKey;
use rhio_blobs::bucket::s3::S3Stats;
use rhio_core::id::PublicKey;
use rhio_core::receipts::format::Receipt;
use rhio_core::settings::router::{DesiredEntries, Node, S3, Settings};
use rhio_nats::client::Client;
use rhio_nats::lease::Lease;
use rhio_nats::state::StateStore;
use rhio_net::connection::Connection;
use rhio_net::endpoint::Network;
use rhio_net::links::Links;
use rhio_objects::blob_requests::BlobRequests;
use rhio_objects::import::blob_worker;
use rhio_objects::publisher::notifications;
use rhio_objects::transfer::checkpoint;
use rhio_replication::grants::Grants;
use rhio_replication::instances::Instances;
use rhio_replication::logs::forks::Forks;
use rhio_replication::receipt_store::Receipts;
use rhio_replication::receipts::exchange;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::traces::Traces;
use rhio_replication::{clock_skew, duplicate_keys, server};
use tokio::sync::{mpsc, watch};

mod commands;
mod contexts;
mod follower;
mod membership;
mod notices;
mod patterns;
mod queries;
mod reconcile;
mod reply;
mod roster;
mod serve;
mod tasks;

pub use commands::Command;
pub use commands::jobs::JobKind;
use commands::jobs::Jobs;
use contexts::{Contexts, ReferencedBlobs};
pub use follower::{FollowerReport, IndexFollower};
use membership::gossip::AdvertisedLogs;
use membership::{Membership, gossip};
pub use patterns::catalogs::StaleCatalogs;
use patterns::listings::Listings;
use patterns::local::{self, StreamPoller};
pub use queries::catalog::{BucketPage, BucketQuery, CatalogInfo, CatalogObject, CatalogPage, CatalogQuery, ObjectRef};
pub use queries::objects::{ObjectPage, is_object_cursor};
pub use queries::proofs::ProofRequest;
use queries::readahead::Readahead;
pub use queries::status::{BucketStats, Status};
use queries::subscribers::Offsets;
pub use queries::validation::CandidateCursor;
pub use queries::waits::WaitRequest;
use queries::waits::Waits;
use reconcile::Reconciler;
use reconcile::gate::RosterGate;
pub use reply::Reply;
pub use rhio_messages::state_owners::StateOwners;
pub use rhio_objects::import::file::FileImport;
pub use rhio_objects::import::put::{PutRequest, Stored};
pub use rhio_objects::index::{INDEX_DIR, IndexDir, MAX_OBJECTS, memory_budget, memory_limit};
pub use rhio_objects::reader::CacheStats;
pub use rhio_objects::store::ObjectStore;
pub use rhio_objects::store::buckets::{BucketUse, Buckets, server as s3_server};
pub use rhio_objects::validation::{Candidate, Verdict, Verdicts};
pub use rhio_replication::runtime::supervisor::backoff;
pub use rhio_replication::services::PeerRequestError;
pub use rhio_replication::status::metrics::Metrics;
pub use rhio_replication::status::{Diagnostic, ErrorCode, LastError, Rejection, Report, State, traces};
pub use serve::peer_requests::{PeerHandler, PeerRequests};
use tasks::Tasks;

/// Capacity of the queue of peers' streams that wait to be served.
const STREAM_BACKLOG: usize = 64;
/// How often subscriptions without a worker check whether to log their error again.
const REMIND_INTERVAL: Duration = Duration::from_secs(10);

/// What the daemon has opened for the router.
pub struct Resources {
    pub key: SigningKey,
    pub client: Client,
    /// The JetStream stream that holds rhio's signed logs and checkpoints.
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

/// Runs the publications and subscriptions of one node.
pub struct Router {
    contexts: Contexts,
    settings: Settings,
    tasks: Tasks,
    reconciler: Arc<Reconciler>,
    membership: Arc<Membership>,
    reads: rhio_objects::reader::Reads,
    offsets: tokio::sync::Mutex<Offsets>,
    readahead: Readahead,
    waits: Waits,
    jobs: Jobs,
    listings: Arc<Listings>,
    peer_requests: PeerRequests,
}

impl Router {
    /// Starts the workers for `desired`, and then serves peers. With forwarding, it also accepts *guests*: unknown
    /// nodes that another author's signed statement (a *grant*) allows to read that author's logs from this node.
    pub fn start(settings: Settings, resources: Resources, desired: &DesiredEntries) -> Self {
        let Resources { key, client, state, lease, store, network, connections, metrics, traces } = resources;
        let me = PublicKey::from(key.verifying_key());
        let started = now_millis();
        let tasks = Tasks { tracker: store.tasks.clone(), ..Tasks::default() };
        let (streams, incoming) = mpsc::channel(STREAM_BACKLOG);
        let links = Links::new(me, network, Arc::<Metrics>::clone(&metrics), streams, tasks.stop.clone());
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
        let gate = RosterGate::default();
        let replication = Arc::new(rhio_replication::context::Context {
            me,
            key: key.clone(),
            state: Arc::clone(&state),
            gossip: gossip::start(&settings, &key, &links, &state, Arc::<AdvertisedLogs>::clone(&logs), &tasks, &gate),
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
        let contexts = Contexts { replication, messages, objects };
        let reconciler = Arc::new(Reconciler::new(contexts.clone(), settings.clone(), tasks.clone(), gate.clone()));
        let membership =
            Arc::new(Membership::new(Arc::clone(&contexts.replication), Arc::clone(&reconciler), &settings));
        contexts.replication.links.set_inviter(Arc::<Membership>::downgrade(&membership));
        let peer_requests = PeerRequests::new(contexts.clone());
        let router = Self {
            listings: Listings::serve(Arc::clone(&contexts.replication), Arc::clone(&reconciler), &peer_requests),
            peer_requests,
            contexts,
            settings,
            tasks,
            reconciler,
            membership,
            reads: Default::default(),
            readahead: Default::default(),
            offsets: Default::default(),
            waits: Default::default(),
            jobs: Default::default(),
        };
        router.reconcile(desired);
        router.spawn_reconciler_inputs(gate.clone());
        router.spawn_background(connections, gate);
        let serving = serve::run(router.contexts.clone(), router.peer_requests(), incoming, router.tasks.clone());
        router.tasks.tracker.spawn(serving);
        router
    }

    /// The roster is loaded after the patterns' records, so that the gate opens with both in effect.
    fn spawn_reconciler_inputs(&self, gate: RosterGate) {
        let tasks = self.tasks.clone();
        let contexts = self.contexts.clone();
        let reconciler = Arc::clone(&self.reconciler);
        let membership = Arc::clone(&self.membership);
        let listings = Arc::clone(&self.listings);
        self.tasks.spawn_cancellable(async move {
            let streams = StreamPoller::start(contexts.clone(), Arc::clone(&reconciler)).await;
            tasks.spawn_cancellable(async move { membership.store.run().await });
            tasks.spawn_cancellable(patterns::retention::run(Arc::clone(&contexts.messages), Arc::clone(&reconciler)));
            tasks.spawn_cancellable(local::poll_buckets(contexts, reconciler));
            gate.loaded(None).await;
            tasks.spawn_cancellable(listings.run());
            streams.run().await;
        });
    }

    fn spawn_background(&self, connections: mpsc::Receiver<Connection>, gate: RosterGate) {
        let tasks = &self.tasks;
        let Contexts { replication, objects, .. } = &self.contexts;
        let links = replication.links.clone();
        let grants = Arc::clone(&replication.grants);
        let cx = Arc::clone(replication);
        let reconciler = Arc::clone(&self.reconciler);
        let loaded = gate.clone();
        tasks.spawn_cancellable(async move {
            loop {
                tokio::time::sleep(REMIND_INTERVAL).await;
                reconciler.with_reconciled(|reconciled| {
                    reconciled.placeholders.iter().for_each(|entry| entry.status.log_reminder())
                });
            }
        });
        tasks.spawn(|stop| async move {
            // Accept connections only after the first attempt to load the joined peers, so as not to refuse them.
            stop.run_until_cancelled(gate.attempted()).await;
            links.run(connections).await;
        });
        tasks.spawn_cancellable(async move { grants.persist().await });
        // Load the proofs that an author has signed conflicting operations, and watch for peers that share one key.
        tasks.spawn_cancellable(async move { cx.forks.load().await });
        tasks.spawn_cancellable(duplicate_keys::run(Arc::clone(replication)));
        tasks.spawn_cancellable(clock_skew::run(Arc::clone(replication)));
        tasks.spawn_cancellable(rhio_messages::future_monitor::run(Arc::clone(&self.contexts.messages)));
        // The uplink sends receipts, which are subscribers' signed statements of what they store, towards the authors.
        tasks.spawn_cancellable(exchange::run_uplink(Arc::clone(replication)));
        tasks.spawn_cancellable(notices::run(self.contexts.clone()));
        let cx = self.contexts.clone();
        tasks.spawn_cancellable(async move {
            let is_admitted =
                |receipt: &Receipt| cx.may_read(&receipt.signer(), &receipt.claim().author, receipt.claim().log);
            cx.replication.receipts.persist(&cx.replication.state, is_admitted).await;
        });
        tasks.spawn_cancellable(rhio_messages::consumers::run(Arc::clone(&self.contexts.messages)));
        tasks.spawn_cancellable(rhio_objects::state_monitor::run(Arc::clone(objects)));
        tasks.spawn(|stop| blob_worker::run(Arc::clone(objects), self.settings.import.clone(), stop));
        if let Some(subject) = self.settings.s3.as_ref().and_then(|s3| s3.events.clone()) {
            tasks.spawn(|stop| notifications::run(Arc::clone(objects), subject, stop));
        }
        let cx = Arc::clone(objects);
        tasks.spawn_cancellable(async move {
            // The destinations of patterns are unknown until then.
            loaded.loaded(None).await;
            checkpoint::abort_orphans(&cx).await;
        });
    }

    /// Starts and stops workers to match `desired`. Unchanged entries are not interrupted.
    pub fn reconcile(&self, desired: &DesiredEntries) {
        self.reconciler.set_configured(desired);
    }

    /// The configured and the joined peers, and their changes. Joined peers are loaded shortly after the start.
    pub fn nodes(&self) -> watch::Receiver<Vec<Node>> {
        self.reconciler.nodes.subscribe()
    }

    pub fn peer_requests(&self) -> PeerRequests {
        self.peer_requests.clone()
    }

    /// The S3 client's request counters. `None` without an S3 server.
    pub fn s3_stats(&self) -> Option<S3Stats> {
        self.contexts.objects.store.buckets().stats()
    }

    /// Stops all workers, and waits until they have drained. The caller sets the timeout.
    pub async fn shutdown(&self) {
        // Tasks stop in any order. This test setting forces the order that is most visible to peers: one subscription
        // outlives the others, and keeps open the QUIC stream that tells the author what this node stores.
        if let Some(millis) = failpoint::setting("RHIO_TEST_SUBSCRIPTIONS_STOP_FIRST_MILLIS") {
            self.contexts.messages.registry.subscriptions().iter().skip(1).for_each(|of| of.stop.cancel());
            self.contexts.objects.registry.subscriptions().iter().for_each(|of| of.stop.cancel());
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        self.tasks.stop.cancel();
        self.tasks.tracker.close();
        self.tasks.tracker.wait().await;
    }
}
