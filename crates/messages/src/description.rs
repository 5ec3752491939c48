//! The response to a `stream-describe` request: a publishing node's source streams, the signed logs that list their
//! messages, and the consumers that a standby site may copy. It is JSON, and unknown fields are ignored.
//! A subscriber requests it to create or verify a destination stream, and to copy or fail over consumers.

use std::collections::BTreeMap;

use rhio_core::readiness::contents::Contents;
use rhio_core::readiness::settings::StreamSettings;
use rhio_core::settings::streams::is_jetstream_name;
use rhio_core::subject::Filter;
use rhio_core::wire::MAX_LOGS;
use rhio_messages_proto::consumers::roles::{ConsumerAtSite, Role, Term};
use rhio_nats::consumers::ConsumerSnapshot;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub const MAX_CONSUMERS: usize = 256;
/// The maximum number of filters, and of subjects, in a described stream.
const MAX_SUBJECTS: usize = 4096;

/// The source streams of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// At least one.
    pub streams: Vec<DescribedStream>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DescribedStream {
    pub name: String,
    /// The stream's id in `X-Rhio-Source` headers. It changes when the stream is re-created.
    pub incarnation: String,
    /// The filters of the publications that the subscriber may read.
    pub filters: Vec<String>,
    /// The stream's subjects within those filters.
    pub subjects: Vec<String>,
    /// The settings that a destination copies. Flags that are off are absent.
    pub config: Map<String, Value>,
    /// Stored bytes per message; `None` if it is empty.
    pub average_size: Option<u64>,
    /// Only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    pub first_seq: u64,
    pub last_seq: u64,
    /// The last sequence whose subject is both published and subscribed. It can exceed `last_seq` on a busy stream.
    pub last_published: u64,
    pub logs: Vec<DescribedLog>,
    /// The number of messages up to `last_seq` that no log in `logs` lists yet; `None` if unknown.
    pub unsigned: Option<u64>,
    /// Whether a publication sets `consumers`.
    pub shares_consumers: bool,
    pub consumers: Vec<ConsumerSnapshot>,
    /// The consumers that `rhio demote` has paused at their application's position. The others that rhio has paused
    /// (`is_standby`) are copies of another site's.
    #[serde(default)]
    pub demoted: Vec<String>,
    /// The last promotion of each consumer that has had one. `None` only in a snapshot that an earlier release has stored.
    #[serde(default)]
    pub terms: Option<BTreeMap<String, Term>>,
    /// A selected consumer that is not listed because it has no leader.
    pub leaderless: Option<String>,
    /// More than [`MAX_CONSUMERS`] match.
    pub is_truncated: bool,
}

/// What a planned move compares of a stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub settings: StreamSettings,
    /// Only of a whole stream.
    pub contents: Option<Contents>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DescribedLog {
    pub id: String,
    /// The number of its last operation (signed entry).
    pub head: Option<u64>,
    pub closed: bool,
}

impl Description {
    /// Whether it is within the limits, and its names are safe in API subjects and messages.
    pub(super) fn is_valid(&self) -> bool {
        (1..=MAX_LOGS).contains(&self.streams.len()) && self.streams.iter().all(DescribedStream::is_valid)
    }
}

impl DescribedStream {
    /// Whether its retention is work-queue or interest, so that it removes the messages that are replicated.
    pub fn is_queue(&self) -> bool {
        self.config.get("retention").and_then(Value::as_str).is_some_and(|kind| kind != "limits")
    }

    /// One of its limits; `None` is unlimited.
    pub fn limit(&self, name: &str) -> Option<u64> {
        self.config.get(name).and_then(Value::as_u64).filter(|limit| *limit > 0)
    }

    pub fn consumer(&self, name: &str) -> Option<&ConsumerSnapshot> {
        self.consumers.iter().find(|consumer| consumer.name == name)
    }

    /// The failover role and last promotion of one of its consumers.
    pub fn site(&self, consumer: &ConsumerSnapshot) -> ConsumerAtSite {
        let role = match consumer.is_standby {
            false => Role::Active,
            true if self.demoted.contains(&consumer.name) => Role::Demoted,
            true => Role::Copy,
        };
        let term = self.terms.as_ref().and_then(|terms| terms.get(&consumer.name)).copied().unwrap_or_default();
        ConsumerAtSite { role, term, is_unused: consumer.is_unused(self.first_seq) }
    }

    fn is_valid(&self) -> bool {
        let are_filters =
            |list: &[String]| list.len() <= MAX_SUBJECTS && list.iter().all(|it| Filter::parse(it).is_ok());
        is_jetstream_name(&self.name)
            && is_jetstream_name(&self.incarnation)
            && are_filters(&self.filters)
            && are_filters(&self.subjects)
            && self.summary.as_ref().is_none_or(|summary| summary.settings.is_valid())
            && self.logs.len() <= MAX_LOGS
            && self.demoted.len() <= MAX_CONSUMERS
            && self.terms.as_ref().is_none_or(|terms| terms.len() <= MAX_CONSUMERS)
            && self.leaderless.as_deref().is_none_or(is_jetstream_name)
            && self.consumers.len() <= MAX_CONSUMERS
            && self.consumers.iter().all(|consumer| is_jetstream_name(&consumer.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_needs_a_stream_with_a_valid_name() {
        let named = |name: &str| Description {
            streams: vec![DescribedStream { name: name.into(), incarnation: "1f".into(), ..Default::default() }],
        };
        assert!(named("S").is_valid());
        assert!(!Description::default().is_valid());
        for name in ["", "S.x", "*", "S\r\n"] {
            assert!(!named(name).is_valid(), "{name:?}");
        }
    }
}
