//! A publication's durable consumer on a queue: creates it, restores its settings, and frees it of deliveries that are never
//! acknowledged.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::messages::queue::orphans::ConsumerCounts;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::{QueueConsumer, SourceError, SourceStream};
use crate::client::Ack;
use crate::jetstream;
use crate::jetstream::types::{AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, ErrorCode};
use crate::read::limits;

/// Messages of a work queue that may be delivered and not yet acknowledged. While no subscriber takes them, no more are
/// delivered; they stay in the stream.
const MAX_UNACKNOWLEDGED: i64 = 65_536;
/// After this long, a work queue delivers again what was not acknowledged.
const ACK_WAIT: Duration = Duration::from_secs(60);
/// The same while its consumer forgets messages: no others than those that it is told to.
const FORGETFUL_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// The same while it is to deliver everything again. Should rhio end just then, that costs the server little until it is back.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// How long that lasts: 100 ms after its wait was changed, a consumer looks at what it has delivered.
const SHORT: Duration = Duration::from_millis(300);
/// How long the consumer may take to forget.
const FORGET: Duration = Duration::from_secs(1);
/// Between two looks at that.
const LOOK: Duration = Duration::from_millis(10);
/// Says that a message could not be handled, and is to be delivered again in a nanosecond. Without a delay the consumer
/// would look at it only when somebody asks for messages.
const FAILED: &[u8] = b"-NAK {\"delay\":1}";

/// When a queue's consumer delivers again what was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redelivery {
    /// At once.
    Soon,
    /// When a subscriber has had time to take it.
    Late,
    /// It forgets it.
    Never,
}

/// The name of the consumer that a queue has for what a node publishes under a filter.
pub(crate) fn name(node: PublicKey, filter: &Filter) -> String {
    hashed_name(&format!("{node} {filter}"))
}

/// The names for the consumer with which a node follows any other stream; without a filter, for the one that its publications
/// share. There are several, because a consumer overlaps with its successor and outlives a crash.
pub(crate) fn reader_names(node: PublicKey, filter: Option<&Filter>) -> Vec<String> {
    let filter = filter.map_or("", Filter::as_str);
    ["", " 1", " 2", " 3"].map(|slot| format!("reader-{}", hashed_name(&format!("{node} {filter}{slot}")))).into()
}

fn hashed_name(identity: &str) -> String {
    format!("rhio-{}", &blake3::hash(identity.as_bytes()).to_hex()[..16])
}

impl SourceStream {
    /// The consumer that a queue has for a filter, made if it is not there.
    ///
    /// A work queue allows one for each subject. Those of `former` filters, which are not published any more, would stand in
    /// its way; at a stream for those who are interested they would keep every message there. What they have not had
    /// acknowledged comes to the new one.
    pub(super) async fn ensure_consumer(
        &self,
        node: PublicKey,
        filter: &Filter,
        name: &str,
        former: &[Filter],
    ) -> Result<(), SourceError> {
        let is_exclusive = self.is_work_queue();
        if is_exclusive {
            self.delete_consumers(node, former.iter().filter(|former| former.overlaps(filter))).await?;
            if self.counts(name, filter).await?.is_none() {
                // What it has passed over it never delivers. A new one gets everything that is there, in order.
                self.delete_consumer(name).await?;
            }
        }
        let wanted = limits::unacknowledged(&self.stream, MAX_UNACKNOWLEDGED);
        let mut created = self.put_consumer(name, filter, wanted, Redelivery::Late).await;
        if let Some(limit) = created.as_ref().err().and_then(max_ack_pending_limit) {
            created = self.put_consumer(name, filter, limit.min(wanted), Redelivery::Late).await;
        }
        created.map_err(|error| self.refused(filter, error))?;
        if !is_exclusive {
            // The new one is interested in all that they were.
            self.delete_consumers(node, former.iter().filter(|former| filter.covers(former))).await?;
        }
        Ok(())
    }

    /// Deletes this node's consumer of a work queue, so that a worker can create its own. No message is removed.
    ///
    /// # Errors
    /// When NATS refuses, or does not reply.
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

    /// Removes a consumer. Returns whether it was there.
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

    fn refused(&self, filter: &Filter, error: jetstream::Error) -> SourceError {
        let stream = self.name.clone();
        SourceError::Consumer { stream, filter: filter.clone(), fault: error.fault(), reason: error.to_string() }
    }

    /// The counters and the ack wait of a queue's consumer, 0 when there is none; `None` when it was edited or paused.
    async fn counts(&self, name: &str, filter: &Filter) -> Result<Option<(ConsumerCounts, Duration)>, SourceError> {
        let Some(info) = self.find_consumer(name).await? else { return Ok(Some(Default::default())) };
        let config = &info.config;
        let is_whole = config.filter_subject.is_empty() && config.filter_subjects.is_empty();
        let is_filtered = config.filter_subject == filter.as_str() || filter.as_str() == ">" && is_whole;
        let counts = ConsumerCounts { deliveries: info.delivered.consumer_sequence, ack_pending: info.num_ack_pending };
        Ok((is_filtered && !config.headers_only && !info.paused).then_some((counts, config.ack_wait)))
    }

