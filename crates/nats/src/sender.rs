//! The publishing side of the `rhio-client` library and CLI. It sends an application's messages as bytes, and reports
//! the outcome of each. It reconnects on demand, and retries for a bounded time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::headers;
use rhio_core::settings::nats::Nats;
use thiserror::Error;
use tokio::time::{Instant, sleep};

use crate::connection::protocol::reply::is_no_responders;
use crate::connection::raw::connect::ConnectError;
use crate::connection::servers::Servers;
use crate::connection::{AskError, Exchange, Incoming, Publish};
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::{Api, GetRequest, PubAck, ResponseError, StoredMessage};
use crate::jetstream::{self, ErrorKind, RawRequests, stream_info};
use crate::read::ReadError;
use crate::read::single::{get_over, last_over};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connecting and sending are retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub struct Outgoing {
    pub subject: String,
    /// The header block; empty for none.
    pub headers: Vec<u8>,
    pub payload: Bytes,
}

impl Outgoing {
    /// The bytes that count against `max_payload`.
    pub fn len(&self) -> usize {
        self.headers.len() + self.payload.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Where a stream has stored a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    pub stream: String,
    pub seq: u64,
    /// The stream already had a message with this `Nats-Msg-Id`, and stored nothing.
    pub repeated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// There was no response.
    #[error(transparent)]
    Ask(#[from] AskError),
    #[error("no responders for the NATS request")]
    NoResponders,
    /// The service responded with this error.
    #[error("{0}")]
    Refused(String),
    /// The same, with the code 401.
    #[error("{0}")]
    Unauthorized(String),
}

/// What a publisher needs to know about the stream that captures its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapturingStream {
    pub name: String,
    /// The stream's limit for one message with its headers, in bytes, if it has one.
    pub max_len: Option<u64>,
    pub acks: bool,
    /// It has limits retention, so consumers do not remove its messages.
    pub has_limits_retention: bool,
}

impl CapturingStream {
    /// A user may lack the permission to read the configuration. The stream is then assumed to acknowledge, and to be a
    /// queue.
    fn new(name: String, config: Option<stream_info::Config>) -> Self {
        let max_len = config.as_ref().and_then(|config| u64::try_from(config.max_msg_size).ok().filter(|max| *max > 0));
        Self {
            name,
            max_len,
            acks: config.as_ref().is_none_or(|config| !config.no_ack),
            has_limits_retention: config.is_some_and(|config| config.retention == RetentionPolicy::Limits),
        }
    }
}

#[derive(Debug)]
pub struct Sender {
    servers: Arc<Servers>,
    api: Api,
    exchange: Option<Exchange>,
}

impl Sender {
    pub async fn connect(settings: Nats) -> Result<Self, AskError> {
        let servers = Servers::new(settings);
        // An `Exchange` is a connection with an inbox for responses. With 0, any server's `max_payload` is enough.
        let exchange = Some(Exchange::open(&servers, "client", 0).await?);
        Ok(Self { api: Api::new(&servers), servers, exchange })
    }

    /// The connection. It is replaced if it is closed, or its server is in lame duck mode.
    async fn exchange(&mut self) -> Result<&mut Exchange, AskError> {
        let is_usable =
            |exchange: &Exchange| exchange.writer.close_reason().is_none() && !exchange.writer.info().lame_duck;
        let exchange = match self.exchange.take().filter(is_usable) {
            Some(exchange) => exchange,
            None => self.reconnect().await?,
        };
        Ok(self.exchange.insert(exchange))
    }

    async fn reconnect(&self) -> Result<Exchange, AskError> {
        let start = Instant::now();
        loop {
            match Exchange::open(&self.servers, "client", 0).await {
                Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => sleep(RETRY_DELAY).await,
                opened => return opened,
            }
        }
    }

    /// The server's `max_payload` in bytes, if it reports one.
    pub async fn max_len(&mut self) -> Result<Option<u64>, AskError> {
        let max = self.exchange().await?.writer.info().max_payload;
        Ok((max > 0).then_some(max))
    }

    /// The stream that captures a subject. `None` also if JetStream is disabled, or the user lacks the permission.
    pub async fn captured_by(&mut self, subject: &str) -> Result<Option<CapturingStream>, AskError> {
        let api = self.api.clone();
        let name = RawRequests::new(&api, self.exchange().await?, REQUEST_TIMEOUT).stream_by_subject(subject).await;
        let Some(name) = if_available(name)?.flatten() else { return Ok(None) };
        let info = RawRequests::new(&api, self.exchange().await?, REQUEST_TIMEOUT).stream_info(&name).await;
        Ok(Some(CapturingStream::new(name, if_available(info)?.map(|info| info.config))))
    }

    pub async fn last(&mut self, stream: &str, subject: &str) -> Result<Option<StoredMessage>, ReadError> {
        let api = self.api.clone();
        last_over(self.exchange().await?, &api, stream, subject).await
    }

