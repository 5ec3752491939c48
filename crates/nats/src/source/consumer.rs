//! The durable consumer through which a node publishes a subject filter of a queue. This file creates it, restores its
//! settings, and frees it of deliveries that are never acknowledged. It also names the temporary consumers on other
//! streams.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::jetstream::source::ConsumerCounts;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::{SourceError, SourceStream};
use crate::client::Ack;
use crate::connection::reconnecting::Outbound;
use crate::jetstream;
use crate::jetstream::consumer::hashed_name;
use crate::jetstream::types::{AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, ErrorCode};
use crate::read::limits;

/// The consumer's `max_ack_pending`. While no subscriber takes the messages, deliveries stop here and the rest stay in
/// the stream.
const MAX_ACK_PENDING: i64 = 65_536;
/// The consumer's normal `ack_wait`.
const ACK_WAIT: Duration = Duration::from_secs(60);
/// The `ack_wait` while deliveries are abandoned. It is long, so that no other message times out meanwhile.
const LONG_ACK_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// The `ack_wait` that triggers redelivery. If rhio exits with it in effect, it costs the server little.
const SHORT_ACK_WAIT: Duration = Duration::from_millis(100);
/// How long that stays in effect. A consumer checks its pending messages 100 ms after its `ack_wait` has changed.
const REDELIVERY_DELAY: Duration = Duration::from_millis(300);
/// How long the consumer may take to drop abandoned deliveries.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which that is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A negative ack with a delay of 1 ns. Without a delay, the consumer would process it only at the next pull request.
const NAK: &[u8] = b"-NAK {\"delay\":1}";

#[derive(Clone, Debug)]
pub struct QueueConsumer {
    pub(super) source: SourceStream,
    pub(super) name: String,
    /// Its `max_ack_pending`.
    pub(super) limit: i64,
}

/// When the consumer redelivers an unacknowledged message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Redelivery {
    /// After [`SHORT_ACK_WAIT`].
    Soon,
    /// After [`ACK_WAIT`], which gives a subscriber time to store it.
    Late,
    /// It gives up after one delivery.
    Never,
}

/// The name of a node's durable consumer for a filter.
pub(super) fn name(node: PublicKey, filter: &Filter) -> String {
    hashed_name(&format!("{node} {filter}"))
}

/// The names for the consumer with which a node follows any other stream; without a filter, for the one that its publications
/// share. There are several, because a consumer overlaps with its successor and outlives a crash.
pub(super) fn reader_names(node: PublicKey, filter: Option<&Filter>) -> Vec<String> {
    let filter = filter.map_or("", Filter::as_str);
    ["", " 1", " 2", " 3"].map(|slot| format!("reader-{}", hashed_name(&format!("{node} {filter}{slot}")))).into()
}

impl SourceStream {
    /// Deletes this node's consumer of a work queue, so that a worker can create its own. No message is removed.
    pub async fn release_work_queue(&self, node: PublicKey) -> Result<(), SourceError> {
        self.delete_consumers(node, std::iter::once(&self.filter)).await
    }

    async fn delete_consumers(
        &self,
        node: PublicKey,
        former: impl Iterator<Item = &Filter>,
    ) -> Result<(), SourceError> {
        for filter in former {
            if self.delete_consumer(&name(node, filter)).await? {
                info!(
                    code = "nats_consumer_removed",
                    stream = self.name,
                    subject = %filter,
                    "deleted the durable consumer of a subject filter that is no longer published"
                );
            }
        }
        Ok(())
    }

    /// Deletes a consumer, and returns whether it existed.
    pub(super) async fn delete_consumer(&self, name: &str) -> Result<bool, SourceError> {
        match self.stream.delete_consumer(name).await {
            Ok(()) => Ok(true),
            Err(error) if self.find_consumer(name).await?.is_some() => Err(self.failed(error)),
            Err(_) => Ok(false),
        }
    }

    async fn find_consumer(&self, name: &str) -> Result<Option<ConsumerInfo>, SourceError> {
        self.stream.find_consumer(name).await.map_err(|error| self.failed(error))
    }
}

/// The server's limit, if the error is that `max_ack_pending` exceeds it.
fn max_ack_pending_limit(error: &jetstream::Error) -> Option<i64> {
    let limit = limits::parse_limit(error.to_string().as_bytes())?;
    i64::try_from(limit).ok().filter(|_| error.has_code(ErrorCode::CONSUMER_MAX_PENDING_ACK_EXCESS))
}

impl QueueConsumer {
    /// Creates or updates the consumer for the source's filter, and deletes those of `former` filters that it replaces.
    ///
    /// On a work queue they would conflict with it, and on an interest stream they would retain every message. The new
    /// consumer delivers what they had not acknowledged.
    pub(super) async fn ensure(source: &SourceStream, node: PublicKey, former: &[Filter]) -> Result<Self, SourceError> {
        let filter = &source.filter;
        let limit = limits::max_ack_pending(&source.stream, MAX_ACK_PENDING);
        let mut consumer = Self { source: source.clone(), name: name(node, filter), limit };
        if source.is_work_queue() {
            source.delete_consumers(node, former.iter().filter(|former| former.overlaps(filter))).await?;
            if consumer.counts_and_ack_wait().await?.is_none() {
                // An edited consumer never delivers what it has skipped. A new one delivers all that remains, in order.
                source.delete_consumer(&consumer.name).await?;
            }
        }
        let mut created = consumer.put(Redelivery::Late).await;
        if let Some(allowed) = created.as_ref().err().and_then(max_ack_pending_limit) {
            consumer.limit = allowed.min(limit);
            created = consumer.put(Redelivery::Late).await;
        }
        created.map_err(|error| consumer.rejected(error))?;
        if !source.is_work_queue() {
            // The new consumer now holds the interest in their messages.
            source.delete_consumers(node, former.iter().filter(|former| filter.covers(former))).await?;
        }
        Ok(consumer)
    }

