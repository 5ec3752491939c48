//! The durable pull consumer of a work queue. It redelivers what is not acknowledged within its ack wait, in any order.

use std::collections::BTreeMap;

use super::stream::{Message, Stream};
use crate::config::Queue;
use crate::rng::Rng;

/// One delivery of a message.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message.
    pub message: Message,
    /// The delivery's sequence number at the consumer.
    pub number: u64,
    /// The message was not delivered before.
    pub is_first: bool,
}

/// A consumer's state. It survives restarts of its server.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    /// The highest stream sequence that it has delivered.
    pub through: u64,
    /// How many deliveries it has made.
    pub deliveries: u64,
    /// When each unacknowledged message is due for redelivery.
    pub unacknowledged: BTreeMap<u64, u64>,
}

impl Consumer {
    /// Makes the next delivery, if there is any.
    pub fn deliver(&mut self, stream: &Stream, queue: &Queue, now: u64, rng: &mut Rng) -> Option<Delivery> {
        let due: Vec<_> = self.unacknowledged.iter().filter(|(_, due)| **due <= now).map(|(seq, _)| *seq).collect();
        let has_capacity = self.unacknowledged.len() < queue.max_ack_pending;
        let new = stream.from(self.through + 1).find(|message| has_capacity && queue.matches(&message.subject));
        let message = match new {
            Some(new) if due.is_empty() || rng.chance(500) => new,
            _ => stream.get(*due.get(rng.below(due.len() as u64) as usize)?)?,
        };
        let is_first = message.seq > self.through;
        (self.through, self.deliveries) = (self.through.max(message.seq), self.deliveries + 1);
        self.unacknowledged.insert(message.seq, now + queue.ack_wait);
        Some(Delivery { message: message.clone(), number: self.deliveries, is_first })
    }
}
