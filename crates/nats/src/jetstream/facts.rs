//! A stream's configuration and size, in rhio's own types. No IO.

use std::time::Duration;

use super::subjects::replaces;
use super::types::{DiscardPolicy, RetentionPolicy, StorageType, StreamInfo};

/// A stream that retains fewer messages, fewer bytes or a shorter time may remove a message before rhio reads it back.
const SHORT_MESSAGES: u64 = 1_000_000;
const SHORT_BYTES: u64 = 256 << 20;
const SHORT_AGE: Duration = Duration::from_secs(60);

/// When a stream removes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// By its limits alone.
    #[default]
    Limits,
    /// When a consumer has acknowledged them.
    WorkQueue,
    /// When every consumer has acknowledged them; at once when there is none.
    Interest,
}

/// A snapshot of a stream. A limit of `None` is unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFacts {
    pub name: String,
    pub subjects: Vec<String>,
    pub retention: Retention,
    /// `discard: new`: when it is full, it rejects messages instead of removing the oldest.
    pub discards_new: bool,
    pub in_memory: bool,
    pub max_messages: Option<u64>,
    pub max_bytes: Option<u64>,
    pub max_messages_per_subject: Option<u64>,
    /// It rejects a message whose subject is at `max_messages_per_subject`.
    pub discards_new_per_subject: bool,
    /// The limit for one message with its headers, in bytes.
    pub max_message_size: Option<u64>,
    pub max_consumers: Option<u64>,
    pub max_age: Option<Duration>,
    /// How long a consumer may be inactive before the server deletes it.
    pub consumer_inactive_threshold: Option<Duration>,
    /// Messages leave it because newer ones replace them, or because their schedule has fired.
    pub replaces: bool,
    /// At least 1.
    pub replicas: u64,
    pub is_clustered: bool,
    pub sealed: bool,
    /// It mirrors another stream, and accepts no other messages.
    pub mirror: bool,
    /// It also stores the messages of other streams.
    pub has_sources: bool,
    /// The server writes a marker when a subject's last message expires.
    pub has_delete_markers: bool,
    pub allow_schedules: bool,
    /// It accepts fast-ingest batches.
    pub allow_batched: bool,
    pub allow_direct: bool,
    pub no_ack: bool,
    pub deny_delete: bool,
    /// It publishes stored messages again, with their headers.
    pub republishes: bool,
    /// How long it remembers a `Nats-Msg-Id`; zero disables deduplication.
    pub duplicate_window: Duration,
    /// The JetStream API level of its server, which need not be the connected one; 0 before NATS 2.11.
    pub api_level: u32,
    pub messages: u64,
    pub bytes: u64,
    pub consumers: u64,
}

impl From<&StreamInfo> for StreamFacts {
    fn from(info: &StreamInfo) -> Self {
        let config = &info.config;
        // The server sends -1 for no limit.
        let limit = |n: i64| u64::try_from(n).ok().filter(|n| *n > 0);
        let inactive_threshold = config.consumer_limits.as_ref().map(|limits| limits.inactive_threshold);
        let cluster = info.cluster.as_ref();
        Self {
            name: config.name.clone(),
            replaces: replaces(config),
            subjects: config.subjects.clone(),
            retention: match config.retention {
                RetentionPolicy::Limits => Retention::Limits,
                RetentionPolicy::WorkQueue => Retention::WorkQueue,
                RetentionPolicy::Interest => Retention::Interest,
            },
            discards_new: config.discard == DiscardPolicy::New,
            in_memory: config.storage == StorageType::Memory,
            max_messages: limit(config.max_messages),
            max_bytes: limit(config.max_bytes),
            max_messages_per_subject: limit(config.max_messages_per_subject),
            discards_new_per_subject: config.discard_new_per_subject,
            max_message_size: limit(config.max_message_size.into()),
            max_consumers: limit(config.max_consumers.into()),
            max_age: Some(config.max_age).filter(|age| !age.is_zero()),
            consumer_inactive_threshold: inactive_threshold.filter(|threshold| !threshold.is_zero()),
            replicas: config.num_replicas.max(1) as u64,
            // A lone leaf node reports its own name as the cluster's.
            is_clustered: cluster.is_some_and(|cluster| cluster.name.is_some() && cluster.name != cluster.leader),
            sealed: config.sealed,
            mirror: config.mirror.is_some(),
            has_sources: config.sources.as_ref().is_some_and(|sources| !sources.is_empty()),
            has_delete_markers: config.subject_delete_marker_ttl.is_some_and(|ttl| !ttl.is_zero()),
            allow_schedules: config.allow_message_schedules,
            allow_batched: config.allow_batch_publish,
            allow_direct: config.allow_direct,
            no_ack: config.no_ack,
            deny_delete: config.deny_delete,
            republishes: config.republish.is_some(),
            duplicate_window: config.duplicate_window,
            api_level: config.metadata.get("_nats.level").and_then(|level| level.parse().ok()).unwrap_or(0),
            messages: info.state.messages,
            bytes: info.state.bytes,
            consumers: info.state.consumer_count as u64,
        }
    }
}

impl StreamFacts {
    /// Whether its limits may remove a message soon after it was stored.
    pub fn has_short_retention(&self) -> bool {
        self.max_messages.is_some_and(|max| max < SHORT_MESSAGES)
            || self.max_bytes.is_some_and(|max| max < SHORT_BYTES)
            || self.max_age.is_some_and(|max| max < SHORT_AGE)
    }

    /// How long a reader with a durable consumer may be down without missing messages; `None` is unlimited. An interest
    /// stream keeps messages only for its existing consumers.
    pub fn max_reader_downtime(&self) -> Option<Duration> {
        self.consumer_inactive_threshold.filter(|_| self.retention == Retention::Interest)
    }
}
