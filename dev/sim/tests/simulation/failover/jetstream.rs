//! A stream and its durable consumers, as JetStream keeps them.

use std::collections::BTreeSet;

use testkit::failover::{self, Id, Site, selects};

/// A stored message.
#[derive(Clone, Copy)]
pub struct Message {
    pub id: Id,
    /// The site at which it was published, and its sequence there.
    pub origin: Site,
    pub origin_seq: u64,
}

#[derive(Default)]
pub struct Stream {
    /// Every message that it has ever stored.
    pub history: Vec<Message>,
    /// How many of them retention has removed.
    pub evicted: u64,
}

impl Stream {
    pub fn last(&self) -> u64 {
        self.history.len() as u64
    }

    /// The remaining messages after a sequence, with theirs.
    pub fn after(&self, seq: u64) -> impl Iterator<Item = (u64, Message)> {
        (1..).zip(self.history.iter().copied()).skip(seq.max(self.evicted) as usize)
    }

    /// Those that match a consumer's filter.
    pub fn matching(&self, consumer: failover::Consumer, seq: u64) -> impl Iterator<Item = (u64, Message)> {
        self.after(seq).filter(move |(_, message)| selects(consumer, message.id))
    }
}

#[derive(Clone, Default)]
pub struct Consumer {
    pub is_paused: bool,
    /// The last sequence that it has delivered or passed.
    pub delivered: u64,
    pub has_delivered: bool,
    pub ack_pending: BTreeSet<u64>,
}

impl Consumer {
    pub fn floor(&self) -> u64 {
        self.ack_pending.first().map_or(self.delivered, |first| first - 1)
    }

    pub fn position(&self) -> u64 {
        self.floor() + 1
    }

    /// `CONSUMER.RESET`.
    pub fn reset(&mut self, next: u64) {
        *self = Self { is_paused: self.is_paused, delivered: next - 1, ..Self::default() };
    }

    /// Passes the messages that a purge has removed.
    pub fn purge(&mut self, through: u64) {
        self.delivered = self.delivered.max(through);
        self.ack_pending.retain(|seq| *seq > through);
    }
}
