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
//! | `background` | starts the node's loops, each as a named task of `tasks` |
//! | `serve` | serves the streams that peers open |
//! | `membership` | invites, joins and gossip |
//! | `reconcile` | starts and stops workers to match the configuration and the `roster` of peers that joined by invite |
//! | `patterns` | lists streams, buckets and peers' publications, for the entries that select them by name |
//! | `notices` | exchanges warnings about blocked or incomplete publications with peers |
//! | `follower` | keeps the bucket indexes current on a standby, which has no router |

use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::s3::S3Stats;
use rhio_core::settings::router::{DesiredEntries, Node, Settings};
use tokio::sync::watch;

mod background;
mod commands;
mod contexts;
mod follower;
mod long_command;
mod membership;
mod notices;
mod patterns;
mod queries;
mod reconcile;
mod reply;
mod resources;
mod roster;
mod serve;
mod tasks;

pub use commands::Command;
use commands::jobs::Jobs;
pub use commands::jobs::{JobKind, RestoreRequest};
use contexts::Contexts;
pub use follower::{FollowerReport, IndexFollower};
use membership::Membership;
pub use patterns::catalogs::StaleCatalogs;
use patterns::listings::Listings;
pub use queries::catalog::{BucketPage, BucketQuery, CatalogInfo, CatalogObject, CatalogPage, CatalogQuery, ObjectRef};
pub use queries::objects::{ObjectPage, is_object_cursor};
pub use queries::proofs::ProofRequest;
use queries::readahead::Readahead;
pub use queries::status::{BucketStats, Status};
use queries::subscribers::Offsets;
pub use queries::validation::CandidateCursor;
pub use queries::wait_rules::WaitRules;
pub use queries::waits::WaitRequest;
use queries::waits::Waits;
use reconcile::Reconciler;
use reconcile::gate::RosterGate;
pub use reply::Reply;
pub use resources::Resources;
pub use rhio_messages::state_owners::StateOwners;
pub use rhio_objects::index::{INDEX_DIR, IndexDir, MAX_OBJECTS, memory_budget, memory_limit};
pub use rhio_objects::reader::CacheStats;
pub use rhio_objects::store::ObjectStore;
pub use rhio_objects::store::buckets::{BucketUse, Buckets, server as s3_server};
pub use rhio_objects::validation::{Candidate, Verdict, Verdicts};
pub use rhio_objects_ops::import::file::FileImport;
pub use rhio_objects_ops::import::put::{PutRequest, Stored};
pub use rhio_replication::runtime::supervisor::backoff;
pub use rhio_replication::services::{PeerHandler, PeerRequestError};
pub use rhio_replication::status::metrics::Metrics;
pub use rhio_replication::status::{Diagnostic, ErrorCode, LastError, Rejection, Report, State, text, traces};
pub use serve::peer_requests::PeerRequests;
use tasks::Tasks;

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
    /// Starts the workers for `desired`, and then serves peers.
    pub fn start(settings: Settings, resources: Resources, desired: &DesiredEntries) -> Self {
        let tasks = Tasks::new(resources.store.tasks.clone());
        let gate = RosterGate::default();
        let (contexts, inbound) = resources::build_contexts(resources, &settings, &tasks, &gate);
        let reconciler = Arc::new(Reconciler::new(contexts.clone(), settings.clone(), tasks.clone(), gate.clone()));
        let blobs_dir = contexts.objects.store.outboards.dir();
        let membership =
            Arc::new(Membership::new(Arc::clone(&contexts.replication), Arc::clone(&reconciler), &settings, blobs_dir));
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
        background::start(&router, inbound, &gate);
        router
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
        self.tasks.shutdown().await;
    }
}
