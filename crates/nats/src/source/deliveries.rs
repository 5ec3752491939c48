//! What can account for the messages that have left a work queue.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::SourceStream;
use crate::connection::raw::exchange::AskError;
use crate::jetstream::wire::Api;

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
pub enum Unlisted {
    /// The user may not list consumers.
    Denied,
    /// NATS did not list all of them.
    Incomplete,
}

#[derive(Deserialize)]
struct Page {
    total: usize,
    consumers: Vec<Consumer>,
    missing: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Consumer {
    name: String,
    created: String,
    delivered: Sequence,
    num_ack_pending: u64,
}

#[derive(Deserialize)]
struct Sequence {
    consumer_seq: u64,
}

impl SourceStream {
    /// The current counters.
    ///
    /// # Errors
    /// When the request is denied or fails, a consumer is unavailable, or there are more than one page of them.
    pub async fn deliveries(&self) -> Result<Deliveries, Unlisted> {
        let subject = Api::new(self.client.pool.settings()).subject(&format!("CONSUMER.LIST.{}", self.name));
        let mut lent = self.client.pool.lend().await.map_err(|_| Unlisted::Incomplete)?;
        let exchange = lent.exchange().map_err(|_| Unlisted::Incomplete)?;
        let response = exchange.ask(&subject, Bytes::new(), REQUEST_TIMEOUT).await.map_err(|error| match error {
            AskError::Denied(_) => Unlisted::Denied,
            _ => Unlisted::Incomplete,
        })?;
        let page: Page = serde_json::from_slice(response.payload()).map_err(|_| Unlisted::Incomplete)?;
        if page.consumers.len() < page.total || page.missing.is_some_and(|missing| !missing.is_empty()) {
            return Err(Unlisted::Incomplete);
        }
        let count = |of: &Consumer| (format!("{} {}", of.name, of.created), of.delivered.consumer_seq);
        Ok(Deliveries {
            by_consumer: page.consumers.iter().map(count).collect(),
            ack_pending: page.consumers.iter().map(|of| of.num_ack_pending).sum(),
            own_deletes: self.client.polls.deletes(&self.name),
        })
    }
}
