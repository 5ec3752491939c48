//! The JSON bodies of `/api/v1`, of `/health` and `/readyz`, and of `rhio.status`.
//!
//! The schemas of `docs/openapi.json` are generated from these types and their doc comments. Adding a
//! field is free, changing one is not. A value that is not known is `null`, never 0. Times are RFC 3339 in UTC.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

mod collection_status;
mod commands;
mod consumers;
mod entries;
pub mod folding;
mod objects;
mod operations;
pub mod original;
mod patterns;
mod peers;
mod receipts;
mod site;
mod subscribers;
mod verification;
mod votes;

pub use collection_status::{CollectionMember, CollectionState, CollectionStatus};
pub use commands::{
    CommandResult, Invite, InviteRequest, Job, JobProgress, JobState, JoinRequest, JoinedPeer, Outcome, Ttl,
};
pub use consumers::{ActiveSite, ConsumerRole, FollowedConsumer, Move, MovedConsumer};
pub use entries::{Blocker, EntryErrors, Handover, HandoverReason, HeldBack, MoveProgress};
pub use entries::{EntryState, Kind, Lag, LogPosition, Losses, Obstacle, Publication, Reader, Subscription, Totals};
pub use objects::{Blob, BlobTotals, Catalog, CatalogObject, CatalogPage, Direction, StoredObject, Transfer};
pub use operations::{Contradiction, Fork, Operation, OperationCount, OperationKind, SignedOperation};
pub use patterns::{MatchState, Pattern, PatternMatch, PeerPublications, PublishedSubject};
pub use peers::{HeldLog, LearntAddress, OpenInvite, Origin, Peer, PeerCount, SavedBytes, Side, Way, title};
pub use receipts::{
    Audit, AuditState, Missing, MissingReason, MissingUnit, ReaderReceipt, ReceiptState, Wait, WaitState,
};
pub use site::{Site, SiteRole};
pub use subscribers::{Bound, Delivery, LaggingPublication, Subscriber, SubscriberLag, SubscriberState};
pub use verification::{Comparison, Difference, DifferenceKind, Pruned, Restored, Unrestored, Verification};
pub use votes::{ContentVerdict, ValidationStatus, Vote, VoteRequest, VoteVerdict, Votes};

/// Overall health status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Verdict {
    /// No problems.
    Running,
    /// There are problems, but the rest of the node works.
    Degraded,
    /// NATS, the state stream or the UDP port is unavailable.
    Error,
}

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The affected item, such as `stream 'workload'`.
    pub what: String,
    /// Error message.
    pub problem: String,
    /// Stable error code.
    #[serde(default)]
    pub code: String,
    /// Suggested fix.
    pub remedy: String,
    /// Whether the node is not ready because of it.
    pub blocks_readiness: bool,
}

/// Result of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// No recent result.
    Unknown,
    /// The check passed.
    Ok,
    /// The check failed.
    Failing,
}

/// Health check of one dependency.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Check {
    /// Its name: a stream, a bucket, or a server's address.
    pub name: String,
    /// Latest result.
    pub state: CheckState,
    /// Message of the last failure.
    pub last_error: Option<String>,
    /// Stable error code.
    pub last_error_code: Option<String>,
    /// Time of the last error.
    pub last_error_at: Option<String>,
    /// Time of the last check.
    pub last_checked: Option<String>,
}

/// Response of `/health`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// Overall status.
    pub status: Verdict,
    /// Whether `/readyz` returns 200.
    pub ready: bool,
    /// Current problems, most severe first.
    pub problems: Vec<Problem>,
    /// The NATS server.
    pub nats: Check,
    /// The state stream.
    pub state: Check,
    /// The UDP port for other nodes.
    pub network: Check,
    /// Configured streams.
    pub streams: Vec<Check>,
    /// Configured buckets.
    pub buckets: Vec<Check>,
}

/// Response of `/readyz`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// Whether the node is ready.
    pub ready: bool,
    /// Problems that block readiness.
    pub reasons: Vec<Problem>,
    /// The `config_revision` in effect at this instance; `null` without one, and until the instance has started.
    #[serde(default)]
    pub config_revision: Option<String>,
}

/// The role of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It replicates: it is the leader, or `ha.enabled` is off.
    #[default]
    Active,
    /// It waits to take over, and forwards API requests to the leader.
    Standby,
}

/// The instances of a node with `ha.enabled`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ha {
    /// Host name of the instance that received the request.
    pub replica: String,
    /// Host name of the leader; `null` if none is reachable.
    pub leader: Option<String>,
    /// The latest known term. Each new leader increments it.
    pub term: u64,
    /// The bucket indexes of the standby that received the request; `null` on the leader.
    #[serde(default)]
    pub indexes: Option<StandbyIndexes>,
}

/// A standby's indexes, one for each bucket publication and subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyIndexes {
    /// Number of indexes that follow their catalog. A takeover replays only the latest changes.
    pub current: u64,
    /// Number of indexes that are being built, or wait for their turn.
    pub building: u64,
    /// Number of indexes whose last update failed.
    pub failed: u64,
    /// Why an update failed; `null` if none did.
    pub error: Option<String>,
    /// Stable code of that error.
    pub code: Option<String>,
}

impl StandbyIndexes {
    /// What the role's summary adds; nothing while all are current.
    fn summary(&self) -> String {
        match (&self.error, self.building) {
            (Some(error), _) => format!("; failed to update an index: {error}"),
            (None, 0) => String::new(),
            (None, building) => format!("; building {building} of {} indexes", building + self.current),
        }
    }
}

