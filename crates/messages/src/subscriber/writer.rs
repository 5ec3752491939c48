//! Writes a log's verified records to the destination stream, one operation at a time, or a [`Group`] of small ones
//! together.
//!
//! The IO-free [`Writer`] chooses the write mode and tracks the acks. This module drives it over a NATS connection, and
//! adds what depends on the records: it skips oversized ones, writes KV keys that have other writers only if the value
//! is newer, and applies the source's rollups and deletes. An `exclusive` stream is configured to have no writer but
//! rhio.

use std::slice;
use std::sync::Arc;

use destination::NatsDestination;
use exclusive::Exclusive;
use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::ranges::Ranges;
use rhio_core::wire::LogState;
use rhio_messages_proto::subscriber::acknowledged::Acknowledged;
use rhio_messages_proto::subscriber::applier::{Applier, Write};
use rhio_messages_proto::subscriber::writer::{
    ACK_TIMEOUT, CheckpointLen, Destination, Group, IngestQueue, StoredOperation, Writer, WriterConfig,
};
use rhio_nats::sink::Sink;
use rhio_nats::state::{IngestLimit, StateStore};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::error::ApplyError;
use super::recovery::original;
use super::recovery::retry::RetryState;
use super::stores::keys::KeyPolicy;
use super::stores::removal::Removal;
use crate::future_values::FutureValues;
use crate::{Context, Subscription};

mod conditional;
mod destination;
pub(crate) mod exclusive;
mod oversize;
mod removal;

/// How many of the node's subscriptions write to this one's stream: at least 1. A subscription writes nothing if an
/// overlapping one writes all of its subjects.
pub fn count_writers(cx: &Context, subscription: &Subscription) -> u64 {
    let all = cx.registry.subscriptions();
    all.iter().filter(|other| other.stream == subscription.stream && !other.scope.is_covered()).count().max(1) as u64
}

#[derive(Clone, Copy)]
pub enum Purpose {
    /// The messages after a checkpoint, which has this destination sequence. The author's removals are applied too.
    Replicate(LocalSeq),
    /// Messages that were stored before, and that the destination has lost.
    Resync,
}

pub struct StreamWriter<'a> {
    state: Writer,
    destination: NatsDestination<'a>,
    /// Verified operations that wait for [`Self::write_group`].
    group: Group,
    pub retry: &'a mut RetryState,
    subscription: &'a Subscription,
    /// The source is a queue, which deletes what is committed here. A skipped message would be lost.
    is_from_queue: bool,
    /// This node's key. Values that local applications write count as its own.
    node: PublicKey,
    future_values: Arc<FutureValues>,
    opened_at: Instant,
    /// `None` when the stream allows no removals.
    removal: Option<Removal>,
    /// The current operation's records that were not written, because their key has a newer value.
    pub superseded: Vec<SourceSeq>,
}

impl<'a> StreamWriter<'a> {
    pub fn new(
        cx: &Context,
        subscription: &'a Subscription,
        log: &LogState,
        sink: Sink,
        exclusive: Option<Arc<Exclusive>>,
        retry: &'a mut RetryState,
        purpose: Purpose,
    ) -> Self {
        report_batching(subscription, &sink);
        let config = WriterConfig {
            options: subscription.writes,
            capabilities: sink.capabilities(),
            replaces_by_subject: sink.info().replaces,
            writers: count_writers(cx, subscription),
            is_rewrite: matches!(purpose, Purpose::Resync),
        };
        let (checkpoint, removal) = match purpose {
            Purpose::Replicate(checkpoint) => (checkpoint, Removal::new(cx, subscription, log, &sink)),
            Purpose::Resync => (LocalSeq(0), None),
        };
        Self {
            state: Writer::new(config, checkpoint.max(sink.last_seq_at_open())),
            destination: NatsDestination::new(subscription, &log.descriptor, sink, exclusive, retry.clock),
            group: Group::default(),
            retry,
            subscription,
            is_from_queue: log.consumed,
            node: cx.me,
            future_values: Arc::clone(&cx.future_values),
            opened_at: Instant::now(),
            removal,
            superseded: Vec::new(),
        }
    }

