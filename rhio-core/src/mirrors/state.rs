//! What a stream's leader reports about its contents.

use serde::{Deserialize, Serialize};

/// Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamState {
    /// Changes when the stream is re-created, and on some servers when it is restored.
    pub created: u64,
    pub first: u64,
    pub first_time: u64,
    /// The last sequence that was assigned. Its message may have been removed.
    pub last: u64,
    pub messages: u64,
    pub bytes: u64,
}

impl StreamState {
    /// The number of removed messages between `first` and `last`.
    pub fn holes(&self) -> u64 {
        let sequences = self.last.saturating_add(1).saturating_sub(self.first);
        if self.messages == 0 { 0 } else { sequences.saturating_sub(self.messages) }
    }

    /// Whether both have the same bounds and number of messages. Bytes may differ, because a mirror drops some headers.
    pub fn has_same_shape(&self, other: &Self) -> bool {
        self.last == other.last && self.messages == other.messages && (self.messages == 0 || self.first == other.first)
    }

    /// An upper bound of the messages after a sequence.
    pub fn messages_after(&self, seq: u64) -> u64 {
        self.messages.min(self.last.saturating_sub(seq))
    }
}
