//! The data path of rhio, behind [`Router`]. It knows no HTTP, configuration file or command line.
//!
//! An author lists its messages or objects in a log of signed operations, which subscribers pull, verify and may
//! forward. Imports point down this list, and `messages` and `objects` do not import each other:
//!
//! | module | job |
//! | --- | --- |
//! | `router` | the facade: reconciles workers, dispatches peers' requests, runs commands, reports status |
//! | `messages`, `objects` | publisher, subscriber and forwarder of each kind |
//! | `replication` | log server and client, the choice of a peer to pull from, permission to forward |
//! | `runtime` | supervisor, timeouts, memory budgets |
//! | `status` | entry status, diagnostics, metrics, traces |

#![forbid(unsafe_code)]

mod messages;
mod objects;
mod replication;
mod router;
mod runtime;
mod status;

pub use messages::state_owners::StateOwners;
pub use objects::import::file::FileImport;
pub use objects::import::put::{PutRequest, Stored};
pub use objects::index::{INDEX_DIR, IndexDir, MAX_OBJECTS, memory_budget, memory_limit};
pub use objects::reader::CacheStats;
pub use objects::store::ObjectStore;
pub use objects::store::buckets::{BucketUse, Buckets, server as s3_server};
pub use objects::validation::{Candidate, Verdict, Verdicts};
pub use replication::services::PeerRequestError;
pub use router::{
    BucketPage, BucketQuery, BucketStats, CandidateCursor, CatalogInfo, CatalogObject, CatalogPage, CatalogQuery,
    Command, FollowerReport, IndexFollower, JobKind, ObjectPage, ObjectRef, PeerHandler, PeerRequests, ProofRequest,
    Reply, Resources, Router, StaleCatalogs, Status, WaitRequest, is_object_cursor,
};
pub use runtime::supervisor::backoff;
pub use status::diagnostic::{Diagnostic, ErrorCode};
pub use status::{LastError, Rejection, Report, State, metrics::Metrics, traces};