    pub fn sink(&self) -> &Sink {
        &self.destination.sink
    }

    /// What is in flight, and what is acknowledged.
    pub fn state(&self) -> &Writer {
        &self.state
    }

    pub fn exclusive(&self) -> Option<&Exclusive> {
        self.destination.exclusive.as_deref()
    }

    /// Whether the write-ahead record of an `exclusive` stream shows that an earlier session has stored this record.
    pub fn is_stored(&self, record: &Outgoing) -> bool {
        self.exclusive().is_some_and(|exclusive| exclusive.stored.contains(record.position, &record.parts.subject))
    }

    /// Whether to commit without delay: recovery might not find the writes, or a source queue waits for the commit.
    pub fn commits_eagerly(&self) -> bool {
        self.is_from_queue || self.sink().capabilities().forgets_writes()
    }

    /// Whether records are in flight, and no ack has arrived for [`ACK_TIMEOUT`].
    pub fn is_overdue(&self) -> bool {
        self.state.is_overdue(ACK_TIMEOUT, self.destination.now())
    }

    /// Fails if the source is a queue, and the destination is an interest stream that has lost its last consumer.
    pub async fn require_interest(&self) -> Result<(), ApplyError> {
        if self.is_from_queue && self.sink().lacks_interest().await? {
            return Err(ApplyError::NoInterest(self.subscription.stream.clone()));
        }
        Ok(())
    }

    /// Checks that the records' subjects lead to the stream, finds the deletes among the operation's missing messages,
    /// and probes the limits that the server does not report, as far as these records need them.
    pub async fn prepare(&mut self, write: &Write, store: &StateStore) -> Result<(), ApplyError> {
        self.destination.sink.check_route(&write.records).await?;
        if self.removal.is_some() {
            Box::pin(self.inspect_gaps(write)).await?;
        }
        let grouped: usize = self.group.writes().iter().map(|write| write.records.len()).sum();
        if self.state.needs_ingest_probe(grouped + write.records.len()) {
            let queue = Box::pin(store.ingest_limit()).await.map(|probed| match probed {
                IngestLimit::NotReached => IngestQueue::Long,
                IngestLimit::AtMost(len) => IngestQueue::Short(len),
            });
            self.state.set_ingest_queue(queue);
        }
        let stamp = self.destination.stamp_of(&write.operation);
        Ok(self.destination.sink.probe_control_lines(&stamp, &write.records).await?)
    }

