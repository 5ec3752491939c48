//! Publications and subscriptions, as JSON.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::consumers::FollowedConsumer;
use super::subscribers::Delivery;

/// Kind of publication or subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Messages under a subject filter.
    Subject,
    /// The objects of a bucket.
    Bucket,
}

/// The state of a publication or subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EntryState {
    /// Starting up.
    Starting,
    /// Running.
    Active,
    /// Blocked by an error and retrying.
    Waiting,
    /// Paused by an operator; subscriptions only.
    Paused,
}

/// Checkpointed position in a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPosition {
    /// The log, 64 hex digits.
    pub log: String,
    /// The number of the last operation; `null` while there is none.
    pub operation: Option<u64>,
    /// Messages that the log describes up to there, or a catalog's entries.
    pub messages: u64,
    /// Total size in bytes.
    pub bytes: u64,
    /// Sequence number of the last message in the author's stream; `null` for buckets.
    pub source_sequence: Option<u64>,
}

/// Replication lag. Unknown values are `null`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Lag {
    /// Pending messages; `null` for buckets.
    pub messages: Option<u64>,
    /// Pending object changes; `null` for subjects.
    pub objects: Option<u64>,
    /// Pending bytes that the author has signed.
    pub bytes: Option<u64>,
    /// Upper bound on the age of the oldest pending item; 0 if there is none.
    pub seconds: Option<f64>,
}

/// Totals since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Totals {
    /// Messages, or objects.
    pub messages: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

impl AddAssign for Totals {
    fn add_assign(&mut self, more: Self) {
        self.messages += more.messages;
        self.bytes += more.bytes;
    }
}

/// A connected subscriber.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reader {
    /// Its public key.
    pub public_key: String,
    /// Its name; `null` without one.
    #[serde(default)]
    pub name: Option<String>,
    /// When its subscription started.
    pub since: String,
    /// Last operation that it acknowledged as stored; `null` before the first acknowledgement.
    pub applied_operation: Option<u64>,
}

/// An object that fails to replicate, or a bucket entry that is not a valid object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Obstacle {
    /// Its key or name.
    pub name: String,
    /// What is wrong.
    pub problem: String,
    /// Stable error code.
    pub code: String,
    /// What to do about it.
    pub remedy: String,
    /// When this process first detected it.
    pub since: String,
}

/// The copies that a shard member deletes once their owners have confirmed them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Handover {
    /// Number of copies that are waiting; `null` until the whole local bucket is compared with the catalog.
    pub pending: Option<u64>,
    /// What they are waiting for.
    pub reasons: Vec<HandoverReason>,
}

/// Why some copies have not been handed over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HandoverReason {
    /// Number of copies; 0 if they could not be counted.
    pub count: u64,
    /// What is wrong.
    pub problem: String,
    /// Stable error code.
    pub code: String,
    /// What to do about it.
    pub remedy: String,
}

/// The error that blocks a publication or subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Blocker {
    /// The blocking error; `null` unless the state is `waiting`.
    pub waits_for: Option<String>,
    /// Stable error code.
    pub code: Option<String>,
    /// Suggested fix.
    pub remedy: Option<String>,
}

/// The past errors and the failed objects of a publication or subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EntryErrors {
    /// Message of the last error.
    pub last_error: Option<String>,
    /// Stable code of the last error.
    pub last_error_code: Option<String>,
    /// Suggested fix if the error persists.
    pub last_error_remedy: Option<String>,
    /// Time of the last error.
    pub last_error_at: Option<String>,
    /// Error counts by code. A persistent error counts once; zero counts are omitted.
    #[serde(default)]
    pub troubles: BTreeMap<String, u64>,
    /// Number of objects that fail to replicate, capped at 10,000.
    #[serde(default)]
    pub obstacle_count: u64,
    /// The first 100 of them, by name; `/api/v1/obstacles` has all.
    #[serde(default)]
    pub obstacles: Vec<Obstacle>,
}

