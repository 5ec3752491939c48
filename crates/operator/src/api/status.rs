//! Statuses. The entries are snake_case, as in the original rhio.

#![expect(missing_docs, reason = "doc comments on variants would not be valid in a CRD")]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

// The fields of every status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Equals `observedGeneration` once the daemon has loaded that generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// The state in one word.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
    /// Messages and objects that are not replicated yet. It is absent while unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<i64>,
    /// `Ready`, and the other conditions of the kind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

impl Summary {
    /// The condition of that type.
    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.kind == kind)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum State {
    Pending,
    Running,
    Active,
    Paused,
    Waiting,
    Degraded,
    Invalid,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: ConditionStatus,
    pub reason: Option<String>,
    pub message: Option<String>,
    pub observed_generation: Option<i64>,
    #[schemars(extend("format" = "date-time"))]
    pub last_transition_time: Option<String>,
    #[schemars(extend("format" = "date-time"))]
    pub last_update_time: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ConditionStatus {
    True,
    False,
    Unknown,
}

/// The status of a publication or subscription.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationStatus {
    #[serde(flatten)]
    pub summary: Summary,
    /// The RhioService that it belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    /// The resource that it has lost a conflict with.
    #[serde(rename = "conflictsWith", skip_serializing_if = "Option::is_none")]
    pub conflicts_with: Option<String>,
    /// One entry per subject of the spec, and per item of `streams`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subjects: Option<Vec<EntryStatus>>,
    /// One entry per bucket of the spec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buckets: Option<Vec<EntryStatus>>,
}

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServiceStatus {
    #[serde(flatten)]
    pub summary: Summary,
    /// The public key that peers need.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
    /// Number of running pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<i32>,
    /// The daemon's health and entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Health>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    pub status: Verdict,
    /// The most severe problem.
    pub msg: Option<String>,
    pub streams: Entries,
    pub stores: Entries,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Verdict {
    Running,
    Unknown,
    Error,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Entries {
    pub published: Vec<EntryStatus>,
    pub subscribed: Vec<EntryStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct EntryStatus {
    #[serde(flatten)]
    pub names: EntryNames,
    pub status: Activity,
    pub last_error: Option<String>,
    /// When this entry last changed, in milliseconds since 1970.
    pub last_check_time: Option<i64>,
    /// What a pattern has selected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matches: Option<MatchCounts>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct MatchCounts {
    /// Those with a publication or subscription.
    pub matched: i64,
    /// Those that are left out by design, such as mirrors.
    pub skipped: i64,
    /// Those that cannot be replicated.
    pub refused: i64,
    /// Copies whose source is no longer published.
    pub gone: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct EntryNames {
    /// The author's public key, or the pattern of the authors' names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote_bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_bucket: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum Activity {
    New,
    Active,
    Inactive,
    Unknown,
}
