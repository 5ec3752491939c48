//! Sends messages of apps as bytes, and learns what became of each. The connection is made when it is needed, and anew
//! when it is lost.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::messages::headers;
use rhio_core::settings::nats::Nats;
use thiserror::Error;
use tokio::time::{Instant, sleep};

use crate::connection::protocol::encode::Publish;
use crate::connection::protocol::reply::is_nobody;
use crate::connection::raw::Incoming;
use crate::connection::raw::connect::ConnectError;
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::connection::servers::Servers;
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::{AnswerError, Api, GetRequest, PubAck, Single};
use crate::jetstream::{self, ErrorKind, RawRequests, stream_info};
use crate::read::ReadError;
use crate::read::single::{get_over, last_over};

/// How long a server may take to answer.
const ANSWER: Duration = Duration::from_secs(5);
/// How long it is tried to connect again, and the same messages are sent again while nothing answers.
const PATIENCE: Duration = Duration::from_secs(15);
/// The pause before that.
const PAUSE: Duration = Duration::from_millis(200);

/// A message that is ready to be sent.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// Where to.
    pub subject: String,
    /// Its block of headers; empty for none.
    pub headers: Vec<u8>,
    /// Its payload.
    pub payload: Bytes,
}

impl Outgoing {
    /// Bytes that it takes, as a server counts them.
    pub fn len(&self) -> usize {
        self.headers.len() + self.payload.len()
    }

    /// Whether it has neither headers nor payload.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Where a stream has stored a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The stream.
    pub stream: String,
    /// The message's number there.
    pub seq: u64,
    /// It was there before, or another message with its `Nats-Msg-Id`, so that nothing was stored now.
    pub repeated: bool,
}

/// What a service says instead of an answer.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Nothing came.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// Nobody serves the subject.
    #[error("no responders for the NATS request")]
    Nobody,
    /// It refused, in its own words.
    #[error("{0}")]
    Refused(String),
}

/// A stream that captures a subject, as far as it matters to whoever publishes there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Captor {
    /// Its name.
    pub name: String,
    /// Bytes that a message may have with its headers; `None`: as many as the server takes.
    pub max_len: Option<u64>,
    /// It says what became of each message.
    pub answers: bool,
    /// It drops messages by its limits alone, not when they are consumed.
    pub keeps: bool,
}

impl Captor {
    /// Without its configuration, which this user may not ask for, it is taken for one that answers and does not keep.
    fn new(name: String, config: Option<stream_info::Config>) -> Self {
        let max_len = config.as_ref().and_then(|config| u64::try_from(config.max_msg_size).ok().filter(|max| *max > 0));
        let answers = config.as_ref().is_none_or(|config| !config.no_ack);
        Self { name, max_len, answers, keeps: config.is_some_and(|config| config.retention == RetentionPolicy::Limits) }
    }
}

/// Sends messages.
#[derive(Debug)]
pub struct Sender {
    servers: Arc<Servers>,
    api: Api,
    exchange: Option<Exchange>,
}

impl Sender {
    /// Connects.
    ///
    /// # Errors
    /// When no server takes us.
    pub async fn connect(settings: Nats) -> Result<Self, AskError> {
        let servers = Servers::new(settings);
        let exchange = Some(Exchange::open(&servers, "client", 0).await?);
        Ok(Self { api: Api::new(&servers), servers, exchange })
    }

    /// The connection; a new one when it is lost, or when its server is about to go.
    async fn exchange(&mut self) -> Result<&mut Exchange, AskError> {
        let good = |exchange: &Exchange| exchange.writer.why().is_none() && !exchange.writer.info().lame_duck;
        let exchange = match self.exchange.take().filter(good) {
            Some(exchange) => exchange,
            None => self.connect_again().await?,
        };
        Ok(self.exchange.insert(exchange))
    }

    async fn connect_again(&self) -> Result<Exchange, AskError> {
        let begun = Instant::now();
        loop {
            match Exchange::open(&self.servers, "client", 0).await {
                Err(error) if may_pass(&error) && begun.elapsed() < PATIENCE => sleep(PAUSE).await,
                opened => return opened,
            }
        }
    }

    /// The most bytes that a message may have, headers included; `None` when the server does not say.
    ///
    /// # Errors
    /// When there is no connection.
    pub async fn max_len(&mut self) -> Result<Option<u64>, AskError> {
        let max = self.exchange().await?.writer.info().max_payload;
        Ok((max > 0).then_some(max))
    }

