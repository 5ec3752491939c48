//! Reads the delivery counters of a work queue's consumers. They show whether the messages that have left the queue
//! were consumed, and not lost.

use std::collections::BTreeMap;
use std::time::Duration;

use super::SourceStream;
use crate::fault::ServerFault;
use crate::jetstream::consumer::ConsumerState;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A stream's counters at one moment.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    /// The deliveries and redeliveries of each consumer, by its name and creation time.
    pub by_consumer: BTreeMap<String, u64>,
    /// The delivered messages that are not acknowledged.
    pub ack_pending: u64,
    /// The messages that this client has deleted to restore their order.
    pub own_deletes: u64,
}

/// Why the counters are unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListConsumersError {
    /// The user may not list consumers.
    Denied,
    /// NATS did not list all of them.
    Incomplete,
}

impl SourceStream {
    /// The current counters. Fails if a consumer is unavailable, or they need more than one page.
    pub async fn deliveries(&self) -> Result<Deliveries, ListConsumersError> {
        let mut pooled = self.client.pool.checkout().await.map_err(|_| ListConsumersError::Incomplete)?;
        let page = self.client.jetstream.over(&mut pooled, REQUEST_TIMEOUT).list_consumers(&self.name).await;
        let page = page.map_err(|error| match error.fault() {
            ServerFault::Forbidden => ListConsumersError::Denied,
            _ => ListConsumersError::Incomplete,
        })?;
        let consumers = page.consumers.ok_or(ListConsumersError::Incomplete)?;
        if consumers.len() < page.total || page.missing.is_some_and(|missing| !missing.is_empty()) {
            return Err(ListConsumersError::Incomplete);
        }
        let count = |of: &ConsumerState| (format!("{} {}", of.name, of.created), of.delivered.consumer_seq);
        Ok(Deliveries {
            by_consumer: consumers.iter().map(count).collect(),
            ack_pending: consumers.iter().map(|of| of.num_ack_pending).sum(),
            own_deletes: self.client.polls.deletes(&self.name),
        })
    }
}
