//! The configuration and info of a stream.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::json::{is_default, nanos, optional_nanos, rfc3339};

/// A limit that is not positive means none. Part of this JSON also crosses links, for the creation of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamConfig {
    pub name: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub description: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub subjects: Vec<String>,
    pub retention: RetentionPolicy,
    pub storage: StorageType,
    pub num_replicas: usize,
    #[serde(default, skip_serializing_if = "is_default")]
    pub compression: Option<Compression>,
    #[serde(default, rename = "first_seq", skip_serializing_if = "is_default")]
    pub first_sequence: Option<u64>,

    #[serde(default)]
    pub max_bytes: i64,
    #[serde(default, rename = "max_msgs")]
    pub max_messages: i64,
    #[serde(default, rename = "max_msgs_per_subject")]
    pub max_messages_per_subject: i64,
    #[serde(default, rename = "max_msg_size", skip_serializing_if = "is_default")]
    pub max_message_size: i32,
    #[serde(default)]
    pub max_consumers: i32,
    #[serde(default, with = "nanos")]
    pub max_age: Duration,
    pub discard: DiscardPolicy,
    #[serde(default, skip_serializing_if = "is_default")]
    pub discard_new_per_subject: bool,
    #[serde(default, with = "nanos", skip_serializing_if = "is_default")]
    pub duplicate_window: Duration,
    #[serde(default, deserialize_with = "none_if_unlimited")]
    pub consumer_limits: Option<ConsumerLimits>,
    #[serde(default, with = "optional_nanos", skip_serializing_if = "is_default")]
    pub subject_delete_marker_ttl: Option<Duration>,

    #[serde(default, skip_serializing_if = "is_default")]
    pub no_ack: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sealed: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub deny_delete: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub deny_purge: bool,
    #[serde(default, rename = "allow_rollup_hdrs", skip_serializing_if = "is_default")]
    pub allow_rollup: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_direct: bool,
    #[serde(default, rename = "allow_msg_ttl", skip_serializing_if = "is_default")]
    pub allow_message_ttl: bool,
    #[serde(default, rename = "allow_atomic", skip_serializing_if = "is_default")]
    pub allow_atomic_publish: bool,
    #[serde(default, rename = "allow_batched", skip_serializing_if = "is_default")]
    pub allow_batch_publish: bool,
    #[serde(default, rename = "allow_msg_schedules", skip_serializing_if = "is_default")]
    pub allow_message_schedules: bool,
    #[serde(default, rename = "allow_msg_counter", skip_serializing_if = "is_default")]
    pub allow_message_counter: bool,

    #[serde(default, skip_serializing_if = "is_default")]
    pub subject_transform: Option<SubjectTransform>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub republish: Option<Value>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub mirror: Option<Value>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sources: Option<Vec<Value>>,

    /// The settings that rhio does not read, which an update must not drop.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RetentionPolicy {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DiscardPolicy {
    #[default]
    Old,
    New,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageType {
    #[default]
    File,
    Memory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Compression {
    None,
    S2,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubjectTransform {
    #[serde(default, rename = "src")]
    pub source: String,
    #[serde(rename = "dest")]
    pub destination: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerLimits {
    #[serde(with = "nanos")]
    pub inactive_threshold: Duration,
    pub max_ack_pending: i64,
}

/// The server sends `{}` for a stream without consumer limits.
fn none_if_unlimited<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ConsumerLimits>, D::Error> {
    Ok(Option::<ConsumerLimits>::deserialize(deserializer)?.filter(|limits| !is_default(limits)))
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StreamInfo {
    pub config: StreamConfig,
    #[serde(with = "rfc3339")]
    pub created: SystemTime,
    pub state: StreamState,
    pub cluster: Option<ClusterInfo>,
    pub mirror: Option<MirrorInfo>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StreamState {
    pub messages: u64,
    pub bytes: u64,
    #[serde(rename = "first_seq")]
    pub first_sequence: u64,
    #[serde(rename = "first_ts", with = "rfc3339")]
    pub first_timestamp: SystemTime,
    #[serde(rename = "last_seq")]
    pub last_sequence: u64,
    #[serde(rename = "last_ts", with = "rfc3339")]
    pub last_timestamp: SystemTime,
    pub consumer_count: usize,
    #[serde(default, rename = "num_subjects")]
    pub subjects_count: u64,
    /// The sequences that are missing between the first and the last. Sent only on request.
    pub deleted: Option<Vec<u64>>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct MirrorInfo {
    /// The messages of its source that it lacks.
    pub lag: u64,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterInfo {
    pub name: Option<String>,
    pub leader: Option<String>,
    /// The servers other than the one that responds.
    pub replicas: Vec<PeerInfo>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct PeerInfo {
    pub name: String,
    pub current: bool,
    /// The time since it has responded.
    #[serde(with = "nanos")]
    pub active: Duration,
}
