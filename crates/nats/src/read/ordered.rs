//! Reads a stream in order with bounded memory: a pull consumer whose deliveries are checked for gaps, over a connection
//! that is lent for it.

use std::time::Duration;

use futures_util::future::select_all;

use super::puller::{self, Puller};
use super::{ReadError, Scanned, limits};
use crate::client::Client;
use crate::connection::raw::Lost;
use crate::connection::raw::exchange::AskError;
use crate::jetstream::types::{AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, ErrorCode, RetentionPolicy};
use crate::jetstream::{self, Stream};

/// The server forgets the consumer when nobody has asked for this long, unless the stream allows less.
const INACTIVE: Duration = Duration::from_secs(60);
/// The same where consumers are few, for a reader that gets a new one by itself: that of a killed process takes a place.
const INACTIVE_OF_FEW: Duration = Duration::from_secs(5);
/// How long a look at a consumer may take. Nobody answers for one whose server is away.
const LOOK: Duration = Duration::from_secs(1);
/// Timeout for confirming that a consumer exists.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the creation of a consumer may take before another is requested beside it, and how often that happens.
const HEDGE_DELAY: Duration = Duration::from_secs(2);
const MAX_HEDGES: u32 = 4;
/// Attempts in a row to begin anew without a message in between.
const ATTEMPTS: usize = 5;

/// Where reading begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At this sequence number, or the first behind it.
    At(u64),
    /// At the first message that was stored behind this time, in nanoseconds since the Unix epoch.
    Behind(u64),
}

/// What a consumer is for.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// A part of the stream is read.
    Part { headers_only: bool },
    /// The stream is followed. Without a name the server gives one.
    Following { name: Option<&'a str> },
}

impl Purpose<'_> {
    fn is_headers_only(self) -> bool {
        matches!(self, Self::Part { headers_only: true })
    }
}

/// Reads a stream from some place on, for ever.
pub struct StreamReader {
    client: Client,
    stream: Stream,
    filter: String,
    headers_only: bool,
    puller: Puller,
    /// Deliveries of the present consumer so far.
    delivered: u64,
    /// Where a new consumer begins.
    next: Start,
    /// How many messages are left, by the server's last word.
    left: u64,
    /// What ended the last attempt to go on.
    interruption: String,
}

