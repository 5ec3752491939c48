//! Parses responses to `STREAM.INFO`. No IO.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::types::{ClusterInfo, DiscardPolicy, RetentionPolicy};
use super::wire::{self, ResponseError};

/// The fields of a response that rhio needs on raw connections, and the page of subjects that `StreamInfo` omits.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct StreamSummary {
    pub config: Config,
    #[serde(default)]
    pub state: State,
    pub cluster: Option<ClusterInfo>,
    /// The JetStream domain that the stream names in its acknowledgements; empty for none.
    #[serde(default)]
    pub domain: String,
    /// How many subjects match the request's filter, on all pages.
    #[serde(default)]
    pub total: usize,
    #[serde(default)]
    created: String,
}

/// A limit that is not positive means none.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Config {
    pub num_replicas: usize,
    pub retention: RetentionPolicy,
    pub allow_direct: bool,
    pub no_ack: bool,
    pub max_bytes: i64,
    pub max_msgs: i64,
    pub max_msg_size: i64,
    pub max_msgs_per_subject: i64,
    pub max_consumers: i64,
    pub discard: DiscardPolicy,
    pub subjects: Vec<String>,
    pub subject_transform: Option<IgnoredAny>,
    pub consumer_limits: ConsumerLimits,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerLimits {
    /// In nanoseconds.
    pub inactive_threshold: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    pub first_seq: u64,
    pub last_seq: u64,
    pub messages: u64,
    pub bytes: u64,
    pub num_subjects: u64,
    /// One page of the subjects that match the request's filter, with their message counts.
    pub subjects: BTreeMap<String, u64>,
}

impl StreamSummary {
    pub fn parse(payload: &[u8]) -> Result<Self, ResponseError> {
        wire::parse(payload)
    }

    /// The `Created` time, in nanoseconds since the Unix epoch.
    pub fn created(&self) -> Option<u64> {
        wire::parse_time(&self.created)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_needs_a_config_and_no_error() {
        let json = br#"{"total":1,"domain":"hub","created":"1970-01-01T00:00:01Z",
            "config":{"num_replicas":3,"retention":"workqueue"},"state":{"subjects":{"s.a":2}}}"#;
        let summary = StreamSummary::parse(json).unwrap();
        assert_eq!((summary.config.num_replicas, summary.state.subjects["s.a"]), (3, 2));
        assert_eq!((summary.domain.as_str(), summary.created()), ("hub", Some(1_000_000_000)));
        let missing = br#"{"total":0,"error":{"code":404,"err_code":10059,"description":"stream not found"}}"#;
        assert!(matches!(StreamSummary::parse(missing), Err(ResponseError::Server { err_code: 10059, .. })));
        assert!(matches!(StreamSummary::parse(b"{}"), Err(ResponseError::Unreadable)));
    }
}