    /// The stream that captures a subject. `None` also when JetStream is off, or this user may not ask.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn captured_by(&mut self, subject: &str) -> Result<Option<Captor>, AskError> {
        let api = self.api.clone();
        let name = RawRequests::new(&api, self.exchange().await?, ANSWER).stream_by_subject(subject).await;
        let Some(name) = if_available(name)?.flatten() else { return Ok(None) };
        let info = RawRequests::new(&api, self.exchange().await?, ANSWER).stream_info(&name).await;
        Ok(Some(Captor::new(name, if_available(info)?.map(|info| info.config))))
    }

    /// The last message of a stream under a subject.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn last(&mut self, stream: &str, subject: &str) -> Result<Option<Single>, ReadError> {
        let api = self.api.clone();
        last_over(self.exchange().await?, &api, stream, subject).await
    }

    /// The first message of a stream under a subject, from this number on.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn next(&mut self, stream: &str, filter: &str, seq: u64) -> Result<Option<Single>, ReadError> {
        let api = self.api.clone();
        let question = GetRequest { seq, filter: Some(filter) };
        let mut found = get_over(self.exchange().await?, &api, stream, &[question]).await?;
        Ok(found.pop().flatten())
    }

    /// Sends messages that a stream captures, and waits until it has stored or refused each. When the connection breaks
    /// they are all sent again: a stream drops those that it has by their `Nats-Msg-Id`.
    ///
    /// # Errors
    /// When it is not known what became of them.
    pub async fn store(&mut self, messages: &[Outgoing]) -> Result<Vec<Result<Kept, AnswerError>>, AskError> {
        let begun = Instant::now();
        loop {
            match self.store_once(messages).await {
                // Nobody listens while a server starts, or a stream has no leader.
                Ok(answers) if answers.contains(&Err(AnswerError::Nobody)) && begun.elapsed() < PATIENCE => {}
                Err(error) if may_pass(&error) && begun.elapsed() < PATIENCE => {}
                answers => return answers,
            }
            sleep(PAUSE).await;
        }
    }

    async fn store_once(&mut self, messages: &[Outgoing]) -> Result<Vec<Result<Kept, AnswerError>>, AskError> {
        let blocks: Vec<[&[u8]; 1]> = messages.iter().map(|message| [&message.headers[..]]).collect();
        let publish = messages.iter().zip(&blocks).map(|(message, block)| publish(message, block));
        let answers = self.exchange().await?.ask_each(publish, ANSWER).await?;
        let kept = |stored: PubAck<'_>| Kept {
            stream: stored.stream.into_owned(),
            seq: stored.seq,
            repeated: stored.duplicate,
        };
        Ok(answers.iter().map(|answer| PubAck::read(answer).map(kept)).collect())
    }

    /// Sends messages that no stream captures, and waits until the server has them. When the connection breaks meanwhile
    /// they are sent again, so that whoever listens may get some of them twice.
    ///
    /// # Errors
    /// When the server forbids it, or it is not known whether it has them.
    pub async fn send(&mut self, messages: &[Outgoing]) -> Result<(), AskError> {
        let begun = Instant::now();
        loop {
            match self.send_once(messages).await {
                Err(error) if may_pass(&error) && begun.elapsed() < PATIENCE => sleep(PAUSE).await,
                sent => return sent,
            }
        }
    }

    async fn send_once(&mut self, messages: &[Outgoing]) -> Result<(), AskError> {
        let exchange = self.exchange().await?;
        for message in messages {
            let sent = exchange.writer.publish(&publish(message, &[&message.headers])).await;
            sent?;
        }
        settle(exchange).await
    }

    /// Asks a service.
    ///
    /// # Errors
    /// When there is no answer in time, or it refuses.
    pub async fn request(&mut self, subject: &str, payload: Bytes, within: Duration) -> Result<Bytes, RequestError> {
        let answer = self.exchange().await?.ask(subject, payload, within).await?;
        if is_nobody(&answer) {
            return Err(RequestError::Nobody);
        }
        if headers::get(answer.headers(), "Nats-Service-Error").is_some() {
            return Err(RequestError::Refused(String::from_utf8_lossy(answer.payload()).into_owned()));
        }
        Ok(answer.shared_payload())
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

/// Waits until the server has read all that was sent before; what it forbids is an error.
async fn settle(exchange: &mut Exchange) -> Result<(), AskError> {
    let writer = exchange.writer.clone();
    let asked = async {
        writer.round_trip().await?;
        // What came before the first answer may still be on its way to this task; it has come before the second.
        writer.round_trip().await
    };
    let mut asked = std::pin::pin!(asked);
    loop {
        tokio::select! {
            biased;
            incoming = exchange.reader.next() => {
                if let Incoming::Denied(denied) = incoming? {
                    return Err(AskError::Denied(denied));
                }
            }
            answered = &mut asked => {
                answered?;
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

/// Whether it may help to try again.
fn may_pass(error: &AskError) -> bool {
    matches!(error, AskError::Lost(_) | AskError::TimedOut(_) | AskError::Connect(ConnectError::Unreachable { .. }))
}