/// A subject or bucket that this node publishes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Publication {
    /// Identifier, as used in `/api/v1/history`.
    pub id: String,
    /// The entry's `name` in the configuration; `null` without one.
    #[serde(default)]
    pub label: Option<String>,
    /// The name of the pattern that it was expanded from; `null` if the configuration lists it.
    #[serde(default)]
    pub pattern: Option<String>,
    /// Subject or bucket.
    pub kind: Kind,
    /// The subject filter, or the bucket.
    pub name: String,
    /// The local stream; `null` for buckets.
    pub stream: Option<String>,
    /// Whether the stream is published for mirrors.
    #[serde(default)]
    pub mirror: bool,
    /// The bucket; `null` for subjects.
    pub bucket: Option<String>,
    /// Only keys that start with this are published; `null` unless the entry has a `prefix`.
    #[serde(default)]
    pub prefix: Option<String>,
    /// If there are any, only keys that match one of these patterns are published.
    #[serde(default)]
    pub include: Vec<String>,
    /// Patterns of keys that are not published.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// What `move` has done; `null` without it.
    #[serde(default, rename = "move")]
    pub moves: Option<MoveProgress>,
    /// Its state.
    pub state: EntryState,
    /// Why it is waiting.
    #[serde(flatten)]
    pub blocker: Blocker,
    /// Where its log ends; `null` while that is not known.
    pub position: Option<LogPosition>,
    /// Backlog that is not signed yet.
    pub lag: Lag,
    /// Totals signed.
    pub sealed: Totals,
    /// Operations signed.
    pub sealed_operations: u64,
    /// Totals sent to peers.
    pub sent: Totals,
    /// Messages that can't be replicated.
    pub unreplicable: Option<u64>,
    /// Messages that the stream no longer held when they were to be signed, or sent; `null` where `losses` only has bounds.
    #[serde(default)]
    pub gone: Option<u64>,
    /// Lost messages, by reason.
    #[serde(default)]
    pub losses: Losses,
    /// Connected subscribers.
    pub readers: Vec<Reader>,
    /// How far its subscribers are. Only the node's status has it; `null` in the list of publications.
    #[serde(default)]
    pub delivery: Option<Delivery>,
    /// Expiry of the forwarding grant unless it is renewed; `null` without a grant.
    pub forwardable_until: Option<String>,
    /// Findings about the publication as a whole, each named after the setting that it concerns.
    #[serde(default)]
    pub notices: Vec<Obstacle>,
    /// Catalog entries replayed into a bucket's index so far; `null` unless it is loading.
    #[serde(default)]
    pub replayed_entries: Option<u64>,
    /// Time of the last signed operation.
    pub last_progress: Option<String>,
    /// Its past errors and failed objects.
    #[serde(flatten)]
    pub errors: EntryErrors,
}

/// Messages lost since the process started, by reason. A count is `null` if the source stream also has other subjects, so
/// that discarded messages cannot be attributed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Losses {
    /// Expired, discarded or deleted at the source before signing. Excludes messages superseded under a per-subject limit.
    pub gone_before_signing: Option<u64>,
    /// Removed at the source before they were fetched. The publisher counts them once per subscriber.
    pub gone_before_fetching: Option<u64>,
    /// Not replicable; the log of this node or of the publisher has the reason.
    pub not_replicable: Option<u64>,
    /// Lower bound on all losses.
    pub at_least: u64,
    /// Upper bound on all losses; can exceed `at_least` if a count is `null`.
    pub at_most: u64,
}

impl Losses {
    /// What the author's stream no longer held; `None` where that is not known.
    pub fn gone(&self) -> Option<u64> {
        Some(self.gone_before_signing?.saturating_add(self.gone_before_fetching?))
    }
}

