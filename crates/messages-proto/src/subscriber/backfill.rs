//! Which missing messages a resync appends to a destination stream. It must not undo the stream's retention, or evict newer
//! messages with older ones. Times are nanoseconds since the Unix epoch.

/// Storage overhead per message in bytes, besides its subject, headers and payload.
const OVERHEAD: u64 = 256;

/// A limit of a stream, and how much of it is used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub used: u64,
    pub max: Option<u64>,
}

impl Usage {
    fn free(self) -> u64 {
        self.max.map_or(u64::MAX, |max| max.saturating_sub(self.used))
    }

    fn is_nearly_full(self) -> bool {
        self.max.is_some_and(|max| self.free() <= max / 10)
    }
}

/// The destination when a resync starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct DestinationUsage {
    /// Against `max_msgs`.
    pub messages: Usage,
    /// Against `max_bytes`.
    pub bytes: Usage,
    pub max_age: Option<u64>,
    /// The oldest source timestamp that it holds of the subscription.
    pub oldest: Option<u64>,
}

/// The budget of one resync.
#[derive(Debug)]
pub struct BackfillBudget {
    /// Older messages would have been removed by the stream's limits.
    pub not_before: u64,
    messages: u64,
    bytes: u64,
}

impl BackfillBudget {
    /// An empty stream is refilled in order, so its limits may evict as they did the first time.
    pub fn new(stream: DestinationUsage, now: u64) -> Self {
        let expired = stream.max_age.map_or(0, |age| now.saturating_sub(age).min(stream.oldest.unwrap_or(u64::MAX)));
        let evicted = stream.oldest.filter(|_| stream.messages.is_nearly_full() || stream.bytes.is_nearly_full());
        let free = |usage: Usage| if stream.messages.used == 0 { u64::MAX } else { usage.free() };
        let not_before = expired.max(evicted.unwrap_or(0));
        Self { not_before, messages: free(stream.messages), bytes: free(stream.bytes) }
    }

    /// Whether a message of this size fits. If so, it counts against the budget.
    pub fn admit(&mut self, len: u64) -> bool {
        let left = self.messages.checked_sub(1).zip(self.bytes.checked_sub(len.saturating_add(OVERHEAD)));
        left.inspect(|left| (self.messages, self.bytes) = *left).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(used: u64) -> DestinationUsage {
        DestinationUsage {
            messages: Usage { used, max: Some(100) },
            oldest: (used > 0).then_some(500),
            ..DestinationUsage::default()
        }
    }

    #[test]
    fn messages_removed_by_limits_are_not_restored() {
        assert_eq!(BackfillBudget::new(holding(99), 1_000).not_before, 500);
        assert_eq!(BackfillBudget::new(holding(50), 1_000).not_before, 0);
        assert_eq!(BackfillBudget::new(DestinationUsage { max_age: Some(700), ..holding(50) }, 1_000).not_before, 300);
    }

    #[test]
    fn old_messages_never_evict_newer_ones() {
        let admitted = |used| {
            let mut backfill = BackfillBudget::new(holding(used), 1_000);
            (0..500).filter(|_| backfill.admit(10)).count()
        };
        assert_eq!([admitted(60), admitted(0)], [40, 500]);
    }
}
