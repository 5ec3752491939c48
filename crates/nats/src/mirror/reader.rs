//! Reads all messages of a stream in order, in runs that state which sequences they cover.
//!
//! A mirror skips for good what a run covers without a message. So a sequence counts as removed only if one response shows
//! a later message, or if the leader has no later message although it had assigned the sequence before.

use std::time::Duration;

use futures_util::FutureExt;
use rhio_core::backoff::Backoff;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::span::{MAX_MESSAGES, TARGET_LEN};
use thiserror::Error;
use tokio::time::{Instant, sleep_until};

use super::stream::{self, Description};
use crate::client::Client;
use crate::jetstream::wire::GetRequest;
use crate::read::single::{get, get_all, get_lossy};
use crate::read::{Content, ReadError, ScannedMessage, Start, StreamReader};

/// The most requests for single messages in flight.
const MAX_WINDOW: usize = 64;
/// The delay after a poll that found nothing. It doubles up to the maximum, or the client's idle interval.
const MIN_POLL_DELAY: Duration = Duration::from_millis(5);
const MAX_POLL_DELAY: Duration = Duration::from_millis(200);
const MAX_IDLE_POLL_DELAY: Duration = Duration::from_secs(3);
/// How long a consumer may withhold a message that the leader has.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Error)]
pub enum ReaderError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The stream may have lost messages, and may assign their sequences again.
    #[error("reading was interrupted: {0}")]
    Interrupted(String),
}

impl From<crate::jetstream::Error> for ReaderError {
    fn from(error: crate::jetstream::Error) -> Self {
        Self::Read(error.into())
    }
}

/// Exactly the messages after `after`, up to `through`.
#[derive(Debug)]
pub struct Run {
    pub after: u64,
    pub through: u64,
    /// An upper bound of the messages that followed it.
    pub pending: u64,
    pub messages: Vec<ScannedMessage>,
}

pub struct Reader {
    client: Client,
    stream: String,
    created: u64,
    /// The client's connections at the start. A server that has restarted may have lost messages.
    connects: u64,
    through: u64,
    advanced_at: Instant,
    source: Source,
}

enum Source {
    Consumer { consumer: Box<StreamReader>, first: Option<ScannedMessage> },
    Singly(Polling),
}

struct Polling {
    /// The number of messages to request after the first.
    window: usize,
    delay: Duration,
    due: Instant,
}

impl Reader {
    /// Reads the described stream after this sequence.
    pub async fn open(client: &Client, name: &str, described: &Description, after: u64) -> Result<Self, ReaderError> {
        let connects = client.connects();
        let mut source = Source::Singly(Polling { window: 0, delay: MIN_POLL_DELAY, due: Instant::now() });
        if described.allows_consumer() {
            let stream = client.jetstream.get_stream(name).await?;
            match StreamReader::open(client, &stream, ">", Start::At(after + 1), Content::WithPayloads).await {
                Ok(consumer) => source = Source::Consumer { consumer: Box::new(consumer), first: None },
                Err(error) if error.is_consumer_limit() => {}
                Err(error) => return Err(error.into()),
            }
        }
        let reader = Self {
            client: client.clone(),
            stream: name.to_owned(),
            created: described.state.created,
            connects,
            through: after,
            advanced_at: Instant::now(),
            source,
        };
        reader.current_state().await?;
        Ok(reader)
    }

    /// Waits until [`Self::read`] may find something. Cancel-safe.
    pub async fn ready(&mut self) -> Result<(), ReaderError> {
        match &mut self.source {
            Source::Consumer { consumer, first: first @ None } => *first = Some(next_of(consumer).await?),
            Source::Consumer { .. } => {}
            Source::Singly(polling) => sleep_until(polling.due).await,
        }
        Ok(())
    }

    /// The messages that are available now. Not cancel-safe.
    pub async fn read(&mut self) -> Result<Option<Run>, ReaderError> {
        let (mut messages, pending) = match &mut self.source {
            Source::Consumer { consumer, first } => (buffered(consumer, first.take())?, Some(consumer.pending())),
            Source::Singly(polling) => (polling.poll(&self.client, &self.stream, self.through + 1).await?, None),
        };
        // A consumer on a lagging replica starts at that replica's end.
        messages.retain(|message| message.seq > self.through);
        let Some(through) = messages.last().map(|message| message.seq) else { return Ok(None) };
        let after = self.advance(through);
        let pending = match pending {
            Some(pending) => pending,
            None => self.current_state().await?.messages_after(through),
        };
        Ok(Some(Run { after, through, pending, messages }))
    }

