//! What a stream's limits do to the messages that rhio writes. No IO.

use std::fmt;
use std::time::Duration;

use super::facts::{Retention, StreamFacts};

/// The most bytes that rhio's headers add to a stored message, not counting the prefix it puts on JetStream's headers.
pub const MESSAGE_OVERHEAD: u64 = 300;
/// The JetStream API level of NATS 2.12, which checks limits before it records a `Nats-Msg-Id`.
const LIMITS_BEFORE_IDS_LEVEL: u32 = 2;

/// A limit that removes stored messages, whether or not they were consumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    Messages(u64),
    Bytes(u64),
    PerSubject(u64),
    Age(Duration),
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Messages(max) => write!(f, "max_msgs {max} with discard: old"),
            Self::Bytes(max) => write!(f, "max_bytes {max} with discard: old"),
            Self::PerSubject(max) => write!(f, "max_msgs_per_subject {max} without discard_new_per_subject"),
            Self::Age(max) => write!(f, "max_age {max:?}"),
        }
    }
}

pub fn list(evictions: &[Eviction]) -> String {
    evictions.iter().map(Eviction::to_string).collect::<Vec<_>>().join(", ")
}

impl StreamFacts {
    pub fn evictions(&self) -> Vec<Eviction> {
        let evictions = [
            self.max_messages.filter(|_| !self.discards_new).map(Eviction::Messages),
            self.max_bytes.filter(|_| !self.discards_new).map(Eviction::Bytes),
            self.max_messages_per_subject.filter(|_| !self.discards_new_per_subject).map(Eviction::PerSubject),
            self.max_age.map(Eviction::Age),
        ];
        evictions.into_iter().flatten().collect()
    }

    /// Whether it is at least 90 % full, and evicts its oldest messages at the limit.
    pub fn is_evicting(&self) -> bool {
        let is_near = |used: u64, max: Option<u64>| max.is_some_and(|max| used >= max - max / 10);
        !self.discards_new && (is_near(self.messages, self.max_messages) || is_near(self.bytes, self.max_bytes))
    }

    /// Whether it acknowledges every message and stores none.
    pub fn lacks_interest(&self) -> bool {
        self.retention == Retention::Interest && self.consumers == 0
    }

    /// Whether a message that it rejects at a limit stays a duplicate until the duplicate window has passed.
    pub fn remembers_rejected_ids(&self) -> bool {
        let has_limit = self.max_messages.is_some() || self.max_bytes.is_some() || self.discards_new_per_subject;
        self.discards_new && has_limit && self.replicas > 1 && self.api_level < LIMITS_BEFORE_IDS_LEVEL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discard_new_alone_does_not_cover_the_limit_per_subject_or_the_age() {
        let age = Duration::from_secs(1);
        let stream = StreamFacts {
            discards_new: true,
            max_messages: Some(9),
            max_bytes: Some(900),
            max_messages_per_subject: Some(1),
            max_age: Some(age),
            ..StreamFacts::default()
        };
        assert_eq!(stream.evictions(), [Eviction::PerSubject(1), Eviction::Age(age)]);
        assert_eq!(StreamFacts { discards_new_per_subject: true, ..stream.clone() }.evictions(), [Eviction::Age(age)]);
        assert_eq!(StreamFacts { discards_new: false, ..stream }.evictions().len(), 4);
    }
}
