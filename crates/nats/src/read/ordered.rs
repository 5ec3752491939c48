//! Reads a stream in order with bounded memory, through a temporary pull consumer, and checks its deliveries for gaps.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::select_all;

use super::puller::{self, Puller};
use super::{Content, ReadError, ScannedMessage, limits};
use crate::client::Client;
use crate::connection::{AskError, Lost};
use crate::jetstream::types::{AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, ErrorCode, RetentionPolicy};
use crate::jetstream::{self, Stream};

/// The consumer's `inactive_threshold`, unless the stream allows less.
const INACTIVE_THRESHOLD: Duration = Duration::from_secs(60);
/// The same for a scan of a stream with `max_consumers`, where the consumer of a killed process takes up a slot. A scan
/// replaces an expired consumer by itself.
const SHORT_INACTIVE_THRESHOLD: Duration = Duration::from_secs(5);
/// The timeout for checking whether a consumer name is free. A consumer whose server is down does not respond.
const NAME_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the creation of a consumer may take before another is requested beside it, and how often that happens.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
const MAX_HEDGES: u32 = 4;
/// The most consecutive restarts without a message.
const MAX_RESTARTS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At this sequence, or the first message after it.
    At(u64),
    /// At the first message stored after this time, in nanoseconds since the Unix epoch.
    After(u64),
    /// At the last message under the filter.
    Last,
}

#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// Reading a part of the stream.
    Scan { content: Content },
    /// Following the stream. Without a name, the server assigns one.
    Follow { name: Option<&'a str> },
}

impl Purpose<'_> {
    fn content(self) -> Content {
        match self {
            Self::Scan { content } => content,
            Self::Follow { .. } => Content::WithPayloads,
        }
    }
}

/// Reads a stream from a start position, and waits for new messages.
pub struct StreamReader {
    pub(super) client: Client,
    pub(super) stream: Stream,
    pub(crate) filter: String,
    content: Content,
    puller: Puller,
    /// The deliveries of the current consumer so far.
    delivered: u64,
    /// Where a new consumer starts: after the last message.
    pub(crate) resume_at: Start,
    /// The consumer's pending messages, as last reported.
    pending: u64,
    interruption: String,
}

impl StreamReader {
    /// Creates the consumer.
    pub(crate) async fn open(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        content: Content,
    ) -> Result<Self, ReadError> {
        Self::create(client, stream, filter, start, Purpose::Scan { content }).await
    }

