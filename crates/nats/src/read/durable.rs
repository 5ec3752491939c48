//! Reads a subject through a durable consumer, if a suitable stream captures it. The consumer supplements a core
//! subscription, and delivers what that misses while this process is down or disconnected.
//!
//! Messages arrive at least once and in any order. The processes of one node share the consumer, so a standby continues
//! where the leader stopped. All requests use raw connections, where a missing permission fails at once.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;
use thiserror::Error;

use super::ReadError;
use super::puller::Puller;
use crate::client::Client;
use crate::connection::AskError;
use crate::fault::ServerFault;
use crate::jetstream::consumer::hashed_name;
use crate::jetstream::types::{AckPolicy, ConsumerConfig, DeliverPolicy, DiscardPolicy, RetentionPolicy, unix_nanos};
use crate::jetstream::{self, stream_info};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The server redelivers a message after this long, as when it went to a frozen leader.
const ACK_WAIT: Duration = Duration::from_secs(5);
/// The server deletes the consumer once it has been unused for this long, unless the stream allows less.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Error)]
pub enum DurableError {
    #[error("no stream captures the subject")]
    NoStream,
    #[error("stream '{stream}' {reason}")]
    Unsuitable { stream: String, reason: &'static str },
    #[error(transparent)]
    Denied(ReadError),
    #[error(transparent)]
    Failed(ReadError),
}

impl From<ReadError> for DurableError {
    fn from(error: ReadError) -> Self {
        match &error {
            ReadError::Request(AskError::Denied(_)) => Self::Denied(error),
            ReadError::Nats(cause) if cause.fault() == ServerFault::Forbidden => Self::Denied(error),
            _ => Self::Failed(error),
        }
    }
}

impl From<jetstream::Error> for DurableError {
    fn from(error: jetstream::Error) -> Self {
        ReadError::from(error).into()
    }
}

/// How far this process has read.
#[derive(Debug)]
struct Position {
    server_id: String,
    /// When the consumer was created, in nanoseconds since the Unix epoch.
    created: u64,
    /// The highest stream sequence that was delivered.
    seq: u64,
}

#[derive(Debug)]
pub struct DurableConsumer {
    client: Client,
    name: String,
    filter: Filter,
    position: Option<Position>,
}

impl DurableConsumer {
    /// Sends no request.
    pub fn new(client: Client, node: PublicKey, filter: Filter) -> Self {
        Self { client, name: hashed_name(&format!("{node} {filter} durable")), filter, position: None }
    }

    /// Whether it has been open, and only temporary failures have followed.
    pub fn may_resume(&self) -> bool {
        self.position.is_some()
    }

    /// Finds the stream, and creates the consumer unless it exists. A new one starts at the stream's end.
    pub async fn open(&mut self) -> Result<DurableReader<'_>, DurableError> {
        let opened = self.create().await;
        if matches!(&opened, Err(error) if !matches!(error, DurableError::Failed(_))) {
            self.position = None;
        }
        let Created { stream, first_seq, position, pending } = opened?;
        let puller = Puller::open(&self.client, &stream, &self.name).await?;
        let is_contiguous = self.position.as_ref().is_some_and(|before| {
            before.server_id == position.server_id
                && before.created == position.created
                && first_seq <= before.seq.saturating_add(1)
        });
        self.position = Some(position);
        Ok(DurableReader { consumer: self, stream, puller, is_contiguous, pending })
    }