    async fn put(&self, redelivery: Redelivery) -> Result<(), jetstream::Error> {
        let filter = &self.source.filter;
        let late = failpoint::setting("RHIO_TEST_ACK_WAIT_SECONDS").map_or(ACK_WAIT, Duration::from_secs);
        let (ack_wait, max_deliver) = match redelivery {
            Redelivery::Soon => (SHORT_ACK_WAIT, -1),
            Redelivery::Late => (late, -1),
            Redelivery::Never => (LONG_ACK_WAIT, 1),
        };
        let config = ConsumerConfig {
            durable_name: Some(self.name.clone()),
            description: Some(format!("rhio publishes '{filter}'")),
            filter_subject: if filter.as_str() == ">" { String::new() } else { filter.to_string() },
            deliver_policy: DeliverPolicy::All,
            ack_policy: AckPolicy::Explicit,
            ack_wait,
            max_deliver,
            max_ack_pending: self.limit,
            ..ConsumerConfig::default()
        };
        self.source.stream.create_consumer(config).await.map(drop)
    }

    fn rejected(&self, error: jetstream::Error) -> SourceError {
        let stream = self.source.name.clone();
        let filter = self.source.filter.clone();
        SourceError::Consumer { stream, filter, fault: error.fault(), reason: error.to_string() }
    }

    pub(super) async fn info(&self) -> Result<ConsumerInfo, SourceError> {
        self.source.stream.consumer_info(&self.name).await.map_err(|error| self.source.failed(error))
    }

    /// The consumer's counters and `ack_wait`, all zero if it is missing; `None` if it was edited or paused.
    async fn counts_and_ack_wait(&self) -> Result<Option<(ConsumerCounts, Duration)>, SourceError> {
        let filter = &self.source.filter;
        let Some(info) = self.source.find_consumer(&self.name).await? else { return Ok(Some(Default::default())) };
        let config = &info.config;
        let is_unfiltered = config.filter_subject.is_empty() && config.filter_subjects.is_empty();
        let is_filtered = config.filter_subject == filter.as_str() || filter.as_str() == ">" && is_unfiltered;
        let counts = ConsumerCounts { deliveries: info.delivered.consumer_sequence, ack_pending: info.num_ack_pending };
        Ok((is_filtered && !config.headers_only && !info.paused).then_some((counts, config.ack_wait)))
    }

    /// The consumer's `max_ack_pending`.
    pub fn limit(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }

    /// The consumer's counters; `None` when an operator has edited or paused it, or a previous leader has woken up and left a
    /// temporary setting.
    pub async fn counts(&self) -> Result<Option<ConsumerCounts>, SourceError> {
        let counts = self.counts_and_ack_wait().await?;
        Ok(counts.filter(|(_, ack_wait)| ![SHORT_ACK_WAIT, LONG_ACK_WAIT].contains(ack_wait)).map(|(counts, _)| counts))
    }

    /// Makes the consumer redeliver all unacknowledged messages now. Their receiver is gone, and until `ack_wait` they
    /// would count against `max_ack_pending`, possibly exhausting it. After an error, `ensure` restores the settings.
    pub async fn redeliver(&self) -> Result<(), SourceError> {
        // The update may have taken effect despite an error. If not, the publisher sees the counters and retries.
        let _ = self.put(Redelivery::Soon).await;
        sleep(REDELIVERY_DELAY).await;
        self.put(Redelivery::Late).await.map_err(|error| self.rejected(error))
    }

    /// Drops deliveries that will never be acknowledged, so that they do not count against `max_ack_pending`. The
    /// messages stay in the stream and are not redelivered.
    ///
    /// A consumer drops a message that has reached `max_deliver`. So this sets that to 1 for a moment, and sends
    /// negative acks. Any that the consumer has not dropped by then are redelivered at once. After an error, `ensure`
    /// restores the settings when the publication starts again.
    pub async fn abandon(&self, acks: Vec<Ack>) -> Result<(), SourceError> {
        let source = &self.source;
        self.put(Redelivery::Never).await.map_err(|error| self.rejected(error))?;
        let before = self.info().await?;
        let count = acks.len();
        for Ack(subject) in acks {
            let sent = source.client.reconnecting.publish(Outbound::new(subject, Bytes::from_static(NAK))).await;
            sent.map_err(|error| source.failed(jetstream::Error::other(error)))?;
        }
        let start = Instant::now();
        while start.elapsed() < ABANDON_TIMEOUT {
            let now = self.info().await?;
            let more = now.delivered.consumer_sequence.saturating_sub(before.delivered.consumer_sequence);
            // Done once the unacknowledged messages have fallen by `count`, not counting the `more` new deliveries.
            if (now.num_ack_pending + count) as u64 <= before.num_ack_pending as u64 + more {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.put(Redelivery::Late).await.map_err(|error| self.rejected(error))
    }
}