/// A subject or bucket that this node replicates from a publisher.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Subscription {
    /// Identifier, as used in `/api/v1/history`.
    pub id: String,
    /// The entry's `name` in the configuration; `null` without one.
    #[serde(default)]
    pub label: Option<String>,
    /// The name of the pattern that it was expanded from; `null` if the configuration lists it.
    #[serde(default)]
    pub pattern: Option<String>,
    /// Subject or bucket.
    pub kind: Kind,
    /// The subject filter, or the author's bucket.
    pub name: String,
    /// The local stream; `null` for buckets.
    pub stream: Option<String>,
    /// Whether it has `mirror`. The local stream then has the source's sequences.
    #[serde(default)]
    pub mirror: bool,
    /// For a mirror, the source stream's configuration as JetStream has last reported it; otherwise `null`.
    #[serde(default)]
    pub source_config: Option<serde_json::Value>,
    /// The local bucket; `null` for subjects, and for a subscription that follows only the catalog.
    pub bucket: Option<String>,
    /// The subject filter in the local stream; `null` unless the entry has a `local_subject`.
    #[serde(default)]
    pub local_subject: Option<String>,
    /// Only the author's keys that start with this are replicated; `null` unless the entry has a `prefix`.
    #[serde(default)]
    pub prefix: Option<String>,
    /// Precedes the author's key in the local bucket; `null` unless the entry has a `local_prefix`.
    #[serde(default)]
    pub local_prefix: Option<String>,
    /// Which objects it stores: `all`, `on_demand` or `shard`; `null` for subjects. The lag counts only those.
    #[serde(default)]
    pub fetch: Option<String>,
    /// The pinned prefixes of an `on_demand` subscription.
    #[serde(default)]
    pub pins: Vec<String>,
    /// The author's public key; empty while the entry names a peer that has not joined.
    pub author: String,
    /// The author's name; `null` without one.
    #[serde(default)]
    pub author_name: Option<String>,
    /// The peer that currently serves it, either the author or a replica; `null` if there is none.
    pub provider: Option<String>,
    /// The provider's name; `null` without one.
    #[serde(default)]
    pub provider_name: Option<String>,
    /// Whether a replica serves it and reaches the author, so that this node needs no connection to the author.
    #[serde(default)]
    pub via_replica: bool,
    /// The durable consumers that its `consumers` setting selects.
    #[serde(default)]
    pub consumers: Vec<FollowedConsumer>,
    /// Whether the standby could take over: false if a consumer is not ready, or `consumers` matches nothing. `null`
    /// without `consumers`, or if no consumer has a verdict.
    #[serde(default)]
    pub standby_ready: Option<bool>,
    /// Subscribers to which this node forwards it.
    #[serde(default)]
    pub readers: Vec<Reader>,
    /// Expiry of the author's forwarding grant unless it is renewed; `null` without a grant.
    pub forwardable_until: Option<String>,
    /// Its state.
    pub state: EntryState,
    /// Whether the state is `paused`.
    #[serde(default)]
    pub paused: bool,
    /// Why it is waiting.
    #[serde(flatten)]
    pub blocker: Blocker,
    /// Checkpoint in the author's newest log; `null` if unknown.
    pub position: Option<LogPosition>,
    /// Lag between the author and the data verified and stored here.
    pub lag: Lag,
    /// Share of the author's data that is replicated, from 0 to 100, and 100 only without lag; `null` while unknown.
    #[serde(default)]
    pub percent_complete: Option<f64>,
    /// Estimated time until the lag is 0, from its decrease in the last 30 seconds; `null` while it does not decrease.
    #[serde(default)]
    pub seconds_remaining: Option<f64>,
    /// Totals verified.
    pub verified: Totals,
    /// Totals stored.
    pub applied: Totals,
    /// Messages that the author's stream no longer held when they were to be signed, or fetched; `null` where `losses` only has
    /// bounds.
    pub gone: Option<u64>,
    /// Messages that the author reports as not replicable; `null` like `gone`.
    #[serde(default)]
    pub unreplicable: Option<u64>,
    /// Lost messages, by reason.
    #[serde(default)]
    pub losses: Losses,
    /// Number of times that data from the publisher was rejected.
    pub refused: u64,
    /// The same by reason: `protocol`, `signature`, `digest`, `order`, `other`. Reasons that did not occur are left out.
    pub refused_by_reason: BTreeMap<String, u64>,
    /// Restarts after a stall.
    pub restarts: u64,
    /// Whether a mass delete is held until an operator confirms it.
    pub held_deletes: bool,
    /// Findings about the subscription as a whole, each named after the setting that it concerns.
    #[serde(default)]
    pub notices: Vec<Obstacle>,
    /// Catalog entries replayed into a bucket's index so far; `null` unless it is loading.
    #[serde(default)]
    pub replayed_entries: Option<u64>,
    /// How objects are written, and what the destination's server supports, as text for display; `null` for subjects.
    #[serde(default)]
    pub write_strategy: Option<String>,
    /// Copies that other shard members own and that are still stored here; `null` without `shard`.
    #[serde(default)]
    pub handover: Option<Handover>,
    /// Objects that `require: valid` holds back; `null` without that setting.
    #[serde(default)]
    pub held_back: Option<HeldBack>,
    /// Time of the last write.
    pub last_progress: Option<String>,
    /// Its past errors and failed objects.
    #[serde(flatten)]
    pub errors: EntryErrors,
}

/// Objects that a subscription does not store for lack of a `valid` verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HeldBack {
    /// Those without a verdict. They count as lag.
    pub undecided: u64,
    /// Those that the voters find invalid.
    pub invalid: u64,
}

impl Subscription {
    /// What all of its local keys start with.
    pub fn local_scope(&self) -> String {
        self.local_prefix.iter().chain(&self.prefix).map(String::as_str).collect()
    }

    /// The local bucket, followed by `/` and the [scope](Self::local_scope) if there is one.
    pub fn bucket_path(&self) -> Option<String> {
        let bucket = self.bucket.as_ref()?;
        let scope = self.local_scope();
        Some(if scope.is_empty() { bucket.clone() } else { format!("{bucket}/{scope}") })
    }

    /// The author's name, or the start of its key.
    pub fn author_title(&self) -> &str {
        super::peers::title(self.author_name.as_deref(), &self.author)
    }
}

/// The originals that a publication with `move` has deleted, and those that are left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveProgress {
    /// Originals that were deleted since the start.
    pub freed_objects: u64,
    /// Their total size.
    pub freed_bytes: u64,
    /// Published objects that are still here.
    pub waiting_objects: u64,
    /// Their total size.
    pub waiting_bytes: u64,
    /// The named nodes that are not connected, or lack some of those.
    pub waiting_for: Vec<String>,
    /// `false` if originals wait because the server has no conditional DELETE. Absent before the first delete, and with
    /// `exclusive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conditional_deletes: Option<bool>,
}