    /// Removes the records that the earlier rhio implementation has delivered before a migration.
    pub async fn skip_delivered(&mut self, write: &mut Write, target: &original::Target<'_>) -> Result<(), ApplyError> {
        self.retry.delivered.remove_from(write, target, &self.destination.sink).await
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    /// Whether an operation may wait in the group. One with a removal or a conditional record is written alone.
    pub fn may_group(&self, write: &Write, len: CheckpointLen, keys: KeyPolicy) -> bool {
        self.removal.is_none()
            && self.state.groups_operations(&self.retry.writes, self.sink().allows_batches(), self.destination.now())
            && self.group.admits(write, len)
            && !write.records.iter().any(|record| keys.is_conditional(record))
    }

    pub fn add_to_group(&mut self, write: Write, len: CheckpointLen) {
        self.group.push(write, len);
    }

    /// Sends the records of the grouped operations, if there are any.
    pub async fn write_group(&mut self) -> Result<(), ApplyError> {
        let group = std::mem::take(&mut self.group);
        if group.writes().is_empty() {
            return Ok(());
        }
        self.destination.begin_operations(group.writes());
        let result = self.state.write(&mut self.destination, &mut self.retry.writes, group.writes()).await;
        report_batching(self.subscription, self.sink());
        result
    }

    /// Writes the group, deletes the messages that are out of order, and sends an operation's records.
    pub async fn write(&mut self, write: &Write, keys: KeyPolicy) -> Result<(), ApplyError> {
        if !self.group.writes().is_empty() {
            Box::pin(self.write_group()).await?;
        }
        self.delete_out_of_order(write).await?;
        let rollups = self.removal.as_ref().map(|removal| removal.rollups(write, keys)).unwrap_or_default();
        self.destination.begin_operation(&write.operation, &rollups);
        let result = self.send(write, keys).await;
        report_batching(self.subscription, self.sink());
        result
    }

    async fn send(&mut self, write: &Write, keys: KeyPolicy) -> Result<(), ApplyError> {
        let is_written = self.removal.is_some() && Box::pin(self.write_with_removals(write, keys)).await?;
        if is_written {
            return Ok(());
        }
        if !write.records.iter().any(|record| keys.is_conditional(record)) {
            return self.state.write(&mut self.destination, &mut self.retry.writes, slice::from_ref(write)).await;
        }
        self.drain().await?;
        let last = self.write_parts(write, &write.records, keys).await?;
        self.state.finish_parts(&write.operation, last, self.destination.now());
        Ok(())
    }

    /// Deletes `write.delete` (newest first), and logs the `late` records, which must be written after newer ones.
    async fn delete_out_of_order(&self, write: &Write) -> Result<(), ApplyError> {
        let status = &self.subscription.status;
        if let (Some(first), Some(last)) = (write.delete.last(), write.delete.first()) {
            info!(
                parent: status.span(),
                code = "messages_reordering",
                records = write.delete.len(),
                first = first.0,
                last = last.0,
                "deleting out-of-order messages from the destination stream to rewrite them in order; no action \
                 needed"
            );
        }
        for local in write.delete.iter().copied() {
            self.sink().delete(local).await?;
            failpoint::hit("misplaced-deleted");
        }
        if write.late > 0 {
            let records = write.late;
            if !self.sink().capabilities().deletes {
                warn!(
                    parent: status.span(),
                    code = "out_of_order_deny_delete",
                    records,
                    "writing missing messages after newer ones, because deny_delete on the destination stream \
                     prevents reordering"
                );
            } else if self.retry.is_denied() {
                warn!(
                    parent: status.span(),
                    code = "out_of_order_permission",
                    records,
                    "writing missing messages after newer ones, because NATS denied permission to publish them \
                     earlier"
                );
            } else {
                debug!(parent: status.span(), records, "writing newly subscribed messages after newer ones");
            }
        }
        Ok(())
    }

    /// Waits for the next ack and handles it. Cancel-safe.
    pub async fn next_ack(&mut self) -> Result<(), ApplyError> {
        let ack = self.destination.receive_ack().await?;
        self.state.on_ack(ack, self.destination.now())
    }

    pub async fn drain(&mut self) -> Result<(), ApplyError> {
        self.state.drain(&mut self.destination).await
    }

    /// Takes the oldest operation, if the stream has stored it completely.
    pub fn pop_stored(&mut self) -> Option<StoredOperation> {
        self.state.pop_stored()
    }

    /// Records for the next session why this one ended.
    pub fn record_failure(&mut self, error: &ApplyError) {
        self.retry.refusals.record(error, &self.destination.sink, self.is_from_queue);
        self.retry.failed(error, self.state.unacknowledged());
    }

    /// Keeps the acknowledged position for the next session. `stored` has the uncommitted source sequences up to there.
    pub fn keep_acknowledged(&mut self, log: &LogDescriptor, applier: &Applier, stored: Ranges) {
        if let Some(writes) = Acknowledged::of(log, &self.state, applier) {
            self.retry.keep_acknowledged(writes, &self.destination.sink, stored);
        }
    }
}

fn report_batching(subscription: &Subscription, sink: &Sink) {
    subscription.set_batching(sink.is_batching_configured(), sink.unbatched_reason());
}