    /// Creates a long-lived consumer with the first free one of `names`, or else with a name that the server assigns.
    /// The names let the next process find the consumer of a killed one, and delete it if the consumer limit is
    /// reached.
    pub(crate) async fn follow(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        names: &[String],
    ) -> Result<Self, ReadError> {
        let mut free = None;
        let mut abandoned = None;
        for name in names {
            match tokio::time::timeout(NAME_CHECK_TIMEOUT, stream.find_consumer(name)).await {
                // The pull requests of a closed connection do not count as waiting, but those of a frozen process do.
                // If this node runs several processes for high availability (`is_replica`), that is their last leader.
                Ok(Ok(Some(info))) if info.num_waiting == 0 || client.is_replica() => abandoned = Some(name.as_str()),
                Ok(Ok(Some(_))) => {}
                Ok(Ok(None)) => {
                    free = Some(name.as_str());
                    break;
                }
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let created = Self::create(client, stream, filter, start, Purpose::Follow { name: free }).await;
        let Some(name) = abandoned else { return created };
        let at_limit = match created {
            Err(error) if error.is_consumer_limit() => error,
            created => return created,
        };
        stream.delete_consumer(name).await.map_err(|_| at_limit)?;
        Self::create(client, stream, filter, start, Purpose::Follow { name: Some(name) }).await
    }

    async fn create(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        purpose: Purpose<'_>,
    ) -> Result<Self, ReadError> {
        let (puller, pending) = consume(client, stream, filter, start, purpose).await?;
        let content = purpose.content();
        let client = client.clone();
        let stream = stream.clone();
        let filter = filter.to_owned();
        let interruption = String::new();
        Ok(Self { client, stream, filter, content, puller, delivered: 0, resume_at: start, pending, interruption })
    }

    pub(crate) fn consumer(&self) -> String {
        self.puller.consumer()
    }

    /// Whether the server confirms that its consumer exists. A restore of the stream removes it.
    pub(crate) fn has_consumer(&self) -> impl Future<Output = bool> + Send + use<> {
        let stream = self.stream.clone();
        let name = self.puller.consumer();
        async move { matches!(tokio::time::timeout(CONFIRMATION_TIMEOUT, stream.consumer_info(&name)).await, Ok(Ok(_))) }
    }

    /// The consumer's pending messages, as last reported.
    pub fn pending(&self) -> u64 {
        self.pending
    }

    /// Why [`Self::next_contiguous`] returned `None`.
    pub fn interruption(&self) -> &str {
        &self.interruption
    }

    /// Waits for the next message; `None` if the consumer is interrupted, as by a server restart. The stream may have
    /// lost messages then, so a follower must check its end before it continues. Cancel-safe.
    ///
    /// Fails on a denial, an error that closes the connection, or a delivery that cannot be parsed.
    pub async fn next_contiguous(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        match self.read().await {
            Ok(Some(scanned)) => Ok(Some(scanned)),
            Ok(None) => {
                "gap in the consumer sequence (a delivery was missed)".clone_into(&mut self.interruption);
                Ok(None)
            }
            Err(error @ ReadError::Request(AskError::Denied(_) | AskError::Lost(Lost::Server(_)))) => Err(error),
            Err(error @ ReadError::InvalidAckSubject(_)) => Err(error),
            Err(error) => {
                self.interruption = error.to_string();
                tracing::debug!("read of stream {} was interrupted: {error}", self.stream.name());
                Ok(None)
            }
        }
    }

    /// Waits for the next message, and replaces an interrupted consumer. Cancel-safe.
    pub async fn next(&mut self) -> Result<ScannedMessage, ReadError> {
        let mut failures = 0;
        loop {
            let failure = match self.read().await {
                Ok(Some(scanned)) => return Ok(scanned),
                // Deliveries were lost, and the new consumer repeats them.
                Ok(None) => ReadError::Stalled,
                Err(error) => error,
            };
            failures += 1;
            if failures > MAX_RESTARTS {
                return Err(failure);
            }
            self.restart().await?;
        }
    }

    /// The next message; `None` after a gap.
    async fn read(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        let (scanned, delivery) = self.puller.next().await?;
        if delivery.number != self.delivered + 1 {
            return Ok(None);
        }
        self.delivered = delivery.number;
        self.resume_at = Start::At(scanned.seq + 1);
        self.pending = delivery.pending;
        Ok(Some(scanned))
    }

    /// Replaces the consumer with one that starts after the last message.
    pub async fn restart(&mut self) -> Result<(), ReadError> {
        let purpose = Purpose::Scan { content: self.content };
        let consuming = consume(&self.client, &self.stream, &self.filter, self.resume_at, purpose);
        (self.puller, self.pending) = Box::pin(consuming).await?;
        self.delivered = 0;
        Ok(())
    }
}

async fn consume(
    client: &Client,
    stream: &Stream,
    filter: &str,
    start: Start,
    purpose: Purpose<'_>,
) -> Result<(Puller, u64), ReadError> {
    let deliver_policy = match start {
        Start::At(seq) => DeliverPolicy::ByStartSequence { start_sequence: seq.max(1) },
        Start::After(time) => {
            let start_time = UNIX_EPOCH + Duration::from_nanos(time) + Duration::from_nanos(1);
            DeliverPolicy::ByStartTime { start_time }
        }
        Start::Last => DeliverPolicy::Last,
    };
    // The consumers of a work-queue or interest stream must inherit its number of replicas (`num_replicas` 0).
    let may_use_one_replica = matches!(stream.cached_info().config.retention, RetentionPolicy::Limits);
    let (name, inactive) = match purpose {
        Purpose::Follow { name } => (name.map(str::to_owned), INACTIVE_THRESHOLD),
        Purpose::Scan { .. } if stream.cached_info().config.max_consumers > 0 => (None, SHORT_INACTIVE_THRESHOLD),
        Purpose::Scan { .. } => (None, INACTIVE_THRESHOLD),
    };
    let mut config = ConsumerConfig {
        name,
        filter_subject: if filter == ">" { String::new() } else { filter.to_owned() },
        deliver_policy,
        ack_policy: AckPolicy::None,
        inactive_threshold: limits::inactive_threshold(stream, inactive),
        num_replicas: usize::from(may_use_one_replica),
        memory_storage: true,
        headers_only: purpose.content() == Content::HeadersOnly,
        ..ConsumerConfig::default()
    };
    let mut created = create_hedged(stream, &config).await;
    if matches!(&created, Err(error) if error.has_code(ErrorCode::NO_LIMITS)) {
        // A tiered account may allow only the stream's number of replicas.
        config.num_replicas = stream.cached_info().config.num_replicas;
        created = stream.create_consumer(config).await;
    }
    let info = created?;
    let mut puller = Puller::open(client, &info.stream_name, &info.name).await?;
    puller.delete_subject = Some(client.jetstream.api().delete(&info.stream_name, &info.name));
    Ok((puller, info.num_pending))
}

/// Creates a consumer. NATS 2.10 may place one with a single replica on a server that is down, and then never responds. So a
/// slow request is hedged with unnamed consumers, which are placed independently. Unused ones expire.
async fn create_hedged(stream: &Stream, config: &ConsumerConfig) -> Result<ConsumerInfo, jetstream::Error> {
    let stream_config = &stream.cached_info().config;
    let may_hedge = config.num_replicas == 1 && stream_config.num_replicas > 1 && stream_config.max_consumers <= 0;
    let requests = (0..=if may_hedge { MAX_HEDGES } else { 0 }).map(|hedge| {
        Box::pin(async move {
            let mut config = config.clone();
            if hedge > 0 {
                tokio::time::sleep(HEDGE_DELAY * hedge).await;
                config.name = None;
            }
            stream.create_consumer(config).await
        })
    });
    select_all(requests).await.0
}

/// The sequence of the first message stored after `time`, in nanoseconds since the Unix epoch. `None` also if the
/// consumer limit is reached. Reads headers only, and fails for a work queue.
pub(crate) async fn first_stored_after(client: &Client, stream: &Stream, time: u64) -> Result<Option<u64>, ReadError> {
    match first_message(client, stream, ">", Start::After(time), Content::HeadersOnly).await {
        Err(error) if error.is_consumer_limit() => Ok(None),
        first => Ok(first?.map(|first| first.seq)),
    }
}

/// The message at a start position, through a consumer of its own. Fails for a work queue.
pub(super) async fn first_message(
    client: &Client,
    stream: &Stream,
    filter: &str,
    start: Start,
    content: Content,
) -> Result<Option<ScannedMessage>, ReadError> {
    let mut reader = StreamReader::open(client, stream, filter, start, content).await?;
    if reader.pending() == 0 {
        return Ok(None);
    }
    reader.puller.pull_singly();
    tokio::time::timeout(puller::IDLE_TIMEOUT, reader.next()).await.map_err(|_| ReadError::Stalled)?.map(Some)
}