    /// A run without messages, if all up to the end of this earlier state are removed.
    pub async fn read_gap(&mut self, state: &StreamState) -> Result<Option<Run>, ReaderError> {
        if state.last <= self.through {
            self.advanced_at = Instant::now();
            return Ok(None);
        }
        let request = GetRequest { seq: self.through + 1, filter: Some(">") };
        if get_lossy(&self.client, &self.stream, request).await?.is_some() {
            return if self.advanced_at.elapsed() < STALL_TIMEOUT { Ok(None) } else { Err(ReadError::Stalled.into()) };
        }
        let after = self.advance(state.last);
        self.current_state().await?;
        Ok(Some(Run { after, through: state.last, pending: 0, messages: Vec::new() }))
    }

    /// Fails unless a state that was read just now continues what this reader has read.
    pub fn check(&self, state: &StreamState) -> Result<(), ReaderError> {
        let reason = if self.client.connects() != self.connects {
            "the connection to NATS was lost"
        } else if state.created != self.created || state.last < self.through {
            "the stream was restored or re-created"
        } else {
            return Ok(());
        };
        Err(ReaderError::Interrupted(reason.to_owned()))
    }

    async fn current_state(&self) -> Result<StreamState, ReaderError> {
        let state = stream::describe(&self.client, &self.stream).await?.state;
        self.check(&state).map(|()| state)
    }

    /// Returns the previous position.
    fn advance(&mut self, through: u64) -> u64 {
        self.advanced_at = Instant::now();
        std::mem::replace(&mut self.through, through)
    }
}

async fn next_of(consumer: &mut StreamReader) -> Result<ScannedMessage, ReaderError> {
    let next = consumer.next_contiguous().await?;
    next.ok_or_else(|| ReaderError::Interrupted(consumer.interruption().to_owned()))
}

fn size(message: &ScannedMessage) -> usize {
    8 + message.subject.len() + message.headers.len() + message.payload.len()
}

/// The first message and those that have arrived after it, up to the size of a span.
fn buffered(consumer: &mut StreamReader, first: Option<ScannedMessage>) -> Result<Vec<ScannedMessage>, ReaderError> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut next = first;
    while let Some(message) = next.take() {
        bytes += size(&message);
        messages.push(message);
        if bytes < TARGET_LEN && messages.len() < MAX_MESSAGES {
            next = next_of(consumer).now_or_never().transpose()?;
        }
    }
    Ok(messages)
}

impl Polling {
    /// The first message from a sequence on, and those that follow it without a hole, up to the size of a span.
    async fn poll(&mut self, client: &Client, stream: &str, from: u64) -> Result<Vec<ScannedMessage>, ReadError> {
        let Some(first) = get(client, stream, GetRequest { seq: from, filter: Some(">") }).await? else {
            self.due = Instant::now() + self.delay;
            let max_delay = client.idle_interval().clamp(MAX_POLL_DELAY, MAX_IDLE_POLL_DELAY);
            self.delay = Backoff::new(MIN_POLL_DELAY, max_delay).after(self.delay);
            return Ok(Vec::new());
        };
        let first = ScannedMessage::from(first);
        let mut bytes = size(&first);
        let window = self.window.min(TARGET_LEN / bytes);
        let requests: Vec<_> = (first.seq + 1..).take(window).map(|seq| GetRequest { seq, filter: None }).collect();
        let mut messages = vec![first];
        for found in get_all(client, stream, &requests).await? {
            // The next poll starts here, and proves the hole or reports the subject.
            let Some(found) = found.filter(|found| found.subject.is_ok() && bytes < TARGET_LEN) else { break };
            let message = ScannedMessage::from(found);
            bytes += size(&message);
            messages.push(message);
        }
        self.window = if messages.len() > window { (window * 2).clamp(1, MAX_WINDOW) } else { messages.len() - 1 };
        self.delay = MIN_POLL_DELAY;
        Ok(messages)
    }
}