/// One of rhio's own streams that has too few replicas in its NATS cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnderReplicated {
    /// The stream's name.
    pub stream: String,
    /// The replicas that it has.
    pub replicas: u64,
    /// The replicas that it should have.
    pub wanted: u64,
    /// The command that adds them.
    pub remedy: String,
}

/// Response of `/api/v1/status` and `rhio.status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    /// rhio's version.
    pub version: String,
    /// The node's configured name; `null` without one.
    #[serde(default)]
    pub name: Option<String>,
    /// The node's public key, 64 hex digits.
    pub public_key: String,
    /// The network that it belongs to.
    pub network_id: String,
    /// The `config_revision` that the listed entries reflect, which is the leader's; `null` without one, and while no
    /// entries run.
    #[serde(default)]
    pub config_revision: Option<String>,
    /// Role of the instance that received the request.
    #[serde(default)]
    pub role: Role,
    /// The instance and its leader; `null` without `ha.enabled`.
    #[serde(default)]
    pub ha: Option<Ha>,
    /// The site's role; `null` without streams or buckets that have `mirror`.
    #[serde(default)]
    pub site: Option<Site>,
    /// Time of this response.
    pub time: String,
    /// When the process started.
    pub started: String,
    /// Uptime in seconds.
    pub uptime_seconds: f64,
    /// UDP sockets on which other nodes reach it.
    pub listens: Vec<String>,
    /// The limit on what it sends to all peers together; `null` if neither `network.max_rate` nor an item of
    /// `network.rate_schedule` applies.
    #[serde(default)]
    pub rate_limit: Option<RateLimit>,
    /// Whether an API token is configured, which the HTTP routes for commands require.
    #[serde(default)]
    pub commands_enabled: bool,
    /// Subjects for commands that this node's NATS user may not subscribe to, and that it therefore does not serve.
    #[serde(default)]
    pub denied_subjects: Vec<String>,
    /// The state stream and the streams of collections, if they have too few replicas. They do not affect `health`.
    #[serde(default)]
    pub under_replicated: Vec<UnderReplicated>,
    /// Node health.
    pub health: Health,
    /// Known peers.
    pub peers: Vec<Peer>,
    /// Open invites.
    #[serde(default)]
    pub invites: Vec<OpenInvite>,
    /// Configured entries that select streams, buckets or nodes by name, and their matches.
    #[serde(default)]
    pub patterns: Vec<Pattern>,
    /// Whether entries of patterns are left out to fit the NATS server's `max_payload`. Never true over HTTP.
    #[serde(default)]
    pub is_truncated: bool,
    /// Publications.
    pub publications: Vec<Publication>,
    /// The nodes that replicate the publications or are listed as allowed to, worst first. They do not affect `health`.
    #[serde(default)]
    pub subscribers: Vec<Subscriber>,
    /// Subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Collections.
    #[serde(default)]
    pub collections: Vec<CollectionStatus>,
    /// Voters and the validator; `null` without a `validation` section, and on a standby.
    #[serde(default)]
    pub validation: Option<ValidationStatus>,
    /// Object transfer in progress.
    pub transfers: Vec<Transfer>,
    /// Stored operations.
    pub operations: OperationCount,
    /// Objects that it publishes, or has stored for its subscriptions.
    pub blobs: BlobTotals,
}

/// The send rate limit that is in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RateLimit {
    /// The limit; `null` for none.
    pub bytes_per_second: Option<u64>,
    /// The index of the item of `network.rate_schedule` that sets it; `null` if `network.max_rate` does.
    pub schedule_index: Option<usize>,
}

impl NodeStatus {
    /// Whether this is a standby's own status, which lists no peers and no entries.
    pub fn lacks_leader(&self) -> bool {
        self.ha.as_ref().is_some_and(|ha| ha.leader.is_none())
    }

    /// The role in one line; `None` without `ha.enabled`.
    pub fn role_summary(&self) -> Option<String> {
        let Ha { replica, leader, term, indexes } = self.ha.as_ref()?;
        let indexes = indexes.as_ref().map(StandbyIndexes::summary).unwrap_or_default();
        Some(match (self.role, leader) {
            (Role::Active, _) => format!("active ({replica}), term {term}"),
            (Role::Standby, Some(leader)) => {
                format!("standby ({replica}); the leader is {leader}, term {term}{indexes}")
            }
            (Role::Standby, None) => format!("standby ({replica}); no leader is reachable"),
        })
    }
}

/// Reply of `rhio.status` to a request that lacks a required token. Standbys detect a running instance by it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeIdentity {
    /// The node's public key, 64 hex digits.
    pub public_key: String,
}

/// Recent time series of one publication or subscription.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Series {
    /// The publication's or subscription's `id`.
    pub id: String,
    /// Messages or objects signed or stored since the process started.
    pub messages: Vec<u64>,
    /// Total size in bytes.
    pub bytes: Vec<u64>,
    /// Lag in messages or objects.
    pub lag: Vec<Option<u64>>,
    /// Upper bound on the lag in seconds.
    pub lag_seconds: Vec<Option<f64>>,
}

/// Response of `/api/v1/history`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// Sampling interval in seconds.
    pub interval_seconds: f64,
    /// Unix time of the newest sample, which is the same for all series.
    pub newest: f64,
    /// One per publication and subscription. Recently added ones have fewer samples.
    pub series: Vec<Series>,
}

/// Error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// Error message.
    pub error: String,
}