    async fn create(&self) -> Result<Created, DurableError> {
        self.client.refresh_domain_server().await;
        let mut pooled = self.client.pool.checkout().await.map_err(ReadError::from)?;
        let server_id = match self.client.is_remote_domain() {
            true => self.client.server_id(),
            // The client's own connection may not have reconnected yet.
            false => pooled.writer.info().server_id.clone(),
        };
        let mut requests = self.client.jetstream.over(&mut pooled, REQUEST_TIMEOUT);
        let filter = self.filter.as_str();
        let stream = requests.stream_by_subject(filter).await?.ok_or(DurableError::NoStream)?;
        let summary = requests.stream_info(&stream).await?;
        if let Some(reason) = unsuitable(&summary.config, &self.filter) {
            return Err(DurableError::Unsuitable { stream, reason });
        }
        let allowed = u64::try_from(summary.config.consumer_limits.inactive_threshold);
        let allowed = Duration::from_nanos(allowed.unwrap_or_default());
        let config = ConsumerConfig {
            durable_name: Some(self.name.clone()),
            description: Some(format!("rhio receives '{filter}'")),
            filter_subject: if filter == ">" { String::new() } else { filter.to_owned() },
            deliver_policy: DeliverPolicy::New,
            ack_policy: AckPolicy::Explicit,
            ack_wait: ACK_WAIT,
            inactive_threshold: if allowed.is_zero() { INACTIVE_THRESHOLD } else { allowed.min(INACTIVE_THRESHOLD) },
            ..ConsumerConfig::default()
        };
        let info = requests.create_consumer(&stream, &self.name, config).await?;
        let position = Position { server_id, created: unix_nanos(info.created), seq: info.delivered.stream_sequence };
        Ok(Created { stream, first_seq: summary.state.first_seq, position, pending: info.num_pending })
    }
}

struct Created {
    stream: String,
    first_seq: u64,
    position: Position,
    pending: u64,
}

/// Why the stream may silently lack messages, or why a further consumer would affect its applications.
fn unsuitable(config: &stream_info::Config, filter: &Filter) -> Option<&'static str> {
    let covers = |subject: &String| Filter::parse(subject).is_ok_and(|subject| subject.covers(filter));
    [
        (!config.subjects.iter().any(covers), "captures only a part of the subject"),
        (config.retention != RetentionPolicy::Limits, "has work-queue or interest retention"),
        (config.discard == DiscardPolicy::New, "has 'discard: new'"),
        (config.max_msgs_per_subject > 0, "has 'max_msgs_per_subject'"),
        (config.max_consumers > 0, "has 'max_consumers'"),
        (config.subject_transform.is_some(), "has a 'subject_transform'"),
    ]
    .into_iter()
    .find_map(|(applies, reason)| applies.then_some(reason))
}

pub struct DurableReader<'a> {
    consumer: &'a mut DurableConsumer,
    stream: String,
    puller: Puller,
    is_contiguous: bool,
    pending: u64,
}

impl DurableReader<'_> {
    pub fn stream(&self) -> &str {
        &self.stream
    }

    /// Whether it delivers everything that was published since the previous reader's last message. That is unknown if
    /// messages have expired, the consumer is new, or the server is another run: a restart disconnects publishers too.
    pub fn is_contiguous(&self) -> bool {
        self.is_contiguous
    }

    /// The messages that the consumer has yet to deliver, as last reported.
    pub fn pending(&self) -> u64 {
        self.pending
    }

    /// Acknowledges the next message, and returns its payload. If this is cancelled, the server redelivers it.
    pub async fn next(&mut self) -> Result<Bytes, DurableError> {
        let next = self.receive().await.map_err(DurableError::from);
        if matches!(next, Err(DurableError::Denied(_))) {
            // Each retry would keep it alive, with messages that are never acknowledged.
            let DurableConsumer { client, name, position, .. } = &mut *self.consumer;
            self.puller.delete_subject = Some(client.jetstream.api().delete(&self.stream, name));
            *position = None;
        }
        next
    }

    async fn receive(&mut self) -> Result<Bytes, ReadError> {
        let (message, delivery) = self.puller.next().await?;
        self.puller.acknowledge(&delivery).await?;
        self.pending = delivery.pending;
        if let Some(position) = &mut self.consumer.position {
            position.seq = position.seq.max(message.seq);
        }
        Ok(message.payload)
    }
}