impl StreamReader {
    /// Begins. With `headers_only`, payloads stay where they are.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub(crate) async fn open(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        headers_only: bool,
    ) -> Result<Self, ReadError> {
        Self::begin(client, stream, filter, start, Purpose::Part { headers_only }).await
    }

    /// Begins to read for long. The consumer has the first of these names that is free, so that the next process knows what a killed
    /// one has left, and removes it where there is no room for another one. If none is free, the server names it.
    pub(crate) async fn follow(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        names: &[String],
    ) -> Result<Self, ReadError> {
        let mut free = None;
        let mut left_over = None;
        for name in names {
            match tokio::time::timeout(LOOK, stream.find_consumer(name)).await {
                // The server counts no request of a connection that is gone, but those of a frozen leader.
                Ok(Ok(Some(info))) if info.num_waiting == 0 || client.is_replica() => left_over = Some(name.as_str()),
                Ok(Ok(Some(_))) => {}
                Ok(Ok(None)) => {
                    free = Some(name.as_str());
                    break;
                }
                Ok(Err(_)) | Err(_) => break,
            }
        }
        let begun = Self::begin(client, stream, filter, start, Purpose::Following { name: free }).await;
        let Some(name) = left_over else { return begun };
        let refusal = match begun {
            Err(error) if error.lacks_consumers() => error,
            begun => return begun,
        };
        stream.delete_consumer(name).await.map_err(|_| refusal)?;
        Self::begin(client, stream, filter, start, Purpose::Following { name: Some(name) }).await
    }

    async fn begin(
        client: &Client,
        stream: &Stream,
        filter: &str,
        start: Start,
        purpose: Purpose<'_>,
    ) -> Result<Self, ReadError> {
        let (puller, left) = consume(client, stream, filter, start, purpose).await?;
        let headers_only = purpose.is_headers_only();
        let (client, stream, filter) = (client.clone(), stream.clone(), filter.to_owned());
        let interruption = String::new();
        Ok(Self { client, stream, filter, headers_only, puller, delivered: 0, next: start, left, interruption })
    }

    pub(crate) fn filter(&self) -> &str {
        &self.filter
    }

    /// The name of its consumer.
    pub(crate) fn consumer(&self) -> String {
        self.puller.consumer()
    }

    /// Whether the server confirms that its consumer exists. A restore of the stream removes it.
    pub(crate) fn has_consumer(&self) -> impl Future<Output = bool> + Send + use<> {
        let (stream, name) = (self.stream.clone(), self.puller.consumer());
        async move { matches!(tokio::time::timeout(CONFIRMATION_TIMEOUT, stream.consumer_info(&name)).await, Ok(Ok(_))) }
    }

    /// How many messages are left, by the server's last word.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Why [`Self::next_unbroken`] gave nothing.
    pub fn interruption(&self) -> &str {
        &self.interruption
    }

    /// Where a new consumer would begin: behind the last message.
    pub fn place(&self) -> Start {
        self.next
    }

    /// The next message, waiting for it if need be; `None` when reading can't go on without being begun anew, as after a
    /// restart of the server. It may have forgotten what was read, so whoever follows a stream must look first where it
    /// ends now. Cancel-safe.
    ///
    /// # Errors
    /// When the server forbids it, has said why it ended the connection, or sends a delivery that can't be parsed.
    pub async fn next_unbroken(&mut self) -> Result<Option<Scanned>, ReadError> {
        match self.read().await {
            Ok(Some(scanned)) => Ok(Some(scanned)),
            Ok(None) => {
                "gap in the consumer sequence (a delivery was missed)".clone_into(&mut self.interruption);
                Ok(None)
            }
            Err(error @ ReadError::Ask(AskError::Denied(_) | AskError::Lost(Lost::Server(_)))) => Err(error),
            Err(error @ ReadError::Unreadable(_)) => Err(error),
            Err(error) => {
                self.interruption = error.to_string();
                tracing::debug!("read of stream {} was interrupted: {error}", self.stream.name());
                Ok(None)
            }
        }
    }

    /// The next message, waiting for it if need be. Cancel-safe.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn next(&mut self) -> Result<Scanned, ReadError> {
        let mut failures = 0;
        loop {
            let failure = match self.read().await {
                Ok(Some(scanned)) => return Ok(scanned),
                // Deliveries were lost on the way; they are asked for again.
                Ok(None) => ReadError::Stalled,
                Err(error) => error,
            };
            failures += 1;
            if failures > ATTEMPTS {
                return Err(failure);
            }
            self.again().await?;
        }
    }

    /// The next message; `None` behind a gap.
    async fn read(&mut self) -> Result<Option<Scanned>, ReadError> {
        let (scanned, delivery) = self.puller.next().await?;
        if delivery.number != self.delivered + 1 {
            return Ok(None);
        }
        self.delivered = delivery.number;
        (self.next, self.left) = (Start::At(scanned.seq + 1), delivery.pending);
        Ok(Some(scanned))
    }

    /// Begins anew behind the last message.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn again(&mut self) -> Result<(), ReadError> {
        let purpose = Purpose::Part { headers_only: self.headers_only };
        let again = consume(&self.client, &self.stream, &self.filter, self.next, purpose);
        (self.puller, self.left) = Box::pin(again).await?;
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
        Start::Behind(time) => match time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(time) + 1) {
            Ok(start_time) => DeliverPolicy::ByStartTime { start_time },
            Err(_) => DeliverPolicy::New,
        },
    };
    // Where messages leave the stream when they are consumed, its consumers must have as many replicas as it has.
    let is_free = matches!(stream.cached_info().config.retention, RetentionPolicy::Limits);
    let (name, inactive) = match purpose {
        Purpose::Following { name } => (name.map(str::to_owned), INACTIVE),
        Purpose::Part { .. } if stream.cached_info().config.max_consumers > 0 => (None, INACTIVE_OF_FEW),
        Purpose::Part { .. } => (None, INACTIVE),
    };
    let mut config = ConsumerConfig {
        name,
        filter_subject: if filter == ">" { String::new() } else { filter.to_owned() },
        deliver_policy,
        ack_policy: AckPolicy::None,
        inactive_threshold: limits::inactive(stream, inactive),
        num_replicas: usize::from(is_free),
        memory_storage: true,
        headers_only: purpose.is_headers_only(),
        ..ConsumerConfig::default()
    };
    let mut created = create(stream, &config).await;
    if matches!(&created, Err(error) if error.has_code(ErrorCode::NO_LIMITS)) {
        // The account may have room only for what has as many replicas as the stream.
        config.num_replicas = stream.cached_info().config.num_replicas;
        created = stream.create_consumer(config).await;
    }
    let info = created?;
    let puller = Puller::open(client, &info.stream_name, &info.name).await?;
    Ok((puller.temporary(client, &info.stream_name, &info.name), info.num_pending))
}

/// Creates a consumer. NATS 2.10 may place one with a single replica on a server that is down, and then never responds. So a
/// slow request is hedged with unnamed consumers, which are placed independently. Unused ones expire.
async fn create(stream: &Stream, config: &ConsumerConfig) -> Result<ConsumerInfo, jetstream::Error> {
    let of_stream = &stream.cached_info().config;
    let may_hedge = config.num_replicas == 1 && of_stream.num_replicas > 1 && of_stream.max_consumers <= 0;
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

/// The sequence number of the first message that was stored later than `time`, in nanoseconds since the Unix epoch.
/// Work queues can't be asked this way, nor streams that have as many consumers as they may: they seem to have none.
///
/// # Errors
/// When NATS does not answer.
pub(crate) async fn first_stored_after(client: &Client, stream: &Stream, time: u64) -> Result<Option<u64>, ReadError> {
    let mut reader = match StreamReader::open(client, stream, ">", Start::Behind(time), true).await {
        Err(error) if error.lacks_consumers() => return Ok(None),
        opened => opened?,
    };
    if reader.left() == 0 {
        return Ok(None);
    }
    let first = tokio::time::timeout(puller::SILENCE, reader.next()).await.map_err(|_| ReadError::Stalled)??;
    Ok(Some(first.seq))
}
