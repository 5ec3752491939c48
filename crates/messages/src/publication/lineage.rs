//! The identity of a publication's source stream, and the messages that a failback has copied back into it.
//!
//! After a failback, the returned messages have new sequences, but the signed logs list them under those of the
//! stream's earlier incarnation.

use rhio_core::log::descriptor::LogDescriptor;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default)]
pub struct Lineage {
    /// The `Created` time that NATS reports.
    pub created: u64,
    /// The stream's id in signed logs: its first `Created` time, which a restore does not change.
    pub id: u64,
    pub returned: Vec<Returned>,
}

/// Messages that this node published from an earlier stream, and that a failback has copied back from a subscriber.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returned {
    /// The earlier stream's incarnation, from their `X-Rhio-Source` header.
    #[serde(rename = "life")]
    pub incarnation: String,
    /// The lowest sequence that one of them had there.
    pub from: u64,
    /// The sequence of the first of them in the present stream.
    pub first: u64,
    /// The sequence of the last.
    pub last: u64,
}

impl Returned {
    /// The stream id for a log of these messages if the earlier stream's id is unknown or equals the present one's. Ids
    /// are Unix nanoseconds. Dropping 8 of the incarnation's 64 bits gives a time before 1973, which no real id has.
    pub fn substitute_id(&self) -> u64 {
        u64::from_str_radix(&self.incarnation, 16).unwrap_or_default() >> 8
    }

    /// Whether a log may list these messages.
    pub fn is_in(&self, log: &LogDescriptor) -> bool {
        log.incarnation() == self.incarnation
            || log.source().is_some_and(|source| source.created == self.substitute_id())
    }
}

impl Lineage {
    /// Whether the present stream may hold messages that a log lists.
    pub fn has_messages_of(&self, log: &LogDescriptor) -> bool {
        log.source().is_some_and(|source| source.created == self.id) || self.returned_in(log).is_some()
    }

    /// The returned messages that a log may list.
    pub fn returned_in(&self, log: &LogDescriptor) -> Option<&Returned> {
        self.returned.iter().find(|returned| returned.is_in(log))
    }
}
