//! The configuration and info of rhio's own pull consumers.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::json::{is_default, nanos, rfc3339};

/// The server chooses the settings that are left at their default.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ConsumerConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub durable_name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub description: Option<String>,
    #[serde(flatten)]
    pub deliver_policy: DeliverPolicy,
    pub ack_policy: AckPolicy,
    #[serde(with = "nanos", skip_serializing_if = "is_default")]
    pub ack_wait: Duration,
    #[serde(skip_serializing_if = "is_default")]
    pub max_deliver: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub headers_only: bool,
    #[serde(with = "nanos", skip_serializing_if = "is_default")]
    pub inactive_threshold: Duration,
    #[serde(skip_serializing_if = "is_default")]
    pub num_replicas: usize,
    #[serde(rename = "mem_storage", skip_serializing_if = "is_default")]
    pub memory_storage: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(tag = "deliver_policy", rename_all = "snake_case")]
pub(crate) enum DeliverPolicy {
    #[default]
    All,
    Last,
    New,
    ByStartSequence {
        #[serde(rename = "opt_start_seq")]
        start_sequence: u64,
    },
    ByStartTime {
        #[serde(rename = "opt_start_time", with = "rfc3339")]
        start_time: SystemTime,
    },
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AckPolicy {
    #[default]
    Explicit,
    None,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ConsumerInfo {
    pub stream_name: String,
    pub name: String,
    #[serde(with = "rfc3339")]
    pub created: SystemTime,
    pub config: ActualConfig,
    pub delivered: SequenceInfo,
    pub num_ack_pending: usize,
    pub num_waiting: usize,
    pub num_pending: u64,
    #[serde(default)]
    pub paused: bool,
}

/// The settings of an existing consumer that rhio checks, because an operator may have edited them.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ActualConfig {
    pub filter_subject: String,
    pub filter_subjects: Vec<String>,
    #[serde(with = "nanos")]
    pub ack_wait: Duration,
    pub max_ack_pending: i64,
    pub headers_only: bool,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct SequenceInfo {
    #[serde(rename = "consumer_seq")]
    pub consumer_sequence: u64,
    #[serde(rename = "stream_seq")]
    pub stream_sequence: u64,
}