    /// The first message of a stream under a filter, at or after a sequence.
    pub async fn next(&mut self, stream: &str, filter: &str, seq: u64) -> Result<Option<StoredMessage>, ReadError> {
        let api = self.api.clone();
        let request = GetRequest { seq, filter: Some(filter) };
        let mut found = get_over(self.exchange().await?, &api, stream, &[request]).await?;
        Ok(found.pop().flatten())
    }

    /// Publishes messages that a stream captures, and waits until it has stored or rejected each. A retry sends all of
    /// them again, and the stream deduplicates them by `Nats-Msg-Id`. After an error, their outcome is unknown.
    pub async fn store(&mut self, messages: &[Outgoing]) -> Result<Vec<Result<Kept, ResponseError>>, AskError> {
        let start = Instant::now();
        loop {
            match self.store_once(messages).await {
                // There are no responders while a server starts, or the stream has no leader.
                Ok(acks) if acks.contains(&Err(ResponseError::NoResponders)) && start.elapsed() < RETRY_TIMEOUT => {}
                Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => {}
                outcome => return outcome,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn store_once(&mut self, messages: &[Outgoing]) -> Result<Vec<Result<Kept, ResponseError>>, AskError> {
        let blocks: Vec<[&[u8]; 1]> = messages.iter().map(|message| [&message.headers[..]]).collect();
        let publish = messages.iter().zip(&blocks).map(|(message, block)| publish(message, block));
        let responses = self.exchange().await?.request_each(publish, REQUEST_TIMEOUT).await?;
        let kept = |stored: PubAck<'_>| Kept {
            stream: stored.stream.into_owned(),
            seq: stored.seq,
            repeated: stored.duplicate,
        };
        Ok(responses.iter().map(|response| PubAck::read(response).map(kept)).collect())
    }

    /// Publishes messages that no stream captures, and waits until the server has read them. A retry sends all of them
    /// again, so subscribers may get duplicates. Fails on a denial, or when their outcome is unknown.
    pub async fn send(&mut self, messages: &[Outgoing]) -> Result<(), AskError> {
        let start = Instant::now();
        loop {
            match self.send_once(messages).await {
                Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => sleep(RETRY_DELAY).await,
                sent => return sent,
            }
        }
    }

    async fn send_once(&mut self, messages: &[Outgoing]) -> Result<(), AskError> {
        let exchange = self.exchange().await?;
        for message in messages {
            exchange.writer.publish(&publish(message, &[&message.headers])).await?;
        }
        confirm(exchange).await
    }

    /// `block` is the header block, from `NATS/1.0` to its empty line, in any number of pieces.
    pub async fn request(
        &mut self,
        subject: &str,
        block: &[&[u8]],
        payload: &Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let request = Publish { headers: block, ..Publish::new(subject, payload) };
        let mut responses = self.exchange().await?.request_each(std::iter::once(request), timeout).await?;
        let response = responses.pop().ok_or(AskError::TimedOut(timeout))?;
        if is_no_responders(&response) {
            return Err(RequestError::NoResponders);
        }
        if headers::get(response.headers(), "Nats-Service-Error").is_some() {
            let reason = String::from_utf8_lossy(response.payload()).into_owned();
            return Err(match headers::get(response.headers(), "Nats-Service-Error-Code") {
                Some(b"401") => RequestError::Unauthorized(reason),
                _ => RequestError::Refused(reason),
            });
        }
        Ok(response.shared_payload())
    }
}

/// `None` if the request is denied, or JetStream is disabled or responds with an error.
fn if_available<T>(response: Result<T, jetstream::Error>) -> Result<Option<T>, AskError> {
    match response.map_err(jetstream::Error::into_kind) {
        Err(ErrorKind::Transport(error)) if !matches!(error, AskError::Denied(_)) => Err(error),
        response => Ok(response.ok()),
    }
}

fn publish<'a>(message: &'a Outgoing, block: &'a [&'a [u8]]) -> Publish<'a> {
    let headers = if message.headers.is_empty() { &[][..] } else { block };
    Publish { subject: message.subject.as_bytes(), reply: None, headers, payload: &message.payload }
}

/// Waits until the server has read everything sent so far. Fails if it has denied any of it.
async fn confirm(exchange: &mut Exchange) -> Result<(), AskError> {
    let writer = exchange.writer.clone();
    let round_trips = async {
        writer.round_trip().await?;
        // A denial precedes the first PONG, but has certainly reached the reader only by the second.
        writer.round_trip().await
    };
    let mut round_trips = std::pin::pin!(round_trips);
    loop {
        tokio::select! {
            biased;
            incoming = exchange.reader.next() => {
                if let Incoming::Denied(denied) = incoming? {
                    return Err(AskError::Denied(denied));
                }
            }
            completed = &mut round_trips => {
                completed?;
                break;
            }
        }
    }
    while let Some(incoming) = exchange.reader.next_ready() {
        if let Incoming::Denied(denied) = incoming {
            return Err(AskError::Denied(denied));
        }
    }
    Ok(())
}

fn is_transient(error: &AskError) -> bool {
    matches!(error, AskError::Lost(_) | AskError::TimedOut(_) | AskError::Connect(ConnectError::Unreachable { .. }))
}
