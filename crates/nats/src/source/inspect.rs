//! Queries about a stream that this node publishes: its identity, which sequences it holds, and where its messages come
//! from. NATS may change a stream's `Created` time on a restore or an edit, so rhio keeps an id of its own.
//!
//! The delivery counters of a work queue's consumers show whether the messages that have left the queue were consumed,
//! and not lost.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use rhio_core::headers;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::receipts::coverage::Extent;
use rhio_core::subject::Filter;

use super::{SourceError, SourceStream};
use crate::fault::ServerFault;
use crate::jetstream::Detail;
use crate::jetstream::consumer::ConsumerState;
use crate::jetstream::subjects::replaces;
use crate::jetstream::types::{RetentionPolicy, StreamInfo, unix_nanos};
use crate::jetstream::wire::GetRequest;
use crate::leader;
use crate::read::listings::holes_fit;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::single::{get_lossy, last_lossy};
use crate::read::{Content, ScannedMessage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A stream's counters at one moment.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    /// The deliveries and redeliveries of each consumer, by its name and creation time.
    pub by_consumer: BTreeMap<String, u64>,
    /// The delivered messages that are not acknowledged.
    pub ack_pending: u64,
    /// The messages that this node, as a subscriber, has deleted from the stream because they were stored out of order.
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

fn extent(info: &StreamInfo) -> Extent {
    Extent {
        created: unix_nanos(info.created),
        first: info.state.first_sequence,
        last: info.state.last_sequence,
        last_time: unix_nanos(info.state.last_timestamp),
        messages: info.state.messages,
        is_work_queue: matches!(info.config.retention, RetentionPolicy::WorkQueue),
        replaces: replaces(&info.config),
    }
}

impl SourceStream {
    /// Its extent when it was opened.
    pub fn extent(&self) -> Extent {
        extent(self.stream.cached_info())
    }

    /// Whether NATS can send the response to [`Self::holes`], judging by its extent when it was opened.
    pub fn can_list_holes(&self) -> bool {
        let extent = self.extent();
        holes_fit(&self.client, &self.stream.cached_info().config, extent.holes(), extent.last)
    }

    /// Its current extent, and the sequences within it that hold no message. The response grows with their number.
    pub async fn holes(&self) -> Result<(Extent, Vec<u64>), SourceError> {
        let info = Box::pin(leader::details(&self.stream, Detail::Deleted)).await.map_err(|e| self.failed(e))?.info;
        Ok((extent(&info), info.state.deleted.unwrap_or_default()))
    }

    /// How many subjects had a message when it was opened.
    pub fn subject_count(&self) -> u64 {
        self.stream.cached_info().state.subjects_count
    }

    /// The oldest message under a filter.
    pub async fn first_under(&self, filter: &Filter) -> Result<Option<ScannedMessage>, SourceError> {
        let request = GetRequest { seq: 1, filter: Some(filter.as_str()) };
        Ok(get_lossy(&self.client, &self.name, request).await?.map(ScannedMessage::from))
    }

    /// The stream's id in logs: the first `Created` time under which this node has seen it.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The same stream, recognised as the one with this id.
    #[must_use]
    pub fn with_id(self, id: u64) -> Self {
        Self { id, ..self }
    }

    /// Its first and last sequence when it was opened.
    pub fn range(&self) -> (SourceSeq, SourceSeq) {
        let state = &self.stream.cached_info().state;
        (SourceSeq(state.first_sequence), SourceSeq(state.last_sequence))
    }

    /// The timestamp of its oldest message when it was opened, in nanoseconds since the Unix epoch.
    pub fn oldest(&self) -> Option<u64> {
        let state = &self.stream.cached_info().state;
        Some(unix_nanos(state.first_timestamp)).filter(|time| *time > 0 && state.messages > 0)
    }

    /// Whether NATS fills it from other streams.
    pub fn is_derived(&self) -> bool {
        let config = &self.stream.cached_info().config;
        config.mirror.is_some() || config.sources.as_ref().is_some_and(|sources| !sources.is_empty())
    }

    /// How many messages it lacked when it was opened, if it is a mirror.
    pub fn mirror_lag(&self) -> u64 {
        self.stream.cached_info().mirror.as_ref().map_or(0, |mirror| mirror.lag)
    }

    /// Reads the messages under a filter with these sequences.
    pub fn read_range(&self, filter: &Filter, seqs: RangeInclusive<u64>, content: Content) -> RangeReader {
        let range = Range::new(filter.as_str(), seqs, BinarySubjects::Skip);
        RangeReader::growing(&self.client, &self.stream, range.with_content(content))
    }

    /// Whether the last message on a subject carries this author's key.
    pub async fn is_last_from(&self, subject: &str, author: PublicKey) -> Result<bool, SourceError> {
        let last = last_lossy(&self.client, &self.name, subject).await?;
        let key = last.as_ref().and_then(|last| headers::get(&last.headers, headers::PUBLIC_KEY));
        Ok(key.is_some_and(|key| key == author.to_string().as_bytes()))
    }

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