    /// Has a queue's consumer deliver again now what nobody has acknowledged. Whoever got it is gone; until the consumer's wait is
    /// over it would take the room of other messages, and all of that when no subscriber was there.
    ///
    /// # Errors
    /// When the consumer can't be put right behind that. Whoever follows the stream next does so.
    pub(super) async fn deliver_again(&self, filter: &Filter, name: &str, limit: i64) -> Result<(), SourceError> {
        // An error does not say that nothing was changed. If nothing was, the publisher sees the counters and asks again.
        let _ = self.put_consumer(name, filter, limit, Redelivery::Soon).await;
        sleep(SHORT).await;
        let restored = self.put_consumer(name, filter, limit, Redelivery::Late).await;
        restored.map_err(|error| self.refused(filter, error))
    }

    /// Creates a queue's consumer, or changes it.
    pub(super) async fn put_consumer(
        &self,
        name: &str,
        filter: &Filter,
        max_ack_pending: i64,
        redelivery: Redelivery,
    ) -> Result<(), jetstream::Error> {
        let late = failpoint::setting("RHIO_TEST_ACK_WAIT_SECONDS").map_or(ACK_WAIT, Duration::from_secs);
        let (ack_wait, max_deliver) = match redelivery {
            Redelivery::Soon => (SHORT_WAIT, -1),
            Redelivery::Late => (late, -1),
            Redelivery::Never => (FORGETFUL_WAIT, 1),
        };
        let config = ConsumerConfig {
            durable_name: Some(name.to_owned()),
            description: Some(format!("rhio publishes '{filter}'")),
            filter_subject: if filter.as_str() == ">" { String::new() } else { filter.to_string() },
            deliver_policy: DeliverPolicy::All,
            ack_policy: AckPolicy::Explicit,
            ack_wait,
            max_deliver,
            max_ack_pending,
            ..ConsumerConfig::default()
        };
        self.stream.create_consumer(config).await.map(drop)
    }
}

/// The largest number that the server allows, when that is what an error is about.
fn max_ack_pending_limit(error: &jetstream::Error) -> Option<i64> {
    let limit = limits::named(error.to_string().as_bytes())?;
    i64::try_from(limit).ok().filter(|_| error.has_code(ErrorCode::CONSUMER_MAX_PENDING_ACK_EXCESS))
}

impl QueueConsumer {
    /// So many messages may be delivered and not acknowledged; then no more are.
    pub fn limit(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }

    /// The consumer's counters; `None` when an operator has edited or paused it, or a previous leader has woken up and left a
    /// temporary setting.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn counts(&self) -> Result<Option<ConsumerCounts>, SourceError> {
        let counts = self.source.counts(&self.name, &self.filter).await?;
        Ok(counts.filter(|(_, ack_wait)| ![SHORT_WAIT, FORGETFUL_WAIT].contains(ack_wait)).map(|(counts, _)| counts))
    }

    /// Has the consumer redeliver all unacknowledged messages now.
    ///
    /// # Errors
    /// When NATS does not reply. The next follower restores the consumer's settings.
    pub async fn redeliver(&self) -> Result<(), SourceError> {
        self.source.deliver_again(&self.filter, &self.name, self.limit).await
    }

    /// Has the consumer forget deliveries that nobody will ever acknowledge, so that they take no room from others. The
    /// messages stay in the stream and are not delivered again.
    ///
    /// That is what a consumer does with messages that failed as often as it may deliver them. So for a moment it may
    /// deliver each one once, and these fail. What it has not forgotten by then it delivers again at once.
    ///
    /// # Errors
    /// When NATS does not answer. Whoever follows the stream next puts the consumer right.
    pub async fn forget(&self, passed: Vec<Ack>) -> Result<(), SourceError> {
        let source = &self.source;
        let failed = |error| source.refused(&self.filter, error);
        source.put_consumer(&self.name, &self.filter, self.limit, Redelivery::Never).await.map_err(failed)?;
        let before = source.stream.consumer_info(&self.name).await.map_err(|error| source.failed(error))?;
        let count = passed.len();
        for Ack(subject) in passed {
            let sent = source.client.reconnecting.client.publish(subject, Bytes::from_static(FAILED)).await;
            sent.map_err(|error| source.failed(jetstream::Error::other(error)))?;
        }
        let begun = Instant::now();
        while begun.elapsed() < FORGET {
            let now = source.stream.consumer_info(&self.name).await.map_err(|error| source.failed(error))?;
            let more = now.delivered.consumer_sequence.saturating_sub(before.delivered.consumer_sequence);
            if (now.num_ack_pending + count) as u64 <= before.num_ack_pending as u64 + more {
                break;
            }
            sleep(LOOK).await;
        }
        source.put_consumer(&self.name, &self.filter, self.limit, Redelivery::Late).await.map_err(failed)?;
        Ok(())
    }
}
