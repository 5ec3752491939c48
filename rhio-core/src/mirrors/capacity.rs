//! Keeps a mirror's limits from evicting a message that the source still has.
//!
//! Removals reach a mirror later than messages. Until then it is fuller than its source, and would make room by evicting
//! its oldest message, which could be an unfinished job.

use serde::{Deserialize, Serialize};

use super::StreamState;
use crate::log::record::RecordParts;

/// The most that NATS counts for a message besides its subject, headers and payload, in bytes.
const MESSAGE_OVERHEAD: u64 = 34;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub max_messages: Option<u64>,
    pub max_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub messages: u64,
    pub bytes: u64,
}

impl Usage {
    pub fn of_stream(state: &StreamState) -> Self {
        Self { messages: state.messages, bytes: state.bytes }
    }

    pub fn of_message(parts: &RecordParts) -> Self {
        let len = parts.subject.len() + parts.headers.len() + parts.payload.len();
        Self { messages: 1, bytes: len as u64 + MESSAGE_OVERHEAD }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self { messages: self.messages.saturating_add(other.messages), bytes: self.bytes.saturating_add(other.bytes) }
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self { messages: self.messages.saturating_sub(other.messages), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl Limits {
    /// Whether a stream can hold this much without evicting.
    pub fn hold(&self, usage: Usage) -> bool {
        self.max_messages.is_none_or(|max| usage.messages <= max) && self.max_bytes.is_none_or(|max| usage.bytes <= max)
    }

    /// Whether the stream is more than half full.
    pub fn are_near(&self, state: &StreamState) -> bool {
        let usage = Usage::of_stream(state);
        !self.hold(usage.plus(usage))
    }
}
